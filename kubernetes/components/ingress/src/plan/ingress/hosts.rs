//! Collects what the Ingresses say about each host.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use api_client::Key;
use api_types::{
    ApiObject as _,
    networking::{HTTPIngressPath, Ingress, IngressBackend},
};

use super::{
    annotations::{INVALID, NGINX, Reach},
    class, describe,
    nginx::{self, snippet},
    paths::{self, Location, Role, Tier},
    policy::Policy,
    service::{alias_target, backend_port, has_external_target_port},
};
use crate::{
    config::{ANY_HOST, BackendTls, Condition, Filter, PathMatch, Piece, Trust, wildcard_of},
    plan::{
        Lookup, Plan,
        backends::{Port, Wanted},
        owners::{self, Owners},
        settings::Settings,
    },
};

pub type Hosts<'a> = BTreeMap<&'a str, Host<'a>>;
/// The names of a backend for requests without and with TLS.
pub type Backends = [String; 2];

#[derive(Default)]
pub struct Host<'a> {
    pub entries: Vec<Entry<'a>>,
    pub certificate: Option<(&'a Ingress, String)>,
    /// Whether a TLS entry names it, even one without a usable certificate.
    pub has_tls: bool,
    /// Whether a rule of the class `nginx` names it. As in ingress-nginx, it then inherits no broader rules.
    pub stands_alone: bool,
    /// It asks all clients of the host for a certificate.
    pub client: Option<&'a Policy<'a>>,
    /// Its `server-snippet` holds for the host.
    pub server: Option<&'a Policy<'a>>,
    /// Whether the paths of that Ingress's namespace are patterns here.
    pub has_patterns: bool,
    /// The namespaces whose paths are closed. If the owner is one, all are.
    pub closed: BTreeSet<&'a str>,
    /// The host that it is an alias of.
    pub original: Option<&'a str>,
}

pub struct Entry<'a> {
    pub policy: &'a Policy<'a>,
    pub host: &'a str,
    /// Absent for what is no path of a rule.
    pub path: Option<&'a HTTPIngressPath>,
    pub location: Location,
    pub action: Action<'a>,
}

#[derive(Clone)]
pub enum Action<'a> {
    Forward(Backends, Option<(&'a Policy<'a>, Backends)>),
    Redirect(Filter),
    /// A location of the host's `server-snippet`, with what must hold besides its path.
    Answer(&'a snippet::Location, Vec<Condition>),
    Close,
}

pub struct Collector<'a, 'p> {
    pub lookup: &'p dyn Lookup,
    pub settings: &'p Settings,
    pub owners: &'a Owners,
    pub plan: &'p mut Plan,
    pub restricted: Restricted<'a>,
}

/// The Ingresses that restrict something in each named host.
type Restricted<'a> = HashMap<&'a str, Vec<&'a Ingress>>;

pub fn restricted<'a>(restricting: impl Iterator<Item = &'a Ingress>, owners: &Owners) -> Restricted<'a> {
    let mut restricted = Restricted::new();
    for ingress in restricting {
        for host in super::hosts_of(ingress) {
            if owners.check(ingress.namespace(), host).is_ok() {
                restricted.entry(host).or_default().push(ingress);
            }
        }
    }
    restricted
}

fn paths_of<'a>(ingress: &'a Ingress, host: &str) -> impl Iterator<Item = &'a HTTPIngressPath> {
    let rules = ingress.spec.rules.iter().filter(move |rule| rule.host == host);
    rules.filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths)
}

/// Whether the site is that of unknown hosts, while all rules of the Ingress name a host.
fn is_side_line(name: &str, ingress: &Ingress) -> bool {
    name == ANY_HOST && !ingress.spec.rules.is_empty() && ingress.spec.rules.iter().all(|rule| rule.host != name)
}

/// A solver of ACME challenges does not count: it would interrupt a site that a broader rule serves.
fn stands_alone(ingress: &Ingress, host: &str) -> bool {
    let mut paths = paths_of(ingress, host).peekable();
    let is_solver = paths.peek().is_some() && paths.all(|path| paths::is_challenge(paths::text_of(path)));
    class::name_in(ingress) == Some(class::NGINX)
        && ingress.spec.rules.iter().any(|rule| rule.host == host)
        && !is_solver
}

impl<'a> Collector<'a, '_> {
    /// `policies` are those that may use the host, the oldest first.
    pub fn fill(&mut self, name: &'a str, host: &mut Host<'a>, mut policies: Vec<&'a Policy<'a>>) {
        let owners = self.owners;
        let is_guest = |policy: &Policy<'_>| !owners.controls(policy.namespace(), name);
        // Owners come first, so that a namespace with which they share a host cannot displace their paths.
        policies.sort_by_key(|policy| is_guest(policy));
        let (canaries, policies): (Vec<_>, Vec<_>) =
            policies.into_iter().partition(|policy| policy.nginx().is_some_and(|nginx| nginx.canary.is_some()));
        let needs_patterns = |it: &&&Policy<'_>| paths_of(it.ingress, name).any(|path| paths::needs_patterns(path, it));
        let with_patterns: HashSet<&str> = policies.iter().filter(needs_patterns).map(|it| it.namespace()).collect();
        let all_have_patterns = with_patterns.iter().any(|namespace| owners.controls(namespace, name));
        let mut taken = HashMap::new();
        for policy in policies {
            let has_patterns = all_have_patterns || with_patterns.contains(policy.namespace());
            let count = host.entries.len();
            self.add_paths(name, host, policy, has_patterns, &mut taken);
            self.add_default(name, host, policy, &mut taken);
            if policy.ingress.spec.rules.iter().any(|rule| rule.host == name) || host.entries.len() > count {
                self.add_host_options(name, host, policy);
            }
            let only_names_host = policy.ingress.spec.rules.iter().any(|rule| rule.host == name && rule.http.is_none());
            if host.entries.len() > count || only_names_host {
                self.plan.served.insert(Key::from_object(policy.ingress));
            }
        }
        host.has_patterns = host.server.is_some_and(|it| all_have_patterns || with_patterns.contains(it.namespace()));
        for canary in canaries.into_iter().filter(|canary| canary.closes.is_none()) {
            self.add_canary(name, host, canary);
        }
        host.entries.sort_by_cached_key(|entry| entry.location.rank(is_guest(entry.policy), entry.policy.strictness()));
    }

    fn add_paths(
        &mut self,
        name: &'a str,
        host: &mut Host<'a>,
        policy: &'a Policy<'a>,
        has_patterns: bool,
        taken: &mut HashMap<PathMatch, &'a Policy<'a>>,
    ) {
        let ingress = policy.ingress;
        let is_owner = self.owners.controls(policy.namespace(), name);
        for path in paths_of(ingress, name) {
            let text = paths::text_of(path);
            let (mut locations, error) = paths::locate(path, policy, has_patterns);
            if let Some(cause) = error {
                self.plan.warn(ingress, "InvalidPath", format!("{name}{text} is not served: {cause}"));
            }
            if let Some(main) = locations.iter().find(|location| location.role == Role::Main) {
                match taken.get(&main.path).copied() {
                    None => _ = taken.insert(main.path.clone(), policy),
                    // It is also ranked first.
                    Some(first) if policy.outranks(first) => {
                        let message = format!("{name}{text} is not served: {} restricts it", describe(ingress));
                        self.plan.warn(first.ingress, "PathConflict", message);
                        taken.insert(main.path.clone(), policy);
                    }
                    Some(first) => {
                        let message = format!("{name}{text} is not served: {} has it", describe(first.ingress));
                        self.plan.warn(ingress, "PathConflict", message);
                        // A closed path stays closed, also where an older Ingress has other restrictions.
                        if policy.closes.is_none() || first.namespace() != policy.namespace() {
                            locations.retain(|location| location.role == Role::Guard);
                        }
                    }
                }
            }
            let backends = (!locations.is_empty()).then(|| self.backends(policy, ingress, &path.backend)).flatten();
            for mut location in locations {
                let action = match (location.role, &backends) {
                    (Role::Guard, _) => {
                        let message = format!(
                            "{name}{text} is restricted and may be a pattern, so all that it may cover gets 503"
                        );
                        self.plan.warn(ingress, "InvalidPath", message);
                        // A guest must not close the paths of others.
                        if !is_owner {
                            location.tier = Tier::ByLength;
                            host.closed.insert(policy.namespace());
                        }
                        Action::Close
                    }
                    (Role::Slash, _) => redirect(301, vec![Piece::Text(text.into()), Piece::QueryMark, Piece::Query]),
                    (_, Some(backends)) => Action::Forward(backends.clone(), None),
                    // A route that cannot work still has its requests, which would otherwise go to a shorter prefix.
                    (_, None) => Action::Close,
                };
                host.entries.push(Entry { policy, host: name, path: Some(path), location, action });
            }
        }
    }

    fn add_default(
        &mut self,
        name: &'a str,
        host: &mut Host<'a>,
        policy: &'a Policy<'a>,
        taken: &mut HashMap<PathMatch, &'a Policy<'a>>,
    ) {
        let ingress = policy.ingress;
        let Some(backend) = &ingress.spec.default_backend else { return };
        // ingress-nginx sends it no requests for unknown hosts. Those would also skip the rules of a snippet.
        let is_for_own_hosts = class::name_in(ingress) == Some(class::NGINX)
            || policy.server_snippet().is_some_and(|snippet| snippet.has_rules());
        if (is_for_own_hosts && is_side_line(name, ingress)) || self.evades_another(name, policy) {
            return;
        }
        if let Some(first) = taken.get(&PathMatch::Any).copied() {
            // For an Ingress with hosts, the requests for unknown hosts are only a side line of its default backend.
            if name == ANY_HOST && !ingress.spec.rules.is_empty() {
                return;
            }
            // It is also ranked first.
            let wins = policy.outranks(first);
            let (winner, loser) = if wins { (ingress, first.ingress) } else { (first.ingress, ingress) };
            self.plan.warn(loser, "PathConflict", format!("the default backend of {} comes first", describe(winner)));
            if !wins {
                return;
            }
        }
        taken.insert(PathMatch::Any, policy);
        let action = self.backends(policy, ingress, backend).map_or(Action::Close, |it| Action::Forward(it, None));
        let location = Location::new(PathMatch::Any, Tier::Default, b"", Role::Main);
        host.entries.push(Entry { policy, host: name, path: None, location, action });
    }

    /// Whether none of its rules has this host, while another Ingress restricts a host that one has.
    fn evades_another(&self, name: &str, policy: &Policy<'_>) -> bool {
        let has_other = |host: &str| {
            self.restricted.get(host).is_some_and(|all| all.iter().any(|it| !std::ptr::eq(*it, policy.ingress)))
        };
        let hosts = || policy.ingress.spec.rules.iter().map(|rule| rule.host.as_str());
        hosts().all(|host| host != name && host != ANY_HOST)
            && hosts().any(|host| has_other(host) || wildcard_of(host).is_some_and(|wildcard| has_other(&wildcard)))
    }

    fn add_host_options(&mut self, name: &'a str, host: &mut Host<'a>, policy: &'a Policy<'a>) {
        let ingress = policy.ingress;
        let is_owner = self.owners.controls(policy.namespace(), name);
        if is_side_line(name, ingress) {
            return;
        }
        host.stands_alone |= is_owner && stands_alone(ingress, name);
        // Some controllers apply the annotations of an Ingress without paths to the other Ingresses of its host.
        let is_bare = || paths_of(ingress, name).next().is_none() && ingress.spec.default_backend.is_none();
        let loses_restriction = self.add_server_snippet(name, host, policy);
        if loses_restriction || policy.closes == Some(Reach::Hosts) || (policy.closes.is_some() && is_bare()) {
            host.closed.insert(self.owners.of(name).filter(|_| is_owner).unwrap_or(policy.namespace()));
            self.plan.served.insert(Key::from_object(ingress));
        }
        if let Some((wanted, _)) = &policy.resolved.client {
            let first = host.client.and_then(|first| first.resolved.client.as_ref());
            if is_owner && first.is_none() {
                host.client = Some(policy);
            } else if first.is_none_or(|(first, _)| first != wanted) {
                let cause = "only the oldest such Ingress of a named host's owner chooses the CA";
                self.plan.warn(
                    ingress,
                    INVALID,
                    format!("{NGINX}auth-tls-secret refuses clients of {name:?}: {cause}"),
                );
            }
        }
        if let Some(root) = policy.nginx().and_then(|nginx| nginx.edits.app_root.clone()) {
            let tier = if is_owner { Tier::Host } else { Tier::Exact };
            let location = Location::new(PathMatch::Exact(b"/".into()), tier, b"/", Role::Extra);
            host.entries.push(Entry { policy, host: name, path: None, location, action: redirect(302, root) });
        }
    }

    /// A host has one `server-snippet`, as in ingress-nginx. Returns whether this one is left out and may restrict.
    fn add_server_snippet(&mut self, name: &str, host: &mut Host<'a>, policy: &'a Policy<'a>) -> bool {
        let Some(own) = policy.server_snippet() else { return false };
        let first = host.server.and_then(Policy::server_snippet);
        let is_owner = self.owners.controls(policy.namespace(), name) || (name == ANY_HOST && self.owners.are_shared);
        if is_owner && first.is_none_or(|first| own.has_rules() && !first.has_rules()) {
            host.server = Some(policy);
            return false;
        }
        if !own.has_rules() || first == Some(own) {
            return false;
        }
        let restricts = !is_owner || own.refuses();
        let effect = if restricts { "requests get 503" } else { "its rules have no effect" };
        let cause = match host.server.filter(|_| is_owner) {
            Some(first) => format!("{} has another one", describe(first.ingress)),
            None => "only the owner of a named host may set it".into(),
        };
        let message = format!("{NGINX}{} does not hold for {name:?}, so {effect}: {cause}", snippet::SERVER);
        self.plan.warn(policy.ingress, "HostConflict", message);
        restricts
    }

    fn add_canary(&mut self, name: &str, host: &mut Host<'a>, canary: &'a Policy<'a>) {
        let ingress = canary.ingress;
        let is_restricted = canary.nginx().and_then(|nginx| nginx.canary.as_ref()).is_some_and(|it| it.is_restricted);
        let paths = paths_of(ingress, name).map(|path| (Some(path), &path.backend));
        for (path, backend) in paths.chain(ingress.spec.default_backend.as_deref().map(|backend| (None, backend))) {
            let identity = |path: Option<&'a HTTPIngressPath>| path.map(|path| (paths::text_of(path), &path.path_type));
            let mut is_attached = false;
            let mut cause = "no Ingress serves the same path and type, or that one has a canary already";
            for entry in host.entries.iter_mut().filter(|entry| identity(entry.path) == identity(path)) {
                if is_restricted && !entry.policy.is_restricted {
                    cause = "it asks for a restriction, but only the main Ingress's apply, and that has none";
                } else if let Action::Forward(_, slot @ None) = &mut entry.action
                    && (self.owners.are_shared || owners::shares(entry.policy.ingress, canary.namespace()))
                {
                    *slot = self.backends(entry.policy, ingress, backend).map(|backends| (canary, backends));
                    is_attached = true;
                }
            }
            if is_attached {
                self.plan.served.insert(Key::from_object(ingress));
            } else if let Some(path) = path {
                let message = format!("the canary for {name}{} is not served: {cause}", paths::text_of(path));
                self.plan.warn(ingress, "PathConflict", message);
            }
        }
    }

    /// The Service is in the namespace of `ingress`, and `policy` says how to reach it.
    fn backends(&mut self, policy: &Policy<'_>, ingress: &Ingress, backend: &IngressBackend) -> Option<Backends> {
        let Some(service) = &backend.service else {
            self.plan.warn(ingress, "InvalidBackend", "a backend must be a Service, not a resource".into());
            return None;
        };
        let key = Key::new(ingress.namespace(), service.name.as_str());
        let number =
            self.lookup.service(&key).and_then(|found| Some(backend_port(ingress, &service.port, &found)?.port));
        // A backend's name is in affinity cookies, so a port that exists keeps its spelling.
        let mut wanted = Wanted::service(key.clone(), (&service.port).into());
        if let Some(number) = number.filter(|_| wanted.check(self.lookup).is_err()) {
            wanted = Wanted::service(key, Port::Number(number));
        }
        wanted.uses_target_port = has_external_target_port(&wanted, self.lookup) && nginx::applies_to(ingress);
        if self.owners.are_shared {
            wanted = alias_target(&wanted, self.settings, self.lookup).unwrap_or(wanted);
        }
        if let Err(cause) = wanted.check(self.lookup) {
            self.plan.warn(ingress, "InvalidBackend", cause);
        }
        if policy.closes.is_some() {
            return None;
        }
        let upstream = policy.nginx().map(|nginx| &nginx.upstream);
        wanted.is_http2 = upstream.and_then(|upstream| upstream.is_http2.then_some(true));
        let plain = upstream.is_some_and(|upstream| upstream.follows_scheme).then(|| self.plan.backend(wanted.clone()));
        wanted.tls = policy.resolved.backend_tls.clone().map(|tls| {
            if tls.trust == Trust::Unverified || !tls.names.is_empty() {
                return tls;
            }
            let name = format!("{}.{}.svc", service.name, ingress.namespace());
            BackendTls { names: vec![format!("{name}.cluster.local"), name], ..tls }
        });
        let secure = self.plan.backend(wanted);
        Some([plain.unwrap_or_else(|| secure.clone()), secure])
    }

    /// Gives aliases their original, and `www` twins their redirect. A host with paths of its own is left alone.
    pub fn add_further_hosts(&mut self, policy: &'a Policy<'a>, hosts: &mut Hosts<'a>) {
        let Some(nginx) = policy.nginx() else { return };
        for (annotation, further, original) in nginx.further_hosts(policy.ingress) {
            let is_owned = [&*further, original].iter().all(|host| self.owners.controls(policy.namespace(), host));
            let name = hosts.get_key_value(&*further).map(|(name, _)| *name).filter(|_| is_owned);
            let Some((name, host)) = name.and_then(|name| Some((name, hosts.get_mut(name)?))) else {
                let message = format!("{NGINX}{annotation} has no effect for {further}: another namespace has a host");
                self.plan.warn(policy.ingress, "HostConflict", message);
                continue;
            };
            // A TLS entry may have brought it the default backend, and a solver its challenge.
            let is_own = |entry: &Entry<'_>| entry.location.tier != Tier::Default && !entry.location.is_challenge();
            if host.original.is_some() || host.entries.iter().any(is_own) {
                continue;
            }
            host.entries.retain(|entry| entry.location.is_challenge());
            host.server = None;
            if annotation == nginx::ALIAS {
                host.original = Some(original);
            } else {
                let action =
                    redirect(308, vec![Piece::Scheme, Piece::Text(format!("://{original}")), Piece::RequestUri]);
                let location = Location::new(PathMatch::Any, Tier::Host, b"", Role::Main);
                host.entries.push(Entry { policy, host: name, path: None, location, action });
            }
        }
    }
}

fn redirect<'a>(status: u16, location: Vec<Piece>) -> Action<'a> {
    Action::Redirect(Filter::RedirectTo { status, location })
}
