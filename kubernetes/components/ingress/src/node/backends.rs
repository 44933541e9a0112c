//! The endpoints of a plan's backends. A change of a Service or its EndpointSlices costs only that Service's backends.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, hash_map::Entry},
    sync::Arc,
};

use api_client::Key;
use api_types::{core::Service, discovery::EndpointSlice};
use tracing::warn;

use super::policies::LocalPolicies;
use crate::{
    config::{Backend, Changes},
    plan::backends::Wanted,
};

/// The endpoints and ports of EndpointSlices that are read for one namespace. Each backend of a Service reads all its
/// slices again.
const MAX_ENTRIES: usize = 500_000;

#[derive(Clone, Copy)]
pub struct Read<'a> {
    pub service: &'a dyn Fn(&Key) -> ServiceAndSlices,
    /// It returns `None` while this node is not known.
    pub policies: &'a dyn Fn() -> Option<LocalPolicies>,
}

type ServiceAndSlices = (Option<Arc<Service>>, Vec<Arc<EndpointSlice>>);

#[derive(Default)]
pub struct Backends {
    pub resolved: BTreeMap<String, Backend>,
    /// The Services whose backends also depend on [`LocalPolicies`].
    pub aliased: BTreeSet<Key>,
    /// By Service. Those without one are under the empty key.
    wanted: BTreeMap<Key, BTreeMap<String, Wanted>>,
    /// The key in `wanted` of each backend.
    keys: HashMap<String, Key>,
    /// The entries that count for each Service, and for each namespace.
    costs: HashMap<Key, usize>,
    totals: HashMap<String, usize>,
    /// The Services that do not fit.
    refused: BTreeSet<Key>,
}

impl Backends {
    pub fn uses(&self, service: &Key) -> bool {
        self.wanted.contains_key(service)
    }

    pub fn services(&self) -> impl Iterator<Item = &Key> {
        self.wanted.keys()
    }

    /// Takes a change of the plan.
    pub fn follow(
        &mut self,
        removed: Vec<String>,
        written: BTreeMap<String, Wanted>,
        read: Read<'_>,
    ) -> Changes<String, Backend> {
        let mut changes = Changes::new();
        let mut differing = BTreeSet::new();
        for name in removed {
            let key = self.keys.remove(&name).expect("a plan removes only what it has written");
            self.wanted.entry(key.clone()).or_default().remove(&name);
            changes.extend(self.resolved.remove(&name).map(|_| (name, None)));
            differing.insert(key);
        }
        // A backend's name says all that is wanted of it.
        for (name, wanted) in written {
            if let Entry::Vacant(entry) = self.keys.entry(name.clone()) {
                let key = entry.insert(wanted.service_key().cloned().unwrap_or_default());
                self.wanted.entry(key.clone()).or_default().insert(name, wanted);
                differing.insert(key.clone());
            }
        }
        for key in &differing {
            let wanted = &self.wanted[key];
            if wanted.values().any(|it| it.is_aliased) {
                self.aliased.insert(key.clone());
            } else {
                self.aliased.remove(key);
            }
            if wanted.is_empty() {
                self.wanted.remove(key);
            }
        }
        changes.extend(self.refresh(differing, read));
        changes
    }

    /// Reads these Services again.
    pub fn refresh(&mut self, services: BTreeSet<Key>, read: Read<'_>) -> Changes<String, Backend> {
        let mut changes = Changes::new();
        let mut relieved = BTreeSet::new();
        for key in &services {
            if self.resolve(key, read, &mut changes) {
                relieved.insert(&key.namespace);
            }
        }
        for key in Vec::from_iter(self.refused.iter().filter(|key| relieved.contains(&key.namespace)).cloned()) {
            self.resolve(&key, read, &mut changes);
        }
        changes
    }

    /// Returns whether the Service costs less than before.
    fn resolve(&mut self, key: &Key, read: Read<'_>, changes: &mut Changes<String, Backend>) -> bool {
        let none = BTreeMap::new();
        let wanted = self.wanted.get(key).unwrap_or(&none);
        let (service, slices) = (read.service)(key);
        let cost = wanted.len() * slices.iter().map(|it| 1 + it.endpoints.len() + it.ports.len()).sum::<usize>();
        let before = self.costs.remove(key).unwrap_or(0);
        let others = self.totals.remove(&key.namespace).unwrap_or(0) - before;
        let fits = others + cost <= MAX_ENTRIES;
        if fits {
            self.refused.remove(key);
        } else if self.refused.insert(key.clone()) {
            warn!(service = %key, limit = MAX_ENTRIES, "too many endpoints in a namespace: this Service gets 503");
        }
        let cost = if fits { cost } else { 0 };
        self.costs.extend((cost > 0).then(|| (key.clone(), cost)));
        self.totals.extend((others + cost > 0).then(|| (key.namespace.clone(), others + cost)));
        for (name, wanted) in wanted {
            let mut backend = fits.then(|| wanted.resolve(service.as_deref(), &slices).ok()).flatten();
            let mut closed = HashSet::new();
            if let Some(Backend { endpoints, .. }) = backend.as_mut().filter(|_| wanted.is_aliased) {
                closed = match (read.policies)() {
                    Some(policies) => policies.closed(&slices, endpoints),
                    None => endpoints.iter().copied().collect(),
                };
                endpoints.retain(|endpoint| !closed.contains(endpoint));
            }
            if self.resolved.get(name) != backend.as_ref() {
                if !closed.is_empty() {
                    warn!(service = %key, ?closed, "an ExternalName skips pods whose policies do not admit the proxy");
                }
                self.resolved.remove(name);
                self.resolved.extend(backend.clone().map(|backend| (name.clone(), backend)));
                changes.push((name.clone(), backend));
            }
        }
        cost < before
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use serde_json::json;

    use super::*;
    use crate::plan::{Plan, backends::Port, fixture::decode};

    fn wanted(services: &[(&str, &str)]) -> BTreeMap<String, Wanted> {
        let mut plan = Plan::default();
        for (namespace, name) in services {
            plan.backend(Wanted::service(Key::new(*namespace, *name), Port::Number(80)));
        }
        plan.backends
    }

    fn service() -> Option<Arc<Service>> {
        Some(decode(&json!({"spec": {"ports": [{"port": 80, "protocol": "TCP"}]}})))
    }

    fn names(changes: Changes<String, Backend>) -> Vec<String> {
        changes.iter().map(|(name, backend)| format!("{}{name}", if backend.is_some() { '+' } else { '-' })).collect()
    }

    #[test]
    fn a_change_reads_and_sends_only_its_own_service() {
        let address = Cell::new("10.0.0.1");
        let reads = RefCell::new(Vec::new());
        let read = |key: &Key| {
            reads.borrow_mut().push(key.name.clone());
            let slice = json!({"endpoints": [{"addresses": [address.get()]}], "ports": [{"name": "", "port": 8080}]});
            (service(), vec![decode(&slice)])
        };
        let read = Read { service: &read, policies: &|| None };
        let mut backends = Backends::default();
        assert_eq!(names(backends.follow(Vec::new(), wanted(&[("n", "a"), ("n", "b")]), read)), ["+n/a:80", "+n/b:80"]);
        assert_eq!(names(backends.refresh([Key::new("n", "a")].into(), read)), [""; 0]);
        address.set("10.0.0.2");
        reads.take();
        assert_eq!(names(backends.refresh([Key::new("n", "b")].into(), read)), ["+n/b:80"]);
        let changes = backends.follow(vec!["n/a:80".into()], wanted(&[("n", "b"), ("n", "c")]), read);
        assert_eq!(names(changes), ["-n/a:80", "+n/c:80"]);
        assert!(!backends.uses(&Key::new("n", "a")));
        assert_eq!(reads.take(), ["b", "a", "c"]);
    }

    #[test]
    fn only_an_alias_loses_the_pods_that_a_policy_closes() {
        let slice = json!({"endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"name": "", "port": 8080}]});
        let pod = json!({"metadata": {"namespace": "n"}, "status": {"podIPs": [{"ip": "10.0.0.1"}]}});
        let policies = RefCell::new(vec![decode(&json!({"metadata": {"namespace": "n"}}))]);
        let local = || {
            let node = decode(&json!({"spec": {"podCIDRs": ["10.0.0.0/24"]}}));
            let policies = policies.borrow().clone();
            Some(LocalPolicies { node, pods: vec![decode(&pod)], policies, proxy_namespace: None })
        };
        let read = Read { service: &|_| (service(), vec![decode(&slice)]), policies: &local };
        let mut plan = Plan::default();
        let names = [false, true].map(|is_aliased| {
            plan.backend(Wanted { is_aliased, ..Wanted::service(Key::new("n", "a"), Port::Number(80)) })
        });
        let counts = |backends: &Backends| names.each_ref().map(|name| backends.resolved[name].endpoints.len());
        let mut backends = Backends::default();
        backends.follow(Vec::new(), plan.backends, read);
        assert_eq!(counts(&backends), [1, 0]);
        policies.take();
        backends.refresh(backends.aliased.clone(), read);
        assert_eq!(counts(&backends), [1, 1]);
    }

    #[test]
    fn long_endpoint_lists_cost_only_their_namespace_and_only_while_they_are_used() {
        let slice: Arc<EndpointSlice> = decode(&json!({"endpoints": vec![json!({}); 1000]}));
        let read = |_: &Key| (service(), vec![slice.clone(); 250]);
        let read = Read { service: &read, policies: &|| None };
        let mut backends = Backends::default();
        let all = [("big", "b"), ("big", "c"), ("small", "a")];
        assert_eq!(names(backends.follow(Vec::new(), wanted(&all), read)), ["+big/b:80", "+small/a:80"]);
        assert_eq!(names(backends.follow(vec!["big/b:80".into()], wanted(&[]), read)), ["-big/b:80", "+big/c:80"]);
    }
}
