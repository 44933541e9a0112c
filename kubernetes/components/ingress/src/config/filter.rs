//! What a route does to a request and its response besides forwarding them.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Script, Template, TextMatch};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    /// A fixed response: an ACME challenge, or 503 for a route whose restriction cannot be honoured.
    Respond {
        status: u16,
        body: String,
    },
    /// Redirects a request that came without TLS, unless a trusted proxy says that it had TLS.
    RequireHttps {
        status: u16,
    },
    Redirect(Redirect),
    /// A redirect to a whole URL.
    RedirectTo {
        status: u16,
        location: Template,
    },
    /// 403 for a client in `deny`, or outside `allow` if there is one.
    Addresses {
        allow: Option<Vec<IpNet>>,
        deny: Vec<IpNet>,
    },
    /// The first rule that has the client decides. A client that none has passes.
    AddressRules(Vec<AddressRule>),
    ClientCertificate(ClientCertificate),
    /// The hashes are those of an htpasswd file, by user.
    BasicAuth {
        realm: String,
        users: BTreeMap<String, String>,
    },
    ExternalAuth(Box<ExternalAuth>),
    /// Passes if one of these access checks does.
    AnyOf(Vec<Filter>),
    Limit(Limit),
    /// 413 for a request body of more bytes.
    BodyLimit(u64),
    Cors(Box<Cors>),
    /// It runs before all filters, since it may select another route. Its response is sent at this place among them.
    Script(Script),
    RewriteHost(Template),
    RewritePath(PathRewrite),
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    /// Replaces the start of a response's `Location` and `Refresh`.
    RewriteLocation {
        from: Template,
        to: Template,
    },
    /// Replaces an attribute of a response's cookies: `Domain`, or the start of `Path`.
    RewriteCookie {
        attribute: String,
        from: String,
        to: String,
    },
    /// Sends a copy of this share of the requests to a backend, and drops its response.
    Mirror {
        backend: String,
        numerator: u32,
        denominator: u32,
    },
}

impl Filter {
    /// Whether it keeps some clients out.
    pub(crate) fn restricts(&self) -> bool {
        match self {
            Self::Addresses { .. }
            | Self::ClientCertificate(_)
            | Self::BasicAuth { .. }
            | Self::ExternalAuth(_)
            | Self::AnyOf(_)
            | Self::Respond { status: 400.., .. } => true,
            Self::AddressRules(rules) => rules.iter().any(|rule| !rule.allows),
            Self::Script(script) => script.refuses(),
            _ => false,
        }
    }
}

/// nginx's `allow` or `deny`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct AddressRule {
    pub network: IpNet,
    pub allows: bool,
}

/// Gateway API's redirect. What it does not name is the request's, or for the port, the scheme's or the listener's.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Redirect {
    pub status: u16,
    pub scheme: Option<String>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathRewrite>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PathRewrite {
    Full(String),
    /// Replaces what the route's [`super::PathMatch::Prefix`] has matched.
    Prefix(String),
    /// nginx's `rewrite`: if the pattern matches the path, the template gives the new path and any further query.
    Pattern {
        pattern: String,
        to: Template,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HeaderChanges {
    pub set: Vec<(String, Template)>,
    pub add: Vec<(String, Template)>,
    pub remove: Vec<String>,
    /// Whether a response with a status of 400 or more is left alone.
    pub skips_errors: bool,
}

/// Checks what the handshake found under [`super::ClientAuth`], and tells the backend in `ssl-client-*` headers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The site's [`super::ClientAuth::authority`] must be this one.
    pub authority: String,
    pub allows_missing: bool,
    pub allows_invalid: bool,
    /// The most intermediate certificates.
    pub max_depth: Option<u8>,
    /// A pattern for the subject.
    pub subject: Option<String>,
    /// Where a refused client is redirected.
    pub error_page: Option<String>,
    pub passes_certificate: bool,
}

/// Asks a server about each request, without its body: 2xx passes it, 401 and 403 refuse it, all else gives 500.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExternalAuth {
    pub server: AuthServer,
    pub host: Template,
    pub path_and_query: Template,
    pub method: Option<String>,
    pub request_headers: Vec<(String, Template)>,
    /// These are removed from the client's request, and copied to it from the server's response.
    pub response_headers: Vec<String>,
    /// Where a 401 is redirected.
    pub sign_in: Option<Template>,
    /// Whether the server's cookies are set also when the backend's response is an error.
    pub always_sets_cookie: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AuthServer {
    Backend(String),
    /// The route that this proxy has for the host and path, on port 80 or 443. It must not have an `ExternalAuth`.
    Own {
        is_tls: bool,
        /// With isolation, the namespaces whose route may answer besides that of the asking route.
        others: Vec<String>,
    },
}

/// Limits for each client address. They count on each node by itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Limit {
    /// Routes with the same key share their counts, which outlast updates.
    pub key: String,
    pub rates: Vec<Rate>,
    pub concurrent: Option<u32>,
    pub exempt: Vec<IpNet>,
    pub status: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    pub requests: u32,
    pub seconds: u32,
    pub burst: u32,
}

/// In the lists, `*` stands for all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cors {
    pub allows_any_origin: bool,
    pub origins: Vec<TextMatch>,
    pub methods: Vec<String>,
    pub headers: Vec<String>,
    pub exposed_headers: Vec<String>,
    pub allows_credentials: bool,
    pub max_age: u32,
    /// ingress-nginx answers every `OPTIONS` request itself, and sends `*` for any origin even with credentials.
    pub is_like_nginx: bool,
}
