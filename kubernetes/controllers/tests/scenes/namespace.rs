use api_client::resource::{CONFIG_MAPS, NAMESPACES, PODS, RESOURCE_QUOTAS};
use schema::ObjectExt;
use serde_json::json;

use crate::{
    served::{custom, serve},
    stage::{Stage, play},
};

const CONTROLLERS: &[&str] = &["namespace-controller"];

fn create_namespace(stage: &Stage) {
    stage.api.create(&NAMESPACES, json!({"metadata": {"name": "default"}, "spec": {"finalizers": ["kubernetes"]}}));
}

#[test]
fn a_namespace_is_deleted_with_more_than_a_thousand_kinds() {
    play(CONTROLLERS, async |stage| {
        let mut kinds: Vec<_> = (0..1010).map(|at| custom(&format!("g{}", at % 10), "v1", &format!("K{at}"))).collect();
        // This custom resource has the plural of a built-in one.
        let pods = custom("a", "v1", "Pod");
        kinds.extend([PODS, pods.clone()]);
        serve(&stage.api, kinds);
        create_namespace(stage);
        stage.api.create(&pods, json!({"metadata": {"name": "custom"}}));
        stage.api.delete(&NAMESPACES, "default", &json!({}));
        stage.wait(5).await;
        assert!(stage.api.list(&NAMESPACES).is_empty() && stage.api.list(&pods).is_empty());
    });
}

#[test]
fn stuck_objects_do_not_hide_or_block_the_others() {
    play(CONTROLLERS, async |stage| {
        let served = serve(&stage.api, vec![PODS, CONFIG_MAPS]);
        served.lock().failing = vec![format!("DELETE {}", CONFIG_MAPS.path("default", "m5"))];
        create_namespace(stage);
        // The first page holds only objects with finalizers.
        for at in 0..10 {
            let finalizers = if at < 4 { json!(["example.com/hold"]) } else { json!([]) };
            stage.api.create(&CONFIG_MAPS, json!({"metadata": {"name": format!("m{at}"), "finalizers": finalizers}}));
        }
        stage.api.delete(&NAMESPACES, "default", &json!({}));
        stage.wait(10).await;
        assert_eq!(stage.api.list(&CONFIG_MAPS).len(), 5);
        assert!(stage.get(&NAMESPACES, "default").is_condition_true("NamespaceDeletionContentFailure"));

        stage.wait(1200).await;
        served.lock().failing.clear();
        for at in 0..4 {
            stage.api.change(&CONFIG_MAPS, &format!("m{at}"), |map| map["metadata"]["finalizers"] = json!([]));
        }
        stage.wait(65).await;
        assert!(stage.api.list(&NAMESPACES).is_empty());
    });
}

#[test]
fn a_lagging_cache_does_not_empty_a_new_namespace_of_the_same_name() {
    play(CONTROLLERS, async |stage| {
        serve(&stage.api, vec![PODS, CONFIG_MAPS]);
        create_namespace(stage);
        stage.api.create(&CONFIG_MAPS, json!({"metadata": {"name": "stuck", "finalizers": ["example.com/hold"]}}));
        stage.api.delete(&NAMESPACES, "default", &json!({}));
        stage.wait(10).await;
        stage.api.set_lagging(&NAMESPACES, true);
        stage.api.change(&NAMESPACES, "default", |namespace| namespace["spec"]["finalizers"] = json!([]));
        create_namespace(stage);
        stage.api.create(&CONFIG_MAPS, json!({"metadata": {"name": "new"}}));
        stage.wait(60).await;
        assert!(stage.api.get(&CONFIG_MAPS, "new").is_some());
        assert_eq!(stage.get(&NAMESPACES, "default")["spec"]["finalizers"], json!(["kubernetes"]));
    });
}

#[test]
fn a_quota_counts_all_pages_and_keeps_what_it_cannot_count() {
    play(&["resourcequota-controller"], async |stage| {
        let things = custom("a", "v1", "Thing");
        let served = serve(&stage.api, vec![CONFIG_MAPS, things.clone()]);
        (0..8).for_each(|at| stage.api.create(&things, json!({"metadata": {"name": format!("t{at}")}})));
        let hard = json!({"count/things.a.test": "10", "configmaps": "10"});
        stage.api.create(&RESOURCE_QUOTAS, json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}));
        stage.wait(5).await;
        for (failing, maps) in [("GET /apis/a.test/v1/", "1"), ("GET /apis/a.test/v1", "2")] {
            served.lock().failing = vec![failing.into()];
            stage.api.create(&CONFIG_MAPS, json!({"metadata": {"name": maps}}));
            stage.wait(40).await;
            let used = json!({"count/things.a.test": "8", "configmaps": maps});
            assert_eq!(stage.get(&RESOURCE_QUOTAS, "q")["status"]["used"], used);
        }
    });
}
