//! What an administrator adds to cluster DNS: stub domains, host entries and other upstream resolvers.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
};

use api_types::core::ConfigMap;
use hickory_proto::{
    op::Query,
    rr::{Name, RData, Record, RecordType, rdata::PTR},
};

use super::zone::Zone;
use crate::settings;

/// The name of the ConfigMap in `kube-system`.
pub const CONFIG_MAP: &str = "rudder-dns";
const HOSTS: &str = "hosts";
const STUB_DOMAINS: &str = "stub-domains";
const UPSTREAMS: &str = "upstreams";

#[derive(Debug, Default)]
pub struct Custom {
    pub hosts: Hosts,
    /// A domain whose servers are all invalid has none, so that its names fail instead of going to other resolvers.
    /// `None` stands for the node's resolvers.
    pub stub_domains: HashMap<Name, Option<Vec<SocketAddr>>>,
    /// If there are none, the node's resolvers are used.
    pub upstreams: Vec<SocketAddr>,
    pub errors: Vec<String>,
}

/// The records of the host entries, by name.
#[derive(Debug, Default)]
pub struct Hosts(HashMap<Name, Vec<Record>>);

impl Custom {
    pub fn parse(map: &ConfigMap, zone: &Zone) -> Self {
        let mut custom = Self::default();
        custom.errors = settings::read(map, &[HOSTS, STUB_DOMAINS, UPSTREAMS], |key, words| match (key, words) {
            (HOSTS, [address, names @ ..]) if !names.is_empty() => custom.hosts.add(address, names, zone),
            (HOSTS, _) => Err("expected an IP address and its names".into()),
            (STUB_DOMAINS, [domain, servers @ ..]) => add_servers(
                custom.stub_domains.entry(name(domain, zone)?).or_default().get_or_insert_default(),
                servers,
                zone,
            ),
            _ => add_servers(&mut custom.upstreams, words, zone),
        });
        custom
    }
}

/// Adds those that are valid, and returns the first error.
pub fn add_servers(servers: &mut Vec<SocketAddr>, words: &[&str], zone: &Zone) -> Result<(), String> {
    let mut result = if words.is_empty() { Err("expected a domain and its servers".into()) } else { Ok(()) };
    for word in words {
        match server(word, zone) {
            Ok(server) if servers.contains(&server) => {}
            Ok(server) => servers.push(server),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result
}

fn server(word: &str, zone: &Zone) -> Result<SocketAddr, String> {
    let server = word.parse().or_else(|_| word.parse().map(|address| SocketAddr::new(address, 53)));
    let server = server.map_err(|_| "a server is an IP address, ADDRESS:PORT or [ADDRESS]:PORT")?;
    let address = server.ip().to_canonical();
    if zone.addresses.contains(&address) {
        Err(format!("{address} is cluster DNS itself"))
    } else if address.is_unspecified() || address.is_multicast() || server.port() == 0 {
        Err(format!("no server can be at {server}"))
    } else {
        Ok(server)
    }
}

fn name(word: &str, zone: &Zone) -> Result<Name, String> {
    zone.outside(plain_name(word)?)
}

/// Returns the absolute name in lower case.
pub fn plain_name(word: &str) -> Result<Name, String> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name =
        Name::from_ascii(word).ok().filter(|name| is_plain && !name.is_root() && word.parse::<IpAddr>().is_err());
    let mut name = name.ok_or("a name has labels of up to 63 letters, digits, - and _, with dots between them")?;
    name.set_fqdn(true);
    Ok(name.to_lowercase())
}

impl Hosts {
    /// Adds a line of a hosts file. The first name of an address is the one that reverse lookups find.
    pub fn add(&mut self, address: &str, names: &[&str], zone: &Zone) -> Result<(), String> {
        let address: IpAddr = address.parse().map_err(|_| "the line must start with an IP address")?;
        let names = names.iter().map(|word| name(word, zone)).collect::<Result<Vec<_>, _>>()?;
        for name in names {
            let pointer = || vec![Record::from_rdata(address.into(), zone.ttl, RData::PTR(PTR(name.clone())))];
            self.0.entry(address.into()).or_insert_with(pointer);
            let record = super::answer::address_record(&name, zone.ttl, address);
            let records = self.0.entry(name).or_default();
            if !records.contains(&record) {
                records.push(record);
            }
        }
        Ok(())
    }

    /// The records for an address or reverse query about a name that has an entry. A name with addresses of only one
    /// family has none of the other, whatever the upstream resolvers say.
    pub fn answer(&self, query: &Query) -> Option<Vec<Record>> {
        let kind = query.query_type();
        let records = self.0.get(query.name())?;
        let of_kind = records.iter().filter(|record| record.record_type() == kind);
        let as_asked = |record: &Record| Record::from_rdata(query.name().clone(), record.ttl, record.data.clone());
        matches!(kind, RecordType::A | RecordType::AAAA | RecordType::PTR).then(|| of_kind.map(as_asked).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::Options;

    fn parse(key: &str, text: &str) -> Custom {
        let map = ConfigMap { data: [(key, text)].into(), ..ConfigMap::default() };
        Custom::parse(&map, &Options::new("10.96.0.10".parse().unwrap()).zone().unwrap())
    }

    fn assert_errors(custom: &Custom, causes: &[&str]) {
        let errors = &custom.errors;
        assert!(errors.len() == causes.len() && errors.iter().zip(causes).all(|(e, c)| e.contains(c)), "{errors:#?}");
    }

    #[test]
    fn host_entries_answer_address_and_reverse_queries() {
        let text = "10.0.0.5 NAS.example nas\n10.0.0.6 nas.example.\nfd00::5 six.example\n10.0.0.5 nas.example\n\
                    nas 10.0.0.7\n10.0.0.7\n10.0.0.7 *.example\n10.0.0.7 a..b\n10.0.0.7 web.default.svc.cluster.local";
        let custom = parse(HOSTS, text);
        assert_errors(&custom, &["start with an IP", "and its names", "labels of", "labels of", "cluster's domain"]);
        let answer = |name, kind| {
            let records = custom.hosts.answer(&Query::query(Name::from_ascii(name).unwrap(), kind))?;
            Some(records.iter().map(|record| record.data.to_string()).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(answer("nas.EXAMPLE.", RecordType::A).unwrap(), "10.0.0.5 10.0.0.6");
        assert_eq!(answer("six.example.", RecordType::AAAA).unwrap(), "fd00::5");
        assert_eq!(answer("nas.", RecordType::AAAA).unwrap(), "");
        assert_eq!(answer("5.0.0.10.in-addr.arpa.", RecordType::PTR).unwrap(), "nas.example.");
        assert_eq!([answer("nas.example.", RecordType::MX), answer("www.nas.example.", RecordType::A)], [None, None]);
    }

    #[test]
    fn an_invalid_server_is_left_out_and_its_domain_stays() {
        let text = "a.example 10.0.0.1 ns.example [fd00::1]:5353\nb.example 10.96.0.10\nc.example\n. 10.0.0.1\n\
                    svc.cluster.local 10.0.0.1\nd.example 10.0.0.1:0\n10.0.0.1 a.example";
        let custom = parse(STUB_DOMAINS, text);
        let causes =
            ["a server is", "DNS itself", "its servers", "a name has", "cluster's domain", "no server", "a name"];
        assert_errors(&custom, &causes);
        let servers =
            |domain| format!("{:?}", custom.stub_domains[&Name::from_ascii(domain).unwrap()].as_ref().unwrap());
        assert_eq!([servers("a.example."), servers("b.example.")], ["[10.0.0.1:53, [fd00::1]:5353]", "[]"]);
    }
}
