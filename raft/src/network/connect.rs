//! How a member is reached. The owner of the node brings it, so that nothing here knows of certificates.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, timeout},
};
use tonic::{Status, body::Body, transport::Endpoint};
use tower::{Service, ServiceExt as _, util::BoxCloneSyncService};

/// For an endpoint without a limit of its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long after an attempt has timed out the next ones fail at once. A channel makes one attempt for each waiting
/// request, one after another, so the last request would otherwise wait for a timeout of each before it.
const SHARED_TIMEOUT: Duration = Duration::from_millis(20);

/// A connection to a member.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

pub trait Connect: Send + Sync + 'static {
    /// Opens a connection to a peer URL. It is to fail when what was sent has not arrived for an election timeout: that
    /// nobody is there any more is noticed much later by pings, which wait behind what was sent before.
    fn connect(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>>;
}

/// How requests reach the other members.
#[derive(Clone)]
pub enum Reach {
    /// As HTTP/2, over connections that this opens.
    Connections(Arc<dyn Connect>),
    /// Handed over as they are, to the member at these URLs: a simulation's network.
    Requests(Arc<dyn Fn(&[String]) -> PeerChannel + Send + Sync>),
}

/// What carries requests to one member, and the answers back.
pub type PeerChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

impl Reach {
    /// Over connections: to any of the member's URLs, the first, and after a failure the next, as etcd picks them. The
    /// channel connects when it is used.
    pub fn channel(&self, endpoint: &Endpoint, urls: &[String]) -> PeerChannel {
        match self {
            Reach::Connections(connect) => BoxCloneSyncService::new(over_connections(endpoint, urls, connect)),
            Reach::Requests(channel) => channel(urls),
        }
    }
}

fn over_connections(
    endpoint: &Endpoint,
    urls: &[String],
    connect: &Arc<dyn Connect>,
) -> impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Status, Future: Send>
+ Clone
+ Sync
+ Send
+ use<> {
    let (urls, connect, failures) = (Arc::<[String]>::from(urls), connect.clone(), Arc::new(AtomicUsize::new(0)));
    // The limit is kept here: tonic's own timeout is no `ConnectError`, which proves that a request was not sent.
    let limit = endpoint.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT);
    let timed_out_at = Arc::new(Mutex::new(None::<Instant>));
    let channel =
        endpoint.clone().connect_timeout(2 * limit).connect_with_connector_lazy(tower::service_fn(move |_| {
            let (failures, timed_out_at) = (failures.clone(), timed_out_at.clone());
            let picked = urls.get(failures.load(Ordering::Relaxed) % urls.len().max(1)).cloned();
            let connect = connect.clone();
            async move {
                let url =
                    picked.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the member has no peer URL"))?;
                if timed_out_at.lock().is_some_and(|at| at.elapsed() < SHARED_TIMEOUT) {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                let stream =
                    timeout(limit, connect.connect(url.clone())).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
                let stream = stream.inspect_err(|error| {
                    failures.fetch_add(1, Ordering::Relaxed);
                    if error.kind() == io::ErrorKind::TimedOut {
                        *timed_out_at.lock() = Some(Instant::now());
                    }
                })?;
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        }));
    channel.map_err(|error| Status::from_error(error.into()))
}

#[cfg(test)]
mod tests {
    use futures::future::{join_all, pending};

    use super::*;

    struct Silent;

    impl Connect for Silent {
        fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
            Box::pin(pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_share_one_timeout_and_count_as_unsent() {
        let limit = Duration::from_secs(1);
        let endpoint = Endpoint::from_static("http://member").connect_timeout(limit);
        let channel = Reach::Connections(Arc::new(Silent)).channel(&endpoint, &["http://silent".into()]);
        let began = Instant::now();
        for response in join_all((0..5).map(|_| channel.clone().oneshot(http::Request::default()))).await {
            assert!(crate::propose::is_unsent(&response.unwrap_err()));
        }
        assert_eq!(began.elapsed(), limit);
    }
}
