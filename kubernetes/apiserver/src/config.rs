//! What an API server is told at its start.

pub(crate) mod file;
mod limits;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

pub use self::limits::Limits;
use crate::{Egress, Origins, Peer, Route};

/// All certificates and keys are PEM texts, not files: who starts the server reads them from wherever they are.
#[derive(Clone)]
pub struct Config {
    /// The store's endpoints, as etcd's clients take them: `http://host:port`, `https://host:port`, `unix:///path`.
    pub store: Vec<String>,
    /// Resources with a store of their own, as `group/plural`, and its endpoints.
    pub store_overrides: Vec<(String, Vec<String>)>,
    /// Whom to trust at the store, and who to be there.
    pub store_tls: Option<client::Tls>,
    /// What all keys begin with. Stock: `/registry`.
    pub store_prefix: String,
    /// How values are encrypted there: the file of `--encryption-provider-config`, and whether it is followed.
    pub encryption: Option<(PathBuf, bool)>,

    /// Where to listen with TLS. None: only for parts of the same process, through [`Handle::service`](crate::Handle).
    pub listen: Option<SocketAddr>,
    /// Whether other processes may listen there, too.
    pub shares_port: bool,
    /// The certificate that is shown there. Needed when `listen` is given.
    pub serving: Option<Identity>,
    /// Shown instead to clients that ask for one of these names; without names, for those in the certificate.
    pub serving_by_name: Vec<(Identity, Vec<String>)>,
    /// Whether TLS 1.2 is refused there.
    pub needs_tls13: bool,
    /// Whether HTTP/2 is offered there.
    pub offers_http2: bool,
    /// The header of this name in every answer.
    pub strict_transport_security: Option<http::HeaderValue>,
    /// Whose pages browsers may let use this server.
    pub origins: Origins,
    /// The cipher suites of TLS 1.2 that are allowed, by their names at IANA. Empty: all that rustls has.
    pub cipher_suites: Vec<String>,
    /// The key exchanges that are allowed, by their numbers at IANA. Empty: all that rustls has.
    pub curves: Vec<u16>,
    pub limits: Limits,
    /// The address that the other members of the cluster and pods reach this server at: the endpoint of the service
    /// `kubernetes`. None: no such endpoint is written.
    pub advertise: Option<IpAddr>,
    /// Makes that service one of type NodePort.
    pub own_node_port: Option<u16>,

    /// Clients with a certificate of these authorities are whom it names (CN: the user, O: its groups).
    pub client_ca: Option<Vec<u8>>,
    /// Requests of an aggregating proxy, which says in headers for whom it asks.
    pub front_proxy: Option<FrontProxy>,
    /// Tokens of service accounts.
    pub service_accounts: Option<ServiceAccounts>,
    /// Whether requests without any credentials are those of `system:anonymous`, rather than refused. `None`: they are,
    /// unless a file says otherwise.
    pub anonymous: Option<bool>,
    /// Whether joining nodes may use tokens kept as secrets in `kube-system`.
    pub bootstrap_tokens: bool,
    /// Tokens with their users, as `--token-auth-file` has them: `token,name,uid,"group,group"`.
    pub token_file: Option<String>,
    /// Issuers whose tokens are accepted: the entries `jwt` of an `AuthenticationConfiguration`.
    pub jwt_issuers: Vec<schema::Object>,
    /// How their tokens may be signed: `RS256`. Empty: in any known way.
    pub jwt_algorithms: Vec<String>,
    /// An `AuthenticationConfiguration`, in place of `jwt_issuers`. It is followed.
    pub authentication_file: Option<PathBuf>,
    /// A server that knows other tokens, as `--authentication-token-webhook-config-file`.
    pub token_webhook: Option<TokenWebhook>,

    /// Who decides what a user may do, in order: the first that has an opinion.
    pub authorization: Vec<AuthorizationMode>,
    /// An `AuthorizationConfiguration`, in place of `authorization`. It is followed.
    pub authorization_file: Option<PathBuf>,
    /// Whether kubelets may write only to their own node and its pods.
    pub node_restriction: bool,
    /// `--enable-admission-plugins`, `--disable-admission-plugins`: `("AlwaysPullImages", true)`.
    pub plugins: Vec<(String, bool)>,
    /// An `AdmissionConfiguration`.
    pub admission_file: Option<PathBuf>,
    /// How long pods stay on a node that is not ready, and on one that is unreachable, unless they say it.
    pub toleration_seconds: [i64; 2],
    /// Whether containers may be privileged.
    pub allow_privileged: bool,

    /// Where services get their addresses: one range for each family, the first is preferred. `10.96.0.0/12`
    pub service_ranges: Vec<String>,
    /// Where services of type NodePort and LoadBalancer get their ports, first and last.
    pub node_ports: (u16, u16),

    /// Shown to kubelets for logs, exec, port-forward.
    pub kubelet_client: Option<Identity>,
    /// Whom to trust there. None: any certificate, as a stock server without `--kubelet-certificate-authority`.
    pub kubelet_ca: Option<Vec<u8>>,
    /// The types of a node's addresses, in the order in which they are tried.
    pub kubelet_addresses: Vec<String>,
    /// Shown to aggregated API servers.
    pub proxy_client: Option<Identity>,
    /// Whether their redirects are passed on.
    pub passes_redirects: bool,
    pub webhook_route: Route,
    /// The proxies that lead to the cluster and to webhooks.
    pub egress: Egress,

    /// `--runtime-config`: what is served besides the default, or not: `("resource.k8s.io/v1beta1", true)`.
    pub versions: Vec<(String, bool)>,
    /// `--feature-gates`.
    pub features: Vec<(String, bool)>,
    /// How long events are kept, in seconds.
    pub event_seconds: i64,
    /// What is written down of requests, and where.
    pub audit: Option<crate::audit::Audit>,
}

/// A certificate chain and its key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    pub certificates: Vec<u8>,
    pub key: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct FrontProxy {
    pub ca: Vec<u8>,
    /// The common names that may do so; empty: all of the authority.
    pub allowed_names: Vec<String>,
    pub user_headers: Vec<String>,
    pub uid_headers: Vec<String>,
    pub group_headers: Vec<String>,
    pub extra_prefixes: Vec<String>,
}

impl FrontProxy {
    /// With the headers that kubeadm names.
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
    /// The first one is put into tokens, all are accepted: `https://kubernetes.default.svc.cluster.local`.
    pub issuers: Vec<String>,
    /// The private key that signs tokens.
    pub signing_key: Vec<u8>,
    /// Public or private keys that check tokens, besides the signing key.
    pub keys: Vec<Vec<u8>>,
    /// Where a program listens that signs tokens, in place of both.
    pub signer_socket: Option<String>,
    /// Whom tokens are for if they do not say; empty: the issuers.
    pub audiences: Vec<String>,
    /// Where others find the keys, if not at this server.
    pub keys_url: Option<String>,
    /// No token is valid for longer, but for those that are extended.
    pub longest: Option<Duration>,
    /// Whether tokens of pods are really valid for a year: their programs may not read them again.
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

/// A server that knows whose a token is.
#[derive(Clone)]
pub struct TokenWebhook {
    pub peer: Peer,
    /// Of the reviews that it gets: `v1` or `v1beta1`.
    pub version: String,
    /// How long its answers are kept.
    pub kept_for: Duration,
}

/// As in `--authorization-mode`.
#[derive(Clone)]
pub enum AuthorizationMode {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
    /// By the lines of a policy file.
    Abac(String),
    Webhook(AuthorizationWebhook),
}

/// A server that decides who may do what.
#[derive(Clone)]
pub struct AuthorizationWebhook {
    pub peer: Peer,
    /// Of the reviews that it gets: `v1` or `v1beta1`.
    pub version: String,
    /// Expressions that must all be true of a review, or the server is not asked.
    pub conditions: Vec<String>,
    pub timeout: Duration,
    /// How long its answers are kept.
    pub allowed_for: Duration,
    pub refused_for: Duration,
    /// Whether a request is refused if the server cannot be asked, rather than left to the next one.
    pub is_required: bool,
}

impl Config {
    /// What `--feature-gates` says of a feature.
    pub(crate) fn feature(&self, gate: &str) -> Option<bool> {
        self.features.iter().rev().find(|(name, _)| name == gate).map(|(_, is_on)| *is_on)
    }
}

impl Default for Config {
    /// A server that listens nowhere, with stock values for everything else.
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
