//! The controllers for CertificateSigningRequests: they approve the requests of nodes, sign approved requests, and
//! delete old ones. Old PodCertificateRequests are deleted too.

mod approver;
mod cleaner;
mod pod_request_cleaner;
mod request;
mod serving_approver;
mod signer;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use approver::Approver;
pub use cleaner::RequestCleaner;
pub use pod_request_cleaner::PodRequestCleaner;
pub use serving_approver::ServingApprover;
pub use signer::Signer;

/// Limits on the certificates that are approved and signed.
#[derive(Debug, Clone)]
pub struct CertificateOptions {
    /// The longest validity of a signed certificate.
    pub signing_duration: Duration,
    /// Names (also `*.domain`) and addresses in the API server's certificate. No node gets a serving certificate for
    /// them, nor for the addresses of the `kubernetes` Endpoints.
    pub api_server_hosts: Vec<String>,
    /// Service ranges in addition to the ServiceCIDR objects.
    pub service_cidrs: Vec<String>,
    pub cluster_domain: String,
    /// Whether a client certificate in the name of an existing Node is approved only for that node itself. Without
    /// this, as in Kubernetes, a bootstrap token can take over any node.
    pub protect_existing_nodes: bool,
    /// Names that are protected in the same way even while there is no such Node.
    pub reserved_node_names: Vec<String>,
}

impl Default for CertificateOptions {
    fn default() -> Self {
        Self {
            signing_duration: Duration::from_secs(365 * 24 * 3600),
            api_server_hosts: Vec::new(),
            service_cidrs: Vec::new(),
            cluster_domain: "cluster.local".into(),
            protect_existing_nodes: false,
            reserved_node_names: Vec::new(),
        }
    }
}
