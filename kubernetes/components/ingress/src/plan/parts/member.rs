//! What parts are made of.

use std::sync::Arc;

use api_client::Key;
use api_types::networking::Ingress;

use super::{Ingresses, Read};
use crate::plan::{
    gateway::{self, Route},
    ingress::{Scope, scope},
};

pub enum Member<'a> {
    Ingress(&'a Arc<Ingress>, Scope<'a>),
    Route(&'a Arc<Route>),
}

impl<'a> Member<'a> {
    pub fn ingress(ingress: &'a Arc<Ingress>) -> Self {
        Self::Ingress(ingress, scope(ingress))
    }

    pub fn all(ingresses: &'a Ingresses, gateways: &'a gateway::Objects) -> impl Iterator<Item = Self> {
        ingresses.values().map(Self::ingress).chain(gateways.all_routes().map(Self::Route))
    }

    /// The member with this [`Self::id`], if it exists.
    pub fn find(id: &Read, ingresses: &'a Ingresses, gateways: &'a gateway::Objects) -> Option<Self> {
        match id {
            Read::Ingress(key) => ingresses.get(key).map(Self::ingress),
            Read::Route(id) => gateways.route(id).map(Self::Route),
            _ => None,
        }
    }

    pub fn id(&self) -> Read {
        match self {
            Self::Ingress(ingress, _) => Read::Ingress(Key::from_object(&***ingress)),
            Self::Route(route) => Read::Route(route.id()),
        }
    }

    pub fn hosts(&self) -> &[String] {
        match self {
            Self::Ingress(_, scope) => &scope.hosts,
            Self::Route(route) => &route.spec.hostnames,
        }
    }

    /// What it reads without a lookup.
    pub fn reads(&self) -> impl Iterator<Item = Read> {
        self.hosts().iter().cloned().map(Read::Host).chain([self.id()])
    }
}
