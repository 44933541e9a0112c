//! Which Ingresses must be planned together.
//!
//! Whatever lets an Ingress affect a host that it does not name, or depend on one, must be known here.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::{ApiObject as _, Time, networking::Ingress};

use super::{Ingresses, Read, Record, Usages};
use crate::plan::{
    gateway,
    ingress::{Scope, scope},
    owners::{DEFAULT_CERTIFICATE, UNKNOWN_HOSTS},
};

/// How many Ingresses a part has, unless more than that are connected by their hosts.
#[derive(Clone, Copy)]
pub struct PartSize {
    /// Smaller parts would repeat more of what each plan costs, whatever its size.
    pub min: usize,
    /// For each common object. That bounds what planning these again for each part adds to a plan of everything.
    pub per_common: usize,
}

impl Default for PartSize {
    fn default() -> Self {
        Self { min: 8, per_common: 4 }
    }
}

/// A namespace, a wildcard in one of its TLS entries, and the Secret.
type Offer = (String, String, String);

/// The Ingresses that may affect any host, those that share a host with them or with a Gateway, and those that serve
/// an authentication server's host. No other Ingress has an effect on what is planned for them.
#[derive(Default)]
pub struct Common {
    pub ingresses: Ingresses,
    /// An Ingress that names one of these is common.
    hosts: HashSet<String>,
    /// The oldest Ingress with each. Younger ones add nothing for other hosts, as long as nobody owns the wildcard.
    offers: HashMap<Offer, Arc<Ingress>>,
    gateway_objects: usize,
    /// The lines of `hosts`.
    pub record: String,
    pub usage: Usages,
}

pub struct Member<'a> {
    pub ingress: &'a Arc<Ingress>,
    scope: Scope<'a>,
}

/// Ingresses that are connected by their hosts.
type Group<'a> = Vec<Member<'a>>;

impl<'a> Member<'a> {
    pub fn new(ingress: &'a Arc<Ingress>) -> Self {
        Self { ingress, scope: scope(ingress) }
    }

    pub fn key(&self) -> Key {
        Key::from_object(&**self.ingress)
    }

    pub fn hosts(&self) -> &[String] {
        &self.scope.hosts
    }

    /// What it reads without a lookup.
    pub fn reads(&self) -> impl Iterator<Item = Read> {
        self.hosts().iter().cloned().map(Read::Host).chain([Read::Ingress(self.key())])
    }

    fn offers(&self) -> impl Iterator<Item = Offer> {
        let namespace = self.ingress.namespace();
        let wildcards = self.scope.wildcard_certificates.iter();
        wildcards.map(move |&(wildcard, secret)| (namespace.to_owned(), wildcard.to_owned(), secret.to_owned()))
    }
}

/// The order of [`crate::plan::Input::ingresses`].
pub fn age(ingress: &Ingress) -> (Option<Time>, &str, &str) {
    (ingress.metadata.creation_timestamp, ingress.namespace(), ingress.name())
}

fn is_wildcard(host: &str) -> bool {
    host.starts_with('*')
}

impl Common {
    /// Also returns the other Ingresses. Returns `None` if any host may be a Gateway's.
    pub fn divide<'a>(
        ingresses: &'a Ingresses,
        gateways: &gateway::Objects,
        record: &Record,
    ) -> Option<(Self, Vec<Group<'a>>)> {
        let mut common = Self { gateway_objects: gateways.count(), ..Self::default() };
        common.hosts.extend([DEFAULT_CERTIFICATE, UNKNOWN_HOSTS].map(String::from));
        common.hosts.extend(gateway::named_hosts(gateways)?.cloned());
        // A namespace may keep a recorded wildcard that it only has a certificate for.
        common.hosts.extend(record.keys().filter(|host| is_wildcard(host)).cloned());
        let members: Vec<Member<'_>> = ingresses.values().map(Member::new).collect();
        for member in &members {
            common.hosts.extend(member.hosts().iter().filter(|host| is_wildcard(host)).cloned());
            common.hosts.extend(member.scope.auth_host.clone());
            for offer in member.offers() {
                let oldest = common.offers.entry(offer).or_insert_with(|| member.ingress.clone());
                if age(member.ingress) < age(oldest) {
                    *oldest = member.ingress.clone();
                }
            }
        }
        let is_apart = |group: &Group<'_>| group.iter().all(|member| common.leaves_out(member));
        let (apart, inside): (Vec<_>, Vec<_>) = groups(members).into_iter().partition(is_apart);
        for member in inside.iter().flatten() {
            common.hosts.extend(member.hosts().iter().cloned());
            common.ingresses.insert(member.key(), member.ingress.clone());
        }
        common.record = common.hosts.iter().filter_map(|host| record.get(host)).map(String::as_str).collect();
        Some((common, apart))
    }

    /// Whether the Ingress can be in a part while what is common stays as it is.
    pub fn leaves_out(&self, member: &Member<'_>) -> bool {
        let is_repeated = |offer: Offer| {
            !self.hosts.contains(&offer.1)
                && self.offers.get(&offer).is_some_and(|oldest| age(oldest) < age(member.ingress))
        };
        !member.scope.reaches_unknown_hosts
            && member.hosts().iter().all(|host| !is_wildcard(host) && !self.hosts.contains(host))
            && member.scope.auth_host.as_ref().is_none_or(|host| self.hosts.contains(host))
            && member.offers().all(is_repeated)
    }

    /// Lookups do not count here, because all parts repeat those of the common objects.
    pub fn depends_on(&self, read: &Read) -> bool {
        match read {
            Read::Ingress(key) => self.ingresses.contains_key(key),
            Read::Host(host) => is_wildcard(host) || self.hosts.contains(host),
            _ => false,
        }
    }

    /// Joins groups into parts. One that is too large for a part stays alone.
    pub fn pack<'a>(&self, groups: Vec<Group<'a>>, size: PartSize) -> Vec<Vec<Member<'a>>> {
        let size = size.min.max(size.per_common * (self.ingresses.len() + self.gateway_objects));
        let mut parts: Vec<Vec<Member<'_>>> = Vec::new();
        for group in groups {
            match parts.last_mut().filter(|part| part.len() + group.len() <= size) {
                Some(part) => part.extend(group),
                None => parts.push(group),
            }
        }
        parts
    }
}

pub fn groups(members: Vec<Member<'_>>) -> Vec<Group<'_>> {
    let mut by_host: HashMap<String, Vec<usize>> = HashMap::new();
    for (index, member) in members.iter().enumerate() {
        member.hosts().iter().for_each(|host| by_host.entry(host.clone()).or_default().push(index));
    }
    let mut left: Vec<Option<Member<'_>>> = members.into_iter().map(Some).collect();
    let mut groups = Vec::new();
    for first in 0..left.len() {
        let mut group = Group::new();
        let mut waiting = vec![first];
        while let Some(index) = waiting.pop() {
            let Some(member) = left[index].take() else { continue };
            waiting.extend(member.hosts().iter().filter_map(|host| by_host.remove(host)).flatten());
            group.push(member);
        }
        if !group.is_empty() {
            groups.push(group);
        }
    }
    groups
}
