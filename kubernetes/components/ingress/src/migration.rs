//! Whether the Ingresses of any cluster would work with this controller. It makes the plan that a node would make.

use std::{
    cell::RefCell,
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use api_client::{Client, Error, Key, Selection};
use api_types::{
    ApiObject, BuiltIn,
    core::{ConfigMap, Secret, Service},
    networking::{Ingress, IngressClass},
};

use crate::{
    certificate::Checked,
    plan::{
        self, Input, Lookup, gateway,
        ingress::{class, restrictions},
        settings::Settings,
    },
};

const INGRESS_NGINX: &str = "k8s.io/ingress-nginx";
/// The label of the ConfigMap in ingress-nginx's chart and manifests.
const INGRESS_NGINX_LABEL: &str = "app.kubernetes.io/name=ingress-nginx";
const NOT_NAMED_NGINX: &str =
    "set ingressClassName to nginx: only that class has all of ingress-nginx's defaults, such as HSTS";

/// Returns the warnings that each Ingress would get in a new cluster of Rudder that serves its class alone.
/// If they name several classes, each also gets a warning that these would share their addresses.
///
/// It reads all IngressClasses and Ingresses, the objects that they name and ingress-nginx's ConfigMaps, and fails if
/// one cannot be read.
pub async fn check_migration(client: &Client) -> Result<BTreeMap<Key, Vec<String>>, Error> {
    let mut all = client.api::<Ingress>().list(&Selection::all()).await?;
    all.sort_by_key(|ingress| ingress.metadata.creation_timestamp);
    let mut warnings = BTreeMap::from_iter(all.iter().map(|ingress| (Key::from_object(ingress), Vec::new())));
    let mut by_class: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let ingress_classes = client.api::<IngressClass>().list(&Selection::all()).await?;
    for ingress in all {
        if loses_nginx_defaults(&ingress, &ingress_classes) {
            warnings.entry(Key::from_object(&ingress)).or_default().push(NOT_NAMED_NGINX.to_owned());
        }
        by_class.entry(class::name_in(&ingress).map(str::to_owned)).or_default().push(Arc::new(ingress));
    }
    let mut objects = Objects::default();
    let mut settings = Settings::default();
    let gateways = &gateway::Objects::default();
    settings.proxy.shares_hosts = true;
    let classes: Vec<&str> = by_class.keys().flatten().map(String::as_str).collect();
    if classes.len() > 1 {
        let classes = classes.join(", ");
        let message =
            format!("Rudder serves all its classes ({classes}) at the same addresses, including internal ones");
        warnings.values_mut().for_each(|messages| messages.push(message.clone()));
    }
    for map in client.api::<ConfigMap>().list(&Selection::all().labels(INGRESS_NGINX_LABEL)).await? {
        warnings.values_mut().for_each(|messages| messages.extend(global_restrictions(&map)));
    }
    for ingresses in by_class.values() {
        let problems = loop {
            let plan = plan::plan(&Input {
                ingresses,
                routes: &[],
                gateways,
                settings: &settings,
                record: "",
                has_cloud: false,
                lookup: &objects,
            });
            let Objects { services, secrets, config_maps } = &mut objects;
            if services.fetch(client).await? + secrets.fetch(client).await? + config_maps.fetch(client).await? == 0 {
                break plan.problems;
            }
        };
        for problem in problems {
            let messages = warnings.entry(problem.subject.key).or_default();
            if !messages.contains(&problem.message) {
                messages.push(problem.message);
            }
        }
    }
    Ok(warnings)
}

/// The warnings for the restrictions that ingress-nginx puts on all sites, and that would be lost with it.
fn global_restrictions(map: &ConfigMap) -> impl Iterator<Item = String> {
    let restricting = (&map.data).into_iter().filter(|(key, value)| restrictions::of_setting(key, value).is_some());
    let name = Key::from_object(map);
    restricting.map(move |(key, _)| format!("Rudder does not read {key} in the ConfigMap {name}: use an annotation"))
}

/// Whether ingress-nginx serves it under another class name than [`class::NGINX`], or without one.
fn loses_nginx_defaults(ingress: &Ingress, classes: &[IngressClass]) -> bool {
    let name = class::name_in(ingress);
    let mut of_nginx = classes.iter().filter(|class| class.spec.controller == INGRESS_NGINX);
    name != Some(class::NGINX)
        && of_nginx.any(|class| name.map_or(class::is_default(class), |name| name == class.name()))
}

#[derive(Default)]
struct Objects {
    services: Fetched<Service>,
    secrets: Fetched<Secret>,
    config_maps: Fetched<ConfigMap>,
}

/// The objects of a kind that plans have asked for.
#[derive(Default)]
struct Fetched<K> {
    known: BTreeMap<Key, Option<Arc<K>>>,
    asked: RefCell<Vec<Key>>,
}

impl<K: BuiltIn> Fetched<K> {
    fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.asked.borrow_mut().push(key.clone());
        self.known.get(key)?.clone()
    }

    /// Returns how many objects were asked for and not known yet.
    async fn fetch(&mut self, client: &Client) -> Result<usize, Error> {
        let before = self.known.len();
        for key in self.asked.take() {
            if let Entry::Vacant(entry) = self.known.entry(key.clone()) {
                entry.insert(match client.api::<K>().get(&key.namespace, &key.name).await {
                    Err(error) if error.is_not_found() => None,
                    found => Some(Arc::new(found?)),
                });
            }
        }
        Ok(self.known.len() - before)
    }
}

impl Lookup for Objects {
    fn certificate(&self, key: &Key) -> Option<Arc<Checked>> {
        self.key_pair(key)
    }

    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>> {
        self.secret(key).map(|secret| Arc::new(Checked::new(&secret)))
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.secrets.get(key)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.config_maps.get(key)
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.services.get(key)
    }

    /// Only Gateways select namespaces.
    fn namespace(&self, _: &str) -> Option<Arc<dyn ApiObject>> {
        None
    }
}
