//! What must hold after every write.
//!
//! The checks read JSON and share no code with the controllers. A controller may act on an old version of an object, so
//! they compare with the [`History`] instead of the current version where that matters. That a StatefulSet's pod never
//! runs twice is checked in `kubelet.rs`, and that no component lacks a permission in `link.rs`.

mod budgets;
mod deletion;
mod placement;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Result, ensure};
use schema::{Object, ObjectExt};

use crate::{
    actors::{self, Author},
    host,
    objects::{Change, Objects, is_healthy},
};

#[derive(Default)]
pub struct History {
    /// The lowest and the highest `spec.replicas` that each uid has had.
    replicas: BTreeMap<String, (i64, i64)>,
    /// The uid of the namespace that each uid was created in. A later namespace of that name does not hold it.
    created_in: BTreeMap<String, String>,
    /// When each node first had a `NoExecute` taint, by node and key.
    tainted_at: BTreeMap<(String, String), Duration>,
    /// The nodes that have been removed or not ready.
    troubled_nodes: BTreeSet<String>,
    /// The machines that have been powered off.
    pub powered_off: BTreeSet<String>,
    /// Whether a node has been powered off or cut off.
    pub had_outage: bool,
    /// Whether a healthy pod has been deleted by another than its own controller.
    had_disruption: bool,
    pub was_restored: bool,
    /// Whether the checks are off.
    pub is_unchecked: bool,
    /// Who has written which resource.
    pub writers: BTreeSet<(String, String)>,
}

impl History {
    fn record(&mut self, change: &Change, author: &Author, objects: &Objects) {
        let object = change.object();
        if let (None, Some(namespace)) = (&change.old, objects.get("namespaces", "", object.namespace())) {
            self.created_in.insert(object.uid().to_owned(), namespace.uid().to_owned());
        }
        self.writers.insert((author.name.clone(), change.resource.clone()));
        if let Some(replicas) = object.int("/spec/replicas") {
            let (lowest, highest) = self.replicas.entry(object.uid().to_owned()).or_insert((replicas, replicas));
            (*lowest, *highest) = (replicas.min(*lowest), replicas.max(*highest));
        }
        if change.resource == "nodes" {
            for taint in object.items("/spec/taints").iter().filter(|taint| taint["effect"] == "NoExecute") {
                let key = (object.name().to_owned(), taint.text("/key").to_owned());
                self.tainted_at.entry(key).or_insert_with(host::elapsed);
            }
            if change.new.is_none() || !object.is_condition_true("Ready") {
                self.troubled_nodes.insert(object.name().to_owned());
            }
        }
        if deletes_healthy_pod(change) && !budgets::WORKLOAD_CONTROLLERS.contains(&&*author.name) {
            self.had_disruption = true;
        }
    }

    fn replicas(&self, object: &Object) -> (i64, i64) {
        self.replicas.get(object.uid()).copied().unwrap_or_default()
    }
}

fn deletes_healthy_pod(change: &Change) -> bool {
    change.resource == "pods" && change.begins_deletion() && change.old.as_ref().is_some_and(|pod| is_healthy(pod))
}

/// `objects` includes the change.
pub fn check(change: &Change, author: &Author, objects: &Objects, history: &mut History) -> Result<()> {
    if history.is_unchecked {
        return Ok(());
    }
    history.record(change, author, objects);
    if author.host.starts_with(actors::HOST_PREFIX) {
        let leader = actors::leader(objects);
        ensure!(author.host == leader, "the write comes from {}, but {leader} is the leader", author.host);
    }
    if change.resource == "nodes" && change.object().is_condition_true("MachineLost") {
        ensure!(history.powered_off.contains(change.object().name()), "its machine has always run");
    }
    deletion::check(change, author, objects, history)?;
    placement::check(change, author, objects)?;
    budgets::check(change, author, objects, history)
}
