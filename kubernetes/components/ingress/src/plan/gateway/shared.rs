//! Which hosts a Gateway gets on ports 80 and 443 of the nodes, where Ingresses and other Gateways are served too.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use api_types::{ApiObject as _, networking::Ingress};

use super::{Gateway, attach::Attached, hosts};
use crate::{
    PORTS,
    config::{ANY_HOST, PathMatch, Route, Site, SiteKey, wildcard_of},
    plan::{
        Input, Plan,
        owners::{Claim, DEFAULT_CERTIFICATE, Owners, SHARED_WITH, UNKNOWN_HOSTS},
    },
};

const CHALLENGES: &str = "/.well-known/acme-challenge/";

/// The hostnames of shared listeners and of their routes, each for its Gateway's namespace.
pub fn claims(input: &Input<'_>, attached: &Attached<'_>) -> Vec<Claim> {
    let mut claims = Vec::new();
    let has_hostless_rule = input.ingresses.iter().any(|ingress| takes_unknown_hosts(ingress));
    for entry in &attached.gateways {
        let gateway = entry.gateway();
        let mut named = BTreeSet::new();
        for listener in entry.listeners().filter(|listener| listener.is_shared) {
            let is_default = listener.spec.hostname == ANY_HOST && listener.spec.port == PORTS[1];
            named.insert(if is_default { DEFAULT_CERTIFICATE } else { &listener.spec.hostname });
            named.extend(listener.hosts.iter().map(|&host| if host == ANY_HOST { UNKNOWN_HOSTS } else { host }));
        }
        claims.extend(named.into_iter().map(|host| Claim {
            host: host.to_owned(),
            object: gateway.key.clone(),
            created: gateway.metadata.creation_timestamp,
            shared_with: gateway.metadata.annotations.get(SHARED_WITH).cloned().unwrap_or_default(),
            is_gateway: true,
            only_keeps: host == UNKNOWN_HOSTS && has_hostless_rule,
            is_stand_in: false,
        }));
    }
    claims
}

fn takes_unknown_hosts(ingress: &Ingress) -> bool {
    ingress.spec.rules.is_empty() || ingress.spec.rules.iter().any(|rule| rule.host.is_empty())
}

pub struct Shared<'a> {
    owners: &'a Owners,
    /// The Ingresses that only answer ACME challenges, as cert-manager's do, by namespace and name.
    solvers: HashSet<(&'a str, &'a str)>,
    /// The hosts that no other Ingress of their owner names. A solver does not take them from a Gateway.
    solved: BTreeSet<&'a str>,
    /// The same by each of their ends from a dot on, and by the empty one.
    solved_below: HashMap<&'a str, Vec<&'a str>>,
    /// It is ordered, because a site that is closed for one host may be found for the next.
    taken: BTreeMap<SiteKey, &'a Gateway>,
}

impl<'a> Shared<'a> {
    pub fn new(input: &Input<'a>, owners: &'a Owners) -> Self {
        let is_solver = |ingress: &&Ingress| {
            let mut paths =
                ingress.spec.rules.iter().filter_map(|it| it.http.as_ref()).flat_map(|it| &it.paths).peekable();
            paths.peek().is_some() && paths.all(|it| it.path.starts_with(CHALLENGES))
        };
        let owned = |ingress: &'a Ingress| {
            let in_tls = ingress.spec.tls.iter().flat_map(|tls| &tls.hosts);
            let hosts = ingress.spec.rules.iter().map(|rule| &rule.host).chain(in_tls).map(|host| &**host);
            hosts.filter(move |host| owners.of(host) == Some(ingress.namespace()))
        };
        let (solvers, others): (Vec<_>, Vec<_>) = input.ingresses.iter().map(|it| &**it).partition(is_solver);
        let mut solved: BTreeSet<_> = solvers.iter().copied().flat_map(owned).collect();
        for host in others.into_iter().flat_map(owned) {
            solved.remove(host);
        }
        let solvers = solvers.into_iter().map(|it| (it.namespace(), it.name())).collect();
        let mut solved_below: HashMap<_, Vec<_>> = HashMap::new();
        for &host in &solved {
            for end in host.match_indices('.').map(|(dot, _)| &host[dot..]).chain([ANY_HOST]) {
                solved_below.entry(end).or_default().push(host);
            }
        }
        Self { owners, solvers, solved, solved_below, taken: BTreeMap::new() }
    }

    /// The hosts that only solvers name, and for which this wildcard or [`ANY_HOST`] stands.
    pub(crate) fn solved_below(&self, wide: &str) -> &[&'a str] {
        self.solved_below.get(wide.trim_start_matches('*')).map_or(&[], Vec::as_slice)
    }

    /// Gives the Gateway a site, or says why not. One that it has no use for stays free for a later Gateway.
    pub fn take(&mut self, gateway: &'a Gateway, key: &SiteKey, is_used: bool, plan: &Plan) -> Result<(), String> {
        let namespace = gateway.key.namespace.as_str();
        let is_named = key.host != ANY_HOST;
        let name = if is_named { &key.host } else { "a request for an unknown host" };
        let owned =
            if is_named { Some(key.host.as_str()) } else { (key.port == PORTS[1]).then_some(DEFAULT_CERTIFICATE) };
        if let Some(host) = owned.filter(|host| !self.owners.owns(namespace, host)) {
            let Some(owner) = self.owners.of(host) else {
                return self.owners.check(namespace, host).and(Err(format!("{name} belongs to another namespace")));
            };
            return Err(format!("{name} belongs to the namespace {owner}"));
        }
        let catch_all = self.owners.of(UNKNOWN_HOSTS).filter(|_| !is_named);
        if let Some(owner) = catch_all.filter(|owner| *owner != namespace) {
            return Err(format!("{name} belongs to the namespace {owner}"));
        }
        if let Some(other) = self.taken.get(key) {
            return Err(format!("{name} is served on port {} by the Gateway {}", key.port, other.key));
        }
        let comes_first = |route: &Route| catch_all.is_none_or(|owner| route.source.namespace == owner);
        let has_routes = || plan.config.sites.get(key).is_some_and(|site| site.routes.iter().any(comes_first));
        if owned.is_some_and(|host| self.owners.has_ingress(host) && !self.solved.contains(host))
            || !is_named && has_routes()
        {
            return Err(format!("{name} is served by an Ingress"));
        }
        if is_used || owned.is_some() {
            self.taken.insert(key.clone(), gateway);
        }
        Ok(())
    }

    /// Tells the Ingresses with rules without a host that a Gateway of another namespace has the unknown hosts.
    pub(crate) fn warn_ingresses(&self, input: &Input<'_>, plan: &mut Plan) {
        let Some(owner) = self.owners.of(UNKNOWN_HOSTS) else { return };
        for ingress in input.ingresses.iter().filter(|it| it.namespace() != owner && takes_unknown_hosts(it)) {
            let message = format!("requests for unknown hosts belong to a Gateway in the namespace {owner}");
            plan.warn(&**ingress, "HostConflict", message);
        }
    }

    /// The routes of the owner's solvers in the site that a Gateway replaces.
    pub(crate) fn challenges(&self, key: &SiteKey, replaced: Site) -> Vec<Route> {
        let is_kept = |route: &Route| {
            let source = &route.source;
            self.owners.of(&key.host) == Some(&source.namespace)
                && self.solvers.contains(&(&source.namespace, &source.name))
        };
        replaced.routes.into_iter().filter(is_kept).collect()
    }

    /// Adds an HTTPRoute's challenge to a host that its namespace serves by Ingresses. Returns whether it is one.
    pub(crate) fn add_challenge(&self, key: &SiteKey, route: &Route, plan: &mut Plan) -> bool {
        let is_challenge = matches!(&route.path, PathMatch::Exact(path) if path.starts_with(CHALLENGES.as_bytes()));
        let is_allowed = is_challenge && self.owners.of(&key.host) == Some(&route.source.namespace);
        let site = plan.config.sites.get_mut(key).filter(|_| is_allowed);
        site.map(|site| site.routes.insert(0, Route { is_challenge: true, ..route.clone() })).is_some()
    }

    /// A host that a Gateway serves on one port must not reach another namespace on the other.
    pub(crate) fn close_other_ports(&self, plan: &mut Plan) {
        for (key, gateway) in self.taken.iter().filter(|(key, _)| key.host != ANY_HOST) {
            let port = if key.port == PORTS[0] { PORTS[1] } else { PORTS[0] };
            let sites = &mut plan.config.sites;
            let namespace = &gateway.key.namespace;
            let mut names =
                [key.host.clone()].into_iter().chain(hosts::wider(&key.host)).map(|host| SiteKey { port, host });
            let selects = |it: &SiteKey| {
                let is_near =
                    it.host == key.host || it.host == ANY_HOST || wildcard_of(&key.host).as_ref() == Some(&it.host);
                sites.get(it).is_some_and(|site| is_near || site.is_deep_wildcard)
            };
            let is_own = |it: &SiteKey| self.taken.get(it).is_some_and(|other| other.key.namespace == *namespace);
            if names.find(selects).is_some_and(|it| !is_own(&it) && self.owners.of(&it.host) != Some(namespace)) {
                let closed = Site { is_deep_wildcard: true, ..Site::default() };
                sites.entry(SiteKey { port, host: key.host.clone() }).or_insert(closed);
            }
        }
    }
}
