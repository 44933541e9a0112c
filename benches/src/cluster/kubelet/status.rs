//! The bodies of a simulated node's requests, with the fields and about the size of a kubelet's.

use std::net::Ipv4Addr;

use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::cluster::{template::digest, workload::MAX_PODS_PER_NODE};

pub fn now() -> String {
    let now = OffsetDateTime::now_utc().replace_nanosecond(0).expect("zero is in range");
    now.format(&Rfc3339).expect("the year has four digits")
}

fn node_conditions(is_first: bool) -> Vec<Value> {
    let now = now();
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
        ("Ready", "True", "KubeletReady"),
    ];
    let condition = |(kind, status, reason)| {
        let mut condition = json!({"type": kind, "status": status, "reason": reason, "lastHeartbeatTime": now});
        if is_first {
            condition["lastTransitionTime"] = json!(now);
            condition["message"] = json!("reported by a simulated kubelet");
        }
        condition
    };
    conditions.map(condition).into()
}

pub fn node(name: &str, number: u32, address: Ipv4Addr) -> Value {
    let pods = MAX_PODS_PER_NODE.to_string();
    let capacity = json!({"cpu": "32", "memory": "128Gi", "ephemeral-storage": "500Gi", "pods": pods});
    let image = |index: u32| {
        let name = format!("example.test/image-{index}");
        json!({"names": [format!("{name}@sha256:{index:064x}"), format!("{name}:1")], "sizeBytes": 50_000_000 + index})
    };
    let id = digest();
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {
            "name": name,
            "labels": {
                "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
                "beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64",
                "topology.kubernetes.io/zone": format!("zone-{}", number % 3),
            },
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        },
        "status": {
            "capacity": capacity, "allocatable": capacity, "conditions": node_conditions(true),
            "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
            "images": (0..10).map(image).collect::<Vec<_>>(),
            "nodeInfo": {
                "machineID": id[..32], "systemUUID": id[32..], "bootID": id[16..48], "kernelVersion": "6.12.0",
                "osImage": "Debian GNU/Linux 13", "containerRuntimeVersion": "containerd://2.1.0",
                "kubeletVersion": "v1.37.3", "operatingSystem": "linux", "architecture": "amd64",
            },
        },
    })
}

pub fn node_heartbeat() -> Value {
    json!({"status": {"conditions": node_conditions(false)}})
}

pub fn token_request(pod: &str, uid: &str) -> String {
    let pod = format!(r#"{{"apiVersion":"v1","kind":"Pod","name":"{pod}","uid":"{uid}"}}"#);
    let spec = format!(r#"{{"expirationSeconds":3607,"boundObjectRef":{pod}}}"#);
    format!(r#"{{"apiVersion":"authentication.k8s.io/v1","kind":"TokenRequest","spec":{spec}}}"#)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Pending,
    Running,
    Succeeded,
}

/// The patch that takes a pod's status to `phase`. It is written as text, because the load shares the cores.
pub fn pod(uid: &str, containers: &[(String, String)], phase: Phase, host: Ipv4Addr, address: Ipv4Addr) -> String {
    let now = now();
    let is_running = phase == Phase::Running;
    let condition = |kind: &str, is_true: bool| {
        let (status, reason) = if is_true { ("True", "null") } else { ("False", r#""ContainersNotReady""#) };
        format!(r#"{{"type":"{kind}","status":"{status}","reason":{reason},"lastTransitionTime":"{now}"}}"#)
    };
    let mut conditions =
        ["PodReadyToStartContainers", "Ready", "ContainersReady"].map(|c| condition(c, is_running)).join(",");
    let (state, rest) = match phase {
        Phase::Pending => {
            conditions = format!("{conditions},{}", condition("Initialized", true));
            let rest = format!(r#","startTime":"{now}","hostIP":"{host}","hostIPs":[{{"ip":"{host}"}}]"#);
            (r#""waiting":{"reason":"ContainerCreating"}"#.to_owned(), rest)
        }
        Phase::Running => {
            let rest = format!(r#","podIP":"{address}","podIPs":[{{"ip":"{address}"}}]"#);
            (format!(r#""running":{{"startedAt":"{now}"}}"#), rest)
        }
        Phase::Succeeded => {
            let times = format!(r#""startedAt":"{now}","finishedAt":"{now}""#);
            (format!(r#""terminated":{{"exitCode":0,"reason":"Completed",{times}}}"#), String::new())
        }
    };
    let container = |(name, image): &(String, String)| {
        let ids = match phase {
            Phase::Pending => r#""imageID":"""#.to_owned(),
            _ => format!(
                r#""containerID":"containerd://{}","imageID":"example.test/{name}@sha256:{:064x}""#,
                digest(),
                1
            ),
        };
        format!(
            r#"{{"name":"{name}","image":"{image}",{ids},"ready":{is_running},"started":{is_running},"restartCount":0,"lastState":{{}},"state":{{{state}}}}}"#
        )
    };
    let containers = containers.iter().map(container).collect::<Vec<_>>().join(",");
    format!(
        r#"{{"metadata":{{"uid":"{uid}"}},"status":{{"phase":"{phase:?}","conditions":[{conditions}],"containerStatuses":[{containers}]{rest}}}}}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_ready_only_while_it_runs() {
        for (phase, name, state, ready) in [
            (Phase::Pending, "Pending", "waiting", "False"),
            (Phase::Running, "Running", "running", "True"),
            (Phase::Succeeded, "Succeeded", "terminated", "False"),
        ] {
            let containers = ["app", "proxy"].map(|name| (name.to_owned(), "image".to_owned()));
            let patch = pod("uid", &containers, phase, Ipv4Addr::LOCALHOST, Ipv4Addr::new(10, 0, 0, 1));
            let status = &serde_json::from_str::<Value>(&patch).expect(&patch)["status"];
            assert_eq!(status["phase"], name);
            assert!(status["containerStatuses"][1]["state"][state].is_object(), "{patch}");
            assert_eq!([&status["conditions"][1]["type"], &status["conditions"][1]["status"]], ["Ready", ready]);
        }
    }
}
