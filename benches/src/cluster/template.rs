//! The pod templates of the workload: one of production size, and a small one.

use serde_json::{Value, json};

/// The ConfigMaps that a pod of production size mounts, and the keys that it reads from its Secret.
pub const CONFIG_MAPS: u32 = 4;
pub const SECRET_KEYS: u32 = 3;

/// 64 hexadecimal digits.
pub fn digest() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

/// One container with four variables.
pub fn small(number: u32, has_volumes: bool) -> Value {
    let name = format!("app-{number}");
    let variable = |index| json!({"name": format!("SETTING_{index}"), "value": format!("value-{number}-{index}")});
    let mut spec = json!({"containers": [{
        "name": "app", "image": "example.test/app:1", "ports": [{"containerPort": 8080, "name": "http"}],
        "env": (0..4).map(variable).collect::<Vec<_>>(),
        "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
        "resources": {"requests": {"cpu": format!("{}m", 100 + number % 7), "memory": "128Mi"}},
    }]});
    if has_volumes {
        spec["volumes"] = json!([{"name": "config", "configMap": {"name": name}}, {"name": "secret", "secret": {"secretName": name}}]);
        spec["containers"][0]["volumeMounts"] =
            json!([{"name": "config", "mountPath": "/config"}, {"name": "secret", "mountPath": "/secret"}]);
    }
    json!({"metadata": {"labels": {"app": name, "tier": "web"}}, "spec": spec})
}

/// An application and its proxy, with the labels, checksums, variables and probes that a Helm chart gives them.
pub fn production(number: u32, has_volumes: bool) -> Value {
    let name = format!("app-{number}");
    let (config_maps, secret_keys) = if has_volumes { (CONFIG_MAPS, SECRET_KEYS) } else { (0, 0) };
    let container = |title: &str, port_name: &str, variables: u32| {
        let prefix = title.to_uppercase();
        let port = 8000 + variables;
        let setting = |index| json!({"name": format!("{prefix}_SETTING_{index}"), "value": digest()[..24]});
        let password = |index| {
            let key = json!({"name": name, "key": format!("key-{index}")});
            json!({"name": format!("PASSWORD_{index}"), "valueFrom": {"secretKeyRef": key}})
        };
        let mount = |index| json!({"name": format!("volume-{index}"), "mountPath": format!("/etc/{title}/{index}")});
        let probe = json!({"httpGet": {"path": format!("/{title}/health"), "port": port}});
        json!({
            "name": title, "image": format!("example.test/team/{title}@sha256:{}", digest()),
            "args": (0..6).map(|index| format!("--option-{index}={name}")).collect::<Vec<_>>(),
            "env": (0..variables).map(setting).chain((0..secret_keys).map(password)).collect::<Vec<_>>(),
            "ports": [{"containerPort": port, "name": port_name}], "readinessProbe": probe, "livenessProbe": probe,
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "512Mi"}},
            "securityContext": {
                "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": (0..config_maps).map(mount).collect::<Vec<_>>(),
        })
    };
    let mut labels = json!({"app": name});
    for key in ["name", "instance", "component", "part-of", "version"] {
        labels[format!("app.kubernetes.io/{key}")] = json!(name);
    }
    let annotations: Value = (0..4).map(|index| (format!("checksum/{index}"), digest())).collect();
    let volume = |index| json!({"name": format!("volume-{index}"), "configMap": {"name": format!("{name}-{index}")}});
    json!({
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {
            "containers": [container("app", "http", 25), container("proxy", "proxy", 15)],
            "volumes": (0..config_maps).map(volume).collect::<Vec<_>>(),
        },
    })
}
