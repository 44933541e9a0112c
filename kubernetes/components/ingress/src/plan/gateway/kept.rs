//! The recorded hosts that a Gateway cannot claim at present. They stay with its namespace, or a mistake in an edit
//! would give them for good to any namespace that waits for them.

use std::collections::{HashMap, HashSet};

use api_client::Key;

use super::{Kind, Objects, attach::Attached, types};
use crate::{
    PORTS,
    config::{ANY_HOST, SiteKey},
    plan::{
        Input, Plan,
        owners::{Claim, DEFAULT_CERTIFICATE, Owners, UNKNOWN_HOSTS, keep_recorded},
    },
};

/// Adds to the claims of all Ingresses and Gateways.
pub fn keep_hosts(input: &Input<'_>, attached: &Attached<'_>, claims: &mut Vec<Claim>) {
    let mut named = Named::default();
    named.add_rejected(input, attached);
    named.add_classless(input);
    // An object that cannot be listed may name any recorded host.
    let is_partial = !input.gateways.unloaded.is_empty();
    if is_partial || !named.hosts.is_empty() || !named.unreadable.is_empty() {
        let is_kept = |it: &(&str, &str)| is_partial || named.unreadable.contains(it.1) || named.hosts.contains(it);
        keep_recorded(claims, input.record, true, is_kept);
    }
}

/// Returns the hosts that Gateways may serve, claim or keep without a route, or `None` if that may be any recorded one.
pub fn listener_hosts(objects: &Objects) -> Option<impl Iterator<Item = &String>> {
    let parents = || objects.gateways.values().chain(objects.listener_sets.values());
    let of_listeners = parents().flat_map(|parent| &parent.spec.listeners).map(|listener| &listener.hostname);
    let are_known = objects.unloaded.is_empty() && parents().all(|parent| parent.unreadable.is_none());
    are_known.then_some(of_listeners)
}

/// Lets the empty sites of kept wildcards stand for any number of labels, as the Gateway's did.
pub fn close_wildcards(owners: &Owners, plan: &mut Plan) {
    for host in owners.kept_hosts().filter(|host| host.starts_with('*')) {
        for port in PORTS {
            plan.config.sites.entry(SiteKey { port, host: host.to_owned() }).or_default().is_deep_wildcard = true;
        }
    }
}

#[derive(Default)]
struct Named<'a> {
    /// Each with the namespace of its Gateway.
    hosts: HashSet<(&'a str, &'a str)>,
    /// The namespaces with listeners that cannot be read, and so may name any host.
    unreadable: HashSet<&'a str>,
}

impl<'a> Named<'a> {
    /// Returns whether the listener may be on the shared ports.
    fn add_listener(&mut self, spec: &'a types::Listener, namespace: &'a str) -> bool {
        let may_be_shared = matches!((spec.port, spec.protocol.as_str()), (80 | 443, "HTTP" | "HTTPS" | "TLS"));
        if may_be_shared && spec.hostname == ANY_HOST {
            self.hosts.extend([(DEFAULT_CERTIFICATE, namespace), (UNKNOWN_HOSTS, namespace)]);
        } else if may_be_shared {
            self.hosts.insert((&spec.hostname, namespace));
        }
        may_be_shared
    }

    /// Adds what rejected Gateways and listeners name with their routes, and what routes name that are unreadable
    /// or over a limit.
    fn add_rejected(&mut self, input: &Input<'_>, attached: &Attached<'a>) {
        let mut rejected = HashSet::new();
        for (index, entry) in attached.gateways.iter().enumerate() {
            let namespace = entry.gateway().key.namespace.as_str();
            for parent in &entry.parents {
                if parent.rejected.as_ref().is_some_and(|it| it.reason == "NotAllowed") {
                    continue;
                }
                self.unreadable.extend(parent.object.unreadable.as_ref().map(|_| namespace));
                for (position, spec) in parent.object.spec.listeners.iter().enumerate() {
                    let is_rejected = parent.listeners.get(position).is_none_or(|it| it.transport.is_none());
                    if entry.is_shared && is_rejected && self.add_listener(spec, namespace) {
                        rejected.insert(index);
                    }
                }
            }
        }
        for &(route, ref attachments) in &attached.routes {
            for attachment in attachments {
                let entry = &attached.gateways[attachment.gateway];
                let is_refused = route.unreadable.is_some()
                    || attachment.listeners.as_ref().is_err_and(|it| it.reason == "LimitExceeded");
                let is_admitted =
                    || entry.listeners().any(|it| it.is_shared && it.namespaces.admits(input, &route.key.namespace));
                if rejected.contains(&attachment.gateway) || is_refused && is_admitted() {
                    self.add_hosts(&route.spec.hostnames, &entry.gateway().key.namespace);
                }
            }
        }
    }

    /// Adds what the Gateways name whose class does not exist, as while it is replaced or after a typing error.
    fn add_classless(&mut self, input: &Input<'a>) {
        let objects = input.gateways;
        let mut parents = HashMap::new();
        for gateway in objects.gateways.values() {
            if !objects.classes.contains_key(&Key::new("", &gateway.spec.gateway_class_name)) {
                parents.insert((Kind::Gateway, gateway.key.clone()), (gateway, gateway.key.namespace.as_str()));
            }
        }
        if parents.is_empty() {
            return;
        }
        for set in objects.listener_sets.values() {
            if let Some(&(_, namespace)) = parents.get(&(Kind::Gateway, set.spec.parent_ref.key(&set.key.namespace))) {
                parents.insert((Kind::ListenerSet, set.key.clone()), (set, namespace));
            }
        }
        for &(object, namespace) in parents.values() {
            for spec in &object.spec.listeners {
                self.add_listener(spec, namespace);
            }
        }
        for route in input.routes {
            let parent = |to: &types::Reference| parents.get(&(to.parent_kind()?, to.key(&route.key.namespace)));
            for &(_, namespace) in route.spec.parent_refs.iter().filter_map(parent) {
                self.add_hosts(&route.spec.hostnames, namespace);
            }
        }
    }

    fn add_hosts(&mut self, hosts: &'a [String], namespace: &'a str) {
        self.hosts.extend(hosts.iter().map(|host| (host.as_str(), namespace)));
    }
}
