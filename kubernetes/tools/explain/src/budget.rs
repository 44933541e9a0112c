//! PodDisruptionBudgets that allow no eviction.

use std::sync::Arc;

use api_types::{ApiObject, core::Pod, meta::LabelSelector, policy::PodDisruptionBudget};

use crate::{Finding, ObjectRef, explanation::Diagnosis, machine, pod, reader::Reader, text};

pub async fn diagnose(reader: &mut Reader<'_>, budget: &PodDisruptionBudget) -> Diagnosis {
    let state = format!("it allows {}", text::count(budget.status.disruptions_allowed, "eviction"));
    reader.checked("its status and its pods");
    let Some(pods) = reader.list::<Pod>(budget.namespace()).await else {
        return Diagnosis { state, findings: Vec::new() };
    };
    let mut pods = covered(budget, &pods);
    let mut findings = Vec::new();
    if pods.is_empty() {
        let next = "Correct its selector, unless the workload is scaled to zero.";
        let hint = Finding::new("SelectsNothing", "It selects no pod, so it protects nothing.", next);
        reader.hint(&ObjectRef::of(budget), [hint]);
    } else if budget.status.disruptions_allowed <= 0 {
        // A ReplicaSet has replaced such pods, so only the state of its new ones matters.
        let left_behind = machine::take_left_behind(reader, &mut pods).await;
        pods.extend(left_behind.into_iter().filter(|pod| pod.controller().is_none_or(|it| it.kind != "ReplicaSet")));
        findings = pod::group::findings(reader, &pods).await;
        findings.push(blocks(budget, &pods));
    }
    Diagnosis { state, findings }
}

/// The budgets that keep a drain from evicting the pods of a node. The chains start at the budgets.
pub async fn blocking_drain(reader: &mut Reader<'_>, node: &str) -> Vec<Finding> {
    let mut budgets = reader.list::<PodDisruptionBudget>("").await.unwrap_or_default();
    budgets.retain(|budget| budget.status.disruptions_allowed <= 0);
    if budgets.is_empty() {
        return Vec::new();
    }
    let mut pods = reader.list::<Pod>("").await.unwrap_or_default();
    // A drain leaves the pods of DaemonSets.
    pods.retain(|pod| pod.spec.node_name == node && pod.controller().is_none_or(|owner| owner.kind != "DaemonSet"));
    let mut findings = Vec::new();
    for budget in &budgets {
        let held = covered(budget, &pods);
        findings.extend((!held.is_empty()).then(|| blocks(budget, &held).at(ObjectRef::of(&**budget))));
    }
    findings
}

fn covered(budget: &PodDisruptionBudget, pods: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
    let Ok(selector) = LabelSelector::to_selector_or_nothing(budget.spec.selector.as_deref()) else {
        return Vec::new();
    };
    let mut pods = pods.to_vec();
    pods.retain(|pod| pod.namespace() == budget.namespace() && !pod.is_terminal() && pod.labels().matches(&selector));
    pods
}

fn blocks(budget: &PodDisruptionBudget, pods: &[Arc<Pod>]) -> Finding {
    let this = ObjectRef::of(budget);
    let status = &budget.status;
    let cause = format!(
        "The disruption budget {} allows no eviction, which blocks a drain: it needs {}, and has {}.",
        this.name,
        text::count(status.desired_healthy, "healthy pod"),
        status.current_healthy
    );
    let next = format!("Run more ready replicas, or loosen the budget with {}.", this.kubectl("edit"));
    let held = (!pods.is_empty()).then(|| format!("It holds: {}", text::list(pods.iter().map(|pod| pod.name()))));
    Finding::new("BudgetBlocks", cause, next).with(held)
}
