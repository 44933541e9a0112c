//! Answers the common query straight from its bytes: one for the addresses of a name in the cluster's zone.
//!
//! Decoding it to a `Message` and encoding another costs more than the kernel's work for both datagrams. Anything else,
//! including every malformed query, is left to `server`. Both take their answers from [`resolve`].

use std::net::IpAddr;

use rand::seq::SliceRandom;

use super::{
    answer::SOA_TIMERS,
    cluster::Cluster,
    lookup::{LARGE_ANSWER, Resolved, headless_size, resolve},
    server::{MAX_EDNS_SIZE, MAX_UDP_SIZE},
    zone::Zone,
};

const HEADER: usize = 12;
const MAX_NAME: usize = 255;
const MAX_LABEL: usize = 63;
/// Names with more labels are rare, also at the end of a search list.
const MAX_LABELS: usize = 16;
const A: u16 = 1;
const SOA: u16 = 6;
const AAAA: u16 = 28;
const OPT: u8 = 41;
// The flags of the header's third and fourth byte, and of EDNS.
const RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const RECURSION_DESIRED: u8 = 0x01;
const RECURSION_AVAILABLE: u8 = 0x80;
const CHECKING_DISABLED: u8 = 0x10;
const NXDOMAIN: u8 = 3;
const DNSSEC_OK: u8 = 0x80;

/// Writes the response to a UDP query into `response`. Returns `None` if the query is not of the common kind.
pub fn respond(cluster: &impl Cluster, zone: &Zone, query: &[u8], response: &mut Vec<u8>) -> Option<()> {
    let (&[id_high, id_low, third, fourth, 0, 1, 0, 0, 0, 0, 0, additionals], rest) =
        query.split_first_chunk::<HEADER>()?
    else {
        return None;
    };
    let (name, rest) = rest.split_at(rest.iter().take(MAX_NAME).position(|byte| *byte == 0)?);
    let (&[0, kind_high, kind_low, 0, 1], rest) = rest.split_first_chunk::<5>()? else { return None };
    let kind = u16::from_be_bytes([kind_high, kind_low]);
    let (limit, edns_flags) = match (additionals, rest) {
        (0, []) => (MAX_UDP_SIZE, None),
        (1, &[0, 0, OPT, high, low, 0, 0, flags, _, 0, 0]) => {
            (u16::from_be_bytes([high, low]).clamp(MAX_UDP_SIZE, MAX_EDNS_SIZE), Some(flags & DNSSEC_OK))
        }
        _ => return None,
    };
    if third & (RESPONSE | OPCODE) != 0 || !matches!(kind, A | AAAA) || !cluster.has_synced() {
        return None;
    }

    let mut lowercase = [0; MAX_NAME];
    let mut labels = [""; MAX_LABELS];
    let lowercase = &mut lowercase[..name.len()];
    lowercase.copy_from_slice(name);
    lowercase.make_ascii_lowercase();
    let labels = relative_labels(lowercase, zone, &mut labels)?;
    if labels == ["ns", "dns"] || headless_size(cluster, labels) > LARGE_ANSWER {
        return None;
    }
    let (code, backends) = match resolve(cluster, zone, labels) {
        Resolved::Backends(backends) => (0, backends),
        Resolved::NxDomain => (NXDOMAIN, Vec::new()),
        Resolved::Cname(_) => return None,
    };
    let mut addresses: Vec<IpAddr> =
        backends.iter().map(|it| it.address).filter(|it| it.is_ipv4() == (kind == A)).collect();
    if addresses.len() > 1 {
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shuffle(&mut rand::rng());
    }

    response.clear();
    response.extend([id_high, id_low, RESPONSE | AUTHORITATIVE | third & RECURSION_DESIRED]);
    response.extend([RECURSION_AVAILABLE | fourth & CHECKING_DISABLED | code, 0, 1]);
    response.extend(u16::try_from(addresses.len()).ok()?.to_be_bytes());
    response.extend([0, addresses.is_empty().into(), 0, additionals]);
    response.extend(&query[HEADER..query.len() - rest.len()]);
    for address in &addresses {
        push_record(response, HEADER, kind, zone.ttl, |data| match address {
            IpAddr::V4(address) => data.extend(address.octets()),
            IpAddr::V6(address) => data.extend(address.octets()),
        });
    }
    if addresses.is_empty() {
        let domain = HEADER + labels.iter().map(|label| 1 + label.len()).sum::<usize>();
        push_record(response, domain, SOA, zone.ttl, |data| {
            for labels in [&b"\x02ns\x03dns"[..], b"\x0ahostmaster"] {
                data.extend(labels);
                data.extend(pointer(domain));
            }
            data.extend(cluster.serial().to_be_bytes());
            data.extend(SOA_TIMERS.iter().flat_map(|seconds| seconds.to_be_bytes()));
            data.extend(zone.ttl.to_be_bytes());
        });
    }
    if let Some(flags) = edns_flags {
        let [high, low] = MAX_EDNS_SIZE.to_be_bytes();
        response.extend([0, 0, OPT, high, low, 0, 0, flags, 0, 0, 0]);
    }
    (response.len() <= limit.into()).then_some(())
}

/// Returns the labels to the left of the zone's domain, if the name is in the zone and has only usual characters.
fn relative_labels<'a, 'b>(name: &'a [u8], zone: &Zone, labels: &'b mut [&'a str]) -> Option<&'b [&'a str]> {
    // The lengths of labels are ASCII too, but the first byte of a compression pointer is not.
    let mut rest = std::str::from_utf8(name).ok()?;
    let mut count = 0;
    while let Some(length) = rest.bytes().next().map(usize::from) {
        let label = rest.get(1..=length).filter(|_| length <= MAX_LABEL)?;
        if !label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')) {
            return None;
        }
        *labels.get_mut(count)? = label;
        (rest, count) = (&rest[1 + length..], count + 1);
    }
    let (relative, domain) = labels[..count].split_at(count.checked_sub(zone.domain.iter().len())?);
    zone.domain.iter().eq(domain.iter().map(|label| label.as_bytes())).then_some(relative)
}

/// Refers to a name that begins at this offset of the message.
fn pointer(offset: usize) -> [u8; 2] {
    (0xc000 | offset as u16).to_be_bytes()
}

fn push_record(response: &mut Vec<u8>, name: usize, kind: u16, ttl: u32, push_data: impl FnOnce(&mut Vec<u8>)) {
    response.extend(pointer(name));
    response.extend(kind.to_be_bytes());
    // The class is IN.
    response.extend([0, 1]);
    response.extend(ttl.to_be_bytes());
    response.extend([0, 0]);
    let start = response.len();
    push_data(response);
    let length = (response.len() - start) as u16;
    response[start - 2..start].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Edns, Message, Query},
        rr::{Name, RecordType},
    };
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::dns::{
        Resolvers,
        answer::tests::{fake_cluster, zone},
        forward::Forwarder,
        server::{Progress, Server},
    };

    #[test]
    fn a_response_equals_that_of_the_general_path_also_for_damaged_queries() {
        let cluster = fake_cluster();
        let zone = zone();
        let server =
            Server::new(zone.clone(), fake_cluster(), Forwarder::new(Resolvers::These(Vec::new()), Vec::new()));
        let is_answered = |query: &[u8]| {
            let mut response = Vec::new();
            if respond(&cluster, &zone, query, &mut response).is_none() {
                return false;
            }
            let Progress::Response(expected) = server.begin(query, false) else { panic!("{query:?}") };
            let [response, expected] = [response, expected].map(|bytes| {
                let mut message = Message::from_vec(&bytes).unwrap();
                message.answers.sort();
                let records = message.answers.iter().chain(&message.authorities);
                (records.map(|record| record.ttl).collect::<Vec<_>>(), message)
            });
            assert_eq!(response, expected, "{query:?}");
            true
        };
        let common = ["web.a.svc", "WEB.a.Svc", "db.a.svc", "db-0.db.a.svc", "empty.a.svc", "a.svc", "10-1-0-9.a.pod"];
        let misses = ["web.b.svc", "example.org.a.svc", "example.org", "_http._tcp.web.a.svc", "dns-version"];
        let others = ["out.a.svc", "in.a.svc", "ns.dns"];
        let mut random = StdRng::seed_from_u64(0);
        for name in common.iter().chain(&misses).chain(&others) {
            for (kind, size) in [(RecordType::A, None), (RecordType::AAAA, None), (RecordType::A, Some(1232))] {
                let mut query = Message::query();
                query.add_query(Query::query(Name::from_ascii(format!("{name}.cluster.local.")).unwrap(), kind));
                query.edns = size.map(|size| Edns::new().set_max_payload(size).clone());
                let query = query.to_vec().unwrap();
                assert_eq!(is_answered(&query), !others.contains(name), "{name}");
                for at in 0..query.len() {
                    assert!(!is_answered(&query[..at]));
                    for bits in [1 << random.random_range(0..8), 0x80, random.random()] {
                        let mut damaged = query.clone();
                        damaged[at] ^= bits;
                        is_answered(&damaged);
                    }
                }
            }
        }
    }
}
