//! Room for an important pod, at the cost of less important ones (`framework/preemption`, `plugins/defaultpreemption`).

use std::{cmp::Reverse, sync::Arc};

use api_client::Key;
use schema::{Object, ObjectExt};

use crate::{
    cluster::Slot, node_rules::Rejection, plugin::Plugin, pod::Pod, rules::Rules, selector::LabelSelector, unfit::Unfit,
};

/// The pods that have to go, the most important first.
#[derive(Debug)]
pub struct Victims {
    pub slot: Slot,
    pub pods: Vec<Arc<Pod>>,
    /// Those whose disruption budget does not allow it.
    violations: usize,
}

/// What a PodDisruptionBudget still allows.
pub struct Budget {
    key: Key,
    labels: LabelSelector,
    allowed: i64,
    /// Pods that count as gone already.
    disrupted: Vec<String>,
}

impl Budget {
    pub fn read(budget: &Object) -> Self {
        Self {
            key: Key::of(budget),
            labels: LabelSelector::read(&budget["spec"]["selector"]),
            allowed: budget.int("/status/disruptionsAllowed").unwrap_or(0),
            disrupted: budget
                .map("/status/disruptedPods")
                .into_iter()
                .flatten()
                .map(|(name, _)| name.clone())
                .collect(),
        }
    }

    fn protects(&self, pod: &Pod) -> bool {
        self.key.namespace == pod.key.namespace
            && !pod.labels.is_empty()
            && !self.labels.is_everything()
            && self.labels.matches(&pod.labels)
            && !self.disrupted.contains(&pod.key.name)
    }
}

/// Why the pod may not displace others now. `rejected`: each node and whether fewer pods cannot help.
pub fn objection(rules: &Rules<'_>, rejected: &[(Slot, bool)]) -> Option<&'static str> {
    let pod = rules.pod;
    if pod.never_preempts {
        return Some("not eligible due to preemptionPolicy=Never.");
    }
    if let Some(slot) = rules.cluster.slot(&pod.nominated) {
        let is_final = rejected.iter().any(|(rejected, is_final)| *rejected == slot && *is_final);
        let leaving = |other: &Arc<Pod>| other.priority < pod.priority && other.is_preempted;
        if !is_final && rules.cluster.nodes()[slot].pods.iter().any(leaving) {
            return Some("not eligible due to a terminating pod on the nominated node.");
        }
    }
    None
}

/// The least harmful way to make room, or why there is none. `rejected` as for [`objection`].
pub fn make_room(
    rules: &Rules<'_>,
    budgets: &[&Budget],
    rejected: &[(Slot, bool)],
    turn: usize,
) -> Result<Victims, String> {
    let open: Vec<Slot> = rejected.iter().filter(|(_, is_final)| !is_final).map(|(slot, _)| *slot).collect();
    let (percentage, least) = rules.profile.preemption_candidates;
    let enough = (open.len() * percentage / 100).max(least);
    let first = turn.checked_rem(open.len()).unwrap_or(0);
    let mut unfit = Unfit::new(rules.cluster.len());
    let mut found: Vec<Victims> = Vec::new();
    for slot in open[first..].iter().chain(&open[..first]) {
        match victims_on(rules, budgets, *slot) {
            Ok(victims) => found.push(victims),
            Err(rejection) => unfit.count(&rejection),
        }
        if found.len() >= enough && found.iter().any(|victims| victims.violations == 0) {
            break;
        }
    }
    found.into_iter().min_by_key(Victims::harm).ok_or_else(|| {
        unfit.count_reason("Preemption is not helpful for scheduling", rules.cluster.len() - open.len());
        unfit.message()
    })
}

impl Victims {
    /// Less is better: broken budgets, the most important victim, importance together, victims, how long they ran.
    fn harm(&self) -> (usize, i64, i64, usize, Reverse<i64>) {
        let most = self.pods.first().map_or(i64::MIN, |pod| pod.priority);
        let sum = self.pods.iter().map(|pod| pod.priority + i64::from(i32::MAX) + 1).sum();
        let earliest = self.pods.iter().filter(|pod| pod.priority == most).map(|pod| pod.started).min();
        (self.violations, most, sum, self.pods.len(), Reverse(earliest.unwrap_or(i64::MAX)))
    }
}

fn victims_on(rules: &Rules<'_>, budgets: &[&Budget], slot: Slot) -> Result<Victims, Rejection> {
    let node = &rules.cluster.nodes()[slot];
    let mut lesser: Vec<&Arc<Pod>> = node.pods.iter().filter(|pod| pod.priority < rules.pod.priority).collect();
    if lesser.is_empty() {
        let reason = "No preemption victims found for incoming pod";
        return Err(Rejection::new(Plugin::DefaultPreemption, true, reason));
    }
    lesser.sort_by_key(|pod| importance(pod));
    let mut gone: Vec<&Pod> = lesser.iter().map(|pod| &***pod).collect();
    if let Some(rejection) = rules.reject_without(slot, &gone) {
        return Err(rejection);
    }

    // As many as possible stay, first of all those whose budget is used up.
    let mut allowed: Vec<i64> = budgets.iter().map(|budget| budget.allowed).collect();
    let mut is_violation = |pod: &Pod| {
        let mut is_violated = false;
        for (_, allowed) in budgets.iter().zip(&mut allowed).filter(|(budget, _)| budget.protects(pod)) {
            *allowed -= 1;
            is_violated |= *allowed < 0;
        }
        is_violated
    };
    let (protected, others): (Vec<_>, Vec<_>) = lesser.into_iter().partition(|pod| is_violation(pod));
    let mut victims = Vec::new();
    let mut violations = 0;
    for (pod, is_protected) in
        protected.into_iter().map(|pod| (pod, true)).chain(others.into_iter().map(|pod| (pod, false)))
    {
        let place = gone.iter().position(|other| std::ptr::eq(*other, &**pod)).expect("all were thought away");
        gone.remove(place);
        if rules.reject_without(slot, &gone).is_some() {
            gone.push(pod);
            victims.push(pod.clone());
            violations += usize::from(is_protected);
        }
    }
    if victims.is_empty() {
        // It fits as it is; something else stood in the way a moment ago.
        let reason = "No preemption victims found for incoming pod";
        return Err(Rejection::new(Plugin::DefaultPreemption, true, reason));
    }
    victims.sort_by_key(|pod| importance(pod));
    Ok(Victims { slot, pods: victims, violations })
}

/// Orders pods from the most to the least important: those that run longer come first among equals.
fn importance(pod: &Pod) -> (Reverse<i64>, i64) {
    (Reverse(pod.priority), pod.started)
}
