//! The cost of validation and patches for large objects, and their limits.

use std::time::Duration;

use serde_json::{Value, json};

use super::Change;
use crate::{Cause, builtin, interrupt, patch, resource};

fn cpu_time(work: impl FnOnce()) -> Duration {
    let now = || {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the pointer is valid for the call.
        unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
        Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap())
    };
    let began = now();
    work();
    now() - began
}

/// Sixteen times the items may take three times as long for each. Quadratic work takes up to sixteen times.
fn assert_linear(name: &str, cost: impl Fn(usize) -> Duration) {
    let small = cost(400).min(cost(400));
    let large = cost(16 * 400);
    assert!(large < 3 * 16 * small, "{name}: {small:?} and {large:?}");
}

fn list(count: usize, item: impl Fn(String) -> Value) -> Value {
    (0..count).map(|at| item(format!("n{at}"))).collect()
}

fn map(count: usize, prefix: &str, value: &str) -> Value {
    (0..count).map(|at| (format!("{prefix}n{at}"), value)).collect()
}

fn named(count: usize) -> Value {
    list(count, |name| json!({"name": name}))
}

fn validate(plural: &str, subresource: &str, new: &Value, old: Option<&Value>) -> Vec<Cause> {
    let change = Change { resource: resource("", "v1", plural).unwrap(), subresource, new, old };
    change.warnings();
    change.validate()
}

#[test]
fn validation_takes_linear_time() {
    type Object = fn(usize) -> Value;
    fn container(fields: &Value) -> Value {
        let mut container = fields.clone();
        container["name"] = "c".into();
        json!({"spec": {"containers": [container]}})
    }
    let cases: [(&str, &str, Object); 11] = [
        ("pods", "", |count| container(&json!({"env": named(count)}))),
        ("pods", "", |count| {
            let port = |at: usize| json!({"name": format!("p{at}"), "containerPort": at + 1, "protocol": "TCP"});
            container(&json!({"ports": (0..count).map(port).collect::<Value>()}))
        }),
        ("pods", "", |count| json!({"spec": {"imagePullSecrets": named(count), "schedulingGates": named(count)}})),
        ("pods", "", |count| json!({"spec": {"tolerations": list(count, |key| json!({"key": key}))}})),
        ("pods", "", |count| {
            let constraint = |key| json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule"});
            json!({"spec": {"topologySpreadConstraints": list(count, constraint)}})
        }),
        ("pods", "", |count| {
            let items = list(count, |name| json!({"key": "k", "path": name}));
            json!({"spec": {"volumes": [{"name": "v", "configMap": {"name": "m", "items": items}}]}})
        }),
        ("pods", "", |count| {
            let mut pod = container(&json!({"resources": {"claims": named(count)}}));
            pod["spec"]["resourceClaims"] = list(count, |name| json!({"name": name, "resourceClaimName": "c"}));
            pod
        }),
        ("pods", "status", |count| {
            let ended = list(count, |name| json!({"name": name, "state": {"terminated": {}}}));
            json!({"spec": {"containers": named(count)}, "status": {"containerStatuses": ended}})
        }),
        ("services", "", |count| {
            let port =
                |at: usize| json!({"name": format!("p{at}"), "port": at + 1, "targetPort": 1, "protocol": "TCP"});
            json!({"spec": {"ports": (0..count).map(port).collect::<Value>()}})
        }),
        (
            "limitranges",
            "",
            |count| json!({"spec": {"limits": [{"type": "Container", "max": map(count, "a.b/", "1")}]}}),
        ),
        (
            "configmaps",
            "",
            |count| json!({"metadata": {"finalizers": list(count, |name| format!("a.b/{name}").into())}}),
        ),
    ];
    for (plural, subresource, object) in cases {
        let name = object(1).to_string();
        assert_linear(&name, |count| {
            let object = object(count);
            // Many errors would end validation early.
            cpu_time(|| assert!(validate(plural, subresource, &object, Some(&object)).len() < 100, "{name}"))
        });
    }
}

#[test]
fn deleting_list_items_by_a_patch_takes_linear_time() {
    assert_linear("delete", |count| {
        let mut pod = json!({"spec": {"volumes": named(count)}});
        let patch = json!({"spec": {"volumes": list(count, |name| json!({"name": name, "$patch": "delete"}))}});
        let took =
            cpu_time(|| patch::apply_strategic_patch(&mut pod, patch, &builtin("core/v1.Pod").unwrap()).unwrap());
        assert_eq!(pod["spec"]["volumes"], json!([]));
        took
    });
}

#[test]
fn the_diff_of_long_texts_ends_early() {
    let text = |odd: &str| (0..20_000).map(|at| format!("{}\n{odd}\n", at % 200)).collect::<Vec<String>>().concat();
    assert!(super::diff::difference(&text("old"), &text("new")).contains("\n+new\n"));
}

#[test]
fn validation_stops_after_many_or_long_errors() {
    let errors = |data: Value| {
        let config_map = json!({"metadata": {"namespace": "a", "name": "a"}, "data": data});
        let causes = validate("configmaps", "", &config_map, None);
        assert_eq!(
            causes.last().unwrap().message,
            "Too many: validation stopped early because there are too many errors"
        );
        causes.len()
    };
    assert_eq!(errors(map(5000, "/", "")), 1001);
    assert!(errors(map(20, &"/".repeat(100_000), "")) < 10);
}

#[test]
fn interrupted_work_fails() {
    let mut valid = json!({"metadata": {"namespace": "a", "name": "a"}, "data": map(5000, "", "")});
    assert_eq!(validate("configmaps", "", &valid, None), []);
    let causes = interrupt::when(|| true, || validate("configmaps", "", &valid, None));
    assert_eq!(causes.len(), 1);
    let operations = json!([{"op": "remove", "path": "/data"}]);
    assert_eq!(
        interrupt::when(|| true, || patch::apply_json_patch(&mut valid, &operations)).unwrap_err().status().0,
        413
    );
    patch::apply_json_patch(&mut valid, &operations).unwrap();
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "core/v1.Container has no field \"imag\"")]
fn a_misspelt_field_is_rejected_even_in_an_absent_object() {
    let shape = crate::Shape::Struct(builtin("core/v1.Pod").unwrap());
    let report = super::Report::default();
    report.typed_root(&Value::Null, Some(&shape)).at("spec").at("containers").item(0).at("imag");
}
