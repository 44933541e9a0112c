//! A pod's DNS configuration (`pkg/kubelet/network/dns`).

use std::{collections::HashSet, net::IpAddr};

use api_types::{
    ApiObject,
    core::{DNSPolicy, Pod},
};

use crate::{runtime::cri::DnsConfig, spec};

const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LENGTH: usize = 253;
const MAX_SEARCH_LINE: usize = 2048;

/// The kubelet's DNS settings.
pub struct Settings<'a> {
    /// The text of the node's resolv.conf, or `None` if pods inherit nothing from it.
    pub resolv_conf: Option<&'a str>,
    pub cluster_dns: &'a [IpAddr],
    pub cluster_domain: &'a str,
}

/// Returns the configuration, and the reasons and messages of warning events about what was dropped or replaced.
pub fn of_pod(pod: &Pod, settings: &Settings) -> (DnsConfig, Vec<(&'static str, String)>) {
    let mut warnings = Vec::new();
    let host = parse(settings.resolv_conf.unwrap_or_default());
    let policy = &pod.spec.dns_policy;
    let cluster = match policy {
        DNSPolicy::ClusterFirstWithHostNet => true,
        DNSPolicy::ClusterFirst => !pod.spec.host_network,
        _ => false,
    };
    let mut dns = if *policy == DNSPolicy::None {
        DnsConfig::default()
    } else if cluster && !settings.cluster_dns.is_empty() {
        let domain = settings.cluster_domain;
        let own = [format!("{}.svc.{domain}", pod.namespace()), format!("svc.{domain}"), domain.to_owned()];
        let own = own.into_iter().filter(|_| !domain.is_empty());
        DnsConfig {
            servers: settings.cluster_dns.iter().map(ToString::to_string).collect(),
            searches: unique(own.chain(host.searches)),
            options: vec!["ndots:5".into()],
        }
    } else {
        if cluster {
            let full = spec::full_name(pod);
            warnings.push((
                "MissingClusterDNS",
                format!(
                    "pod: \"{full}\". kubelet does not have ClusterDNS IP configured and cannot create Pod using \
                     \"ClusterFirst\" policy. Falling back to \"Default\" policy."
                ),
            ));
        }
        if !pod.spec.host_network
            && let Some(server) = host.servers.iter().find(|server| crate::node::resolver::is_loopback(server))
        {
            let message = format!(
                "The node's name server {server} is on loopback, which this pod cannot reach. Give the kubelet a \
                 --resolv-conf with other servers."
            );
            warnings.push(("DNSConfigForming", message));
        }
        match settings.resolv_conf {
            Some(_) => host,
            None => DnsConfig { servers: vec!["127.0.0.1".into()], searches: vec![".".into()], options: Vec::new() },
        }
    };

    let own = pod.spec.dns_config.as_deref().cloned().unwrap_or_default();
    dns.servers = unique(dns.servers.into_iter().chain(own.nameservers.iter().map(Into::into)));
    dns.searches = unique(dns.searches.into_iter().chain(own.searches.iter().map(Into::into)));
    for option in &own.options {
        let name = &option.name;
        let value = option.value.as_deref().unwrap_or_default();
        dns.options.push(if value.is_empty() { name.into() } else { format!("{name}:{value}") });
    }
    keep_last_of_each_name(&mut dns.options);
    limit(&mut dns, &mut warnings);
    (dns, warnings)
}

fn parse(resolv_conf: &str) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => dns.servers.extend(words.next().map(str::to_owned)),
            // The last `search` line replaces earlier ones.
            Some("search") => {
                let domains = words.filter(|domain| *domain != ".");
                dns.searches = domains.map(|domain| domain.trim_end_matches('.').to_owned()).collect();
            }
            Some("options") => dns.options.extend(words.map(str::to_owned)),
            _ => {}
        }
    }
    dns
}

fn keep_last_of_each_name(options: &mut Vec<String>) {
    let mut names = HashSet::new();
    options.reverse();
    options.retain(|option| names.insert(option.split(':').next().unwrap_or_default().to_owned()));
    options.reverse();
}

fn unique(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = Vec::new();
    for text in texts {
        if !seen.contains(&text) {
            seen.push(text);
        }
    }
    seen
}

fn limit(dns: &mut DnsConfig, warnings: &mut Vec<(&'static str, String)>) {
    if dns.servers.len() > MAX_SERVERS {
        dns.servers.truncate(MAX_SERVERS);
        let applied = dns.servers.join(" ");
        warnings.push((
            "DNSConfigForming",
            format!(
                "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: \
                 {applied}"
            ),
        ));
    }
    let wanted = dns.searches.len();
    dns.searches.truncate(MAX_SEARCHES);
    dns.searches.retain(|search| search.len() <= MAX_SEARCH_LENGTH);
    while dns.searches.join(" ").len() > MAX_SEARCH_LINE {
        dns.searches.pop();
    }
    if dns.searches.len() < wanted {
        let applied = dns.searches.join(" ");
        warnings.push((
            "DNSConfigForming",
            format!(
                "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: \
                 {applied}"
            ),
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::fixture;

    const HOST: &str = "# node\nnameserver 10.0.0.2\nsearch old\nsearch corp.example. .\noptions ndots:2 rotate\n";

    fn dns(spec: Value) -> (DnsConfig, usize) {
        let settings = Settings {
            resolv_conf: Some(HOST),
            cluster_dns: &[IpAddr::from([10, 96, 0, 10])],
            cluster_domain: "cluster.local",
        };
        let (dns, warnings) = of_pod(&fixture(json!({"metadata": {"namespace": "a"}, "spec": spec})), &settings);
        (dns, warnings.len())
    }

    #[test]
    fn the_policy_selects_servers_searches_and_options() {
        let (cluster, _) = dns(json!({"dnsPolicy": "ClusterFirst"}));
        assert_eq!(cluster.servers, ["10.96.0.10"]);
        assert_eq!(cluster.searches, ["a.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.example"]);
        assert_eq!(cluster.options, ["ndots:5"]);
        for spec in [json!({"dnsPolicy": "Default"}), json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true})] {
            let (host, _) = dns(spec);
            assert_eq!(
                (host.servers, host.options),
                (vec!["10.0.0.2".into()], vec!["ndots:2".into(), "rotate".into()])
            );
        }
        let own = json!({"nameservers": ["1", "2", "1", "3", "4"], "options": [{"name": "ndots", "value": "1"}]});
        let (none, warnings) = dns(json!({"dnsPolicy": "None", "dnsConfig": own}));
        assert_eq!((none.servers, warnings), (vec!["1".into(), "2".into(), "3".into()], 1));
        assert_eq!(none.options, ["ndots:1"]);
    }

    #[test]
    fn an_unreachable_name_server_is_reported() {
        let settings = Settings { resolv_conf: Some("nameserver 127.0.0.53\n"), cluster_dns: &[], cluster_domain: "" };
        let warnings = |host: bool| {
            of_pod(&fixture(json!({"spec": {"dnsPolicy": "Default", "hostNetwork": host}})), &settings).1.len()
        };
        assert_eq!((warnings(false), warnings(true)), (1, 0));
    }
}
