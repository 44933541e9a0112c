mod access;
mod audit;
mod certificates;
mod idle;
mod limits;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

use anyhow::{Context as _, anyhow, bail};
use apiserver::{Config, Egress, Identity, Origins, Route, ServiceAccounts};
use flags::{Flag, Flags, invalid};
use tokio_util::sync::CancellationToken;

use super::file;
use crate::{
    certificates::{Authority, Subject, read_if_there, write},
    node,
};

pub fn flags() -> Vec<Flag> {
    [FLAGS, access::FLAGS, audit::FLAGS, certificates::FLAGS, limits::FLAGS, idle::FLAGS].concat()
}

const FLAGS: &[Flag] = &[
    Flag::value("admission-control-config-file"),
    Flag::value("advertise-address"),
    Flag::switch("aggregator-reject-forwarding-redirect"),
    Flag::switch("allow-privileged"),
    Flag::list("api-audiences"),
    Flag::value("bind-address"),
    Flag::value("cert-dir"),
    Flag::list("cors-allowed-origins"),
    Flag::value("default-not-ready-toleration-seconds"),
    Flag::value("default-unreachable-toleration-seconds"),
    Flag::list("disable-admission-plugins"),
    Flag::switch("disable-http2-serving"),
    Flag::value("egress-selector-config-file"),
    Flag::list("enable-admission-plugins"),
    Flag::switch("enable-aggregator-routing"),
    Flag::value("etcd-cafile"),
    Flag::value("etcd-certfile"),
    Flag::value("etcd-keyfile"),
    Flag::value("etcd-prefix"),
    Flag::list("etcd-servers"),
    Flag::list("etcd-servers-overrides"),
    Flag::value("event-ttl"),
    Flag::value("external-hostname"),
    Flag::list("feature-gates"),
    Flag::list("kubelet-preferred-address-types"),
    Flag::value("kubernetes-service-node-port"),
    Flag::switch("permit-port-sharing"),
    Flag::list("runtime-config"),
    Flag::value("secure-port"),
    Flag::switch("service-account-extend-token-expiration"),
    Flag::list("service-account-issuer"),
    Flag::value("service-account-jwks-uri"),
    Flag::list("service-account-key-file"),
    Flag::value("service-account-max-token-expiration"),
    Flag::value("service-account-signing-endpoint"),
    Flag::value("service-account-signing-key-file"),
    Flag::list("service-cluster-ip-range"),
    Flag::value("service-node-port-range"),
    Flag::list("strict-transport-security-directives"),
    Flag::list("tls-cipher-suites"),
    Flag::list("tls-curve-preferences"),
    Flag::value("tls-min-version"),
];

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let config = config(&flags)?;
    let server = apiserver::start(config.clone()).await?;
    stop.run_until_cancelled(certificates::follow(&flags, config, &server)).await;
    server.stop().await;
    Ok(())
}

fn config(flags: &Flags) -> anyhow::Result<Config> {
    let stock = Config::default();
    if flags.list("etcd-servers").is_empty() {
        bail!("--etcd-servers must be specified");
    }
    let bind = flags.parsed::<IpAddr>("bind-address")?.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let port = flags.parsed::<u16>("secure-port")?.unwrap_or(6443);
    let advertise = match flags.parsed::<IpAddr>("advertise-address")? {
        Some(address) => address,
        None if !bind.is_unspecified() => bind,
        None => node::address(&[])?,
    };
    let plugins = [("enable-admission-plugins", true), ("disable-admission-plugins", false)];
    let plugins =
        plugins.into_iter().flat_map(|(flag, on)| flags.list(flag).iter().map(move |name| (name.clone(), on)));
    let mut config = Config {
        store: flags.list("etcd-servers").to_vec(),
        store_overrides: flags
            .list("etcd-servers-overrides")
            .iter()
            .map(|text| store_override(text))
            .collect::<Result<_, _>>()?,
        store_tls: store_tls(flags)?,
        store_prefix: flags.text("etcd-prefix").map_or(stock.store_prefix, str::to_owned),
        listen: Some(SocketAddr::new(bind, port)),
        shares_port: flags.switch("permit-port-sharing") == Some(true),
        offers_http2: flags.switch("disable-http2-serving") != Some(true),
        needs_tls13: match flags.text("tls-min-version") {
            Some("VersionTLS13") => true,
            None | Some("VersionTLS10" | "VersionTLS11" | "VersionTLS12") => false,
            Some(other) => bail!("--tls-min-version: unknown tls version {other:?}"),
        },
        cipher_suites: flags.list("tls-cipher-suites").to_vec(),
        curves: flags
            .list("tls-curve-preferences")
            .iter()
            .map(|number| number.parse())
            .collect::<Result<_, _>>()
            .context("--tls-curve-preferences")?,
        strict_transport_security: strict_transport_security(flags.list("strict-transport-security-directives"))?,
        origins: Origins::new(flags.list("cors-allowed-origins"))
            .map_err(|why| anyhow!("--cors-allowed-origins: {why}"))?,
        limits: limits::read(flags)?,
        advertise: Some(advertise),
        own_node_port: flags.parsed("kubernetes-service-node-port")?.filter(|port| *port != 0),
        service_accounts: service_accounts(flags, port)?,
        node_restriction: false,
        plugins: plugins.collect(),
        admission_file: flags.text("admission-control-config-file").map(Into::into),
        toleration_seconds: [
            flags.parsed("default-not-ready-toleration-seconds")?.unwrap_or(stock.toleration_seconds[0]),
            flags.parsed("default-unreachable-toleration-seconds")?.unwrap_or(stock.toleration_seconds[1]),
        ],
        allow_privileged: flags.switch("allow-privileged").unwrap_or(false),
        service_ranges: match flags.list("service-cluster-ip-range") {
            [] => stock.service_ranges,
            ranges => ranges.to_vec(),
        },
        node_ports: node_ports(flags)?.unwrap_or(stock.node_ports),
        kubelet_addresses: match flags.list("kubelet-preferred-address-types") {
            [] => stock.kubelet_addresses,
            types => types.to_vec(),
        },
        passes_redirects: flags.switch("aggregator-reject-forwarding-redirect") == Some(false),
        webhook_route: if flags.switch("enable-aggregator-routing") == Some(true) {
            Route::Endpoint
        } else {
            Route::ClusterIp
        },
        egress: egress(flags)?,
        versions: versions(flags)?,
        features: switches(flags, "feature-gates")?,
        event_seconds: flags.duration("event-ttl")?.map_or(stock.event_seconds, |ttl| ttl.as_secs().cast_signed()),
        audit: audit::read(flags)?,
        ..stock
    };
    access::fill(flags, &mut config)?;
    certificates::fill(flags, &mut config)?;
    if config.serving.is_none() {
        config.serving =
            Some(self_made(Path::new(flags.text("cert-dir").unwrap_or("/var/run/kubernetes")), advertise)?);
    }
    Ok(config)
}

/// A name without a value is on.
fn versions(flags: &Flags) -> anyhow::Result<Vec<(String, bool)>> {
    let setting = |text: &String| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let is_on = match value.trim().to_ascii_lowercase().as_str() {
            "" | "1" | "t" | "true" => true,
            "0" | "f" | "false" => false,
            _ => anyhow::bail!("--runtime-config: {text:?} is neither true nor false"),
        };
        Ok((if name.trim() == "api/v1" { "v1" } else { name.trim() }.to_owned(), is_on))
    };
    flags.list("runtime-config").iter().map(setting).collect()
}

fn egress(flags: &Flags) -> anyhow::Result<Egress> {
    let read = flags.text("egress-selector-config-file").map(|path| Egress::read(Path::new(path)));
    Ok(read.transpose().map_err(|why| anyhow!("--egress-selector-config-file: {why}"))?.unwrap_or_default())
}

fn strict_transport_security(directives: &[String]) -> anyhow::Result<Option<http::HeaderValue>> {
    let is_known = |one: &str| one.starts_with("max-age=") || ["includeSubDomains", "preload"].contains(&one);
    if let Some(other) = directives.iter().find(|one| !is_known(one)) {
        bail!(
            "--strict-transport-security-directives: {other:?} is none of max-age=SECONDS, includeSubDomains, preload"
        );
    }
    let header = (!directives.is_empty()).then(|| directives.join("; ").parse());
    header.transpose().context("--strict-transport-security-directives")
}

fn store_override(text: &str) -> Result<(String, Vec<String>), flags::Error> {
    let wrong = || invalid("etcd-servers-overrides", text, "it is not of the form group/resource#url;url");
    let (resource, urls) = text.split_once('#').ok_or_else(wrong)?;
    Ok((resource.to_owned(), urls.split(';').map(str::to_owned).collect()))
}

/// The store's client reads the files itself, again at each connection.
fn store_tls(flags: &Flags) -> anyhow::Result<Option<client::Tls>> {
    let tls = flags.text("etcd-cafile").map(client::Tls::with_ca);
    match (flags.text("etcd-certfile"), flags.text("etcd-keyfile")) {
        (Some(certificate), Some(key)) => Ok(Some(tls.unwrap_or_default().identity(certificate, key))),
        (None, None) => Ok(tls),
        _ => bail!("--etcd-certfile and --etcd-keyfile must be specified together"),
    }
}

fn service_accounts(flags: &Flags, port: u16) -> anyhow::Result<Option<ServiceAccounts>> {
    let signer_socket = flags.text("service-account-signing-endpoint").map(str::to_owned);
    let signing_key = match (file(flags, "service-account-signing-key-file")?, &signer_socket) {
        (None, None) => return Ok(None),
        (Some(key), None) => key,
        (None, Some(_)) if !flags.is_given("service-account-key-file") => Vec::new(),
        _ => bail!("--service-account-signing-endpoint and files of keys for service accounts are mutually exclusive"),
    };
    if flags.list("service-account-issuer").is_empty() {
        bail!("--service-account-issuer is a required flag where tokens are signed");
    }
    let read = |path: &String| std::fs::read(path).with_context(|| format!("--service-account-key-file {path}"));
    let external = flags.text("external-hostname").map(|host| {
        let port = if host.contains(':') { String::new() } else { format!(":{port}") };
        format!("https://{host}{port}/openid/v1/jwks")
    });
    Ok(Some(ServiceAccounts {
        issuers: flags.list("service-account-issuer").to_vec(),
        signing_key,
        keys: flags.list("service-account-key-file").iter().map(read).collect::<Result<_, _>>()?,
        signer_socket,
        audiences: flags.list("api-audiences").to_vec(),
        keys_url: flags.text("service-account-jwks-uri").map(str::to_owned).or(external),
        longest: flags.duration("service-account-max-token-expiration")?,
        extends: flags.switch("service-account-extend-token-expiration").unwrap_or(true),
    }))
}

/// `30000-32767`.
fn node_ports(flags: &Flags) -> anyhow::Result<Option<(u16, u16)>> {
    let name = "service-node-port-range";
    let Some(text) = flags.text(name) else { return Ok(None) };
    let ports = text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    match ports {
        Some((first, last)) if first <= last => Ok(Some((first, last))),
        _ => Err(invalid(name, text, "it is not of the form 30000-32767").into()),
    }
}

/// `name=true,other=false`.
fn switches(flags: &Flags, name: &str) -> anyhow::Result<Vec<(String, bool)>> {
    let mut found = Vec::new();
    for (key, value) in flags.pairs(name)? {
        let on = value.parse().map_err(|_| invalid(name, &format!("{key}={value}"), "it is neither true nor false"))?;
        found.push((key, on));
    }
    Ok(found)
}

/// The certificate `apiserver.crt` in `folder`. Where there is none it is made, and has its own authority after it.
fn self_made(folder: &Path, address: IpAddr) -> anyhow::Result<Identity> {
    let [chain, key] = ["apiserver.crt", "apiserver.key"].map(|name| folder.join(name));
    if let (Some(chain), Some(key)) = (read_if_there(&chain)?, read_if_there(&key)?) {
        return Ok(Identity { certificates: chain.into(), key: key.into() });
    }
    let authority = Authority::open(folder, "apiserver-ca", "apiserver-ca")?;
    let hosts = [address.to_string(), "127.0.0.1".into(), "localhost".into(), "kubernetes.default.svc".into()];
    let mut made = authority.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts })?;
    made.certificates.extend(authority.certificate().bytes());
    write(&key, str::from_utf8(&made.key)?, 0o600)?;
    write(&chain, str::from_utf8(&made.certificates)?, 0o644)?;
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_in_the_folder_is_the_one_that_is_shown() {
        let (folder, address) = (tempfile::tempdir().unwrap(), Ipv4Addr::LOCALHOST.into());
        let made = self_made(folder.path(), address).unwrap();
        assert_eq!(std::fs::read(folder.path().join("apiserver.crt")).unwrap(), made.certificates);
        std::fs::write(folder.path().join("apiserver.crt"), "put there").unwrap();
        assert_eq!(self_made(folder.path(), address).unwrap().certificates, b"put there");
    }
}
