//! The two sites of a host, on ports 80 and 443.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    annotations::NGINX,
    hosts::{Action, Entry, Host, Hosts},
    locations,
    nginx::snippet::Block,
    passthrough,
    paths::{self, Tier},
    policy::{Budget, Policy},
    routes::{self, Context},
    tls::Wildcards,
};
use crate::{
    PORTS,
    certificate::Checked,
    config::{ANY_HOST, Condition, PathMatch, Route, Site, SiteKey, Source, Stream, Tls, wildcard_of},
    plan::{
        Input, Plan, acme,
        owners::{self, DEFAULT_CERTIFICATE, Owners},
    },
};

/// What a route without filters is charged in an alias. The limits on paths do not count such copies.
const ROUTE_SIZE: usize = 512;
/// What each network of an address list is charged in a snippet's location.
const NETWORK_SIZE: usize = 64;

pub struct Builder<'a> {
    pub input: &'a Input<'a>,
    pub hosts: &'a Hosts<'a>,
    pub wildcards: &'a Wildcards<'a>,
    pub owners: &'a Owners,
    pub budget: Budget<'a>,
}

impl<'a> Builder<'a> {
    pub fn add(&mut self, name: &'a str, own: &'a Host<'a>, plan: &mut Plan) {
        let owner = self.owners.of(name);
        let wildcard = wildcard_of(name);
        let original = own.original.and_then(|original| self.hosts.get(original));
        // An alias has its original's default backend, so it needs the wildcard's paths that come before that.
        let further = own.original.and_then(wildcard_of).filter(|it| it != name && Some(it) != wildcard.as_ref());
        let further = further.and_then(|name| self.hosts.get(&*name));
        let broader = [wildcard.as_deref(), (name != ANY_HOST).then_some(ANY_HOST)];
        let [wildcard, any] = broader.map(|name| self.hosts.get(name?));
        // Even without isolation a host inherits no unrelated namespace's paths: it would publish them.
        let users = [own].into_iter().chain(original).flat_map(|host| &host.entries).filter(|_| self.owners.are_shared);
        let users: BTreeSet<&str> = users.map(|entry| entry.policy.namespace()).chain(owner).collect();
        let inherits = |entry: &Entry<'_>, host: &str| {
            let namespace = entry.policy.namespace();
            users.contains(namespace) || self.owners.check_isolated(namespace, host).is_ok()
        };
        let (certificates, has_tls_entry) = self.certificates(name, &users, [Some(own), original, wildcard, any]);
        let client = original.unwrap_or(own).client;
        let (client_auth, client_filter) =
            client.and_then(|it| it.resolved.client.as_ref()).map(|both| (&both.0, &both.1)).unzip();

        // A host's own rules, then those of its wildcard and those without a host as far as its owner accepts them.
        let stands_alone = own.stands_alone || original.is_some_and(|original| original.stands_alone);
        let broader = [further, wildcard, any].into_iter().filter(|_| !stands_alone);
        let sources = [Some(own), original].into_iter().chain(broader).flatten();
        let mut entries: Vec<_> =
            sources.flat_map(|host| host.entries.iter().map(move |entry| (host, entry))).collect();
        entries.retain(|(_, entry)| entry.host == name || inherits(entry, name));
        if let Some((further, original)) = further.zip(own.original) {
            entries.retain(|(host, entry)| !std::ptr::eq(*host, further) || inherits(entry, original));
        }
        entries.sort_by_key(|(_, entry)| entry.location.tier == Tier::Default);
        let is_affordable =
            original.is_none() || self.budget.charge(owner.unwrap_or_default(), entries.len() * ROUTE_SIZE);
        if let Some((_, entry)) = entries.first().filter(|_| !is_affordable) {
            Budget::warn(entry.policy.ingress, plan);
        }
        let server = original.unwrap_or(own).server;
        let unaffordable = server.filter(|it| !self.budget.charge(it.namespace(), 2 * it.size));
        if let Some(server) = unaffordable {
            Budget::warn(server.ingress, plan);
        }
        let is_closed = !is_affordable
            || unaffordable.is_some()
            || owner.is_some_and(|owner| original.unwrap_or(own).closed.contains(owner));
        entries.retain(|(_, entry)| !is_closed || (entry.location.is_challenge() && entry.host == name));

        // A worker waits for the copy of each certificate that is looked up.
        let has_certificate =
            entries.iter().any(|(_, entry)| entry.policy.nginx().is_some_and(|nginx| nginx.asks_for_https))
                && (certificates.iter().any(|it| it.checked.covers(name))
                    || owner.is_some_and(|owner| acme::is_issued(self.input, owner, name)));
        let snippet = server.and_then(Policy::server_snippet);
        let mut routes = [Vec::new(), Vec::new()];
        let mut is_reachable = true;
        for (host, entry) in &entries {
            let namespace = entry.policy.namespace();
            let payer = if entry.host == name { namespace } else { owner.unwrap_or(namespace) };
            let fits = self.budget.charge(payer, size(entry, client.map_or(0, |client| client.size), snippet));
            if !fits && payer == namespace {
                Budget::warn(entry.policy.ingress, plan);
            }
            let skipped = skipped_snippet(host, entry, snippet);
            if let Some(skipped) = skipped.filter(|_| is_reachable) {
                let message =
                    format!("other hosts inherit paths but not {NGINX}server-snippet, so those paths get 503 there");
                plan.warn(skipped.ingress, "HostConflict", message);
            }
            is_reachable &= entry.location.path != PathMatch::Prefix(Vec::new());
            let is_open = fits && skipped.is_none() && !closes(host, entry, self.owners);
            // The default certificate vouches only for the namespaces that it is shared with.
            let is_plain_only = name == ANY_HOST && self.owners.check(namespace, DEFAULT_CERTIFICATE).is_err();
            // A wildcard's client certificates also protect its paths in other hosts.
            let inherited = host.client.and_then(|client| client.resolved.client.as_ref()).map(|(_, filter)| filter);
            for (is_tls, routes) in [false, true].into_iter().zip(&mut routes).take(2 - usize::from(is_plain_only)) {
                if is_open {
                    let clients = [client_filter, inherited];
                    routes::add(entry, &Context { is_tls, has_tls_entry, has_certificate, clients, snippet }, routes);
                } else {
                    routes.push(routes::closed(routes::source(entry), entry.location.path.clone()));
                }
            }
        }
        if is_closed {
            let namespace = owner.unwrap_or_default().into();
            let source = Source { kind: "Ingress".into(), namespace, rule: name.into(), ..Source::default() };
            routes.iter_mut().for_each(|routes| routes.push(routes::closed(source.clone(), PathMatch::Any)));
        }

        let [plain, secure]: [Vec<Route>; 2] = routes;
        let certificate = certificates.into_iter().next();
        if certificate.as_ref().is_some_and(|it| it.is_borrowed) {
            plan.acme.borrowing.insert(SiteKey { port: PORTS[1], host: name.into() });
        }
        let certificates = Vec::from_iter(certificate.map(|it| it.name));
        let tls = Tls { certificates, client_auth: client_auth.cloned(), listener: None };
        let stream = stream(original.unwrap_or(own), self.owners, plan).filter(|_| !is_closed);
        let script = |client| routes::site_script(server.filter(|_| !is_closed)?, name, client);
        let plain = Site { routes: plain, script: script(None), ..Site::default() };
        let secure = Site { routes: secure, script: script(client_filter), tls: Some(tls), stream, ..Site::default() };
        for (port, site) in PORTS.into_iter().zip([plain, secure]) {
            plan.config.sites.insert(SiteKey { port, host: name.into() }, site);
        }
    }

    /// Returns the certificates that the host may present, the preferred one first, and whether a TLS entry stands for
    /// the host.
    fn certificates(
        &self,
        name: &str,
        users: &BTreeSet<&str>,
        [own, original, wildcard, any]: [Option<&Host<'_>>; 4],
    ) -> (Vec<Candidate>, bool) {
        let of = |host: Option<&Host<'_>>| Some(host?.certificate.as_ref()?.1.clone());
        let shared = |host: Option<&Host<'_>>| {
            let (ingress, certificate) = host?.certificate.as_ref()?;
            users.iter().any(|user| owners::shares(ingress, user)).then(|| certificate.clone())
        };
        let below = |user| self.wildcards.get(&(user, wildcard_of(name)?)).cloned();
        let unclaimed = users.iter().find_map(|user| below(Some(*user)));
        let named = [of(own), unclaimed, shared(wildcard), of(original)];
        let has_tls = original.or(own).is_some_and(|host| host.has_tls);
        let has_entry = name != ANY_HOST && (named.iter().any(Option::is_some) || has_tls);
        let unnamed = if self.owners.are_shared { vec![of(wildcard), below(None), of(any)] } else { vec![shared(any)] };
        let candidate = |name: String| {
            let is_of_user = name.split_once('/').is_some_and(|(namespace, _)| users.contains(namespace));
            let is_borrowed = !is_of_user && of(own).as_ref() != Some(&name);
            Some(Candidate { checked: self.input.certificate(&name)?, name, is_borrowed })
        };
        let mut candidates = Vec::from_iter(named.into_iter().chain(unnamed).flatten().filter_map(candidate));
        // Without a valid one, the most specific one is presented.
        if candidates.len() > 1 {
            candidates.sort_by_cached_key(|it| {
                let is_valid = it.checked.is_valid_for(name);
                (!is_valid, is_valid.then(|| (it.is_borrowed, it.checked.is_running_out())))
            });
        }
        (candidates, has_entry)
    }
}

/// A certificate that a host may present.
struct Candidate {
    name: String,
    checked: Arc<Checked>,
    /// Whether it is another namespace's wildcard or default certificate. An issued one comes before those.
    is_borrowed: bool,
}

/// Whether the entry is closed with all paths of its namespace in `host`, which it is from.
fn closes(host: &Host<'_>, entry: &Entry<'_>, owners: &Owners) -> bool {
    let namespaces = [Some(entry.policy.namespace()), owners.of(entry.host)];
    !entry.location.is_challenge() && namespaces.into_iter().flatten().any(|it| host.closed.contains(it))
}

/// Returns the Ingress whose `server-snippet` has rules for the entry in `host`, which it is from, unless the site has
/// the same snippet.
fn skipped_snippet<'a>(host: &Host<'a>, entry: &Entry<'_>, of_site: Option<&Block>) -> Option<&'a Policy<'a>> {
    let differs = |block: &Block| of_site.is_none_or(|other| !std::ptr::eq(other, block) && other != block);
    let server = host.server.filter(|_| !entry.location.is_challenge())?;
    // The rules without a host are everyone's, so one namespace's snippet must not close another's named hosts.
    let is_concerned = entry.host != ANY_HOST || server.namespace() == entry.policy.namespace();
    let block = server.server_snippet()?;
    (is_concerned && block.has_rules() && differs(block)).then_some(server)
}

/// What the entry's routes on both ports are charged. `snippet` is the site's.
fn size(entry: &Entry<'_>, client: usize, snippet: Option<&Block>) -> usize {
    let of_site = client + snippet.map_or(0, |snippet| snippet.inherited_size);
    let own = entry.policy.size + of_site;
    let nested = || {
        let Some(snippets) = entry.policy.nginx().map(|nginx| &nginx.snippets) else { return 0 };
        let of_server = snippets.server.as_ref().map_or(0, |server| server.inherited_size);
        let access = entry.policy.nginx().map(|nginx| &nginx.access);
        let networks = access.map_or(0, |it| it.deny.len() + it.allow.as_ref().map_or(0, Vec::len));
        let inherited = of_site + of_server + snippets.own.inherited_size + networks * NETWORK_SIZE;
        locations::nested(&snippets.own).map(|(_, conditions)| size_of_location(&conditions) + inherited).sum()
    };
    2 * match &entry.action {
        Action::Forward(_, Some((canary, _))) => 5 * (own + canary.size + ROUTE_SIZE) + nested(),
        Action::Forward(_, None) => own + nested(),
        Action::Redirect(_) => entry.policy.size,
        // Its own directives are charged with the site.
        Action::Answer(_, conditions) => size_of_location(conditions) + of_site,
        Action::Close => 0,
    }
}

fn size_of_location(conditions: &[Condition]) -> usize {
    ROUTE_SIZE * (1 + conditions.len())
}

/// The stream that the host asks for. [`passthrough::settle_passthrough`] decides whether it replaces the routes.
fn stream(host: &Host<'_>, owners: &Owners, plan: &mut Plan) -> Option<Stream> {
    let asks = |entry: &&Entry<'_>| entry.policy.nginx().is_some_and(|nginx| nginx.upstream.is_passthrough);
    let is_root = |entry: &&Entry<'_>| entry.path.is_none_or(|path| paths::text_of(path) == "/");
    let forwards = |entry: &&Entry<'_>| matches!(entry.action, Action::Forward(..));
    // For an Ingress with hosts, the requests for unknown hosts are only a side line of its default backend.
    let is_side_line = |entry: &Entry<'_>| {
        entry.host == ANY_HOST && entry.path.is_none() && !super::hosts_of(entry.policy.ingress).is_empty()
    };
    let mut asking = host.entries.iter().filter(asks).filter(forwards).filter(|entry| !is_side_line(entry));
    let first = asking.clone().next()?;
    let entry = asking.find(is_root).unwrap_or(first);
    let policy = entry.policy;
    let nginx = entry.policy.nginx()?;
    let is_bypassed = |other: &Entry<'_>| other.policy.is_restricted && !std::ptr::eq(other.policy, policy);
    let bypasses = nginx.access.has_authentication() || host.client.is_some() || host.entries.iter().any(is_bypassed);
    let cause = match &entry.action {
        _ if !owners.controls(policy.namespace(), entry.host) => "needs a host that the namespace owns",
        _ if bypasses => passthrough::BYPASSES,
        Action::Forward([_, backend], _) if is_root(&entry) => {
            // The client's own TLS is passed on, so the backend must not add any.
            let mut wanted = plan.backends.get(backend)?.clone();
            (wanted.tls, wanted.is_http2, wanted.is_opaque) = (None, None, true);
            let targets = vec![routes::target(&plan.backend(wanted), 1)];
            return Some(Stream {
                source: routes::source(entry),
                filters: Vec::from_iter(routes::addresses(nginx)),
                targets,
            });
        }
        _ => "needs the path /",
    };
    passthrough::warn(policy.ingress, cause, plan);
    None
}
