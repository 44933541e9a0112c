//! Plans again only what a change concerns.
//!
//! Ingresses and routes that name different hosts have no effect on each other. So they are divided into parts, each
//! part is given to [`plan`] together with what is [`Common`] to all, and the cluster's plan is the union of the
//! results. A part is planned again when something changes that it has [`Read`].
//!
//! ```text
//! common: *.shop.test, the Gateways    part 1: a.test, b.test    part 2: c.test    ...
//! ```
//!
//! All is planned again when something common changes. A namespace's limits make its objects depend on each other,
//! so there is only one part while any namespace is over one.

mod change;
mod common;
mod member;
mod read;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::networking::Ingress;

use self::{
    change::Entry,
    common::{Common, PartSize},
    member::Member,
    read::Recorder,
};
pub use self::{
    change::{Change, Differences},
    read::Read,
};
use super::{Input, Plan, gateway::Route, limits::Usage, plan};
use crate::pattern;

/// The Ingresses of our classes. They take the place of [`Input::ingresses`].
pub type Ingresses = BTreeMap<Key, Arc<Ingress>>;
/// By host, its lines in the record of owners.
type Record = HashMap<String, String>;
/// By namespace.
type Usages = HashMap<String, Usage>;

#[derive(Default)]
pub struct Planner {
    part_size: PartSize,
    common: Common,
    parts: BTreeMap<PartId, Part>,
    next_serial: u64,
    readers: HashMap<Read, BTreeSet<PartId>>,
    /// How many parts have each entry of the cluster's plan.
    writers: HashMap<Entry, usize>,
    /// Of the common objects and all parts. It counts a pattern once for each part that has it.
    usage: Usages,
    /// For each listener, the number of routes in all parts, without the common ones.
    attached: Vec<usize>,
    record_text: String,
    record: Record,
    changed: HashSet<Read>,
    has_all_changed: bool,
}

/// The smallest part comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PartId {
    members: usize,
    serial: u64,
}

#[derive(Default)]
struct Part {
    /// Without the common ones.
    members: Vec<Read>,
    reads: HashSet<Read>,
    entries: Vec<Entry>,
    /// What it adds to that of the common objects.
    usage: Usages,
    /// For each listener, the number of its own routes.
    attached: Vec<usize>,
}

/// Planned parts that have no effect until they are committed, because a lookup may turn out not to be loaded.
pub struct Draft {
    /// Present if it replaces all parts.
    common: Option<Common>,
    replaced: BTreeSet<PartId>,
    /// At least one.
    parts: Vec<(Part, Plan)>,
    /// The new totals of the namespaces that it concerns.
    usage: Usages,
}

impl Draft {
    /// The plan to which further warnings may be added.
    pub fn plan(&mut self) -> &mut Plan {
        &mut self.parts[0].1
    }
}

impl Planner {
    pub fn invalidate(&mut self, read: Read) {
        self.changed.insert(read);
    }

    /// For a change that no [`Read`] stands for: the settings, the time, and Gateway API's objects other than routes.
    pub fn invalidate_all(&mut self) {
        self.has_all_changed = true;
    }

    /// It must be given the [`Input::record`] of the next draft.
    pub fn set_record(&mut self, text: &str) {
        if self.record_text == text {
            return;
        }
        let mut record = Record::new();
        for (host, namespace) in text.lines().filter_map(|line| line.split_once(' ')) {
            record.entry(host.to_owned()).or_default().extend([host, " ", namespace, "\n"]);
        }
        let hosts = record.keys().chain(self.record.keys());
        let changed = hosts.filter(|host| record.get(*host) != self.record.get(*host));
        self.changed.extend(changed.cloned().map(Read::Host));
        self.record = record;
        text.clone_into(&mut self.record_text);
    }

    /// Whether [`Self::draft_changes`] is worth trying.
    pub fn may_draft_changes(&self) -> bool {
        !self.has_all_changed && self.parts.len() > 1 && !self.changed.iter().any(|read| self.common.depends_on(read))
    }

    /// Plans the parts that the changes concern. Returns `None` if [`Self::draft_all`] is needed.
    pub fn draft_changes(&self, input: &Input<'_>, ingresses: &Ingresses) -> Option<Draft> {
        if !self.may_draft_changes() {
            return None;
        }
        let mut replaced = BTreeSet::new();
        let mut members = BTreeMap::new();
        let find = |id| Some((id, Member::find(id, ingresses, input.gateways)?));
        for read in &self.changed {
            replaced.extend(self.readers_of(read));
            if let Some((id, member)) = find(read) {
                if !self.common.leaves_out(&member) {
                    return None;
                }
                replaced.extend(member.reads().flat_map(|read| self.readers_of(&read)));
                members.insert(id, member);
            }
        }
        let remaining = |id: &PartId| self.parts[id].members.iter().filter_map(find);
        members.extend(replaced.iter().flat_map(remaining));
        // New members fill up the smallest part. It also gives a change without any member a plan.
        if replaced.is_empty() || members.is_empty() {
            let smallest = self.parts.keys().find(|id| !replaced.contains(id))?;
            members.extend(remaining(smallest));
            replaced.insert(*smallest);
        }
        // What all parts have read may have changed the usage of the common objects.
        if replaced.len() == self.parts.len() {
            return None;
        }
        let mut usage = Usages::new();
        for (namespace, freed) in replaced.iter().flat_map(|id| &self.parts[id].usage) {
            let total = usage.entry(namespace.clone()).or_insert_with(|| self.usage_of(namespace));
            *total = total.minus(*freed);
        }
        let groups = common::groups(members.into_values().collect());
        let parts =
            self.plan_parts(input, &self.common, self.common.pack(groups, self.part_size), &mut usage, &self.usage)?;
        Some(Draft { common: None, replaced, parts, usage })
    }

    /// Divides the members anew, and plans all parts.
    pub fn draft_all(&self, input: &Input<'_>, ingresses: &Ingresses) -> Draft {
        self.draft_divided(input, ingresses).unwrap_or_else(|| Self::draft_undivided(input, ingresses))
    }

    fn draft_divided(&self, input: &Input<'_>, ingresses: &Ingresses) -> Option<Draft> {
        // Most likely it still is over a limit, and the parts would be planned in vain.
        if !self.usage.values().all(Usage::fits) {
            return None;
        }
        let (mut common, groups) = Common::divide(ingresses, input.gateways, &self.record)?;
        let members = common.pack(groups, self.part_size);
        if members.len() < 2 {
            return None;
        }
        common.set_plan(self.plan_part(input, &common, &[]).1);
        let mut usage = common.usage.clone();
        if !usage.values().all(Usage::fits) {
            return None;
        }
        let parts = self.plan_parts(input, &common, members, &mut usage, &Usages::new())?;
        Some(Draft { common: Some(common), replaced: BTreeSet::new(), parts, usage })
    }

    /// Plans everything as one part, so that lookups are made in the order of the Ingresses' age.
    pub fn draft_undivided(input: &Input<'_>, ingresses: &Ingresses) -> Draft {
        let routes = Vec::from_iter(input.gateways.all_routes().cloned());
        let (part, plan) = record_plan(input, ingresses.values().cloned().collect(), &routes);
        let usage = plan.usage.clone();
        Draft { common: Some(Common::default()), replaced: BTreeSet::new(), parts: vec![(part, plan)], usage }
    }

    /// Adds to `totals`, whose missing namespaces start from `before`. It returns `None` as soon as one is over a
    /// limit, so that many parts cannot take many times the memory that a namespace may have.
    fn plan_parts(
        &self,
        input: &Input<'_>,
        common: &Common,
        parts: Vec<Vec<Member<'_>>>,
        totals: &mut Usages,
        before: &Usages,
    ) -> Option<Vec<(Part, Plan)>> {
        let mut planned = Vec::new();
        for members in parts {
            let (part, mut plan) = self.plan_part(input, common, &members);
            if !common.agrees_with(&mut plan) {
                return None;
            }
            for (namespace, added) in &part.usage {
                let start = before.get(namespace).copied().unwrap_or_default();
                let total = totals.entry(namespace.clone()).or_insert(start);
                *total = total.plus(*added);
                if !total.fits() {
                    return None;
                }
            }
            planned.push((part, plan));
        }
        Some(planned)
    }

    fn plan_part(&self, input: &Input<'_>, common: &Common, members: &[Member<'_>]) -> (Part, Plan) {
        let hosts: BTreeSet<&String> = members.iter().flat_map(Member::hosts).collect();
        let mut record = common.record.clone();
        record.extend(hosts.into_iter().filter_map(|host| self.record.get(host)).map(String::as_str));
        let mut ingresses = Vec::from_iter(common.ingresses.values().cloned());
        let mut routes = Vec::from_iter(common.routes.values().cloned());
        for member in members {
            match *member {
                Member::Ingress(ingress, _) => ingresses.push(ingress.clone()),
                Member::Route(route) => routes.push(route.clone()),
            }
        }
        let (mut part, mut plan) = record_plan(&Input { record: &record, ..*input }, ingresses, &routes);
        part.members = members.iter().map(Member::id).collect();
        let listeners = plan.gateway.listeners().zip(&common.listeners);
        part.attached = listeners.map(|(it, (common, _))| it.attached_routes.saturating_sub(*common)).collect();
        part.reads.extend(members.iter().flat_map(Member::reads));
        for (namespace, usage) in &plan.usage {
            let own = usage.minus(common.usage.get(namespace).copied().unwrap_or_default());
            part.usage.insert(namespace.clone(), own);
        }
        (part, plan)
    }

    /// Whether a committed part depends on it.
    pub fn has_read(&self, read: &Read) -> bool {
        self.readers.contains_key(read)
    }

    fn readers_of(&self, read: &Read) -> Vec<PartId> {
        self.readers.get(read).into_iter().flatten().copied().collect()
    }

    fn usage_of(&self, namespace: &str) -> Usage {
        self.usage.get(namespace).copied().unwrap_or_default()
    }

    /// Takes the last draft. Also returns what no part reads any more, unless the change is complete.
    pub fn commit(&mut self, draft: Draft) -> (Change, Vec<Read>) {
        let mut change = Change { is_complete: draft.common.is_some(), ..Change::default() };
        let mut earlier = HashMap::new();
        if let Some(common) = draft.common {
            self.attached = vec![0; common.listeners.len()];
            self.common = common;
            self.parts.clear();
            self.readers.clear();
            self.usage.clear();
            earlier = std::mem::take(&mut self.writers);
        }
        // The new parts come first, so that what they share with the old ones is not removed.
        for (part, mut plan) in draft.parts {
            self.add_part(part, &mut plan);
            change.written.merge(plan);
        }
        change.removed.extend(earlier.into_keys().filter(|entry| !self.writers.contains_key(entry)));
        let mut unread = Vec::new();
        for id in draft.replaced {
            self.remove_part(id, &mut change.removed, &mut unread);
        }
        let totals = self.common.listeners.iter().zip(&self.attached).map(|((common, _), own)| common + own);
        for (listener, total) in change.written.gateway.listeners().zip(totals) {
            listener.attached_routes = total;
        }
        for (namespace, usage) in draft.usage {
            if usage == Usage::default() {
                self.usage.remove(&namespace);
            } else {
                self.usage.insert(namespace, usage);
            }
        }
        self.changed.clear();
        self.has_all_changed = false;
        pattern::end_plan(change.is_complete);
        (change, unread)
    }

    /// Leaves `plan` only the problems that no other part has.
    fn add_part(&mut self, mut part: Part, plan: &mut Plan) {
        let id = PartId { members: part.members.len(), serial: self.next_serial };
        self.next_serial += 1;
        self.attached.iter_mut().zip(&part.attached).for_each(|(total, own)| *total += own);
        for read in &part.reads {
            self.readers.entry(read.clone()).or_default().insert(id);
        }
        part.entries = Entry::all_of(plan);
        plan.problems.retain(|problem| !self.writers.contains_key(&Entry::Problem(Box::new(problem.clone()))));
        for entry in &part.entries {
            *self.writers.entry(entry.clone()).or_default() += 1;
        }
        self.parts.insert(id, part);
    }

    fn remove_part(&mut self, id: PartId, removed: &mut Vec<Entry>, unread: &mut Vec<Read>) {
        let part = self.parts.remove(&id).expect("a draft is committed before the next one is made");
        self.attached.iter_mut().zip(&part.attached).for_each(|(total, own)| *total -= own);
        for read in part.reads {
            let readers = self.readers.get_mut(&read).expect("the part is one of them");
            readers.remove(&id);
            if readers.is_empty() {
                self.readers.remove(&read);
                unread.push(read);
            }
        }
        for entry in part.entries {
            let writers = self.writers.get_mut(&entry).expect("the part is one of them");
            *writers -= 1;
            if *writers == 0 {
                self.writers.remove(&entry);
                removed.push(entry);
            }
        }
    }
}

/// The part has only the plan's lookups.
fn record_plan(input: &Input<'_>, mut ingresses: Vec<Arc<Ingress>>, routes: &[Arc<Route>]) -> (Part, Plan) {
    ingresses.sort_by(|one, other| common::age(one).cmp(&common::age(other)));
    let recorder = Recorder::new(input.lookup);
    let plan = plan(&Input { ingresses: &ingresses, routes, lookup: &recorder, ..*input });
    (Part { reads: recorder.finish(), ..Part::default() }, plan)
}
