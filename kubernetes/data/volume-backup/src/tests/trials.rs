//! A trial beside its original.

use cluster_config::options::DataOptions;
use target::source::SourceOptions;

use super::*;
use crate::{copies::Copies, expiry};
use local_volume::state::Phase;

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_restores_from_the_originals_files_and_changes_none() {
    let cluster = Cluster::new().await;
    let directory = cluster.directory("backups");
    let original = cluster.start("original", 1, std::slice::from_ref(&directory));
    let snapshot = original.back_up("original").await;
    let target = original.server.repositories.target.clone();
    drop(original);
    let files = async || {
        let listed = target.list_below("").await.unwrap().into_iter();
        listed.map(|file| (file.name, file.bytes, file.modified)).collect::<std::collections::BTreeSet<_>>()
    };
    let before = files().await;

    let lineage = Lineage { trials: vec!["1".into()], ..Lineage::default() };
    let flags = [directory, cluster.passphrase("another")];
    let trial = cluster.start_as(&lineage, "trial", 2, &flags);
    let restore = |volume: &mut Volume| {
        let mut transfer = transfer(volume, "a", Some(&snapshot.to_string()));
        transfer.enter(Phase::Installing);
        volume.begin(transfer);
    };
    trial.change(restore).await;
    let task = loop {
        if let Some(task) = trial.poll("a", Vec::new()).await.pop() {
            break task;
        }
    };
    let file = path(&task, FileKind::Snapshot, Some(snapshot));
    assert_eq!(trial.ask("a", Method::GET, &file, b"").await.0, 200);
    let generation = trial.state().await.transfer.unwrap().generation;
    trial.report("a", &task, Outcome::Installed { generation }).await;

    trial.back_up("trial").await;
    assert_ne!(trial.state().await.backups.repository, task.repository.map(|repository| repository.id));
    assert!(cluster.path("backups/volumes-trial-1").join(VOLUME).join("config").exists());
    let id = trial.server.cluster().await.unwrap();
    assert!(trial.server.repositories.follow_password(id).await.unwrap().is_empty());
    assert!(expiry::run(&trial.server, 1).await.unwrap().is_empty());
    assert_eq!(files().await, before);

    // A repository of the original that cannot be opened hides none of the trial's copies.
    target.replace(target::directory::PASSWORD, "wrong\n".into()).await.unwrap();
    let source = SourceOptions {
        data: DataOptions { data_dir: cluster.path("trial") },
        from: Vec::new(),
        from_server: None,
        storage: options(&flags).storage,
    };
    let copies = Copies::of_lineage(&source, &lineage).unwrap().of(VOLUME).await.unwrap();
    assert_eq!(copies.len(), 1);
    assert!(copies[0].place.contains("volumes-trial-1"));
}
