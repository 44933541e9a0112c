//! The plan for a workload stays small, whatever the workload asks for.

use api_client::Key;
use api_types::{
    ApiObject, BuiltIn, Json,
    apps::{ControllerRevision, ReplicaSet, StatefulSet},
    batch::Job,
};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{job::Jobs, replica_set::ReplicaSets, stateful_set::StatefulSets};
use crate::runner::{Action, Controller, Plan, Step, View};

const STATEFUL_SETS: StatefulSets = StatefulSets { has_max_unavailable: true };

/// The plan for a workload that asks for all pods at once, each with an argument of this length.
fn plan<K: BuiltIn>(controller: impl Controller, argument_bytes: usize, claims: usize) -> Plan {
    let claims: Vec<Value> = (0..claims).map(|number| json!({"metadata": {"name": format!("v{number}")}})).collect();
    let pod = json!({"containers": [{"name": "a", "args": ["a".repeat(argument_bytes)]}]});
    let spec = json!({
        "replicas": i32::MAX, "parallelism": i32::MAX, "podManagementPolicy": "Parallel", "volumeClaimTemplates": claims,
        "selector": {"matchLabels": {"a": "a"}}, "template": {"metadata": {"labels": {"a": "a"}}, "spec": pod},
    });
    let object = K::from_json(&json!({"metadata": {"namespace": "n", "name": "a", "uid": "1"}, "spec": spec})).unwrap();
    controller.plan(&Key::new("n", "a"), &View::fixed().with(object), OffsetDateTime::UNIX_EPOCH).unwrap()
}

/// The number of created pods, and the bytes of all created objects.
fn created(steps: &[Step]) -> (usize, usize) {
    let mut pods = 0;
    let mut bytes = 0;
    for step in steps {
        let writes: Vec<_> = match step {
            Step::One(write) => vec![write],
            Step::SlowStart(writes) | Step::Parallel(writes) => writes.iter().collect(),
            Step::SlowStartChains(chains) | Step::ParallelChains(chains) => chains.iter().flatten().collect(),
            Step::Try(steps) => {
                let inner = created(steps);
                (pods, bytes) = (pods + inner.0, bytes + inner.1);
                continue;
            }
        };
        for write in writes {
            let Action::Create(object) = &write.action else { continue };
            pods += usize::from(write.resource.plural == "pods");
            bytes += object.to_json_bytes().len();
        }
    }
    (pods, bytes)
}

#[test]
fn larger_pods_come_in_smaller_bursts() {
    for (argument_bytes, expected) in [(100, 500), (100_000, 40), (1_000_000, 4)] {
        let plans = [
            plan::<ReplicaSet>(ReplicaSets::<ReplicaSet>::default(), argument_bytes, 0),
            plan::<Job>(Jobs, argument_bytes, 0),
            plan::<StatefulSet>(STATEFUL_SETS, argument_bytes, 0),
        ];
        assert_eq!(plans.map(|plan| created(&plan.steps).0), [expected; 3]);
    }
}

#[test]
fn the_claims_of_a_stateful_set_are_limited() {
    let (pods, bytes) = created(&plan::<StatefulSet>(STATEFUL_SETS, 0, 256).steps);
    assert!((1..500).contains(&pods) && bytes < 16 << 20, "{pods} pods, {bytes} bytes");
    let refused = plan::<StatefulSet>(STATEFUL_SETS, 0, 3000);
    assert_eq!(created(&refused.steps).0, 0);
    assert_eq!(
        refused.events[0].message,
        "no pods are managed: the set has 3000 volumeClaimTemplates, and the limit is 256"
    );
}

#[test]
fn pods_below_the_partition_count_with_the_size_of_their_revision() {
    let template = |bytes: usize| json!({"metadata": {"labels": {"a": "a"}}, "spec": {"containers": [{"name": "a", "args": ["a".repeat(bytes)]}]}});
    let spec = json!({
        "replicas": 500, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"a": "a"}},
        "template": template(1), "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 500}},
    });
    let metadata = json!({"namespace": "n", "name": "a", "uid": "1"});
    let set = json!({"metadata": metadata, "spec": spec, "status": {"currentRevision": "old"}});
    let set = StatefulSet::from_json(&set).unwrap();
    let owners = [set.controller_reference().to_json()];
    let metadata = json!({"namespace": "n", "name": "old", "labels": {"a": "a"}, "ownerReferences": owners});
    let old = json!({"metadata": metadata, "revision": 1, "data": {"spec": {"template": template(100_000)}}});
    let view = View::fixed().with(set).with(ControllerRevision::from_json(&old).unwrap());
    let plan = STATEFUL_SETS.plan(&Key::new("n", "a"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
    assert_eq!(created(&plan.steps).0, 40);
}
