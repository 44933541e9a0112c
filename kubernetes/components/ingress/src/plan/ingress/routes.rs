//! Turns a path of an Ingress into routes with their filters.

use api_types::ApiObject as _;

use super::{
    class,
    hosts::{Action, Entry},
    locations,
    nginx::{
        Nginx,
        access::has_all_addresses,
        edits::Rewrite,
        snippet::{self, Block, Nesting},
        template, upstream,
    },
    paths,
    policy::Policy,
};
use crate::config::{
    AddressRule, Affinity, Condition, Filter, HeaderChanges, PathMatch, PathRewrite, Piece, Route, Source, Step,
    Target, Template, Then,
};

const HSTS: &str = "max-age=31536000; includeSubDomains";

/// What the site adds to each of its routes.
pub struct Context<'a> {
    pub is_tls: bool,
    pub has_tls_entry: bool,
    /// Whether any certificate is for the host: its own, an issued one or a borrowed one.
    pub has_certificate: bool,
    /// The checks of client certificates: the site's, and that of the host that the path is from.
    pub clients: [Option<&'a Filter>; 2],
    /// The host's `server-snippet`.
    pub snippet: Option<&'a Block>,
}

pub fn source(entry: &Entry<'_>) -> Source {
    let text = match &entry.action {
        Action::Answer(location, _) => &location.text,
        _ => entry.path.map_or("", paths::text_of),
    };
    source_of(entry.policy, format!("{}{text}", entry.host))
}

fn source_of(policy: &Policy<'_>, rule: String) -> Source {
    let ingress = policy.ingress;
    Source { kind: "Ingress".into(), namespace: ingress.namespace().into(), name: ingress.name().into(), rule }
}

pub fn closed(source: Source, path: PathMatch) -> Route {
    let filters = vec![Filter::Respond { status: 503, body: "Service Unavailable\n".into() }];
    Route { source, path, filters, ..Route::default() }
}

pub fn target(backend: &str, weight: u32) -> Target {
    Target { backend: Some(backend.into()), weight, filters: Vec::new() }
}

pub fn add(entry: &Entry<'_>, context: &Context<'_>, routes: &mut Vec<Route>) {
    let policy = entry.policy;
    let mut route = Route { source: source(entry), path: entry.location.path.clone(), ..Route::default() };
    route.is_challenge = entry.location.is_challenge();
    let (backends, canary) = match &entry.action {
        Action::Close => return routes.push(closed(route.source, route.path)),
        Action::Redirect(redirect) => return routes.push(Route { filters: vec![redirect.clone()], ..route }),
        Action::Answer(location, conditions) => {
            let inherited = context.snippet.and_then(|snippet| address_rules(&snippet.addresses));
            let answer = answer(location, &Nesting::new(context.snippet), inherited, context);
            return routes.push(Route { source: route.source, conditions: conditions.clone(), ..answer });
        }
        Action::Forward(backends, canary) => (backends, canary),
    };
    let own = policy.nginx().map(|nginx| &nginx.snippets.own);
    let blocks = Nesting::new(policy.server_snippet().or(context.snippet).into_iter().chain(own));
    if let Some(nginx) = policy.nginx().filter(|_| !route.is_challenge) {
        for (location, mut conditions) in locations::nested(&nginx.snippets.own) {
            conditions.push(Condition::Path(route.path.clone()));
            let answer = answer(location, &blocks, address_check(Some(nginx), context), context);
            routes.push(Route { source: route.source.clone(), conditions, ..answer });
        }
    }
    route.filters = filters(entry, &blocks, context);
    route.has_access_log = blocks.has_access_log();
    route.buffers_requests = !policy.nginx().is_some_and(|nginx| nginx.streams_requests);
    if let Some(nginx) = policy.nginx() {
        route.timeouts = nginx.upstream.timeouts;
        route.retry = nginx.upstream.retry.clone();
        route.affinity = affinity(entry, nginx);
        route.has_access_log = nginx.has_access_log.or(route.has_access_log);
    }
    let main = &backends[usize::from(context.is_tls)];
    route.targets = vec![target(main, 1)];
    route.standbys.extend(policy.resolved.standby.clone().map(|target| standing_in(target, entry)));
    if let Some((policy, backends)) = canary
        && let Some(canary) = policy.nginx().and_then(|nginx| nginx.canary.as_ref())
    {
        let other = &backends[usize::from(context.is_tls)];
        route.standbys.insert(0, target(main, 1));
        routes.extend(canary.rules.iter().map(|(condition, takes)| Route {
            conditions: vec![condition.clone()],
            targets: vec![target(if *takes { other } else { main }, 1)],
            ..route.clone()
        }));
        route.targets = vec![target(main, canary.total - canary.weight), target(other, canary.weight)];
        route.targets.retain(|target| target.weight > 0);
    }
    routes.push(route);
}

/// Returns the filters of a route without a backend, up to the script of the innermost block.
fn scripted<'a>(blocks: &Nesting<'_>, clients: impl IntoIterator<Item = &'a Filter>) -> Vec<Filter> {
    let mut filters = blocks.setting();
    filters.extend(blocks.adding());
    filters.extend(clients.into_iter().cloned());
    filters.extend(blocks.script().map(Filter::Script));
    filters
}

/// Returns the route for the top level of a `server-snippet`, if that has a script.
pub fn site_script(policy: &Policy<'_>, host: &str, client: Option<&Filter>) -> Option<Box<Route>> {
    let snippet = policy.server_snippet().filter(|snippet| !snippet.script.steps.is_empty())?;
    let source = source_of(policy, host.into());
    let filters = scripted(&Nesting::new([snippet]), client);
    Some(Route { source, filters, has_access_log: snippet.has_access_log, ..Route::default() }.into())
}

/// Returns the route for a snippet's location, without its source. `addresses` is the check of the blocks around it.
fn answer(
    location: &snippet::Location,
    outer: &Nesting<'_>,
    addresses: Option<Filter>,
    context: &Context<'_>,
) -> Route {
    let block = &location.block;
    let blocks = outer.with(block);
    let mut filters = scripted(&blocks, context.clients.into_iter().flatten().filter(|_| context.is_tls));
    if !block.only_returns() {
        filters.extend(address_rules(&block.addresses).or(addresses));
        // nginx would look for a file.
        filters.push(Filter::Respond { status: 404, body: "Not Found\n".into() });
    }
    Route { path: location.path.clone(), filters, has_access_log: blocks.has_access_log(), ..Route::default() }
}

/// Returns the script of a path. In ingress-nginx, the annotations' redirect and rewrite follow the snippet's steps.
fn path_script(entry: &Entry<'_>, nginx: &Nginx<'_>, blocks: &Nesting<'_>) -> Option<Filter> {
    let mut script = blocks.script()?;
    if let Some(Filter::RedirectTo { status, location }) = &nginx.edits.redirect {
        script.steps.push(Step::Return { status: *status, text: location.clone() });
    }
    if let Some((rewrite, pattern)) = rewrite_of(entry, nginx) {
        let then = if template::is_url(rewrite.text) { Then::Redirect(302) } else { Then::Break };
        script.steps.push(Step::Rewrite { pattern, to: rewrite.replacement.clone(), then });
    }
    Some(Filter::Script(script))
}

/// Returns the path's `rewrite-target` with its pattern.
fn rewrite_of<'a>(entry: &Entry<'_>, nginx: &'a Nginx<'a>) -> Option<(&'a Rewrite<'a>, String)> {
    let text = paths::text_of(entry.path?);
    let rewrite = nginx.edits.rewrite.as_ref().filter(|rewrite| rewrite.text != text)?;
    Some((rewrite, format!("(?i){text}")))
}

/// Tells a default backend whose requests it gets.
fn standing_in(mut target: Target, entry: &Entry<'_>) -> Target {
    if let Some(service) = entry.path.and_then(|path| path.backend.service.as_ref()) {
        let port = service.port.name.non_empty().map_or_else(|| service.port.number.to_string(), Into::into);
        let headers = [("x-service-name", service.name.as_str()), ("x-service-port", &port)];
        target
            .filters
            .extend(headers.map(|(name, value)| Filter::RequestHeaders(setting(name, template::text(value)))));
    }
    target
}

/// The order is that of nginx's phases.
fn filters(entry: &Entry<'_>, blocks: &Nesting<'_>, context: &Context<'_>) -> Vec<Filter> {
    let policy = entry.policy;
    let nginx = entry.policy.nginx();
    let is_challenge = entry.location.is_challenge();
    let script = nginx.filter(|_| !is_challenge).and_then(|nginx| path_script(entry, nginx, blocks));
    // A script has the redirect and the rewrite of the annotations among its steps.
    let edits_target = !is_challenge && script.is_none();
    let mut filters = blocks.hiding();
    // Snippets and an authentication server get the same ID as the backend.
    filters.extend(nginx.map(|_| Filter::RequestHeaders(setting("x-request-id", vec![Piece::RequestId]))));
    // Browsers keep HSTS for a year, so an annotation alone, in a class that never sent it, must not turn it on.
    if context.is_tls && context.has_tls_entry && class::name_in(policy.ingress) == Some(class::NGINX) {
        filters.push(Filter::ResponseHeaders(setting("strict-transport-security", template::text(HSTS))));
    }
    filters.extend(blocks.setting());
    filters.extend(policy.resolved.response_headers.clone());
    filters.extend(blocks.adding());
    filters.extend(nginx.and_then(|nginx| nginx.edits.cors.clone()));
    // An authority asks for its challenge without TLS, a certificate or a password.
    if !is_challenge {
        // A script answers before the redirect to HTTPS, but after the check of a client's certificate.
        filters.extend(script.clone().filter(|_| !context.is_tls));
        let prefers_https = nginx.filter(|nginx| nginx.edits.redirect.is_none()).is_some_and(|nginx| {
            (nginx.prefers_https && context.has_tls_entry) || (nginx.asks_for_https && context.has_certificate)
        });
        if !context.is_tls && (policy.options.requires_https || prefers_https) {
            filters.push(Filter::RequireHttps { status: 308 });
        }
        let own = policy.resolved.client.as_ref().map(|(_, filter)| filter);
        for client in context.clients.into_iter().chain([own]).flatten() {
            if !filters.contains(client) {
                filters.push(client.clone());
            }
        }
        filters.extend(script.filter(|_| context.is_tls));
    }
    let Some(nginx) = nginx else {
        filters.extend(address_check(None, context));
        return filters;
    };
    filters.extend(nginx.edits.redirect.clone().filter(|_| edits_target));
    filters.extend([&nginx.edits.body_limit, &nginx.access.limit].into_iter().flatten().cloned());
    access(policy, nginx, address_check(Some(nginx), context), is_challenge, &mut filters);
    filters.extend(nginx.edits.forwarding.iter().cloned());
    filters.extend(request_headers(nginx));
    if let Some((rewrite, pattern)) = rewrite_of(entry, nginx).filter(|_| edits_target) {
        let to = rewrite.to.clone();
        filters.push(if template::is_url(rewrite.text) {
            Filter::RedirectTo { status: 302, location: to }
        } else {
            Filter::RewritePath(PathRewrite::Pattern { pattern, to })
        });
    }
    filters
}

fn setting(name: &str, value: Template) -> HeaderChanges {
    HeaderChanges { set: vec![(name.into(), value)], ..HeaderChanges::default() }
}

pub fn addresses(nginx: &Nginx<'_>) -> Option<Filter> {
    let allow = nginx.access.allow.clone();
    let deny = nginx.access.deny.clone();
    (allow.is_some() || !deny.is_empty()).then_some(Filter::Addresses { allow, deny })
}

fn address_rules(rules: &[AddressRule]) -> Option<Filter> {
    (!rules.is_empty()).then(|| Filter::AddressRules(rules.to_vec()))
}

/// nginx has one list for a path: the annotations' rules, and then its snippet's. An allow-list ends with `deny all`.
/// Only a path without any rule inherits the host's.
fn address_check(nginx: Option<&Nginx<'_>>, context: &Context<'_>) -> Option<Filter> {
    let inherited = || address_rules(&context.snippet?.addresses);
    let Some(nginx) = nginx else { return inherited() };
    let further = &nginx.snippets.own.addresses;
    if nginx.access.allow.is_some() || further.is_empty() {
        return addresses(nginx).or_else(inherited);
    }
    let denied = nginx.access.deny.iter().map(|network| AddressRule { network: *network, allows: false });
    Some(Filter::AddressRules(denied.chain(further.iter().copied()).collect()))
}

/// Whether the check admits only the clients that it names.
fn is_allow_list(check: &Filter) -> bool {
    match check {
        Filter::Addresses { allow, .. } => allow.is_some(),
        Filter::AddressRules(rules) => {
            has_all_addresses(&Vec::from_iter(rules.iter().filter(|rule| !rule.allows).map(|rule| rule.network)))
        }
        _ => false,
    }
}

/// Sets the snippet's headers, and keeps a password from the backend. It is one filter, since a value may read that.
fn request_headers(nginx: &Nginx<'_>) -> Option<Filter> {
    let is_replaced = copied_headers(nginx).iter().any(|name| name.eq_ignore_ascii_case("authorization"));
    let remove = Vec::from_iter((nginx.access.basic.is_some() && !is_replaced).then(|| "authorization".to_owned()));
    let changes = HeaderChanges { set: nginx.snippets.own.request_headers.clone(), remove, ..Default::default() };
    (changes != HeaderChanges::default()).then_some(Filter::RequestHeaders(changes))
}

/// The headers that the backend gets from the authentication server.
fn copied_headers<'a>(nginx: &'a Nginx<'_>) -> &'a [String] {
    nginx.access.external.as_ref().map_or(&[], |external| &external.filter.response_headers)
}

fn access(
    policy: &Policy<'_>,
    nginx: &Nginx<'_>,
    addresses: Option<Filter>,
    is_challenge: bool,
    filters: &mut Vec<Filter>,
) {
    let mut checks = Vec::new();
    // Not being on a deny list is no reason to skip a login.
    if addresses.as_ref().is_some_and(is_allow_list) { &mut checks } else { &mut *filters }.extend(addresses);
    checks.extend(policy.resolved.logins.iter().filter(|_| !is_challenge).cloned());
    if nginx.access.is_any_enough && checks.len() > 1 {
        filters.push(Filter::AnyOf(checks));
    } else {
        filters.extend(checks);
    }
    let copied = copied_headers(nginx);
    // Where the authentication server may not be asked, a client could send its headers.
    if !copied.is_empty() && (is_challenge || nginx.access.is_any_enough) {
        let remove = copied.iter().filter(|name| !name.eq_ignore_ascii_case("authorization")).cloned().collect();
        filters.insert(0, Filter::RequestHeaders(HeaderChanges { remove, ..HeaderChanges::default() }));
    }
}

fn affinity(entry: &Entry<'_>, nginx: &Nginx<'_>) -> Option<Affinity> {
    let mut affinity = nginx.upstream.affinity.clone()?;
    if let Affinity::Cookie { attributes, .. } = &mut affinity
        && nginx.upstream.needs_cookie_path
    {
        let is_literal = |path: &&str| upstream::attribute(path).is_ok() && !paths::may_be_pattern(path);
        attributes
            .insert_str(0, &format!("; Path={}", entry.path.map(paths::text_of).filter(is_literal).unwrap_or("/")));
    }
    Some(affinity)
}
