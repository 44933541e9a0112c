//! What a plan needs besides the Ingresses and Gateways. It is watched only while there is one of ours.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Delta, Informer, Key, Selection, resource::NAMESPACES};
use api_types::{
    ApiObject, BuiltIn,
    core::{ConfigMap, Secret, Service},
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
    time::{Instant, sleep, sleep_until},
};

use super::{
    CLOUD_KEY, COPIES, Changes, OWN_CONFIG_MAPS, Objects, RECORD, RECORD_KEY, SHARED_KEY, Watched, copy_name,
    data_copy_name,
    references::{self, MAX_PER_NAMESPACE, Notifying, References, Reports},
};
use crate::{
    certificate::{self, Checked},
    plan::{
        Input, Lookup, Subject,
        ingress::class,
        parts::{Change, Draft, Planner, Read},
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
    planner: Planner,
    /// The settings of the last plan, and whether it was for a cloud.
    planned_with: Option<(Settings, bool)>,
    asked: Asked,
    /// Whether the last plan may have another [`Self::used`] than the one before.
    pub has_used_changed: bool,
    /// Those of the watches in `asked`.
    reports: Arc<Reports>,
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
    certificates: BTreeMap<Key, Certificate>,
    secrets: References<Secret>,
    config_maps: References<ConfigMap>,
    services: HashSet<Key>,
    namespaces: Option<Notifying<dyn ApiObject>>,
    /// Whether a Secret of another type is both a key pair and a certificate. It is the second only after the first.
    has_mixed_use: bool,
    /// What has been newly asked for, or has changed, since the last plan that was not discarded.
    touched: HashSet<Read>,
}

struct Certificate {
    /// By which the plan has asked for it.
    key: Key,
    found: Option<(Arc<Secret>, Arc<Checked>)>,
    /// Whether it was asked for by [`Lookup::certificate`].
    needs_type: bool,
    /// Whether only [`Lookup::key_pair`] has found it.
    lacks_type: bool,
}

impl Asked {
    fn namespaces_over_limit(&self) -> impl Iterator<Item = &String> {
        self.secrets.over_limit().chain(self.config_maps.over_limit())
    }

    /// Whether the results of lookups depend on their order.
    fn depends_on_order(&self) -> bool {
        self.has_mixed_use || self.namespaces_over_limit().next().is_some()
    }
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
        Self {
            client,
            has_copies,
            cluster_domain: String::new(),
            record,
            settings,
            certificates,
            services,
            planner: Planner::default(),
            planned_with: None,
            asked,
            has_used_changed: false,
            reports: Arc::default(),
            copies_due: None,
            loading_since: None,
            has_planned: false,
            certificates_due: None,
        }
    }

    pub fn record(&self) -> Option<Arc<ConfigMap>> {
        self.record.cache.get(settings::NAMESPACE, RECORD)
    }

    /// Returns the change since the last plan, or `None` while something is not loaded. [`Self::changed`] returns when
    /// it is.
    pub fn plan(&mut self, objects: &Objects, changes: Changes) -> Option<Change> {
        let record = self.record();
        let recorded = |key| record.as_ref().and_then(|record| record.data.get_str(key));
        let has_cloud = recorded(CLOUD_KEY).is_some();
        let classes = &objects.ingresses.classes.cache;
        let settings = self.settings.cache.get(settings::NAMESPACE, settings::NAME);
        let mut settings = Settings::parse(settings.as_deref(), classes.get("", class::NAME).as_deref());
        settings.cluster_domain.clone_from(&self.cluster_domain);
        settings.proxy.shares_hosts |= !settings.has_isolation_key && recorded(SHARED_KEY).is_some();
        let owners = recorded(RECORD_KEY).unwrap_or_default();

        self.planner.set_record(owners);
        for (key, _) in changes.ingresses.into_iter().filter(|(_, matters)| *matters) {
            self.planner.invalidate(Read::Ingress(key));
        }
        changes.gateways.routes.into_iter().for_each(|id| self.planner.invalidate(Read::Route(id)));
        let planned_with = Some((settings.clone(), has_cloud));
        if changes.gateways.others || self.planned_with != planned_with {
            self.planner.invalidate_all();
        }
        self.planned_with = planned_with;

        let mut draft = self.draft(objects, &settings, owners, has_cloud).filter(|_| objects.gateways.is_settled())?;
        for namespace in self.asked.namespaces_over_limit() {
            let key = Key::new(namespace, namespace);
            let subject = Subject { api_version: "v1".into(), kind: "Namespace".into(), key, uid: String::new() };
            let message =
                format!("routes may use {MAX_PER_NAMESPACE} Secrets besides certificates, and as many ConfigMaps");
            draft.plan().warn(subject, "LimitExceeded", format!("{message}: further ones count as missing"));
        }
        let (change, unread) = self.planner.commit(draft);
        let mut touched = std::mem::take(&mut self.asked.touched);
        touched.extend(unread);
        let is_copied = |read: &Read| matches!(read, Read::Certificate(_) | Read::Secret(_) | Read::ConfigMap(_));
        self.has_used_changed = change.is_complete || touched.iter().any(is_copied);
        if !change.is_complete {
            touched.retain(|read| !self.planner.has_read(read));
            touched.into_iter().for_each(|read| self.release(read));
        }
        Some(change)
    }

    /// Plans as little as it can. What a lookup finds must not depend on the parts, or a worker would wait for
    /// other copies than the controller makes.
    fn draft(&mut self, objects: &Objects, settings: &Settings, record: &str, has_cloud: bool) -> Option<Draft> {
        let ours = &objects.ingresses.ours;
        let gateways = &objects.gateways.objects;
        let with_input = |reader: &Reader<'_>, plan: &dyn Fn(&Planner, &Input<'_>) -> Option<Draft>| {
            plan(
                &reader.sources.planner,
                &Input { ingresses: &[], routes: &[], gateways, settings, record, has_cloud, lookup: reader },
            )
        };
        if self.planner.may_draft_changes() {
            let draft =
                self.read(false, |reader| with_input(reader, &|planner, it| planner.draft_changes(it, ours)))?;
            if draft.is_some() && !self.asked.depends_on_order() {
                return draft;
            }
        }
        // The parts lose their watches, also if the draft is discarded.
        self.planner.invalidate_all();
        if !self.asked.depends_on_order() {
            let draft =
                self.read(true, |reader| with_input(reader, &|planner, it| Some(planner.draft_all(it, ours))))?;
            if !self.asked.depends_on_order() {
                return draft;
            }
        }
        self.read(true, |reader| with_input(reader, &|_, it| Some(Planner::draft_undivided(it, ours))))?
    }

    fn release(&mut self, read: Read) {
        match read {
            Read::Certificate(key) => _ = self.asked.certificates.remove(&self.place_of_certificate(&key)),
            Read::Secret(key) => self.asked.secrets.release(&key),
            Read::ConfigMap(key) => self.asked.config_maps.release(&key),
            Read::Service(key) => _ = self.asked.services.remove(&key),
            Read::Ingress(_) | Read::Route(_) | Read::Host(_) | Read::Namespaces => {}
        }
    }

    fn place_of_certificate(&self, key: &Key) -> Key {
        if self.has_copies { Key::new(COPIES, copy_name(key)) } else { key.clone() }
    }

    #[cfg(test)]
    pub(super) fn with_lookup<T>(&mut self, plan: impl FnOnce(&dyn Lookup) -> T) -> Option<T> {
        self.read(true, |reader| plan(reader))
    }

    /// Returns `None` if `plan` has asked for something that is not loaded. If it `is_whole`, what it has not asked for
    /// is no longer watched.
    fn read<T>(&mut self, is_whole: bool, plan: impl FnOnce(&Reader<'_>) -> T) -> Option<T> {
        let mut asked = std::mem::take(&mut self.asked);
        let mut earlier = BTreeMap::new();
        if is_whole {
            earlier = std::mem::take(&mut asked.certificates);
            asked.services.clear();
            asked.has_mixed_use = false;
            asked.secrets.begin_plan();
            asked.config_maps.begin_plan();
            self.certificates_due = None;
        }
        let reader = Reader {
            sources: self,
            began: certificate::now(),
            earlier,
            asked: asked.into(),
            certificates_due: self.certificates_due.into(),
            is_loading: false.into(),
            lacks_copy: false.into(),
        };
        // A large plan must not keep a thread from the API server's requests.
        let result = match Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => block_in_place(|| plan(&reader)),
            _ => plan(&reader),
        };
        let Reader { asked, certificates_due, is_loading, lacks_copy, .. } = reader;
        self.asked = asked.into_inner();
        self.asked.secrets.end_plan();
        self.asked.config_maps.end_plan();
        self.certificates_due = certificates_due.get();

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
            certificates.iter().filter_map(|(key, it)| Some((key.clone(), it.found.as_ref()?.1.clone())));
        let config_maps = config_maps.asked.iter().filter(|(key, _)| !is_own(key));
        Used {
            certificates: certificates.collect(),
            secrets: secrets.asked.iter().filter_map(|(key, watch)| watch.cache.by_key(key)).collect(),
            config_maps: config_maps.filter_map(|(key, watch)| watch.cache.by_key(key)).collect(),
        }
    }

    /// Waits for a change of something that the last plan has asked for.
    pub async fn changed(&mut self) {
        let mut reads = HashSet::new();
        while reads.is_empty() {
            tokio::select! {
                // The next plan compares these two with what the last one had.
                () = self.record.changed() => return,
                () = self.settings.changed() => return,
                deltas = self.certificates.changes() => {
                    let known = deltas.iter().filter_map(|delta| self.asked.certificates.get(&delta.key()));
                    reads.extend(known.map(|certificate| Read::Certificate(certificate.key.clone())));
                }
                deltas = self.services.changes() => {
                    let keys = deltas.iter().map(Delta::key);
                    reads.extend(keys.filter(|key| self.asked.services.contains(key)).map(Read::Service));
                }
                reported = self.reports.take() => reads = reported,
                () = clock_reaches(self.certificates_due.unwrap_or(i64::MAX)) => return self.planner.invalidate_all(),
                // No event says that the controller makes no copy, because the object is missing.
                () = sleep_until(self.copies_due.unwrap_or_else(Instant::now)), if self.copies_due.is_some() => return,
            }
        }
        reads.into_iter().for_each(|read| self.invalidate(read));
    }

    fn invalidate(&mut self, read: Read) {
        let is_key_pair = |key| self.asked.certificates.get(key).is_some_and(|certificate| certificate.lacks_type);
        match &read {
            Read::Certificate(key) => self.release(Read::Certificate(key.clone())),
            Read::Secret(key) if is_key_pair(key) => self.release(Read::Certificate(key.clone())),
            _ => {}
        }
        self.asked.touched.insert(read.clone());
        self.planner.invalidate(read);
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
    /// In seconds since the Unix epoch.
    began: i64,
    earlier: BTreeMap<Key, Certificate>,
    asked: RefCell<Asked>,
    certificates_due: Cell<Option<i64>>,
    is_loading: Cell<bool>,
    lacks_copy: Cell<bool>,
}

impl Reader<'_> {
    fn checked(&self, place: &Key, secret: Arc<Secret>) -> (Arc<Secret>, Arc<Checked>) {
        let known = self.earlier.get(place).and_then(|it| it.found.as_ref());
        let known = known.filter(|(known, _)| Arc::ptr_eq(known, &secret));
        let checked = known.map_or_else(|| Arc::new(Checked::new(&secret)), |(_, checked)| checked.clone());
        let due = self.certificates_due.get().into_iter().chain(checked.next_change(self.began));
        self.certificates_due.set(due.min());
        (secret, checked)
    }

    fn noted_certificate(&self, key: &Key, update: impl FnOnce(&mut Certificate)) -> Option<Arc<Checked>> {
        let asked = &mut *self.asked.borrow_mut();
        let certificate =
            asked.certificates.entry(self.sources.place_of_certificate(key)).or_insert_with_key(|place| {
                let found = self.sources.certificates.cache.by_key(place).map(|secret| self.checked(place, secret));
                asked.touched.insert(Read::Certificate(key.clone()));
                Certificate { key: key.clone(), found, needs_type: false, lacks_type: false }
            });
        update(certificate);
        asked.has_mixed_use |= certificate.needs_type && certificate.lacks_type;
        Some(certificate.found.as_ref()?.1.clone())
    }

    /// `kind` is that of the [`Read`] that stands for the object.
    fn single<K: BuiltIn>(
        &self,
        references: &mut References<K>,
        touched: &mut HashSet<Read>,
        kind: fn(Key) -> Read,
        key: &Key,
        is_copy: bool,
    ) -> Option<Arc<K>> {
        if !references::is_valid(key) {
            return None;
        }
        let place = if is_copy { Key::new(COPIES, data_copy_name(key)) } else { key.clone() };
        let start = || {
            touched.insert(kind(key.clone()));
            let selection =
                Selection::all().namespace(&place.namespace).fields(format!("metadata.name={}", place.name));
            let informer = Informer::start(self.sources.client.clone(), selection);
            Notifying::new(informer, kind(key.clone()), &self.sources.reports)
        };
        let watch = references.watch(key, start)?;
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
        self.noted_certificate(key, |certificate| certificate.needs_type = true)
    }

    /// It is noted as a certificate, so workers get a copy with the key.
    fn key_pair(&self, key: &Key) -> Option<Arc<Checked>> {
        let found = self.noted_certificate(key, |_| {});
        if found.is_some() || self.sources.has_copies {
            return found;
        }
        let found = self.checked(key, self.secret(key)?);
        self.noted_certificate(key, |certificate| {
            certificate.found = Some(found);
            certificate.lacks_type = true;
        })
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        let Asked { secrets, touched, .. } = &mut *self.asked.borrow_mut();
        self.single(secrets, touched, Read::Secret, key, self.sources.has_copies)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        let Asked { config_maps, touched, .. } = &mut *self.asked.borrow_mut();
        self.single(config_maps, touched, Read::ConfigMap, key, self.sources.has_copies && !is_own(key))
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        let mut asked = self.asked.borrow_mut();
        if asked.services.insert(key.clone()) {
            asked.touched.insert(Read::Service(key.clone()));
        }
        self.sources.services.cache.by_key(key)
    }

    fn namespace(&self, name: &str) -> Option<Arc<dyn ApiObject>> {
        let Sources { client, reports, .. } = self.sources;
        let start = || Notifying::new(client.metadata_informer(&NAMESPACES), Read::Namespaces, reports);
        let mut asked = self.asked.borrow_mut();
        let namespaces = &asked.namespaces.get_or_insert_with(start).cache;
        self.is_loading.set(self.is_loading.get() || !namespaces.has_synced());
        namespaces.get("", name)
    }
}
