use std::sync::Arc;

use api_client::{Resource, resource::CONFIG_MAPS};
use parking_lot::Mutex;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    served::{Served, custom, serve},
    stage::{Stage, play},
};

const CONTROLLERS: &[&str] = &["garbage-collector-controller"];

fn set_up(stage: &Stage, customs: &[&Resource]) -> Arc<Mutex<Served>> {
    stage.api.leave_dependents_to_the_collector();
    serve(&stage.api, [&CONFIG_MAPS].iter().chain(customs).map(|resource| (*resource).clone()).collect())
}

/// Creates an object and returns a blocking reference to it.
fn create(stage: &Stage, resource: &Resource, name: &str, owners: &[&Value]) -> Value {
    stage.api.create(resource, json!({"metadata": {"name": name, "ownerReferences": owners}}));
    let mut reference = resource.owner_reference(&stage.get(resource, name), false);
    reference["blockOwnerDeletion"] = true.into();
    reference
}

fn delete(stage: &Stage, resource: &Resource, name: &str, policy: &str) {
    stage.api.delete(resource, name, &json!({"propagationPolicy": policy}));
}

fn names(stage: &Stage, resource: &Resource) -> Vec<String> {
    stage.api.list(resource).iter().map(|object| object.name().to_owned()).collect()
}

#[test]
fn an_owner_in_a_version_that_is_no_longer_served_keeps_its_dependents() {
    play(CONTROLLERS, async |stage| {
        let (old, new) = (custom("a", "v1alpha1", "Thing"), custom("a", "v1", "Thing"));
        let served = set_up(stage, &[&old]);
        let thing = create(stage, &old, "thing", &[]);
        for name in ["early", "late"] {
            let second = create(stage, &CONFIG_MAPS, &format!("{name}-owner"), &[]);
            create(stage, &CONFIG_MAPS, name, &[&thing, &second]);
        }
        stage.wait(5).await;

        served.lock().resources = vec![CONFIG_MAPS, new.clone()];
        create(stage, &new, "thing", &[]);
        stage.api.change(&new, "thing", |same| same["metadata"]["uid"] = thing["uid"].clone());
        // One owner is deleted before the collector's next discovery, and one after it.
        delete(stage, &CONFIG_MAPS, "early-owner", "Background");
        stage.wait(60).await;
        delete(stage, &CONFIG_MAPS, "late-owner", "Background");
        stage.wait(60).await;
        assert_eq!(names(stage, &CONFIG_MAPS), ["early", "late"]);

        delete(stage, &new, "thing", "Background");
        delete(stage, &old, "thing", "Background");
        served.lock().resources.push(old);
        stage.wait(40).await;
        assert_eq!(names(stage, &CONFIG_MAPS), [""; 0]);
    });
}

#[test]
fn owners_are_found_in_every_served_version() {
    play(CONTROLLERS, async |stage| {
        let (preferred, older) = (custom("a", "v2", "Thing"), custom("a", "v1", "Thing"));
        set_up(stage, &[&preferred, &older]);
        let alive = create(stage, &older, "alive", &[]);
        let gone = create(stage, &older, "gone", &[]);
        create(stage, &CONFIG_MAPS, "kept", &[&alive]);
        create(stage, &CONFIG_MAPS, "collected", &[&gone]);
        delete(stage, &older, "gone", "Background");
        stage.wait(10).await;
        assert_eq!(names(stage, &CONFIG_MAPS), ["kept"]);
    });
}

#[test]
fn dependents_are_deleted_with_an_owner_whose_definition_is_deleted() {
    play(CONTROLLERS, async |stage| {
        let things = custom("a", "v1", "Thing");
        let served = set_up(stage, &[&things]);
        let owner = create(stage, &things, "thing", &[]);
        create(stage, &CONFIG_MAPS, "dependent", &[&owner]);
        stage.wait(5).await;
        delete(stage, &things, "thing", "Background");
        served.lock().resources.pop();
        stage.wait(5).await;
        assert_eq!(names(stage, &CONFIG_MAPS), [""; 0]);
    });
}

#[test]
fn a_failed_discovery_does_not_stop_the_watches() {
    play(CONTROLLERS, async |stage| {
        let things = custom("a", "v1", "Thing");
        let served = set_up(stage, &[&things]);
        let waiting = create(stage, &CONFIG_MAPS, "waiting", &[]);
        let orphaning = create(stage, &CONFIG_MAPS, "orphaning", &[]);
        create(stage, &things, "blocking", &[&waiting]);
        stage.wait(5).await;
        served.lock().failing = vec!["GET /apis/a.test/v1".into()];
        stage.wait(40).await;
        delete(stage, &things, "blocking", "Background");
        create(stage, &things, "orphan", &[&orphaning]);
        stage.wait(1).await;
        delete(stage, &CONFIG_MAPS, "orphaning", "Orphan");
        stage.wait(5).await;
        served.lock().failing.clear();
        delete(stage, &CONFIG_MAPS, "waiting", "Foreground");
        stage.wait(60).await;
        assert_eq!(names(stage, &CONFIG_MAPS), [""; 0]);
        assert!(stage.get(&things, "orphan").items("/metadata/ownerReferences").is_empty());
    });
}

#[test]
fn kinds_that_cannot_be_listed_delay_the_start_once() {
    play(CONTROLLERS, async |stage| {
        let broken: Vec<_> = (0..20).map(|number| custom("broken", "v1", &format!("K{number}"))).collect();
        let events = custom("a", "v1", "Event");
        let served = set_up(stage, &broken.iter().chain([&events]).collect::<Vec<_>>());
        served.lock().failing = vec!["GET /apis/broken.test/v1/".into()];
        let owner = create(stage, &CONFIG_MAPS, "owner", &[]);
        create(stage, &events, "not-the-built-in-kind", &[&owner]);
        delete(stage, &CONFIG_MAPS, "owner", "Background");
        stage.wait(40).await;
        assert_eq!(names(stage, &events), [""; 0]);
    });
}

#[test]
fn one_rejected_patch_does_not_keep_the_other_dependents_from_being_orphaned() {
    play(CONTROLLERS, async |stage| {
        let served = set_up(stage, &[]);
        let owner = create(stage, &CONFIG_MAPS, "owner", &[]);
        (0..10).for_each(|number| drop(create(stage, &CONFIG_MAPS, &format!("d{number}"), &[&owner])));
        served.lock().failing = vec![format!("PATCH {}", CONFIG_MAPS.path("default", "d4"))];
        stage.wait(2).await;
        delete(stage, &CONFIG_MAPS, "owner", "Orphan");
        stage.wait(5).await;
        let owned = |stage: &Stage| {
            stage.api.list(&CONFIG_MAPS).iter().filter(|map| !map.items("/metadata/ownerReferences").is_empty()).count()
        };
        assert_eq!((names(stage, &CONFIG_MAPS).len(), owned(stage)), (11, 1));
        served.lock().failing.clear();
        stage.wait(20).await;
        assert_eq!((names(stage, &CONFIG_MAPS).len(), owned(stage)), (10, 0));
    });
}

#[test]
fn dependents_are_deleted_with_an_owner_that_no_watch_ever_showed() {
    play(CONTROLLERS, async |stage| {
        let things = custom("a", "v1", "Thing");
        let served = set_up(stage, &[&things]);
        // The informer's list fails, while reads of single objects succeed.
        served.lock().failing = vec![format!("GET {}", things.path("", ""))];
        let owner = create(stage, &things, "thing", &[]);
        create(stage, &CONFIG_MAPS, "dependent", &[&owner]);
        stage.wait(40).await;
        assert_eq!(names(stage, &CONFIG_MAPS), ["dependent"]);
        delete(stage, &things, "thing", "Background");
        served.lock().failing.clear();
        stage.wait(310).await;
        assert_eq!(names(stage, &CONFIG_MAPS), [""; 0]);
    });
}
