//! The rules that look at one node and its pods alone.

use std::borrow::Cow;

use schema::{Object, ObjectExt, Taint, taints};

use crate::{
    cluster::{Node, Taken},
    features,
    plugin::Plugin,
    pod::Needs,
    profile::Profile,
};

/// Why a node will not do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub by: Plugin,
    /// Whether it stays so with fewer pods.
    pub is_final: bool,
    pub reasons: Vec<Cow<'static, str>>,
}

impl Rejection {
    pub fn new(by: Plugin, is_final: bool, reason: &'static str) -> Self {
        Self { by, is_final, reasons: vec![Cow::Borrowed(reason)] }
    }
}

const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// The first rule that the node breaks. `taken` is what pods take of it, or would.
pub fn reject(profile: &Profile, needs: &Needs, node: &Node, object: &Object, taken: &Taken) -> Option<Rejection> {
    let holds = |plugin: Plugin| profile.rules.contains(plugin);
    let cordoned = || Taint::new(UNSCHEDULABLE, "", taints::NO_SCHEDULE);
    let is_cordoned = object.flag("/spec/unschedulable") && holds(Plugin::NodeUnschedulable);
    if is_cordoned && !needs.tolerations.iter().any(|own| own.tolerates(&cordoned())) {
        return Some(Rejection::new(Plugin::NodeUnschedulable, true, "node(s) were unschedulable"));
    }
    if holds(Plugin::TaintToleration) && !is_tolerated(needs, node) {
        return Some(Rejection::new(Plugin::TaintToleration, true, "node(s) had untolerated taint(s)"));
    }
    if !profile.nodes.matches(object) {
        let reason = "node(s) didn't match scheduler-enforced node affinity";
        return Some(Rejection::new(Plugin::NodeAffinity, true, reason));
    }
    if holds(Plugin::NodeAffinity) && !needs.nodes.matches(object) {
        let reason = "node(s) didn't match Pod's node affinity/selector";
        return Some(Rejection::new(Plugin::NodeAffinity, true, reason));
    }
    let collides = || needs.ports.iter().any(|port| taken.ports.iter().any(|taken| taken.collides(port)));
    if holds(Plugin::NodePorts) && collides() {
        let reason = "node(s) didn't have free ports for the requested pod ports";
        return Some(Rejection::new(Plugin::NodePorts, false, reason));
    }
    if holds(Plugin::NodeDeclaredFeatures) && !features::are_declared(&needs.features, object) {
        return Some(Rejection::new(
            Plugin::NodeDeclaredFeatures,
            true,
            "node(s) didn't match Pod's required features",
        ));
    }
    if holds(Plugin::NodeResourcesFit)
        && let Some(rejection) = lacks(profile, needs, node, taken)
    {
        return Some(rejection);
    }
    let collides = || needs.disks.iter().any(|disk| taken.disks.iter().any(|taken| taken.collides(disk)));
    (holds(Plugin::VolumeRestrictions) && collides())
        .then(|| Rejection::new(Plugin::VolumeRestrictions, false, "node(s) had no available disk"))
}

pub fn is_tolerated(needs: &Needs, node: &Node) -> bool {
    taints::untolerated(&node.taints, &needs.tolerations, &[taints::NO_SCHEDULE, taints::NO_EXECUTE]).is_none()
}

fn lacks(profile: &Profile, needs: &Needs, node: &Node, taken: &Taken) -> Option<Rejection> {
    let mut rejection = Rejection { by: Plugin::NodeResourcesFit, is_final: false, reasons: Vec::new() };
    if taken.pods >= node.pods_max {
        rejection.reasons.push("Too many pods".into());
    }
    let (wanted, used, has) = (&needs.amounts, &taken.amounts, &node.has);
    let mut check = |wanted: i64, used: i64, has: i64, reason: Cow<'static, str>| {
        if wanted > 0 && wanted > has - used {
            rejection.is_final |= wanted > has;
            rejection.reasons.push(reason);
        }
    };
    check(wanted.cpu, used.cpu, has.cpu, "Insufficient cpu".into());
    check(wanted.memory, used.memory, has.memory, "Insufficient memory".into());
    check(wanted.storage, used.storage, has.storage, "Insufficient ephemeral-storage".into());
    for (name, amount) in &wanted.others {
        let is_ignored =
            |ignored: &String| ignored == name || name.split_once('/').is_some_and(|(group, _)| group == ignored);
        if profile.ignored_resources.iter().any(is_ignored) {
            continue;
        }
        if *amount > has.other(name) - used.other(name) {
            check(*amount, used.other(name), has.other(name), format!("Insufficient {name}").into());
        }
    }
    (!rejection.reasons.is_empty()).then_some(rejection)
}
