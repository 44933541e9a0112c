//! Fills an aggregated ClusterRole, such as `admin`, with the rules of the roles that it selects
//! (`clusterroleaggregation/clusterroleaggregation_controller.go`).

use api_client::{Delta, Key, Patch};
use api_types::{ApiObject, Json, Str, meta::ObjectMeta, rbac::ClusterRole};
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const FIELD_MANAGER: &str = "clusterrole-aggregation-controller";

pub struct ClusterRoleAggregation;

impl Controller for ClusterRoleAggregation {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::new(|_: &Delta<ClusterRole>, view: &View| {
            view.by_index(aggregated_roles, "").iter().map(|role| Key::from_object(&**role)).collect()
        })]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let Some(role) = view.by_key::<ClusterRole>(key) else { return Ok(Plan::none()) };
        let Some(aggregation) = &role.aggregation_rule else { return Ok(Plan::none()) };
        // The list is ordered by name, so the order of the rules is stable.
        let all = view.list::<ClusterRole>("");
        let mut rules = Vec::new();
        for selector in aggregation.cluster_role_selectors.iter().filter_map(|selector| selector.to_selector().ok()) {
            let selected = all.iter().filter(|other| other.name() != key.name && other.labels().matches(&selector));
            for rule in selected.flat_map(|other| &other.rules) {
                if !rules.contains(rule) {
                    rules.push(rule.clone());
                }
            }
        }
        if *role.rules == rules {
            return Ok(Plan::none());
        }
        let applied =
            ClusterRole { metadata: ObjectMeta::named("", &key.name), rules: rules.into(), ..ClusterRole::default() };
        let patch = Patch::Apply { object: applied.to_json(), manager: FIELD_MANAGER.into(), force: true };
        Ok(Write::patch(&*role, patch).into())
    }
}

/// The index has one value, the empty one.
#[inline(never)]
fn aggregated_roles(role: &ClusterRole) -> Vec<Str> {
    role.aggregation_rule.iter().map(|_| Str::default()).collect()
}
