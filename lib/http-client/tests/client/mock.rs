//! A scripted server, and clients that reach it under any name.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Uri};
use http_client::{Client, Connection, Dialer, Error, Proxies, Settings, connect_tcp, read_body};
use parking_lot::Mutex;
use rustls::{ServerConfig, pki_types::CertificateDer};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;
use trust::ServerVerifier;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;
pub const BODY_BYTES_MAX: usize = 1000;

/// An HTTP/1 server with and without TLS on one port. After `CONNECT`, it is also the server behind the tunnel.
#[derive(Clone)]
pub struct Mock {
    pub address: SocketAddr,
    certificate: CertificateDer<'static>,
    /// The head and body of each request so far.
    requests: Arc<Mutex<Vec<String>>>,
}

/// A certificate for the names that the tests use, and a server configuration with it.
pub fn identity() -> (CertificateDer<'static>, ServerConfig) {
    let names = ["a.test", "x.a.test", "xa.test", "b.test", "127.0.0.1"].map(str::to_owned);
    let identity = rcgen::generate_simple_self_signed(names).unwrap();
    let key = identity.signing_key.serialize_der().try_into().unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(trust::provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    (identity.cert.der().clone(), config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap())
}

/// Settings that trust `certificate`, and dial `address` for every URL.
pub fn settings(certificate: CertificateDer<'static>, address: SocketAddr) -> Settings {
    let defaults = Settings::new(ServerVerifier::new(vec![certificate]).into_client().with_no_client_auth());
    Settings { proxies: Proxies::default(), dialer: Some(Arc::new(FixedDialer(address))), ..defaults }
}

struct FixedDialer(SocketAddr);

impl Dialer for FixedDialer {
    fn serves(&self, _: &Uri) -> bool {
        true
    }

    fn dial<'a>(&'a self, _: &'a Uri) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(connect_tcp("127.0.0.1", self.0.port()))
    }
}

impl Mock {
    /// `respond` maps a request and its index on its connection to the bytes of the response. A response without
    /// `Content-Length`, or with `Connection: close`, closes TCP without TLS's `close_notify`.
    pub async fn start(respond: impl Fn(&str, usize) -> Vec<u8> + Clone + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (certificate, config) = identity();
        let mock = Self { address: listener.local_addr().unwrap(), certificate, requests: Arc::default() };
        let tls = TlsAcceptor::from(Arc::new(config));
        let server = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream, tls.clone(), respond.clone()));
            }
        });
        mock
    }

    async fn serve(self, tcp: TcpStream, tls: TlsAcceptor, respond: impl Fn(&str, usize) -> Vec<u8>) -> io::Result<()> {
        let mut stream = BufReader::new(Box::new(tcp) as Connection);
        for index in 0.. {
            match stream.fill_buf().await?.first() {
                Some(&HANDSHAKE) => stream = BufReader::new(Box::new(tls.accept(stream).await?)),
                Some(_) => {}
                None => break,
            }
            let mut request = String::new();
            while stream.read_line(&mut request).await? > "\r\n".len() {}
            let mut body = vec![0; header(&request, "Content-Length").map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).await?;
            request += &String::from_utf8_lossy(&body);
            let response = respond(&request, index);
            self.requests.lock().push(request);
            stream.write_all(&response).await?;
            stream.flush().await?;
            let text = String::from_utf8_lossy(&response);
            if header(&text, "Content-Length").is_none() || header(&text, "Connection") == Some("close") {
                break;
            }
        }
        Ok(())
    }

    pub fn settings(&self) -> Settings {
        settings(self.certificate.clone(), self.address)
    }

    pub fn client(&self) -> Client {
        Client::new(self.settings())
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock())
    }
}

/// The value of a header, whose name must have exactly this case.
pub fn header<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

/// `headers` is empty or ends with CRLF.
pub fn response(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n", body.as_ref().len());
    [head.as_bytes(), body.as_ref()].concat()
}

pub fn get(url: &str) -> Request<Bytes> {
    Request::get(url).body(Bytes::new()).unwrap()
}

pub fn post(url: &str) -> Request<Bytes> {
    Request::post(url).header("content-type", "text/plain").body("sent".into()).unwrap()
}

/// The status and the body of the response, as in `200 text`.
pub async fn fetch(client: &Client, request: Request<Bytes>) -> Result<String, Error> {
    let response = read_body(client.send(request).await?, BODY_BYTES_MAX).await?;
    Ok(format!("{} {}", response.status().as_u16(), String::from_utf8_lossy(response.body())))
}
