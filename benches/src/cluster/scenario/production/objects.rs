//! The objects of the production load, and the changes to them.

use std::net::Ipv4Addr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rand::RngCore as _;
use serde_json::{Value, json};

use crate::{
    cluster::{
        template::{self, digest},
        workload::{self, Creation},
    },
    seed,
};

pub const REPLICAS: u32 = 10;
pub const PODS_PER_NODE: u32 = 250;
pub const SECRETS: &str = "/api/v1/namespaces/default/secrets";
pub const APPLICATIONS: &str = "/apis/example.test/v1/namespaces/default/applications";
const RELEASE_BYTES: usize = 100_000;
const APPLICATION_RESOURCES: u32 = 150;

/// A Node that is ready without a kubelet.
pub fn node(number: u32) -> Creation {
    let room = json!({"cpu": "64", "memory": "256Gi", "pods": PODS_PER_NODE.to_string()});
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("node-{number}")},
        "status": {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]},
    });
    ("/api/v1/nodes".into(), node)
}

/// The path and the body of a Deployment's server-side apply. Each call makes another template.
pub fn deployment(number: u32) -> (String, String) {
    let name = format!("app-{number}");
    let (path, object) = workload::deployment("default", &name, REPLICAS, "app", template::production(number, true));
    (format!("{path}/{name}?fieldManager=gitops&force=true"), object.to_string())
}

/// Its pod has the labels of the Deployment with this number.
pub fn job(number: u32) -> Creation {
    let mut template = template::production(number, true);
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": format!("job-{number}")},
        "spec": {"template": template},
    });
    ("/apis/batch/v1/namespaces/default/jobs".into(), job)
}

/// The patch that makes a pod ready, with an address that follows from `number`.
pub fn running(number: u32) -> Value {
    const SINCE: &str = "2026-01-01T00:00:00Z";
    let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 244, 0, 1).to_bits() + number);
    let condition = |kind| json!({"type": kind, "status": "True", "lastTransitionTime": SINCE});
    let container = |name| {
        json!({
            "name": name, "image": name, "imageID": name, "containerID": format!("containerd://{}", digest()),
            "ready": true, "started": true, "restartCount": 0, "state": {"running": {"startedAt": SINCE}},
        })
    };
    let conditions = ["Initialized", "ContainersReady", "Ready"].map(condition);
    let containers = ["app", "proxy"].map(container);
    json!({"status": {
        "phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
        "conditions": conditions, "containerStatuses": containers,
    }})
}

/// A Secret like Helm's record of a release. That is compressed, so the data is random.
pub fn release(number: u32, app: u32) -> Creation {
    let mut data = vec![0_u8; RELEASE_BYTES];
    seed::random(number.into()).fill_bytes(&mut data);
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": format!("release-{number}"), "labels": {"owner": "helm", "name": format!("app-{app}")}},
        "data": {"release": BASE64_STANDARD.encode(data)},
    });
    (SECRETS.into(), secret)
}

pub fn application_definition() -> Creation {
    let text = json!({"type": "string"});
    let object = |properties: Value| json!({"type": "object", "properties": properties});
    let health = object(json!({"status": text, "message": text}));
    let resource = object(json!({"kind": text, "name": text, "status": text, "health": health}));
    let status = object(json!({"reconciledAt": text, "resources": {"type": "array", "items": resource}}));
    let schema = object(json!({"spec": object(json!({"path": text})), "status": status}));
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "applications.example.test"},
        "spec": {
            "group": "example.test", "scope": "Namespaced", "names": {"plural": "applications", "kind": "Application"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    });
    ("/apis/apiextensions.k8s.io/v1/customresourcedefinitions".into(), definition)
}

/// A custom resource like that of a GitOps controller, whose status lists all that it has deployed.
pub fn application(number: u32) -> Creation {
    let resource = |index| {
        let health = json!({"status": "Healthy", "message": digest()[..40]});
        json!({"kind": "Deployment", "name": format!("part-{number}-{index}"), "status": "Synced", "health": health})
    };
    let application = json!({
        "apiVersion": "example.test/v1", "kind": "Application", "metadata": {"name": format!("app-{number}")},
        "spec": {"path": "."}, "status": {"resources": (0..APPLICATION_RESOURCES).map(resource).collect::<Vec<_>>()},
    });
    (APPLICATIONS.into(), application)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_the_sizes_that_the_report_names() {
        let secret = release(0, 0).1;
        assert_eq!(BASE64_STANDARD.decode(secret["data"]["release"].as_str().unwrap()).unwrap().len(), 100_000);
        assert_eq!((application(100).1.to_string().len() + 500) / 1000, 22);
        assert!((5000..6000).contains(&job(0).1.to_string().len()));
    }
}
