//! What the cluster's zone says of a name: Kubernetes' DNS schema 1.1.0, as clients know it from CoreDNS.

use std::{collections::HashSet, net::IpAddr, sync::Arc};

use hickory_proto::rr::{
    Name, RData, Record, RecordType,
    rdata::{CNAME, NS, PTR, SOA, SRV, TXT},
};
use schema::{Object, ObjectExt};

/// The longest chain of aliases that is followed.
const ALIASES: usize = 10;
const VERSION: &str = "1.1.0";
const VERSION_TTL: u32 = 28800;

/// The objects that names come from.
pub trait Cluster {
    fn has_namespace(&self, name: &str) -> bool;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Object>>;
    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<Object>>;
    /// At least those slices of the service that have an endpoint with this hostname.
    fn slices_naming(&self, namespace: &str, service: &str, _hostname: &str) -> Vec<Arc<Object>> {
        self.slices(namespace, service)
    }
    fn services_at(&self, address: IpAddr) -> Vec<Arc<Object>>;
    fn slices_at(&self, address: IpAddr) -> Vec<Arc<Object>>;
    fn pods_at(&self, address: IpAddr) -> Vec<Arc<Object>>;
    /// Grows with each change.
    fn serial(&self) -> u32;
}

/// Names like `10-1-2-3.default.pod.cluster.local`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodNames {
    Off,
    /// Whether there is such a pod or not.
    Unverified,
    Verified,
}

#[derive(Clone, Debug)]
pub struct Zone {
    /// `cluster.local.`
    pub domain: Name,
    pub ttl: u32,
    pub pods: PodNames,
    /// Of the name server itself.
    pub addresses: Vec<IpAddr>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The name is there, if perhaps without a record of this type.
    Found { answers: Vec<Record>, additionals: Vec<Record> },
    /// No such name.
    Unknown,
    /// The records end at a name of another zone.
    Elsewhere { answers: Vec<Record>, target: Name },
    /// Nothing that the cluster could know.
    NotOurs,
}

impl Answer {
    fn found(answers: Vec<Record>) -> Self {
        Self::Found { answers, additionals: Vec::new() }
    }
}

/// One address and port behind a name.
struct Place {
    address: IpAddr,
    /// None where a service has no ports at all.
    port: Option<u16>,
    name: Name,
}

enum Known {
    Places(Vec<Place>),
    Alias(Name),
    Unknown,
}

pub fn answer(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType) -> Answer {
    if !zone.domain.zone_of(name) {
        return reverse(cluster, zone, name, kind);
    }
    let labels = labels_below(zone, name);
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let record = |ttl, data| Record::from_rdata(name.clone(), ttl, data);

    match (&labels[..], kind) {
        ([], RecordType::SOA) => return Answer::found(vec![authority(cluster, zone)]),
        ([], RecordType::NS) => {
            let server = server_name(zone);
            let places = zone.addresses.iter().map(|address| at(&server, zone.ttl, *address)).collect();
            let answers = vec![record(zone.ttl, RData::NS(NS(server)))];
            return Answer::Found { answers, additionals: places };
        }
        (["ns", "dns"], _) => return addresses(name, kind, zone.ttl, zone.addresses.iter().copied()),
        (["dns-version"], RecordType::TXT) => {
            return Answer::found(vec![record(VERSION_TTL, RData::TXT(TXT::new(vec![VERSION.into()])))]);
        }
        _ => {}
    }

    match find(cluster, zone, &labels) {
        Known::Unknown => Answer::Unknown,
        Known::Alias(target) => alias(cluster, zone, name, kind, target),
        Known::Places(places) if kind == RecordType::SRV => servers(name, zone.ttl, places),
        Known::Places(places) => addresses(name, kind, zone.ttl, places.iter().map(|place| place.address)),
    }
}

/// How many endpoints the answer for this name is built from, if it is the name of a whole headless service.
pub fn endpoint_count(cluster: &impl Cluster, zone: &Zone, name: &Name) -> usize {
    let mut name = name.clone();
    for _ in 0..=ALIASES {
        if !zone.domain.zone_of(&name) {
            break;
        }
        let labels = labels_below(zone, &name);
        let ([service, namespace, _] | [_, _, service, namespace, _]) = &labels[..] else { break };
        let Some(found) = cluster.service(namespace, service) else { break };
        if found["spec"]["clusterIP"] == "None" {
            return cluster.slices(namespace, service).iter().map(|slice| slice.items("/endpoints").len()).sum();
        }
        let Ok(target) = Name::from_ascii(found.text("/spec/externalName")) else { break };
        name = target;
    }
    0
}

/// The labels left of the zone's domain, in lower case.
fn labels_below(zone: &Zone, name: &Name) -> Vec<String> {
    let depth = name.iter().count() - zone.domain.iter().count();
    name.iter().take(depth).map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
}

/// What stands behind the labels left of the domain.
fn find(cluster: &impl Cluster, zone: &Zone, labels: &[&str]) -> Known {
    let nothing = || Known::Places(Vec::new());
    let Some((kind, labels)) = labels.split_last() else { return nothing() };
    if !matches!(*kind, "svc" | "pod") {
        return Known::Unknown;
    }
    let Some((namespace, labels)) = labels.split_last() else { return nothing() };
    if !cluster.has_namespace(namespace) {
        return Known::Unknown;
    }
    let Some((name, labels)) = labels.split_last() else { return nothing() };
    if *kind == "pod" {
        return if labels.is_empty() { pod(cluster, zone, namespace, name) } else { Known::Unknown };
    }
    let Some(service) = cluster.service(namespace, name) else { return Known::Unknown };
    let domain =
        ["svc", namespace, name].iter().try_fold(zone.domain.clone(), |name, label| name.prepend_label(*label));
    let Ok(domain) = domain else { return Known::Unknown };
    let plain = |label: &str| label.strip_prefix('_').unwrap_or(label).to_owned();
    match labels {
        [] => of_service(cluster, &service, &domain, None),
        [endpoint] => of_endpoints(cluster, &service, &domain, Some(endpoint), None),
        [port, protocol] => of_service(cluster, &service, &domain, Some((plain(port), plain(protocol)))),
        _ => Known::Unknown,
    }
}

fn pod(cluster: &impl Cluster, zone: &Zone, namespace: &str, name: &str) -> Known {
    let Some(address) = dashed_address(name) else { return Known::Unknown };
    let is_available = match zone.pods {
        PodNames::Off => false,
        PodNames::Unverified => true,
        PodNames::Verified => cluster.pods_at(address).iter().any(|pod| pod.namespace() == namespace),
    };
    if !is_available {
        return Known::Unknown;
    }
    Known::Places(vec![Place { address, port: None, name: zone.domain.clone() }])
}

/// The address in a label such as `10-1-2-3`.
pub fn dashed_address(label: &str) -> Option<IpAddr> {
    let dotted = label.matches('-').count() == 3 && !label.contains("--");
    label.replace('-', if dotted { "." } else { ":" }).parse().ok()
}

type PortAndProtocol = Option<(String, String)>;

fn of_service(cluster: &impl Cluster, service: &Object, domain: &Name, port: PortAndProtocol) -> Known {
    if service["spec"]["type"] == "ExternalName" {
        let target = service.text("/spec/externalName");
        let target = Name::from_ascii(target).ok().filter(|_| port.is_none() && target.parse::<IpAddr>().is_err());
        return target.map_or(Known::Unknown, |mut target| {
            target.set_fqdn(true);
            Known::Alias(target)
        });
    }
    if service["spec"]["clusterIP"] == "None" {
        return of_endpoints(cluster, service, domain, None, port);
    }
    let mut places = Vec::new();
    for served in service.items("/spec/ports").iter().filter(|served| is_port(served, port.as_ref())) {
        let listed = service.items("/spec/clusterIPs").iter().filter_map(|address| address.as_str());
        let mut addresses: Vec<&str> = listed.collect();
        if addresses.is_empty() {
            addresses.push(service.text("/spec/clusterIP"));
        }
        let number = served.int("/port").and_then(|port| u16::try_from(port).ok());
        let of = |address: IpAddr| Place { address, port: number, name: domain.clone() };
        places.extend(addresses.into_iter().filter_map(|address| address.parse().ok()).map(of));
    }
    known(places)
}

/// The endpoints that are ready, of one name if `endpoint` is given.
fn of_endpoints(
    cluster: &impl Cluster,
    service: &Object,
    domain: &Name,
    endpoint: Option<&str>,
    port: PortAndProtocol,
) -> Known {
    let mut places = Vec::new();
    let slices = match endpoint {
        Some(hostname) => cluster.slices_naming(service.namespace(), service.name(), hostname),
        None => cluster.slices(service.namespace(), service.name()),
    };
    for slice in slices {
        let mut ports: Vec<Option<u16>> = Vec::new();
        for served in slice.items("/ports").iter().filter(|served| is_port(served, port.as_ref())) {
            ports.push(served.int("/port").and_then(|port| u16::try_from(port).ok()));
        }
        if slice.items("/ports").is_empty() && port.is_none() {
            ports.push(None);
        }
        for (address, hostname) in slice.items("/endpoints").iter().flat_map(ready) {
            if endpoint.is_some_and(|endpoint| !endpoint.eq_ignore_ascii_case(&hostname)) {
                continue;
            }
            let Ok(name) = domain.prepend_label(hostname.as_str()) else { continue };
            places.extend(ports.iter().map(|port| Place { address, port: *port, name: name.clone() }));
        }
    }
    known(places)
}

fn known(places: Vec<Place>) -> Known {
    if places.is_empty() { Known::Unknown } else { Known::Places(places) }
}

fn is_port(served: &Object, wanted: Option<&(String, String)>) -> bool {
    let Some((name, protocol)) = wanted else { return true };
    let served_protocol = served["protocol"].as_str().unwrap_or("TCP");
    served.text("/name").eq_ignore_ascii_case(name) && served_protocol.eq_ignore_ascii_case(protocol)
}

/// An endpoint's addresses with the name that it has below its service, if it is ready.
fn ready(endpoint: &Object) -> Vec<(IpAddr, String)> {
    if endpoint["conditions"]["ready"] == false {
        return Vec::new();
    }
    let addresses = endpoint.items("/addresses").iter().filter_map(|address| address.as_str()?.parse().ok());
    addresses.map(|address: IpAddr| (address, hostname(endpoint, address))).collect()
}

fn hostname(endpoint: &Object, address: IpAddr) -> String {
    match endpoint.text("/hostname") {
        "" => {
            let dashed = address.to_string().replace(['.', ':'], "-");
            // No label ends with a dash.
            if dashed.ends_with('-') { dashed + "0" } else { dashed }
        }
        name => name.to_owned(),
    }
}

fn alias(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType, target: Name) -> Answer {
    let mut answers = vec![Record::from_rdata(name.clone(), zone.ttl, RData::CNAME(CNAME(target.clone())))];
    match kind {
        RecordType::CNAME => return Answer::found(answers),
        RecordType::A | RecordType::AAAA => {}
        _ => return Answer::found(Vec::new()),
    }
    let mut target = target;
    while answers.len() <= ALIASES && zone.domain.zone_of(&target) {
        let labels = labels_below(zone, &target);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match find(cluster, zone, &labels) {
            Known::Alias(next) => {
                answers.push(Record::from_rdata(target, zone.ttl, RData::CNAME(CNAME(next.clone()))));
                target = next;
            }
            Known::Places(places) => {
                let found = addresses(&target, kind, zone.ttl, places.iter().map(|place| place.address));
                let Answer::Found { answers: last, .. } = found else { return Answer::found(Vec::new()) };
                if last.is_empty() {
                    return Answer::found(Vec::new());
                }
                answers.extend(last);
                return Answer::found(answers);
            }
            Known::Unknown => return Answer::found(Vec::new()),
        }
    }
    if answers.len() > ALIASES { Answer::found(Vec::new()) } else { Answer::Elsewhere { answers, target } }
}

/// The address records of this type; none of another.
fn addresses(name: &Name, kind: RecordType, ttl: u32, addresses: impl Iterator<Item = IpAddr>) -> Answer {
    let mut seen = HashSet::new();
    let of_kind = |address: &IpAddr| match kind {
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        _ => false,
    };
    let addresses = addresses.filter(of_kind).filter(|address| seen.insert(*address));
    Answer::found(addresses.map(|address| at(name, ttl, address)).collect())
}

fn servers(name: &Name, ttl: u32, places: Vec<Place>) -> Answer {
    let share = u16::try_from(100 / places.len().max(1)).unwrap_or(0);
    let (mut answers, mut additionals): (Vec<Record>, Vec<Record>) = (Vec::new(), Vec::new());
    let (mut servers, mut addresses) = (HashSet::new(), HashSet::new());
    for place in &places {
        let Some(port) = place.port else { continue };
        if servers.insert((&place.name, port)) {
            answers.push(Record::from_rdata(
                name.clone(),
                ttl,
                RData::SRV(SRV::new(0, share, port, place.name.clone())),
            ));
        }
        if addresses.insert((&place.name, place.address)) {
            additionals.push(at(&place.name, ttl, place.address));
        }
    }
    Answer::Found { answers, additionals }
}

/// Names of addresses. Those that the cluster does not know may be others'.
fn reverse(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType) -> Answer {
    let arpa = name.iter().next_back().is_some_and(|label| label.eq_ignore_ascii_case(b"arpa"));
    if kind != RecordType::PTR || !arpa {
        return Answer::NotOurs;
    }
    let Some(address) = name.parse_arpa_name().ok().filter(|net| net.prefix_len() == net.max_prefix_len()) else {
        return Answer::NotOurs;
    };
    let address = address.addr();
    let below = |labels: &[&str]| {
        labels.iter().rev().try_fold(zone.domain.clone(), |name, label| name.prepend_label(*label)).ok()
    };
    let mut names: Vec<Name> = Vec::new();
    if let Some(service) = cluster.services_at(address).first() {
        names.extend(below(&[service.name(), service.namespace(), "svc"]));
    } else {
        for slice in cluster.slices_at(address) {
            let Some(service) = slice.label("kubernetes.io/service-name") else { continue };
            let endpoints = slice.items("/endpoints").iter().flat_map(ready);
            let of = endpoints.filter(|(of, _)| *of == address);
            names.extend(of.filter_map(|(_, hostname)| below(&[&hostname, service, slice.namespace(), "svc"])));
        }
    }
    if names.is_empty() {
        return Answer::NotOurs;
    }
    let record = |target| Record::from_rdata(name.clone(), zone.ttl, RData::PTR(PTR(target)));
    Answer::found(names.into_iter().map(record).collect())
}

fn at(name: &Name, ttl: u32, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    };
    Record::from_rdata(name.clone(), ttl, data)
}

fn server_name(zone: &Zone) -> Name {
    let name = zone.domain.prepend_label("dns").and_then(|name| name.prepend_label("ns"));
    name.unwrap_or_else(|_| zone.domain.clone())
}

/// The record that says for how long a missing name is missing.
pub fn authority(cluster: &impl Cluster, zone: &Zone) -> Record {
    let master = zone.domain.prepend_label("hostmaster").unwrap_or_else(|_| zone.domain.clone());
    let data = SOA::new(server_name(zone), master, cluster.serial(), 7200, 1800, 86400, zone.ttl);
    Record::from_rdata(zone.domain.clone(), zone.ttl, RData::SOA(data))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    struct Few {
        services: Vec<Arc<Object>>,
        slices: Vec<Arc<Object>>,
    }

    impl Cluster for Few {
        fn has_namespace(&self, name: &str) -> bool {
            name == "a"
        }
        fn service(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
            self.services.iter().find(|service| service.namespace() == namespace && service.name() == name).cloned()
        }
        fn slices(&self, _: &str, service: &str) -> Vec<Arc<Object>> {
            let of = |slice: &&Arc<Object>| slice.label("kubernetes.io/service-name") == Some(service);
            self.slices.iter().filter(of).cloned().collect()
        }
        fn services_at(&self, address: IpAddr) -> Vec<Arc<Object>> {
            let at = |service: &&Arc<Object>| service["spec"]["clusterIP"] == address.to_string();
            self.services.iter().filter(at).cloned().collect()
        }
        fn slices_at(&self, _: IpAddr) -> Vec<Arc<Object>> {
            self.slices.clone()
        }
        fn pods_at(&self, address: IpAddr) -> Vec<Arc<Object>> {
            let pod = json!({"metadata": {"namespace": "a"}});
            if address.to_string() == "10.1.0.1" { vec![Arc::new(pod)] } else { Vec::new() }
        }
        fn serial(&self) -> u32 {
            7
        }
    }

    fn few() -> Few {
        let service =
            |name: &str, spec: Value| Arc::new(json!({"metadata": {"namespace": "a", "name": name}, "spec": spec}));
        let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
        let slice = |service: &str, endpoints: Value| {
            Arc::new(json!({
                "metadata": {"namespace": "a", "labels": {"kubernetes.io/service-name": service}},
                "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
                "endpoints": endpoints,
            }))
        };
        Few {
            services: vec![
                service(
                    "web",
                    json!({"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1", "fd00::1"], "ports": ports}),
                ),
                service("db", json!({"clusterIP": "None", "clusterIPs": ["None"], "ports": ports})),
                service("empty", json!({"clusterIP": "None", "ports": ports})),
                service("out", json!({"type": "ExternalName", "externalName": "example.org"})),
                service("in", json!({"type": "ExternalName", "externalName": "web.a.svc.cluster.local"})),
                service("loop", json!({"type": "ExternalName", "externalName": "loop.a.svc.cluster.local"})),
            ],
            slices: vec![slice(
                "db",
                json!([
                    {"addresses": ["10.1.0.1"], "hostname": "db-0"},
                    {"addresses": ["10.1.0.2"], "conditions": {"ready": true}},
                    {"addresses": ["10.1.0.3"], "conditions": {"ready": false}},
                ]),
            )],
        }
    }

    fn zone() -> Zone {
        Zone {
            domain: Name::from_ascii("cluster.local.").unwrap(),
            ttl: 30,
            pods: PodNames::Unverified,
            addresses: vec!["10.96.0.10".parse().unwrap()],
        }
    }

    fn ask_in(zone: &Zone, name: &str, kind: RecordType) -> String {
        let text = |records: Vec<Record>| {
            let texts = records.iter().map(|record| format!("{} {}", record.record_type(), record.data));
            texts.collect::<Vec<_>>().join(", ")
        };
        match answer(&few(), zone, &Name::from_ascii(name).unwrap(), kind) {
            Answer::Found { answers, additionals } if additionals.is_empty() => text(answers),
            Answer::Found { answers, additionals } => format!("{} + {}", text(answers), text(additionals)),
            Answer::Unknown => "unknown".into(),
            Answer::Elsewhere { answers, target } => format!("{} -> {target}", text(answers)),
            Answer::NotOurs => "not ours".into(),
        }
    }

    fn ask(name: &str, kind: RecordType) -> String {
        ask_in(&zone(), name, kind)
    }

    #[test]
    fn services_and_endpoints_have_names() {
        use RecordType::{A, AAAA, CNAME, MX, SRV, TXT};
        let cases = [
            ("web.a.svc.cluster.local.", A, "A 10.96.0.1"),
            ("WEB.a.SVC.Cluster.Local.", AAAA, "AAAA fd00::1"),
            ("web.a.svc.cluster.local.", MX, ""),
            ("db.a.svc.cluster.local.", A, "A 10.1.0.1, A 10.1.0.2"),
            ("db.a.svc.cluster.local.", AAAA, ""),
            ("empty.a.svc.cluster.local.", A, "unknown"),
            ("db-0.db.a.svc.cluster.local.", A, "A 10.1.0.1"),
            ("10-1-0-2.db.a.svc.cluster.local.", A, "A 10.1.0.2"),
            ("10-1-0-3.db.a.svc.cluster.local.", A, "unknown"),
            (
                "_http._tcp.web.a.svc.cluster.local.",
                SRV,
                "SRV 0 50 80 web.a.svc.cluster.local. + A 10.96.0.1, AAAA fd00::1",
            ),
            ("_http._udp.web.a.svc.cluster.local.", SRV, "unknown"),
            (
                "_http._tcp.db.a.svc.cluster.local.",
                SRV,
                "SRV 0 50 8080 db-0.db.a.svc.cluster.local., SRV 0 50 8080 10-1-0-2.db.a.svc.cluster.local. + A 10.1.0.1, A 10.1.0.2",
            ),
            ("out.a.svc.cluster.local.", A, "CNAME example.org. -> example.org."),
            ("out.a.svc.cluster.local.", CNAME, "CNAME example.org."),
            ("in.a.svc.cluster.local.", A, "CNAME web.a.svc.cluster.local., A 10.96.0.1"),
            ("loop.a.svc.cluster.local.", A, ""),
            ("dns-version.cluster.local.", TXT, "TXT 1.1.0"),
            ("example.org.", A, "not ours"),
        ];
        for (name, kind, expected) in cases {
            assert_eq!(ask(name, kind), expected, "{name} {kind}");
        }
    }

    #[test]
    fn names_between_are_there_and_wrong_ones_are_not() {
        use RecordType::A;
        for there in ["cluster.local.", "svc.cluster.local.", "a.svc.cluster.local.", "a.pod.cluster.local."] {
            assert_eq!(ask(there, A), "", "{there}");
        }
        for name in
            ["b.svc.cluster.local.", "x.a.svc.cluster.local.", "x.cluster.local.", "a.b.c.web.a.svc.cluster.local."]
        {
            assert_eq!(ask(name, A), "unknown", "{name}");
        }
        assert_eq!(ask("example.org.a.svc.cluster.local.", A), "unknown", "a search list's try");
    }

    #[test]
    fn pods_have_names_by_address() {
        use RecordType::A;
        assert_eq!(ask("10-1-0-9.a.pod.cluster.local.", A), "A 10.1.0.9");
        assert_eq!(ask("web.a.pod.cluster.local.", A), "unknown");
        assert_eq!(ask("fd00--5.a.pod.cluster.local.", RecordType::AAAA), "AAAA fd00::5");
        let verified = Zone { pods: PodNames::Verified, ..zone() };
        assert_eq!(ask_in(&verified, "10-1-0-9.a.pod.cluster.local.", A), "unknown");
        assert_eq!(ask_in(&verified, "10-1-0-1.a.pod.cluster.local.", A), "A 10.1.0.1");
    }

    #[test]
    fn addresses_have_names() {
        let ask = |name| ask(name, RecordType::PTR);
        assert_eq!(ask("1.0.96.10.in-addr.arpa."), "PTR web.a.svc.cluster.local.");
        assert_eq!(ask("1.0.1.10.in-addr.arpa."), "PTR db-0.db.a.svc.cluster.local.");
        assert_eq!(ask("9.9.9.9.in-addr.arpa."), "not ours");
    }
}
