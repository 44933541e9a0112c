//! What the plan of a part depends on.

use std::{cell::RefCell, collections::HashSet, sync::Arc};

use api_client::Key;
use api_types::{
    ApiObject,
    core::{ConfigMap, Secret, Service},
};

use crate::{
    certificate::Checked,
    plan::{Lookup, gateway},
};

/// An object counts whether it exists or not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Read {
    Ingress(Key),
    Route(gateway::Id),
    /// The Ingresses and routes that name it, and its recorded owner.
    Host(String),
    Certificate(Key),
    Secret(Key),
    ConfigMap(Key),
    Service(Key),
    /// The labels of any of them.
    Namespaces,
}

/// Notes the lookups that it passes on.
pub struct Recorder<'a> {
    lookup: &'a dyn Lookup,
    reads: RefCell<HashSet<Read>>,
}

impl<'a> Recorder<'a> {
    pub fn new(lookup: &'a dyn Lookup) -> Self {
        Self { lookup, reads: RefCell::default() }
    }

    pub fn finish(self) -> HashSet<Read> {
        self.reads.into_inner()
    }

    fn note(&self, kind: fn(Key) -> Read, key: &Key) {
        self.reads.borrow_mut().insert(kind(key.clone()));
    }
}

impl Lookup for Recorder<'_> {
    fn certificate(&self, key: &Key) -> Option<Arc<Checked>> {
        self.note(Read::Certificate, key);
        self.lookup.certificate(key)
    }

    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>> {
        self.note(Read::Certificate, key);
        self.note(Read::Secret, key);
        self.lookup.key_pair(key)
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.note(Read::Secret, key);
        self.lookup.secret(key)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.note(Read::ConfigMap, key);
        self.lookup.config_map(key)
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.note(Read::Service, key);
        self.lookup.service(key)
    }

    fn namespace(&self, name: &str) -> Option<Arc<dyn ApiObject>> {
        self.reads.borrow_mut().insert(Read::Namespaces);
        self.lookup.namespace(name)
    }
}
