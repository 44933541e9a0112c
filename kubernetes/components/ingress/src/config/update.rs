//! The difference between two configurations. Its size is that of the change.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use serde::{Deserialize, Serialize};

use super::{Backend, Config, Frontend, Pem, Settings, Site, SiteKey, Source};

/// A site with fewer routes is sent whole.
const MIN_ROUTES_TO_KEEP: usize = 64;

/// An entry without a value is removed.
pub type Changes<K, V> = Vec<(K, Option<V>)>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Update {
    /// Whether entries that it does not name are removed, as in the first update on a connection.
    pub is_complete: bool,
    pub settings: Option<Settings>,
    pub frontends: Changes<u16, Frontend>,
    pub sites: Changes<SiteKey, Site>,
    /// The routes that a site in `sites` has besides those that it lists. Many routes may share one host.
    pub kept: Vec<(SiteKey, Vec<Kept>)>,
    pub certificates: Changes<String, Pem>,
    pub authorities: Changes<String, String>,
    pub backends: Changes<String, Backend>,
}

/// A run of a site's old routes that stays.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kept {
    old: Range<usize>,
    /// The position of its first route afterwards.
    at: usize,
}

impl Kept {
    /// Returns all routes of a site.
    pub fn merge<R: Clone>(runs: &[Self], old: &[R], mut listed: impl Iterator<Item = R>) -> Vec<R> {
        let mut routes = Vec::new();
        for run in runs {
            routes.extend(listed.by_ref().take(run.at.saturating_sub(routes.len())));
            routes.extend_from_slice(old.get(run.old.clone()).unwrap_or_default());
        }
        routes.extend(listed);
        routes
    }
}

impl Update {
    pub fn complete(config: &Config) -> Self {
        Self { is_complete: true, settings: Some(config.settings.clone()), ..Self::between(&Config::default(), config) }
    }

    pub fn between(old: &Config, new: &Config) -> Self {
        let mut kept = Vec::new();
        let sites = changes_with(&old.sites, &new.sites, |key, site| match old.sites.get(key) {
            Some(old) if old.routes.len() >= MIN_ROUTES_TO_KEEP => {
                let (site, runs) = without_old_routes(old, site);
                kept.push((key.clone(), runs));
                site
            }
            _ => site.clone(),
        });
        Self {
            is_complete: false,
            settings: (old.settings != new.settings).then(|| new.settings.clone()),
            frontends: changes(&old.frontends, &new.frontends),
            sites,
            kept,
            certificates: changes(&old.certificates, &new.certificates),
            authorities: changes(&old.authorities, &new.authorities),
            backends: changes(&old.backends, &new.backends),
        }
    }
}

fn changes<K: Ord + Clone, V: PartialEq + Clone>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> Changes<K, V> {
    changes_with(old, new, |_, value| value.clone())
}

fn changes_with<K: Ord + Clone, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    mut copy: impl FnMut(&K, &V) -> V,
) -> Changes<K, V> {
    let removed = old.keys().filter(|key| !new.contains_key(key)).map(|key| (key.clone(), None));
    let written = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    removed.chain(written.map(|(key, value)| (key.clone(), Some(copy(key, value))))).collect()
}

fn without_old_routes(old: &Site, new: &Site) -> (Site, Vec<Kept>) {
    // A run starts at the first route of a source, so one lookup is enough.
    let starts: HashMap<&Source, usize> =
        old.routes.iter().enumerate().rev().map(|(index, it)| (&it.source, index)).collect();
    let mut routes = Vec::new();
    let mut runs = Vec::<Kept>::new();
    for (at, route) in new.routes.iter().enumerate() {
        let continues = |run: &&mut Kept| run.at + run.old.len() == at && old.routes.get(run.old.end) == Some(route);
        if let Some(run) = runs.last_mut().filter(continues) {
            run.old.end += 1;
        } else if let Some(&start) = starts.get(&route.source).filter(|start| old.routes[**start] == *route) {
            runs.push(Kept { old: start..start + 1, at });
        } else {
            routes.push(route.clone());
        }
    }
    let fallback = new.fallback.clone();
    let tls = new.tls.clone();
    let stream = new.stream.clone();
    let script = new.script.clone();
    (Site { routes, script, fallback, is_deep_wildcard: new.is_deep_wildcard, tls, stream }, runs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{PathMatch, Route};

    fn route(source: usize, path: usize) -> Route {
        let source = Source { name: source.to_string(), ..Source::default() };
        Route { source, path: PathMatch::Exact(path.to_string().into()), ..Route::default() }
    }

    /// Returns how many routes are sent.
    fn sent(old: &[Route], new: &[Route]) -> usize {
        let config = |routes: &[Route]| {
            let site = Site { routes: routes.to_vec(), ..Site::default() };
            Config { sites: [(SiteKey { port: 80, host: "a".into() }, site)].into(), ..Config::default() }
        };
        let update = serde_json::to_vec(&Update::between(&config(old), &config(new))).unwrap();
        let mut update: Update = serde_json::from_slice(&update).unwrap();
        let listed = update.sites.remove(0).1.unwrap().routes;
        assert_eq!(Kept::merge(&update.kept[0].1, old, listed.iter().cloned()), new);
        listed.len()
    }

    #[test]
    fn a_changed_or_moved_route_of_a_large_site_is_sent_alone() {
        for routes_per_source in [1, 3] {
            let old = Vec::from_iter((0..70).map(|index| route(index / routes_per_source, index)));
            for (from, to) in (0..70).step_by(3).flat_map(|from| [0, 1, 35, 69].map(|to| (from, to))) {
                let mut new = old.clone();
                new.remove(from);
                assert!(sent(&old, &new) < routes_per_source);
                new.insert(to, route(from / routes_per_source, 1000));
                assert!(sent(&old, &new) < 2 * routes_per_source);
            }
            sent(&old, &Vec::from_iter(old.iter().rev().chain(&old).cloned()));
        }
    }
}
