//! The status that an object should have, and its merge with the stored one.

use std::{collections::BTreeSet, sync::Arc};

use api_client::Key;
use serde_json::{Value, json};

use super::{class, service::Address};
use crate::plan::gateway::{
    CONTROLLER, Fault, GROUP, GatewayOutcome, Id, Kind, ListenerOutcome, Listeners, MAX_ANCESTORS, Object,
    ParentOutcome, PolicyOutcome, Route, types::ClassSpec,
};

/// The conditions that we write. Others may add their own.
const OWN: [&str; 7] = [
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Conflicted",
    "PartiallyInvalid",
    "InsecureFrontendValidationMode",
    "SupportedVersion",
];

/// Our part of an object's status. It holds for one generation.
#[derive(Clone, PartialEq)]
pub struct Desired {
    uid: api_types::Str,
    generation: i64,
    part: Part,
}

#[derive(Clone, PartialEq)]
enum Part {
    /// The conditions lack their times and generations.
    Whole(Arc<Value>),
    /// Routes are many, so their JSON is made only when they are written.
    Parents(Vec<ParentOutcome>),
    Ancestors(BTreeSet<Key>, Value),
}

impl Desired {
    fn new<S>(object: &Object<S>, part: Part) -> Entry {
        let uid = object.metadata.uid.clone();
        let generation = object.metadata.generation;
        (object.id(), Self { uid, generation, part })
    }
}

pub type Entry = (Id, Desired);

fn condition(kind: &str, is_true: bool, reason: &str, message: &str) -> Value {
    let message: String = message.chars().take(1024).collect();
    json!({"type": kind, "status": if is_true { "True" } else { "False" }, "reason": reason, "message": message})
}

/// A condition that is true unless there is a fault.
fn unless(kind: &str, fault: Option<&Fault>) -> Value {
    fault.map_or_else(|| condition(kind, true, kind, ""), |fault| condition(kind, false, fault.reason, &fault.message))
}

pub fn class(class: &Object<ClassSpec>, releases: &BTreeSet<String>) -> Entry {
    let fault = class.spec.parameters_ref.map(|_| Fault::new("InvalidParameters", "no parametersRef is supported"));
    let features: Vec<_> = class::FEATURES.split_whitespace().map(|name| json!({"name": name})).collect();
    let other = releases.iter().find(|it| it.rsplit_once('.').is_none_or(|(minor, _)| minor != class::RELEASE));
    let untested = other.map(|release| {
        let message = format!("a CRD has the version {release}: it is served, but only {} is tested", class::RELEASE);
        Fault::new("UnsupportedVersion", message)
    });
    let conditions = [unless("Accepted", fault.as_ref()), unless("SupportedVersion", untested.as_ref())];
    let status = json!({"conditions": conditions, "supportedFeatures": features});
    Desired::new(class, Part::Whole(status.into()))
}

pub fn route((route, parents): &(Arc<Route>, Vec<ParentOutcome>)) -> Entry {
    Desired::new(route, Part::Parents(parents.clone()))
}

pub fn policy(outcome: &PolicyOutcome) -> Entry {
    let conditions =
        [unless("Accepted", outcome.rejected.as_ref()), unless("ResolvedRefs", outcome.unresolved.as_ref())];
    Desired::new(&outcome.policy, Part::Ancestors(outcome.ancestors.clone(), json!(conditions)))
}

fn is_valid(listener: &ListenerOutcome) -> bool {
    listener.rejected.is_none() && listener.unusable.is_none()
}

fn invalid_listeners(parent: &Listeners) -> Fault {
    let names: Vec<_> = parent.listeners.iter().filter(|it| !is_valid(it)).map(|it| it.name.as_str()).collect();
    Fault::new("ListenersNotValid", format!("these listeners are not valid: {}", names.join(", ")))
}

/// The entries of a Gateway and its ListenerSets.
pub fn gateway(outcome: &GatewayOutcome, address: &Address) -> Vec<Entry> {
    let own = &outcome.parents[0];
    let sets = &outcome.parents[1..];
    let rejection = |parent: &Listeners, has_listener: bool| {
        parent.rejected.clone().or_else(|| (!has_listener).then(|| invalid_listeners(parent)))
    };
    let accepted = |parent: &Listeners, rejected: Option<&Fault>| {
        let fault = rejected.cloned();
        let fault = fault.or_else(|| (!parent.listeners.iter().all(is_valid)).then(|| invalid_listeners(parent)));
        let Fault { reason, message } = fault.unwrap_or_else(|| Fault::new("Accepted", "accepted"));
        condition("Accepted", rejected.is_none(), reason, &format!("{CONTROLLER}: {message}"))
    };
    let listeners = |parent: &Listeners| Vec::from_iter(parent.listeners.iter().map(|it| listener(it, address)));
    let mut entries = Vec::new();
    let mut attached = 0;
    for set in sets {
        let rejected = rejection(set, set.listeners.iter().any(is_valid));
        attached += usize::from(rejected.is_none());
        let waiting = address.fault.as_ref().map(|it| Fault::new("ParentNotProgrammed", &it.message));
        let conditions = [accepted(set, rejected.as_ref()), unless("Programmed", rejected.or(waiting).as_ref())];
        let status = json!({"conditions": conditions, "listeners": listeners(set)});
        entries.push(Desired::new(&set.object, Part::Whole(status.into())));
    }
    let rejected = rejection(own, attached > 0 || own.listeners.iter().any(|it| it.rejected.is_none()));
    let invalid = rejected.as_ref().map(|it| Fault::new("Invalid", &it.message));
    let unresolved = outcome.unresolved.clone().or_else(|| {
        let fault = own.listeners.iter().find_map(|it| it.unresolved.as_ref())?;
        Some(Fault::new("ListenersNotResolved", &fault.message))
    });
    let mut conditions = vec![
        accepted(own, rejected.as_ref()),
        unless("Programmed", invalid.as_ref().or(address.fault.as_ref())),
        unless("ResolvedRefs", unresolved.as_ref()),
    ];
    if outcome.allows_insecure_clients {
        let message = "clients without a valid certificate are let in";
        conditions.push(condition("InsecureFrontendValidationMode", true, "ConfigurationChanged", message));
    }
    let addresses = address.addresses.iter().filter(|_| rejected.is_none()).take(16).map(|value| {
        json!({"type": if value.parse::<std::net::IpAddr>().is_ok() { "IPAddress" } else { "Hostname" }, "value": value})
    });
    let mut status =
        json!({"conditions": conditions, "listeners": listeners(own), "addresses": Vec::from_iter(addresses)});
    // Older CRDs drop the field, which would look like a change for ever.
    status["attachedListenerSets"] = if sets.is_empty() { Value::Null } else { attached.into() };
    entries.push(Desired::new(&own.object, Part::Whole(status.into())));
    entries
}

fn listener(outcome: &ListenerOutcome, address: &Address) -> Value {
    let conflict = outcome.rejected.as_ref().filter(|it| it.reason.ends_with("Conflict"));
    let invalid = outcome.rejected.as_ref().or(outcome.unusable.as_ref()).map(|it| Fault::new("Invalid", &it.message));
    let pending = match &address.fault {
        Some(fault) => Some(Fault::new("Pending", &fault.message)),
        None => outcome.is_pending.then(|| Fault::new("Pending", "the Gateway's Service does not have its port yet")),
    };
    let conditions = [
        unless("Accepted", outcome.rejected.as_ref()),
        unless("Programmed", conflict.or(invalid.as_ref()).or(pending.as_ref())),
        unless("ResolvedRefs", outcome.unresolved.as_ref()),
        match conflict {
            Some(fault) => condition("Conflicted", true, fault.reason, &fault.message),
            None => condition("Conflicted", false, "NoConflicts", ""),
        },
    ];
    let kinds: Vec<_> = outcome.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect();
    json!({"name": outcome.name, "supportedKinds": kinds, "attachedRoutes": outcome.attached_routes, "conditions": conditions})
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the status to write, or nothing if the stored one is right or `desired` is for another generation. Without
/// `desired`, our entries are removed.
pub fn merge(kind: Kind, stored: &Value, desired: Option<&Desired>, now: &str) -> Option<Value> {
    let old = &stored["status"];
    let generation = &stored["metadata"]["generation"];
    if desired.is_some_and(|it| stored["metadata"]["uid"] != *it.uid || *generation != it.generation) {
        return None;
    }
    let stamp = |entry: &mut Value, old: &Value| {
        let old = items(&old["conditions"]);
        let mut new = items(&entry["conditions"]).to_vec();
        for condition in &mut new {
            let same = old.iter().find(|it| it["type"] == condition["type"] && it["status"] == condition["status"]);
            condition["lastTransitionTime"] = same.map_or(now.into(), |it| it["lastTransitionTime"].clone());
            condition["observedGeneration"] = generation.clone();
        }
        new.extend(old.iter().filter(|it| !OWN.iter().any(|own| it["type"] == *own)).cloned());
        entry["conditions"] = new.into();
    };
    let (list, reference) = match kind {
        Kind::BackendTlsPolicy => ("ancestors", "ancestorRef"),
        _ => ("parents", "parentRef"),
    };
    let mut new = if old.is_object() { old.clone() } else { json!({}) };
    let mut ours: Vec<(Value, Value)> = match desired.map(|it| &it.part) {
        Some(Part::Whole(status)) => {
            for (name, value) in status.as_object()? {
                new[name] = value.clone();
            }
            stamp(&mut new, old);
            for listener in new.get_mut("listeners").and_then(Value::as_array_mut).into_iter().flatten() {
                let earlier = items(&old["listeners"]).iter().find(|it| it["name"] == listener["name"]);
                stamp(listener, earlier.unwrap_or(&Value::Null));
            }
            new.as_object_mut()?.retain(|_, value| !value.is_null());
            return (new != *old).then_some(new);
        }
        Some(Part::Parents(parents)) => {
            parents.iter().map(|it| (stored["spec"]["parentRefs"][it.index].clone(), parent_conditions(it))).collect()
        }
        Some(Part::Ancestors(gateways, conditions)) => {
            let to = |it: &Key| json!({"group": GROUP, "kind": "Gateway", "namespace": it.namespace, "name": it.name});
            gateways.iter().map(|gateway| (to(gateway), conditions.clone())).collect()
        }
        // These have no `controllerName`, so the message of `Accepted` starts with it.
        None if matches!(kind, Kind::Gateway | Kind::ListenerSet) => {
            let is_ours =
                |it: &Value| it["message"].as_str().is_some_and(|it| it.split(':').next() == Some(CONTROLLER));
            // The CRD's default says that the object waits for a controller.
            return items(&old["conditions"]).iter().any(is_ours).then(|| json!({}));
        }
        None => Vec::new(),
    };
    // Every entry keeps its place, or two controllers could reorder the list for ever.
    let entry = |(to, conditions): (Value, Value), old: &Value| {
        let mut entry = json!({reference: to, "controllerName": CONTROLLER, "conditions": conditions});
        stamp(&mut entry, old);
        entry
    };
    let mut entries = Vec::new();
    for old in items(&old[list]) {
        if old["controllerName"] != CONTROLLER {
            entries.push(old.clone());
        } else if let Some(index) = ours.iter().position(|(to, _)| *to == old[reference]) {
            entries.push(entry(ours.remove(index), old));
        }
    }
    let room = if kind == Kind::BackendTlsPolicy { MAX_ANCESTORS.saturating_sub(entries.len()) } else { usize::MAX };
    entries.extend(ours.into_iter().take(room).map(|it| entry(it, &Value::Null)));
    (entries != items(&old[list])).then(|| {
        new[list] = entries.into();
        new
    })
}

fn parent_conditions(parent: &ParentOutcome) -> Value {
    let dropped = parent.dropped.iter().map(|it| condition("PartiallyInvalid", true, it.reason, &it.message));
    let conditions = [unless("Accepted", parent.rejected.as_ref()), unless("ResolvedRefs", parent.unresolved.as_ref())];
    conditions.into_iter().chain(dropped).collect()
}
