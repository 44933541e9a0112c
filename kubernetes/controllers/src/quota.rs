//! What a namespace uses of its quotas. Admission counts up; this counts anew when something went
//! (`resourcequota/resource_quota_controller.go`).

use std::{sync::Arc, time::Duration};

use api_client::{
    Change, Key, Resource,
    resource::{
        CONFIG_MAPS, CRON_JOBS, DEPLOYMENTS, JOBS, PERSISTENT_VOLUME_CLAIMS, PODS, REPLICA_SETS,
        REPLICATION_CONTROLLERS, RESOURCE_QUOTAS, SECRETS, SERVICES, STATEFUL_SETS,
    },
};
use schema::{
    Object, ObjectExt, Quantity,
    quota::{Amounts, Kind, amounts},
};
use serde_json::{Map, Value};
use time::OffsetDateTime;

use crate::{Controller, Plan, Planned, Question, Stop, View, Watch, Write, discovery::Discovery};

/// What no watch tells is counted again after this time.
const EVERY: Duration = Duration::from_secs(300);
/// The same for a quota of resources that nobody follows.
const EVERY_UNFOLLOWED: Duration = Duration::from_secs(30);

const FOLLOWED: [&Resource; 11] = [
    &PODS,
    &SERVICES,
    &PERSISTENT_VOLUME_CLAIMS,
    &CONFIG_MAPS,
    &SECRETS,
    &REPLICATION_CONTROLLERS,
    &DEPLOYMENTS,
    &REPLICA_SETS,
    &STATEFUL_SETS,
    &JOBS,
    &CRON_JOBS,
];

pub struct ResourceQuotas;

impl Controller for ResourceQuotas {
    fn watches(&self) -> Vec<Watch> {
        let followed = FOLLOWED.iter().map(|resource| Watch::new(resource, quotas_of));
        followed.chain([Watch::new(&RESOURCE_QUOTAS, unless_charged)]).collect()
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let Some(quota) = view.get(&RESOURCE_QUOTAS, &key.namespace, &key.name) else { return Ok(Plan::none()) };
        let hard = quota["spec"]["hard"].as_object().cloned().unwrap_or_default();
        let mut used = Amounts::new();
        let mut unknown: Vec<&String> = Vec::new();
        for name in hard.keys() {
            let is_followed = |resource: &&Resource| Kind::of(&resource.group, &resource.plural).has(name);
            if FOLLOWED.iter().any(&is_followed) || is_followed(&&RESOURCE_QUOTAS) {
                used.insert(name.clone(), Quantity::ZERO);
            } else {
                unknown.push(name);
            }
        }
        for resource in FOLLOWED.into_iter().chain([&RESOURCE_QUOTAS]) {
            let kind = Kind::of(&resource.group, &resource.plural);
            if hard.keys().any(|name| kind.has(name)) {
                let objects = view.list(resource, &key.namespace);
                count(&kind, objects.iter().map(|object| &**object), &quota, now, &mut used);
            }
        }
        let mut plan = Plan::none();
        if !unknown.is_empty() {
            plan.error = count_others(&unknown, key, &quota, view, now, &mut used)?;
        }

        // What could not be counted keeps its last value: without one, admission refuses every new object of it.
        let last = |name: &String| quota["status"]["used"].get(name).filter(|_| plan.error.is_some()).cloned();
        let amount = |name: &String| used.get(name).map(|used| used.to_string().into()).or_else(|| last(name));
        let used: Map<String, Value> = hard.keys().filter_map(|name| Some((name.clone(), amount(name)?))).collect();
        plan.again_in(if unknown.is_empty() { EVERY } else { EVERY_UNFOLLOWED });
        if quota["status"]["hard"].as_object() != Some(&hard) || quota["status"]["used"].as_object() != Some(&used) {
            let mut next = (*quota).clone();
            next["status"]["hard"] = hard.into();
            next["status"]["used"] = used.into();
            plan.write(Write::update_status(&RESOURCE_QUOTAS, next));
        }
        Ok(plan)
    }
}

fn unless_charged(change: &Change, _: &dyn View) -> Vec<Key> {
    let is_charged = change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| is_only_charged(old, new));
    if is_charged { Vec::new() } else { vec![change.key()] }
}

/// Admission charges a quota before the object is stored. To count then would take the charge back.
fn is_only_charged(old: &Object, new: &Object) -> bool {
    old["spec"] == new["spec"] && new["spec"]["hard"] == new["status"]["hard"]
}

/// The quotas of a namespace where something uses less, or other things, than before.
fn quotas_of(change: &Change, view: &dyn View) -> Vec<Key> {
    if let Some(new) = &change.new {
        let is_same =
            |old: &Arc<Object>| old["spec"] == new["spec"] && old["status"]["phase"] == new["status"]["phase"];
        if change.old.as_ref().is_none_or(is_same) {
            return Vec::new();
        }
    }
    view.list(&RESOURCE_QUOTAS, change.object().namespace()).iter().map(|quota| Key::of(quota)).collect()
}

fn count<'a>(
    kind: &Kind,
    objects: impl Iterator<Item = &'a Object>,
    quota: &Object,
    now: OffsetDateTime,
    used: &mut Amounts,
) {
    for object in objects {
        let usage = kind.usage(object, now);
        if usage.is_of(quota) {
            amounts::add(used, &usage.amounts);
        }
    }
}

/// Of resources that nobody follows, as custom ones. Returns why some could not be counted.
fn count_others(
    names: &[&String],
    key: &Key,
    quota: &Object,
    view: &dyn View,
    now: OffsetDateTime,
    used: &mut Amounts,
) -> Result<Option<String>, Stop> {
    let discovery = Discovery::ask(view)?;
    let listable = discovery.preferred().filter(|one| one.resource.namespaced && one.can("list"));
    let kinds = listable.map(|one| (&one.resource, Kind::of(&one.resource.group, &one.resource.plural)));
    let limited: Vec<_> = kinds.filter(|(_, kind)| names.iter().any(|name| kind.has(name))).collect();
    let lists = view.ask_all(limited.iter().map(|(resource, _)| Question::list(resource, &key.namespace)).collect())?;
    let mut errors = Vec::new();
    for ((_, kind), list) in limited.iter().zip(lists) {
        match &*list {
            Ok(list) => {
                used.extend(names.iter().filter(|name| kind.has(name)).map(|name| ((*name).clone(), Quantity::ZERO)));
                count(kind, list.items("/items").iter(), quota, now, used);
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    if names.iter().any(|name| !used.contains_key(*name)) {
        errors.extend(discovery.failures());
    }
    Ok((!errors.is_empty()).then(|| errors.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_charge_is_no_reason_to_count_and_a_new_limit_is() {
        let quota = |wanted: &str, used: &str| json!({"spec": {"hard": {"pods": wanted}}, "status": {"hard": {"pods": "1"}, "used": {"pods": used}}});
        assert!(is_only_charged(&quota("1", "0"), &quota("1", "1")));
        assert!(!is_only_charged(&quota("1", "0"), &quota("2", "0")));
    }
}
