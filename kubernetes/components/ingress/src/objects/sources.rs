//! What a plan needs besides the Ingresses and Gateways. It is watched only while there is one of ours.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Informer, Key, Selection, resource::NAMESPACES};
use api_types::{
    ApiObject, BuiltIn,
    core::{ConfigMap, Secret, Service},
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Notify,
    task::block_in_place,
    time::{Instant, sleep, sleep_until},
};

use super::{
    CLOUD_KEY, COPIES, OWN_CONFIG_MAPS, Objects, RECORD, RECORD_KEY, SHARED_KEY, Watched, copy_name, data_copy_name,
    references::{self, MAX_PER_NAMESPACE, Notifying, References},
};
use crate::{
    certificate::{self, Checked},
    plan::{
        self, Input, Lookup, Plan, Subject,
        ingress::class,
        settings::{self, Settings},
    },
};

/// How long a worker waits for the controller's copy before it takes an object for missing.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long plans wait for one new reference after another, with which a tenant could hold up all changes.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// The most seconds between two looks at the wall clock.
const CLOCK_CHECK: i64 = 60;

pub struct Sources {
    client: Client,
    has_copies: bool,
    pub cluster_domain: String,
    record: Watched<ConfigMap>,
    settings: Watched<ConfigMap>,
    certificates: Watched<Secret>,
    pub services: Watched<Service>,
    asked: Asked,
    /// Notified by the watches in `asked`.
    notify: Arc<Notify>,
    /// Until when plans wait for copies. It does not move while they do, or a tenant could hold up all changes.
    copies_due: Option<Instant>,
    /// Since when plans wait for something to load. The first plan waits without a limit.
    pub(super) loading_since: Option<Instant>,
    has_planned: bool,
    /// When the time alone next changes a certificate of the last plan, in seconds since the Unix epoch.
    certificates_due: Option<i64>,
}

/// What the last plan has asked for.
#[derive(Default)]
struct Asked {
    /// By the key under which they are in the cache.
    certificates: BTreeMap<Key, Option<(Arc<Secret>, Arc<Checked>)>>,
    secrets: References<Secret>,
    config_maps: References<ConfigMap>,
    services: HashSet<Key>,
    namespaces: Option<Notifying<dyn ApiObject>>,
}

/// The objects of the last plan that workers need a copy of.
#[derive(Default)]
pub struct Used {
    pub certificates: Vec<(Key, Arc<Checked>)>,
    pub secrets: Vec<Arc<Secret>>,
    pub config_maps: Vec<Arc<ConfigMap>>,
}

fn is_own(config_map: &Key) -> bool {
    config_map.namespace == settings::NAMESPACE && OWN_CONFIG_MAPS.contains(&&*config_map.name)
}

impl Sources {
    /// A worker reads copies of the Secrets and ConfigMaps. `services` is the process's shared informer.
    pub async fn new(client: &Client, services: Informer<Service>, has_copies: bool) -> Self {
        let own = |name| Selection::all().namespace(settings::NAMESPACE).fields(format!("metadata.name={name}"));
        let secrets = Selection::all().namespace(if has_copies { COPIES } else { "" }).fields("type=kubernetes.io/tls");
        let (record, settings, certificates, services) = tokio::join!(
            Watched::selected(client, own(RECORD)),
            Watched::selected(client, own(settings::NAME)),
            Watched::selected(client, secrets),
            Watched::new(services),
        );
        let client = client.clone();
        let asked = Asked::default();
        let notify = Arc::default();
        Self {
            client,
            has_copies,
            cluster_domain: String::new(),
            record,
            settings,
            certificates,
            services,
            asked,
            notify,
            copies_due: None,
            loading_since: None,
            has_planned: false,
            certificates_due: None,
        }
    }

    pub fn record(&self) -> Option<Arc<ConfigMap>> {
        self.record.cache.get(settings::NAMESPACE, RECORD)
    }

    /// Returns `None` while something is not loaded. [`Self::changed`] returns when it is.
    pub fn plan(&mut self, objects: &Objects) -> Option<Plan> {
        let record = self.record();
        let recorded = |key| record.as_ref().and_then(|record| record.data.get_str(key));
        let has_cloud = recorded(CLOUD_KEY).is_some();
        let classes = &objects.ingresses.classes.cache;
        let settings = self.settings.cache.get(settings::NAMESPACE, settings::NAME);
        let mut settings = Settings::parse(settings.as_deref(), classes.get("", class::NAME).as_deref());
        settings.cluster_domain.clone_from(&self.cluster_domain);
        settings.proxy.shares_hosts |= !settings.has_isolation_key && recorded(SHARED_KEY).is_some();
        let plan = self.with_lookup(|lookup| {
            plan::plan(&Input {
                ingresses: &objects.ingresses.ours(),
                gateways: &objects.gateways.objects,
                settings: &settings,
                record: recorded(RECORD_KEY).unwrap_or_default(),
                has_cloud,
                lookup,
            })
        });
        let mut plan = plan.filter(|_| objects.gateways.is_settled())?;
        for namespace in self.asked.secrets.over_limit().chain(self.asked.config_maps.over_limit()) {
            let key = Key::new(namespace, namespace);
            let subject = Subject { api_version: "v1".into(), kind: "Namespace".into(), key, uid: String::new() };
            let message =
                format!("routes may use {MAX_PER_NAMESPACE} Secrets besides certificates, and as many ConfigMaps");
            plan.warn(subject, "LimitExceeded", format!("{message}: further ones count as missing"));
        }
        Some(plan)
    }

    /// Returns `None` if `plan` has asked for something that is not loaded.
    pub(super) fn with_lookup<T>(&mut self, plan: impl FnOnce(&dyn Lookup) -> T) -> Option<T> {
        let began = certificate::now();
        let mut asked = std::mem::take(&mut self.asked);
        let earlier = std::mem::take(&mut asked.certificates);
        asked.services.clear();
        asked.secrets.begin_plan();
        asked.config_maps.begin_plan();
        let reader =
            Reader { sources: self, earlier, asked: asked.into(), is_loading: false.into(), lacks_copy: false.into() };
        // A large plan must not keep a thread from the API server's requests.
        let result = match Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => block_in_place(|| plan(&reader)),
            _ => plan(&reader),
        };
        let Reader { asked, is_loading, lacks_copy, .. } = reader;
        self.asked = asked.into_inner();
        self.asked.secrets.end_plan();
        self.asked.config_maps.end_plan();
        let certificates = self.asked.certificates.values().flatten();
        self.certificates_due = certificates.filter_map(|(_, checked)| checked.next_change(began)).min();

        let due = self.copies_due.unwrap_or_else(|| Instant::now() + COPY_TIMEOUT);
        let waits = lacks_copy.get() && Instant::now() < due;
        self.copies_due = waits.then_some(due);
        let is_complete = !waits && !is_loading.get();
        self.has_planned |= is_complete;
        self.loading_since =
            (self.has_planned && !is_complete).then(|| self.loading_since.unwrap_or_else(Instant::now));
        is_complete.then_some(result)
    }

    pub fn used(&self) -> Used {
        let Asked { certificates, secrets, config_maps, .. } = &self.asked;
        let certificates =
            certificates.iter().filter_map(|(key, found)| Some((key.clone(), found.as_ref()?.1.clone())));
        let config_maps = config_maps.asked.iter().filter(|(key, _)| !is_own(key));
        Used {
            certificates: certificates.collect(),
            secrets: secrets.asked.iter().filter_map(|(key, watch)| watch.cache.by_key(key)).collect(),
            config_maps: config_maps.filter_map(|(key, watch)| watch.cache.by_key(key)).collect(),
        }
    }

    /// Waits for a change of something that the last plan has asked for.
    pub async fn changed(&mut self) {
        let Asked { certificates, services, .. } = &self.asked;
        tokio::select! {
            () = self.record.changed() => {}
            () = self.settings.changed() => {}
            () = self.certificates.changed_where(|it| certificates.contains_key(&Key::from_object(it))) => {}
            () = self.services.changed_where(|it| services.contains(&Key::from_object(it))) => {}
            () = self.notify.notified() => {}
            () = clock_reaches(self.certificates_due.unwrap_or(i64::MAX)) => {}
            // No event says that the controller makes no copy, because the object is missing.
            () = sleep_until(self.copies_due.unwrap_or_else(Instant::now)), if self.copies_due.is_some() => {}
        }
    }
}

async fn clock_reaches(time: i64) {
    while let left @ 1.. = time.saturating_sub(certificate::now()) {
        // The wall clock can be set without an event.
        sleep(Duration::from_secs(left.min(CLOCK_CHECK).unsigned_abs())).await;
    }
}

/// The lookups of one plan.
struct Reader<'a> {
    sources: &'a Sources,
    earlier: BTreeMap<Key, Option<(Arc<Secret>, Arc<Checked>)>>,
    asked: RefCell<Asked>,
    is_loading: Cell<bool>,
    lacks_copy: Cell<bool>,
}

impl Reader<'_> {
    fn checked(&self, place: &Key, secret: Arc<Secret>) -> (Arc<Secret>, Arc<Checked>) {
        let known = self.earlier.get(place).and_then(Option::as_ref).filter(|(known, _)| Arc::ptr_eq(known, &secret));
        let checked = known.map_or_else(|| Arc::new(Checked::new(&secret)), |(_, checked)| checked.clone());
        (secret, checked)
    }

    fn single<K: BuiltIn>(&self, references: &mut References<K>, key: &Key, is_copy: bool) -> Option<Arc<K>> {
        if !references::is_valid(key) {
            return None;
        }
        let place = if is_copy { Key::new(COPIES, data_copy_name(key)) } else { key.clone() };
        let watch = references.watch(key, &place, &self.sources.client, &self.sources.notify)?;
        // In this order, an object that arrives in between is not taken for missing.
        let is_loaded = watch.cache.has_synced();
        let found = watch.cache.by_key(&place);
        let is_late = self.sources.loading_since.is_some_and(|since| watch.started > since + LOAD_TIMEOUT);
        self.is_loading.set(self.is_loading.get() || !(is_loaded || (is_late && !is_own(key))));
        self.lacks_copy
            .set(self.lacks_copy.get() || (is_copy && found.is_none() && watch.started.elapsed() < COPY_TIMEOUT));
        found.filter(|object| !object.is_unreadable())
    }
}

impl Lookup for Reader<'_> {
    fn certificate(&self, key: &Key) -> Option<Arc<Checked>> {
        let place = if self.sources.has_copies { Key::new(COPIES, copy_name(key)) } else { key.clone() };
        let mut asked = self.asked.borrow_mut();
        let found = asked
            .certificates
            .entry(place)
            .or_insert_with_key(|place| Some(self.checked(place, self.sources.certificates.cache.by_key(place)?)));
        Some(found.as_ref()?.1.clone())
    }

    /// It is noted as a certificate, so workers get a copy with the key.
    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>> {
        if self.certificate(key).is_none() && !self.sources.has_copies {
            let found = self.checked(key, self.secret(key)?);
            self.asked.borrow_mut().certificates.insert(key.clone(), Some(found));
        }
        self.certificate(key)
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.single(&mut self.asked.borrow_mut().secrets, key, self.sources.has_copies)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.single(&mut self.asked.borrow_mut().config_maps, key, self.sources.has_copies && !is_own(key))
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.asked.borrow_mut().services.insert(key.clone());
        self.sources.services.cache.by_key(key)
    }

    fn namespace(&self, name: &str) -> Option<Arc<dyn ApiObject>> {
        let start = || Notifying::new(self.sources.client.metadata_informer(&NAMESPACES), &self.sources.notify);
        let mut asked = self.asked.borrow_mut();
        let namespaces = &asked.namespaces.get_or_insert_with(start).cache;
        self.is_loading.set(self.is_loading.get() || !namespaces.has_synced());
        namespaces.get("", name)
    }
}
