//! The backends, and the choice among their endpoints.

mod dial;
mod endpoint;
mod external;
mod heads;
mod http1;
mod pool;

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher as _},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;

use self::dial::{Address, Dialer};
pub use self::{
    endpoint::{Endpoint, Failure, Lease},
    external::is_allowed,
    pool::IDLE_TIMEOUT,
};
use super::{
    removed,
    tls::{Connector, Keys},
};
use crate::config::{self, Reach, Update};

#[derive(Default)]
pub struct Backends {
    by_name: RwLock<HashMap<String, Arc<Backend>>>,
    reach: RwLock<Arc<Reach>>,
}

impl Backends {
    pub fn get(&self, name: &str) -> Option<Arc<Backend>> {
        self.by_name.read().get(name).cloned()
    }

    /// Applies an update apart from its removals, which it returns. The keys must have been added.
    pub fn add(&self, update: &Update, keys: &Keys) -> Vec<String> {
        if let Some(settings) = update.settings.as_ref().filter(|it| it.reach != **self.reach.read()) {
            *self.reach.write() = Arc::new(settings.reach.clone());
            self.reload(|backend| backend.state.read().config.external.is_some(), keys);
        }
        for (name, config) in update.backends.iter().filter_map(|(name, config)| Some((name, config.as_ref()?))) {
            let backend = self.get(name).unwrap_or_default();
            backend.update(config.clone(), keys, &self.reach.read());
            self.by_name.write().insert(name.clone(), backend);
        }
        removed(&self.by_name.read(), &update.backends, update.is_complete)
    }

    /// Follows changes of the certificates and authorities that backends name.
    pub(crate) fn reload_keys(&self, keys: &Keys) {
        self.reload(Backend::is_tls, keys);
    }

    fn reload(&self, is_affected: fn(&Backend) -> bool, keys: &Keys) {
        let all: Vec<_> = self.by_name.read().values().filter(|backend| is_affected(backend)).cloned().collect();
        for backend in all {
            let config = backend.state.read().config.clone();
            backend.update(config, keys, &self.reach.read());
        }
    }

    pub fn remove(&self, names: &[String]) {
        names.iter().for_each(|name| drop(self.by_name.write().remove(name)));
    }

    pub(crate) fn close_idle_connections(&self) {
        let all: Vec<_> = self.by_name.read().values().cloned().collect();
        for backend in all {
            backend.state.read().endpoints.iter().for_each(|endpoint| endpoint.close_idle_connections());
        }
    }
}

/// It is updated in place, so a request that waits for an endpoint sees new ones.
#[derive(Default)]
pub struct Backend {
    state: RwLock<State>,
    is_http2: AtomicBool,
    turn: AtomicUsize,
}

#[derive(Default)]
struct State {
    config: config::Backend,
    tls: Option<Arc<Connector>>,
    endpoints: Vec<Arc<Endpoint>>,
}

/// What a request prefers among the endpoints that it has not tried and that have not failed lately.
#[derive(Clone, Copy)]
pub enum Choice {
    /// The next in turn, or this client's if the backend has affinity.
    Client(IpAddr),
    /// The one that all nodes choose for this value.
    Hash(u64),
    /// The one with this [`Endpoint::id`], else the next in turn.
    Id(u64),
}

/// A hash that is the same on all nodes.
pub fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Backend {
    /// Endpoints keep their connections unless TLS has changed.
    fn update(&self, config: config::Backend, keys: &Keys, reach: &Arc<Reach>) {
        let (old_tls, old) = {
            let state = self.state.read();
            (state.tls.clone(), state.endpoints.clone())
        };
        let tls = config.tls.as_ref().map(|tls| keys.connector(tls, old_tls.as_ref()));
        let is_same_tls = tls.as_ref().map(Arc::as_ptr) == old_tls.as_ref().map(Arc::as_ptr);
        let known: HashMap<_, _> = old.iter().filter(|_| is_same_tls).map(|it| (it.configured(), it)).collect();
        let addresses: Vec<_> = match &config.external {
            Some((name, port)) => vec![Address::External(name.clone(), *port, reach.clone())],
            None => config.endpoints.iter().copied().map(Address::Endpoint).collect(),
        };
        let endpoints = addresses.into_iter().map(|address| match known.get(&address) {
            Some(known) => Arc::clone(known),
            None => Endpoint::new(Dialer::new(address, tls.clone())),
        });
        let endpoints = endpoints.collect();
        self.is_http2.store(config.is_http2, Relaxed);
        *self.state.write() = State { config, tls, endpoints };
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.is_http2.load(Relaxed)
    }

    pub fn is_tls(&self) -> bool {
        self.state.read().tls.is_some()
    }

    /// `tried` has the IDs of endpoints. The result is `None` only if the backend has no endpoint.
    pub fn choose(&self, choice: Choice, tried: &[u64]) -> Option<Arc<Endpoint>> {
        let state = self.state.read();
        let endpoints = &state.endpoints;
        let is_untried = |endpoint: &&Arc<Endpoint>| !tried.contains(&endpoint.id);
        let is_good = |endpoint: &&Arc<Endpoint>| is_untried(endpoint) && !endpoint.has_failed();
        // With rendezvous hashing all nodes agree, and a client moves only when an endpoint comes or goes for it.
        let best = |weight: &dyn Fn(&Endpoint) -> u64| endpoints.iter().max_by_key(|it| (is_good(it), weight(it)));
        let preferred = match choice {
            Choice::Client(client) if state.config.has_affinity => best(&|it| hash((client, it.address()))),
            Choice::Client(_) => None,
            Choice::Hash(value) => best(&|it| hash((value, it.id))),
            Choice::Id(id) => endpoints.iter().find(|endpoint| endpoint.id == id).filter(is_good),
        };
        if preferred.is_some() {
            return preferred.cloned();
        }
        let (before, after) = endpoints.split_at(self.turn.fetch_add(1, Relaxed).checked_rem(endpoints.len())?);
        let in_turn = || after.iter().chain(before);
        in_turn().find(is_good).or_else(|| in_turn().find(is_untried)).or(after.first()).cloned()
    }

    pub(crate) fn has_only(&self, ids: &[u64]) -> bool {
        self.state.read().endpoints.iter().all(|endpoint| ids.contains(&endpoint.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_reach_replaces_an_external_endpoint_with_its_connections() {
        let backends = Backends::default();
        let keys = Keys::new(Arc::default()).unwrap();
        let external = config::Backend { external: Some(("a.test".into(), 80)), ..config::Backend::default() };
        backends.add(&Update { backends: vec![("a".into(), Some(external))], ..Update::default() }, &keys);
        let with_allowed = |networks: &[&str]| {
            let mut settings = config::Settings::default();
            settings.reach.allowed = networks.iter().map(|it| it.parse().unwrap()).collect();
            backends.add(&Update { settings: Some(settings), ..Update::default() }, &keys);
            backends.get("a").unwrap().choose(Choice::Hash(0), &[]).unwrap()
        };
        let [wide, same, narrow] = [&["10.0.0.0/8"][..], &["10.0.0.0/8"], &[]].map(with_allowed);
        assert!(Arc::ptr_eq(&wide, &same) && !Arc::ptr_eq(&wide, &narrow));
    }
}
