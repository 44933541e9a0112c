//! The Gateway API objects of a cluster, each decoded once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use api_client::{Key, Resource};
use api_types::{Json as _, Time, meta::ObjectMeta};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    limits,
    references::Grants,
    types::{ClassSpec, GatewaySpec, GrantSpec, PolicySpec, RouteSpec},
};
use crate::{
    config::Source,
    plan::{Subject, ingress::misplaced_restriction},
};

pub const GROUP: &str = "gateway.networking.k8s.io";
pub const CONTROLLER: &str = "rudder.io/gateway";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    ReferenceGrant,
    BackendTlsPolicy,
}

impl Kind {
    pub const ALL: [Self; 9] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
    ];

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Self::Gateway => ("Gateway", "gateways"),
            Self::ListenerSet => ("ListenerSet", "listenersets"),
            Self::HttpRoute => ("HTTPRoute", "httproutes"),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes"),
            Self::TlsRoute => ("TLSRoute", "tlsroutes"),
            Self::TcpRoute => ("TCPRoute", "tcproutes"),
            Self::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Self::BackendTlsPolicy => ("BackendTLSPolicy", "backendtlspolicies"),
        }
    }

    pub fn name(self) -> &'static str {
        self.names().0
    }

    pub fn is_route(self) -> bool {
        matches!(self, Self::HttpRoute | Self::GrpcRoute | Self::TlsRoute | Self::TcpRoute)
    }

    /// Its CRD is named `{plural}.{GROUP}`.
    pub fn plural(self) -> &'static str {
        self.names().1
    }

    pub fn resource(self, version: &str) -> Resource {
        Resource {
            group: GROUP.into(),
            version: version.to_owned().into(),
            plural: self.plural().into(),
            kind: self.name().into(),
            namespaced: self != Self::GatewayClass,
        }
    }
}

pub type Id = (Kind, Key);

#[derive(Debug)]
pub struct Object<S> {
    pub kind: Kind,
    pub key: Key,
    pub metadata: ObjectMeta,
    pub spec: S,
    /// Why the spec could not be decoded. It then has only the fields that say what the object applies to.
    pub unreadable: Option<String>,
    /// Why it is not served: it has an annotation that may restrict access, as one copied from an Ingress may.
    pub restriction: Option<String>,
    /// What a route counts for each of its hosts against its namespace's limit.
    pub bytes: usize,
}

impl<S: DeserializeOwned + Default> Object<S> {
    fn new(kind: Kind, metadata: ObjectMeta, json: &Value) -> Self {
        let (spec, unreadable) = match S::deserialize(&json["spec"]) {
            Ok(spec) => (spec, None),
            Err(error) => {
                let scope =
                    ["controllerName", "gatewayClassName", "parentRef", "parentRefs", "hostnames", "targetRefs"];
                let scope = scope.into_iter().filter_map(|name| Some((name, json["spec"].get(name)?.clone())));
                (S::deserialize(Value::from_iter(scope)).unwrap_or_default(), Some(format!("its spec: {error}")))
            }
        };
        let restriction =
            (&metadata.annotations).into_iter().find_map(|(key, value)| misplaced_restriction(key, value));
        Self {
            kind,
            key: Key::of(json),
            metadata,
            spec,
            unreadable,
            restriction,
            bytes: limits::bytes_of(&json["spec"]),
        }
    }
}

impl<S> Object<S> {
    pub fn id(&self) -> Id {
        (self.kind, self.key.clone())
    }

    /// Conflicts go to the older object, and then to the first by name.
    pub(crate) fn precedence(&self) -> (Option<Time>, &Key) {
        (self.metadata.creation_timestamp, &self.key)
    }

    pub fn source(&self, rule: String) -> Source {
        let Key { namespace, name } = self.key.clone();
        Source { kind: self.kind.name().into(), namespace, name, rule }
    }

    pub fn subject(&self) -> Subject {
        let api_version = format!("{GROUP}/v1");
        let kind = self.kind.name().into();
        Subject { api_version, kind, key: self.key.clone(), uid: self.metadata.uid.to_string() }
    }
}

pub type Gateway = Object<GatewaySpec>;
pub type Route = Object<RouteSpec>;
pub type Policy = Object<PolicySpec>;
type ByKey<S> = BTreeMap<Key, Arc<Object<S>>>;

#[derive(Clone, Default)]
pub struct Objects {
    pub classes: ByKey<ClassSpec>,
    pub gateways: ByKey<GatewaySpec>,
    pub listener_sets: ByKey<GatewaySpec>,
    routes: BTreeMap<Kind, ByKey<RouteSpec>>,
    grants: ByKey<GrantSpec>,
    /// The index of `grants`, built when a plan first needs it after a change.
    granted: OnceLock<Grants>,
    pub policies: ByKey<PolicySpec>,
    /// The kinds that exist but cannot be listed, so that any object of them may be missing here.
    pub unloaded: BTreeSet<Kind>,
    /// The releases of Gateway API that the CRDs are from.
    pub releases: BTreeSet<String>,
}

impl Objects {
    /// Stores or removes an object. Returns whether a plan may change, which it does not for a new status.
    pub fn set(&mut self, kind: Kind, key: Key, json: Option<&Value>) -> bool {
        fn set<S: DeserializeOwned + Default>(all: &mut ByKey<S>, kind: Kind, key: Key, json: Option<&Value>) -> bool {
            let Some(json) = json else { return all.remove(&key).is_some() };
            let metadata = ObjectMeta::from_slice(json["metadata"].to_string().as_bytes()).unwrap_or_default();
            let is_same = all.get(&key).map(|old| (&old.metadata, &metadata)).is_some_and(|(old, new)| {
                (&old.uid, old.generation, &old.annotations) == (&new.uid, new.generation, &new.annotations)
            });
            if !is_same {
                all.insert(key, Arc::new(Object::new(kind, metadata, json)));
            }
            !is_same
        }
        match kind {
            Kind::GatewayClass => set(&mut self.classes, kind, key, json),
            Kind::Gateway => set(&mut self.gateways, kind, key, json),
            Kind::ListenerSet => set(&mut self.listener_sets, kind, key, json),
            Kind::ReferenceGrant => {
                self.granted.take();
                set(&mut self.grants, kind, key, json)
            }
            Kind::BackendTlsPolicy => set(&mut self.policies, kind, key, json),
            _ => set(self.routes.entry(kind).or_default(), kind, key, json),
        }
    }

    /// Removes all objects of a kind.
    pub fn clear(&mut self, kind: Kind) {
        self.unloaded.remove(&kind);
        match kind {
            Kind::GatewayClass => self.classes.clear(),
            Kind::Gateway => self.gateways.clear(),
            Kind::ListenerSet => self.listener_sets.clear(),
            Kind::ReferenceGrant => (self.grants, self.granted) = Default::default(),
            Kind::BackendTlsPolicy => self.policies.clear(),
            _ => drop(self.routes.remove(&kind)),
        }
    }

    pub(super) fn grants(&self) -> &Grants {
        self.granted.get_or_init(|| Grants::new(self.grants.values().map(|grant| &**grant)))
    }

    /// The class of the Gateway, if it is one of ours.
    pub fn class_of(&self, gateway: &Gateway) -> Option<&Object<ClassSpec>> {
        let class = self.classes.get(&Key::new("", &gateway.spec.gateway_class_name))?;
        (class.spec.controller_name == CONTROLLER).then_some(class)
    }

    pub fn route(&self, (kind, key): &Id) -> Option<&Arc<Route>> {
        self.routes.get(kind)?.get(key)
    }

    pub fn all_routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.values().flat_map(BTreeMap::values)
    }

    /// The Services that a BackendTLSPolicy names.
    pub fn secured_services(&self) -> impl Iterator<Item = Key> {
        self.policies.values().flat_map(|policy| {
            policy.spec.target_refs.iter().map(|target| Key::new(&policy.key.namespace, &target.name))
        })
    }

    /// The number of Gateways, ListenerSets and policies, each of which every plan looks at.
    pub fn count(&self) -> usize {
        self.gateways.len() + self.listener_sets.len() + self.policies.len()
    }

    /// Whether a Gateway of ours exists.
    pub fn is_used(&self) -> bool {
        self.gateways.values().any(|gateway| self.class_of(gateway).is_some())
    }
}
