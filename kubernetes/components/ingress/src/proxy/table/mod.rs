//! The settings, frontends and sites in the form in which connections and requests look them up.

mod route;
mod routes;
#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use http::request::Parts;
use tokio::{net::TcpStream, sync::Semaphore};

pub use self::route::{Route, Target, Targets};
use self::routes::Routes;
use super::{
    backend::hash,
    filters::{Shared, admits},
    metrics::Counters,
};
use crate::{
    config::{self, ANY_HOST, Filter, Frontend, Kept, Settings, Tls, Update},
    path,
    pattern::{Allowance, TooCostly},
};

/// A name has no more labels, so a longer chain of fallbacks is a cycle.
const MAX_FALLBACKS: usize = 128;
/// The [relays](Table::is_relay) that a stream route may have at once. A loop ends when it has taken them all.
pub const MAX_RELAYS: usize = 128;

#[derive(Clone, Default)]
pub struct Table {
    pub settings: Settings,
    pub frontends: BTreeMap<u16, Frontend>,
    ports: BTreeMap<u16, Arc<Hosts>>,
    shared: Shared,
}

#[derive(Clone, Default)]
struct Hosts {
    /// With [`ANY_HOST`].
    names: HashMap<Arc<str>, Arc<Site>>,
    /// By what follows `*.`.
    wildcards: HashMap<Arc<str>, Arc<Site>>,
}

pub struct Site {
    port: u16,
    pub tls: Option<Tls>,
    pub stream: Option<Stream>,
    pub script: Option<Arc<Route>>,
    routes: Routes,
    fallback: Option<String>,
    is_deep_wildcard: bool,
}

pub struct Stream {
    pub counters: Arc<Counters>,
    pub relays: Arc<Semaphore>,
    filters: Vec<Filter>,
    targets: Targets,
}

impl Table {
    /// Takes the settings, frontends and sites out of the update. Unchanged routes are not compiled again.
    pub fn updated(&self, update: &mut Update) -> Self {
        let mut table = self.clone();
        if update.is_complete {
            table.frontends.clear();
            table.ports.clear();
        }
        if let Some(settings) = update.settings.take() {
            table.settings = settings;
        }
        for (port, frontend) in update.frontends.drain(..) {
            match frontend {
                Some(frontend) => table.frontends.insert(port, frontend),
                None => table.frontends.remove(&port),
            };
        }
        let mut known: Known = HashMap::new();
        let replaced = update.sites.iter().filter_map(|(key, _)| self.ports.get(&key.port)?.get(&key.host));
        replaced.flat_map(|site| site.routes.all()).for_each(|route| remember(&mut known, route));
        let kept: HashMap<config::SiteKey, Vec<Kept>> = update.kept.drain(..).collect();
        for (key, site) in update.sites.drain(..) {
            let old = self.ports.get(&key.port).and_then(|hosts| hosts.get(&key.host));
            let kept = (kept.get(&key).map_or(&[][..], Vec::as_slice), old.map_or(&[][..], |old| old.routes.all()));
            let hosts = Arc::make_mut(table.ports.entry(key.port).or_default());
            let (sites, name) = match key.host.strip_prefix("*.") {
                Some(domain) => (&mut hosts.wildcards, Arc::from(domain)),
                None => (&mut hosts.names, Arc::from(&*key.host)),
            };
            match site {
                Some(site) => sites.insert(name, Arc::new(Site::new(key.port, site, kept, &mut known, &table.shared))),
                None => sites.remove(&name),
            };
        }
        table.ports.retain(|_, hosts| !hosts.names.is_empty() || !hosts.wildcards.is_empty());
        table.shared.forget_unused();
        table
    }

    /// Returns the frontend for a new connection, unless it is not served at that address or to that client. The listeners have all
    /// addresses, so that they outlast a change of the node's and can be taken over from any release.
    pub fn frontend(&self, port: u16, stream: &TcpStream, client: IpAddr) -> Option<Frontend> {
        let is_internal = |local: SocketAddr| self.settings.node_port_addresses.contains(&local.ip().to_canonical());
        self.frontends.get(&port).copied().filter(|frontend| match frontend.gateway {
            0 => self.is_in_source_ranges(client.to_canonical()),
            _ => stream.local_addr().is_ok_and(is_internal),
        })
    }

    /// As with any Service, source ranges do not apply within the cluster.
    fn is_in_source_ranges(&self, client: IpAddr) -> bool {
        let Some(ranges) = &self.settings.source_ranges else { return true };
        let reach = &self.settings.reach;
        reach.nodes.contains(&client) || ranges.iter().chain(&reach.cluster).any(|range| range.contains(&client))
    }

    /// Returns the site for a request's host or a handshake's server name, which may be empty.
    pub fn site(&self, port: u16, host: &str) -> Option<&Arc<Site>> {
        let host = host.strip_suffix('.').unwrap_or(host);
        let has_capitals = host.bytes().any(|byte| byte.is_ascii_uppercase());
        let host = if has_capitals { Cow::Owned(host.to_ascii_lowercase()) } else { Cow::Borrowed(host) };
        let hosts = self.ports.get(&port)?;
        let wildcard = || {
            let mut domains = host.match_indices('.').map(|(at, _)| &host[at + 1..]).enumerate();
            domains.find_map(|(depth, domain)| {
                hosts
                    .wildcards
                    .get(domain)
                    .filter(|site| !host.starts_with('.') && (depth == 0 || site.is_deep_wildcard))
            })
        };
        hosts.names.get(&*host).or_else(wildcard).or_else(|| hosts.names.get(ANY_HOST))
    }

    pub fn is_for_any_host(&self, site: &Site) -> bool {
        self.site(site.port, ANY_HOST).is_some_and(|any| std::ptr::eq(&**any, site))
    }

    /// Returns the first route of the site or its fallbacks that takes a request with this canonical path.
    pub fn route<'a>(&'a self, site: &'a Site, path: &[u8], head: &Parts) -> Result<Option<&'a Arc<Route>>, TooCostly> {
        self.find(site, path, head, &mut Allowance::default())
    }

    /// Whether a backend may read the path as that of a route with a restriction that `chosen` lacks.
    pub fn evades(&self, site: &Site, path: &[u8], head: &Parts, chosen: &Route) -> Result<bool, TooCostly> {
        let mut allowance = Allowance::default();
        for reading in path::other_readings(&path::without_single_dots(head.uri.path()), path) {
            let other = self.find(site, &reading, head, &mut allowance)?;
            let mut restrictions = other.iter().flat_map(|other| &other.config.filters).filter(|it| it.restricts());
            if restrictions.any(|filter| !chosen.config.filters.contains(filter)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn find<'a>(
        &'a self,
        site: &'a Site,
        path: &[u8],
        head: &Parts,
        allowance: &mut Allowance,
    ) -> Result<Option<&'a Arc<Route>>, TooCostly> {
        let mut next = Some(site);
        for _ in 0..MAX_FALLBACKS {
            let Some(site) = next else { break };
            if let Some(route) = site.routes.find(path, head, allowance)? {
                return Ok(Some(route));
            }
            next = site.fallback.as_ref().and_then(|host| self.ports.get(&site.port)?.get(host)).map(Arc::as_ref);
        }
        Ok(None)
    }

    /// Whether a connection may both come from a proxy of the cluster and go to one, as each in a loop does.
    pub fn is_relay(&self, client: IpAddr, endpoint: SocketAddr) -> bool {
        let nodes = &self.settings.reach.nodes;
        nodes.contains(&client) && nodes.contains(&endpoint.ip()) && self.frontends.contains_key(&endpoint.port())
    }

    pub fn trusts(&self, client: IpAddr) -> bool {
        self.settings.trusted_proxies.iter().any(|network| network.contains(&client))
    }
}

/// Compiled routes by [`similarity`].
type Known = HashMap<u64, Vec<Arc<Route>>>;

fn similarity(route: &config::Route) -> u64 {
    hash((&route.source, &route.path))
}

fn remember(known: &mut Known, route: &Arc<Route>) {
    let similar = known.entry(similarity(&route.config)).or_default();
    if !similar.iter().any(|other| Arc::ptr_eq(other, route)) {
        similar.push(route.clone());
    }
}

impl Hosts {
    /// Looks up a [`config::SiteKey::host`].
    fn get(&self, host: &str) -> Option<&Arc<Site>> {
        host.strip_prefix("*.").map_or_else(|| self.names.get(host), |domain| self.wildcards.get(domain))
    }
}

impl Site {
    fn new(
        port: u16,
        site: config::Site,
        (kept, old): (&[Kept], &[Arc<Route>]),
        known: &mut Known,
        shared: &Shared,
    ) -> Self {
        let routes = site.routes.into_iter().map(|config| {
            let same =
                known.get(&similarity(&config)).into_iter().flatten().find(|route| route.config == config).cloned();
            same.unwrap_or_else(|| {
                let route = Arc::new(Route::new(config, shared));
                remember(known, &route);
                route
            })
        });
        let stream = site.stream.map(|stream| Stream {
            targets: Targets::new(&stream.targets, &stream.source, shared),
            counters: Counters::of(&stream.source),
            relays: Arc::new(Semaphore::new(MAX_RELAYS)),
            filters: stream.filters,
        });
        Self {
            port,
            tls: site.tls,
            stream,
            script: site.script.map(|route| Arc::new(Route::new(*route, shared))),
            routes: Routes::new(Kept::merge(kept, old, routes)),
            fallback: site.fallback,
            is_deep_wildcard: site.is_deep_wildcard,
        }
    }
}

impl Stream {
    /// Chooses the backend for a connection. Without one, the connection is closed.
    pub fn backend(&self, client: IpAddr) -> Option<&str> {
        let passes =
            |filter: &Filter| matches!(filter, Filter::Addresses { allow, deny } if admits(allow, deny, client));
        self.filters.iter().all(passes).then(|| self.targets.next()?.backend.as_deref())?
    }
}
