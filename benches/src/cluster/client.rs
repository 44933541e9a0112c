//! An API client that is on the wire what client-go is: HTTP/2 with a client certificate, and protobuf responses.

use std::{
    cell::Cell,
    fmt, io,
    net::Ipv4Addr,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use h2::{RecvStream, client::SendRequest};
use hyper::{Method, Request, header};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    net::TcpStream,
    sync::Mutex,
    task::spawn_local,
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;

use super::{
    message::Object,
    slo::{Operation, Recorder},
    turns::Turns,
};

pub const PORT: u16 = 6443;
pub const JSON: &str = "application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const ACCEPT: &str = "application/vnd.kubernetes.protobuf,application/json";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a response with `Retry-After` is followed.
const RETRIES: u32 = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    Refused,
    Transport(String),
    Status(u16, String),
}

impl Error {
    pub fn is_status(&self, code: u16) -> bool {
        matches!(self, Error::Status(own, _) if *own == code)
    }

    fn transport(error: impl fmt::Display) -> Error {
        Error::Transport(error.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused => f.write_str("connection refused"),
            Error::Transport(cause) => f.write_str(cause),
            Error::Status(code, message) => write!(f, "{code} {message}"),
        }
    }
}

impl std::error::Error for Error {}

/// A request without its path.
pub struct Verb {
    method: Method,
    /// The body, and its media type.
    content: Option<(&'static str, Bytes)>,
    accept: &'static str,
}

impl Verb {
    pub const GET: Verb = Verb { method: Method::GET, content: None, accept: ACCEPT };

    pub fn json(method: Method, body: impl fmt::Display) -> Verb {
        let media = if method == Method::PATCH { "application/strategic-merge-patch+json" } else { JSON };
        Verb { method, content: Some((media, body.to_string().into())), accept: ACCEPT }
    }

    pub fn patch(media: &'static str, body: impl fmt::Display) -> Verb {
        Verb { method: Method::PATCH, content: Some((media, body.to_string().into())), accept: ACCEPT }
    }

    pub fn protobuf(method: Method, body: Vec<u8>) -> Verb {
        Verb { method, content: Some((PROTOBUF, body.into())), accept: ACCEPT }
    }

    /// Asks for this media type instead of protobuf.
    pub fn accept(self, accept: &'static str) -> Verb {
        Verb { accept, ..self }
    }
}

/// The body of a response.
pub struct Body {
    stream: RecvStream,
    _counted: Rc<()>,
}

impl Body {
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(chunk) = self.stream.data().await.transpose().map_err(Error::transport)? else { return Ok(None) };
        self.stream.flow_control().release_capacity(chunk.len()).map_err(Error::transport)?;
        Ok(Some(chunk))
    }

    async fn whole(mut self) -> Result<Vec<u8>, Error> {
        let mut whole = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            whole.extend_from_slice(&chunk);
        }
        Ok(whole)
    }
}

#[derive(Clone)]
struct Connection {
    sender: SendRequest<Bytes>,
    /// Each open stream holds a clone.
    streams: Rc<()>,
}

pub struct Client {
    tls: Arc<ClientConfig>,
    /// The next server has its turn when one cannot be reached.
    servers: Turns<Ipv4Addr>,
    user_agent: &'static str,
    connections: Mutex<Vec<Connection>>,
    recorder: Rc<Recorder>,
    retries: Cell<u32>,
}

impl Client {
    pub fn new(
        tls: Arc<ClientConfig>,
        servers: Turns<Ipv4Addr>,
        user_agent: &'static str,
        recorder: Rc<Recorder>,
    ) -> Client {
        Client { tls, servers, user_agent, connections: Mutex::default(), recorder, retries: Cell::new(RETRIES) }
    }

    /// From now on, a response with `Retry-After` is an error.
    pub fn stop_retrying(&self) {
        self.retries.set(0);
    }

    /// Returns the response's body, and records the latency.
    pub async fn call(&self, operation: Operation, verb: Verb, path: &str) -> Result<Vec<u8>, Error> {
        self.record(operation, async { self.open(&verb, path).await?.whole().await }).await
    }

    /// Like [`Client::call`], but gives up after `limit`, and tells the server so.
    pub async fn call_within(
        &self,
        limit: Duration,
        operation: Operation,
        verb: Verb,
        path: &str,
    ) -> Result<Vec<u8>, Error> {
        let path = format!("{path}?timeout={}s", limit.as_secs());
        let call = timeout(limit, async { self.open(&verb, &path).await?.whole().await });
        self.record(operation, async { call.await.map_err(Error::transport)? }).await
    }

    /// Reads a response that may be too large to keep.
    pub async fn read_and_discard(&self, operation: Operation, path: &str) -> Result<(), Error> {
        let read = async {
            let mut body = self.open(&Verb::GET, path).await?;
            while body.chunk().await?.is_some() {}
            Ok(())
        };
        self.record(operation, read).await
    }

    async fn record<T>(&self, operation: Operation, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let ticket = self.recorder.begin(operation, Instant::now());
        let result = Box::pin(call).await;
        // A conflict is an answer, and so is the refusal of a node that hears of its pod before the authorizer does.
        let is_answered = matches!(result, Ok(_) | Err(Error::Status(403 | 404 | 409, _)));
        self.recorder.end(ticket, is_answered, Instant::now());
        if let Err(error) = &result {
            self.count_error(operation.1, error);
        }
        result
    }

    pub fn count_error(&self, what: &'static str, error: &Error) {
        match error {
            Error::Status(code, message) => self.recorder.error(what, code.to_string(), message),
            other => self.recorder.error(what, other.to_string(), ""),
        }
    }

    /// Sends a request, and returns the body of a successful response.
    pub async fn open(&self, Verb { method, content, accept }: &Verb, path: &str) -> Result<Body, Error> {
        let mut retries = 0;
        loop {
            let Connection { mut sender, streams } = self.connection().await?;
            let mut request = Request::builder()
                .method(method)
                .uri(format!("https://localhost:{PORT}{path}"))
                .header(header::USER_AGENT, self.user_agent)
                .header(header::ACCEPT, *accept);
            if let Some((media, body)) = content {
                request = request.header(header::CONTENT_TYPE, *media).header(header::CONTENT_LENGTH, body.len());
            }
            let request = request.body(()).map_err(Error::transport)?;
            let (response, mut upload) = sender.send_request(request, content.is_none()).map_err(Error::transport)?;
            if let Some((_, body)) = content {
                upload.send_data(body.clone(), true).map_err(Error::transport)?;
            }
            let (head, stream) = response.await.map_err(Error::transport)?.into_parts();
            let body = Body { stream, _counted: streams };
            if head.status.is_success() {
                return Ok(body);
            }
            let code = head.status.as_u16();
            let body = body.whole().await?;
            let retry_after = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            if let Some(seconds) = retry_after.filter(|_| retries < self.retries.get() && (code == 429 || code >= 500))
            {
                self.recorder.error("retried", code.to_string(), path);
                retries += 1;
                sleep(Duration::from_secs(seconds)).await;
                continue;
            }
            let message = Object::unwrap(&body).map_or(&body[..], |status| status.status_message().as_bytes());
            return Err(Error::Status(code, String::from_utf8_lossy(message).into_owned()));
        }
    }

    /// A connection with room for a stream. As in Go, a further one is made when the server allows no more on the others.
    async fn connection(&self) -> Result<Connection, Error> {
        let mut connections = self.connections.lock().await;
        let has_room = |open: &Connection| Rc::strong_count(&open.streams) <= open.sender.current_max_send_streams();
        while let Some(index) = connections.iter().rposition(has_room) {
            let Connection { sender, streams } = connections[index].clone();
            match sender.ready().await {
                Ok(sender) => return Ok(Connection { sender, streams }),
                Err(_closed) => drop(connections.swap_remove(index)),
            }
        }
        let connection = Box::pin(self.connect()).await?;
        connections.push(connection.clone());
        Ok(connection)
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let stream = TcpStream::connect((*self.servers.current(), PORT)).await;
        let stream = stream.inspect_err(|_| _ = self.servers.advance()).map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => Error::Refused,
            _ => Error::transport(error),
        })?;
        stream.set_nodelay(true).map_err(Error::transport)?;
        let name = ServerName::try_from("localhost").expect("it is a name");
        let stream = timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(self.tls.clone()).connect(name, stream)).await;
        let stream = stream.map_err(|_| Error::transport("TLS handshake timeout"))?.map_err(Error::transport)?;
        let mut settings = h2::client::Builder::new();
        // Go's values.
        settings.initial_window_size(4 << 20).initial_connection_window_size(1 << 30).initial_max_send_streams(100);
        let (sender, connection) = settings.enable_push(false).handshake(stream).await.map_err(Error::transport)?;
        // Its end shows as an error of its streams.
        spawn_local(connection);
        Ok(Connection { sender, streams: Rc::default() })
    }
}
