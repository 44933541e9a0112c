//! References to other objects, and whether a ReferenceGrant permits those that leave their namespace.

use std::collections::HashMap;

use api_client::Key;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};

use super::{Fault, GROUP, Object, limits::Limit, types::Reference};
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
    let is_source = |it: &Reference| {
        (it.group.as_deref(), it.kind.as_deref()) == (Some(GROUP), Some(from.kind.name()))
            && it.namespace.as_ref() == Some(&from.key.namespace)
    };
    let is_target =
        |it: &Reference| it.kind.is_some() && it.is_core(kind) && (it.name.is_empty() || it.name == key.name);
    let is_granted = || {
        let grants = input.gateways.grants.range(Key::new(&key.namespace, "")..);
        let mut grants = grants.take_while(|(it, _)| it.namespace == key.namespace);
        grants.any(|(_, grant)| grant.spec.from.iter().any(is_source) && grant.spec.to.iter().any(is_target))
    };
    if key.namespace != from.key.namespace && !is_granted() {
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
    let (mut names, mut maps, mut first_fault) = (Vec::new(), Vec::new(), None);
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
    certificates.any(|certificate| RootCertStore::empty().add(certificate).is_ok())
}
