use std::{fs, sync::Arc, time::Duration};

use tokio::{net::UnixListener, sync::mpsc};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, transport::Server};

use super::{
    api::{
        InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
        registration_server::{Registration, RegistrationServer},
    },
    *,
};

/// Plays a plugin and a handler, and reports the calls of both.
#[derive(Clone)]
struct Recorder {
    info: PluginInfo,
    calls: mpsc::UnboundedSender<String>,
}

#[tonic::async_trait]
impl Registration for Recorder {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(self.info.clone()))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = status.into_inner();
        let _ = self.calls.send(format!("notify {} {plugin_registered} {error}", self.info.name));
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

impl Handler for Recorder {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        let _ = self.calls.send(format!("register {} {:?}", plugin.name, plugin.endpoint.file_name().unwrap()));
        Box::pin(async { Ok(()) })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        let _ = self.calls.send(format!("deregister {}", plugin.name));
        Box::pin(async {})
    }
}

#[tokio::test]
async fn plugins_follow_their_sockets() {
    let root = tempfile::tempdir().unwrap();
    let registry = root.path().join("plugins_registry");
    let (calls, mut received) = mpsc::unbounded_channel();
    let serve = |socket: &str, kind: &str, name: &str| {
        let info = PluginInfo { r#type: kind.into(), name: name.into(), ..PluginInfo::default() };
        let socket = registry.join(socket);
        fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let incoming = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
        let service = RegistrationServer::new(Recorder { info, calls: calls.clone() });
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
    };
    let mut next = async || tokio::time::timeout(Duration::from_secs(60), received.recv()).await.unwrap().unwrap();

    serve("a.sock", "Test", "first");
    serve(".hidden.sock", "Test", "hidden");
    let _never_responds = UnixListener::bind(registry.join("hangs.sock")).unwrap();
    let handler: Arc<dyn Handler> = Arc::new(Recorder { info: PluginInfo::default(), calls: calls.clone() });
    let scenario = async {
        assert_eq!([next().await, next().await], ["register first \"a.sock\"", "notify first true "]);

        fs::remove_file(registry.join("a.sock")).unwrap();
        serve("a.sock", "Test", "second");
        assert_eq!(next().await, "deregister first");
        assert_eq!([next().await, next().await], ["register second \"a.sock\"", "notify second true "]);
        fs::remove_file(registry.join("a.sock")).unwrap();
        assert_eq!(next().await, "deregister second");

        serve("deeper/b.sock", "Unknown", "third");
        let refusal = "notify third false RegisterPlugin error -- no handler registered for plugin type: Unknown";
        assert_eq!([next().await, next().await], [refusal, refusal]);
    };
    tokio::select! {
        () = run(root.path(), vec![("Test", handler)]) => unreachable!(),
        () = scenario => {}
    }
}
