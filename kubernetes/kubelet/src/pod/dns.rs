//! How a pod resolves names.

use std::net::IpAddr;

use schema::{Object, ObjectExt};

use super::spec;
use crate::runtime::cri::DnsConfig;

const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LENGTH: usize = 253;
const MAX_SEARCH_LINE: usize = 2048;

/// What the kubelet was told of names.
pub struct Names<'a> {
    /// The text of the node's resolv.conf; none if pods are to inherit nothing.
    pub resolv_conf: Option<&'a str>,
    pub cluster_dns: &'a [IpAddr],
    pub cluster_domain: &'a str,
}

/// The pod's configuration, and what had to be cut or replaced, as messages of events with their reasons.
pub fn of_pod(pod: &Object, names: &Names) -> (DnsConfig, Vec<(&'static str, String)>) {
    let mut complaints = Vec::new();
    let host = parse(names.resolv_conf.unwrap_or_default());
    let policy = pod.text("/spec/dnsPolicy");
    let cluster = policy == "ClusterFirstWithHostNet" || (policy == "ClusterFirst" && !spec::is_host_network(pod));
    let mut dns = if policy == "None" {
        DnsConfig::default()
    } else if cluster && !names.cluster_dns.is_empty() {
        let domain = names.cluster_domain;
        let own = [format!("{}.svc.{domain}", pod.namespace()), format!("svc.{domain}"), domain.to_owned()];
        let own = own.into_iter().filter(|_| !domain.is_empty());
        DnsConfig {
            servers: names.cluster_dns.iter().map(ToString::to_string).collect(),
            searches: unique(own.chain(host.searches)),
            options: vec!["ndots:5".into()],
        }
    } else {
        if cluster {
            let full = spec::full_name(pod);
            complaints.push((
                "MissingClusterDNS",
                format!(
                    "pod: \"{full}\". kubelet does not have ClusterDNS IP configured and cannot create Pod using \
                     \"ClusterFirst\" policy. Falling back to \"Default\" policy."
                ),
            ));
        }
        if !spec::is_host_network(pod)
            && let Some(server) = host.servers.iter().find(|server| crate::node::resolver::is_loopback(server))
        {
            let message = format!(
                "The node's name server {server} is on loopback, which this pod cannot reach. Give the kubelet a \
                 --resolv-conf with other servers."
            );
            complaints.push(("DNSConfigForming", message));
        }
        match names.resolv_conf {
            Some(_) => host,
            None => DnsConfig { servers: vec!["127.0.0.1".into()], searches: vec![".".into()], options: Vec::new() },
        }
    };

    let texts = |pointer: &str| pod.items(pointer).iter().filter_map(|text| Some(text.as_str()?.to_owned()));
    dns.servers = unique(dns.servers.into_iter().chain(texts("/spec/dnsConfig/nameservers")));
    dns.searches = unique(dns.searches.into_iter().chain(texts("/spec/dnsConfig/searches")));
    for option in pod.items("/spec/dnsConfig/options") {
        let (name, value) = (option.text("/name"), option.text("/value"));
        set_option(&mut dns.options, if value.is_empty() { name.to_owned() } else { format!("{name}:{value}") });
    }
    limit(&mut dns, &mut complaints);
    (dns, complaints)
}

fn parse(resolv_conf: &str) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => dns.servers.extend(words.next().map(str::to_owned)),
            // The last line counts.
            Some("search") => {
                let domains = words.filter(|domain| *domain != ".");
                dns.searches = domains.map(|domain| domain.trim_end_matches('.').to_owned()).collect();
            }
            Some("options") => words.for_each(|option| set_option(&mut dns.options, option.to_owned())),
            _ => {}
        }
    }
    dns
}

/// An option of the same name is replaced.
fn set_option(options: &mut Vec<String>, option: String) {
    let name = |option: &str| option.split(':').next().unwrap_or_default().to_owned();
    options.retain(|other| name(other) != name(&option));
    options.push(option);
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

fn limit(dns: &mut DnsConfig, complaints: &mut Vec<(&'static str, String)>) {
    if dns.servers.len() > MAX_SERVERS {
        dns.servers.truncate(MAX_SERVERS);
        let applied = dns.servers.join(" ");
        complaints.push((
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
        complaints.push((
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

    const HOST: &str = "# node\nnameserver 10.0.0.2\nsearch old\nsearch corp.example. .\noptions ndots:2 rotate\n";

    fn dns(spec: Value) -> (DnsConfig, usize) {
        let names = Names {
            resolv_conf: Some(HOST),
            cluster_dns: &[IpAddr::from([10, 96, 0, 10])],
            cluster_domain: "cluster.local",
        };
        let (dns, complaints) = of_pod(&json!({"metadata": {"namespace": "a"}, "spec": spec}), &names);
        (dns, complaints.len())
    }

    #[test]
    fn policies() {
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
        let (none, complaints) = dns(json!({"dnsPolicy": "None", "dnsConfig": own}));
        assert_eq!((none.servers, complaints), (vec!["1".into(), "2".into(), "3".into()], 1));
        assert_eq!(none.options, ["ndots:1"]);
    }

    #[test]
    fn an_unreachable_name_server_is_reported() {
        let names = Names { resolv_conf: Some("nameserver 127.0.0.53\n"), cluster_dns: &[], cluster_domain: "" };
        let complaints =
            |host: bool| of_pod(&json!({"spec": {"dnsPolicy": "Default", "hostNetwork": host}}), &names).1.len();
        assert_eq!((complaints(false), complaints(true)), (1, 0));
    }
}
