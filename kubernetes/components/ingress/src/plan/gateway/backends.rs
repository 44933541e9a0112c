//! The Services that routes name, and the BackendTLSPolicies that apply to them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api_client::Key;
use api_types::core::Service;

use super::{Fault, Kind, MAX_ANCESTORS, Policy, PolicyOutcome, Route, owns, references, types::Reference};
use crate::{
    config::{BackendTls, Trust},
    plan::{
        Input, Plan,
        backends::{Port, Wanted},
    },
};

/// The Gateway through which a route's backends are reached.
#[derive(Clone, Copy)]
pub struct Via<'a> {
    pub gateway: &'a Key,
    pub client_certificate: &'a Result<Option<String>, Fault>,
    /// The client's own TLS reaches the backend, so no policy applies.
    pub is_passthrough: bool,
}

/// The policies of one Service.
#[derive(Default)]
struct Targeted<'a> {
    /// By precedence, each with the name of a port if it has one.
    all: Vec<(Option<&'a str>, &'a Arc<Policy>)>,
    first: HashMap<Option<&'a str>, &'a Arc<Policy>>,
    /// Those with a route to the Service.
    gateways: BTreeSet<Key>,
}

pub struct Backends<'a> {
    input: &'a Input<'a>,
    targets: HashMap<Key, Targeted<'a>>,
    /// A policy that is invalid has none. Only policies in use are resolved, so that no other ConfigMap is watched.
    resolved: HashMap<&'a Key, Option<BackendTls>>,
    policies: BTreeMap<Key, PolicyOutcome>,
}

impl<'a> Backends<'a> {
    pub fn new(input: &'a Input<'a>) -> Self {
        let mut policies: Vec<_> = input.gateways.policies.values().collect();
        policies.sort_by_key(|policy| policy.precedence());
        let mut targets: HashMap<_, Targeted<'_>> = HashMap::new();
        for policy in policies {
            for target in policy.spec.target_refs.iter().filter(|target| target.is_core("Service")) {
                let service = Key::new(&policy.key.namespace, &target.name);
                let targeted = targets.entry(service).or_default();
                let section = target.section_name.as_deref();
                targeted.all.push((section, policy));
                targeted.first.entry(section).or_insert(policy);
            }
        }
        Self { input, targets, resolved: HashMap::new(), policies: BTreeMap::new() }
    }

    /// Returns the backend's name, or nothing if its TLS settings are invalid, which their own status says. Without
    /// `via`, the reference is only checked.
    pub fn resolve(
        &mut self,
        route: &Route,
        to: &Reference,
        via: Option<Via<'_>>,
        plan: &mut Plan,
    ) -> Result<Option<String>, Fault> {
        let key = references::permit(self.input, route, to, "Service", "InvalidKind")?;
        let missing = |message| Fault::new("BackendNotFound", message);
        let port = Port::Number(to.port.ok_or_else(|| missing(format!("the reference to {key} has no port")))?.into());
        let service = self.input.lookup.service(&key);
        let mut wanted = Wanted::service(key.clone(), port.clone());
        wanted.resolve(service.as_deref(), &[]).map_err(missing)?;
        let (Some(via), Some(service)) = (via, service) else { return Ok(None) };
        if self.input.gateways.gateways.get(via.gateway).is_some_and(|gateway| owns(gateway, &service)) {
            return Err(missing(format!("{key} is the Gateway's own Service, so requests could loop")));
        }
        wanted.is_http2 = (route.kind == Kind::GrpcRoute).then_some(true);
        wanted.is_opaque = matches!(route.kind, Kind::TlsRoute | Kind::TcpRoute);
        if !via.is_passthrough && self.input.gateways.unloaded.contains(&Kind::BackendTlsPolicy) {
            return Err(missing(format!("{key} may need TLS, but BackendTLSPolicies cannot be listed")));
        }
        let policy = (!via.is_passthrough).then(|| self.policy(&key, &service, &port, via.gateway, plan));
        if let Some(policy) = policy.flatten() {
            let (Some(Some(tls)), Ok(client_certificate)) = (self.resolved.get(&policy.key), via.client_certificate)
            else {
                return Ok(None);
            };
            wanted.is_opaque = false;
            wanted.tls = Some(BackendTls { client_certificate: client_certificate.clone(), ..tls.clone() });
        }
        Ok(Some(plan.backend(wanted)))
    }

    /// Returns the policy that applies. The Service's first use judges all its policies.
    fn policy(
        &mut self,
        key: &Key,
        service: &Service,
        port: &Port,
        gateway: &Key,
        plan: &mut Plan,
    ) -> Option<&'a Policy> {
        let (key, mut targeted) = self.targets.remove_entry(key)?;
        if targeted.gateways.is_empty() {
            for &(section, policy) in &targeted.all {
                let first = targeted.first[&section];
                let outcome = self.outcome(policy, plan);
                if let Some(name) = section.filter(|name| Port::Name((*name).into()).find(service).is_none()) {
                    let message = format!("the Service {key} has no port {name}");
                    outcome.rejected.get_or_insert(Fault::new("TargetNotFound", message));
                } else if first.key != policy.key {
                    outcome.rejected =
                        Some(Fault::new("Conflicted", format!("{} applies to {key} instead", first.key)));
                }
            }
        }
        targeted.gateways.insert(gateway.clone());
        let first: &HashMap<Option<&str>, &'a Arc<Policy>> = &targeted.first;
        let policy = first.get(&port.find(service).map(|port| &*port.name)).or_else(|| first.get(&None)).copied();
        self.targets.insert(key, targeted);
        policy.map(Arc::as_ref)
    }

    /// Returns the outcomes of the policies that are in use.
    pub fn finish(mut self) -> BTreeMap<Key, PolicyOutcome> {
        for Targeted { all, gateways, .. } in self.targets.values() {
            for (_, policy) in all {
                if let Some(outcome) = self.policies.get_mut(&policy.key) {
                    outcome.ancestors.extend(gateways.iter().take(MAX_ANCESTORS).cloned());
                }
            }
        }
        self.policies
    }

    fn outcome(&mut self, policy: &'a Arc<Policy>, plan: &mut Plan) -> &mut PolicyOutcome {
        self.policies.entry(policy.key.clone()).or_insert_with(|| {
            let spec = &policy.spec.validation;
            let (authority, unresolved) =
                references::authority(self.input, policy, &spec.ca_certificate_refs, "InvalidKind", plan);
            let trust = match (&policy.unreadable, authority, spec.well_known.as_deref()) {
                (Some(cause), ..) => Err(Fault::new("Invalid", cause)),
                (_, Some(name), _) => Ok(Trust::Authority(name)),
                _ if unresolved.is_some() => Err(Fault::new("NoValidCACertificate", "no caCertificateRef is valid")),
                (.., Some("System")) => Ok(Trust::System),
                _ => Err(Fault::new("Invalid", "it needs caCertificateRefs, or wellKnownCACertificates: System")),
            };
            // A name of an unknown type becomes one that no certificate has.
            let names =
                spec.subject_alt_names.iter().map(|it| it.hostname.clone().or(it.uri.clone()).unwrap_or_default());
            let tls = trust.clone().ok().map(|trust| BackendTls {
                server_name: Some(spec.hostname.clone()),
                trust,
                names: names.collect(),
                client_certificate: None,
            });
            self.resolved.insert(&policy.key, tls);
            PolicyOutcome { policy: policy.clone(), ancestors: BTreeSet::new(), rejected: trust.err(), unresolved }
        })
    }
}
