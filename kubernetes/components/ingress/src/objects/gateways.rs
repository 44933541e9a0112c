//! The caches of the Gateway API's kinds, each of which runs while its CRD is established.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{Cache, Change, Client, Error, Resource, Selection, resource::CUSTOM_RESOURCE_DEFINITIONS};
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use serde_json::Value;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use super::{Task, Watched};
use crate::plan::gateway::{GROUP, Id, Kind, Objects};

/// The first that a CRD serves is used.
const VERSIONS: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How long plans wait for a kind's first list. A broken conversion webhook must not hold up Ingresses for ever.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Each with the release of Gateway API that its CRD is from.
type Served = BTreeMap<Kind, (Resource, String)>;

pub struct Gateways {
    pub objects: Objects,
    pub(super) changed: Changed,
    client: Client,
    served: watch::Receiver<Served>,
    kinds: BTreeMap<Kind, Running>,
    load_timeout: Duration,
    _definitions: Task,
}

/// The changes that may give another plan.
#[derive(Default)]
pub struct Changed {
    pub routes: HashSet<Id>,
    /// Also set when a kind comes, goes, is listed again or cannot be listed.
    pub others: bool,
}

impl Changed {
    /// Returns whether the change may give another plan.
    fn apply(&mut self, objects: &mut Objects, kind: Kind, change: &Change) -> bool {
        let matters = objects.set(kind, change.key(), change.new.as_deref());
        if matters && kind.is_route() {
            self.routes.insert((kind, change.key()));
        } else {
            self.others |= matters;
        }
        matters
    }
}

struct Running {
    resource: Resource,
    cache: Arc<Cache>,
    /// Present once the cache is loaded. Until then, the objects of the kind's last version stay.
    changes: Option<mpsc::UnboundedReceiver<Change>>,
    /// Present while plans wait for the cache.
    due: Option<Instant>,
}

impl Gateways {
    /// Returns when [`Self::is_settled`].
    pub async fn new(client: &Client) -> Self {
        Self::with_timeout(client, LOAD_TIMEOUT).await
    }

    pub(super) async fn with_timeout(client: &Client, load_timeout: Duration) -> Self {
        let (sender, served) = watch::channel(Served::new());
        let _definitions = Task::spawn(follow_definitions(client.clone(), sender));
        let objects = Objects::default();
        let client = client.clone();
        let kinds = BTreeMap::new();
        let mut gateways =
            Self { objects, changed: Changed::default(), client, served, kinds, load_timeout, _definitions };
        // The first change is the first list of the CRDs.
        gateways.changed().await;
        while !gateways.is_settled() {
            gateways.changed().await;
        }
        gateways
    }

    /// Whether each kind that exists is loaded, or listed in [`Objects::unloaded`].
    pub fn is_settled(&self) -> bool {
        self.kinds.values().all(|running| running.due.is_none())
    }

    /// The whole objects of each kind that is loaded.
    pub(crate) fn caches(&self) -> Vec<(Kind, Resource, Arc<Cache>)> {
        let loaded = self.kinds.iter().filter(|(_, running)| running.changes.is_some());
        loaded.map(|(kind, running)| (*kind, running.resource.clone(), running.cache.clone())).collect()
    }

    /// Applies changes to the objects until one may give another plan. A new status does not.
    pub async fn changed(&mut self) {
        loop {
            let due = self.kinds.iter().filter_map(|(kind, running)| Some((running.due?, *kind))).min();
            let next = self.kinds.iter_mut().map(|(kind, running)| running.next().map(|change| (*kind, change)));
            let mut next: FuturesUnordered<_> = next.collect();
            let event = tokio::select! {
                biased;
                Ok(()) = self.served.changed() => Err(None),
                Some(event) = next.next() => Ok(event),
                // No event says that a list will never succeed.
                () = sleep_until(due.map_or_else(Instant::now, |(at, _)| at)), if due.is_some() => Err(due),
            };
            drop(next);
            let (kind, change) = match event {
                Ok(event) => event,
                Err(None) => return self.start_and_stop(),
                Err(Some((_, kind))) => return self.stop_waiting(kind),
            };
            if self.apply(kind, change) {
                return;
            }
        }
    }

    /// Applies this change, or the first list, and all changes that wait. Returns whether a plan may change.
    fn apply(&mut self, kind: Kind, change: Option<Change>) -> bool {
        let mut matters = change.is_none();
        if let Some(change) = change {
            matters = self.changed.apply(&mut self.objects, kind, &change);
        } else if let Some(running) = self.kinds.get_mut(&kind) {
            self.objects.clear(kind);
            self.changed.others = true;
            (running.changes, running.due) = (Some(running.cache.subscribe()), None);
        }
        for (kind, running) in &mut self.kinds {
            while let Some(change) = running.changes.as_mut().and_then(|changes| changes.try_recv().ok()) {
                matters |= self.changed.apply(&mut self.objects, *kind, &change);
            }
        }
        matters
    }

    fn stop_waiting(&mut self, kind: Kind) {
        tracing::warn!(kind = kind.name(), "cannot list a kind: what depends on it is not served");
        self.kinds.entry(kind).and_modify(|running| running.due = None);
        self.objects.unloaded.insert(kind);
        self.changed.others = true;
    }

    fn start_and_stop(&mut self) {
        self.changed.others = true;
        let served = self.served.borrow_and_update().clone();
        self.objects.releases = served.values().map(|(_, release)| release.clone()).collect();
        for kind in Kind::ALL {
            let Some((resource, _)) = served.get(&kind) else {
                self.kinds.remove(&kind);
                self.objects.clear(kind);
                continue;
            };
            if self.kinds.get(&kind).is_none_or(|running| running.resource != *resource) {
                let cache = Arc::new(Cache::start(self.client.clone(), resource.clone(), Selection::all()));
                let due = Some(Instant::now() + self.load_timeout);
                self.kinds.insert(kind, Running { resource: resource.clone(), cache, changes: None, due });
            }
        }
    }
}

impl Running {
    /// Returns the next change, or `None` when the cache has been loaded.
    async fn next(&mut self) -> Option<Change> {
        match &mut self.changes {
            Some(changes) => changes.recv().await,
            None => self.cache.synced().map(|()| None).await,
        }
    }
}

/// CRDs are large, so only their metadata is cached, and ours are read when they change.
async fn follow_definitions(client: Client, sender: watch::Sender<Served>) {
    let mut definitions = Watched::new(client.metadata_informer(&CUSTOM_RESOURCE_DEFINITIONS)).await;
    let mut known: BTreeMap<Kind, (String, Option<(Resource, String)>)> = BTreeMap::new();
    loop {
        for kind in Kind::ALL {
            let name = format!("{}.{GROUP}", kind.plural());
            let Some(definition) = definitions.cache.get("", &name) else {
                known.remove(&kind);
                continue;
            };
            let version = definition.resource_version().to_owned();
            let release = definition.annotation(&format!("{GROUP}/bundle-version")).unwrap_or("unknown").to_owned();
            while known.get(&kind).is_none_or(|(read, _)| *read != version) {
                match served_version(&client, &name).await {
                    Ok(served) => {
                        known.insert(kind, (version.clone(), served.map(|it| (kind.resource(it), release.clone()))));
                    }
                    Err(error) => {
                        tracing::warn!(%error, name, "cannot read a CRD, trying again");
                        // No event says that the API server answers again.
                        tokio::time::sleep(RETRY_AFTER).await;
                    }
                }
            }
        }
        sender
            .send_replace(known.iter().filter_map(|(kind, (_, resource))| Some((*kind, resource.clone()?))).collect());
        definitions.changed_where(|definition| definition.name().ends_with(GROUP)).await;
    }
}

async fn served_version(client: &Client, name: &str) -> Result<Option<&'static str>, Error> {
    // A server's reader may list and watch everything, but not get it.
    let selection = Selection::all().fields(format!("metadata.name={name}"));
    let list = client.list(&CUSTOM_RESOURCE_DEFINITIONS, &selection).await?;
    let Some(definition) = list.items.iter().find(|it| it["metadata"]["name"] == name) else { return Ok(None) };
    let has = |list: &Value, test: &dyn Fn(&Value) -> bool| list.as_array().is_some_and(|list| list.iter().any(test));
    let is_established =
        has(&definition["status"]["conditions"], &|it| it["type"] == "Established" && it["status"] == "True");
    let is_served =
        |version: &&str| has(&definition["spec"]["versions"], &|it| it["name"] == *version && it["served"] == true);
    Ok(VERSIONS.into_iter().find(is_served).filter(|_| is_established))
}
