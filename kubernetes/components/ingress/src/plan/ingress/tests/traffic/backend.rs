//! A backend that sends the bytes that it is told to, with or without TLS.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::{ServerConfig, sign::SingleCertAndKey};
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use super::message::Message;
use crate::certificate::self_signed;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// What the backend does with its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Ending {
    #[default]
    Close,
    /// It writes the start of the response a few bytes at a time.
    CloseAfterPieces,
    WithoutCloseNotify,
    Reset,
    /// A later exchange uses the connection, and shows whether the response has left anything in it.
    KeepAlive,
}

#[derive(Clone, Default)]
pub struct Script {
    pub response: Vec<u8>,
    pub ending: Ending,
}

#[derive(Default)]
struct State {
    script: Script,
    received: Option<Message>,
}

pub struct MockBackend {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl MockBackend {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let backend = Self { address: listener.local_addr().unwrap(), state: Arc::default() };
        let resolver = Arc::new(SingleCertAndKey::from(self_signed("web").unwrap().load().unwrap()));
        let tls =
            TlsAcceptor::from(Arc::new(ServerConfig::builder().with_no_client_auth().with_cert_resolver(resolver)));
        let state = backend.state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, tls.clone(), state.clone()));
            }
        });
        backend
    }

    pub fn prepare(&self, script: Script) {
        *self.state.lock() = State { script, received: None };
    }

    pub fn received(&self) -> Option<Message> {
        self.state.lock().received.take()
    }
}

async fn serve(mut socket: TcpStream, tls: TlsAcceptor, state: Arc<Mutex<State>>) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut first = [0];
    socket.peek(&mut first).await?;
    let ending = match first {
        [HANDSHAKE] => respond(tls.accept(&mut socket).await?, &state).await?,
        _ => respond(&mut socket, &state).await?,
    };
    SockRef::from(&socket).set_linger((ending == Ending::Reset).then_some(Duration::ZERO))
}

/// Like a WSGI server, it reads only a body that has a length.
async fn respond(
    mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    state: &Mutex<State>,
) -> io::Result<Ending> {
    let is_whole = |it: &Message| it.body.len() >= it.header("content-length").map_or(0, |it| it.parse().unwrap());
    let mut data = Vec::with_capacity(1 << 17);
    while stream.read_buf(&mut data).await? > 0 {
        let Some(request) = Message::parse(&data).filter(is_whole) else { continue };
        data.clear();
        state.lock().received = Some(request);
        let Script { response, ending } = state.lock().script.clone();
        let in_pieces = if ending == Ending::CloseAfterPieces { response.len().min(150) } else { 0 };
        for piece in response[..in_pieces].chunks(7).chain([&response[in_pieces..]]) {
            stream.write_all(piece).await?;
            stream.flush().await?;
            tokio::task::yield_now().await;
        }
        match ending {
            Ending::KeepAlive => continue,
            Ending::Close | Ending::CloseAfterPieces => stream.shutdown().await?,
            Ending::WithoutCloseNotify | Ending::Reset => {}
        }
        return Ok(ending);
    }
    Ok(Ending::Close)
}
