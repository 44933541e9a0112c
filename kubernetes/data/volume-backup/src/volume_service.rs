//! Runs what a server does for volumes, and starts it again whenever the server's backup settings change.

use std::sync::Arc;

use api_client::{Body, BoxError, Client, body};
use cluster_config::{
    data_dir::DataDir,
    options::{ClusterOptions, backup::Options},
};
use control_plane::components::Leadership;
use futures::future::BoxFuture;
use host::supervisor::Supervisor;
use http::{Request, Response, StatusCode};
use lifecycle::lineage::Lineage;
use node_agent::volumes::protocol::PREFIX;
use target::original_target;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::service::Service;

/// What answers the nodes. `None` until the first start.
type Endpoint = Option<api_client::Service>;

pub struct VolumeService {
    options: ClusterOptions,
    client: Client,
    store: client::Client,
    lineage: Lineage,
    endpoint: watch::Sender<Endpoint>,
}

impl VolumeService {
    /// Serves the nodes through `api_server`. `client` must be an administrator's.
    pub fn new(
        options: &ClusterOptions,
        api_server: &apiserver::Handle,
        client: &Client,
        store: &client::Client,
        lineage: &Lineage,
    ) -> Self {
        let (endpoint, current) = watch::channel(None);
        let route = tower::service_fn(move |request| answer(current.clone(), request));
        api_server.serve_prefix_to_nodes(PREFIX, api_client::Service::new(route));
        Self {
            options: options.clone(),
            client: client.clone(),
            store: store.clone(),
            lineage: lineage.clone(),
            endpoint,
        }
    }

    pub fn start(self, supervisor: &mut Supervisor, leader: &Leadership, settings: watch::Receiver<Options>) {
        let service = Arc::new(self);
        let leader = leader.clone();
        supervisor.spawn("volume backups", move |stop| service.clone().run(leader.clone(), settings.clone(), stop));
    }

    async fn run(
        self: Arc<Self>,
        leader: Leadership,
        mut settings: watch::Receiver<Options>,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        while !stop.is_cancelled() {
            let data_dir = DataDir::at(&self.options.node.data.data_dir);
            let backup = original_target::for_volumes(settings.borrow_and_update().clone(), &data_dir);
            let options = ClusterOptions { backup, ..self.options.clone() };
            let service = Service::new(&options, &self.client, &self.store, &self.lineage);
            self.endpoint.send_replace(Some(service.endpoint()));
            let mut components = Supervisor::default();
            service.start(&mut components, &leader)?;
            tokio::select! {
                () = stop.cancelled() => {}
                Ok(()) = settings.changed() => {}
            }
            components.stop().await;
        }
        Ok(())
    }
}

/// A request that is under way when the settings change gets a 503, after which the node repeats it.
async fn answer(mut current: watch::Receiver<Endpoint>, request: Request<Body>) -> Result<Response<Body>, BoxError> {
    let endpoint = current.wait_for(Option::is_some).await?.clone().expect("it was waited for");
    tokio::select! {
        response = call(endpoint, request) => response,
        Ok(()) = current.changed() => {
            let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
            Ok(response.body(body("the server's backup settings have changed"))?)
        }
    }
}

/// The box hides `Oneshot`, for which the compiler cannot prove an async function to be `Send`.
fn call(endpoint: api_client::Service, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, BoxError>> {
    Box::pin(endpoint.oneshot(request))
}
