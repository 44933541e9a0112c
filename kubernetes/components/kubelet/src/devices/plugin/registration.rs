//! Registers device plugins, through `kubelet.sock` or the plugin watcher, and follows their lists of devices.

use std::{
    fs,
    os::unix::fs::FileTypeExt,
    path::{Component, Path},
    sync::Arc,
};

use api_client::Kind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::{Request, Response, Status, service::Routes};
use tracing::{info, warn};

use super::{
    Plugin,
    api::{
        self,
        registration_server::{Registration, RegistrationServer},
    },
};
use crate::{
    devices::{Devices, socket, state::Resource},
    plugins,
    runtime::rpc_text,
};

pub const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";

/// Runs until the caller drops the future.
pub async fn serve(devices: Arc<Devices>) {
    let _stop_watching = devices.stopped.clone().drop_guard();
    // Plugins register again when they see that their socket is gone, or that the kubelet's is new.
    remove_sockets(&devices.directory);
    socket::serve(&devices.directory.join(SOCKET), Routes::new(RegistrationServer::new(Registrar(devices.clone()))))
        .await;
}

pub fn remove_sockets(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for socket in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket())) {
        let _ = fs::remove_file(socket.path());
    }
}

struct Registrar(Arc<Devices>);

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<api::RegisterRequest>) -> Result<Response<api::Empty>, Status> {
        let api::RegisterRequest { version, endpoint, resource_name } = request.into_inner();
        let relative = Path::new(endpoint.trim_start_matches('/'));
        if relative.file_name().is_none() || relative.components().any(|part| part == Component::ParentDir) {
            return Err(Status::invalid_argument(format!("the endpoint {endpoint:?} is not in the plugin directory")));
        }
        let socket = self.0.directory.join(relative);
        register(&self.0, &resource_name, &socket, &[version]).await.map_err(Status::unknown)?;
        Ok(Response::new(api::Empty {}))
    }
}

impl Devices {
    /// The handler for plugins of the type `DevicePlugin`.
    pub(crate) fn plugin_handler(self: &Arc<Self>) -> Arc<dyn plugins::Handler> {
        Arc::new(Registrar(self.clone()))
    }
}

impl plugins::Handler for Registrar {
    fn register<'a>(&'a self, plugin: &'a plugins::Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(register(&self.0, &plugin.name, &plugin.endpoint, &plugin.versions))
    }

    fn deregister<'a>(&'a self, gone: &'a plugins::Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let plugin = self.0.state.lock().resources.get(&gone.name).and_then(|resource| resource.plugin.clone());
            if let Some(plugin) = plugin.filter(|plugin| *plugin.socket == *gone.endpoint) {
                disconnect(&self.0, &plugin, "its socket was removed");
            }
        })
    }
}

async fn register(devices: &Arc<Devices>, name: &str, socket: &Path, versions: &[String]) -> Result<(), String> {
    let connected = if !versions.iter().any(|version| version == VERSION) {
        Err(format!("the device plugin of {name:?} has the API versions {versions:?}, and the kubelet only {VERSION}"))
    } else if !is_extended_resource(name) {
        Err(format!("the ResourceName {name:?} is invalid"))
    } else {
        Plugin::connect(name, socket).await.map_err(|error| format!("failed to get device plugin options: {error}"))
    };
    let plugin = connected.inspect_err(|error| report(devices, "DevicePluginRegistrationFailed", error))?;
    info!(resource = name, socket = %socket.display(), "a device plugin has registered");
    {
        let mut state = devices.state.lock();
        let resource = state.resources.entry(name.to_owned()).or_default();
        if let Some(old) = resource.plugin.replace(plugin.clone()) {
            old.retired.cancel();
        }
        (resource.needs_pre_start, resource.absent_since) = (plugin.options.pre_start_required, Some(Instant::now()));
    }
    let devices = devices.clone();
    host::task::spawn(async move {
        tokio::select! {
            cause = watch(&devices, &plugin) => disconnect(&devices, &plugin, &cause),
            () = plugin.retired.cancelled() => {}
            () = devices.stopped.cancelled() => {}
        }
    });
    Ok(())
}

/// A name with a domain other than Kubernetes' own, which is also valid in a quota, with the prefix `requests.`.
fn is_extended_resource(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && schema::validate::formats::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Returns why the stream has ended.
async fn watch(devices: &Devices, plugin: &Plugin) -> String {
    let follow = async {
        let mut lists = plugin.list_and_watch().await?;
        while let Some(list) = lists.message().await? {
            let listed = super::devices(list);
            update(devices, plugin, |resource| {
                let changed = resource.absent_since.is_some() || resource.devices != listed;
                (resource.devices, resource.absent_since) = (listed, None);
                changed
            });
        }
        Ok(())
    };
    follow.await.map_or_else(|status| rpc_text(&status), |()| "it has ended its list of devices".into())
}

fn disconnect(devices: &Devices, plugin: &Plugin, cause: &str) {
    let was_registered = update(devices, plugin, |resource| {
        plugin.retired.cancel();
        (resource.plugin, resource.absent_since) = (None, Some(Instant::now()));
        true
    });
    if was_registered {
        report(
            devices,
            "DevicePluginDisconnected",
            &format!("the device plugin of {} is gone: {cause}", plugin.resource),
        );
    }
}

/// Changes the plugin's resource, unless the plugin is retired. `change` and this function return whether they did.
fn update(devices: &Devices, plugin: &Plugin, change: impl FnOnce(&mut Resource) -> bool) -> bool {
    let mut state = devices.state.lock();
    if plugin.retired.is_cancelled() || !state.resources.get_mut(&plugin.resource).is_some_and(change) {
        return false;
    }
    for (uid, pod) in &state.pods {
        if pod.values().any(|allocation| allocation.devices.contains_key(&plugin.resource)) {
            devices.waker.wake(uid);
        }
    }
    devices.changed.send_replace(());
    devices.capacity_changed.notify_one();
    true
}

fn report(devices: &Devices, reason: &str, message: &str) {
    warn!("{message}");
    devices.events.record_for(devices.node.clone(), Kind::Warning, reason, message);
}
