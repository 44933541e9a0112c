//! Evaluates each type of metric against fixed responses of the metrics APIs.

use std::{sync::LazyLock, time::Duration};

use api_types::{
    Json,
    autoscaling::MetricSpec,
    meta::{APIGroupList, APIResourceList},
};
use serde_json::{Value, json};

use super::{metrics::MetricError, *};
use crate::runner::{Outcome, Read, Step};

static DEFAULTS: LazyLock<Tuning> = LazyLock::new(Tuning::default);

const RESOURCE_PATH: &str = "/apis/metrics.k8s.io/v1beta1/namespaces/ns/pods?labelSelector=app%3Dweb";

/// The target has the ready pods `a` and `b`, which request 100Mi each. The server has `apps/v1` and the API of `path`.
fn evaluate(metric: &Value, path: &str, items: &Value) -> Result<Proposal, Box<MetricError>> {
    let pods = ["a", "b"].map(|name| {
        let pod = json!({
            "metadata": {"name": name},
            "spec": {"containers": [{"name": "main", "resources": {"requests": {"memory": "100Mi"}}}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        });
        Arc::new(Pod::from_json(&pod).unwrap())
    });
    let metrics_api = path.trim_start_matches("/apis/").split_once("/namespaces").unwrap().0;
    let groups = ["apps/v1", metrics_api].map(|version| json!({"versions": [{"groupVersion": version}]}));
    let not_found = api_client::Error::from_status(404, json!({}));
    let view = View::fixed()
        .with_response(Read::path("/apis".into()), Ok(APIGroupList::from_json(&json!({"groups": groups})).unwrap()))
        .with_response(Read::<APIResourceList>::path("/apis/apps/v1beta2".into()), Err(not_found))
        .with_response(Read::json(path.into()), Ok(json!({"items": items})));
    let evaluator = Evaluator {
        client: MetricsClient { view: &view, namespace: "ns", pod_selector: "app=web" },
        calculator: calculator(&pods),
    };
    evaluator.evaluate(&MetricSpec::from_json(metric).unwrap()).unwrap().map_err(Box::new)
}

fn memory_usage(pod: &str, usage: &str) -> Value {
    let containers =
        json!([{"name": "main", "usage": {"memory": usage}}, {"name": "other", "usage": {"memory": "1Gi"}}]);
    json!({"metadata": {"name": pod}, "timestamp": null, "window": "15s", "containers": containers})
}

#[test]
fn a_pod_without_metrics_dampens_a_change_in_both_directions() {
    let source = json!({"name": "memory", "container": "main", "target": {"averageUtilization": 50}});
    let metric = json!({"type": "ContainerResource", "containerResource": source});
    let with_usage =
        |a, b| evaluate(&metric, RESOURCE_PATH, &json!([memory_usage("a", a), memory_usage("b", b)])).unwrap();
    let proposal = with_usage("100Mi", "100Mi");
    assert_eq!(proposal.replicas, 4);
    assert_eq!(proposal.description, "memory container resource utilization (percentage of request)");
    let current = &proposal.status.to_json()["containerResource"]["current"];
    assert_eq!(*current, json!({"averageUtilization": 100, "averageValue": "100Mi"}));
    assert_eq!(with_usage("10Mi", "10Mi").replicas, 1);
    assert_eq!((with_usage("100Mi", "malformed").replicas, with_usage("10Mi", "malformed").replicas), (2, 2));
}

#[test]
fn a_pods_metric_is_averaged() {
    let metric = json!({"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": {"averageValue": "10"}}});
    let path = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/ns/pods/*/qps?labelSelector=app%3Dweb";
    let item = |pod, value| json!({"describedObject": {"name": pod}, "value": value});
    let proposal = evaluate(&metric, path, &json!([item("a", "10"), item("b", "20")])).unwrap();
    assert_eq!(proposal.replicas, 3);
    assert_eq!(
        proposal.status.to_json()["pods"],
        json!({"metric": {"name": "qps"}, "current": {"averageValue": "15"}})
    );
}

#[test]
fn an_object_metric_scales_the_ready_pods() {
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "queue"});
    let source = json!({"describedObject": object, "metric": {"name": "depth"}, "target": {"value": "10"}});
    let metric = json!({"type": "Object", "object": source});
    let path = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/ns/deployments.apps/queue/depth?";
    assert_eq!(evaluate(&metric, path, &json!([{"value": "25"}])).unwrap().replicas, 5);
    assert_eq!(
        evaluate(&metric, path, &Value::Null).err().unwrap().to_string(),
        "unable to get metric depth: no metrics returned from custom metrics API on Deployment ns/queue"
    );
}

#[test]
fn paths_follow_what_the_server_has() {
    for (api_version, kind, served, objects) in [
        ("v1", "Service", "v1beta1", "services/other"),
        ("", "Service", "v1beta2", "services/other"),
        ("apps/v1beta2", "Deployment", "v1beta2", "deployments.apps/other"),
        ("v1", "Namespace", "v1beta2", "metrics"),
    ] {
        let object = json!({"apiVersion": api_version, "kind": kind, "name": "other"});
        let source = json!({"describedObject": object, "metric": {"name": "depth"}, "target": {"value": "10"}});
        let path = format!("/apis/custom.metrics.k8s.io/{served}/namespaces/ns/{objects}/depth?");
        let proposal = evaluate(&json!({"type": "Object", "object": source}), &path, &json!([{"value": "25"}]));
        assert_eq!(proposal.unwrap().replicas, 5, "{path}");
    }
}

#[test]
fn the_series_of_an_external_metric_are_summed() {
    let identifier = json!({"name": "lag", "selector": {"matchLabels": {"topic": "x"}}});
    let metric = json!({"type": "External", "external": {"metric": identifier, "target": {"averageValue": "10"}}});
    let path = "/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/lag?labelSelector=topic%3Dx";
    let proposal = evaluate(&metric, path, &json!([{"value": "30"}, {"value": "31"}])).unwrap();
    assert_eq!(proposal.replicas, 7);
    assert_eq!(proposal.status.to_json()["external"]["current"], json!({"averageValue": "30500m"}));
}

#[test]
fn only_the_first_of_many_overlapping_autoscalers_are_named() {
    let hpa = |number: usize| {
        let metadata = json!({"namespace": "ns", "name": format!("h{number:02}")});
        HorizontalPodAutoscaler::from_json(&json!({"metadata": metadata, "spec": {"scaleTargetRef": {"name": "web"}}}))
            .unwrap()
    };
    let view = (0..50).map(hpa).fold(View::fixed(), View::with);
    let expected: Vec<Str> = (1..=10).map(|number| hpa(number).name().into()).collect();
    assert_eq!(Selectors::default().overlapping(&hpa(0), &[], &view), expected);
}

#[test]
fn a_rescale_does_not_conflict_with_a_status_update_of_the_target() {
    let spec =
        json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}});
    let metadata = json!({"namespace": "ns", "name": "a", "resourceVersion": "7"});
    let hpa = HorizontalPodAutoscaler::from_json(&json!({"metadata": metadata, "spec": spec})).unwrap();
    let scale = Scale::from_json(&json!({"metadata": metadata, "spec": {"replicas": 3}})).unwrap();
    let read = Read::path("/apis/apps/v1/namespaces/ns/deployments/a/scale".into());
    let view = View::fixed().with(hpa).with_response(read, Ok(scale));
    let plan = Autoscaler::new(*DEFAULTS).plan(&Key::new("ns", "a"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
    let [Step::One(write)] = &plan.steps[..] else { panic!("expected one write") };
    let written = write.object::<Scale>().unwrap();
    assert_eq!((written.spec.replicas, written.metadata.resource_version.as_str()), (2, ""));
}

#[test]
fn the_status_has_the_generation_if_there_is_one() {
    for (generation, observed) in [(3, Some(3)), (0, None)] {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
        let metadata = json!({"namespace": "ns", "name": "a", "generation": generation});
        let hpa = json!({"metadata": metadata, "spec": {"maxReplicas": 2, "scaleTargetRef": target}});
        let read_scale = Read::path("/apis/apps/v1/namespaces/ns/deployments/a/scale".into());
        let view = View::fixed()
            .with(HorizontalPodAutoscaler::from_json(&hpa).unwrap())
            .with_response(read_scale, Ok(Scale::default()));
        let plan = Autoscaler::new(*DEFAULTS).plan(&Key::new("ns", "a"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let writes = plan.then.unwrap()(&Outcome::default());
        assert_eq!(writes[0].object::<HorizontalPodAutoscaler>().unwrap().status.observed_generation, observed);
    }
}

fn calculator(pods: &[Arc<Pod>]) -> ReplicaCalculator<'_> {
    let tolerances = Tolerances::of(&HorizontalPodAutoscaler::default().spec, DEFAULTS.autoscaler_tolerance);
    ReplicaCalculator {
        pods,
        current: 2,
        status_replicas: 2,
        tolerances,
        tuning: &DEFAULTS,
        now: OffsetDateTime::UNIX_EPOCH,
    }
}

#[test]
fn containers_supply_a_request_that_the_pod_level_lacks() {
    let containers = json!([{"resources": {"requests": {"memory": "1"}}}]);
    let spec = json!({"resources": {"requests": {"cpu": "1"}}, "containers": containers});
    let pods = [Arc::new(Pod::from_json(&json!({"metadata": {"name": "a"}, "spec": spec})).unwrap())];
    let usage = [(Str::from("a"), client::PodMetric { value: 3000, ..Default::default() })];
    assert_eq!(calculator(&pods).for_utilization(usage.into(), "memory", None, 100).unwrap().0, 3);
}

#[test]
fn a_target_without_pods_is_not_scaled_down_under_load() {
    let read = Read::json("/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/lag?".into());
    let view = View::fixed().with_response(read, Ok(json!({"items": [{"value": "50"}]})));
    let client = MetricsClient { view: &view, namespace: "ns", pod_selector: "app=web" };
    let evaluator = Evaluator { client, calculator: calculator(&[]) };
    let metric = json!({"type": "External", "external": {"metric": {"name": "lag"}, "target": {"value": "10"}}});
    let proposal = evaluator.evaluate(&MetricSpec::from_json(&metric).unwrap()).unwrap();
    assert!(matches!(proposal, Err(MetricError::Replicas(_))));
}

#[test]
fn a_refused_rescale_does_not_count_against_the_policies() {
    let external = json!({"metric": {"name": "lag"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let spec = json!({
        "maxReplicas": 9, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
        "metrics": [{"type": "External", "external": external}],
        "behavior": {"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 600}]}},
    });
    let hpa = json!({"metadata": {"namespace": "ns", "name": "a"}, "spec": spec});
    let scale = json!({"spec": {"replicas": 2}, "status": {"replicas": 2, "selector": "app=web"}});
    for failed in [true, false] {
        let read_scale = Read::path("/apis/apps/v1/namespaces/ns/deployments/a/scale".into());
        let read_metric = Read::json("/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/lag?".into());
        let view = View::fixed()
            .with(HorizontalPodAutoscaler::from_json(&hpa).unwrap())
            .with_response(read_scale, Ok(Scale::from_json(&scale).unwrap()))
            .with_response(read_metric, Ok(json!({"items": [{"value": "50"}]})));
        let autoscaler = Autoscaler::new(*DEFAULTS);
        let key = Key::new("ns", "a");
        let now = OffsetDateTime::UNIX_EPOCH;
        let mut first = autoscaler.plan(&key, &view, now).unwrap();
        assert_eq!(first.steps.len(), 1);
        first.then.take().unwrap()(&Outcome { failed, ..Outcome::default() });
        let second = autoscaler.plan(&key, &view.after(first), now + 2 * DEFAULTS.autoscaler_sync_period).unwrap();
        assert_eq!(second.steps.len(), usize::from(failed));
    }
}

/// The second of the first rescale within a day, for 10 replicas with a target of 10 each and a total of `load`.
fn first_rescale(tuning: Tuning, behavior: &Value, load: u32) -> Option<i64> {
    let external = json!({"metric": {"name": "lag"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let spec = json!({
        "maxReplicas": 99, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
        "metrics": [{"type": "External", "external": external}], "behavior": behavior,
    });
    let hpa = json!({"metadata": {"namespace": "ns", "name": "a"}, "spec": spec});
    let scale = json!({"spec": {"replicas": 10}, "status": {"replicas": 10, "selector": "app=web"}});
    let read_scale = Read::path("/apis/apps/v1/namespaces/ns/deployments/a/scale".into());
    let read_metric = Read::json("/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/lag?".into());
    let mut view = View::fixed()
        .with(HorizontalPodAutoscaler::from_json(&hpa).unwrap())
        .with_response(read_scale, Ok(Scale::from_json(&scale).unwrap()))
        .with_response(read_metric, Ok(json!({"items": [{"value": load.to_string()}]})));
    let autoscaler = Autoscaler::new(tuning);
    let mut now = OffsetDateTime::UNIX_EPOCH;
    while now.day() == 1 {
        let plan = autoscaler.plan(&Key::new("ns", "a"), &view, now).unwrap();
        if !plan.steps.is_empty() {
            return Some(now.unix_timestamp());
        }
        now += plan.requeue_after.unwrap();
        view = view.after(plan);
    }
    None
}

#[test]
fn a_scale_down_comes_with_the_first_sync_after_the_window() {
    let own_window = json!({"scaleDown": {"stabilizationWindowSeconds": 45}});
    for (period, window, behavior, expected) in [
        (15, 300, Value::Null, 300),
        (15, 0, Value::Null, 0),
        (7, 60, Value::Null, 63),
        (15, 60, json!({"scaleDown": {"selectPolicy": "Max"}}), 60),
        (15, 60, own_window, 45),
        (600, 7200, Value::Null, 7200),
        (7200, 300, Value::Null, 7200),
    ] {
        let tuning = Tuning {
            autoscaler_sync_period: Duration::from_secs(period),
            autoscaler_downscale_stabilization: Duration::from_secs(window),
            ..Tuning::default()
        };
        assert_eq!(first_rescale(tuning, &behavior, 50), Some(expected), "{period} {window} {behavior}");
    }
}

#[test]
fn the_default_tolerance_applies_unless_the_autoscaler_has_its_own() {
    let hourly = Tuning { autoscaler_sync_period: Duration::from_secs(3600), ..Tuning::default() };
    let tolerating = |autoscaler_tolerance| Tuning { autoscaler_tolerance, ..hourly };
    assert_eq!(first_rescale(hourly, &Value::Null, 105), None);
    assert_eq!(first_rescale(tolerating(0.01), &Value::Null, 105), Some(0));
    assert_eq!(first_rescale(tolerating(0.6), &Value::Null, 50), None);
    assert_eq!(first_rescale(tolerating(0.6), &json!({"scaleUp": {"tolerance": "10m"}}), 105), Some(0));
}

#[test]
fn the_startup_periods_decide_whether_an_unready_pods_cpu_counts() {
    let unready = json!({"type": "Ready", "status": "False", "lastTransitionTime": "1970-01-01T00:00:20Z"});
    let status = json!({"phase": "Running", "startTime": "1970-01-01T00:00:00Z", "conditions": [unready]});
    let pods = [Arc::new(Pod::from_json(&json!({"metadata": {"name": "a"}, "status": status})).unwrap())];
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(100);
    for (period, delay, counts) in [(300, 10, false), (60, 30, false), (60, 10, true)] {
        let tuning = Tuning {
            autoscaler_cpu_initialization_period: Duration::from_secs(period),
            autoscaler_initial_readiness_delay: Duration::from_secs(delay),
            ..Tuning::default()
        };
        let calculator = ReplicaCalculator { tuning: &tuning, now, ..calculator(&pods) };
        let usage = [(Str::from("a"), client::PodMetric::default())];
        assert_eq!(calculator.for_average(usage.into(), Some("cpu"), 100).is_ok(), counts, "{period} {delay}");
    }
}

#[test]
fn a_target_at_zero_is_scaled_up_only_with_the_condition_and_the_gate() {
    let external = json!({"metric": {"name": "lag"}, "target": {"type": "Value", "value": "10"}});
    let spec = json!({
        "minReplicas": 0, "maxReplicas": 9, "metrics": [{"type": "External", "external": external}],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
    });
    let scale = json!({"status": {"selector": "app=web"}});
    for (condition, gate, lag, expected) in [
        ("True", true, "25", Some(3)),
        ("True", true, "10", Some(1)),
        ("True", true, "0", None),
        ("False", true, "25", None),
        ("True", false, "25", None),
    ] {
        let status = json!({"conditions": [{"type": SCALED_TO_ZERO, "status": condition}]});
        let hpa = json!({"metadata": {"namespace": "ns", "name": "a"}, "spec": spec, "status": status});
        let read_scale = Read::path("/apis/apps/v1/namespaces/ns/deployments/a/scale".into());
        let read_metric = Read::json("/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/lag?".into());
        let view = View::fixed()
            .with(HorizontalPodAutoscaler::from_json(&hpa).unwrap())
            .with_response(read_scale, Ok(Scale::from_json(&scale).unwrap()))
            .with_response(read_metric, Ok(json!({"items": [{"value": lag}]})));
        let autoscaler = Autoscaler::new(Tuning { autoscaler_scale_to_zero: gate, ..*DEFAULTS });
        let plan = autoscaler.plan(&Key::new("ns", "a"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let replicas = match &plan.steps[..] {
            [Step::One(write)] => Some(write.object::<Scale>().unwrap().spec.replicas),
            _ => None,
        };
        assert_eq!(replicas, expected, "{condition} {gate} {lag}");
    }
}
