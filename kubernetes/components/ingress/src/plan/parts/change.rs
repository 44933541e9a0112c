//! The difference between two plans of the cluster, and how those who keep a plan follow it.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use api_client::Key;

use crate::{
    config::{Config, SiteKey, Update},
    plan::{Plan, Problem, gateway},
};

/// Names what a plan has any number of. The rest of a plan is the same in all parts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    Site(SiteKey),
    Certificate(String),
    Authority(String),
    Backend(String),
    Served(Key),
    /// The outcome of a Gateway API route.
    Route(gateway::Id),
    Owner(String),
    Problem(Box<Problem>),
    /// An automatic certificate.
    Order(String),
}

impl Entry {
    pub fn all_of(plan: &Plan) -> Vec<Self> {
        let mut entries = Self::of_config(&plan.config);
        entries.extend(plan.backends.keys().cloned().map(Self::Backend));
        entries.extend(plan.served.iter().cloned().map(Self::Served));
        entries.extend(plan.gateway.routes.keys().cloned().map(Self::Route));
        entries.extend(plan.owners.keys().cloned().map(Self::Owner));
        entries.extend(plan.problems.iter().cloned().map(Box::new).map(Self::Problem));
        entries.extend(plan.acme.wanted.keys().cloned().map(Self::Order));
        entries
    }

    fn of_config(config: &Config) -> Vec<Self> {
        let sites = config.sites.keys().cloned().map(Self::Site);
        let certificates = config.certificates.keys().cloned().map(Self::Certificate);
        sites.chain(certificates).chain(config.authorities.keys().cloned().map(Self::Authority)).collect()
    }
}

#[derive(Default)]
pub struct Change {
    /// The union of the parts that were planned, but only their new problems. Other entries may be as before.
    pub written: Plan,
    pub(super) removed: Vec<Entry>,
    /// Whether `written` is the whole plan.
    pub is_complete: bool,
}

/// What a change may alter of a plan, as far as the controller has work for it.
#[derive(Debug, Default, PartialEq)]
pub struct Differences {
    pub owners: bool,
    /// The certificates that sites present, and which of them run out.
    pub certificates: bool,
    pub orders: bool,
    pub problems: bool,
    /// The Ingresses that are newly served, or no longer.
    pub served: BTreeSet<Key>,
    /// The routes that were planned or have lost their outcome.
    pub routes: Vec<gateway::Id>,
}

impl Change {
    /// The change to the plan of a cluster without Ingresses and Gateways, for [`Plan::apply`].
    pub fn to_nothing() -> Self {
        Self { is_complete: true, ..Self::default() }
    }

    pub fn removed_backends(&self) -> Vec<String> {
        let names = self.removed.iter().filter_map(|entry| match entry {
            Entry::Backend(name) => Some(name.clone()),
            _ => None,
        });
        names.collect()
    }

    /// Moves the written configuration into `config`, which has had all earlier changes. Returns what differs.
    pub fn update(&mut self, config: &mut Config) -> Update {
        let written = std::mem::take(&mut self.written.config);
        let mut old =
            Config { settings: config.settings.clone(), frontends: config.frontends.clone(), ..Config::default() };
        for entry in self.removed.iter().chain(&Entry::of_config(&written)) {
            move_entry(entry, config, &mut old);
        }
        let update = Update::between(&old, &written);
        merge_config(config, written);
        update
    }

    /// It is only meaningful for a change that is not complete.
    pub fn differences(&self, plan: &Plan) -> Differences {
        let written = &self.written;
        let tls = |plan: &Plan, key: &SiteKey| plan.config.sites.get(key).and_then(|site| site.tls.clone());
        let runs_out_alike = |name: &String| plan.running_out.get(name) == written.running_out.get(name);
        let mut differences = Differences {
            owners: written.owners.iter().any(|(host, owner)| plan.owners.get(host) != Some(owner)),
            certificates: written.config.sites.keys().any(|key| tls(plan, key) != tls(written, key))
                || !written.config.certificates.keys().all(runs_out_alike),
            orders: written.acme.wanted.iter().any(|(name, wanted)| plan.acme.wanted.get(name) != Some(wanted)),
            problems: !written.problems.is_empty(),
            served: written.served.difference(&plan.served).cloned().collect(),
            routes: written.gateway.routes.keys().cloned().collect(),
        };
        for entry in &self.removed {
            match entry {
                Entry::Site(_) | Entry::Certificate(_) => differences.certificates = true,
                Entry::Served(key) => _ = differences.served.insert(key.clone()),
                Entry::Route(id) => differences.routes.push(id.clone()),
                Entry::Owner(_) => differences.owners = true,
                Entry::Problem(_) => differences.problems = true,
                Entry::Order(_) => differences.orders = true,
                Entry::Authority(_) | Entry::Backend(_) => {}
            }
        }
        differences
    }
}

impl Plan {
    /// The plan must have had all earlier changes, unless this one is complete.
    pub fn apply(&mut self, change: Change) {
        if change.is_complete {
            *self = change.written;
            return;
        }
        let mut cured = HashSet::new();
        for entry in &change.removed {
            move_entry(entry, &mut self.config, &mut Config::default());
            match entry {
                Entry::Certificate(name) => _ = self.running_out.remove(name),
                Entry::Backend(name) => _ = self.backends.remove(name),
                Entry::Served(key) => _ = self.served.remove(key),
                Entry::Route(id) => _ = self.gateway.routes.remove(id),
                Entry::Owner(host) => _ = self.owners.remove(host),
                Entry::Problem(problem) => _ = cured.insert(&**problem),
                Entry::Order(name) => _ = self.acme.wanted.remove(name),
                Entry::Site(_) | Entry::Authority(_) => {}
            }
        }
        if !cured.is_empty() {
            self.problems.retain(|problem| !cured.contains(problem));
        }
        self.merge(change.written);
    }

    /// Adds the entries of another part's plan, and takes the rest from it.
    pub(super) fn merge(&mut self, other: Self) {
        let Self { config, backends, served, owners, published, problems, running_out, gateway, acme, .. } = other;
        for name in config.certificates.keys() {
            self.running_out.remove(name);
        }
        self.running_out.extend(running_out);
        merge_config(&mut self.config, config);
        self.backends.extend(backends);
        self.served.extend(served);
        self.owners.extend(owners);
        self.problems.extend(problems);
        self.acme.wanted.extend(acme.wanted);
        self.acme.authority = acme.authority;
        self.published = published;
        self.gateway.routes.extend(gateway.routes);
        self.gateway.gateways = gateway.gateways;
        self.gateway.policies = gateway.policies;
    }
}

fn merge_config(config: &mut Config, other: Config) {
    config.settings = other.settings;
    config.frontends = other.frontends;
    config.sites.extend(other.sites);
    config.certificates.extend(other.certificates);
    config.authorities.extend(other.authorities);
}

/// It does nothing for an entry that is no part of a configuration.
fn move_entry(entry: &Entry, from: &mut Config, to: &mut Config) {
    fn move_key<K: Ord, V>(key: &K, from: &mut BTreeMap<K, V>, to: &mut BTreeMap<K, V>) {
        to.extend(from.remove_entry(key));
    }
    match entry {
        Entry::Site(key) => move_key(key, &mut from.sites, &mut to.sites),
        Entry::Certificate(name) => move_key(name, &mut from.certificates, &mut to.certificates),
        Entry::Authority(name) => move_key(name, &mut from.authorities, &mut to.authorities),
        _ => {}
    }
}
