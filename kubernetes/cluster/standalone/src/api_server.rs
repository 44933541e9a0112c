//! `rudder apiserver`: converts kube-apiserver's flags to an [`apiserver::Config`].

mod audit;
mod authentication;
mod authorization;
mod certificates;
mod ignored;
mod limits;
mod service_accounts;
mod storage;
#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use apiserver::{Config, Egress, Origins, Route};
use flags::{Declaration, Flags};
use host::{address, families::Family};
use tokio_util::sync::CancellationToken;

use crate::{logging, serving};

flags::declare! {
    const FLAGS = {
        /// An AdmissionConfiguration with the settings of admission plugins.
        ADMISSION_CONFIG_FILE: Option<PathBuf> = "admission-control-config-file";
        /// The address that the Service kubernetes points to. By default --bind-address, or this machine's address.
        ADVERTISE_ADDRESS: Option<IpAddr> = "advertise-address";
        /// Does not pass redirects from aggregated API servers on to clients.
        REJECT_REDIRECTS: bool = "aggregator-reject-forwarding-redirect", default "true";
        /// Allows privileged containers.
        ALLOW_PRIVILEGED: bool = "allow-privileged", default "false";
        /// The directory for the self-signed certificate that is used without --tls-cert-file.
        CERT_DIR: PathBuf = "cert-dir", default "/var/run/kubernetes";
        /// Regular expressions for the origins that CORS allows.
        CORS_ALLOWED_ORIGINS: Vec<String> = "cors-allowed-origins";
        /// How long pods tolerate a node that is not ready, unless they have their own toleration.
        NOT_READY_TOLERATION: i64 = "default-not-ready-toleration-seconds", default "300";
        /// How long pods tolerate an unreachable node, unless they have their own toleration.
        UNREACHABLE_TOLERATION: i64 = "default-unreachable-toleration-seconds", default "300";
        /// Admission plugins to turn off.
        DISABLE_ADMISSION_PLUGINS: Vec<String> = "disable-admission-plugins";
        /// Serves HTTP/1.1 only.
        DISABLE_HTTP2: bool = "disable-http2-serving", default "false";
        /// An EgressSelectorConfiguration with the proxies for outgoing connections.
        EGRESS_CONFIG_FILE: Option<PathBuf> = "egress-selector-config-file";
        /// Admission plugins to turn on in addition to the default ones.
        ENABLE_ADMISSION_PLUGINS: Vec<String> = "enable-admission-plugins";
        /// Connects to an endpoint of a webhook's or aggregated server's Service instead of its cluster IP.
        AGGREGATOR_ROUTING: bool = "enable-aggregator-routing", default "false";
        /// How long events are kept.
        EVENT_TTL: Duration = "event-ttl", default "1h";
        /// Feature gates to turn on or off, as in Name=true.
        FEATURE_GATES: Vec<(String, String)> = "feature-gates";
        /// The types of node address for connections to kubelets, in order of preference.
        KUBELET_ADDRESS_TYPES: Vec<String> =
            "kubelet-preferred-address-types", default "InternalIP,ExternalIP,Hostname,InternalDNS,ExternalDNS";
        /// The node port of the Service kubernetes. 0 means none.
        KUBERNETES_NODE_PORT: u16 = "kubernetes-service-node-port", default "0";
        /// Sets SO_REUSEPORT, so that several servers can listen on the same port.
        PERMIT_PORT_SHARING: bool = "permit-port-sharing", default "false";
        /// API versions to turn on or off, as in group/version=false. A name without a value is turned on.
        RUNTIME_CONFIG: Vec<String> = "runtime-config";
        /// The port for HTTPS.
        SECURE_PORT: u16 = "secure-port", default "6443";
        /// The address ranges of Services, one for each IP family.
        SERVICE_RANGES: Vec<String> = "service-cluster-ip-range", default "10.96.0.0/12";
        /// The range of node ports, both ends included.
        NODE_PORT_RANGE: PortRange = "service-node-port-range", default "30000-32767";
        /// The directives of the Strict-Transport-Security header: max-age=SECONDS, includeSubDomains, preload.
        HSTS_DIRECTIVES: Vec<String> = "strict-transport-security-directives";
        /// The allowed TLS cipher suites, by their IANA names.
        TLS_CIPHER_SUITES: Vec<String> = "tls-cipher-suites";
        /// The allowed TLS key exchange groups, by their IANA numbers.
        TLS_CURVE_PREFERENCES: Vec<String> = "tls-curve-preferences";
    }
}

pub fn declarations() -> Vec<Declaration> {
    [
        FLAGS,
        audit::FLAGS,
        authentication::FLAGS,
        authentication::OIDC_FLAGS,
        authorization::FLAGS,
        certificates::FLAGS,
        ignored::FLAGS,
        limits::FLAGS,
        logging::FLAGS,
        service_accounts::FLAGS,
        serving::FLAGS,
        storage::FLAGS,
    ]
    .concat()
}

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let config = config(&flags)?;
    // The start waits for a store that is down. Its steps can be repeated, so it may end at any point.
    let Some(started) = stop.run_until_cancelled(apiserver::start(config.clone(), None)).await else { return Ok(()) };
    let server = started?;
    stop.run_until_cancelled(certificates::reload_periodically(&flags, config, &server)).await;
    server.stop().await;
    Ok(())
}

fn config(flags: &Flags) -> anyhow::Result<Config> {
    let listen = SocketAddr::new(flags.get(serving::BIND_ADDRESS)?, flags.get(SECURE_PORT)?);
    let advertise = match flags.get(ADVERTISE_ADDRESS)? {
        Some(address) => address,
        None if !listen.ip().is_unspecified() => listen.ip(),
        None => address::find(Family::V4, &[], &network::floating::held())
            .or_else(|error| address::find(Family::V6, &[], &network::floating::held()).or(Err(error)))?,
    };
    let mut config = Config {
        listen: Some(listen),
        advertise: Some(advertise),
        service_accounts: service_accounts::read(flags, listen.port())?,
        node_restriction: false,
        ..tunable(flags, listen.port())?
    };
    storage::apply(flags, &mut config)?;
    if config.serving.is_none() {
        config.serving = Some(certificates::self_signed(&flags.get(CERT_DIR)?, advertise)?);
    }
    Ok(config)
}

/// The settings that `--apiserver-arg` takes too: all but the main store, the listener and the service account keys.
pub fn tunable(flags: &Flags, port: u16) -> anyhow::Result<Config> {
    let enabled = flags.get(ENABLE_ADMISSION_PLUGINS)?.into_iter().map(|name| (name, true));
    let disabled = flags.get(DISABLE_ADMISSION_PLUGINS)?.into_iter().map(|name| (name, false));
    let curves = flags.get(TLS_CURVE_PREFERENCES)?.into_iter().map(|number| number.parse());
    let PortRange(first_node_port, last_node_port) = flags.get(NODE_PORT_RANGE)?;
    let mut config = Config {
        advertise: flags.get(ADVERTISE_ADDRESS)?.filter(|address| !address.is_unspecified()),
        shares_port: flags.get(PERMIT_PORT_SHARING)?,
        offers_http2: !flags.get(DISABLE_HTTP2)?,
        needs_tls13: serving::requires_tls13(flags)?,
        cipher_suites: flags.get(TLS_CIPHER_SUITES)?,
        curves: curves.collect::<Result<_, _>>().context(TLS_CURVE_PREFERENCES)?,
        strict_transport_security: strict_transport_security(&flags.get(HSTS_DIRECTIVES)?)?,
        origins: Origins::new(&flags.get(CORS_ALLOWED_ORIGINS)?)
            .map_err(|why| anyhow!("{CORS_ALLOWED_ORIGINS}: {why}"))?,
        limits: limits::read(flags)?,
        own_node_port: Some(flags.get(KUBERNETES_NODE_PORT)?).filter(|port| *port != 0),
        service_accounts: Some(service_accounts::without_keys(flags, port)?),
        plugins: enabled.chain(disabled).collect(),
        admission_file: flags.get(ADMISSION_CONFIG_FILE)?,
        toleration_seconds: [flags.get(NOT_READY_TOLERATION)?, flags.get(UNREACHABLE_TOLERATION)?],
        allow_privileged: flags.get(ALLOW_PRIVILEGED)?,
        service_ranges: service_ranges(flags)?,
        node_ports: (first_node_port, last_node_port),
        kubelet_addresses: flags.get(KUBELET_ADDRESS_TYPES)?,
        passes_redirects: !flags.get(REJECT_REDIRECTS)?,
        webhook_route: if flags.get(AGGREGATOR_ROUTING)? { Route::Endpoint } else { Route::ClusterIp },
        egress: egress(flags)?,
        versions: runtime_config(flags)?,
        features: feature_gates(flags)?,
        event_seconds: flags.get(EVENT_TTL)?.as_secs().cast_signed(),
        audit: audit::read(flags)?,
        encryption: storage::encryption(flags)?,
        store_overrides: storage::overrides(flags)?,
        ..Config::default()
    };
    authentication::apply(flags, &mut config)?;
    authorization::apply(flags, &mut config)?;
    certificates::apply(flags, &mut config)?;
    Ok(config)
}

/// With a malformed range the server would become ready, but could not give any Service an address.
fn service_ranges(flags: &Flags) -> anyhow::Result<Vec<String>> {
    let ranges = flags.get(SERVICE_RANGES)?;
    let is_malformed = |text: &str| !text.is_empty() && schema::validate::parse_cidr(text).is_none();
    if let Some(text) = ranges.iter().find(|text| is_malformed(text.trim())) {
        bail!("{SERVICE_RANGES}: {text:?} is not a CIDR such as 10.96.0.0/12");
    }
    Ok(ranges)
}

fn runtime_config(flags: &Flags) -> anyhow::Result<Vec<(String, bool)>> {
    let setting = |text: &String| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let Some(is_on) = go_strconv::parse_bool(value.trim()).or(value.trim().is_empty().then_some(true)) else {
            bail!("{RUNTIME_CONFIG}: {text:?} is neither true nor false");
        };
        Ok((if name.trim() == "api/v1" { "v1" } else { name.trim() }.to_owned(), is_on))
    };
    flags.get(RUNTIME_CONFIG)?.iter().map(setting).collect()
}

fn feature_gates(flags: &Flags) -> Result<Vec<(String, bool)>, flags::Error> {
    let gate = |(name, value): (String, String)| {
        let invalid = |why: &str| FEATURE_GATES.invalid(&format!("{name}={value}"), why);
        let is_on = go_strconv::parse_bool(&value).ok_or_else(|| invalid("it is neither true nor false"))?;
        match schema::gates::gate(&name).filter(|_| is_on).and_then(|gate| gate.refusal()) {
            Some(reason) => Err(invalid(&reason)),
            None => Ok((name, is_on)),
        }
    };
    flags.get(FEATURE_GATES)?.into_iter().map(gate).collect()
}

fn egress(flags: &Flags) -> anyhow::Result<Egress> {
    let Some(path) = flags.get(EGRESS_CONFIG_FILE)? else { return Ok(Egress::default()) };
    Egress::read(&path).map_err(|why| anyhow!("{EGRESS_CONFIG_FILE}: {why}"))
}

fn strict_transport_security(directives: &[String]) -> anyhow::Result<Option<http::HeaderValue>> {
    let is_known = |text: &str| text.starts_with("max-age=") || ["includeSubDomains", "preload"].contains(&text);
    if let Some(unknown) = directives.iter().find(|directive| !is_known(directive)) {
        bail!("{HSTS_DIRECTIVES}: {unknown:?} is none of max-age=SECONDS, includeSubDomains, preload");
    }
    let header = (!directives.is_empty()).then(|| directives.join("; ").parse());
    header.transpose().context(HSTS_DIRECTIVES)
}

/// The first and the last port of a range.
struct PortRange(u16, u16);

impl flags::Value for PortRange {
    const TYPE_NAME: &'static str = "first-last";

    fn parse(name: &str, text: &str) -> Result<Self, flags::Error> {
        let ports = text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
        match ports {
            Some((first, last)) if first <= last => Ok(Self(first, last)),
            _ => Err(flags::invalid(name, text, "it is not of the form 30000-32767")),
        }
    }
}
