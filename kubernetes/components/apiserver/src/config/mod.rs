//! The API server's configuration.

pub mod audit;
mod limits;
mod origins;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

pub use self::{limits::Limits, origins::Origins};
use crate::transport::{Egress, Identity, Peer};

/// The server's settings. Certificates and keys are PEM data, not paths: the caller loads them.
#[derive(Clone)]
pub struct Config {
    /// `--etcd-servers`: `http://host:port`, `https://host:port` or `unix:///path`.
    pub store: Vec<String>,
    /// `--etcd-servers-overrides`: resources (`group/plural`) that have their own store, with its endpoints.
    pub store_overrides: Vec<(String, Vec<String>)>,
    /// The CA and client certificate for connections to the store.
    pub store_tls: Option<client::Tls>,
    /// `--etcd-prefix`; `/registry` by default.
    pub store_prefix: String,
    /// The path of `--encryption-provider-config`, and whether it is reloaded when it changes.
    pub encryption: Option<(PathBuf, bool)>,

    /// The TLS listen address. With `None`, the server is only reachable through [`Handle::service`](crate::Handle).
    pub listen: Option<SocketAddr>,
    /// `--permit-port-sharing`: whether other processes may bind the same port.
    pub shares_port: bool,
    /// The serving certificate. Required if `listen` is set.
    pub serving: Option<Identity>,
    /// SNI certificates with their host names. An empty list of names means the names in the certificate.
    pub serving_by_name: Vec<(Identity, Vec<String>)>,
    /// Whether the minimum TLS version is 1.3.
    pub needs_tls13: bool,
    /// Whether HTTP/2 is offered through ALPN.
    pub offers_http2: bool,
    /// The `Strict-Transport-Security` header of every response.
    pub strict_transport_security: Option<http::HeaderValue>,
    /// The origins that CORS allows.
    pub origins: Origins,
    /// The allowed TLS 1.2 cipher suites, by IANA name. Empty allows all that rustls supports.
    pub cipher_suites: Vec<String>,
    /// The allowed key exchange groups, by IANA number. Empty allows all that rustls supports.
    pub curves: Vec<u16>,
    pub limits: Limits,
    /// `--advertise-address`: this server's endpoint in the `kubernetes` Service. With `None`, no endpoint is written.
    pub advertise: Option<IpAddr>,
    /// Makes the `kubernetes` Service a NodePort Service with this port.
    pub own_node_port: Option<u16>,

    /// The CAs for client certificates. The common name is the user, and the organizations are the groups.
    pub client_ca: Option<Vec<u8>>,
    /// Request header authentication, for an aggregating proxy that passes the user in headers.
    pub front_proxy: Option<FrontProxy>,
    /// Signing and verification of service account tokens.
    pub service_accounts: Option<ServiceAccounts>,
    /// Whether requests without credentials run as `system:anonymous` instead of being rejected. `None` means yes,
    /// unless the authentication file says otherwise.
    pub anonymous: Option<bool>,
    /// Whether joining nodes may authenticate with bootstrap tokens, which are Secrets in `kube-system`.
    pub bootstrap_tokens: bool,
    /// The contents of `--token-auth-file`: lines of `token,name,uid,"group,group"`.
    pub token_file: Option<String>,
    /// The JWT authenticators: the `jwt` entries of an `AuthenticationConfiguration`.
    pub jwt_issuers: Vec<schema::Object>,
    /// The accepted JWT signing algorithms, such as `RS256`. Empty accepts all supported algorithms.
    pub jwt_algorithms: Vec<String>,
    /// An `AuthenticationConfiguration` file that replaces `jwt_issuers`. It is reloaded when it changes.
    pub authentication_file: Option<PathBuf>,
    /// The token webhook (`--authentication-token-webhook-config-file`).
    pub token_webhook: Option<TokenWebhook>,

    /// The authorizer chain. The first authorizer with an opinion decides.
    pub authorization: Vec<AuthorizationMode>,
    /// An `AuthorizationConfiguration` file that replaces `authorization`. It is reloaded when it changes.
    pub authorization_file: Option<PathBuf>,
    /// Enables NodeRestriction admission: a kubelet may write only to its own node and its pods.
    pub node_restriction: bool,
    /// `--enable-admission-plugins`, `--disable-admission-plugins`: `("AlwaysPullImages", true)`.
    pub plugins: Vec<(String, bool)>,
    /// An `AdmissionConfiguration`.
    pub admission_file: Option<PathBuf>,
    /// The default `tolerationSeconds` for the not-ready and the unreachable taint.
    pub toleration_seconds: [i64; 2],
    /// Whether containers may be privileged.
    pub allow_privileged: bool,

    /// The Service CIDRs, such as `10.96.0.0/12`: one per IP family, the primary first.
    pub service_ranges: Vec<String>,
    /// The inclusive node port range for NodePort and LoadBalancer Services.
    pub node_ports: (u16, u16),

    /// The client certificate for requests to kubelets (logs, exec, port-forward).
    pub kubelet_client: Option<Identity>,
    /// `--kubelet-certificate-authority`. With `None`, kubelet certificates are not verified, as upstream.
    pub kubelet_ca: Option<Vec<u8>>,
    /// The node address types, in order of preference.
    pub kubelet_addresses: Vec<String>,
    /// The client certificate for aggregated API servers.
    pub proxy_client: Option<Identity>,
    /// Whether redirects from aggregated API servers are forwarded to the client.
    pub passes_redirects: bool,
    pub webhook_route: Route,
    /// The egress selector: proxies for connections to the cluster and to webhooks.
    pub egress: Egress,

    /// `--runtime-config`: API versions to enable or disable, such as `("resource.k8s.io/v1beta1", true)`.
    pub versions: Vec<(String, bool)>,
    /// `--feature-gates`.
    pub features: Vec<(String, bool)>,
    /// How long events are kept, in seconds.
    pub event_seconds: i64,
    /// The audit policy and backends.
    pub audit: Option<audit::Audit>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct FrontProxy {
    pub ca: Vec<u8>,
    /// The allowed common names of the proxy's certificate. Empty allows any certificate from the CA.
    pub allowed_names: Vec<String>,
    pub user_headers: Vec<String>,
    pub uid_headers: Vec<String>,
    pub group_headers: Vec<String>,
    pub extra_prefixes: Vec<String>,
}

impl FrontProxy {
    /// Uses the header names that kubeadm configures.
    pub fn usual(ca: Vec<u8>, allowed_name: &str) -> FrontProxy {
        FrontProxy {
            ca,
            allowed_names: vec![allowed_name.to_owned()],
            user_headers: vec!["X-Remote-User".to_owned()],
            uid_headers: Vec::new(),
            group_headers: vec!["X-Remote-Group".to_owned()],
            extra_prefixes: vec!["X-Remote-Extra-".to_owned()],
        }
    }
}

#[derive(Clone)]
pub struct ServiceAccounts {
    /// The accepted issuers, such as `https://kubernetes.default.svc.cluster.local`. New tokens name the first.
    pub issuers: Vec<String>,
    /// The private key that signs tokens.
    pub signing_key: Vec<u8>,
    /// Public or private keys that verify tokens, in addition to the signing key.
    pub keys: Vec<Vec<u8>>,
    /// The socket of an external JWT signer, which replaces `signing_key` and `keys`.
    pub signer_socket: Option<String>,
    /// The default token audiences. Empty means the issuers.
    pub audiences: Vec<String>,
    /// The JWKS URI to advertise, if it is not this server's.
    pub keys_url: Option<String>,
    /// The maximum token lifetime. It does not apply to extended tokens.
    pub longest: Option<Duration>,
    /// Whether pod tokens are extended to one year, for programs that never reload them.
    pub extends: bool,
}

impl Default for ServiceAccounts {
    fn default() -> ServiceAccounts {
        ServiceAccounts {
            issuers: Vec::new(),
            signing_key: Vec::new(),
            keys: Vec::new(),
            signer_socket: None,
            audiences: Vec::new(),
            keys_url: None,
            longest: None,
            extends: true,
        }
    }
}

/// A webhook that authenticates bearer tokens.
#[derive(Clone)]
pub struct TokenWebhook {
    pub peer: Peer,
    /// The TokenReview version: `v1` or `v1beta1`.
    pub version: String,
    /// How long responses are cached.
    pub kept_for: Duration,
}

/// One entry of `--authorization-mode`.
#[derive(Clone)]
pub enum AuthorizationMode {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
    /// ABAC, with the contents of the policy file.
    Abac(String),
    Webhook(AuthorizationWebhook),
}

/// A webhook that authorizes requests.
#[derive(Clone)]
pub struct AuthorizationWebhook {
    pub peer: Peer,
    /// The SubjectAccessReview version: `v1` or `v1beta1`.
    pub version: String,
    /// CEL match conditions. The webhook is called only if all of them are true.
    pub conditions: Vec<String>,
    pub timeout: Duration,
    /// How long allowed decisions are cached. `refused_for` is the same for all others.
    pub allowed_for: Duration,
    pub refused_for: Duration,
    /// The failure policy: whether a webhook error denies the request instead of deferring to the next authorizer.
    pub is_required: bool,
}

impl Config {
    /// The value of a gate in `--feature-gates`, if it is set there.
    pub(crate) fn feature(&self, gate: &str) -> Option<bool> {
        self.features.iter().rev().find(|(name, _)| name == gate).map(|(_, is_on)| *is_on)
    }

    /// Whether a feature is on, by `--feature-gates` or by default.
    pub(crate) fn has_feature(&self, gate: &str) -> bool {
        self.feature(gate).unwrap_or_else(|| schema::gates::is_on_by_default(gate))
    }
}

impl Default for Config {
    /// Upstream's defaults, without a listener.
    fn default() -> Config {
        Config {
            store: vec!["http://127.0.0.1:2379".to_owned()],
            store_overrides: Vec::new(),
            store_tls: None,
            store_prefix: "/registry".to_owned(),
            encryption: None,
            listen: None,
            shares_port: false,
            serving: None,
            serving_by_name: Vec::new(),
            needs_tls13: false,
            offers_http2: true,
            strict_transport_security: None,
            origins: Origins::default(),
            cipher_suites: Vec::new(),
            curves: Vec::new(),
            limits: Limits::default(),
            advertise: None,
            own_node_port: None,
            client_ca: None,
            front_proxy: None,
            service_accounts: None,
            anonymous: None,
            bootstrap_tokens: true,
            token_file: None,
            jwt_issuers: Vec::new(),
            jwt_algorithms: Vec::new(),
            authentication_file: None,
            token_webhook: None,
            authorization: vec![AuthorizationMode::Node, AuthorizationMode::Rbac],
            authorization_file: None,
            node_restriction: true,
            plugins: Vec::new(),
            admission_file: None,
            toleration_seconds: [300; 2],
            allow_privileged: true,
            service_ranges: vec!["10.96.0.0/12".to_owned()],
            node_ports: (30000, 32767),
            kubelet_client: None,
            kubelet_ca: None,
            kubelet_addresses: ["InternalIP", "ExternalIP", "Hostname", "InternalDNS", "ExternalDNS"]
                .map(str::to_owned)
                .into(),
            proxy_client: None,
            passes_redirects: false,
            webhook_route: Route::ClusterIp,
            egress: Egress::default(),
            versions: Vec::new(),
            features: Vec::new(),
            event_seconds: 3600,
            audit: None,
        }
    }
}

/// How webhooks behind a Service are reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    ClusterIp,
    /// Connects to an endpoint directly, which also works on a machine without a service proxy.
    Endpoint,
}
