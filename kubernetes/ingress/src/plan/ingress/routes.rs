//! Turns a path of an Ingress into routes with their filters.

use api_types::ApiObject as _;

use super::{
    class,
    hosts::{Action, Entry},
    nginx::{Nginx, template, upstream},
    paths,
    policy::Policy,
};
use crate::config::{Affinity, Filter, HeaderChanges, PathMatch, PathRewrite, Piece, Route, Source, Target, Template};

const HSTS: &str = "max-age=31536000; includeSubDomains";

/// What the site adds to each of its routes.
pub struct Context<'a> {
    pub is_tls: bool,
    pub has_tls_entry: bool,
    /// Whether any certificate is for the host: its own, an issued one or a borrowed one.
    pub has_certificate: bool,
    /// The checks of client certificates: the site's, and that of the host that the path is from.
    pub clients: [Option<&'a Filter>; 2],
}

pub fn source(entry: &Entry<'_>) -> Source {
    let ingress = entry.policy.ingress;
    let rule = format!("{}{}", entry.host, entry.path.map_or("", paths::text_of));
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
    let (backends, canary) = match &entry.action {
        Action::Close => return routes.push(closed(route.source, route.path)),
        Action::Redirect(redirect) => return routes.push(Route { filters: vec![redirect.clone()], ..route }),
        Action::Forward(backends, canary) => (backends, canary),
    };
    route.filters = filters(entry, context);
    route.buffers_requests = !policy.nginx().is_some_and(|nginx| nginx.streams_requests);
    if let Some(nginx) = policy.nginx() {
        route.timeouts = nginx.upstream.timeouts;
        route.retry = nginx.upstream.retry.clone();
        route.affinity = affinity(entry, nginx);
        route.has_access_log = nginx.has_access_log;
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
fn filters(entry: &Entry<'_>, context: &Context<'_>) -> Vec<Filter> {
    let policy = entry.policy;
    let nginx = entry.policy.nginx();
    let is_challenge = entry.location.is_challenge();
    let mut filters = nginx.map_or_else(Vec::new, |nginx| nginx.snippets.hiding.clone());
    // Snippets and an authentication server get the same ID as the backend.
    filters.extend(nginx.map(|_| Filter::RequestHeaders(setting("x-request-id", vec![Piece::RequestId]))));
    // Browsers keep HSTS for a year, so an annotation alone, in a class that never sent it, must not turn it on.
    if context.is_tls && context.has_tls_entry && class::name_in(policy.ingress) == Some(class::NGINX) {
        filters.push(Filter::ResponseHeaders(setting("strict-transport-security", template::text(HSTS))));
    }
    filters.extend(nginx.iter().flat_map(|nginx| &nginx.snippets.setting).cloned());
    filters.extend(policy.resolved.response_headers.clone());
    filters.extend(nginx.iter().flat_map(|nginx| &nginx.snippets.adding).cloned());
    filters.extend(nginx.and_then(|nginx| nginx.edits.cors.clone()));
    // An authority asks for its challenge without TLS, a certificate or a password.
    if !is_challenge {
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
    }
    let Some(nginx) = nginx else { return filters };
    filters.extend(nginx.edits.redirect.clone().filter(|_| !is_challenge));
    filters.extend([&nginx.edits.body_limit, &nginx.access.limit].into_iter().flatten().cloned());
    access(policy, nginx, is_challenge, &mut filters);
    filters.extend(nginx.edits.forwarding.iter().cloned());
    if let Some((rewrite, text)) = nginx.edits.rewrite.as_ref().zip(entry.path.map(paths::text_of))
        && rewrite.text != text
        && !is_challenge
    {
        let to = rewrite.to.clone();
        filters.push(if template::is_url(rewrite.text) {
            Filter::RedirectTo { status: 302, location: to }
        } else {
            Filter::RewritePath(PathRewrite::Pattern { pattern: format!("(?i){text}"), to })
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

fn access(policy: &Policy<'_>, nginx: &Nginx<'_>, is_challenge: bool, filters: &mut Vec<Filter>) {
    let mut checks = Vec::new();
    // Not being on a deny list is no reason to skip a login.
    if nginx.access.allow.is_some() { &mut checks } else { &mut *filters }.extend(addresses(nginx));
    checks.extend(policy.resolved.logins.iter().filter(|_| !is_challenge).cloned());
    if nginx.access.is_any_enough && checks.len() > 1 {
        filters.push(Filter::AnyOf(checks));
    } else {
        filters.extend(checks);
    }
    let copied = nginx.access.external.as_ref().map_or(&[][..], |external| &external.filter.response_headers);
    if nginx.access.basic.is_some() && !copied.iter().any(|name| name.eq_ignore_ascii_case("authorization")) {
        filters
            .push(Filter::RequestHeaders(HeaderChanges { remove: vec!["authorization".into()], ..Default::default() }));
    }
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
