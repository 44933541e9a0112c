//! A copy of the objects behind the zone, for a DNS server in a process of its own.
//!
//! [`feed`] writes one line for each change: `+` or `-`, the kind, a space, and the JSON of the fields that DNS reads.
//! Both ends are the same program, so the format has no version.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Delta};
use api_types::{
    ApiObject, BuiltIn, Json as _, Str,
    core::{ConfigMap, Namespace, Pod, Service, ServiceSpec},
    discovery::{Endpoint, EndpointSlice},
    meta::ObjectMeta,
};
use futures::future::join;
use parking_lot::RwLock;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    sync::watch,
    time::timeout,
};

use super::{
    CONFIG_MAP, COREDNS_CONFIG_MAP,
    cluster::{Cluster, slices_by_hostname, with_unnamed},
};
use crate::{
    objects::{self, SERVICE_NAME_LABEL},
    reachability::{self, Machines},
    settings,
};

/// The line that follows the first whole set of objects.
const SYNCED: &str = "synced";
/// Begins the line that lists the machines whose endpoints are avoided.
const AVOIDED: &str = "avoided";
/// How long the first objects wait for the settings. ConfigMaps that are unreadable must not keep DNS down.
const SETTINGS_WAIT: Duration = Duration::from_secs(5);

/// Writes the cluster's objects and then their changes, until the reader is gone. Nothing is written before the
/// informers have synced.
pub async fn feed(
    client: &Client,
    mut avoided: watch::Receiver<Machines>,
    pipe: impl AsyncWrite + Unpin,
) -> io::Result<Infallible> {
    let namespaces = client.informer::<Namespace>();
    let services = client.informer::<Service>();
    let slices = client.informer::<EndpointSlice>();
    let settings = settings::watch(client, CONFIG_MAP);
    let coredns = settings::watch(client, COREDNS_CONFIG_MAP);
    tokio::join!(namespaces.synced(), services.synced(), slices.synced());
    let _ = timeout(SETTINGS_WAIT, join(settings.synced(), coredns.synced())).await;
    let mut settings = settings.subscribe();
    let mut coredns = coredns.subscribe();
    let mut namespaces = namespaces.subscribe();
    let mut services = services.subscribe();
    let mut slices = slices.subscribe();
    let mut pipe = BufWriter::new(pipe);
    let mut end_of_batch = format!("{}{SYNCED}\n", avoided_line(&mut avoided));
    loop {
        while let Some(line) = (namespaces.try_recv().map(line))
            .or_else(|| services.try_recv().map(line))
            .or_else(|| slices.try_recv().map(line))
            .or_else(|| settings.try_recv().map(line))
            .or_else(|| coredns.try_recv().map(line))
        {
            pipe.write_all(&line).await?;
        }
        pipe.write_all(std::mem::take(&mut end_of_batch).as_bytes()).await?;
        pipe.flush().await?;
        let next = tokio::select! {
            delta = namespaces.recv() => line(delta),
            delta = services.recv() => line(delta),
            delta = slices.recv() => line(delta),
            delta = settings.recv() => line(delta),
            delta = coredns.recv() => line(delta),
            Ok(()) = avoided.changed() => avoided_line(&mut avoided).into(),
        };
        pipe.write_all(&next).await?;
    }
}

fn avoided_line(avoided: &mut watch::Receiver<Machines>) -> String {
    format!("{AVOIDED} {}\n", serde_json::json!(*avoided.borrow_and_update()))
}

fn line<K: Mirrored>(delta: Delta<K>) -> Vec<u8> {
    let sign = if delta.new.is_some() { '+' } else { '-' };
    [format!("{sign}{} ", K::KIND).as_bytes(), &delta.object().reduced().to_json_bytes(), b"\n"].concat()
}

trait Mirrored: BuiltIn {
    /// A copy with only the fields that DNS reads.
    fn reduced(&self) -> Self;
    /// The addresses by which the object is found.
    fn addresses(&self) -> Vec<IpAddr> {
        Vec::new()
    }
    /// The names by which it is found: `namespace/service`, and `namespace/service/hostname`.
    fn paths(&self) -> Vec<Str> {
        Vec::new()
    }
}

fn identity(object: &impl ApiObject) -> ObjectMeta {
    ObjectMeta {
        resource_version: object.metadata().resource_version.clone(),
        ..ObjectMeta::named(object.namespace(), object.name())
    }
}

impl Mirrored for Namespace {
    fn reduced(&self) -> Self {
        Self { metadata: identity(self), ..Self::default() }
    }
}

impl Mirrored for ConfigMap {
    fn reduced(&self) -> Self {
        Self {
            metadata: identity(self),
            data: self.data.clone(),
            binary_data: self.binary_data.clone(),
            ..Self::default()
        }
    }
}

/// The settings that a deleted ConfigMap leaves.
pub fn emptied(map: &ConfigMap) -> ConfigMap {
    ConfigMap { metadata: identity(map), ..ConfigMap::default() }
}

impl Mirrored for Service {
    fn reduced(&self) -> Self {
        let spec = ServiceSpec {
            type_: self.spec.type_.clone(),
            cluster_ip: self.spec.cluster_ip.clone(),
            cluster_ips: self.spec.cluster_ips.clone(),
            external_name: self.spec.external_name.clone(),
            ports: self.spec.ports.clone(),
            publish_not_ready_addresses: self.spec.publish_not_ready_addresses,
            ..ServiceSpec::default()
        };
        Self { metadata: identity(self), spec, ..Self::default() }
    }

    fn addresses(&self) -> Vec<IpAddr> {
        objects::cluster_ips(self).collect()
    }
}

impl Mirrored for EndpointSlice {
    fn reduced(&self) -> Self {
        let labels = [(SERVICE_NAME_LABEL, objects::service_name(self).unwrap_or_default())].into();
        let ready = self.endpoints.iter().filter(|endpoint| objects::is_ready(endpoint));
        let endpoint = |ready: &Endpoint| Endpoint {
            addresses: ready.addresses.clone(),
            hostname: ready.hostname.clone(),
            node_name: ready.node_name.clone(),
            ..Endpoint::default()
        };
        Self {
            metadata: ObjectMeta { labels, ..identity(self) },
            endpoints: ready.map(endpoint).collect(),
            address_type: self.address_type.clone(),
            ports: self.ports.clone(),
            ..Self::default()
        }
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.endpoints.iter().flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.addr()).collect()
    }

    fn paths(&self) -> Vec<Str> {
        let mut paths = slices_by_hostname(self);
        paths.extend(objects::service_name(self).map(|service| format!("{}/{service}", self.namespace()).into()));
        paths
    }
}

/// A namespace and a name.
type Name = (Str, Str);

/// The objects of one kind.
#[derive(Default)]
struct Table<K> {
    /// By namespace and name.
    objects: HashMap<Str, HashMap<Str, Arc<K>>>,
    by_address: BTreeSet<(IpAddr, Name)>,
    by_path: BTreeSet<(Str, Name)>,
    revision: u64,
}

impl<K: Mirrored> Table<K> {
    fn apply(&mut self, exists: bool, json: &str) {
        // The last line is incomplete if the writer was killed.
        let Ok(object) = K::from_slice(json.as_bytes()) else { return };
        self.revision = self.revision.max(object.resource_version().parse().unwrap_or(0));
        let key: Name = (object.metadata().namespace.clone(), object.metadata().name.clone());
        let objects = self.objects.entry(key.0.clone()).or_default();
        if let Some(old) = objects.remove(&key.1) {
            for address in old.addresses() {
                self.by_address.remove(&(address, key.clone()));
            }
            for path in old.paths() {
                self.by_path.remove(&(path, key.clone()));
            }
        }
        if exists {
            self.by_address.extend(object.addresses().into_iter().map(|address| (address, key.clone())));
            self.by_path.extend(object.paths().into_iter().map(|path| (path, key.clone())));
            objects.insert(key.1, Arc::new(object));
        } else if objects.is_empty() {
            self.objects.remove(&key.0);
        }
    }

    fn get(&self, namespace: &str, name: &str) -> Option<&Arc<K>> {
        self.objects.get(namespace)?.get(name)
    }

    fn indexed<V: Ord + Clone>(&self, index: &BTreeSet<(V, Name)>, value: V) -> Vec<Arc<K>> {
        let entries = index.range((value.clone(), Name::default())..).take_while(|(found, _)| *found == value);
        entries.filter_map(|(_, (namespace, name))| self.get(namespace, name).cloned()).collect()
    }
}

#[derive(Default)]
struct Tables {
    namespaces: Table<Namespace>,
    services: Table<Service>,
    slices: Table<EndpointSlice>,
    avoided: Machines,
}

#[derive(Clone, Default)]
pub struct Mirror {
    tables: Arc<RwLock<Tables>>,
    has_synced: watch::Sender<bool>,
}

impl Mirror {
    /// Applies what [`feed`] writes, until the writer is gone. The objects stay after that.
    pub async fn follow(self, pipe: impl AsyncRead + Unpin, configure: impl Fn(&ConfigMap)) {
        let mut lines = BufReader::new(pipe).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            // Queries are answered on the same thread, and must not wait for a burst of changes.
            tokio::task::consume_budget().await;
            let (head, json) = line.split_once(' ').unwrap_or((&line, ""));
            let exists = head.starts_with('+');
            let mut tables = self.tables.write();
            match head.trim_start_matches(['+', '-']) {
                Namespace::KIND => tables.namespaces.apply(exists, json),
                Service::KIND => tables.services.apply(exists, json),
                EndpointSlice::KIND => tables.slices.apply(exists, json),
                ConfigMap::KIND if exists => ConfigMap::from_slice(json.as_bytes()).iter().for_each(&configure),
                ConfigMap::KIND => {
                    ConfigMap::from_slice(json.as_bytes()).iter().for_each(|map| configure(&emptied(map)))
                }
                AVOIDED => {
                    if let Ok(machines) = serde_json::from_str(json) {
                        tables.avoided = machines;
                    }
                }
                SYNCED => self.has_synced.send_modify(|has_synced| *has_synced = true),
                _ => {}
            }
        }
    }

    pub async fn synced(&self) {
        // The sender lives as long as `self`.
        let _ = self.has_synced.subscribe().wait_for(|has_synced| *has_synced).await;
    }
}

impl Cluster for Mirror {
    fn has_synced(&self) -> bool {
        *self.has_synced.borrow()
    }

    fn has_namespace(&self, namespace: &str) -> bool {
        self.tables.read().namespaces.get("", namespace).is_some()
    }

    fn service(&self, namespace: &str, service: &str) -> Option<Arc<Service>> {
        self.tables.read().services.get(namespace, service).cloned()
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        let Tables { services, slices, avoided, .. } = &*self.tables.read();
        let slices = slices.indexed(&slices.by_path, format!("{namespace}/{service}").into());
        // The members of a database find each other by such a Service, and must not take a part of them for all.
        let lists_all = || services.get(namespace, service).is_some_and(|it| it.spec.publish_not_ready_addresses);
        if avoided.is_empty() || lists_all() { slices } else { reachability::avoid(slices, avoided) }
    }

    fn slices_with_hostname(&self, namespace: &str, service: &str, hostname: &str) -> Vec<Arc<EndpointSlice>> {
        let tables = self.tables.read();
        let named = tables.slices.indexed(&tables.slices.by_path, format!("{namespace}/{service}/{hostname}").into());
        drop(tables);
        with_unnamed(self, named, namespace, service, hostname)
    }

    fn services_at(&self, address: IpAddr) -> Vec<Arc<Service>> {
        let services = &self.tables.read().services;
        services.indexed(&services.by_address, address)
    }

    fn slices_at(&self, address: IpAddr) -> Vec<Arc<EndpointSlice>> {
        let slices = &self.tables.read().slices;
        slices.indexed(&slices.by_address, address)
    }

    /// Pods are not mirrored.
    fn pods_at(&self, _: IpAddr) -> Vec<Arc<Pod>> {
        Vec::new()
    }

    fn serial(&self) -> u32 {
        let tables = self.tables.read();
        (tables.services.revision.max(tables.slices.revision) & u64::from(u32::MAX)) as u32
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixture;

    fn slice(service: &str, address: &str) -> Option<Arc<EndpointSlice>> {
        Some(fixture(json!({
            "metadata": {"namespace": "a", "name": "one", "labels": {SERVICE_NAME_LABEL: service}},
            "endpoints": [
                {"addresses": [address], "hostname": "db-0"},
                {"addresses": ["10.1.0.9"], "conditions": {"ready": false}},
            ],
        })))
    }

    #[tokio::test]
    async fn an_avoided_machine_leaves_a_services_name_but_not_its_pods_names_or_a_list_of_members() {
        for (lists_all, expected) in [(false, 1), (true, 2)] {
            let metadata = json!({"namespace": "a", "name": "db", "labels": {SERVICE_NAME_LABEL: "db"}});
            let service = fixture(json!({"metadata": metadata, "spec": {"publishNotReadyAddresses": lists_all}}));
            let endpoints = ["m1", "m2"].map(|node| json!({"hostname": node, "nodeName": node}));
            let slice = fixture(json!({"metadata": metadata, "endpoints": endpoints}));
            let lines = [
                line::<Service>(Delta { old: None, new: Some(service) }),
                line::<EndpointSlice>(Delta { old: None, new: Some(slice) }),
                avoided_line(&mut watch::channel(["m1".to_owned()].into()).1).into(),
            ];
            let mirror = Mirror::default();
            mirror.clone().follow(&lines.concat()[..], |_| {}).await;
            assert_eq!(mirror.slices("a", "db")[0].endpoints.len(), expected);
            assert_eq!(mirror.slices_with_hostname("a", "db", "m1")[0].endpoints.len(), 2);
        }
    }

    #[tokio::test]
    async fn a_deleted_config_map_is_passed_on_empty_under_its_name() {
        let map: Arc<ConfigMap> = fixture(json!({"metadata": {"name": COREDNS_CONFIG_MAP}, "data": {"a.server": ""}}));
        let lines = [line(Delta { old: None, new: Some(map.clone()) }), line(Delta { old: Some(map), new: None })];
        let seen = RwLock::new(Vec::new());
        let configure = |map: &ConfigMap| seen.write().push(format!("{} {}", map.name(), map.data.len()));
        Mirror::default().follow(&lines.concat()[..], configure).await;
        assert_eq!(seen.into_inner(), ["coredns-custom 1", "coredns-custom 0"]);
    }

    #[tokio::test]
    async fn the_indexes_follow_changes_and_an_incomplete_line_is_ignored() {
        let mirror = Mirror::default();
        let found = async |lines: &[u8]| {
            mirror.clone().follow(lines, |_| {}).await;
            let at = |address: &str| mirror.slices_at(address.parse().unwrap()).len();
            let of = |service| mirror.slices("a", service).len();
            [of("db"), of("web"), at("10.1.0.1"), at("10.1.0.2"), at("10.1.0.9")]
        };
        assert_eq!(found(&line(Delta { old: None, new: slice("db", "10.1.0.1") })).await, [1, 0, 1, 0, 0]);
        assert_eq!(mirror.slices_with_hostname("a", "db", "db-0").len(), 1);
        assert_eq!(found(&line(Delta { old: None, new: slice("web", "10.1.0.2") })).await, [0, 1, 0, 1, 0]);
        let deletion = line(Delta { old: slice("web", "10.1.0.2"), new: None });
        assert_eq!(found(&deletion[..deletion.len() - 2]).await, [0, 1, 0, 1, 0]);
        assert_eq!(found(&deletion).await, [0; 5]);
        assert!(!mirror.has_synced());
        found(b"synced\n").await;
        assert!(mirror.has_synced());
    }
}
