//! The matches of HTTPRoutes and GRPCRoutes, and their precedence.

use std::cmp::Reverse;

use super::types::{Match, Method, Typed};
use crate::{
    config::{Condition, PathMatch, TextMatch},
    path, pattern,
};

/// The lower one is tried first: the kind of path, its length, then a method, headers and query parameters.
pub type Rank = (PathKind, Reverse<[usize; 4]>);

pub const FIRST: Rank = (PathKind::Exact, Reverse([usize::MAX; 4]));

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathKind {
    Exact,
    Pattern,
    Prefix,
}

pub fn compile(spec: &Match) -> Result<(Rank, PathMatch, Vec<Condition>), String> {
    let mut conditions = Vec::new();
    let (kind, length, path) = match &spec.method {
        Some(Method::Grpc { r#type, service, method }) => {
            grpc(r#type.as_deref(), service.as_deref(), method.as_deref())?
        }
        _ => http(spec.path.as_ref())?,
    };
    if let Some(Method::Http(method)) = &spec.method {
        conditions.push(Condition::Method(method.clone()));
    }
    let methods = conditions.len();
    // Only the first of several entries with one name counts.
    for (index, header) in spec.headers.iter().enumerate() {
        if !spec.headers[..index].iter().any(|other| other.name.eq_ignore_ascii_case(&header.name)) {
            conditions.push(Condition::Header(header.name.to_ascii_lowercase(), text(header)?));
        }
    }
    let headers = conditions.len() - methods;
    for (index, query) in spec.query_params.iter().enumerate() {
        if !spec.query_params[..index].iter().any(|other| other.name == query.name) {
            conditions.push(Condition::Query(query.name.clone(), text(query)?));
        }
    }
    let check = || {
        let in_conditions = conditions.iter().filter_map(|condition| match condition {
            Condition::Header(_, TextMatch::Pattern(text)) | Condition::Query(_, TextMatch::Pattern(text)) => {
                Some(text)
            }
            _ => None,
        });
        let in_path = if let PathMatch::Pattern(text) = &path { Some(text) } else { None };
        in_conditions.chain(in_path).try_for_each(|text| pattern::check(text).map_err(|it| format!("{text}: {it}")))
    };
    spec.checked.get_or_init(check).clone()?;
    Ok(((kind, Reverse([length, methods, headers, conditions.len() - methods - headers])), path, conditions))
}

fn whole(pattern: &str) -> String {
    format!("^(?:{pattern})$")
}

fn http(spec: Option<&Typed>) -> Result<(PathKind, usize, PathMatch), String> {
    let value = spec.and_then(|it| (!it.value.is_empty()).then_some(it.value.as_str())).unwrap_or("/");
    let canonical = || path::canonical(value).map(Vec::from).map_err(|cause| format!("{value}: {cause}"));
    match spec.and_then(|it| it.r#type.as_deref()).unwrap_or("PathPrefix") {
        "Exact" => Ok((PathKind::Exact, 0, PathMatch::Exact(canonical()?))),
        // The path is decoded, so `%0A` would otherwise get a request past `.*` to a less specific rule.
        "RegularExpression" => {
            Ok((PathKind::Pattern, value.len(), PathMatch::Pattern(format!("(?s){}", whole(value)))))
        }
        "PathPrefix" => {
            let mut prefix = canonical()?;
            prefix.pop_if(|last| *last == b'/');
            Ok((PathKind::Prefix, prefix.len(), PathMatch::Prefix(prefix)))
        }
        other => Err(format!("the path type {other} is not supported")),
    }
}

fn grpc(
    kind: Option<&str>,
    service: Option<&str>,
    method: Option<&str>,
) -> Result<(PathKind, usize, PathMatch), String> {
    let service = service.filter(|it| !it.is_empty());
    let method = method.filter(|it| !it.is_empty());
    Ok(match (kind.unwrap_or("Exact"), service, method) {
        (_, None, None) => http(None)?,
        ("Exact", Some(service), Some(method)) => {
            (PathKind::Exact, 0, PathMatch::Exact(format!("/{service}/{method}").into()))
        }
        ("Exact", Some(service), None) => {
            (PathKind::Prefix, service.len() + 1, PathMatch::Prefix(format!("/{service}").into()))
        }
        // A method of any service comes after all matches that name a service.
        ("Exact", None, Some(method)) => {
            (PathKind::Prefix, 1, PathMatch::Pattern(format!("^/[^/]+/{}$", regex::escape(method))))
        }
        ("RegularExpression", ..) => {
            let part =
                |it: Option<&str>| it.map_or("[^/]+", |it| it.trim_start_matches('^').trim_end_matches('$')).to_owned();
            let text = format!("^/(?:{})/(?:{})$", part(service), part(method));
            (PathKind::Pattern, text.len(), PathMatch::Pattern(text))
        }
        (other, ..) => return Err(format!("the method match type {other} is not supported")),
    })
}

fn text(spec: &Typed) -> Result<TextMatch, String> {
    match spec.r#type.as_deref().unwrap_or("Exact") {
        "Exact" => Ok(TextMatch::Exact(spec.value.clone())),
        "RegularExpression" => Ok(TextMatch::Pattern(whole(&spec.value))),
        other => Err(format!("the match type {other} is not supported")),
    }
}
