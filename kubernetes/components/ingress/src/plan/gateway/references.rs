//! References to other objects, and whether a ReferenceGrant permits those that leave their namespace.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use super::{
    Fault, GROUP, Object,
    limits::Limit,
    types::{GrantSpec, Reference},
};
use crate::plan::{Input, Plan};

impl Reference {
    /// Whether it names this kind of the core group, which is the default in its place.
    pub fn is_core(&self, kind: &str) -> bool {
        self.group.as_deref().is_none_or(str::is_empty) && self.kind.as_deref().is_none_or(|it| it == kind)
    }

    pub fn key(&self, default_namespace: &str) -> Key {
        Key::new(self.namespace.as_deref().unwrap_or(default_namespace), &self.name)
    }
}

/// What the ReferenceGrants permit. By a grant's namespace and a source's kind and namespace, it has the kinds and
/// names of the targets in the core group. An empty name stands for all.
#[derive(Clone, Default)]
pub struct Grants(HashMap<[String; 3], HashSet<Arc<[String; 2]>>>);

impl Grants {
    pub fn new<'a>(grants: impl Iterator<Item = &'a Object<GrantSpec>>) -> Self {
        let mut index = Self::default();
        for grant in grants {
            let targets = grant.spec.to.iter().filter(|to| to.group.as_deref().is_none_or(str::is_empty));
            let targets = Vec::from_iter(targets.filter_map(|to| Some(Arc::new([to.kind.clone()?, to.name.clone()]))));
            for from in grant.spec.from.iter().filter(|from| from.group.as_deref() == Some(GROUP)) {
                if let (Some(kind), Some(namespace)) = (&from.kind, &from.namespace) {
                    let source = [&grant.key.namespace, kind, namespace].map(String::clone);
                    index.0.entry(source).or_default().extend(targets.iter().cloned());
                }
            }
        }
        index
    }

    fn permit<S>(&self, from: &Object<S>, kind: &str, to: &Key) -> bool {
        let source = [to.namespace.as_str(), from.kind.name(), from.key.namespace.as_str()].map(str::to_owned);
        let Some(targets) = self.0.get(&source) else { return false };
        ["", to.name.as_str()].into_iter().any(|name| targets.contains(&[kind, name].map(str::to_owned)))
    }
}

/// Returns the key of an object of the core group that `from` may use. `wrong_kind` is the reason for any other kind.
pub fn permit<S>(
    input: &Input<'_>,
    from: &Object<S>,
    to: &Reference,
    kind: &str,
    wrong_kind: &'static str,
) -> Result<Key, Fault> {
    let key = to.key(&from.key.namespace);
    if !to.is_core(kind) {
        return Err(Fault::new(wrong_kind, format!("{key} is not a {kind}, and no other kind is supported")));
    }
    if key.namespace != from.key.namespace && !input.gateways.grants().permit(from, kind, &key) {
        return Err(Fault::new("RefNotPermitted", format!("no ReferenceGrant permits the use of the {kind} {key}")));
    }
    Ok(key)
}

/// Adds a Secret's certificate to the plan, and returns its name. `invalid` is the reason if it is unusable.
pub fn certificate<S>(
    input: &Input<'_>,
    from: &Object<S>,
    to: &Reference,
    invalid: &'static str,
    plan: &mut Plan,
) -> Result<String, Fault> {
    let key = permit(input, from, to, "Secret", invalid)?;
    let fault = |cause: &str| Fault::new(invalid, format!("the Secret {key} {cause}"));
    let checked =
        input.lookup.certificate(&key).ok_or_else(|| fault("is missing, or not of type kubernetes.io/tls"))?;
    checked.leaf.as_ref().map_err(|cause| fault(cause))?;
    Ok(plan.certificate(&key, &checked))
}

/// What a plan knows about CA bundles. Thousands of listeners and policies may name one of a megabyte.
#[derive(Default)]
pub struct Bundles {
    is_valid: HashMap<Key, bool>,
    /// By the namespace that uses them.
    bytes: HashMap<String, usize>,
}

/// Adds the valid ones of some CA bundles to the plan. Returns their name if there is one, and the first fault.
pub fn authority<S>(
    input: &Input<'_>,
    from: &Object<S>,
    bundles: &[Reference],
    wrong_kind: &'static str,
    plan: &mut Plan,
) -> (Option<String>, Option<Fault>) {
    let mut names = Vec::new();
    let mut maps = Vec::new();
    let mut first_fault = None;
    for bundle in bundles {
        let read = permit(input, from, bundle, "ConfigMap", wrong_kind).and_then(|key| {
            let fault = |cause| Fault::new("InvalidCACertificateRef", format!("the ConfigMap {key} {cause}"));
            let map = input.lookup.config_map(&key).ok_or_else(|| fault("does not exist"))?;
            let check = || map.data.get_str("ca.crt").is_some_and(has_authority);
            if !*plan.bundles.is_valid.entry(key.clone()).or_insert_with(check) {
                return Err(fault("has no valid certificate in ca.crt"));
            }
            maps.push(map);
            names.push(key.to_string());
            Ok(())
        });
        first_fault = first_fault.or(read.err());
    }
    if names.is_empty() {
        return (None, first_fault);
    }
    let name = format!("ConfigMap {}", names.join(" "));
    if !plan.config.authorities.contains_key(&name) {
        let texts = Vec::from_iter(maps.iter().filter_map(|map| map.data.get_str("ca.crt")).flat_map(|it| [it, "\n"]));
        let used = plan.bundles.bytes.entry(from.key.namespace.clone()).or_default();
        if let Err(fault) = Limit::AuthorityBytes.take(used, texts.iter().map(|text| text.len()).sum()) {
            return (None, Some(fault));
        }
        plan.config.authorities.insert(name.clone(), texts.concat());
    }
    (Some(name), first_fault)
}

fn has_authority(pem: &str) -> bool {
    let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    certificates.any(|certificate| trust::check_encoding(&certificate).is_ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::{
            Kind,
            tests::{cluster, gateway, listener, put},
        },
        *,
    };
    use crate::plan::fixture::Cluster;

    #[test]
    fn a_grant_pairs_only_its_own_sources_and_targets_until_it_goes() {
        let mut cluster = cluster();
        gateway(&mut cluster, "a/edge", &[listener("HTTP", 80, "a.test")]);
        let from = cluster.gateways.gateways[&Key::new("a", "edge")].clone();
        let permits =
            |cluster: &Cluster, name: &str| cluster.gateways.grants().permit(&*from, "Secret", &Key::new("b", name));
        for (name, source, target) in [("b/one", "a", "mine"), ("b/two", "c", "theirs"), ("c/all", "a", "")] {
            assert!(!permits(&cluster, target));
            let sources = json!([{"group": GROUP, "kind": "Gateway", "namespace": source}]);
            let targets = json!([{"group": "", "kind": "Secret", "name": target}]);
            put(&mut cluster, Kind::ReferenceGrant, name, json!({"from": sources, "to": targets}));
        }
        assert_eq!(["mine", "theirs"].map(|name| permits(&cluster, name)), [true, false]);
        let mut cleared = Cluster { gateways: cluster.gateways.clone(), ..Cluster::default() };
        cleared.gateways.clear(Kind::ReferenceGrant);
        cluster.gateways.set(Kind::ReferenceGrant, Key::new("b", "one"), None);
        assert!(!permits(&cluster, "mine") && !permits(&cleared, "mine"));
    }
}
