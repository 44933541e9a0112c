//! Gives sites without a lasting certificate of their own one from ACME, answers their pending challenges, and lists
//! what the controller is to order.
//!
//! A certificate belongs to a name and a namespace. Its key stays in `kube-system`, and its challenge is answered only
//! on that namespace's sites.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject as _,
    core::{ConfigMap, ObjectReference},
    meta::ObjectMeta,
    networking::Ingress,
};

pub use super::settings::{Acme as Authority, NAMESPACE};
use super::{Input, Plan, Subject, gateway::Gateway, ingress::further_hosts, owners::Owners, settings::Settings};
use crate::{
    PORTS,
    certificate::Checked,
    config::{ANY_HOST, Filter, PathMatch, Route, Site, SiteKey, Source, wildcard_of},
};

/// The ConfigMap in `kube-system` with the answers to pending challenges, by [`Wanted::name`].
pub const CHALLENGES: &str = "rudder-acme-challenges";
/// With the value `false`, the hosts of an Ingress, Gateway or ListenerSet get no certificates.
pub(super) const SWITCH: &str = "rudder.io/acme";
/// Reserved and customary top-level domains that no public authority issues for.
pub(super) const PRIVATE_DOMAINS: [&str; 14] = [
    "alt",
    "arpa",
    "corp",
    "example",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "svc",
    "test",
];

#[derive(Default)]
pub struct Outcome {
    /// Filled by `gateway::add`, by the value of `Tls::listener` in their sites.
    pub listeners: HashMap<String, Listener>,
    /// Filled by `ingress::add`: the sites that present another namespace's wildcard or default certificate.
    pub borrowing: HashSet<SiteKey>,
    /// Absent while nothing may be ordered.
    pub authority: Option<Authority>,
    /// By name.
    pub wanted: BTreeMap<String, Wanted>,
}

/// An HTTPS listener for which [`is_offered`] holds. It is programmed even without a certificate of its own.
pub struct Listener {
    /// The Gateway or ListenerSet.
    pub subject: Subject,
    /// The Gateway's.
    pub namespace: String,
    /// The port of the frontend that has the Gateway's port 80, once it has an address. For a shared Gateway it is always 80.
    pub http_port: Option<u16>,
}

/// A certificate that the controller keeps current.
#[derive(Clone, Debug, PartialEq)]
pub struct Wanted {
    /// The name of its Secret.
    pub name: String,
    pub namespace: String,
    pub host: String,
    /// The object that gets its events.
    pub about: ObjectReference,
    /// The port on which nodes answer its challenge.
    pub port: u16,
}

impl Wanted {
    pub fn new(namespace: &str, host: &str, about: ObjectReference, port: u16) -> Self {
        Self { name: secret_name(namespace, host), namespace: namespace.into(), host: host.into(), about, port }
    }
}

/// 32 hexadecimal digits.
pub fn digest(parts: &[&str]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, parts.join(" ").as_bytes());
    format!("{:032x}", digest.as_ref()[..16].iter().fold(0, |sum, byte| (sum << 8) | u128::from(*byte)))
}

fn secret_name(namespace: &str, host: &str) -> String {
    format!("rudder-acme-{}", digest(&[namespace, host]))
}

/// The path at which an answer is asked for. The answer is a token and the account's thumbprint, both in base64url.
pub fn challenge_path(answer: &str) -> Option<String> {
    let is_valid = |part: &str| {
        (1..=256).contains(&part.len()) && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let (token, thumbprint) = answer.split_once('.')?;
    (is_valid(token) && is_valid(thumbprint)).then(|| format!("/.well-known/acme-challenge/{token}"))
}

fn is_on(input: &Input<'_>) -> bool {
    input.settings.acme.is_some() || input.settings.is_acme_paused
}

/// Whether the object has opted out, or is cert-manager's.
fn declines(metadata: &ObjectMeta) -> bool {
    let annotation = |name| metadata.annotations.get_str(name);
    annotation(SWITCH).is_some_and(|value| value != "true")
        || annotation("cert-manager.io/issuer").or(annotation("cert-manager.io/cluster-issuer")).is_some()
        || metadata.labels.get_str("acme.cert-manager.io/http01-solver").is_some()
}

/// Whether the HTTPS listeners of a Gateway or ListenerSet get certificates.
pub fn is_offered(input: &Input<'_>, object: &Gateway) -> bool {
    is_on(input) && !declines(&object.metadata)
}

/// `domains` also admits private names, for an authority of one's own.
fn is_covered(host: &str, domains: &[String]) -> bool {
    let Some((_, top)) = host.rsplit_once('.') else { return false };
    let is_below =
        |domain: &String| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    !host.contains('*')
        && top.starts_with(|first: char| first.is_ascii_alphabetic())
        && if domains.is_empty() { !PRIVATE_DOMAINS.contains(&top) } else { domains.iter().any(is_below) }
}

/// While the settings are invalid, the domains are unknown, and each stored certificate stays in use.
fn is_eligible(input: &Input<'_>, host: &str) -> bool {
    is_on(input) && input.settings.acme.as_ref().is_none_or(|acme| is_covered(host, &acme.domains))
}

/// Whether a namespace's host has an issued certificate that [`add`] may give it.
pub fn is_issued(input: &Input<'_>, namespace: &str, host: &str) -> bool {
    let stored = || input.lookup.certificate(&Key::new(NAMESPACE, secret_name(namespace, host)));
    is_eligible(input, host) && stored().is_some_and(|stored| stored.leaf.is_ok())
}

/// Returns the Secret that has the automatic certificate of an Ingress's host once it is issued, or `None` if none is
/// ordered for it. `settings` is the ConfigMap `kube-system/rudder-ingress`.
pub fn automatic_certificate(settings: &ConfigMap, ingress: &Ingress, host: &str) -> Option<Key> {
    let domains = Settings::parse(Some(settings), None).acme?.domains;
    let is_ordered = is_covered(host, &domains) && !declines(&ingress.metadata);
    is_ordered.then(|| Key::new(NAMESPACE, secret_name(ingress.namespace(), host)))
}

/// A site that needs a certificate.
struct Need {
    site: SiteKey,
    subject: Subject,
    namespace: String,
    http_port: Option<u16>,
    /// Nothing is ordered, but an issued certificate bridges the time until the site has its own.
    is_declined: bool,
    /// The valid certificates that it has so far. They are borrowed, or running out.
    present: Vec<Arc<Checked>>,
    is_borrowing: bool,
}

impl Need {
    fn prefers(&self, issued: &Checked) -> bool {
        if issued.is_current() {
            self.is_borrowing || self.present.iter().all(|own| own.validity.end < issued.validity.end)
        } else {
            self.present.is_empty()
        }
    }
}

pub fn add(input: &Input<'_>, owners: &Owners, plan: &mut Plan) {
    if !is_on(input) {
        return;
    }
    let challenges = input.lookup.config_map(&Key::new(NAMESPACE, CHALLENGES));
    let mut all = BTreeMap::new();
    for need in needs(input, owners, plan) {
        let key = Key::new(NAMESPACE, secret_name(&need.namespace, &need.site.host));
        let stored = input.lookup.certificate(&key).filter(|stored| stored.leaf.is_ok());
        let preferred = stored.as_ref().filter(|stored| need.prefers(stored));
        let Need { site, subject, namespace, http_port, is_declined, .. } = need;
        if let Some(stored) = preferred {
            let name = plan.certificate(&key, stored);
            if let Some(tls) = plan.config.sites.get_mut(&site).and_then(|site| site.tls.as_mut()) {
                tls.certificates = vec![name];
            }
        }
        if is_declined {
            continue;
        }
        let host = &site.host;
        // A Gateway with its own address is not in the record of owners. Once it has passed a challenge, a namespace
        // that takes the name there must not stop its renewals.
        let is_proved = stored.is_some() && http_port != Some(PORTS[0]);
        if let Some(owner) = owners.of(host).filter(|owner| *owner != namespace && !is_proved) {
            let message = format!("no certificate is ordered for {host}: it belongs to the namespace {owner}");
            plan.warn(subject, "CertificateNotIssued", message);
            continue;
        }
        let Some(port) = http_port else {
            let cause = "the Gateway has no address yet, or no HTTP listener on port 80";
            let message = format!("no certificate is ordered for {host}: {cause}");
            plan.warn(subject, "CertificateNotIssued", message);
            continue;
        };
        if let Some(answer) = challenges.as_ref().and_then(|pending| pending.data.get_str(&key.name)) {
            // A CDN may redirect the authority to HTTPS, and it follows (RFC 8555, section 8.3).
            for port in [port, site.port] {
                add_challenge(&mut plan.config.sites, SiteKey { port, host: host.clone() }, &subject, answer);
            }
        }
        all.entry(key.name).or_insert_with(|| Wanted::new(&namespace, host, reference(&subject), port));
    }
    plan.acme.authority.clone_from(&input.settings.acme);
    plan.acme.wanted = all;
}

fn needs(input: &Input<'_>, owners: &Owners, plan: &Plan) -> Vec<Need> {
    let mut ingresses = HashMap::<&str, &Ingress>::new();
    let mut declined = HashSet::new();
    let further: Vec<_> = input.ingresses.iter().map(|ingress| further_hosts(ingress)).collect();
    for (ingress, further) in input.ingresses.iter().zip(&further) {
        let in_tls = ingress.spec.tls.iter().flat_map(|tls| &tls.hosts);
        let hosts = ingress.spec.rules.iter().map(|rule| &rule.host).chain(in_tls).map(|host| host.as_str());
        let hosts = hosts.chain(further.iter().map(String::as_str));
        for host in hosts.filter(|host| owners.controls(ingress.namespace(), host)) {
            ingresses.entry(host).or_insert(ingress);
            declined.extend(declines(&ingress.metadata).then_some(host));
        }
    }
    let need = |(key, site): (&SiteKey, &Site)| {
        let host = key.host.as_str();
        let tls = site.tls.as_ref().filter(|_| is_eligible(input, host))?;
        let present = tls.certificates.iter().filter_map(|name| input.certificate(name));
        let present = Vec::from_iter(present.filter(|certificate| certificate.is_valid_for(host)));
        let is_borrowing = plan.acme.borrowing.contains(key);
        if !is_borrowing && present.iter().any(|own| !own.is_running_out()) {
            return None;
        }
        let (subject, namespace, http_port) = if let Some(id) = &tls.listener {
            let listener = plan.acme.listeners.get(id)?;
            (listener.subject.clone(), listener.namespace.clone(), listener.http_port)
        } else {
            let ingress = *ingresses.get(host)?;
            (ingress.into(), owners.of(host)?.into(), Some(PORTS[0]))
        };
        let is_declined = tls.listener.is_none() && declined.contains(host);
        Some(Need { site: key.clone(), subject, namespace, http_port, is_declined, present, is_borrowing })
    };
    plan.config.sites.iter().filter_map(need).collect()
}

/// Puts the answer ahead of the host's routes, and so of their redirects and access checks.
fn add_challenge(sites: &mut BTreeMap<SiteKey, Site>, key: SiteKey, subject: &Subject, answer: &str) {
    let Some(path) = challenge_path(answer) else { return };
    // A new site passes all other requests to the one that has had them so far.
    let site_of = |host: &String| sites.get(&SiteKey { port: key.port, host: host.clone() });
    let wildcards = key.host.match_indices('.').map(|(dot, _)| format!("*{}", &key.host[dot..]));
    let is_close = |wildcard: &String| wildcard_of(&key.host).as_ref() == Some(wildcard);
    let covers =
        |host: &String| site_of(host).is_some_and(|it| it.is_deep_wildcard || is_close(host) || host == ANY_HOST);
    let fallback = wildcards.chain([ANY_HOST.to_owned()]).find(covers);
    let script = fallback.as_ref().and_then(site_of).and_then(|site| site.script.clone());
    let Key { namespace, name } = subject.key.clone();
    let route = Route {
        source: Source { kind: subject.kind.clone(), namespace, name, rule: "acme-challenge".into() },
        path: PathMatch::Exact(path.into()),
        filters: vec![Filter::Respond { status: 200, body: answer.into() }],
        is_challenge: true,
        ..Route::default()
    };
    sites.entry(key).or_insert_with(|| Site { fallback, script, ..Site::default() }).routes.insert(0, route);
}

fn reference(subject: &Subject) -> ObjectReference {
    ObjectReference {
        api_version: subject.api_version.as_str().into(),
        kind: subject.kind.as_str().into(),
        namespace: subject.key.namespace.as_str().into(),
        name: subject.key.name.as_str().into(),
        uid: subject.uid.as_str().into(),
        ..ObjectReference::default()
    }
}
