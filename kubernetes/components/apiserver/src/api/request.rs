//! The user and the request info, which authentication, authorization, admission and the handlers share.

use std::{collections::BTreeMap, fmt, sync::Arc};

use rustls::pki_types::CertificateDer;

/// The client's certificate chain, leaf first. The TLS listener puts it into a request's extensions. In-process clients
/// add their own, so that they are authenticated in the same way.
#[derive(Debug, Clone)]
pub struct PeerCertificates(pub Arc<[CertificateDer<'static>]>);

/// The client's IP address.
#[derive(Debug, Clone, Copy)]
pub struct PeerAddress(pub std::net::IpAddr);

/// An authenticated user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

/// The verb that a request is authorized with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
    /// This verb and the following ones occur only in non-resource requests.
    Post,
    Put,
    Head,
    Options,
}

impl Verb {
    pub fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
            Verb::Post => "post",
            Verb::Put => "put",
            Verb::Head => "head",
            Verb::Options => "options",
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The meaning of a method and path: `GET /apis/apps/v1/namespaces/default/deployments/web/status` is `get` of the
/// subresource `status` of `deployments` in `apps`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestInfo {
    pub verb: Verb,
    /// False for `/healthz`, `/version`, discovery and other non-resource paths. Only `verb` and `path` are set then.
    pub is_resource: bool,
    pub path: String,
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    /// The plural, as in the path.
    pub resource: String,
    /// Empty for the resource itself.
    pub subresource: String,
    /// Empty for cluster-scoped resources and for requests across all namespaces.
    pub namespace: String,
    /// Empty for collections and creates.
    pub name: String,
}
