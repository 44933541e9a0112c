//! Compiles the rules of one route for one Gateway.

use super::{
    Fault, Kind, Route,
    backends::{Backends, Via},
    filters,
    matches::{self, Rank},
    types::{self, Match, Reference, Rule},
};
use crate::{
    config::{self, Filter, Source, Stream, Target},
    plan::Plan,
};

/// With the value `false`, a route streams request bodies that have no length.
const REQUEST_BUFFERING: &str = "rudder.io/request-buffering";

#[derive(Default)]
pub struct Compiled {
    pub routes: Vec<(Rank, config::Route)>,
    /// In place of `routes`, for a TLSRoute or a TCPRoute.
    pub stream: Option<Stream>,
    pub unresolved: Option<Fault>,
    /// Why the first invalid rule is not served.
    pub invalid: Option<String>,
    pub has_valid_rule: bool,
}

pub fn compile(route: &Route, via: Option<Via<'_>>, backends: &mut Backends<'_>, plan: &mut Plan) -> Compiled {
    let mut compiled = Compiled::default();
    let mut unresolved = None;
    let mut backend = |to: &Reference| {
        backends.resolve(route, to, via, plan).unwrap_or_else(|fault| {
            unresolved.get_or_insert(fault);
            None
        })
    };
    let buffers_requests = route.metadata.annotations.get_str(REQUEST_BUFFERING) != Some("false");
    for (index, rule) in route.spec.rules.iter().enumerate() {
        let source = route.source(rule.name.clone().unwrap_or_else(|| index.to_string()));
        let action = action(rule, &mut backend).map(|action| config::Route { buffers_requests, ..action });
        let action = route.restriction.clone().map_or(action, Err);
        if let Kind::TlsRoute | Kind::TcpRoute = route.kind {
            let stream = compiled.stream.get_or_insert(Stream { source, filters: Vec::new(), targets: Vec::new() });
            stream.targets.extend(action.into_iter().flat_map(|action| action.targets));
            compiled.invalid.clone_from(&route.restriction);
            compiled.has_valid_rule = route.restriction.is_none();
        } else if let Err(cause) = add_matches(rule, source, action, &mut compiled.routes) {
            compiled.invalid.get_or_insert(format!("Dropped Rule {index}: {cause}"));
        } else {
            compiled.has_valid_rule = true;
        }
    }
    compiled.unresolved = unresolved.or_else(|| extension(route));
    compiled
}

/// Only checks the route's references.
pub fn references(route: &Route, backends: &mut Backends<'_>, plan: &mut Plan) -> Compiled {
    let unresolved = backends_of(route).find_map(|to| backends.resolve(route, to, None, plan).err());
    Compiled { unresolved: unresolved.or_else(|| extension(route)), ..Compiled::default() }
}

/// Also those of its mirrors.
pub fn backends_of(route: &Route) -> impl Iterator<Item = &Reference> {
    let direct = route.spec.rules.iter().flat_map(|rule| &rule.backend_refs).map(|backend| &backend.to);
    direct.chain(all_filters(route).filter_map(|filter| Some(&filter.request_mirror.as_ref()?.backend_ref)))
}

fn all_filters(route: &Route) -> impl Iterator<Item = &types::Filter> {
    let rules = route.spec.rules.iter();
    rules.flat_map(|rule| rule.filters.iter().chain(rule.backend_refs.iter().flat_map(|backend| &backend.filters)))
}

fn extension(route: &Route) -> Option<Fault> {
    let has_one = all_filters(route).any(|filter| filter.r#type == "ExtensionRef");
    has_one.then(|| Fault::new("InvalidKind", "no ExtensionRef is supported"))
}

/// What a rule does with the requests that it matches.
fn action(rule: &Rule, backend: &mut dyn FnMut(&Reference) -> Option<String>) -> Result<config::Route, String> {
    let mut targets = Vec::new();
    for it in &rule.backend_refs {
        let name = backend(&it.to);
        let filters = filters::compile(&it.filters, backend)?;
        targets.push(Target { backend: name, weight: it.weight.unwrap_or(1), filters });
    }
    if rule.session_persistence.is_some() {
        return Err("sessionPersistence is not supported".into());
    }
    Ok(config::Route {
        filters: filters::compile(&rule.filters, backend)?,
        targets,
        timeouts: filters::timeouts(&rule.timeouts)?,
        retry: rule.retry.as_ref().map(filters::retry).transpose()?,
        ..config::Route::default()
    })
}

/// A rule that cannot be honoured keeps its requests and refuses them: its filter may be one that restricts access.
fn add_matches(
    rule: &Rule,
    source: Source,
    action: Result<config::Route, String>,
    routes: &mut Vec<(Rank, config::Route)>,
) -> Result<(), String> {
    let mut result = action.as_ref().map(drop).map_err(String::clone);
    let is_closed = result.is_err();
    let action = action.unwrap_or_else(|_| config::Route {
        filters: vec![Filter::Respond { status: 503, body: "the route has a rule that is not supported\n".into() }],
        ..config::Route::default()
    });
    let everything = [Match::default()];
    for spec in if rule.matches.is_empty() { &everything[..] } else { &rule.matches } {
        let (rank, path, conditions) = match matches::compile(spec) {
            Ok(compiled) => compiled,
            // What it would have matched is unknown, so the closed rule comes first among those of its namespace.
            Err(_) if is_closed => (matches::FIRST, config::PathMatch::Any, Vec::new()),
            Err(cause) => {
                result = Err(cause);
                continue;
            }
        };
        routes.push((rank, config::Route { source: source.clone(), path, conditions, ..action.clone() }));
    }
    result
}
