//! The TLS entries of an Ingress.

use std::collections::HashMap;

use api_client::Key;
use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressTLS},
};

use super::{describe, hosts::Hosts, policy::Policy};
use crate::{
    certificate,
    config::ANY_HOST,
    plan::{
        Lookup, Plan,
        owners::{DEFAULT_CERTIFICATE, Owners},
    },
};

const REASON: &str = "InvalidCertificate";

/// By namespace and wildcard, the certificates for wildcards that the namespace does not own. They are for its own
/// hosts below them. The entry without a namespace is the oldest of all.
pub type Wildcards<'a> = HashMap<(Option<&'a str>, String), String>;

fn hosts_of<'a>(ingress: &'a Ingress, tls: &'a IngressTLS) -> Vec<&'a str> {
    let mut names: Vec<&str> = tls.hosts.iter().map(|host| host.as_str()).collect();
    if names.is_empty() {
        names.extend(ingress.spec.rules.iter().map(|rule| rule.host.as_str()));
        names.extend(names.is_empty().then_some(ANY_HOST));
    }
    names
}

pub fn add<'a>(
    ingress: &'a Ingress,
    lookup: &dyn Lookup,
    owners: &Owners,
    (hosts, wildcards): (&mut Hosts<'a>, &mut Wildcards<'a>),
    plan: &mut Plan,
) {
    let namespace = ingress.namespace();
    for tls in &ingress.spec.tls {
        let names = hosts_of(ingress, tls);
        for host in names.iter().filter(|host| owners.controls(namespace, host)) {
            hosts.entry(host).and_modify(|host| host.has_tls = true);
        }
        // An entry without a Secret leaves its hosts to a wildcard's or the default certificate.
        let Some(name) = tls.secret_name.non_empty() else { continue };
        let key = Key::new(namespace, name);
        let Some(secret) = lookup.key_pair(&key) else {
            plan.warn(ingress, REASON, format!("there is no Secret {name}"));
            continue;
        };
        let leaf = match &secret.leaf {
            Ok(leaf) => leaf,
            Err(cause) => {
                plan.warn(ingress, REASON, format!("the Secret {name} {cause}"));
                continue;
            }
        };
        if !secret.is_current() {
            plan.warn(ingress, REASON, format!("the certificate in the Secret {name} has expired or is not valid yet"));
        }
        for host in names {
            if host.starts_with('*') && !(owners.owns(namespace, host) && owners.has_ingress(host)) {
                for user in [Some(namespace), None] {
                    wildcards.entry((user, host.into())).or_insert_with(|| plan.certificate(&key, &secret));
                }
                if !(owners.are_shared && owners.has_ingress(host)) || hosts[host].certificate.is_some() {
                    continue;
                }
            }
            if !owners.controls(namespace, if host == ANY_HOST { DEFAULT_CERTIFICATE } else { host }) {
                plan.warn(
                    ingress,
                    "HostConflict",
                    format!("only the namespace that owns {host:?} sets its certificate"),
                );
                continue;
            }
            let (first, chosen) = hosts.entry(host).or_default().certificate.get_or_insert((ingress, key.to_string()));
            let is_copy = plan.config.certificates.get(chosen) == Some(&secret.pem);
            if *chosen != key.to_string() && !is_copy {
                let message = format!("the Secret {name} is not used for {host:?}: {} comes first", describe(first));
                plan.warn(ingress, "HostConflict", message);
                continue;
            }
            if host != ANY_HOST && !certificate::covers(leaf, host) {
                plan.warn(ingress, REASON, format!("the certificate in the Secret {name} is not valid for {host}"));
            }
            plan.certificate(&key, &secret);
        }
    }
}

/// ingress-nginx also uses an Ingress's certificate for those of its rules' hosts that it is valid for.
pub fn add_by_names<'a>(
    policy: &Policy<'a>,
    lookup: &dyn Lookup,
    owners: &Owners,
    hosts: &mut Hosts<'a>,
    plan: &mut Plan,
) {
    /// Each is parsed again for each host.
    const MAX_ENTRIES: usize = 8;
    let ingress = policy.ingress;
    let namespace = policy.namespace();
    let Some(nginx) = policy.nginx().filter(|_| !ingress.spec.tls.is_empty()) else { return };
    let further = nginx.further_hosts(ingress);
    let names = ingress.spec.rules.iter().map(|rule| rule.host.as_str()).chain(further.iter().map(|(_, it, _)| &**it));
    for name in names.filter(|name| owners.controls(namespace, name)) {
        let Some(host) = hosts.get_mut(name).filter(|host| host.certificate.is_none()) else { continue };
        let secrets = ingress.spec.tls.iter().filter_map(|tls| tls.secret_name.non_empty()).take(MAX_ENTRIES);
        host.certificate = secrets.map(|secret| Key::new(namespace, secret)).find_map(|key| {
            let secret = lookup.key_pair(&key)?;
            certificate::covers(secret.leaf.as_ref().ok()?, name).then(|| (ingress, plan.certificate(&key, &secret)))
        });
    }
}
