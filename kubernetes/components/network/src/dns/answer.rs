//! Builds the records of the cluster's zone: Kubernetes' DNS specification 1.1.0, as CoreDNS implements it.

use std::{collections::HashSet, net::IpAddr};

use api_types::ApiObject;
use hickory_proto::rr::{
    Name, RData, Record, RecordType,
    rdata::{CNAME, NS, PTR, SOA, SRV, TXT},
};

use super::{
    cluster::Cluster,
    lookup::{Backend, MAX_CNAME_CHAIN, Resolved, endpoint_label, ready_addresses, resolve},
    zone::Zone,
};
use crate::objects;

const VERSION: &str = "1.1.0";
const VERSION_TTL: u32 = 28800;
/// The refresh, retry and expiry times of the SOA record, in seconds.
pub const SOA_TIMERS: [i32; 3] = [7200, 1800, 86400];

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The name exists, possibly without a record of the requested type.
    Found { answers: Vec<Record>, additionals: Vec<Record> },
    /// The name does not exist.
    NxDomain,
    /// The CNAME chain ends at a name in another zone.
    ExternalCname { answers: Vec<Record>, target: Name },
    /// The query is for the upstream resolvers.
    OutOfZone,
}

impl Answer {
    fn found(answers: Vec<Record>) -> Self {
        Self::Found { answers, additionals: Vec::new() }
    }
}

pub fn answer(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType) -> Answer {
    if !zone.domain.zone_of(name) {
        return reverse(cluster, zone, name, kind);
    }
    let labels = zone.relative_labels(name);
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let record = |ttl, data| Record::from_rdata(name.clone(), ttl, data);

    match (&labels[..], kind) {
        ([], RecordType::SOA) => return Answer::found(vec![soa_record(cluster, zone)]),
        ([], RecordType::NS) => {
            let server = server_name(zone);
            let additionals =
                zone.addresses.iter().map(|address| address_record(&server, zone.ttl, *address)).collect();
            let answers = vec![record(zone.ttl, RData::NS(NS(server)))];
            return Answer::Found { answers, additionals };
        }
        (["ns", "dns"], _) => return address_records(name, kind, zone.ttl, zone.addresses.iter().copied()),
        (["dns-version"], RecordType::TXT) => {
            return Answer::found(vec![record(VERSION_TTL, RData::TXT(TXT::new(vec![VERSION.into()])))]);
        }
        _ => {}
    }

    match resolve(cluster, zone, &labels) {
        Resolved::NxDomain => Answer::NxDomain,
        Resolved::Cname(target) => follow_cname(cluster, zone, name, kind, target),
        Resolved::Backends(backends) => backend_records(name, kind, zone, &labels, &backends),
    }
}

fn backend_records(name: &Name, kind: RecordType, zone: &Zone, labels: &[&str], backends: &[Backend]) -> Answer {
    if kind == RecordType::SRV {
        return srv_records(name, zone, labels, backends);
    }
    address_records(name, kind, zone.ttl, backends.iter().map(|backend| backend.address))
}

/// An alias stands for its target in queries of every type (RFC 1034, 3.6.2).
fn follow_cname(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType, target: Name) -> Answer {
    let mut answers = vec![Record::from_rdata(name.clone(), zone.ttl, RData::CNAME(CNAME(target.clone())))];
    if kind == RecordType::CNAME {
        return Answer::found(answers);
    }
    let mut target = target;
    while answers.len() <= MAX_CNAME_CHAIN && zone.domain.zone_of(&target) {
        let labels = zone.relative_labels(&target);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match resolve(cluster, zone, &labels) {
            Resolved::Cname(next) => {
                answers.push(Record::from_rdata(target, zone.ttl, RData::CNAME(CNAME(next.clone()))));
                target = next;
            }
            Resolved::Backends(backends) => {
                let found = backend_records(&target, kind, zone, &labels, &backends);
                let Answer::Found { answers: last, additionals } = found else { return Answer::found(Vec::new()) };
                if last.is_empty() {
                    return Answer::found(Vec::new());
                }
                answers.extend(last);
                return Answer::Found { answers, additionals };
            }
            Resolved::NxDomain => return Answer::found(Vec::new()),
        }
    }
    if answers.len() > MAX_CNAME_CHAIN { Answer::found(Vec::new()) } else { Answer::ExternalCname { answers, target } }
}

/// Completes records from a template. If the last is a CNAME, those of its target follow.
pub fn complete_template(cluster: &impl Cluster, zone: &Zone, mut answers: Vec<Record>, kind: RecordType) -> Answer {
    let target = match answers.last().map(|record| &record.data) {
        Some(RData::CNAME(CNAME(target))) if kind != RecordType::CNAME => target.clone(),
        _ => return Answer::found(answers),
    };
    match answer(cluster, zone, &target, kind) {
        Answer::Found { answers: more, additionals } => {
            answers.extend(more);
            Answer::Found { answers, additionals }
        }
        Answer::ExternalCname { answers: more, target } => {
            answers.extend(more);
            Answer::ExternalCname { answers, target }
        }
        Answer::NxDomain => Answer::found(answers),
        Answer::OutOfZone => Answer::ExternalCname { answers, target },
    }
}

/// Returns the A or AAAA records for these addresses. The answer to any other type is empty.
fn address_records(name: &Name, kind: RecordType, ttl: u32, addresses: impl Iterator<Item = IpAddr>) -> Answer {
    let mut seen = HashSet::new();
    let has_type = |address: &IpAddr| match kind {
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        _ => false,
    };
    let addresses = addresses.filter(has_type).filter(|address| seen.insert(*address));
    Answer::found(addresses.map(|address| address_record(name, ttl, address)).collect())
}

fn srv_records(name: &Name, zone: &Zone, labels: &[&str], backends: &[Backend]) -> Answer {
    let Some(service) = labels.last_chunk::<3>().and_then(|labels| below(zone, labels)) else {
        return Answer::found(Vec::new());
    };
    let weight = u16::try_from(100 / backends.len().max(1)).unwrap_or(0);
    let mut answers: Vec<Record> = Vec::new();
    let mut additionals: Vec<Record> = Vec::new();
    let mut servers = HashSet::new();
    let mut addresses = HashSet::new();
    for Backend { address, port, hostname } in backends {
        let label = hostname.as_ref().map(|hostname| endpoint_label(hostname, *address));
        let target =
            label.as_ref().map_or_else(|| Ok(service.clone()), |label| service.prepend_label(label.as_bytes()));
        let (Some(port), Ok(target)) = (*port, target) else { continue };
        if addresses.insert((label.clone(), address)) {
            additionals.push(address_record(&target, zone.ttl, *address));
        }
        if servers.insert((label, port)) {
            answers.push(Record::from_rdata(name.clone(), zone.ttl, RData::SRV(SRV::new(0, weight, port, target))));
        }
    }
    Answer::Found { answers, additionals }
}

/// Returns the name with these labels in front of the zone's domain, unless it would be too long.
fn below(zone: &Zone, labels: &[&str]) -> Option<Name> {
    labels.iter().rev().try_fold(zone.domain.clone(), |name, label| name.prepend_label(label.as_bytes())).ok()
}

/// Answers a PTR query. An address that the cluster does not know is left to the upstream resolvers.
fn reverse(cluster: &impl Cluster, zone: &Zone, name: &Name, kind: RecordType) -> Answer {
    let arpa = name.iter().next_back().is_some_and(|label| label.eq_ignore_ascii_case(b"arpa"));
    if kind != RecordType::PTR || !arpa {
        return Answer::OutOfZone;
    }
    let Some(address) = name.parse_arpa_name().ok().filter(|net| net.prefix_len() == net.max_prefix_len()) else {
        return Answer::OutOfZone;
    };
    let address = address.addr();
    let mut names: Vec<Name> = Vec::new();
    if let Some(service) = cluster.services_at(address).first() {
        names.extend(below(zone, &[service.name(), service.namespace(), "svc"]));
    } else {
        for slice in cluster.slices_at(address) {
            let Some(service) = objects::service_name(&slice) else { continue };
            let endpoints = slice.endpoints.iter().flat_map(ready_addresses);
            let matching = endpoints.filter(|(candidate, _)| *candidate == address);
            names.extend(matching.filter_map(|(_, hostname)| {
                below(zone, &[&endpoint_label(&hostname, address), service, slice.namespace(), "svc"])
            }));
        }
    }
    if names.is_empty() {
        return Answer::OutOfZone;
    }
    let record = |target| Record::from_rdata(name.clone(), zone.ttl, RData::PTR(PTR(target)));
    Answer::found(names.into_iter().map(record).collect())
}

pub fn address_record(name: &Name, ttl: u32, address: IpAddr) -> Record {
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

/// Returns the zone's SOA record, which gives negative responses their TTL.
pub fn soa_record(cluster: &impl Cluster, zone: &Zone) -> Record {
    let master = zone.domain.prepend_label("hostmaster").unwrap_or_else(|_| zone.domain.clone());
    let [refresh, retry, expire] = SOA_TIMERS;
    let data = SOA::new(server_name(zone), master, cluster.serial(), refresh, retry, expire, zone.ttl);
    Record::from_rdata(zone.domain.clone(), zone.ttl, RData::SOA(data))
}

#[cfg(test)]
pub mod tests {
    use std::sync::Arc;

    use api_types::{
        core::{Pod, Service},
        discovery::EndpointSlice,
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::{dns::PodNames, objects::fixture};

    pub struct FakeCluster {
        services: Vec<Arc<Service>>,
        slices: Vec<Arc<EndpointSlice>>,
    }

    impl Cluster for FakeCluster {
        fn has_synced(&self) -> bool {
            true
        }

        fn has_namespace(&self, name: &str) -> bool {
            name == "a"
        }
        fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
            self.services.iter().find(|service| service.namespace() == namespace && service.name() == name).cloned()
        }
        fn slices(&self, _: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
            let of = |slice: &&Arc<EndpointSlice>| slice.label("kubernetes.io/service-name") == Some(service);
            self.slices.iter().filter(of).cloned().collect()
        }
        fn services_at(&self, address: IpAddr) -> Vec<Arc<Service>> {
            let at = |service: &&Arc<Service>| service.spec.cluster_ip.addr() == Some(address);
            self.services.iter().filter(at).cloned().collect()
        }
        fn slices_at(&self, _: IpAddr) -> Vec<Arc<EndpointSlice>> {
            self.slices.clone()
        }
        fn pods_at(&self, address: IpAddr) -> Vec<Arc<Pod>> {
            let pod = json!({"metadata": {"namespace": "a"}});
            if address.to_string() == "10.1.0.1" { vec![fixture(pod)] } else { Vec::new() }
        }
        fn serial(&self) -> u32 {
            7
        }
    }

    pub fn fake_cluster() -> FakeCluster {
        let service =
            |name: &str, spec: Value| fixture(json!({"metadata": {"namespace": "a", "name": name}, "spec": spec}));
        let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
        let slice = |service: &str, endpoints: Value| {
            fixture(json!({
                "metadata": {"namespace": "a", "labels": {"kubernetes.io/service-name": service}},
                "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
                "endpoints": endpoints,
            }))
        };
        FakeCluster {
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

    pub fn zone() -> Zone {
        Zone {
            domain: Name::from_ascii("cluster.local.").unwrap(),
            ttl: 30,
            pods: PodNames::Unverified,
            addresses: vec!["10.96.0.10".parse().unwrap()],
        }
    }

    fn query_in(zone: &Zone, name: &str, kind: RecordType) -> String {
        let text = |records: Vec<Record>| {
            let texts = records.iter().map(|record| format!("{} {}", record.record_type(), record.data));
            texts.collect::<Vec<_>>().join(", ")
        };
        match answer(&fake_cluster(), zone, &Name::from_ascii(name).unwrap(), kind) {
            Answer::Found { answers, additionals } if additionals.is_empty() => text(answers),
            Answer::Found { answers, additionals } => format!("{} + {}", text(answers), text(additionals)),
            Answer::NxDomain => "unknown".into(),
            Answer::ExternalCname { answers, target } => format!("{} -> {target}", text(answers)),
            Answer::OutOfZone => "not ours".into(),
        }
    }

    fn query(name: &str, kind: RecordType) -> String {
        query_in(&zone(), name, kind)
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
                "SRV 0 50 8080 db-0.db.a.svc.cluster.local., \
                 SRV 0 50 8080 10-1-0-2.db.a.svc.cluster.local. + A 10.1.0.1, A 10.1.0.2",
            ),
            ("out.a.svc.cluster.local.", A, "CNAME example.org. -> example.org."),
            ("out.a.svc.cluster.local.", CNAME, "CNAME example.org."),
            ("in.a.svc.cluster.local.", A, "CNAME web.a.svc.cluster.local., A 10.96.0.1"),
            ("out.a.svc.cluster.local.", TXT, "CNAME example.org. -> example.org."),
            ("out.a.svc.cluster.local.", SRV, "CNAME example.org. -> example.org."),
            (
                "in.a.svc.cluster.local.",
                SRV,
                "CNAME web.a.svc.cluster.local., SRV 0 50 80 web.a.svc.cluster.local. + A 10.96.0.1, AAAA fd00::1",
            ),
            ("in.a.svc.cluster.local.", TXT, ""),
            ("loop.a.svc.cluster.local.", A, ""),
            ("dns-version.cluster.local.", TXT, "TXT 1.1.0"),
            ("example.org.", A, "not ours"),
        ];
        for (name, kind, expected) in cases {
            assert_eq!(query(name, kind), expected, "{name} {kind}");
        }
    }

    #[test]
    fn empty_non_terminals_exist_and_other_names_do_not() {
        use RecordType::A;
        for existing in ["cluster.local.", "svc.cluster.local.", "a.svc.cluster.local.", "a.pod.cluster.local."] {
            assert_eq!(query(existing, A), "", "{existing}");
        }
        for name in
            ["b.svc.cluster.local.", "x.a.svc.cluster.local.", "x.cluster.local.", "a.b.c.web.a.svc.cluster.local."]
        {
            assert_eq!(query(name, A), "unknown", "{name}");
        }
        assert_eq!(query("example.org.a.svc.cluster.local.", A), "unknown", "a name from a search list");
    }

    #[test]
    fn pods_have_names_by_address() {
        use RecordType::A;
        assert_eq!(query("10-1-0-9.a.pod.cluster.local.", A), "A 10.1.0.9");
        assert_eq!(query("web.a.pod.cluster.local.", A), "unknown");
        assert_eq!(query("fd00--5.a.pod.cluster.local.", RecordType::AAAA), "AAAA fd00::5");
        let verified = Zone { pods: PodNames::Verified, ..zone() };
        assert_eq!(query_in(&verified, "10-1-0-9.a.pod.cluster.local.", A), "unknown");
        assert_eq!(query_in(&verified, "10-1-0-1.a.pod.cluster.local.", A), "A 10.1.0.1");
    }

    #[test]
    fn addresses_have_names() {
        let query = |name| query(name, RecordType::PTR);
        assert_eq!(query("1.0.96.10.in-addr.arpa."), "PTR web.a.svc.cluster.local.");
        assert_eq!(query("1.0.1.10.in-addr.arpa."), "PTR db-0.db.a.svc.cluster.local.");
        assert_eq!(query("9.9.9.9.in-addr.arpa."), "not ours");
    }
}
