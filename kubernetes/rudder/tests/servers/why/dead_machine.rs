//! Each object that suffers from a node that does not report names it, and the printed way out works.

use api_client::{
    Client, DeleteOptions, Patch, Selection,
    resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PODS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Machine, until};

use super::{expect, objects};

const NAMESPACE: &str = "site";

/// The object, and the parts that the output must have.
const VICTIMS: &[(&str, &[&str])] = &[
    ("node/gone", &["NodeNotReady: Node gone", "site/files has no backup, and can start empty"]),
    ("pv/pvc-files", &["NodeNotReady: PersistentVolume pvc-files > Node gone", "VolumeStranded:"]),
    ("pvc/files", &["NodeNotReady: PersistentVolumeClaim files > Node gone", "intact if that machine returns"]),
    ("deploy/files", &["NodeNotReady: Deployment files >", "> PersistentVolumeClaim files > Node gone"]),
    ("sts/db", &["NodeNotReady: StatefulSet db > Pod db-0 > Node gone", "until the kubelet confirms"]),
    ("svc/db", &["NodeNotReady: Service db > Pod db-0 > Node gone"]),
    ("ing/db", &["NodeNotReady: Ingress db > Service db > Pod db-0 > Node gone"]),
    ("httproute/db", &["NodeNotReady: HTTPRoute db > Service db > Pod db-0 > Node gone"]),
    ("pdb/db", &["NodeNotReady: PodDisruptionBudget db > Pod db-0 > Node gone", "BudgetBlocks:"]),
    ("job/batch", &["0 pods active", "NodeNotReady: Job batch > Pod batch-"]),
    ("pvc/held", &["NodeNotReady: PersistentVolumeClaim held > Pod holder > Node gone"]),
    ("pod/homesick", &["NodeNotReady: Pod homesick > Node gone", "NoOtherNode:", "m1: it lacks the label"]),
];

pub async fn each_victim_names_it(server: &Machine, client: &Client) {
    objects::create(client, include_str!("dead-machine.yaml")).await;
    let why = async |object: &str, code: i32, parts: &[&str]| {
        expect(server, &format!("rudder why -n {NAMESPACE} {object}"), code, parts).await
    };
    let gracefully = DeleteOptions::default();
    for app in ["db", "batch"] {
        client.delete(&PODS, NAMESPACE, pod_of(client, app).await.name(), &gracefully).await.unwrap();
    }
    client.delete(&PERSISTENT_VOLUME_CLAIMS, NAMESPACE, "held", &gracefully).await.unwrap();
    why("deploy/healed", 0, &["no problem found"]).await;
    add_a_surplus_pod(client).await;

    for (object, parts) in VICTIMS {
        why(object, 1, parts).await;
    }
    why("deploy/healed", 0, &["no problem found", "Hint, NodeNotReady:", "Pod surplus > Node gone"]).await;

    let survey: Object = serde_json::from_str(&why("-o json", 1, &["has 1 problem."]).await).unwrap();
    let cause = &survey["causes"][0];
    assert_eq!(cause.text("/object/name"), "gone", "{survey}");
    assert!(cause["details"].to_string().contains("rudder volume choose -n site files"), "{survey}");
    let affected = Vec::from_iter(cause.items("/affected").iter().map(|it| it.text("/name")));
    for name in ["files", "db", "batch", "held", "homesick"] {
        assert!(affected.contains(&name), "{name}: {survey}");
    }
    assert!(!affected.contains(&"healed"), "{survey}");

    let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
    client.patch(&NODES, "", "gone", &Patch::Merge(json!({"spec": {"taints": taints}}))).await.unwrap();
    until("the taint releases the claim", async || {
        client.get(&PERSISTENT_VOLUME_CLAIMS, NAMESPACE, "held").await.is_err_and(|error| error.is_not_found())
    })
    .await;

    client.delete(&NODES, "", "gone", &gracefully).await.unwrap();
    let printed = why("deploy/files", 1, &["VolumeStranded:", "That Node is deleted"]).await;
    let command = printed.split('`').find(|part| part.starts_with("rudder volume choose")).unwrap();
    server.must(&format!("{} --yes", command.replace("NODE", "m1")));
    why("deploy/files", 0, &["no problem found (1 of 1 pod ready)"]).await;
}

async fn pod_of(client: &Client, app: &str) -> Object {
    let selection = Selection::all().namespace(NAMESPACE).labels(format!("app={app}"));
    let list = async || client.list(&PODS, &selection).await.unwrap().items;
    until(&format!("{app} has a pod"), async || !list().await.is_empty()).await;
    list().await.remove(0)
}

/// The ReplicaSet of `healed` deletes this pod, which then stays Terminating like one that it has replaced.
async fn add_a_surplus_pod(client: &Client) {
    let ready = pod_of(client, "healed").await;
    let metadata = json!({
        "namespace": NAMESPACE, "name": "surplus",
        "labels": ready["metadata"]["labels"], "ownerReferences": ready["metadata"]["ownerReferences"],
    });
    let containers = json!([{"name": "main", "image": ready.text("/spec/containers/0/image")}]);
    let pod = json!({"metadata": metadata, "spec": {"nodeName": "gone", "containers": containers}});
    client.create(&PODS, &pod).await.unwrap();
}
