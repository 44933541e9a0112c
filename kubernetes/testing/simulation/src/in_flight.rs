//! Tells the author of a write from the requests that the API server is working on.

use std::collections::BTreeMap;

use http::Method;
use schema::ObjectExt;

use crate::{actors::Author, objects::Change};

/// Who sends a request. The name is also its bearer token.
#[derive(Clone, Default, PartialEq)]
pub struct Actor {
    pub name: String,
    /// The node or server that it runs on.
    pub host: String,
}

/// What a request's path names.
#[derive(Clone, Default)]
pub struct Target {
    pub resource: String,
    pub namespace: String,
    pub name: String,
    subresource: String,
}

impl Target {
    pub fn of(path: &str) -> Self {
        let parts: Vec<&str> = path.split('/').skip(if path.starts_with("/api/") { 3 } else { 4 }).collect();
        let (namespace, rest) = match &parts[..] {
            ["namespaces", _, "status" | "finalize"] => ("", &parts[..]),
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            all => ("", all),
        };
        let part = |index: usize| rest.get(index).copied().unwrap_or_default().to_owned();
        Self { resource: part(0), namespace: namespace.to_owned(), name: part(1), subresource: part(2) }
    }
}

/// The writing requests that the API server is working on.
#[derive(Default)]
pub struct InFlight {
    requests: BTreeMap<u64, (Actor, Method, Target)>,
    next_id: u64,
}

impl InFlight {
    /// Returns the number by which to remove it.
    pub fn add(&mut self, request: (Actor, Method, Target)) -> u64 {
        self.next_id += 1;
        self.requests.insert(self.next_id, request);
        self.next_id
    }

    pub fn remove(&mut self, id: u64) {
        self.requests.remove(&id);
    }

    pub fn has(&self, name: &str) -> bool {
        self.requests.values().any(|(actor, ..)| actor.name == name)
    }

    pub fn author(&self, change: &Change) -> Author {
        let object = change.object();
        let can_be_it = |(_, method, target): &&(Actor, Method, Target)| {
            let is_delete = method == Method::DELETE || target.subresource == "eviction";
            let is_meant = match change.old {
                None => method == Method::POST && target.name.is_empty(),
                Some(_) if change.begins_deletion() && !is_delete => false,
                Some(_) => target.name == object.name(),
            };
            is_meant && target.resource == change.resource && target.namespace == object.namespace()
        };
        let candidates: Vec<_> = self.requests.values().filter(can_be_it).collect();
        let named = |name: &str| Author { name: name.to_owned(), host: String::new(), is_eviction: false };
        match &candidates[..] {
            [] => named("apiserver"),
            [(actor, _, target), others @ ..] if others.iter().all(|(other, ..)| other == actor) => Author {
                name: actor.name.clone(),
                host: actor.host.clone(),
                is_eviction: target.subresource == "eviction",
            },
            _ => named("several"),
        }
    }
}
