//! What a plan reads: the informer caches, the responses to its live reads, and the state of its last run.

use std::{
    cell::{Cell, OnceCell},
    collections::HashMap,
    sync::Arc,
};

use api_client::{Informer, Key, Resource};
use api_types::{ApiObject, BuiltIn, Str};

use super::{
    Read, Response, Stop,
    informers::Informers,
    plan::State,
    read::{AnyResponse, ReadId, downcast},
};

/// What an object that is sent to or from the API server costs, in objects read from a cache.
pub const LIVE_OBJECT_COST: usize = 10;

/// Reading a kind that is not among the controller's watches is a bug, and panics.
pub struct View {
    source: Source,
    pub(super) responses: HashMap<ReadId, AnyResponse>,
    state: Option<State>,
    /// How many objects were listed so far. It throttles the next syncs of the key.
    cost: Cell<usize>,
    /// The first object that the plan got by name although it could not be decoded. The plan is then discarded.
    pub(super) unreadable: OnceCell<String>,
}

enum Source {
    Informers(Arc<Informers>),
    #[cfg(test)]
    Fixed(Vec<Arc<dyn ApiObject>>),
}

impl View {
    pub(super) fn new(informers: Arc<Informers>, state: Option<State>) -> Self {
        Self {
            source: Source::Informers(informers),
            responses: HashMap::new(),
            state,
            cost: Cell::new(0),
            unreadable: OnceCell::new(),
        }
    }

    pub(crate) fn cost(&self) -> usize {
        self.cost.get()
    }

    /// Counts other work that grows with the cluster, in objects read from a cache.
    pub(crate) fn add_cost(&self, objects: usize) {
        self.cost.set(self.cost.get().saturating_add(objects));
    }

    fn counted<T>(&self, objects: Vec<T>) -> Vec<T> {
        self.add_cost(objects.len());
        objects
    }

    /// The namespace is empty for a cluster-scoped kind.
    pub fn get<K: BuiltIn>(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        let object = self.cached::<K>(namespace, name)?;
        if object.is_unreadable() {
            self.unreadable.get_or_init(|| format!("{} {}", K::KIND, Key::from_object(&*object)));
        }
        Some(object)
    }

    /// Whether the object exists but cannot be decoded. Unlike [`View::get`], this does not discard the plan.
    pub(crate) fn is_unreadable<K: BuiltIn>(&self, key: &Key) -> bool {
        self.cached::<K>(&key.namespace, &key.name).is_some_and(|object| object.is_unreadable())
    }

    /// Like [`View::get`], but an object that cannot be decoded does not discard the plan. The caller must check.
    pub(crate) fn cached<K: BuiltIn>(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        match &self.source {
            Source::Informers(informers) => typed(informers).get(namespace, name),
            #[cfg(test)]
            Source::Fixed(_) => self.fixed_list::<K>(namespace).into_iter().find(|object| object.name() == name),
        }
    }

    /// False while the kind of an optional watch has not been listed.
    pub fn has_synced<K: BuiltIn>(&self) -> bool {
        match &self.source {
            Source::Informers(informers) => typed::<K>(informers).has_synced(),
            #[cfg(test)]
            Source::Fixed(_) => true,
        }
    }

    pub fn by_key<K: BuiltIn>(&self, key: &Key) -> Option<Arc<K>> {
        self.get(&key.namespace, &key.name)
    }

    /// The objects of one namespace, or of all if it is empty, ordered by namespace and name.
    pub fn list<K: BuiltIn>(&self, namespace: &str) -> Vec<Arc<K>> {
        self.counted(match &self.source {
            Source::Informers(informers) => typed(informers).list(namespace),
            #[cfg(test)]
            Source::Fixed(_) => self.fixed_list(namespace),
        })
    }

    /// The length of [`View::list`], in constant time. A watch of the kind's metadata is enough.
    pub fn count<K: BuiltIn>(&self, namespace: &str) -> usize {
        match &self.source {
            Source::Informers(informers) => erased(informers, &Resource::of::<K>()).count(namespace),
            #[cfg(test)]
            Source::Fixed(_) => self.fixed_list::<K>(namespace).len(),
        }
    }

    /// The objects for which `index` returns `value`. The function's address identifies the index, so mark it
    /// `#[inline(never)]`: a second copy would build a second index.
    pub fn by_index<K: BuiltIn>(&self, index: fn(&K) -> Vec<Str>, value: &str) -> Vec<Arc<K>> {
        self.counted(match &self.source {
            Source::Informers(informers) => typed(informers).by_index(index, value),
            #[cfg(test)]
            Source::Fixed(_) => self.fixed_index(index, value),
        })
    }

    /// The length of [`View::by_index`], in constant time.
    pub(crate) fn count_by_index<K: BuiltIn>(&self, index: fn(&K) -> Vec<Str>, value: &str) -> usize {
        match &self.source {
            Source::Informers(informers) => typed(informers).count_by_index(index, value),
            #[cfg(test)]
            Source::Fixed(_) => self.fixed_index(index, value).len(),
        }
    }

    /// The objects of a namespace whose controller has this uid. Anyone can name the uid from another namespace.
    pub fn controlled_by<K: BuiltIn>(&self, namespace: &str, owner_uid: &str) -> Vec<Arc<K>> {
        let mut objects = self.by_index(by_controller::<K>, owner_uid);
        objects.retain(|object| object.namespace() == namespace);
        objects
    }

    /// The objects of a namespace that have no controller.
    pub(crate) fn orphans<K: BuiltIn>(&self, namespace: &str) -> Vec<Arc<K>> {
        self.by_index(by_controller::<K>, &orphans_of(namespace))
    }

    /// The length of [`View::orphans`], in constant time.
    pub(crate) fn count_orphans<K: BuiltIn>(&self, namespace: &str) -> usize {
        self.count_by_index(by_controller::<K>, &orphans_of(namespace))
    }

    /// Like [`View::list`], for a resource that is known only at run time.
    pub(crate) fn list_metadata(&self, resource: &Resource, namespace: &str) -> Vec<Arc<dyn ApiObject>> {
        self.counted(match &self.source {
            Source::Informers(informers) => erased(informers, resource).list(namespace),
            #[cfg(test)]
            Source::Fixed(objects) => objects
                .iter()
                .filter(|one| one.kind() == resource.kind && (namespace.is_empty() || one.namespace() == namespace))
                .cloned()
                .collect(),
        })
    }

    /// What the last plan for this key passed to [`Plan::set_state`](super::Plan::set_state). A restart loses it.
    pub fn state<T: 'static>(&self) -> Option<&T> {
        self.state.as_ref()?.downcast_ref()
    }

    /// The API server's response. The first call returns [`Stop::Read`]: the runner then sends the request and plans
    /// again.
    pub fn read<T: Send + Sync + 'static>(&self, read: Read<T>) -> Result<Response<T>, Stop> {
        let response = self.responses.get(&read.request.id).cloned();
        response.map(downcast).ok_or_else(|| Stop::Read(vec![read.request]))
    }

    /// Like [`View::read`] for many reads, which the runner sends concurrently.
    pub(crate) fn read_all<T: Send + Sync + 'static>(&self, reads: Vec<Read<T>>) -> Result<Vec<Response<T>>, Stop> {
        let mut responses = Vec::new();
        let mut pending = Vec::new();
        for read in reads {
            match self.responses.get(&read.request.id) {
                Some(response) => responses.push(downcast(response.clone())),
                None => pending.push(read.request),
            }
        }
        if pending.is_empty() { Ok(responses) } else { Err(Stop::Read(pending)) }
    }

    /// Reads an object from the API server. Any error but NotFound retries the key.
    pub(crate) fn get_live<K: BuiltIn>(&self, namespace: &str, name: &str) -> Result<Option<Arc<K>>, Stop> {
        match self.read(Read::object(namespace, name))? {
            Err(error) if error.is_not_found() => Ok(None),
            response => Ok(Some(response?)),
        }
    }

    /// Lists objects from the API server. An error retries the key.
    pub(crate) fn list_live<K: BuiltIn>(&self, namespace: &str) -> Result<Arc<Vec<K>>, Stop> {
        let objects = self.read(Read::list(namespace))??;
        self.add_cost(objects.len() * LIVE_OBJECT_COST);
        Ok(objects)
    }
}

#[cfg(test)]
impl View {
    /// An empty view for unit tests of plans.
    pub fn fixed() -> Self {
        Self {
            source: Source::Fixed(Vec::new()),
            responses: HashMap::new(),
            state: None,
            cost: Cell::new(0),
            unreadable: OnceCell::new(),
        }
    }

    fn fixed_list<K: BuiltIn>(&self, namespace: &str) -> Vec<Arc<K>> {
        let Source::Fixed(objects) = &self.source else { panic!("the view is not fixed") };
        objects
            .iter()
            .filter(|object| object.kind() == K::KIND && (namespace.is_empty() || object.namespace() == namespace))
            .map(|object| api_client::Cached::downcast(object.clone()))
            .collect()
    }

    fn fixed_index<K: BuiltIn>(&self, index: fn(&K) -> Vec<Str>, value: &str) -> Vec<Arc<K>> {
        self.fixed_list("").into_iter().filter(|object| index(object).iter().any(|own| own == value)).collect()
    }

    /// The view for the plan after this one.
    pub fn after(self, plan: super::Plan) -> Self {
        Self { state: plan.state, cost: Cell::new(0), ..self }
    }

    pub fn with(mut self, object: impl ApiObject) -> Self {
        let Source::Fixed(objects) = &mut self.source else { panic!("the view is not fixed") };
        objects.push(Arc::new(object));
        self
    }

    pub(crate) fn with_response<T: Send + Sync + 'static>(
        mut self,
        read: Read<T>,
        response: Result<T, api_client::Error>,
    ) -> Self {
        self.responses.insert(read.request.id, response.map(|value| Arc::new(value) as _).map_err(Arc::new));
        self
    }
}

fn typed<K: BuiltIn>(informers: &Informers) -> &Informer<K> {
    informers.typed().unwrap_or_else(|| panic!("the controller reads {} without watching them", K::PLURAL))
}

fn erased<'a>(informers: &'a Informers, resource: &Resource) -> &'a Informer<dyn ApiObject> {
    let informer = informers.erased(resource);
    informer.unwrap_or_else(|| panic!("the controller reads {} without watching them", resource.plural))
}

/// Indexes an object by its controller's uid, and an orphan by its namespace.
#[inline(never)]
fn by_controller<K: BuiltIn>(object: &K) -> Vec<Str> {
    vec![object.controller().map_or_else(|| orphans_of(object.namespace()).into(), |owner| owner.uid.clone())]
}

fn orphans_of(namespace: &str) -> String {
    format!("orphans/{namespace}")
}
