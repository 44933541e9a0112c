//! A volume that comes to another node, in a cluster of mixed releases.

use node_agent::volumes::protocol::{Action, Existing};

use super::*;
use crate::state::{Kind, Phase, Place, Transfer};

#[tokio::test]
async fn no_release_of_a_node_uses_or_loses_a_directory_that_it_has() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    let snapshot = one.back_up("text").await.to_string();
    let recover = |volume: &mut Volume| {
        let to = Place { node: "b".into(), hostname: "b".into() };
        let kind = Kind::Recovery { revision: 0, grace_seconds: None };
        let mut transfer = Transfer::new("id".into(), kind, to, Some(snapshot.clone()));
        transfer.enter(Phase::Restoring);
        volume.begin(transfer);
    };
    one.change(recover).await;
    let task = one.poll("b", Vec::new()).await.remove(0);
    assert!(matches!(task.action, Action::Restore { existing: Existing::SetAside, .. }));

    one.report("b", &task, Outcome::Present).await;
    assert_eq!(one.state().await.transfer.unwrap().failures, 1);

    one.change(recover).await;
    let set_aside = Some(vec!["/v/former".to_owned()]);
    let report = Report {
        volume: VOLUME.into(),
        request: task.request,
        outcome: Outcome::Restored,
        set_aside,
        generation: None,
    };
    one.ask("b", Method::POST, &Route::Reports.path(), &serde_json::to_vec(&report).unwrap()).await;
    assert_eq!(one.state().await.backups.set_aside.unwrap().paths, ["/v/former"]);
}

#[test]
fn only_data_that_another_node_has_in_full_goes_to_the_trash() {
    let place = |node: &str| Place { node: node.into(), hostname: node.into() };
    let begun = |kind: Kind, to: &str, phase: Phase| {
        let mut volume = Volume { home: place("a"), ..Volume::default() };
        let mut transfer = Transfer::new("id".into(), kind, place(to), Some("snapshot".into()));
        transfer.enter(phase);
        volume.begin(transfer);
        volume
    };
    let in_place = begun(Kind::Restore, "a", Phase::Restoring).due("a", 60).unwrap().action;
    assert!(matches!(in_place, Action::Restore { existing: Existing::SetAside, .. }));

    let trashed = Action::Discard { trash_seconds: 60, is_copied: true };
    let mut moved = begun(Kind::Move { with: Vec::new() }, "b", Phase::Restored);
    moved.commit();
    assert_eq!(moved.due("a", 60).unwrap().action, trashed);

    let mut abandoned = begun(Kind::Restore, "b", Phase::Restored);
    abandoned.abandon("it was cancelled".into());
    assert_eq!(abandoned.due("b", 60).unwrap().action, trashed);

    // An older node knows only the trash, so it gets no expiry.
    let mut restored = begun(Kind::Restore, "b", Phase::Restored);
    restored.commit();
    let returned = restored.due("a", 60).unwrap().action;
    assert!(matches!(returned, Action::Discard { trash_seconds: 1_000_000_000.., is_copied: false }));
}
