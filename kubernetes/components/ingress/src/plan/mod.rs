//! Turns Ingresses and Gateways into the proxy's configuration. A part that is wrong becomes a [`Problem`] and affects
//! nothing else.
//!
//! The controller and every node run the same function. Endpoints are not part of it: a plan only names its
//! [`backends`], so that a change of pods costs no new plan. [`parts`] calls the function for only those
//! Ingresses and routes that a change concerns.
//!
//! | module | what [`plan`] uses of it |
//! |---|---|
//! | [`ingress`] | `claims` of hosts; `add`, which makes the sites on ports 80 and 443 |
//! | [`gateway`] | `claims` and `keep_hosts` of shared Gateways; `add`, which makes sites, the other frontends and the `Outcome` |
//! | [`acme`] | `add`, which gives those sites certificates and challenges, and makes the `Outcome` |

pub mod acme;
pub mod backends;
mod external;
#[cfg(test)]
pub mod fixture;
pub mod gateway;
pub mod ingress;
pub mod limits;
pub mod owners;
pub mod parts;
pub mod settings;
mod source_ranges;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject,
    core::{ConfigMap, Secret, Service},
    networking::Ingress,
};

use self::{backends::Wanted, limits::Usage, owners::Owners, settings::Settings};
use crate::{
    PORTS,
    certificate::Checked,
    config::{Config, Filter, Frontend, Transport},
};

/// The ConfigMap in `kube-system` with the load balancers' addresses.
pub const POOL: &str = "rudder-load-balancer";

/// Objects by key. What is asked for is watched, and Secrets and ConfigMaps are copied to the workers, so ask only for
/// what the referring object may use. `None` means missing: a plan for which something was not loaded is discarded.
pub trait Lookup {
    /// A Secret of the type `kubernetes.io/tls`.
    fn certificate(&self, key: &Key) -> Option<Arc<Checked>>;
    /// The certificate and key in a Secret of any type.
    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>>;
    /// A Secret of any type. A worker's copy has only `data`, without `tls.key`.
    fn secret(&self, key: &Key) -> Option<Arc<Secret>>;
    /// A worker's copy has only `data` and `binaryData`.
    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>>;
    fn service(&self, key: &Key) -> Option<Arc<Service>>;
    /// A Namespace's metadata, for its labels.
    fn namespace(&self, name: &str) -> Option<Arc<dyn ApiObject>>;
}

#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// Those of our classes, the oldest first.
    pub ingresses: &'a [Arc<Ingress>],
    /// Those of [`Self::gateways`] that are planned.
    pub routes: &'a [Arc<gateway::Route>],
    pub gateways: &'a gateway::Objects,
    pub settings: &'a Settings,
    /// [`Plan::record`] of an earlier plan.
    pub record: &'a str,
    /// Whether a cloud provider manages the nodes.
    pub has_cloud: bool,
    pub lookup: &'a dyn Lookup,
}

impl Input<'_> {
    /// Looks up a certificate by the name that [`Plan::certificate`] has given it.
    pub fn certificate(&self, name: &str) -> Option<Arc<Checked>> {
        let (namespace, name) = name.split_once('/')?;
        self.lookup.key_pair(&Key::new(namespace, name))
    }

    /// Whether load balancers get addresses of their own, from the pool or a cloud.
    pub(crate) fn has_balancer_addresses(&self) -> bool {
        let pool = || self.lookup.config_map(&Key::new(settings::NAMESPACE, POOL));
        self.has_cloud
            || pool().is_some_and(|pool| pool.data.get_str("addresses").is_some_and(|it| !it.trim().is_empty()))
    }
}

#[derive(Default)]
pub struct Plan {
    /// Without `backends`. The frontends of ports 80 and 443 are added last, both or none.
    pub config: Config,
    /// By the name that routes use.
    pub backends: BTreeMap<String, Wanted>,
    /// The Ingresses that have a route, or a rule that only names a host.
    pub served: BTreeSet<Key>,
    /// The namespace of each host.
    pub owners: BTreeMap<String, String>,
    /// See [`Settings::published`].
    pub published: Vec<String>,
    pub problems: Vec<Problem>,
    /// By name, when the certificates expire that are in their last days or beyond.
    pub running_out: BTreeMap<String, i64>,
    pub gateway: gateway::Outcome,
    pub bundles: gateway::Bundles,
    pub acme: acme::Outcome,
    /// By namespace.
    pub usage: HashMap<String, Usage>,
}

/// The object that an event is about.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    pub api_version: String,
    pub kind: String,
    pub key: Key,
    pub uid: String,
}

impl<K: ApiObject> From<&K> for Subject {
    fn from(object: &K) -> Self {
        let api_version = object.api_version().into();
        let kind = object.kind().into();
        Self { api_version, kind, key: Key::from_object(object), uid: object.uid().into() }
    }
}

/// A Warning event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Problem {
    pub subject: Subject,
    pub reason: &'static str,
    pub message: String,
}

impl Plan {
    /// The owners in the form in which they are stored.
    pub fn record(&self) -> String {
        owners::record(&self.owners)
    }

    pub fn warn(&mut self, subject: impl Into<Subject>, reason: &'static str, message: String) {
        self.problems.push(Problem { subject: subject.into(), reason, message });
    }

    /// Returns the name for a target. See [`Wanted::check`] for whether it can work.
    pub fn backend(&mut self, wanted: Wanted) -> String {
        let name = wanted.name();
        if !self.backends.contains_key(&name) {
            self.backends.insert(name.clone(), wanted);
        }
        name
    }

    /// Adds the certificate of a Secret, and returns its name.
    pub fn certificate(&mut self, key: &Key, checked: &Checked) -> String {
        let name = key.to_string();
        self.config.certificates.entry(name.clone()).or_insert_with(|| checked.pem.clone());
        if checked.is_running_out() {
            self.running_out.insert(name.clone(), checked.validity.end);
        }
        name
    }

    /// Adds CA certificates under a name that says where they are from, and returns the name.
    pub fn authority(&mut self, name: String, pem: &str) -> String {
        self.config.authorities.entry(name.clone()).or_insert_with(|| pem.to_owned());
        name
    }
}

pub fn plan(input: &Input<'_>) -> Plan {
    let mut plan = Plan::default();
    plan.config.settings = input.settings.proxy.clone();
    plan.published.clone_from(&input.settings.published);
    plan.problems.clone_from(&input.settings.problems);
    let (admitted, refused) = limits::admit(input.ingresses, &mut plan);

    let mut claims = ingress::claims(&admitted);
    claims.extend(ingress::claims(&refused).into_iter().map(|claim| owners::Claim { only_keeps: true, ..claim }));
    let attached = gateway::Attached::new(input);
    claims.extend(gateway::claims(input, &attached));
    let wildcards = ingress::fallback_wildcards(&admitted);
    if !wildcards.is_empty() {
        owners::keep_recorded(&mut claims, input.record, false, |entry| wildcards.contains(entry));
    }
    gateway::keep_hosts(input, &attached, &mut claims);
    let owners = Owners::new(claims, input.record, input.settings.proxy.shares_hosts);
    plan.owners = owners.namespaces();

    let input = &Input { ingresses: &admitted, ..*input };
    ingress::add(input, &refused, &owners, &mut plan);
    limits::guard(&admitted, &refused, &mut plan);
    ingress::settle_passthrough(&admitted, &mut plan);
    gateway::add(input, attached, &owners, &mut plan);
    if let Some(key) = &input.settings.unknown_restriction {
        close_all(input, key, &mut plan);
    }
    acme::add(input, &owners, &mut plan);
    external::warn(input, &mut plan);

    if !admitted.is_empty() || plan.config.sites.keys().any(|site| PORTS.contains(&site.port)) {
        plan.config.settings.source_ranges = source_ranges::of_proxy(input);
        for (port, transport) in PORTS.into_iter().zip([Transport::Http, Transport::Tls]) {
            plan.config.frontends.insert(port, Frontend { transport, public_port: port, gateway: 0 });
        }
    }
    plan
}

/// Refuses everything but ACME challenges, because the settings have this unknown restriction.
fn close_all(input: &Input<'_>, key: &str, plan: &mut Plan) {
    for site in plan.config.sites.values_mut() {
        site.script = None;
        site.stream = None;
        for route in site.routes.iter_mut().filter(|route| !route.is_challenge) {
            route.filters = vec![Filter::Respond { status: 503, body: "Service Unavailable\n".into() }];
        }
    }
    let map = Key::new(settings::NAMESPACE, settings::NAME);
    let message = format!("requests get 503: {key} in the ConfigMap {map} is not a setting and may restrict access");
    for ingress in input.ingresses {
        plan.warn(&**ingress, "InvalidSetting", message.clone());
    }
}
