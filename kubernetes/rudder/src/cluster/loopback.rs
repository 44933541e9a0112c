//! Clients for the components in the API server's process.

use std::sync::Arc;

use api_client::{Client, Service};
use tower::ServiceExt as _;

use crate::certificates::{self, Authority};

/// In-process access to the API server. A request skips the socket, but not authentication, authorization or admission.
#[derive(Clone)]
pub struct Loopback {
    pub service: Service,
    pub authority: Arc<Authority>,
}

impl Loopback {
    pub fn client(&self, user: &str, groups: &[&str]) -> Result<Client, certificates::Error> {
        let certificates = self.authority.peer_certificates(user, groups)?;
        let service = self.service.clone().map_request(move |mut request: http::Request<api_client::Body>| {
            request.extensions_mut().insert(certificates.clone());
            request
        });
        Ok(Client::over(Service::new(service)))
    }

    /// Returns a client for a service account in `kube-system`.
    pub fn service_account(&self, name: &str) -> Result<Client, certificates::Error> {
        let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
        self.client(&format!("system:serviceaccount:kube-system:{name}"), &groups)
    }
}
