//! Turns Ingresses into the proxy's routing. A part that is wrong becomes a [`Problem`] and affects nothing else.

pub mod backends;
pub mod class;
mod limits;
pub mod owners;
mod routes;
#[cfg(test)]
mod tests;
mod tls;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressClass},
};

use self::{
    backends::ServicePort,
    owners::{DEFAULT_CERTIFICATE, Owners},
};
use crate::{
    certificate::Checked,
    config::{ANY_HOST, Match, Route, Routing, Site, wildcard_of},
};

pub struct Input<'a> {
    /// Those of our classes, the oldest first.
    pub ingresses: &'a [Arc<Ingress>],
    /// The built-in IngressClass.
    pub class: Option<&'a IngressClass>,
    /// [`Owners::record`] of an earlier plan.
    pub record: &'a str,
    pub secret: &'a dyn Fn(&Key) -> Option<Arc<Checked>>,
}

#[derive(Default)]
pub struct Plan {
    pub routing: Routing,
    /// By the name that routes use.
    pub ports: BTreeMap<String, ServicePort>,
    /// The Secrets of the certificates in `routing`.
    pub secrets: BTreeSet<Key>,
    /// The Ingresses that have a route.
    pub served: BTreeSet<Key>,
    pub record: String,
    pub problems: Vec<Problem>,
}

/// A Warning event for an Ingress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Problem {
    pub ingress: Key,
    pub reason: &'static str,
    pub message: String,
}

impl Plan {
    fn warn(&mut self, ingress: &Ingress, reason: &'static str, message: String) {
        self.problems.push(Problem { ingress: Key::from_object(ingress), reason, message });
    }
}

/// What the Ingresses say about one host, each item with the Ingress that it is from.
#[derive(Default)]
struct Host<'a> {
    routes: Vec<(&'a Ingress, Route)>,
    /// The Ingress that has each path of `routes`.
    paths: HashMap<Match, &'a Ingress>,
    certificate: Option<(&'a Ingress, String)>,
}

type Hosts<'a> = BTreeMap<&'a str, Host<'a>>;

pub fn plan(input: &Input<'_>) -> Plan {
    let mut plan = Plan::default();
    let ingresses = limits::admit(input.ingresses, &mut plan);
    let owners = Owners::new(&ingresses, input.record);
    plan.record = owners.record();
    // A host without a valid rule gets a site too, or its requests would go to another namespace's wildcard.
    let mut hosts: Hosts<'_> = owners.hosts().map(|host| (host, Host::default())).collect();
    // Owners come first, so that a namespace with which they share a host cannot displace their paths.
    for is_owner in [true, false] {
        for ingress in &ingresses {
            for host in owners::hosts_of(ingress).chain([ANY_HOST]) {
                if owners.owns(ingress, host) != is_owner {
                    continue;
                }
                match owners.check(ingress, host) {
                    Ok(()) => routes::add(ingress, host, hosts.entry(host).or_default(), &mut plan),
                    Err(message) => plan.warn(ingress, "HostConflict", message),
                }
            }
        }
    }
    for ingress in &ingresses {
        routes::check_annotations(ingress, &mut plan);
        tls::add(ingress, input, &owners, &mut hosts, &mut plan);
    }
    plan.routing.sites = hosts.keys().map(|host| (host.to_string(), site(host, &hosts, &owners))).collect();

    let trusted = input.class.and_then(|class| class.annotation(class::TRUSTED_PROXIES)).unwrap_or_default();
    for network in trusted.split([',', ' ', '\r', '\n']).filter(|network| !network.is_empty()) {
        match network.parse::<ipnet::IpNet>().or_else(|_| network.parse::<std::net::IpAddr>().map(Into::into)) {
            Ok(network) => plan.routing.trusted_proxies.push(network.to_string()),
            Err(_) => input.ingresses.iter().for_each(|ingress| {
                let message = format!("{} of the IngressClass: {network:?} is no network", class::TRUSTED_PROXIES);
                plan.warn(ingress, "InvalidAnnotation", message);
            }),
        }
    }
    plan
}

/// A host's own rules, then those of its wildcard and those without a host as far as its owner accepts them.
fn site(name: &str, hosts: &Hosts<'_>, owners: &Owners<'_>) -> Site {
    let wildcard = wildcard_of(name);
    let names = [Some(name), wildcard.as_deref(), (name != ANY_HOST).then_some(ANY_HOST)];
    let mut site = Site::default();
    for (source, host) in names.into_iter().flatten().filter_map(|source| hosts.get_key_value(source)) {
        let accepted = host.routes.iter().filter(|(ingress, _)| owners.check(ingress, name).is_ok());
        let mut routes: Vec<Route> = accepted
            .map(|(ingress, route)| {
                let is_plain_only = name == ANY_HOST && owners.check(ingress, DEFAULT_CERTIFICATE).is_err();
                Route { is_plain_only, ..route.clone() }
            })
            .collect();
        routes.sort_by_key(|route| match &route.path {
            Match::Exact(_) | Match::Default => 0,
            Match::Prefix(prefix) | Match::Start(prefix) => usize::MAX - prefix.len(),
        });
        site.routes.extend(routes);
        if let (None, Some((ingress, certificate))) = (&site.certificate, &host.certificate)
            && (*source == name || owners.of(name).is_some_and(|owner| owners::shares(ingress, owner)))
        {
            site.certificate = Some(certificate.clone());
        }
    }
    site.routes.sort_by_key(|route| route.path == Match::Default);
    site
}

fn describe(ingress: &Ingress) -> String {
    format!("the Ingress {}/{}", ingress.namespace(), ingress.name())
}
