//! Connections from outside: TLS, then HTTP/1.1 or HTTP/2.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use rustls::{
    DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::danger::{ClientCertVerified, ClientCertVerifier},
    version::TLS13,
};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;
use tracing::debug;
use trust::{verify_tls12_signature, verify_tls13_signature};

use crate::{
    Config, Identity, PeerAddress, PeerCertificates,
    http::{answer, incoming},
    server::{Error, Server},
};

const HANDSHAKE: Duration = Duration::from_secs(10);

/// Listens, and serves in the background until the server stops. Returns the address, whose port may have been 0.
pub async fn listen(address: SocketAddr, server: &Arc<Server>, tasks: &TaskTracker) -> Result<SocketAddr, Error> {
    let Some(identity) = &server.registry.config.serving else {
        return Err(Error::Tls("there is none to show to clients".to_owned()));
    };
    let acceptor = TlsAcceptor::from(Arc::new(tls(identity, &server.registry.config)?));
    let listener = TcpListener::bind(address).await.map_err(|source| Error::Listen { address, source })?;
    let bound = listener.local_addr().map_err(|source| Error::Listen { address, source })?;
    let (server, all) = (server.clone(), tasks.clone());
    tasks.spawn(async move {
        loop {
            let accepted = tokio::select! {
                () = server.registry.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => drop(all.spawn(serve(stream, acceptor.clone(), server.clone()))),
                Err(error) => {
                    // No file is left for a connection, mostly: some end soon.
                    debug!(%error, "a connection was not accepted");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    });
    Ok(bound)
}

async fn serve(stream: TcpStream, acceptor: TlsAcceptor, server: Arc<Server>) {
    let _ = stream.set_nodelay(true);
    let stream = match tokio::time::timeout(HANDSHAKE, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return debug!(%error, "TLS handshake failed"),
        Err(_late) => return debug!("TLS handshake took too long"),
    };
    let address = stream.get_ref().0.peer_addr().ok().map(|address| PeerAddress(address.ip()));
    let shown = stream.get_ref().1.peer_certificates();
    let shown = shown.map(|chain| PeerCertificates(chain.iter().map(|one| one.clone().into_owned()).collect()));
    let closing = server.registry.stopping.child_token();
    let (limits, close) = (server.registry.config.limits.clone(), closing.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        let server = server.clone();
        if request.version() == http::Version::HTTP_2 && rand::random::<f64>() < limits.goaway_chance {
            close.cancel();
        }
        if let Some(shown) = &shown {
            request.extensions_mut().insert(shown.clone());
        }
        if let Some(address) = address {
            request.extensions_mut().insert(address);
        }
        async move { Ok::<_, std::convert::Infallible>(answer(server, incoming(request)).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(32));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams)
        .keep_alive_interval(Duration::from_secs(30))
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(error, "a connection broke");
    }
}

fn tls(identity: &Identity, config: &Config) -> Result<ServerConfig, Error> {
    let wrong = |error: &dyn std::fmt::Display| Error::Tls(error.to_string());
    let chain = CertificateDer::pem_slice_iter(&identity.certificates)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| wrong(&error))?;
    let key = PrivateKeyDer::from_pem_slice(&identity.key).map_err(|error| wrong(&error))?;
    let provider = Arc::new(provider(&config.cipher_suites)?);
    let versions: &[_] = if config.needs_tls13 { &[&TLS13] } else { rustls::DEFAULT_VERSIONS };
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| wrong(&error))?
        .with_client_cert_verifier(Arc::new(Anyone(provider)))
        .with_single_cert(chain, key)
        .map_err(|error| wrong(&error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// With those of the `allowed` suites that rustls has. As in Go, the suites of TLS 1.3 are always there.
fn provider(allowed: &[String]) -> Result<CryptoProvider, Error> {
    if let Some(name) = allowed.iter().find(|name| !name.starts_with("TLS_")) {
        return Err(Error::Tls(format!("Cipher suite {name} not supported or doesn't exist")));
    }
    let mut provider = ring::default_provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or("");
        // Go knows those of ChaCha20 without their hash, too.
        let is_meant = |wanted: &String| name == wanted || name.strip_suffix("_SHA256") == Some(wanted);
        allowed.is_empty() || suite.tls13().is_some() || allowed.iter().any(is_meant)
    });
    Ok(provider)
}

/// Takes any client certificate whose key the client has. Whether it means something is for authentication to say: a bad
/// one is answered with 401, not with a broken connection.
#[derive(Debug)]
struct Anyone(Arc<CryptoProvider>);

impl ClientCertVerifier for Anyone {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
