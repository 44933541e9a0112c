//! kube-proxy's flags and `KubeProxyConfiguration`. Each setting is handled, refused, or named in a warning.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use flags::{Flag, Flags, Takes, duration, invalid};
use ipnet::IpNet;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tracing::warn;

use super::{Conntrack, NodePorts, Options};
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
    ("bind-address", "/bindAddress"),
    ("bind-address-hard-fail", "/bindAddressHardFail"),
    ("cluster-cidr", "/clusterCIDR"),
    ("conntrack-max-per-core", "/conntrack/maxPerCore"),
    ("conntrack-min", "/conntrack/min"),
    ("conntrack-tcp-be-liberal", "/conntrack/tcpBeLiberal"),
    ("conntrack-tcp-timeout-close-wait", "/conntrack/tcpCloseWaitTimeout"),
    ("conntrack-tcp-timeout-established", "/conntrack/tcpEstablishedTimeout"),
    ("conntrack-udp-timeout", "/conntrack/udpTimeout"),
    ("conntrack-udp-timeout-stream", "/conntrack/udpStreamTimeout"),
    ("detect-local-mode", "/detectLocalMode"),
    ("healthz-bind-address", "/healthzBindAddress"),
    ("iptables-min-sync-period", "/iptables/minSyncPeriod"),
    ("ipvs-min-sync-period", "/ipvs/minSyncPeriod"),
    ("kubeconfig", "/clientConnection/kubeconfig"),
    ("masquerade-all", "/nftables/masqueradeAll"),
    ("metrics-bind-address", "/metricsBindAddress"),
    ("nodeport-addresses", "/nodePortAddresses"),
    ("oom-score-adj", "/oomScoreAdj"),
    ("proxy-mode", "/mode"),
];

/// The other fields that are handled.
const FURTHER_FIELDS: &[&str] = &[
    "/apiVersion",
    "/hostnameOverride",
    "/iptables/masqueradeAll",
    "/kind",
    "/linux/masqueradeAll",
    "/nftables/minSyncPeriod",
];

pub const FLAGS: &[Flag] = &[
    Flag::value("bind-address"),
    Flag::switch("bind-address-hard-fail"),
    Flag::switch("cleanup"),
    Flag::value("cluster-cidr"),
    Flag::value("config"),
    Flag::value("conntrack-max-per-core"),
    Flag::value("conntrack-min"),
    Flag::switch("conntrack-tcp-be-liberal"),
    Flag::value("conntrack-tcp-timeout-close-wait"),
    Flag::value("conntrack-tcp-timeout-established"),
    Flag::value("conntrack-udp-timeout"),
    Flag::value("conntrack-udp-timeout-stream"),
    Flag::value("detect-local-mode"),
    Flag::value("healthz-bind-address"),
    Flag::value("healthz-port"),
    Flag::value("hostname-override"),
    Flag::switch("init-only"),
    Flag::value("iptables-min-sync-period"),
    Flag::value("ipvs-min-sync-period"),
    Flag::value("kubeconfig"),
    Flag::switch("masquerade-all"),
    Flag::value("master"),
    Flag::value("metrics-bind-address"),
    Flag::value("metrics-port"),
    Flag::list("nodeport-addresses"),
    Flag::value("oom-score-adj"),
    Flag::value("proxy-mode"),
    Flag::value("write-config-to"),
    Flag::value("config-sync-period").without_effect(),
    Flag::list("feature-gates").without_effect(),
    Flag::switch("iptables-localhost-nodeports").without_effect(),
    Flag::value("iptables-masquerade-bit").without_effect(),
    Flag::value("iptables-sync-period").without_effect(),
    Flag::list("ipvs-exclude-cidrs").without_effect(),
    Flag::value("ipvs-scheduler").without_effect(),
    Flag::switch("ipvs-strict-arp").without_effect(),
    Flag::value("ipvs-sync-period").without_effect(),
    Flag::value("ipvs-tcp-timeout").without_effect(),
    Flag::value("ipvs-tcpfin-timeout").without_effect(),
    Flag::value("ipvs-udp-timeout").without_effect(),
    Flag::value("kube-api-burst").without_effect(),
    Flag::value("kube-api-content-type").without_effect(),
    Flag::value("kube-api-qps").without_effect(),
    Flag::value("log-flush-frequency").without_effect(),
    Flag::value("log-json-info-buffer-size").without_effect(),
    Flag::switch("log-json-split-stream").without_effect(),
    Flag::value("log-text-info-buffer-size").without_effect(),
    Flag::switch("log-text-split-stream").without_effect(),
    Flag::value("logging-format").without_effect(),
    Flag::value("pod-bridge-interface").without_effect(),
    Flag::value("pod-interface-name-prefix").without_effect(),
    Flag::switch("profiling").without_effect(),
    Flag::value("show-hidden-metrics-for-version").without_effect(),
    Flag::value("v").without_effect(),
    Flag::value("vmodule").without_effect(),
];

const KIND: &str = "KubeProxyConfiguration";
const API_VERSION: &str = "kubeproxy.config.k8s.io/v1alpha1";

impl Command {
    /// As in kube-proxy, `--config` replaces all flags that have a field in the file, except `--hostname-override`.
    pub fn from_flags(flags: &Flags) -> Result<Self, Error> {
        if let Some(path) = flags.text("write-config-to") {
            return Err(wrong("write-config-to", path, "writing a configuration is not supported"));
        }
        let document = match flags.text("config") {
            Some(path) => read(Path::new(path))?,
            None => document_of(flags),
        };
        warnings(flags, &document).iter().for_each(|warning| warn!("{warning}"));
        let name = match flags.text("hostname-override").unwrap_or_else(|| document.text("/hostnameOverride")) {
            "" => {
                let file = "/proc/sys/kernel/hostname";
                fs::read_to_string(file).map_err(|source| Error::File { path: file.into(), source })?
            }
            name => name.to_owned(),
        };
        let kubeconfig = document.text("/clientConnection/kubeconfig");
        let mut options = options(&document, name.trim().to_lowercase())?;
        options.init_only = flags.switch("init-only") == Some(true);
        if flags.text("config").is_none() {
            for (server, listen) in [("healthz", &mut options.healthz), ("metrics", &mut options.metrics)] {
                let (address, port) = (format!("{server}-bind-address"), format!("{server}-port"));
                let port = flags.parsed::<u16>(&port).map_err(|error| Error::Option(error.to_string()))?;
                // As a flag, an empty address turns the server off. In a file it means the default.
                if flags.is_given(&address) && flags.text(&address).is_none() || port == Some(0) {
                    *listen = None;
                }
                let has_port = flags.text(&address).is_some_and(|address| address.parse::<SocketAddr>().is_ok());
                if let (Some(listen), Some(port), false) = (listen, port, has_port) {
                    listen.set_port(port);
                }
            }
        }
        Ok(Self {
            options,
            kubeconfig: (!kubeconfig.is_empty()).then(|| kubeconfig.into()),
            master: flags.text("master").map(str::to_owned),
            cleanup: flags.switch("cleanup") == Some(true),
        })
    }
}

fn wrong(field: &str, value: &str, why: &str) -> Error {
    Error::Option(invalid(field, value, why).to_string())
}

fn document_of(flags: &Flags) -> Object {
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
    if flags.text("config").is_some() {
        let overridden = FIELDS.iter().map(|(flag, _)| *flag).chain(["healthz-port", "metrics-port"]);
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
    if FIELDS.iter().any(|(_, field)| *field == pointer) || FURTHER_FIELDS.contains(&pointer) {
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
fn name_of(field: &str) -> &str {
    FIELDS.iter().find(|(_, of)| *of == field).map_or(&field[1..], |(flag, _)| flag)
}

/// Returns a field's value as text, since a flag gives a string where the file has a number.
fn given(document: &Object, field: &str) -> Option<String> {
    let value = document.pointer(field).filter(|value| !value.is_null() && *value != "")?;
    Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn number(document: &Object, field: &str, range: std::ops::RangeInclusive<i64>) -> Result<Option<i64>, Error> {
    let Some(text) = given(document, field) else { return Ok(None) };
    let why = format!("it is not a number from {} to {}", range.start(), range.end());
    text.parse()
        .ok()
        .filter(|number| range.contains(number))
        .map(Some)
        .ok_or_else(|| wrong(name_of(field), &text, &why))
}

fn period(document: &Object, field: &str) -> Result<Option<Duration>, Error> {
    let Some(text) = given(document, field) else { return Ok(None) };
    duration(&text).map(Some).ok_or_else(|| wrong(name_of(field), &text, "it is no duration"))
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

fn read(path: &Path) -> Result<Object, Error> {
    let text = fs::read_to_string(path).map_err(|source| Error::File { path: path.into(), source })?;
    let bad = |why: String| Error::Option(format!("{}: {why}", path.display()));
    let document: Object = serde_saphyr::from_str(&text).map_err(|error| bad(error.to_string()))?;
    if document["kind"] != KIND || document["apiVersion"] != API_VERSION {
        return Err(bad(format!("no {KIND} of {API_VERSION}")));
    }
    Ok(document)
}

fn options(document: &Object, node: String) -> Result<Options, Error> {
    let mut options = Options::new(node);
    let mode = match document.text("/mode") {
        "" => "iptables",
        mode @ ("iptables" | "ipvs" | "nftables") => mode,
        mode => return Err(wrong("proxy-mode", mode, "it is none of iptables, ipvs and nftables")),
    };
    let local = document.text("/detectLocalMode");
    if !matches!(local, "" | "ClusterCIDR" | "NodeCIDR" | "BridgeInterface" | "InterfaceNamePrefix") {
        return Err(wrong("detect-local-mode", local, "there is no such mode"));
    }
    let ranges = |field: &str, texts: &mut dyn Iterator<Item = &str>| {
        let range = |text: &str| text.trim().parse::<IpNet>().map_err(|error| wrong(field, text, &error.to_string()));
        texts.filter(|text| !text.is_empty()).map(range).collect::<Result<Vec<_>, _>>()
    };
    options.pod_ranges = ranges("cluster-cidr", &mut document.text("/clusterCIDR").split(','))?;
    let places: Vec<&str> = document.items("/nodePortAddresses").iter().filter_map(Value::as_str).collect();
    options.node_ports = match &places[..] {
        // Only kube-proxy's nftables mode narrows node ports by default.
        [] if mode != "nftables" => NodePorts::Within(ranges("", &mut ["0.0.0.0/0", "::/0"].into_iter())?),
        [] | ["primary"] => NodePorts::Primary,
        places => NodePorts::Within(ranges("nodeport-addresses", &mut places.iter().copied())?),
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
    let bind = given(document, "/bindAddress").unwrap_or_else(|| Ipv4Addr::UNSPECIFIED.to_string());
    if bind.parse::<IpAddr>().map_err(|_| wrong("bind-address", &bind, "it is no address"))?.is_ipv6() {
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
                let alone = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, port));
                let address = alone.or_else(|_| text.parse()).map_err(|_| wrong(field, text, "it is no address"))?;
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
    fn stock_flags_are_understood() {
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
        let text = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nclusterCIDR: 10.244.0.0/16\n\
                    clientConnection:\n  kubeconfig: /var/lib/kube-proxy/kubeconfig.conf\nnodePortAddresses: null\n\
                    metricsBindAddress: \"\"\nmode: \"\"\nnftables:\n  minSyncPeriod: 1s\n";
        fs::write(file.path(), text).unwrap();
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
