//! TLS to kubelets: whether the peer at a node's address is that node.

use std::sync::Arc;

use rustls::{
    CertificateError::{NotValidForName, NotValidForNameContext},
    ClientConfig,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};
use tokio_rustls::TlsConnector;
use trust::ServerVerifier;

use crate::{
    authentication::common_name,
    config::Config,
    transport::dial::{self, Connection, TlsError, Trust},
};

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Certificate(#[from] rustls::Error),
    #[error("the address that node {0:?} reports shows this API server's certificate")]
    ThisServer(String),
    #[error("the address that node {node:?} reports is served by {peer:?}")]
    OtherPeer { node: String, peer: String },
}

#[derive(Clone)]
pub struct KubeletTls {
    /// Checks only that the peer has its certificate's key. The rest depends on the node, and follows the handshake.
    client: Arc<ClientConfig>,
    verifier: Arc<ServerVerifier>,
    /// The leaves of this server's serving certificates.
    own: Arc<[CertificateDer<'static>]>,
}

impl KubeletTls {
    pub fn new(config: &Config) -> Result<Self, TlsError> {
        let serving = config.serving.iter().chain(config.serving_by_name.iter().map(|(identity, _)| identity));
        Ok(Self {
            client: dial::tls(config.kubelet_client.as_ref(), None)?,
            verifier: Arc::new(dial::verifier(config.kubelet_ca.as_deref().map_or(Trust::Insecure, Trust::CaBundle))?),
            own: serving.filter_map(|identity| CertificateDer::from_pem_slice(&identity.certificates).ok()).collect(),
        })
    }

    /// `skip_verify` is for `insecureSkipTLSVerifyBackend`: logs from a kubelet whose certificate has expired.
    pub async fn handshake(
        &self,
        stream: Connection,
        node: &str,
        host: ServerName<'static>,
        skip_verify: bool,
    ) -> Result<Connection, HandshakeError> {
        let stream = TlsConnector::from(self.client.clone()).connect(host.clone(), stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        // A node can report the address and port of another node or of an API server, which would then run requests
        // with this server's permissions.
        if self.own.contains(leaf) {
            return Err(HandshakeError::ThisServer(node.to_owned()));
        }
        let peer = common_name(leaf).unwrap_or_default();
        let peer_node = peer.strip_prefix("system:node:");
        if peer == "kube-apiserver" || peer_node.is_some_and(|name| name != node) {
            return Err(HandshakeError::OtherPeer { node: node.to_owned(), peer });
        }
        match self.verifier.verify(leaf, intermediates, &host, UnixTime::now()) {
            // The name is checked last, so the authority vouches for the subject. That identifies the node also at an
            // address that a cloud has added, or that is disputed and so was left out of the certificate.
            Err(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if peer_node == Some(node) => {}
            Err(error) if !skip_verify => {
                tracing::warn!(node, %error, "refused a kubelet's certificate");
                return Err(error.into());
            }
            _ => {}
        }
        Ok(Box::new(stream))
    }
}
