use serde_json::json;

use super::*;
use crate::framework::fixtures::{decode, pod_info};

fn pod(name: &str) -> Arc<PodInfo> {
    let container = json!({"ports": [{"hostPort": 80}], "resources": {"requests": {"cpu": "1"}}});
    let metadata = json!({"namespace": "a", "name": name, "uid": name});
    pod_info(&json!({"metadata": metadata, "spec": {"containers": [container]}}))
}

#[test]
fn pods_may_be_added_before_their_node_and_removed_after_it() {
    let mut cache = Cache::default();
    assert!(cache.set_pod(pod("x"), &"n".into()));
    assert_eq!((cache.node_index("n"), cache.node_count()), (None, 0));
    let index = cache.set_node(decode(&json!({"metadata": {"name": "n"}}))).unwrap();
    assert_eq!((cache.nodes()[index].usage.requested.cpu, cache.node_count()), (1000, 1));

    let generation = cache.generations().nodes;
    assert!(!cache.set_pod(pod("x"), &"n".into()));
    assert_eq!(cache.generations().nodes, generation);

    cache.remove_node("n");
    assert_eq!(cache.remove_pod(&pod("x").key()).unwrap().1.uid(), "x");
    assert_eq!(cache.set_node(decode(&json!({"metadata": {"name": "m"}}))), Some(index));
    assert!(cache.nodes()[index].usage.host_ports.is_empty());
}

#[test]
fn updates_without_effect_still_release_the_outdated_objects() {
    let mut cache = Cache::default();
    let node = || decode::<Node>(&json!({"metadata": {"name": "n"}}));
    let old_node = node();
    let old_pod = pod("x");
    cache.set_node(old_node.clone());
    cache.set_pod(old_pod.clone(), &"n".into());
    assert!(cache.set_node(node()).is_none() && !cache.set_pod(pod("x"), &"n".into()));
    assert_eq!((Arc::strong_count(&old_node), Arc::strong_count(&old_pod)), (1, 1));
}

#[test]
fn only_the_changed_nodes_are_reported_and_each_once() {
    let mut cache = Cache::default();
    for number in 0..10 {
        cache.set_node(decode(&json!({"metadata": {"name": number.to_string()}})));
    }
    // The second round has more changes than the log holds.
    for pods in [3, 30] {
        let generation = cache.generations().nodes;
        for number in 0..pods {
            cache.set_pod(pod(&format!("{pods}-{number}")), &["7", "2"][number % 2].into());
        }
        assert_eq!(cache.changed_since(generation), [2, 7]);
    }
    assert!(cache.changed_since(cache.generations().nodes).is_empty());
}
