//! Turns Ingresses into the sites on ports 80 and 443.
//!
//! | step | modules | result |
//! |---|---|---|
//! | annotations | `options`, `annotations`, `nginx`, `foreign`, `restrictions` | what an Ingress asks for, and what is not honoured |
//! | Secrets and ConfigMaps | `policy`, `tls` | its filters and certificates |
//! | rules | `hosts`, `paths`, `service` | each host's paths, in the order in which they are tried |
//! | snippets | `locations` | the `location` blocks of a host's snippet among those paths |
//! | sites | `sites`, `routes` | those and the paths that the host inherits, as routes |
//! | after the guards | `passthrough` | a stream in place of the routes, unless it would skip a restriction |

mod annotations;
pub mod class;
mod foreign;
mod hosts;
mod locations;
mod nginx;
mod options;
mod passthrough;
mod paths;
mod policy;
pub mod restrictions;
mod routes;
mod service;
mod sites;
#[cfg(test)]
mod tests;
mod tls;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use api_types::{ApiObject as _, networking::Ingress};

use self::{
    annotations::Reach,
    hosts::{Collector, Host, Hosts},
    nginx::Nginx,
    options::Options,
    policy::{Budget, Policy},
    tls::Wildcards,
};
pub use self::{
    annotations::networks,
    options::{misplaced_restriction, unhonoured_annotations},
    passthrough::settle_passthrough,
    policy::BUDGET,
    service::backend_port,
};
use super::{
    Input, Plan,
    owners::{Claim, DEFAULT_CERTIFICATE, Owners, SHARED_WITH},
};
use crate::{config::ANY_HOST, pattern::literal_start};

pub fn claims(ingresses: &[Arc<Ingress>]) -> Vec<Claim> {
    let mut claims = Vec::new();
    for ingress in ingresses {
        let rules = &ingress.spec.rules;
        let has_default_certificate = (rules.is_empty() || rules.iter().any(|rule| rule.host.is_empty()))
            && ingress.spec.tls.iter().any(|tls| tls.hosts.is_empty() && !tls.secret_name.is_empty());
        let further = further_hosts(ingress);
        let hosts = hosts_of(ingress).into_iter().chain(further.iter().map(String::as_str));
        let hosts = hosts.chain(has_default_certificate.then_some(DEFAULT_CERTIFICATE));
        claims.extend(hosts.map(|host| Claim::of_ingress(ingress, host)));
    }
    claims
}

/// The hosts that an Ingress may have an effect on, or depend on.
pub struct Scope<'a> {
    /// Those that it claims.
    pub hosts: Vec<String>,
    /// Whether it may serve unknown hosts, or give them a certificate.
    pub reaches_unknown_hosts: bool,
    /// The wildcards in its TLS entries, each with the name of the Secret.
    pub wildcard_certificates: Vec<(&'a str, &'a str)>,
    /// That of its authentication server, which is reached in another way if an Ingress serves it.
    pub auth_host: Option<String>,
}

pub fn scope(ingress: &Ingress) -> Scope<'_> {
    let spec = &ingress.spec;
    let in_tls = || spec.tls.iter().flat_map(|tls| tls.hosts.iter().map(|it| (it.as_str(), tls.secret_name.as_str())));
    let has_auth_url = ingress.metadata.annotations.keys().any(|key| key.as_str().ends_with(nginx::AUTH_URL));
    let auth_server = has_auth_url.then(|| Options::read(ingress).nginx?.access.external?.address).flatten();
    Scope {
        hosts: hosts_of(ingress).into_iter().map(String::from).chain(further_hosts(ingress)).collect(),
        reaches_unknown_hosts: spec.rules.is_empty()
            || has_fallback(ingress)
            || in_tls().any(|(host, _)| host == ANY_HOST),
        wildcard_certificates: in_tls().filter(|(host, _)| host.starts_with('*')).collect(),
        auth_host: auth_server.map(|(host, _)| host),
    }
}

fn has_fallback(ingress: &Ingress) -> bool {
    ingress.spec.default_backend.is_some() || ingress.spec.rules.iter().any(|rule| rule.host.is_empty())
}

/// The hosts in the rules and the TLS entries. A wildcard in a TLS entry counts only if the Ingress serves or shares
/// all its hosts, since many namespaces may have a copy of one certificate.
fn hosts_of(ingress: &Ingress) -> BTreeSet<&str> {
    let spec = &ingress.spec;
    let is_shared = ingress.annotation(SHARED_WITH).is_some();
    let takes_all = is_shared
        || spec.rules.iter().any(|rule| rule.host.is_empty())
        || (spec.rules.is_empty() && spec.default_backend.is_some());
    let in_tls = spec.tls.iter().flat_map(|tls| &tls.hosts).filter(|host| takes_all || !host.starts_with('*'));
    spec.rules.iter().map(|rule| &rule.host).chain(in_tls).filter_map(|host| host.non_empty()).collect()
}

fn tls_wildcards(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress.spec.tls.iter().flat_map(|tls| &tls.hosts).map(|host| host.as_str()).filter(|host| host.starts_with('*'))
}

/// The wildcards in TLS entries, each with its namespace, whose hosts a default backend or a rule without a host of
/// that namespace may serve. They claim nothing, but one that is recorded is kept, or those hosts would lose their
/// certificate.
pub fn fallback_wildcards(ingresses: &[Arc<Ingress>]) -> HashSet<(&str, &str)> {
    let namespaces: HashSet<&str> = ingresses.iter().filter(|it| has_fallback(it)).map(|it| it.namespace()).collect();
    let ingresses = ingresses.iter().filter(|it| namespaces.contains(it.namespace()));
    ingresses.flat_map(|it| tls_wildcards(it).map(move |host| (host, it.namespace()))).collect()
}

/// The aliases and `www` twins that annotations add.
pub fn further_hosts(ingress: &Ingress) -> Vec<String> {
    let is_asked = |key: &str| matches!(key.strip_prefix(annotations::NGINX), Some(nginx::ALIAS | nginx::WWW));
    if !ingress.metadata.annotations.keys().any(|key| is_asked(key)) {
        return Vec::new();
    }
    let further = Options::read(ingress).nginx.map(|nginx| nginx.further_hosts(ingress));
    further.into_iter().flatten().map(|(_, host, _)| host).collect()
}

/// Returns the texts that may be compiled as patterns and that may be large for their length.
pub fn patterns(ingress: &Ingress) -> impl Iterator<Item = Cow<'_, str>> {
    let rules = if nginx::applies_to(ingress) { &ingress.spec.rules[..] } else { &[] };
    let paths = rules.iter().flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
    let in_annotations = (&ingress.metadata.annotations).into_iter().flat_map(|(key, value)| {
        let name = key.as_str().strip_prefix(annotations::NGINX);
        let value = value.as_str();
        let whole = matches!(name, Some("canary-by-header-pattern" | "auth-tls-match-cn")).then_some(value);
        let origins = annotations::list(if name == Some("cors-allow-origin") { value } else { "" });
        origins.filter(|origin| origin.contains("://*.")).chain(whole)
    });
    let has_snippet = ingress.metadata.annotations.keys().any(|key| key.as_str().ends_with("-snippet"));
    let in_snippets = has_snippet.then(|| Options::read(ingress).nginx).flatten().map(|it| it.snippets.patterns());
    let texts = paths.map(paths::text_of).filter(|text| paths::may_be_pattern(text)).chain(in_annotations);
    texts.map(Cow::from).chain(in_snippets.into_iter().flatten().map(Cow::from))
}

/// Returns the hosts in which an annotation keeps some clients out, or may, each with the starts of those paths.
pub fn restricted_starts(ingress: &Ingress) -> Vec<(String, Vec<&str>)> {
    let options = Options::read(ingress);
    if !options.restricts() {
        return Vec::new();
    }
    let is_for_hosts = |nginx: &Nginx<'_>| nginx.access.client.is_some() || nginx.snippets.has_host_rules();
    let takes_all = options.nginx.as_deref().is_some_and(is_for_hosts)
        || options.closes() == Some(Reach::Hosts)
        || ingress.spec.default_backend.is_some();
    let mut starts: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for rule in &ingress.spec.rules {
        let paths = rule.http.iter().flat_map(|http| &http.paths).map(|path| literal_start(&path.path));
        starts.entry(&rule.host).or_default().extend(paths.chain(takes_all.then_some("")));
    }
    let aliases = aliases(ingress).into_iter().map(|(alias, host)| (alias, starts[host].iter().copied().collect()));
    starts.iter().map(|(host, starts)| (host.to_string(), starts.iter().copied().collect())).chain(aliases).collect()
}

/// Returns each name in `server-alias` with the host that it stands for.
pub fn aliases(ingress: &Ingress) -> Vec<(String, &str)> {
    let further = Options::read(ingress).nginx.map(|nginx| nginx.further_hosts(ingress)).unwrap_or_default();
    further.into_iter().filter(|(name, ..)| *name == nginx::ALIAS).map(|(_, alias, host)| (alias, host)).collect()
}

/// `refused` are the Ingresses that are over a limit.
pub fn add(input: &Input<'_>, refused: &[Arc<Ingress>], owners: &Owners, plan: &mut Plan) {
    let lookup = input.lookup;
    let mut budget = Budget::default();
    let policies: Vec<_> = input.ingresses.iter().map(|it| Policy::new(it, input, owners, &mut budget, plan)).collect();
    // A host without a valid rule gets a site too, or its requests would go to another namespace's wildcard.
    let mut hosts: Hosts<'_> = owners.ingress_hosts().map(|host| (host, Host::default())).collect();
    let mut users: BTreeMap<&str, Vec<&Policy<'_>>> = BTreeMap::new();
    for policy in &policies {
        let mut names = hosts_of(policy.ingress);
        if policy.ingress.spec.default_backend.is_some() {
            let is_own = |host: &&str| owners.owns(policy.namespace(), host) && owners.has_ingress(host);
            names.extend(tls_wildcards(policy.ingress).filter(is_own));
        }
        for host in names.into_iter().chain([ANY_HOST]) {
            match owners.check(policy.namespace(), host) {
                Ok(()) if owners.of(host).is_some() && !owners.has_ingress(host) => {
                    plan.warn(policy.ingress, "HostConflict", format!("{host} is not served: a Gateway has it"));
                }
                Ok(()) => users.entry(host).or_default().push(policy),
                Err(message) => plan.warn(policy.ingress, "HostConflict", message),
            }
        }
    }
    let restricting = policies.iter().filter(|policy| policy.is_restricted).map(|policy| policy.ingress);
    let restricting = restricting.chain(refused.iter().map(Arc::as_ref).filter(|it| Options::read(it).restricts()));
    let mut collector = Collector {
        lookup,
        settings: input.settings,
        owners,
        plan,
        restricted: hosts::restricted(restricting, owners),
    };
    for (name, policies) in users {
        collector.fill(name, hosts.entry(name).or_default(), policies);
    }
    policies.iter().for_each(|policy| collector.add_further_hosts(policy, &mut hosts));
    hosts.iter_mut().for_each(|(name, host)| locations::merge(name, host, plan));

    let mut wildcards = Wildcards::new();
    policies.iter().for_each(|policy| tls::add(policy.ingress, lookup, owners, (&mut hosts, &mut wildcards), plan));
    policies.iter().for_each(|policy| tls::add_by_names(policy, lookup, owners, &mut hosts, plan));
    let mut builder = sites::Builder { input, hosts: &hosts, wildcards: &wildcards, owners, budget };
    hosts.iter().for_each(|(name, host)| builder.add(name, host, plan));
    builder.budget.add_to(plan);
}

fn describe(ingress: &Ingress) -> String {
    format!("the Ingress {}/{}", ingress.namespace(), ingress.name())
}
