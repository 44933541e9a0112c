//! A cluster's objects in memory, for the planners' tests.

use std::{cell::RefCell, collections::BTreeMap, ops::Range, sync::Arc};

use api_client::Key;
use api_types::{
    ApiObject, Json,
    core::{ConfigMap, Namespace, Secret, Service},
    networking::Ingress,
};
use serde_json::Value;

use super::{Input, Lookup, Plan, gateway, settings::Settings};
use crate::certificate::Checked;

pub fn decode<K: Json + Default>(json: &Value) -> Arc<K> {
    Arc::new(K::from_json(json).unwrap())
}

/// `validity` is in seconds since the Unix epoch.
pub fn tls_secret(host: &str, validity: Range<i64>) -> Secret {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    parameters.not_before = time::OffsetDateTime::from_unix_timestamp(validity.start).unwrap();
    parameters.not_after = time::OffsetDateTime::from_unix_timestamp(validity.end).unwrap();
    let chain = parameters.self_signed(&key).unwrap().pem();
    let key = key.serialize_pem();
    Secret { data: [("tls.crt", chain.as_str()), ("tls.key", key.as_str())].into(), ..Secret::default() }
}

#[derive(Default)]
pub struct Cluster {
    pub ingresses: Vec<Arc<Ingress>>,
    pub gateways: gateway::Objects,
    pub settings: Settings,
    pub record: String,
    pub has_cloud: bool,
    /// Those without a type count as certificates.
    pub secrets: BTreeMap<Key, Arc<Secret>>,
    pub config_maps: BTreeMap<Key, Arc<ConfigMap>>,
    pub services: BTreeMap<Key, Arc<Service>>,
    pub namespaces: BTreeMap<String, Arc<Namespace>>,
}

impl Cluster {
    /// It has no routes.
    pub fn input(&self) -> Input<'_> {
        let Self { ingresses, gateways, settings, record, .. } = self;
        Input { ingresses, routes: &[], gateways, settings, record, has_cloud: self.has_cloud, lookup: self }
    }

    pub fn plan(&self) -> Plan {
        super::plan(&Input { routes: &Vec::from_iter(self.gateways.all_routes().cloned()), ..self.input() })
    }
}

impl Lookup for Cluster {
    fn certificate(&self, key: &Key) -> Option<Arc<Checked>> {
        self.key_pair(key).filter(|_| self.secrets[key].type_.as_str() != "Opaque")
    }

    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>> {
        thread_local! {
            /// Checking a key takes longer than a plan. An entry keeps its Secret, so that the address stays its own.
            static CHECKED: RefCell<BTreeMap<*const Secret, (Arc<Secret>, Arc<Checked>)>> = RefCell::default();
        }
        let secret = self.secrets.get(key)?;
        let check = || (secret.clone(), Arc::new(Checked::new(secret)));
        Some(CHECKED.with_borrow_mut(|known| known.entry(Arc::as_ptr(secret)).or_insert_with(check).1.clone()))
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.secrets.get(key).cloned()
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.config_maps.get(key).cloned()
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.services.get(key).cloned()
    }

    fn namespace(&self, name: &str) -> Option<Arc<dyn ApiObject>> {
        Some(self.namespaces.get(name)?.clone())
    }
}
