//! kube-proxy's flags and `KubeProxyConfiguration`. Each setting is handled, refused, or named in a warning.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use flags::{Flags, Takes, duration, invalid};
use ipnet::IpNet;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tracing::warn;

use super::{Conntrack, FLAGS, NodePorts, Options, flag_declarations as flag};
use crate::Error;

/// The parsed command line of kube-proxy.
#[derive(Clone, Debug)]
pub struct Command {
    pub options: Options,
    /// The kubeconfig from which the caller creates the client.
    pub kubeconfig: Option<PathBuf>,
    /// The API server's address, which overrides the kubeconfig's.
    pub master: Option<String>,
    /// Whether the caller should remove all rules and exit.
    pub cleanup: bool,
}

/// Flags that stand for a field of the configuration, with the field's JSON pointer.
const FIELDS: &[(&str, &str)] = &[
    (flag::BIND_ADDRESS.name, "/bindAddress"),
    (flag::BIND_ADDRESS_HARD_FAIL.name, "/bindAddressHardFail"),
    (flag::CLUSTER_CIDR.name, "/clusterCIDR"),
    (flag::CONNTRACK_MAX_PER_CORE.name, "/conntrack/maxPerCore"),
    (flag::CONNTRACK_MIN.name, "/conntrack/min"),
    (flag::CONNTRACK_TCP_BE_LIBERAL.name, "/conntrack/tcpBeLiberal"),
    (flag::CONNTRACK_TCP_TIMEOUT_CLOSE_WAIT.name, "/conntrack/tcpCloseWaitTimeout"),
    (flag::CONNTRACK_TCP_TIMEOUT_ESTABLISHED.name, "/conntrack/tcpEstablishedTimeout"),
    (flag::CONNTRACK_UDP_TIMEOUT.name, "/conntrack/udpTimeout"),
    (flag::CONNTRACK_UDP_TIMEOUT_STREAM.name, "/conntrack/udpStreamTimeout"),
    (flag::DETECT_LOCAL_MODE.name, "/detectLocalMode"),
    (flag::HEALTHZ_BIND_ADDRESS.name, "/healthzBindAddress"),
    (flag::IPTABLES_MIN_SYNC_PERIOD.name, "/iptables/minSyncPeriod"),
    (flag::IPVS_MIN_SYNC_PERIOD.name, "/ipvs/minSyncPeriod"),
    (flag::KUBECONFIG.name, "/clientConnection/kubeconfig"),
    (flag::MASQUERADE_ALL.name, "/nftables/masqueradeAll"),
    (flag::METRICS_BIND_ADDRESS.name, "/metricsBindAddress"),
    (flag::NODEPORT_ADDRESSES.name, "/nodePortAddresses"),
    (flag::OOM_SCORE_ADJ.name, "/oomScoreAdj"),
    (flag::PROXY_MODE.name, "/mode"),
];

/// The other fields that are handled.
const FIELDS_WITHOUT_FLAG: &[&str] = &[
    "/apiVersion",
    "/hostnameOverride",
    "/iptables/masqueradeAll",
    "/kind",
    "/linux/masqueradeAll",
    "/nftables/minSyncPeriod",
];

const KIND: &str = "KubeProxyConfiguration";
const API_VERSION: &str = "kubeproxy.config.k8s.io/v1alpha1";

impl Command {
    /// As in kube-proxy, `--config` replaces all flags that have a field in the file, except `--hostname-override`.
    pub fn from_flags(flags: &Flags) -> Result<Self, Error> {
        if let Some(path) = flags.get(flag::WRITE_CONFIG_TO)? {
            return Err(flag::WRITE_CONFIG_TO.invalid(&path, "writing a configuration is not supported").into());
        }
        let config = flags.get(flag::CONFIG)?;
        let document = match &config {
            Some(path) => read_config(path)?,
            None => flags_to_document(flags),
        };
        warnings(flags, &document).iter().for_each(|warning| warn!("{warning}"));
        let hostname = flags.get(flag::HOSTNAME_OVERRIDE)?;
        let name = match hostname.as_deref().unwrap_or_else(|| document.text("/hostnameOverride")) {
            "" => {
                let file = "/proc/sys/kernel/hostname";
                fs::read_to_string(file).map_err(|source| Error::File { path: file.into(), source })?
            }
            name => name.to_owned(),
        };
        let kubeconfig = document.text("/clientConnection/kubeconfig");
        let mut options = options(&document, name.trim().to_lowercase())?;
        options.init_only = flags.get(flag::INIT_ONLY)? == Some(true);
        if config.is_none() {
            for (address_flag, port_flag, listen) in [
                (flag::HEALTHZ_BIND_ADDRESS, flag::HEALTHZ_PORT, &mut options.healthz),
                (flag::METRICS_BIND_ADDRESS, flag::METRICS_PORT, &mut options.metrics),
            ] {
                let address = flags.get(address_flag)?;
                let port = flags.get(port_flag)?;
                // As a flag, an empty address turns the server off. In a file it means the default.
                if flags.has(address_flag) && address.is_none() || port == Some(0) {
                    *listen = None;
                }
                let has_port = address.is_some_and(|address| address.parse::<SocketAddr>().is_ok());
                if let (Some(listen), Some(port), false) = (listen, port, has_port) {
                    listen.set_port(port);
                }
            }
        }
        Ok(Self {
            options,
            kubeconfig: (!kubeconfig.is_empty()).then(|| kubeconfig.into()),
            master: flags.get(flag::MASTER)?,
            cleanup: flags.get(flag::CLEANUP)? == Some(true),
        })
    }
}

fn invalid_value(field: &str, value: &str, reason: &str) -> Error {
    invalid(field, value, reason).into()
}

/// Converts the flags to a configuration document, so that flags and files are validated by the same code.
fn flags_to_document(flags: &Flags) -> Object {
    let mut document = json!({});
    for (flag, field) in FIELDS.iter().filter(|(flag, _)| flags.is_given(flag)) {
        let value: Value = match FLAGS
            .iter()
            .find(|affinity_endpoint| affinity_endpoint.name == *flag)
            .map(|affinity_endpoint| affinity_endpoint.takes)
        {
            Some(Takes::List) => flags.list(flag).into(),
            Some(Takes::Switch) => flags.switch(flag).into(),
            _ => flags.text(flag).into(),
        };
        field[1..].split('/').fold(&mut document, |value, key| &mut value[key]).clone_from(&value);
    }
    document
}

/// Returns a warning for each setting without effect. Flags that never have one are in `Flags::without_effect`.
fn warnings(flags: &Flags, document: &Object) -> Vec<String> {
    let mut warnings = Vec::new();
    if flags.text(flag::CONFIG.name).is_some() {
        let overridden = FIELDS.iter().map(|(flag, _)| *flag).chain([flag::HEALTHZ_PORT.name, flag::METRICS_PORT.name]);
        let overridden = overridden.filter(|flag| flags.is_given(flag));
        warnings.extend(overridden.map(|flag| format!("--{flag} has no effect together with --config")));
    }
    unhandled(document, "", &mut warnings);
    if let mode @ ("NodeCIDR" | "BridgeInterface" | "InterfaceNamePrefix") = document.text("/detectLocalMode") {
        warnings.push(format!("detectLocalMode {mode} is not supported: pods are recognised by clusterCIDR"));
    }
    if document.text("/bindAddress").parse::<IpAddr>().is_ok_and(|address| !address.is_unspecified()) {
        warnings.push("bindAddress only selects the address family: the node's addresses come from its Node".into());
    }
    warnings
}

/// Adds a warning for each field that is set and not handled. kubeadm writes unset fields with their zero value.
fn unhandled(value: &Value, pointer: &str, warnings: &mut Vec<String>) {
    if FIELDS.iter().any(|(_, field)| *field == pointer) || FIELDS_WITHOUT_FLAG.contains(&pointer) {
        return;
    }
    let is_zero = [json!(null), json!(false), json!(0), json!(""), json!("0"), json!("0s"), json!([])].contains(value);
    if let Some(fields) = value.as_object() {
        fields.iter().for_each(|(name, value)| unhandled(value, &format!("{pointer}/{name}"), warnings));
    } else if !is_zero || pointer.starts_with("/featureGates/") {
        warnings.push(format!("the configuration's {} has no effect here", pointer[1..].replace('/', ".")));
    }
}

/// Returns the name of a field's flag, or the field's path if it has no flag.
fn display_name(field: &str) -> &str {
    FIELDS.iter().find(|(_, of)| *of == field).map_or(&field[1..], |(flag, _)| flag)
}

/// Returns a field's value as text, since a flag gives a string where the file has a number.
fn field_text(document: &Object, field: &str) -> Option<String> {
    let value = document.pointer(field).filter(|value| !value.is_null() && *value != "")?;
    Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn number(document: &Object, field: &str, range: std::ops::RangeInclusive<i64>) -> Result<Option<i64>, Error> {
    let Some(text) = field_text(document, field) else { return Ok(None) };
    let reason = format!("it is not a number from {} to {}", range.start(), range.end());
    text.parse()
        .ok()
        .filter(|number| range.contains(number))
        .map(Some)
        .ok_or_else(|| invalid_value(display_name(field), &text, &reason))
}

fn period(document: &Object, field: &str) -> Result<Option<Duration>, Error> {
    let Some(text) = field_text(document, field) else { return Ok(None) };
    duration(&text).map(Some).ok_or_else(|| invalid_value(display_name(field), &text, "it is no duration"))
}

fn conntrack(document: &Object) -> Result<Conntrack, Error> {
    let default = Conntrack::default();
    let count = |field| Ok::<_, Error>(number(document, field, 0..=i32::MAX.into())?.map(i64::unsigned_abs));
    Ok(Conntrack {
        max_per_core: count("/conntrack/maxPerCore")?.unwrap_or(default.max_per_core),
        min: count("/conntrack/min")?.unwrap_or(default.min),
        tcp_established: period(document, "/conntrack/tcpEstablishedTimeout")?,
        tcp_close_wait: period(document, "/conntrack/tcpCloseWaitTimeout")?,
        tcp_be_liberal: document.flag("/conntrack/tcpBeLiberal"),
        udp: period(document, "/conntrack/udpTimeout")?.unwrap_or_default(),
        udp_stream: period(document, "/conntrack/udpStreamTimeout")?.unwrap_or_default(),
    })
}

fn read_config(path: &Path) -> Result<Object, Error> {
    let bytes = fs::read(path).map_err(|source| Error::File { path: path.into(), source })?;
    let invalid_config = |cause| Error::ProxyConfiguration { path: path.into(), cause };
    let text = host::text::decode(&bytes).ok_or_else(|| invalid_config(host::text::ReadError::Encoding.into()))?;
    let document: Object = serde_saphyr::from_str(&text).map_err(|error| invalid_config(error.into()))?;
    if document["kind"] != KIND || document["apiVersion"] != API_VERSION {
        return Err(invalid_config(format!("no {KIND} of {API_VERSION}").into()));
    }
    Ok(document)
}

fn options(document: &Object, node: String) -> Result<Options, Error> {
    let mut options = Options::new(node);
    let mode = match document.text("/mode") {
        "" => "iptables",
        mode @ ("iptables" | "ipvs" | "nftables") => mode,
        mode => return Err(invalid_value(flag::PROXY_MODE.name, mode, "it is none of iptables, ipvs and nftables")),
    };
    let local = document.text("/detectLocalMode");
    if !matches!(local, "" | "ClusterCIDR" | "NodeCIDR" | "BridgeInterface" | "InterfaceNamePrefix") {
        return Err(invalid_value(flag::DETECT_LOCAL_MODE.name, local, "there is no such mode"));
    }
    let ranges = |field: &str, texts: &mut dyn Iterator<Item = &str>| {
        let range =
            |text: &str| text.trim().parse::<IpNet>().map_err(|error| invalid_value(field, text, &error.to_string()));
        texts.filter(|text| !text.is_empty()).map(range).collect::<Result<Vec<_>, _>>()
    };
    options.pod_ranges = ranges(flag::CLUSTER_CIDR.name, &mut document.text("/clusterCIDR").split(','))?;
    let addresses: Vec<&str> = document.items("/nodePortAddresses").iter().filter_map(Value::as_str).collect();
    options.node_ports = match &addresses[..] {
        // Only kube-proxy's nftables mode narrows node ports by default.
        [] if mode != "nftables" => NodePorts::Within(ranges("", &mut ["0.0.0.0/0", "::/0"].into_iter())?),
        [] | ["primary"] => NodePorts::Primary,
        addresses => NodePorts::Within(ranges(flag::NODEPORT_ADDRESSES.name, &mut addresses.iter().copied())?),
    };
    // Every mode uses nftables here, so the settings of all modes mean the same.
    let modes = ["nftables", "iptables", "linux"];
    options.masquerade_all = modes.iter().any(|mode| document[*mode]["masqueradeAll"] == true);
    let pause = period(document, &format!("/{mode}/minSyncPeriod"))?.filter(|pause| !pause.is_zero());
    options.pause = pause.or(period(document, "/nftables/minSyncPeriod")?).unwrap_or_default();
    options.conntrack = conntrack(document)?;
    options.must_listen = document.flag("/bindAddressHardFail");
    options.oom_score_adj = Some(number(document, "/oomScoreAdj", -1000..=1000)?.unwrap_or(-999));
    options.replaces_kube_proxy = true;
    let bind = field_text(document, "/bindAddress").unwrap_or_else(|| Ipv4Addr::UNSPECIFIED.to_string());
    if bind.parse::<IpAddr>().map_err(|_| invalid_value(flag::BIND_ADDRESS.name, &bind, "it is no address"))?.is_ipv6()
    {
        options.healthz = Some((Ipv6Addr::UNSPECIFIED, 10256).into());
        options.metrics = Some((Ipv6Addr::LOCALHOST, 10249).into());
    }
    for (field, port, listen) in
        [("healthzBindAddress", 10256, &mut options.healthz), ("metricsBindAddress", 10249, &mut options.metrics)]
    {
        match document[field].as_str() {
            None | Some("") => {}
            // An address without a port gets the default port.
            Some(text) => {
                let without_port = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, port));
                let address = without_port
                    .or_else(|_| text.parse())
                    .map_err(|_| invalid_value(field, text, "it is no address"))?;
                *listen = Some(address);
            }
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Result<Command, Error> {
        Command::from_flags(&Flags::read(FLAGS, line.split_whitespace().map(str::to_owned)).unwrap())
    }

    #[test]
    fn upstreams_flags_are_understood() {
        let line = "--hostname-override=N1 --cluster-cidr=10.1.0.0/16,fd00::/48 --proxy-mode=iptables --v=2 \
                    --nodeport-addresses=0.0.0.0/0 --healthz-bind-address=127.0.0.1 --masquerade-all";
        let command = command(line).unwrap();
        let options = command.options;
        assert_eq!((options.node.as_str(), options.pod_ranges.len(), options.masquerade_all), ("n1", 2, true));
        assert_eq!(options.node_ports, NodePorts::Within(vec!["0.0.0.0/0".parse().unwrap()]));
        assert_eq!(options.healthz, Some("127.0.0.1:10256".parse().unwrap()));
    }

    #[test]
    fn kubeadms_configuration_is_understood() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n\
                    clusterCIDR: 10.244.0.0/16\n\
                    clientConnection:\n  kubeconfig: /var/lib/kube-proxy/kubeconfig.conf\nnodePortAddresses: null\n\
                    metricsBindAddress: \"\"\nmode: \"\"\nnftables:\n  minSyncPeriod: 1s\n";
        let utf16 = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
        fs::write(file.path(), utf16).unwrap();
        let command = command(&format!("--config={} --hostname-override=a", file.path().display())).unwrap();
        assert_eq!(command.kubeconfig, Some("/var/lib/kube-proxy/kubeconfig.conf".into()));
        assert_eq!(command.options.pause, Duration::from_secs(1));
        assert_eq!(command.options.metrics, Some("127.0.0.1:10249".parse().unwrap()));
        assert!(matches!(command.options.node_ports, NodePorts::Within(all) if all.len() == 2));
    }

    #[test]
    fn connection_tracking_and_servers_follow_their_flags() {
        let line = "--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=2h --conntrack-tcp-be-liberal \
                    --metrics-bind-address= --healthz-port=9000 --proxy-mode=nftables --oom-score-adj=-5";
        let options = command(line).unwrap().options;
        let tcp_established = Some(Duration::from_secs(7200));
        let expected = Conntrack { max_per_core: 0, tcp_established, tcp_be_liberal: true, ..Conntrack::default() };
        assert_eq!(options.conntrack, expected);
        assert_eq!((options.metrics, options.healthz), (None, Some("0.0.0.0:9000".parse().unwrap())));
        assert_eq!((options.node_ports, options.oom_score_adj), (NodePorts::Primary, Some(-5)));
    }

    #[test]
    fn each_field_that_is_set_and_not_handled_is_named() {
        let document = json!({
            "clusterCIDR": "10.1.0.0/16", "conntrack": {"min": 5}, "ipvs": {"scheduler": "rr", "syncPeriod": "0s"},
            "featureGates": {"Some": false}, "detectLocalMode": "NodeCIDR", "clusterCidr": "x", "portRange": "",
        });
        let flags = Flags::read(FLAGS, ["--config=file".to_owned(), "--conntrack-min=1".to_owned()]).unwrap();
        let warnings = warnings(&flags, &document);
        let named = ["--conntrack-min", "clusterCidr", "featureGates.Some", "ipvs.scheduler", "NodeCIDR"];
        assert_eq!(warnings.len(), named.len(), "{warnings:?}");
        assert!(named.iter().all(|name| warnings.iter().any(|warning| warning.contains(name))), "{warnings:?}");
    }

    #[test]
    fn wrong_values_are_named() {
        let error = command("--cluster-cidr=10.1.0.0/33").unwrap_err().to_string();
        assert!(error.starts_with("invalid argument \"10.1.0.0/33\" for \"--cluster-cidr\" flag"), "{error}");
        for flag in ["proxy-mode", "conntrack-min", "conntrack-udp-timeout", "detect-local-mode", "write-config-to"] {
            let error = command(&format!("--{flag}=wrong")).unwrap_err().to_string();
            assert!(error.contains(flag), "{error}");
        }
    }
}
