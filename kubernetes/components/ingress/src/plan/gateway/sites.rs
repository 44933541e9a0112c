//! The sites of listeners, and the routes in them. Every host of a port belongs to its most specific listener, also if
//! that cannot serve: otherwise a broken listener's requests would reach one with weaker TLS settings.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use super::{
    Fault, GatewayOutcome, Listeners,
    attach::ListenerId,
    hosts,
    listeners::Entry,
    matches::{FIRST, Rank},
    node_port, owns, references,
    rules::Compiled,
    service_key,
    shared::Shared,
    tls,
};
use crate::{
    PORTS,
    config::{ANY_HOST, Filter, Frontend, Route, Site, SiteKey},
    plan::{Input, Plan, source_ranges},
};

struct Draft {
    site: Site,
    routes: Vec<(Rank, Route)>,
}

/// The sites of one listener, by host.
struct Hosts<'a> {
    /// Of the frontend.
    port: u16,
    /// An error says who else has the host.
    sites: BTreeMap<&'a str, Result<Draft, String>>,
    is_closed: bool,
    is_http: bool,
    /// The Gateway's source ranges, on a shared port.
    addresses: Option<Filter>,
}

pub struct Sites<'a> {
    pub shared: Shared<'a>,
    listeners: HashMap<ListenerId, Hosts<'a>>,
}

impl<'a> Sites<'a> {
    pub fn new(shared: Shared<'a>) -> Self {
        Self { shared, listeners: HashMap::new() }
    }

    /// Makes the frontends and the empty sites of a Gateway.
    pub fn add_gateway(&mut self, input: &Input<'_>, index: usize, entry: &mut Entry<'a>, plan: &mut Plan) {
        let gateway = entry.gateway();
        let service = (!entry.ports.is_empty()).then(|| input.lookup.service(&service_key(&gateway.key))).flatten();
        let service = service.filter(|service| owns(gateway, service));
        let id = BuildHasherDefault::<DefaultHasher>::new().hash_one(&*gateway.metadata.uid);
        let ranges = source_ranges::of_gateway(gateway);
        let addresses = ranges.map(|ranges| Filter::Addresses { allow: Some(ranges), deny: Vec::new() });
        let own_port = |port| node_port(service.as_ref()?, port);
        // A cloud takes minutes to give an address, and an ACME order before that would fail.
        let has_address = service.as_ref().is_some_and(|it| !it.status.load_balancer.ingress.is_empty());
        let http_port = if entry.is_shared { Some(PORTS[0]) } else { own_port(PORTS[0]).filter(|_| has_address) };
        let names: HashSet<_> = entry.listeners().map(|it| it.spec).map(|it| (it.port, it.hostname.as_str())).collect();
        for (parent_index, parent) in entry.parents.iter_mut().enumerate() {
            for (listener_index, listener) in parent.listeners.iter_mut().enumerate() {
                let (spec, Some(transport)) = (listener.spec, listener.transport) else { continue };
                let tls = tls::terminate(input, (gateway, parent.object), listener, http_port, plan);
                let Some(port) = (if listener.is_shared { Some(spec.port) } else { own_port(spec.port) }) else {
                    listener.outcome.is_pending = true;
                    continue;
                };
                if !listener.is_shared {
                    plan.config.frontends.insert(port, Frontend { transport, public_port: spec.port, gateway: id });
                }
                let is_own = |host: &str| {
                    let mut covering = [host.to_owned()].into_iter().chain(hosts::wider(host));
                    covering.find(|name| names.contains(&(spec.port, name.as_str()))).as_ref() == Some(&spec.hostname)
                };
                let mut waiting: BTreeSet<_> = listener.hosts.iter().copied().chain([spec.hostname.as_str()]).collect();
                let mut sites = BTreeMap::new();
                while let Some(host) = waiting.pop_first() {
                    if sites.contains_key(host) || !is_own(host) {
                        continue;
                    }
                    let key = SiteKey { port, host: host.to_owned() };
                    let is_used = listener.hosts.contains(host);
                    let taken =
                        if listener.is_shared { self.shared.take(gateway, &key, is_used, plan) } else { Ok(()) };
                    if let Some(message) =
                        taken.as_ref().err().filter(|_| is_used || host == spec.hostname && host != ANY_HOST)
                    {
                        plan.warn(parent.object.subject(), "HostConflict", message.clone());
                    }
                    // A solver's site would hide the routes of a wildcard.
                    if listener.is_shared && is_used && taken.is_ok() {
                        waiting.extend(self.shared.solved_below(host));
                    }
                    let site = || Site { tls: tls.clone(), is_deep_wildcard: true, ..Site::default() };
                    sites.insert(host, taken.map(|()| Draft { site: site(), routes: Vec::new() }));
                }
                let outcome = &mut listener.outcome;
                let is_closed = outcome.rejected.is_some() || outcome.unusable.is_some();
                if let Some(Err(message)) = sites.get(spec.hostname.as_str())
                    && spec.hostname != ANY_HOST
                    && sites.values().all(Result::is_err)
                {
                    outcome.rejected = Some(Fault::new("HostnameConflict", message));
                }
                let is_http = spec.protocol.starts_with("HTTP");
                let addresses = addresses.clone().filter(|_| listener.is_shared);
                let hosts = Hosts { port, sites, is_closed, is_http, addresses };
                self.listeners.insert((index, parent_index, listener_index), hosts);
            }
        }
    }

    /// Adds a route to a host, after those with precedence. The error says who else has the host.
    pub fn add_route(
        &mut self,
        id: ListenerId,
        host: &str,
        compiled: &Compiled,
        plan: &mut Plan,
    ) -> Result<(), String> {
        let Some(listener) = self.listeners.get_mut(&id).filter(|it| !it.is_closed) else { return Ok(()) };
        match listener.sites.get_mut(host) {
            Some(Ok(draft)) => {
                draft.routes.extend_from_slice(&compiled.routes);
                draft.site.stream = draft.site.stream.take().or_else(|| compiled.stream.clone());
            }
            Some(Err(message)) => {
                let key = SiteKey { port: listener.port, host: host.to_owned() };
                let mut routes = compiled.routes.iter();
                if compiled.routes.is_empty() || !routes.all(|(_, route)| self.shared.add_challenge(&key, route, plan))
                {
                    return Err(message.clone());
                }
            }
            // A more specific listener has the host.
            None => {}
        }
        Ok(())
    }

    pub fn finish(self, plan: &mut Plan) {
        let mut listeners: Vec<_> = self.listeners.into_iter().collect();
        // Of two Gateways that were given the site of unknown hosts, the earlier had no use for it.
        listeners.sort_by_key(|(id, _)| *id);
        for (_, Hosts { port, sites, is_http, addresses, .. }) in listeners {
            let served: HashSet<_> = sites.iter().filter(|(_, it)| it.is_ok()).map(|(host, _)| *host).collect();
            for (host, draft) in sites {
                let Ok(Draft { mut site, mut routes }) = draft else { continue };
                let key = SiteKey { port, host: host.to_owned() };
                if let Some(addresses) = &addresses {
                    let of_routes = routes.iter_mut().map(|(_, route)| &mut route.filters);
                    let of_stream = site.stream.as_mut().map(|stream| &mut stream.filters);
                    of_routes.chain(of_stream).for_each(|filters| filters.insert(0, addresses.clone()));
                }
                if is_http {
                    let replaced = plan.config.sites.remove(&key).unwrap_or_default();
                    routes.sort_by_cached_key(|(rank, _)| *rank);
                    close_namespaces(&mut routes);
                    site.routes = self.shared.challenges(&key, replaced);
                    site.routes.extend(routes.into_iter().map(|(_, route)| route));
                    site.fallback = hosts::wider(host).find(|name| served.contains(name.as_str()));
                } else if site.stream.is_none() {
                    site.tls = None;
                }
                plan.config.sites.insert(key, site);
            }
        }
        self.shared.close_other_ports(plan);
    }
}

/// A closed rule whose match is invalid may have meant any request. It takes over the matches of its namespace, and
/// then comes last, so that other namespaces keep theirs. `routes` are sorted by rank.
fn close_namespaces(routes: &mut [(Rank, Route)]) {
    let count = routes.partition_point(|(rank, _)| *rank == FIRST);
    let (closed, others) = routes.split_at_mut(count);
    let closed: HashMap<_, _> = closed.iter().map(|(_, route)| (&route.source.namespace, route)).collect();
    for (_, route) in others {
        if let Some(&rule) = closed.get(&route.source.namespace) {
            *route = Route { path: route.path.clone(), conditions: route.conditions.clone(), ..rule.clone() };
        }
    }
    routes.rotate_left(count);
}

/// The certificate that a Gateway presents to backends.
pub fn client_certificate(input: &Input<'_>, entry: &Entry<'_>, plan: &mut Plan) -> Result<Option<String>, Fault> {
    let gateway = entry.gateway();
    let reference = gateway.spec.tls.backend.client_certificate_ref.as_ref();
    reference.map(|it| references::certificate(input, gateway, it, "InvalidClientCertificateRef", plan)).transpose()
}

pub fn outcome(entry: Entry<'_>, unresolved: Option<Fault>) -> GatewayOutcome {
    let uses_shared_ports = entry.listeners().any(|it| it.is_shared);
    let allows_insecure_clients =
        entry.listeners().filter_map(|it| tls::validation(entry.gateway(), it)).any(|it| it.is_insecure());
    let parents = entry.parents.into_iter().map(|parent| Listeners {
        object: parent.object.clone(),
        rejected: parent.rejected,
        listeners: parent.listeners.into_iter().map(|listener| listener.outcome).collect(),
    });
    GatewayOutcome {
        parents: parents.collect(),
        uses_shared_ports,
        ports: entry.ports,
        requested_addresses: entry.addresses,
        unresolved,
        allows_insecure_clients,
    }
}
