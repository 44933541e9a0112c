//! The specs of Gateway API's kinds. Every field may be absent and enums are strings, so that objects of older and newer
//! CRDs are read. A field that could restrict access is kept even if it is not supported.

use std::{collections::BTreeMap, sync::OnceLock};

use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

macro_rules! specs {
    ($($item:item)*) => { $(#[derive(Debug, Default, Deserialize)] #[serde(default, rename_all = "camelCase")] $item)* };
}

specs! {
    pub struct ClassSpec {
        pub controller_name: String,
        pub parameters_ref: Option<IgnoredAny>,
    }

    /// Of a Gateway or a ListenerSet.
    pub struct GatewaySpec {
        pub gateway_class_name: String,
        pub parent_ref: Reference,
        pub listeners: Vec<Listener>,
        pub addresses: Vec<Typed>,
        pub infrastructure: Infrastructure,
        pub allowed_listeners: Allowed,
        pub tls: GatewayTls,
    }

    pub struct Infrastructure {
        pub labels: BTreeMap<String, String>,
        pub annotations: BTreeMap<String, String>,
        pub parameters_ref: Option<IgnoredAny>,
    }

    pub struct Listener {
        pub name: String,
        pub hostname: String,
        pub port: u16,
        pub protocol: String,
        pub tls: ListenerTls,
        pub allowed_routes: Allowed,
    }

    pub struct ListenerTls {
        pub mode: String,
        pub certificate_refs: Vec<Reference>,
    }

    pub struct Allowed {
        pub namespaces: Namespaces,
        pub kinds: Vec<Reference>,
    }

    pub struct Namespaces {
        pub from: Option<String>,
        pub selector: Option<Value>,
    }

    pub struct GatewayTls {
        pub backend: GatewayBackendTls,
        pub frontend: FrontendTls,
    }

    pub struct GatewayBackendTls {
        pub client_certificate_ref: Option<Reference>,
    }

    pub struct FrontendTls {
        pub default: PortTls,
        pub per_port: Vec<PerPort>,
    }

    pub struct PerPort {
        pub port: u16,
        pub tls: PortTls,
    }

    pub struct PortTls {
        pub validation: Option<ClientValidation>,
    }

    pub struct ClientValidation {
        pub ca_certificate_refs: Vec<Reference>,
        pub mode: String,
    }

    /// To a parent, a backend, a Secret or a ConfigMap. The default group and kind depend on the place.
    #[derive(Clone, PartialEq)]
    pub struct Reference {
        pub group: Option<String>,
        pub kind: Option<String>,
        pub namespace: Option<String>,
        pub name: String,
        pub section_name: Option<String>,
        pub port: Option<u16>,
    }

    /// Of a route of any kind.
    pub struct RouteSpec {
        pub parent_refs: Vec<Reference>,
        pub hostnames: Vec<String>,
        pub rules: Vec<Rule>,
    }

    pub struct Rule {
        pub name: Option<String>,
        pub matches: Vec<Match>,
        pub filters: Vec<Filter>,
        pub backend_refs: Vec<BackendRef>,
        pub timeouts: Timeouts,
        pub retry: Option<Retry>,
        pub session_persistence: Option<IgnoredAny>,
    }

    pub struct Match {
        pub path: Option<Typed>,
        pub method: Option<Method>,
        pub headers: Vec<Typed>,
        pub query_params: Vec<Typed>,
        /// Whether its regular expressions compile, which is too slow to find out for each plan.
        #[serde(skip)]
        pub checked: OnceLock<Result<(), String>>,
    }

    /// An address, a header, or a match of a path, header or query parameter.
    pub struct Typed {
        pub r#type: Option<String>,
        pub name: String,
        pub value: String,
    }

    pub struct BackendRef {
        #[serde(flatten)]
        pub to: Reference,
        pub weight: Option<u32>,
        pub filters: Vec<Filter>,
    }

    pub struct Timeouts {
        pub request: Option<String>,
        pub backend_request: Option<String>,
    }

    pub struct Retry {
        pub codes: Vec<u16>,
        pub attempts: Option<u32>,
        pub backoff: Option<String>,
    }

    pub struct Filter {
        pub r#type: String,
        pub request_header_modifier: Option<Box<HeaderModifier>>,
        pub response_header_modifier: Option<Box<HeaderModifier>>,
        pub request_mirror: Option<Box<Mirror>>,
        pub request_redirect: Option<Box<Url>>,
        pub url_rewrite: Option<Box<Url>>,
        pub cors: Option<Box<Cors>>,
    }

    pub struct HeaderModifier {
        pub set: Vec<Typed>,
        pub add: Vec<Typed>,
        pub remove: Vec<String>,
    }

    pub struct Mirror {
        pub backend_ref: Reference,
        pub percent: Option<u32>,
        pub fraction: Option<Fraction>,
    }

    pub struct Fraction {
        pub numerator: u32,
        pub denominator: Option<u32>,
    }

    pub struct Url {
        pub scheme: Option<String>,
        pub hostname: Option<String>,
        pub port: Option<u16>,
        pub path: Option<PathModifier>,
        pub status_code: Option<u16>,
    }

    pub struct PathModifier {
        pub r#type: String,
        pub replace_full_path: String,
        pub replace_prefix_match: String,
    }

    pub struct Cors {
        pub allow_origins: Vec<String>,
        pub allow_methods: Vec<String>,
        pub allow_headers: Vec<String>,
        pub expose_headers: Vec<String>,
        pub allow_credentials: bool,
        pub max_age: Option<u32>,
    }

    pub struct GrantSpec {
        pub from: Vec<Reference>,
        pub to: Vec<Reference>,
    }

    pub struct PolicySpec {
        pub target_refs: Vec<Reference>,
        pub validation: BackendValidation,
    }

    pub struct BackendValidation {
        pub ca_certificate_refs: Vec<Reference>,
        #[serde(rename = "wellKnownCACertificates")]
        pub well_known: Option<String>,
        pub hostname: String,
        pub subject_alt_names: Vec<SubjectAltName>,
    }

    pub struct SubjectAltName {
        pub hostname: Option<String>,
        pub uri: Option<String>,
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum Method {
    Http(String),
    Grpc { r#type: Option<String>, service: Option<String>, method: Option<String> },
}
