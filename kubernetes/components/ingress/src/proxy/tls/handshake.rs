//! The start of a client's TLS connection. Its server name selects a site, which terminates TLS or passes it on.

use std::{io, sync::Arc};

use rustls::{
    ServerConfig,
    server::{self, Acceptor, ClientHello, NoServerSessionStorage},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::Keys;
use crate::{
    PORTS,
    config::Tls,
    proxy::{connection::Connection, socket::ClientSocket, table::Site},
};

/// rustls's state and its buffer for a record.
const SESSION_MEMORY: usize = 24 * 1024;
/// The encrypted data that may wait for the socket.
const SEND_BUFFER: usize = 32 * 1024;
const MAX_HELLO: usize = 64 * 1024;

pub enum Accepted {
    /// With the site if that has a stream route. Otherwise HTTP follows.
    Terminated(Box<TlsStream<ClientSocket>>, Option<Arc<Site>>),
    /// With the bytes that have been read.
    Passed(ClientSocket, Vec<u8>, Arc<Site>),
}

/// Sets the connection's server name and client certificate.
pub async fn accept(mut socket: ClientSocket, connection: &mut Connection) -> io::Result<Accepted> {
    let (hello, read) = read_hello(&mut socket).await?;
    connection.server_name = hello.client_hello().server_name().map(str::to_ascii_lowercase);
    let site =
        connection.proxy.table().site(connection.port, connection.server_name.as_deref().unwrap_or_default()).cloned();
    let unknown = Tls::default();
    let tls = match site.as_ref().map(|site| (site, &site.tls)) {
        // Ingresses answer unknown hosts with 404. A Gateway's own port must reject them.
        None if PORTS.contains(&connection.port) => &unknown,
        Some((_, Some(tls))) => tls,
        Some((site, None)) if site.stream.is_some() => return Ok(Accepted::Passed(socket, read, site.clone())),
        _ => return Err(io::ErrorKind::ConnectionRefused.into()),
    };
    drop(read);
    connection.account.grow(SESSION_MEMORY);

    let keys = &connection.proxy.keys;
    let resolver = Arc::new(SingleCertAndKey::from(keys.choose(tls, &hello.client_hello())));
    let verifier = tls.client_auth.as_ref().map(|config| (config, keys.verifier(config)));
    let mut config = match &verifier {
        None => keys.base.clone(),
        Some((_, verifier)) => {
            let builder = ServerConfig::builder().with_client_cert_verifier(verifier.clone());
            let mut config = builder.with_cert_resolver(resolver.clone());
            // A resumed session would skip the check, against an authority that may have changed.
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            config
        }
    };
    config.cert_resolver = resolver;
    if site.as_ref().is_none_or(|site| site.stream.is_none()) {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    let accepted = StartHandshake::from_parts(hello, socket).into_stream(Arc::new(config)).await;
    let mut stream =
        Box::new(accepted.inspect_err(|error| keys.refusals.add_handshake_error(connection.peer(), error))?);
    let session = stream.get_mut().1;
    session.set_buffer_limit(Some(SEND_BUFFER));
    let chain = session.peer_certificates().unwrap_or_default();
    connection.client_certificate =
        verifier.map(|(config, verifier)| Box::new(verifier.verdict(config.clone(), chain)));
    Ok(Accepted::Terminated(stream, site.filter(|site| site.stream.is_some())))
}

/// Returns the client's hello, and all bytes that were read.
async fn read_hello(socket: &mut ClientSocket) -> io::Result<(server::Accepted, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut read = Vec::new();
    loop {
        let start = read.len();
        read.reserve(2048);
        if start > MAX_HELLO || socket.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut rest = &read[start..];
        while !rest.is_empty() && acceptor.read_tls(&mut rest)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, read)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut reply = Vec::new();
                alert.write_all(&mut reply)?;
                socket.write_all(&reply).await?;
                return Err(io::Error::other(error));
            }
        }
    }
}

impl Keys {
    /// Returns the first certificate that suits the client, else the first, else the self-signed one.
    fn choose(&self, tls: &Tls, hello: &ClientHello<'_>) -> Arc<CertifiedKey> {
        let loaded = || tls.certificates.iter().filter_map(|name| self.certificates.get(name));
        let suits = |key: &Arc<CertifiedKey>| {
            let has_name = |name| key.cert.first().is_some_and(|leaf| crate::certificate::covers(leaf, name));
            hello.server_name().is_none_or(has_name) && key.key.choose_scheme(hello.signature_schemes()).is_some()
        };
        let suitable = if tls.certificates.len() > 1 { loaded().find(suits) } else { None };
        suitable.or_else(|| loaded().next()).unwrap_or_else(|| self.self_signed.clone())
    }
}
