//! Bounds the exec, attach and port-forward sessions of a node. The API server's limit does not cover them: a session
//! whose input the container does not read outlives its client.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use api_client::Body;
use http::{Request, StatusCode, header};
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::HttpError;
use crate::{blocking::Locks, runtime::attached};

const SESSIONS_MAX: usize = 500;
/// The kernel's buffers for a connection to the runtime. They would grow to several MiB, and loopback needs little.
const BUFFER_BYTES: usize = 128 << 10;

/// By namespace. A session holds one reference, or one for each of its ports.
static SESSIONS: Locks<()> = Locks::new();

pub struct Session {
    references: Vec<Arc<()>>,
    /// The id of the container, for exec and attach.
    pub container: Option<String>,
}

impl Session {
    /// Call this before asking the runtime for a URL. The runtime keeps an unused one for a minute, and with 1,000 of
    /// them it refuses the sessions of all pods.
    ///
    /// Each of the `ports` counts as a session: containerd dials them all at once, on a thread each, and aborts at
    /// 10,000 threads.
    pub fn begin(namespace: &str, request: &Request<Body>, ports: usize) -> Result<Self, HttpError> {
        if !request.headers().contains_key(header::UPGRADE) {
            return Err(HttpError::bad_request("Upgrade request required"));
        }
        let session = Self { references: vec![SESSIONS.of(namespace); ports.max(1)], container: None };
        if Arc::strong_count(&session.references[0]) > SESSIONS_MAX {
            let what = "sessions and forwarded ports";
            let message = format!("namespace \"{namespace}\" may have at most {SESSIONS_MAX} {what} on this node");
            return Err(HttpError(StatusCode::TOO_MANY_REQUESTS, message));
        }
        Ok(session)
    }

    /// Connects to the runtime. The session counts until the connection is dropped.
    pub async fn connect(self, host: &str, port: u16) -> io::Result<Connection> {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_send_buffer_size(BUFFER_BYTES)?;
        SockRef::from(&stream).set_recv_buffer_size(BUFFER_BYTES)?;
        let registration = self.container.as_deref().map(|id| attached::register(id, &stream)).transpose()?;
        Ok(Connection { stream, _registration: registration, _session: self })
    }
}

pub struct Connection {
    stream: TcpStream,
    _registration: Option<attached::Registration>,
    _session: Session,
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use api_client::body;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn sessions_need_an_upgrade_and_are_limited_for_each_namespace() {
        let refusal =
            |namespace: &str, request: &Request<Body>| Session::begin(namespace, request, 0).err().map(|error| error.0);
        assert_eq!(refusal("crowded", &Request::new(body(""))), Some(StatusCode::BAD_REQUEST));

        let request = Request::builder().header(header::UPGRADE, "SPDY/3.1").body(body("")).unwrap();
        let with_ports = |ports| Session::begin("ports", &request, ports).is_ok();
        assert_eq!((with_ports(SESSIONS_MAX + 1), with_ports(SESSIONS_MAX)), (false, true));
        let mut sessions: Vec<_> =
            (0..=SESSIONS_MAX).filter_map(|_| Session::begin("crowded", &request, 0).ok()).collect();
        assert_eq!(sessions.len(), SESSIONS_MAX);
        let runtime = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = runtime.local_addr().unwrap().port();
        let connection = sessions.pop().unwrap().connect("127.0.0.1", port).await.unwrap();
        assert_eq!(refusal("crowded", &request), Some(StatusCode::TOO_MANY_REQUESTS));
        assert_eq!(refusal("quiet", &request), None);
        drop(connection);
        assert_eq!(refusal("crowded", &request), None);
    }
}
