//! Which Ingresses and routes must be planned together.
//!
//! Whatever lets one of them affect a host that it does not name, or depend on one, must be known here.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::{ApiObject as _, Time, networking::Ingress};

use super::{Ingresses, Read, Record, Usages, member::Member};
use crate::{
    config::{ANY_HOST, Frontend},
    plan::{
        Plan,
        gateway::{self, Fault, Route},
        owners::{DEFAULT_CERTIFICATE, UNKNOWN_HOSTS},
    },
};

/// How many members a part has, unless more than that are connected by their hosts.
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

/// The Ingresses and routes that may affect any host, those that share a host with them or with a listener, those that
/// serve an authentication server's host, and the routes that a BackendTLSPolicy applies to. No other Ingress or route
/// has an effect on what is planned for them.
#[derive(Default)]
pub struct Common {
    pub ingresses: Ingresses,
    pub routes: BTreeMap<gateway::Id, Arc<Route>>,
    /// An Ingress or a route that names one of these is common.
    hosts: HashSet<String>,
    /// A route to one of these Services is common, because a policy's status depends on all its routes.
    secured: HashSet<Key>,
    /// Whether the cluster had any when it was divided.
    has_ingresses: bool,
    has_routes: bool,
    /// The oldest Ingress with each. Younger ones add nothing for other hosts, as long as nobody owns the wildcard.
    offers: HashMap<Offer, Arc<Ingress>>,
    gateway_objects: usize,
    /// The lines of `hosts`.
    pub record: String,
    pub usage: Usages,
    /// For each listener, the number of its common routes, and why it is rejected.
    pub listeners: Vec<(usize, Option<Fault>)>,
    frontends: BTreeMap<u16, Frontend>,
}

/// Members that are connected by their hosts.
type Group<'a> = Vec<Member<'a>>;

fn offers(ingress: &Ingress, wildcards: &[(&str, &str)]) -> Vec<Offer> {
    let offer = |&(wildcard, secret): &(&str, &str)| (ingress.namespace().into(), wildcard.into(), secret.into());
    wildcards.iter().map(offer).collect()
}

/// The order of [`crate::plan::Input::ingresses`].
pub fn age(ingress: &Ingress) -> (Option<Time>, &str, &str) {
    (ingress.metadata.creation_timestamp, ingress.namespace(), ingress.name())
}

fn is_wildcard(host: &str) -> bool {
    host.starts_with('*')
}

impl Common {
    /// Also returns the other Ingresses and routes. Returns `None` if any host may be a Gateway's.
    pub fn divide<'a>(
        ingresses: &'a Ingresses,
        gateways: &'a gateway::Objects,
        record: &Record,
    ) -> Option<(Self, Vec<Group<'a>>)> {
        let mut common = Self {
            secured: gateways.secured_services().collect(),
            has_ingresses: !ingresses.is_empty(),
            has_routes: gateways.all_routes().next().is_some(),
            gateway_objects: gateways.count(),
            ..Self::default()
        };
        common.hosts.extend([DEFAULT_CERTIFICATE, UNKNOWN_HOSTS].map(String::from));
        common.hosts.extend(gateway::listener_hosts(gateways)?.cloned());
        // A namespace may keep a recorded wildcard that it only has a certificate for.
        common.hosts.extend(record.keys().filter(|host| is_wildcard(host)).cloned());
        // Any Ingress opens ports 80 and 443, so a part of routes needs one too.
        if let Some(oldest) = ingresses.values().filter(|_| common.has_routes).min_by_key(|ingress| age(ingress)) {
            common.hosts.extend(Member::ingress(oldest).hosts().iter().cloned());
        }
        let members = Vec::from_iter(Member::all(ingresses, gateways));
        for member in &members {
            common.hosts.extend(member.hosts().iter().filter(|host| is_wildcard(host)).cloned());
            let &Member::Ingress(ingress, ref scope) = member else { continue };
            common.hosts.extend(scope.auth_host.clone());
            for offer in offers(ingress, &scope.wildcard_certificates) {
                let oldest = common.offers.entry(offer).or_insert_with(|| ingress.clone());
                if age(ingress) < age(oldest) {
                    *oldest = ingress.clone();
                }
            }
        }
        let is_apart = |group: &Group<'_>| group.iter().all(|member| common.leaves_out(member));
        let (apart, inside): (Vec<_>, Vec<_>) = groups(members).into_iter().partition(is_apart);
        for member in inside.iter().flatten() {
            common.hosts.extend(member.hosts().iter().cloned());
            match *member {
                Member::Ingress(ingress, _) => {
                    _ = common.ingresses.insert(Key::from_object(&**ingress), ingress.clone())
                }
                Member::Route(route) => _ = common.routes.insert(route.id(), route.clone()),
            }
        }
        common.record = common.hosts.iter().filter_map(|host| record.get(host)).map(String::as_str).collect();
        Some((common, apart))
    }

    /// Whether the member can be in a part while what is common stays as it is.
    pub fn leaves_out(&self, member: &Member<'_>) -> bool {
        let is_independent = match member {
            Member::Ingress(ingress, scope) => {
                let is_repeated = |offer: &Offer| {
                    !self.hosts.contains(&offer.1)
                        && self.offers.get(offer).is_some_and(|oldest| age(oldest) < age(ingress))
                };
                self.has_ingresses
                    && !scope.reaches_unknown_hosts
                    && scope.auth_host.as_ref().is_none_or(|host| self.hosts.contains(host))
                    && offers(ingress, &scope.wildcard_certificates).iter().all(is_repeated)
            }
            Member::Route(route) => {
                let hosts = &route.spec.hostnames;
                self.has_routes
                    && !hosts.is_empty()
                    && !hosts.iter().any(|host| host == ANY_HOST)
                    && !gateway::backends_of(route).any(|to| self.secured.contains(&to.key(&route.key.namespace)))
            }
        };
        is_independent && member.hosts().iter().all(|host| !is_wildcard(host) && !self.hosts.contains(host))
    }

    /// Takes the plan of only the common objects.
    pub fn set_plan(&mut self, mut plan: Plan) {
        self.listeners = plan.gateway.listeners().map(|it| (it.attached_routes, it.rejected.take())).collect();
        self.usage = plan.usage;
        self.frontends = plan.config.frontends;
    }

    /// Whether a part's routes leave the listeners and the open ports as they are. They may not if a listener's own host
    /// belongs to someone else.
    pub fn agrees_with(&self, part: &mut Plan) -> bool {
        (self.has_ingresses || part.config.frontends == self.frontends)
            && part.gateway.listeners().map(|it| &it.rejected).eq(self.listeners.iter().map(|(_, rejected)| rejected))
    }

    /// Lookups do not count here, because all parts repeat those of the common objects.
    pub fn depends_on(&self, read: &Read) -> bool {
        match read {
            Read::Ingress(key) => self.ingresses.contains_key(key),
            Read::Route(id) => self.routes.contains_key(id),
            Read::Host(host) => is_wildcard(host) || self.hosts.contains(host),
            _ => false,
        }
    }

    /// Joins groups into parts. One that is too large for a part stays alone.
    pub fn pack<'a>(&self, groups: Vec<Group<'a>>, size: PartSize) -> Vec<Vec<Member<'a>>> {
        let size = size.min.max(size.per_common * (self.ingresses.len() + self.routes.len() + self.gateway_objects));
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
