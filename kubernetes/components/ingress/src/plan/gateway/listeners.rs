//! The Gateways of our classes with their ListenerSets, and which of their listeners are accepted.

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::Key;
use api_types::{Json as _, meta::LabelSelector};

use super::{
    ADDRESSES, Fault, GROUP, Gateway, Kind, ListenerOutcome,
    limits::{Limit, Usage},
    types::{self, Namespaces},
};
use crate::{
    PORTS,
    config::Transport,
    plan::{
        Input,
        ingress::misplaced_restriction,
        owners::SHARED_WITH,
        source_ranges::{self, GATEWAY_RANGES_MAX},
    },
};

pub struct Entry<'a> {
    /// The Gateway, and then its ListenerSets by precedence.
    pub parents: Vec<Parent<'a>>,
    /// Whether its ports 80 and 443 are those of the nodes.
    pub is_shared: bool,
    /// The ports of its Service.
    pub ports: BTreeSet<u16>,
    pub addresses: Vec<IpAddr>,
}

pub struct Parent<'a> {
    pub object: &'a Arc<Gateway>,
    pub rejected: Option<Fault>,
    pub listeners: Vec<Listener<'a>>,
}

pub struct Listener<'a> {
    pub spec: &'a types::Listener,
    /// Present if it is accepted.
    pub transport: Option<Transport>,
    /// Whether it is on port 80 or 443 of the nodes.
    pub is_shared: bool,
    pub namespaces: Admission<'a>,
    /// The hosts of the routes that are attached to it.
    pub hosts: BTreeSet<&'a str>,
    pub outcome: ListenerOutcome,
}

impl<'a> Entry<'a> {
    pub fn gateway(&self) -> &'a Gateway {
        self.parents[0].object
    }

    /// The accepted listeners.
    pub fn listeners(&self) -> impl Iterator<Item = &Listener<'a>> {
        self.parents.iter().flat_map(|parent| &parent.listeners).filter(|it| it.transport.is_some())
    }
}

impl types::Listener {
    pub(crate) fn is_passthrough(&self) -> bool {
        self.protocol == "TLS" && self.tls.mode == "Passthrough"
    }
}

/// The namespaces from which routes or ListenerSets may attach.
pub enum Admission<'a> {
    None,
    All,
    Only(&'a str),
    /// With the verdicts so far: a selector may be long, and routes many.
    Selected(LabelSelector, RefCell<HashMap<String, bool>>),
}

impl<'a> Admission<'a> {
    fn new(namespaces: &Namespaces, default: &str, own: &'a str) -> Self {
        match (namespaces.from.as_deref().unwrap_or(default), &namespaces.selector) {
            ("All", _) => Self::All,
            ("Same", _) => Self::Only(own),
            ("Selector", Some(json)) => {
                let selector = LabelSelector::from_slice(json.to_string().as_bytes());
                selector.map_or(Self::None, |selector| Self::Selected(selector, RefCell::default()))
            }
            _ => Self::None,
        }
    }

    pub(crate) fn admits(&self, input: &Input<'_>, namespace: &str) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Only(own) => *own == namespace,
            Self::Selected(selector, verdicts) => *verdicts.borrow_mut().entry(namespace.into()).or_insert_with(|| {
                input.lookup.namespace(namespace).is_some_and(|namespace| {
                    selector.to_selector().is_ok_and(|selector| selector.matches_by(|key| namespace.label(key)))
                })
            }),
        }
    }
}

/// Returns our Gateways by precedence.
pub fn select<'a>(input: &Input<'a>, usage: &mut Usage<'a>) -> Vec<Entry<'a>> {
    let objects = input.gateways;
    let mut gateways: Vec<_> = objects.gateways.values().filter(|it| objects.class_of(it).is_some()).collect();
    gateways.sort_by_key(|it| it.precedence());
    let mut sets: HashMap<Key, Vec<&Arc<Gateway>>> = HashMap::new();
    for set in objects.listener_sets.values() {
        let parent = &set.spec.parent_ref;
        if parent.parent_kind() == Some(Kind::Gateway) {
            sets.entry(parent.key(&set.key.namespace)).or_default().push(set);
        }
    }
    sets.values_mut().for_each(|sets| sets.sort_by_key(|it| it.precedence()));
    gateways.into_iter().map(|it| entry(input, it, sets.remove(&it.key).unwrap_or_default(), usage)).collect()
}

impl types::Reference {
    pub(crate) fn parent_kind(&self) -> Option<Kind> {
        let kind = self.kind.as_deref().unwrap_or("Gateway");
        let found = [Kind::Gateway, Kind::ListenerSet].into_iter().find(|it| it.name() == kind);
        found.filter(|_| self.group.as_deref().is_none_or(|group| group == GROUP))
    }
}

fn entry<'a>(
    input: &Input<'_>,
    gateway: &'a Arc<Gateway>,
    sets: Vec<&'a Arc<Gateway>>,
    usage: &mut Usage<'a>,
) -> Entry<'a> {
    let is_shared = gateway.spec.addresses.is_empty()
        && match gateway.spec.infrastructure.annotations.get(ADDRESSES) {
            Some(request) => request.trim() == "nodes",
            None => !input.has_balancer_addresses(),
        };
    let checked = match source_ranges::of_gateway(gateway) {
        Some(ranges) if is_shared && ranges.len() > GATEWAY_RANGES_MAX => {
            Err(Fault::new("LimitExceeded", format!("it may have {GATEWAY_RANGES_MAX} source ranges")))
        }
        _ => check(input, gateway),
    };
    let mut entry = Entry {
        parents: Vec::new(),
        is_shared,
        ports: BTreeSet::new(),
        addresses: checked.clone().unwrap_or_default(),
    };
    let admission = Admission::new(&gateway.spec.allowed_listeners.namespaces, "None", &gateway.key.namespace);
    let mut taken = Taken::default();
    for object in [gateway].into_iter().chain(sets) {
        let namespace = &object.key.namespace;
        let rejected = match entry.parents.first() {
            None => checked.clone().err(),
            Some(_) if !admission.admits(input, namespace) => {
                Some(Fault::new("NotAllowed", "the Gateway's allowedListeners do not include this namespace"))
            }
            Some(first) if first.rejected.is_some() => {
                Some(Fault::new("ParentNotAccepted", "the Gateway is not accepted"))
            }
            Some(_) => {
                object.unreadable.as_ref().or(object.restriction.as_ref()).map(|cause| Fault::new("Invalid", cause))
            }
        };
        let rejected = rejected.or_else(|| usage.take(namespace, Limit::Listeners, object.spec.listeners.len()).err());
        let specs = if rejected.is_none() { &object.spec.listeners[..] } else { &[] };
        let mut listeners: Vec<_> = specs.iter().map(|spec| listener(spec, namespace, is_shared)).collect();
        // The balancer refuses a whole Service for one port that is reserved or taken on the nodes.
        if is_shared && *namespace != gateway.key.namespace {
            let adds_port = |it: &Listener<'_>| !it.is_shared && !entry.ports.contains(&it.spec.port);
            for listener in listeners.iter_mut().filter(|it| it.transport.is_some() && adds_port(it)) {
                let cause = "only the Gateway's namespace may open a port of the nodes";
                listener.reject(Fault::new("PortUnavailable", format!("{cause}: give the Gateway its own address")));
            }
        }
        taken.resolve_conflicts(&mut listeners);
        taken.resolve_node_ports(&mut listeners);
        for listener in listeners.iter_mut().filter(|it| it.transport.is_some()) {
            let port = listener.spec.port;
            let host = &listener.spec.hostname;
            let counted = match listener.is_shared {
                true => usage.take(namespace, Limit::HostBytes, host.len() + gateway.key.namespace.len()),
                false => usage.take(namespace, Limit::Ports, usize::from(!entry.ports.contains(&port))),
            };
            match counted {
                Ok(()) => entry.ports.extend((!listener.is_shared).then_some(port)),
                Err(fault) => listener.reject(fault),
            }
        }
        entry.parents.push(Parent { object, rejected, listeners });
    }
    entry
}

/// Returns the addresses that an acceptable Gateway requests.
fn check(input: &Input<'_>, gateway: &Gateway) -> Result<Vec<IpAddr>, Fault> {
    if let Some(cause) = gateway.unreadable.as_ref().or(gateway.restriction.as_ref()) {
        return Err(Fault::new("Invalid", cause));
    }
    // These annotations go to the Gateway's Service, where a cloud may understand more than the source ranges.
    let unknown = gateway.spec.infrastructure.annotations.iter();
    let mut unknown = unknown.filter(|(key, _)| !input.has_cloud && *key != source_ranges::ANNOTATION);
    if let Some(cause) = unknown.find_map(|(key, value)| misplaced_restriction(key, value)) {
        return Err(Fault::new("Invalid", format!("{cause}: only {} is", source_ranges::ANNOTATION)));
    }
    if gateway.metadata.annotations.get_str(SHARED_WITH).is_some_and(|guests| guests.len() > 8192) {
        return Err(Fault::new("LimitExceeded", format!("{SHARED_WITH} may have 8192 bytes")));
    }
    if gateway.spec.infrastructure.parameters_ref.is_some()
        || input.gateways.class_of(gateway).is_some_and(|class| class.spec.parameters_ref.is_some())
    {
        return Err(Fault::new("InvalidParameters", "neither a Gateway nor its class may have a parametersRef"));
    }
    let unsupported = || Fault::new("UnsupportedAddress", "only addresses of the type IPAddress are supported");
    let addresses = gateway.spec.addresses.iter().filter_map(|address| match address.r#type.as_deref() {
        None | Some("IPAddress") if address.value.is_empty() => None,
        None | Some("IPAddress") => Some(address.value.parse().map_err(|_| unsupported())),
        _ => Some(Err(unsupported())),
    });
    addresses.collect()
}

fn listener<'a>(spec: &'a types::Listener, namespace: &'a str, is_shared: bool) -> Listener<'a> {
    let (transport, kinds): (_, &[Kind]) = match spec.protocol.as_str() {
        "HTTP" => (Some(Transport::Http), &[Kind::HttpRoute, Kind::GrpcRoute]),
        "HTTPS" => (Some(Transport::Tls), &[Kind::HttpRoute, Kind::GrpcRoute]),
        "TLS" => (Some(Transport::Tls), &[Kind::TlsRoute]),
        "TCP" => (Some(Transport::Tcp), &[Kind::TcpRoute]),
        _ => (None, &[]),
    };
    let wanted = &spec.allowed_routes.kinds;
    let names = |it: &types::Reference, kind: &Kind| {
        it.group.as_deref().is_none_or(|group| group == GROUP) && it.kind.as_deref() == Some(kind.name())
    };
    let is_wanted = |kind: &Kind| wanted.is_empty() || wanted.iter().any(|it| names(it, kind));
    let unknown = wanted.iter().find(|it| !kinds.iter().any(|kind| names(it, kind)));
    let outcome = ListenerOutcome {
        name: spec.name.clone(),
        kinds: kinds.iter().copied().filter(is_wanted).collect(),
        rejected: transport.is_none().then(|| {
            Fault::new("UnsupportedProtocol", format!("{} is not one of HTTP, HTTPS, TLS and TCP", spec.protocol))
        }),
        unresolved: unknown.map(|it| {
            let kind = it.kind.as_deref().unwrap_or_default();
            Fault::new("InvalidRouteKinds", format!("{kind} is not supported with the protocol {}", spec.protocol))
        }),
        ..ListenerOutcome::default()
    };
    Listener {
        spec,
        transport,
        is_shared: is_shared
            && matches!((spec.port, transport), (80, Some(Transport::Http)) | (443, Some(Transport::Tls))),
        namespaces: Admission::new(&spec.allowed_routes.namespaces, "Same", namespace),
        hosts: BTreeSet::new(),
        outcome,
    }
}

impl Listener<'_> {
    fn reject(&mut self, fault: Fault) {
        (self.transport, self.outcome.rejected) = (None, Some(fault));
    }
}

/// What the accepted listeners of a Gateway have.
#[derive(Default)]
struct Taken<'a> {
    transports: HashMap<u16, Transport>,
    hosts: HashSet<(u16, &'a str)>,
    /// Whether those on ports 80 and 443 are shared, once there is one.
    is_shared: Option<bool>,
}

impl<'a> Taken<'a> {
    /// The proxy has both port 80 and 443 of a node or neither, so a shared Gateway's Service cannot have one of them.
    /// A listener loses to those of an earlier object, and within one object to a shared one.
    fn resolve_node_ports(&mut self, listeners: &mut [Listener<'a>]) {
        let competes = |it: &Listener<'_>| it.transport.is_some() && PORTS.contains(&it.spec.port);
        let has_shared = listeners.iter().filter(|it| competes(it)).map(|it| it.is_shared).max();
        self.is_shared = self.is_shared.or(has_shared);
        for listener in listeners {
            if competes(listener) && Some(listener.is_shared) != self.is_shared {
                let cause = "another listener has port 80 or 443 of the nodes";
                listener.reject(Fault::new("PortUnavailable", format!("{cause}: give the Gateway its own address")));
            }
        }
    }

    /// A listener loses to those of an earlier object. Within one object, both sides of a conflict lose.
    fn resolve_conflicts(&mut self, listeners: &mut [Listener<'a>]) {
        let conflict = |port: u16, is_protocol| match is_protocol {
            true => Fault::new("ProtocolConflict", format!("another listener has port {port} with another protocol")),
            false => Fault::new("HostnameConflict", format!("another listener has this hostname on port {port}")),
        };
        for listener in listeners.iter_mut().filter(|it| it.transport.is_some()) {
            let port = listener.spec.port;
            let is_protocol = self.transports.get(&port).is_some_and(|it| Some(*it) != listener.transport);
            if is_protocol || self.hosts.contains(&(port, listener.spec.hostname.as_str())) {
                listener.reject(conflict(port, is_protocol));
            }
        }
        let left: Vec<_> = listeners.iter().filter_map(|it| Some((it.spec, it.transport?))).collect();
        for listener in listeners {
            let (spec, Some(transport)) = (listener.spec, listener.transport) else { continue };
            let on_port = || left.iter().filter(|(other, _)| other.port == spec.port);
            let is_protocol = on_port().any(|(_, other)| *other != transport);
            if is_protocol || on_port().filter(|(other, _)| other.hostname == spec.hostname).count() > 1 {
                listener.reject(conflict(spec.port, is_protocol));
            } else {
                self.transports.insert(spec.port, transport);
                self.hosts.insert((spec.port, &spec.hostname));
            }
        }
    }
}
