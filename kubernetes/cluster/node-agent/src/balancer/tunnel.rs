//! Lets servers that cannot dial this worker, as behind NAT, reach its kubelet.
//!
//! The worker listens to each server for calls, until that server reports that it can dial the kubelet. The client's
//! HTTP/2 pings keep the NAT's mapping, and notice its loss. The API server's `http/tunnel.rs` has the protocol.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use api_client::{Body, BoxError};
use futures::{StreamExt as _, future::BoxFuture};
use http::{Method, Request, Response, StatusCode, header::USER_AGENT};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpStream, tcp::OwnedReadHalf},
    time::sleep,
};
use tokio_util::{
    codec::{BytesCodec, FramedRead},
    sync::CancellationToken,
};
use tracing::debug;

use super::{candidates::Candidate, link::Link};

const PATH: &str = "/rudder/tunnel/v1";
const CALL: u8 = b'c';
const DIRECT: u8 = b'd';
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A server that wants no tunnel may lose its route.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Tunnel {
    pub kubeconfig: PathBuf,
    pub server: SocketAddr,
    pub kubelet: SocketAddr,
}

impl Tunnel {
    pub async fn offer(self) {
        loop {
            let pause = self.listen().await.unwrap_or_else(|error| {
                debug!(server = %self.server, %error, "the tunnel has failed");
                RETRY_AFTER
            });
            // The worker has no connection to this server now, and so gets no event from it.
            sleep(pause).await;
        }
    }

    /// Answers calls. Returns the time until the next offer.
    async fn listen(&self) -> Result<Duration, BoxError> {
        let link = self.link()?;
        let response = send(&link, Method::GET, api_client::body("")).await?;
        if response.status() != StatusCode::OK {
            return Ok(RETRY_AFTER);
        }
        let mut calls = response.into_body();
        while let Some(frame) = calls.frame().await {
            for message in frame?.into_data().unwrap_or_default() {
                match message {
                    CALL => self.clone().answer(),
                    DIRECT => return Ok(OFFER_AGAIN_AFTER),
                    _ => {}
                }
            }
        }
        Ok(RETRY_AFTER)
    }

    /// The task ends when the server or the kubelet closes its side, which both do when they stop.
    fn answer(self) {
        host::task::spawn(async move {
            if let Err(error) = self.relay().await {
                debug!(server = %self.server, %error, "a tunnelled connection has failed");
            }
        });
    }

    /// Each call gets its own connection. On a shared one, logs that nobody reads would use up the window.
    async fn relay(&self) -> Result<(), BoxError> {
        let link = self.link()?;
        let Ok(kubelet) = TcpStream::connect(self.kubelet).await else {
            // The caller fails at once, instead of at its timeout.
            return send(&link, Method::POST, api_client::body("")).await.map(drop);
        };
        kubelet.set_nodelay(true)?;
        let (reader, mut writer) = kubelet.into_split();
        let ended = CancellationToken::new();
        let _guard = ended.clone().drop_guard();
        let response = send(&link, Method::POST, body_of(reader, ended)).await?;
        if response.status() != StatusCode::OK {
            return Err(response.status().to_string().into());
        }
        let mut incoming = response.into_body();
        while let Some(frame) = incoming.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            // What the kubelet sent before it closed must still reach the server, which then ends the response.
            let _ = writer.write_all(&bytes).await;
        }
        Ok(())
    }

    fn link(&self) -> Result<Link, api_client::Error> {
        Link::new(&self.kubeconfig, Candidate::Server(self.server))
    }
}

fn send(link: &Link, method: Method, body: Body) -> BoxFuture<'static, Result<Response<Body>, BoxError>> {
    let request = Request::builder().method(method).uri(PATH).header(USER_AGENT, "rudder-tunnel").body(body);
    Box::pin(link.clone().send(request.expect("the path and the header are valid")))
}

/// A read error only ends the body: a reset of the stream could discard the last output.
fn body_of(reader: OwnedReadHalf, ended: CancellationToken) -> Body {
    let chunks = FramedRead::new(reader, BytesCodec::new()).filter_map(|chunk| std::future::ready(chunk.ok()));
    let frames = chunks.map(|chunk| Ok::<_, BoxError>(Frame::data(chunk.freeze())));
    Body::new(StreamBody::new(frames.take_until(ended.cancelled_owned())))
}
