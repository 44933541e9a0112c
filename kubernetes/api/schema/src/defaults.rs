//! Defaulting for each version of each built-in kind.
//!
//! Most defaults are rows of `tables/defaults.tsv`, and the rest are functions in [`rules`]. Both belong to a type and
//! apply wherever that type occurs, outer objects first, as upstream does. [`apply`] visits only the parts of an object
//! that can have defaults.

mod resources;
mod rules;

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

use crate::codec::is_empty;
use crate::object::Object;
use crate::time::Time;
use crate::types::{Shape, Type, TypeRef, types};

pub use resources::{pod_level_resources, static_pod_resources};

/// The precomputed defaulting steps for one type.
#[derive(Default)]
struct Plan {
    /// Field positions, each with the value that an unset field gets.
    values: Vec<(usize, Value)>,
    rules: Vec<Rule>,
    /// Fields that contain defaults at any depth, each with whether it is created when absent.
    inner: Vec<(usize, bool)>,
    /// `ResourceList` fields, whose quantities are rounded to thousandths.
    resource_lists: Vec<usize>,
}

type Rule = fn(&mut Map<String, Value>, Time);

impl Plan {
    fn is_empty(&self) -> bool {
        self.values.is_empty() && self.rules.is_empty() && self.inner.is_empty() && self.resource_lists.is_empty()
    }
}

/// The plans, indexed like [`types`].
static PLANS: LazyLock<Vec<Plan>> = LazyLock::new(plans);

/// Applies all defaults to an object. `now` is used for the few defaults that are timestamps.
pub fn apply(object: &mut Object, of: &TypeRef, now: Time) {
    if let (Value::Object(map), TypeRef::Builtin(position)) = (object, of) {
        visit(map, usize::from(*position), now);
    }
}

fn visit(map: &mut Map<String, Value>, position: usize, now: Time) {
    let of = &types()[position];
    let plan = &PLANS[position];
    for (field, value) in &plan.values {
        let field = &of.fields[*field];
        if map.get(field.name.as_ref()).is_none_or(|value| is_empty(field, value)) {
            map.insert(field.name.to_string(), value.clone());
        }
    }
    for rule in &plan.rules {
        rule(map, now);
    }
    for &field in &plan.resource_lists {
        if let Some(Value::Object(resource_lists)) = map.get_mut(of.fields[field].name.as_ref()) {
            resource_lists.values_mut().for_each(resources::round);
        }
    }
    for &(field, is_created) in &plan.inner {
        let field = &of.fields[field];
        if is_created && !map.contains_key(field.name.as_ref()) {
            map.insert(field.name.to_string(), Value::Object(Map::new()));
        }
        if let Some(value) = map.get_mut(field.name.as_ref()) {
            visit_shape(value, &field.shape, now);
        }
    }
}

fn visit_shape(value: &mut Value, shape: &Shape, now: Time) {
    match (shape, value) {
        (Shape::Struct(TypeRef::Builtin(position)), Value::Object(map)) => visit(map, usize::from(*position), now),
        (Shape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|item| visit_shape(item, &list.items, now));
        }
        (Shape::Map(map), Value::Object(values)) => {
            values.values_mut().for_each(|value| visit_shape(value, &map.values, now));
        }
        _ => {}
    }
}

fn plans() -> Vec<Plan> {
    let mut rows: HashMap<&str, Vec<(&str, Value)>> = HashMap::new();
    for line in include_str!("../tables/defaults.tsv").lines().skip(1) {
        let mut cells = line.splitn(3, '\t');
        let mut cell = || cells.next().expect("a default has three columns");
        let of = cell();
        let field = cell();
        rows.entry(of).or_default().push((field, serde_json::from_str(cell()).expect("a default is JSON")));
    }
    let mut plans: Vec<Plan> = types().iter().map(|of| plan(of, &rows)).collect();
    // A type that contains a type with defaults needs a plan too. Iterate to a fixed point.
    loop {
        let has_any: Vec<bool> = plans.iter().map(|plan| !plan.is_empty()).collect();
        let mut is_new = false;
        for (of, plan) in types().iter().zip(&mut plans) {
            let with_defaults = of.fields.iter().enumerate().filter_map(|(at, field)| {
                let Some(TypeRef::Builtin(inner)) = field.shape.object() else { return None };
                let is_created = field.is_shown && !field.is_pointer && matches!(field.shape, Shape::Struct(_));
                has_any[usize::from(*inner)].then_some((at, is_created))
            });
            let inner: Vec<(usize, bool)> = with_defaults.collect();
            is_new |= inner.len() > plan.inner.len();
            plan.inner = inner;
        }
        if !is_new {
            return plans;
        }
    }
}

fn plan(of: &Type, rows: &HashMap<&str, Vec<(&str, Value)>>) -> Plan {
    let mut plan = Plan::default();
    add(of, of, rows, &mut plan);
    for (at, field) in of.fields.iter().enumerate() {
        let default: Option<Value> = field.default.as_ref().and_then(|text| serde_json::from_str(text).ok());
        // A zero default matters only for pointer fields, where absent differs from zero.
        if let Some(value) = default.filter(|value| field.is_pointer || !is_empty(field, value))
            && !matches!(field.shape, Shape::Struct(_))
            && plan.values.iter().all(|(known, _)| *known != at)
        {
            plan.values.push((at, value));
        }
        let is_list_of_resources = matches!(&field.shape, Shape::Map(map) if matches!(map.values, Shape::Quantity));
        if is_list_of_resources && !of.name.starts_with("resource.k8s.io/") {
            plan.resource_lists.push(at);
        }
    }
    plan
}

/// Adds the rows and rules of `from`, which is `of` itself or a type embedded in it.
fn add(of: &Type, from: &Type, rows: &HashMap<&str, Vec<(&str, Value)>>, plan: &mut Plan) {
    for (field, value) in rows.get(from.name.as_ref()).into_iter().flatten() {
        let position = of.position(field).unwrap_or_else(|| panic!("{} has no field {field}", of.name));
        plan.values.push((position, value.clone()));
    }
    plan.rules.extend(rules::of(&from.name));
    for (_, embedded) in &from.embedded {
        add(of, embedded, rows, plan);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::codec::{Encoding, Strictness, decode};
    use crate::types::builtin;

    fn with_defaults(object: &Value, of: &str) -> Value {
        let of = builtin(of).unwrap();
        let mut object = decode(object.to_string().as_bytes(), &of, Encoding::Json, Strictness::Strict).unwrap().object;
        apply(&mut object, &of, Time::UNIX_EPOCH);
        object
    }

    #[test]
    fn deployment_defaults_match_upstream() {
        let deployment = json!({"metadata": {"name": "a"}, "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{
                "name": "c", "image": "nginx", "ports": [{"containerPort": 80}],
                "resources": {"limits": {"cpu": "1", "memory": "0.1"}},
                "readinessProbe": {"httpGet": {"port": 80}},
            }], "volumes": [{"name": "v"}, {"name": "s", "secret": {"secretName": "s"}}]}},
        }});
        assert_eq!(
            with_defaults(&deployment, "apps/v1.Deployment"),
            json!({"kind": "Deployment", "apiVersion": "apps/v1", "metadata": {"name": "a"}, "spec": {
                "replicas": 1, "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600,
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
                "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {
                    "containers": [{
                        "name": "c", "image": "nginx", "imagePullPolicy": "Always",
                        "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
                        "ports": [{"containerPort": 80, "protocol": "TCP"}],
                        "resources": {"limits": {"cpu": "1", "memory": "100m"}},
                        "readinessProbe": {"httpGet": {"port": 80, "path": "/", "scheme": "HTTP"},
                            "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3},
                    }],
                    "volumes": [{"name": "v", "emptyDir": {}}, {"name": "s", "secret": {"secretName": "s", "defaultMode": 420}}],
                    "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
                    "securityContext": {}, "terminationGracePeriodSeconds": 30,
                }},
            }, "status": {}})
        );
    }

    #[test]
    fn pod_requests_default_to_limits() {
        let pod = json!({"spec": {"hostNetwork": true, "serviceAccount": "s", "containers": [{
            "name": "c", "image": "reg:5000/a@sha256:00", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "1"}},
        }]}});
        let pod = with_defaults(&pod, "core/v1.Pod");
        let container = &pod["spec"]["containers"][0];
        assert_eq!(container["resources"]["requests"], json!({"cpu": "1", "memory": "1Gi"}));
        assert_eq!(container["ports"][0], json!({"containerPort": 80, "hostPort": 80, "protocol": "TCP"}));
        assert_eq!(container["imagePullPolicy"], "IfNotPresent");
        assert_eq!(
            (&pod["spec"]["enableServiceLinks"], &pod["spec"]["serviceAccountName"]),
            (&json!(true), &json!("s"))
        );
    }

    #[test]
    fn pod_level_requests_default_from_containers() {
        let pod = json!({"spec": {
            "resources": {"limits": {"cpu": "4", "memory": "2Gi"}},
            "initContainers": [
                {"name": "i", "resources": {"requests": {"cpu": "3"}}},
                {"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "500m"}}},
            ],
            "containers": [{"name": "a", "resources": {"requests": {"cpu": "1"}}}, {"name": "b", "resources": {"requests": {"cpu": "1"}}}],
        }});
        let mut pod = with_defaults(&pod, "core/v1.Pod");
        assert_eq!(pod["spec"]["resources"]["requests"], Value::Null);
        pod_level_resources(&mut pod);
        assert_eq!(pod["spec"]["resources"]["requests"], json!({"cpu": "3", "memory": "2Gi"}));
    }

    #[test]
    fn services_jobs_and_secrets_have_rules_of_their_own() {
        let service = json!({"spec": {"type": "LoadBalancer", "sessionAffinity": "ClientIP", "ports": [{"port": 80}]}});
        assert_eq!(
            with_defaults(&service, "core/v1.Service")["spec"],
            json!({
                "type": "LoadBalancer", "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
                "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
                "externalTrafficPolicy": "Cluster", "internalTrafficPolicy": "Cluster", "allocateLoadBalancerNodePorts": true,
            })
        );
        let job = json!({"spec": {"template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": null}}}});
        let job = with_defaults(&job, "batch/v1.Job");
        assert_eq!((&job["spec"]["completions"], &job["spec"]["backoffLimit"]), (&json!(1), &json!(6)));
        assert_eq!(job["metadata"]["labels"], json!({"a": "b"}));
        let secret = with_defaults(&json!({"data": {"a": "YQ=="}, "stringData": {"b": "b"}}), "core/v1.Secret");
        assert_eq!(secret["data"], json!({"a": "YQ==", "b": "Yg=="}));
        assert_eq!((secret.get("stringData"), &secret["type"]), (None, &json!("Opaque")));
    }

    #[test]
    fn defaulting_is_idempotent() {
        for of in crate::resources::resources() {
            let mut object = json!({});
            crate::codec::normalize(&mut object, &of.schema);
            apply(&mut object, &of.schema, Time::UNIX_EPOCH);
            let mut again = object.clone();
            apply(&mut again, &of.schema, Time::UNIX_EPOCH);
            assert_eq!(object, again, "{}", of.schema.name);
        }
    }
}
