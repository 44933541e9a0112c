//! Publishes the API server's CA bundle in a ConfigMap in each namespace (`certificates/rootcacertpublisher`).

use api_client::{Key, Selection};
use api_types::{
    ApiObject,
    core::{ConfigMap, Namespace, NamespacePhase},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const NAME: &str = "kube-root-ca.crt";
const DESCRIPTION_ANNOTATION: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "The authorities that pods check the API server's certificate with, at \
                           kubernetes.default.svc and the other addresses inside the cluster.";

/// Holds the CA bundle as PEM.
pub struct RootCa(pub String);

impl Controller for RootCa {
    fn watches(&self) -> Vec<Watch> {
        let published = Selection::all().fields(format!("metadata.name={NAME}"));
        vec![Watch::each::<Namespace>(), Watch::namespaces_of::<ConfigMap>(NAME).with_selection(published)]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        if view.by_key::<Namespace>(key).is_none_or(|namespace| namespace.status.phase != NamespacePhase::Active) {
            return Ok(Plan::none());
        }
        let current = view.get::<ConfigMap>(&key.name, NAME);
        let new = || ConfigMap { metadata: ObjectMeta::named(&key.name, NAME), ..ConfigMap::default() };
        let mut next = current.as_deref().cloned().unwrap_or_else(new);
        next.data = [("ca.crt", &self.0)].into();
        if next.annotation(DESCRIPTION_ANNOTATION).is_none_or(str::is_empty) {
            next.metadata.annotations.insert(DESCRIPTION_ANNOTATION, DESCRIPTION);
        }
        Ok(match current {
            None => Write::create(next).into(),
            Some(current) if *current == next => Plan::none(),
            Some(_) => Write::update(next).into(),
        })
    }
}
