//! What a node gets from the endpoint.

use node_agent::volumes::protocol::File;

use super::*;
use local_volume::state::Phase;

#[tokio::test]
async fn a_node_reaches_only_the_repository_of_its_own_task() {
    let cluster = Cluster::new().await;
    cluster.add_volume("pvc-2", "b");
    let one = cluster.start("one", 1, &[cluster.directory("backups")]);
    let task = one.task().await.unwrap();
    // The codes for a list, a read and a write.
    let codes = async |node: &str, task: &Task, kind| {
        let written = one.put(node, task, kind, b"text").await;
        let id = if kind == FileKind::Config { Id::default() } else { Id::of(b"text") };
        let listed = one.ask(node, Method::GET, &path(task, kind, None), b"").await.0;
        [listed, one.ask(node, Method::GET, &path(task, kind, Some(id)), b"").await.0, written]
    };
    let mut other_repository = task.clone();
    other_repository.repository.as_mut().unwrap().id = Id::of(b"other").to_string();
    let [other_volume, outside] = ["pvc-2", ".."].map(|volume| Task { volume: volume.into(), ..task.clone() });
    for kind in FileKind::ALL {
        let expected = match kind {
            FileKind::Key => [403; 3],
            FileKind::Config => [200, 200, 403],
            _ => [200; 3],
        };
        assert_eq!(codes("a", &task, kind).await, expected, "{kind:?}");
        for (node, task) in
            [("b", &task), ("a", &other_repository), ("a", &other_volume), ("b", &other_volume), ("a", &outside)]
        {
            assert_eq!(codes(node, task, kind).await, [403; 3], "{node} {} {kind:?}", task.volume);
        }
    }
    assert!(one.poll("b", vec![Default::default()]).await.is_empty());
    let failure = || Outcome::Failed { error: "no disk".into(), kind: Failure::Other };
    one.report("b", &task, failure()).await;
    assert_eq!(one.state().await.backups.request.as_ref(), Some(&task.request));

    let mut events = cluster.api.client().informer::<api_types::core::Event>().subscribe();
    one.report("a", &task, failure()).await;
    events.recv().await;
    assert_eq!(cluster.api.events("of-pvc-1"), ["node a: no disk"]);
    one.state().await;
    assert_eq!(codes("a", &task, FileKind::Pack).await, [403; 3]);

    let mut transfer = transfer(&one.state().await, "b", None);
    transfer.copy = Some(Id::of(b"text").to_string());
    transfer.enter(Phase::Installing);
    one.change(|volume| volume.begin(transfer.clone())).await;
    let restore = one.poll("b", Vec::new()).await.pop().unwrap();
    assert_eq!(codes("b", &restore, FileKind::Pack).await, [200, 200, 403]);
    assert_eq!(codes("a", &restore, FileKind::Pack).await, [403; 3]);

    // The target knows of the new generation before the node has it, in case the former node cannot be sealed.
    let known = crate::markers::read(&one.server.repositories.target, &one.state().await).await.unwrap();
    assert_eq!(known, [local_volume::generation::Located { generation: transfer.generation, node: "b".into() }]);
}

#[tokio::test]
async fn files_are_only_added_in_a_directory_and_in_a_bucket() {
    for is_bucket in [false, true] {
        let cluster = Cluster::new().await;
        let flags = if is_bucket { targets::bucket(&cluster).await.0 } else { vec![cluster.directory("backups")] };
        let one = cluster.start("one", 1, &flags);
        let task = one.task().await.unwrap();
        let id = Id::of(b"first");
        let pack = |id| path(&task, FileKind::Pack, Some(id));
        for _ in 0..2 {
            assert_eq!(one.put("a", &task, FileKind::Pack, b"first").await, 200);
        }
        assert_eq!(one.ask("a", Method::PUT, &pack(id), b"second").await.0, 400);
        assert_eq!(one.ask("a", Method::DELETE, &pack(id), b"").await.0, 405);
        let get = async |path: String| one.ask("a", Method::GET, &path, b"").await;
        assert_eq!(get(pack(id)).await, (200, "first".into()));
        assert_eq!(get(pack(id) + "?offset=1&length=3").await, (200, "irs".into()));
        assert_eq!(get(pack(id) + &format!("?offset={}&length=3", u64::MAX)).await.0, 400);
        assert_eq!(get(pack(Id::of(b"second"))).await.0, 404);
        let listed: Vec<File> = serde_json::from_slice(&get(path(&task, FileKind::Pack, None)).await.1).unwrap();
        assert_eq!(listed, [File { id: id.to_string(), size: 5 }]);

        let large = vec![7; 9 << 20];
        assert_eq!(one.put("a", &task, FileKind::Index, &large).await, 200);
        assert!(get(path(&task, FileKind::Index, Some(Id::of(&large)))).await.1 == large);
        assert_eq!(one.ask("a", Method::POST, &Route::Reports.path(), &large).await.0, 413);
    }
}

#[tokio::test]
async fn a_waiting_poll_ends_when_its_task_does() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("backups")]);
    let task = one.task().await.unwrap();
    let mut poll = std::pin::pin!(one.poll("a", vec![(task.volume.clone(), task.request.clone())]));
    assert!(futures::poll!(&mut poll).is_pending());
    one.report("a", &task, Outcome::Failed { error: "no disk".into(), kind: Failure::Other }).await;
    assert!(poll.await.is_empty());
}

#[tokio::test]
async fn a_node_without_a_task_learns_whether_its_download_is_still_needed() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("backups")]);
    let restoring = async |node: &str| {
        let poll = serde_json::to_vec(&Poll { known: vec![Default::default()], generations: true }).unwrap();
        let (_, response) = one.ask(node, Method::POST, &Route::Tasks.path(), &poll).await;
        serde_json::from_slice::<Tasks>(&response).unwrap().restoring
    };
    let mut transfer = transfer(&one.state().await, "b", Some("snapshot"));
    transfer.enter(Phase::Stopping { pods: Some(Vec::new()) });
    one.change(|volume| volume.begin(transfer.clone())).await;
    assert_eq!(restoring("b").await, [VOLUME]);
    assert!(restoring("a").await.is_empty());
    one.change(|volume| volume.abandon("it was cancelled".into())).await;
    assert!(restoring("b").await.is_empty());
}
