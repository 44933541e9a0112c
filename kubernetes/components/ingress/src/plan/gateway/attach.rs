//! Which listeners each route is attached to, and for which hosts.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use super::{
    Fault, Route, hosts,
    limits::{Limit, Usage},
    listeners::{self, Entry, Listener, Parent},
    types::Reference,
};
use crate::plan::Input;

pub struct Attached<'a> {
    pub gateways: Vec<Entry<'a>>,
    /// The routes with a parent of ours, by precedence.
    pub routes: Vec<(&'a Arc<Route>, Vec<Attachment<'a>>)>,
    pub usage: Usage<'a>,
}

/// Indexes of a Gateway, of one of its parents, and of a listener of that.
pub type ListenerId = (usize, usize, usize);

/// One of a route's `parentRefs`.
pub struct Attachment<'a> {
    pub index: usize,
    pub gateway: usize,
    /// Without those that an earlier reference of the route has.
    pub listeners: Result<Vec<(ListenerId, Vec<&'a str>)>, Fault>,
}

impl<'a> Attached<'a> {
    pub fn new(input: &Input<'a>) -> Self {
        let mut usage = Usage::default();
        let mut gateways = listeners::select(input, &mut usage);
        if gateways.is_empty() {
            return Self { gateways, routes: Vec::new(), usage };
        }
        let mut parents = HashMap::new();
        for (gateway, entry) in gateways.iter().enumerate() {
            for (parent, &Parent { object, .. }) in entry.parents.iter().enumerate() {
                parents
                    .insert((object.kind, object.key.namespace.as_str(), object.key.name.as_str()), (gateway, parent));
            }
        }
        let mut all = Vec::from_iter(input.routes);
        all.sort_by_key(|route| (route.precedence(), route.kind));
        let mut routes = Vec::new();
        let mut counted_hosts = HashSet::new();
        for route in all {
            let namespace = route.key.namespace.as_str();
            let mut attachments = Vec::new();
            let mut seen = BTreeSet::new();
            for (index, to) in route.spec.parent_refs.iter().enumerate() {
                let key = |kind| (kind, to.namespace.as_deref().unwrap_or(namespace), to.name.as_str());
                let Some(&(gateway, parent)) = to.parent_kind().and_then(|kind| parents.get(&key(kind))) else {
                    continue;
                };
                let owner = gateways[gateway].gateway().key.namespace.len();
                let object = &mut gateways[gateway].parents[parent];
                let named = if to.section_name.is_some() { 1 } else { object.listeners.len() };
                let counted = usage.take(namespace, Limit::Comparisons, named * route.spec.hostnames.len().max(1));
                let listeners = counted.and_then(|()| select(input, route, to, object)).and_then(|mut found| {
                    found.retain(|(listener, _)| !seen.contains(&(gateway, parent, *listener)));
                    let shared = found.iter().filter(|(listener, _)| object.listeners[*listener].is_shared);
                    for host in shared.flat_map(|(_, hosts)| hosts) {
                        if !counted_hosts.contains(host) {
                            usage.take(namespace, Limit::HostBytes, host.len() + owner)?;
                            counted_hosts.insert(*host);
                        }
                    }
                    // Each host's site has the names of the listener's certificates.
                    let bytes = found.iter().map(|(listener, hosts)| {
                        let certificates = object.listeners[*listener].spec.tls.certificate_refs.iter();
                        hosts.len() * (route.bytes + certificates.map(|it| 64 + it.name.len()).sum::<usize>())
                    });
                    usage.take(namespace, Limit::RouteBytes, bytes.sum())?;
                    for (listener, hosts) in &found {
                        seen.insert((gateway, parent, *listener));
                        object.listeners[*listener].outcome.attached_routes += 1;
                        object.listeners[*listener].hosts.extend(hosts);
                    }
                    Ok(found.into_iter().map(|(listener, hosts)| ((gateway, parent, listener), hosts)).collect())
                });
                attachments.push(Attachment { index, gateway, listeners });
            }
            if !attachments.is_empty() {
                routes.push((route, attachments));
            }
        }
        Self { gateways, routes, usage }
    }
}

/// Returns the indexes of the listeners that take the route, each with the hosts.
fn select<'a>(
    input: &Input<'_>,
    route: &'a Route,
    to: &Reference,
    parent: &Parent<'a>,
) -> Result<Vec<(usize, Vec<&'a str>)>, Fault> {
    if let Some(cause) = &route.unreadable {
        return Err(Fault::new("UnsupportedValue", cause));
    }
    let is_named = |it: &Listener<'_>| {
        to.section_name.as_ref().is_none_or(|name| *name == it.spec.name)
            && to.port.is_none_or(|port| port == it.spec.port)
    };
    let mut has_named = false;
    let mut has_allowed = false;
    let mut found = Vec::new();
    for (index, listener) in parent.listeners.iter().enumerate().filter(|(_, it)| is_named(it)) {
        has_named = true;
        if listener.outcome.kinds.contains(&route.kind) && listener.namespaces.admits(input, &route.key.namespace) {
            has_allowed = true;
            let hosts = hosts::intersect(&listener.spec.hostname, &route.spec.hostnames);
            found.extend((!hosts.is_empty()).then_some((index, hosts)));
        }
    }
    let (reason, message) = match () {
        () if !found.is_empty() => return Ok(found),
        () if has_allowed => ("NoMatchingListenerHostname", "no listener has one of its hostnames"),
        () if has_named => ("NotAllowedByListeners", "no listener allows its kind and namespace"),
        () if parent.rejected.is_some() => ("NoMatchingParent", "the parent is not accepted"),
        () => ("NoMatchingParent", "no listener has this sectionName and port"),
    };
    Err(Fault::new(reason, message))
}
