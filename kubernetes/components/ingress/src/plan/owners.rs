//! The namespace that each host on ports 80 and 443 belongs to.
//!
//! A free host goes to the oldest Ingress or Gateway that names it. The result is recorded and holds for as long as the
//! namespace names the host, since otherwise an older object could take a host by an edit.
//!
//! Without isolation, the Ingresses of all namespaces have an owner's rights. The record then still decides between
//! Gateways, names automatic certificates, and is ready for when isolation is turned on.

use std::collections::{BTreeMap, HashMap, HashSet};

use api_client::Key;
use api_types::{ApiObject as _, Str, Time, networking::Ingress};

use super::acme::PRIVATE_DOMAINS;
use crate::config::{ANY_HOST, wildcard_of};

/// The namespaces, or `*`, that may add paths to an Ingress's hosts and have hosts below its wildcards.
pub const SHARED_WITH: &str = "rudder.io/shared-with";

/// Stands for the certificate of unknown hosts, which is owned like a host. No host has this name.
pub const DEFAULT_CERTIFICATE: &str = "-";

/// Stands for the requests for unknown hosts. Only a Gateway claims them: Ingresses of all namespaces share them.
pub const UNKNOWN_HOSTS: &str = "_";

/// A ConfigMap holds 1 MiB.
const MAX_RECORD: usize = 1_000_000;

/// An Ingress or a shared Gateway names a host.
#[derive(Clone, Debug, Default)]
pub struct Claim {
    /// A name, a wildcard, [`DEFAULT_CERTIFICATE`] or [`UNKNOWN_HOSTS`].
    pub host: String,
    /// The Ingress or Gateway.
    pub object: Key,
    pub created: Option<Time>,
    /// The value of [`SHARED_WITH`].
    pub shared_with: Str,
    /// A Gateway's wildcard stands for any number of labels.
    pub is_gateway: bool,
    /// Whether it keeps a recorded host for its namespace, but gets no new one.
    pub only_keeps: bool,
    /// Whether it stands in for a Gateway that cannot claim the host at present.
    pub is_stand_in: bool,
}

impl Claim {
    pub fn of_ingress(ingress: &Ingress, host: &str) -> Self {
        Self {
            host: host.to_owned(),
            object: Key::from_object(ingress),
            created: ingress.metadata.creation_timestamp,
            shared_with: ingress.metadata.annotations.get(SHARED_WITH).cloned().unwrap_or_default(),
            ..Self::default()
        }
    }
}

/// Keeps those of the recorded hosts that their namespace does not claim and that `is_kept` chooses by host and
/// namespace. They count as an Ingress's, which gives them sites. `is_stand_in` is that of their [`Claim`].
pub fn keep_recorded(
    claims: &mut Vec<Claim>,
    record: &str,
    is_stand_in: bool,
    is_kept: impl Fn(&(&str, &str)) -> bool,
) {
    let claimed: HashSet<_> = claims.iter().map(|claim| (&*claim.host, &*claim.object.namespace)).collect();
    let lost = record.lines().filter_map(|line| line.split_once(' ')).filter(|entry| !claimed.contains(entry));
    let keep = |(host, namespace): (&str, &str)| Claim {
        host: host.to_owned(),
        object: Key::new(namespace, ""),
        is_gateway: host == UNKNOWN_HOSTS,
        only_keeps: true,
        is_stand_in,
        ..Claim::default()
    };
    let kept: Vec<_> = lost.filter(is_kept).map(keep).collect();
    claims.extend(kept);
}

/// One line for each host, with its namespace. If they do not all fit, the namespaces with the most lose some, so
/// that one of them cannot keep all new hosts from being recorded.
pub fn record(owners: &BTreeMap<String, String>) -> String {
    let size = |host: &str, namespace: &str| host.len() + namespace.len() + 2;
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for (host, namespace) in owners {
        *sizes.entry(namespace).or_default() += size(host, namespace);
    }
    let mut shares = Vec::from_iter(sizes.values_mut());
    let mut left = MAX_RECORD;
    shares.sort();
    for (count, share) in (1..=shares.len()).rev().zip(shares) {
        *share = (*share).min(left / count);
        left -= *share;
    }
    let recorded = owners.iter().filter(|&(host, namespace)| {
        let share = sizes.entry(namespace).or_default();
        share.checked_sub(size(host, namespace)).map(|rest| *share = rest).is_some()
    });
    recorded.flat_map(|(host, namespace)| [host.as_str(), " ", namespace, "\n"]).collect()
}

/// Whether unrelated parties register names below the domain, as below `com` or `co.uk`.
fn is_public_suffix(domain: &str) -> bool {
    match domain.split_once('.') {
        None => !PRIVATE_DOMAINS.contains(&domain),
        Some((kind, country)) => {
            country.len() == 2
                && matches!(kind, "ac" | "co" | "com" | "edu" | "go" | "gov" | "ne" | "net" | "or" | "org")
        }
    }
}

fn is_listed(guests: &str, namespace: &str) -> bool {
    guests.split(',').map(str::trim).any(|guest| guest == "*" || guest == namespace)
}

pub fn shares(ingress: &Ingress, namespace: &str) -> bool {
    ingress.namespace() == namespace || ingress.annotation(SHARED_WITH).is_some_and(|it| is_listed(it, namespace))
}

/// What the claims of a host's namespace add up to.
#[derive(Default)]
struct Owner {
    namespace: String,
    /// The different values of [`SHARED_WITH`].
    guests: Vec<Str>,
    has_ingress: bool,
    has_gateway: bool,
    has_stand_in: bool,
}

#[derive(Default)]
pub struct Owners {
    hosts: BTreeMap<String, Owner>,
    /// Whether namespaces are not isolated.
    pub are_shared: bool,
}

impl Owners {
    pub fn new(mut claims: Vec<Claim>, record: &str, are_shared: bool) -> Self {
        let recorded: HashMap<&str, &str> = record.lines().filter_map(|line| line.split_once(' ')).collect();
        claims.retain(|claim| claim.host != ANY_HOST);
        claims.sort_by_key(|claim| claim.created);
        let (kept, new): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| recorded.get(&*claim.host) == Some(&&*claim.object.namespace));
        let mut owners = Self { are_shared, ..Self::default() };
        kept.into_iter().for_each(|claim| owners.grant(claim));
        for claim in new {
            let namespace = &claim.object.namespace;
            let host = &claim.host;
            let is_free = || !claim.only_keeps && owners.check(namespace, host).is_ok();
            if owners.of(host).map_or_else(is_free, |owner| owner == namespace) {
                owners.grant(claim);
            }
        }
        owners
    }

    fn grant(&mut self, claim: Claim) {
        let owner = self.hosts.entry(claim.host).or_default();
        owner.namespace = claim.object.namespace;
        owner.has_gateway |= claim.is_gateway || claim.is_stand_in;
        owner.has_stand_in |= claim.is_stand_in;
        owner.has_ingress |= !claim.is_gateway;
        // The annotation of an Ingress that is over a limit may be of any length.
        if !claim.only_keeps && !claim.shared_with.is_empty() && !owner.guests.contains(&claim.shared_with) {
            owner.guests.push(claim.shared_with);
        }
    }

    /// The namespace of each host.
    pub fn namespaces(&self) -> BTreeMap<String, String> {
        self.hosts.iter().map(|(host, owner)| (host.clone(), owner.namespace.clone())).collect()
    }

    /// The hosts that an Ingress of their owner names. No Gateway serves them.
    pub(crate) fn ingress_hosts(&self) -> impl Iterator<Item = &str> {
        let hosts = self.hosts.iter().filter(|(host, owner)| owner.has_ingress && *host != DEFAULT_CERTIFICATE);
        hosts.map(|(host, _)| host.as_str())
    }

    /// Those of [`Self::ingress_hosts`] that are only kept for a Gateway.
    pub(crate) fn kept_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().filter(|(_, owner)| owner.has_stand_in).map(|(host, _)| host.as_str())
    }

    /// Whether the host is one of [`Self::ingress_hosts`].
    pub(crate) fn has_ingress(&self, host: &str) -> bool {
        self.hosts.get(host).is_some_and(|owner| owner.has_ingress)
    }

    pub fn of(&self, host: &str) -> Option<&str> {
        Some(&self.hosts.get(host)?.namespace)
    }

    /// The rules without a host are everyone's.
    pub fn owns(&self, namespace: &str, host: &str) -> bool {
        host == ANY_HOST || self.of(host) == Some(namespace)
    }

    /// Whether the namespace's Ingresses may set what holds for the whole host, such as its certificate.
    pub(crate) fn controls(&self, namespace: &str, host: &str) -> bool {
        self.of(host) == Some(namespace) || (self.are_shared && self.has_ingress(host))
    }

    /// Whether the namespace may have requests for the host. The error is the message of an event.
    pub fn check(&self, namespace: &str, host: &str) -> Result<(), String> {
        if self.are_shared { Ok(()) } else { self.check_isolated(namespace, host) }
    }

    /// Like [`Self::check`], but only [`SHARED_WITH`] admits another namespace.
    pub(crate) fn check_isolated(&self, namespace: &str, host: &str) -> Result<(), String> {
        let Some((taken, owner)) = self.covering(host) else { return Ok(()) };
        if owner.namespace == namespace || owner.guests.iter().any(|guests| is_listed(guests, namespace)) {
            return Ok(());
        }
        let namespace = &owner.namespace;
        Err(format!("{host} is not served: {taken} belongs to the namespace {namespace}, which can set {SHARED_WITH}"))
    }

    /// The host itself, else the longest wildcard that keeps it.
    fn covering(&self, host: &str) -> Option<(&String, &Owner)> {
        let near = || self.hosts.get_key_value(&wildcard_of(host)?).filter(|(_, owner)| owner.has_ingress);
        let deep = || {
            let domains = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]).filter(|it| !is_public_suffix(it));
            domains.filter_map(|it| self.hosts.get_key_value(&format!("*.{it}"))).find(|(_, owner)| owner.has_gateway)
        };
        self.hosts.get_key_value(host).or_else(near).or_else(deep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(namespace: &str, host: &str) -> Claim {
        Claim { host: host.into(), object: Key::new(namespace, "x"), ..Claim::default() }
    }

    #[test]
    fn only_a_gateways_wildcard_keeps_deeper_hosts() {
        let record = |is_gateway| {
            let wildcard = Claim { is_gateway, ..claim("a", "*.test") };
            let others = ["one.test", "two.deep.test", "*.deep2.test"].map(|host| claim("b", host));
            record(&Owners::new([&[wildcard], &others[..]].concat(), "", false).namespaces())
        };
        assert_eq!(record(true), "*.test a\n");
        assert_eq!(record(false), "*.deep2.test b\n*.test a\ntwo.deep.test b\n");
    }

    #[test]
    fn a_gateways_wildcard_keeps_no_host_below_a_public_suffix() {
        let wildcards = ["*.com", "*.co.uk", "*.own.com", "*.own.uk"];
        let owners =
            Owners::new(wildcards.map(|host| Claim { is_gateway: true, ..claim("a", host) }).into(), "", false);
        for host in ["shop.com", "www.shop.com", "*.shop.com", "www.shop.co.uk"] {
            assert_eq!(owners.check("b", host), Ok(()));
        }
        for host in ["*.com", "x.own.com", "x.y.own.com", "x.own.uk"] {
            assert!(owners.check("b", host).is_err(), "{host}");
        }
    }

    #[test]
    fn a_namespace_that_fills_the_record_leaves_room_for_the_others() {
        let flood = (0..10_000).map(|index| claim("big", &format!("{index}.{}test", "label.".repeat(20))));
        let record = record(&Owners::new(flood.chain([claim("small", "z.test")]).collect(), "", false).namespaces());
        assert!((MAX_RECORD - 200..=MAX_RECORD).contains(&record.len()) && record.ends_with("z.test small\n"));
    }

    #[test]
    fn a_host_stays_with_its_namespace_when_it_moves_to_a_gateway() {
        let claims = vec![claim("thief", "a.test"), Claim { is_gateway: true, ..claim("owner", "a.test") }];
        let owners = Owners::new(claims, "a.test owner\n", false);
        assert_eq!((owners.of("a.test"), owners.has_ingress("a.test")), (Some("owner"), false));
    }
}
