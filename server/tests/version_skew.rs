//! A member that starts beside a member of another release.

use axum::{Router, routing::get};
use serde_json::json;
use tokio::{net::TcpListener, runtime::Runtime};

use crate::member::{Places, command, get_whole, refusal};

const CLUSTER_HEADER: &str = "x-etcd-cluster-id";

/// Answers on a peer port as a member of this cluster and version, until the result is dropped.
fn mock_member(port: u16, cluster: &str, version: &str) -> Runtime {
    let version = json!({"pintle": version}).to_string();
    let members = ([(CLUSTER_HEADER, cluster.to_owned())], "[]");
    let routes = Router::new().route("/version", get(version)).route("/members", get(members));
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", port))).unwrap();
    runtime.spawn(async { axum::serve(listener, routes).await });
    runtime
}

#[test]
fn a_start_is_refused_only_while_a_member_of_a_distant_release_runs() {
    let places = Places::new();
    let mut members = places.start_all(&[]);
    let (head, _) = get_whole(places.peers[0], "/members", &[]);
    let cluster = head.lines().find_map(|line| line.strip_prefix(CLUSTER_HEADER)?.strip_prefix(": ")).unwrap();
    for member in members.drain(1..) {
        assert_eq!(member.stop(), Some(0));
    }
    let starts = || assert_eq!(places.start(1, &[]).stop(), Some(0));

    for (version, verdict) in [("0.3.0", "too old"), ("99.1.0", "too new")] {
        let _distant = mock_member(places.peers[2], cluster, version);
        let (code, log) = refusal(&mut command(places.dirs[1].path(), places.clients[1], places.peers[1]));
        assert_eq!(code, 1, "{log}");
        assert!(log.contains(&format!(":{} runs {version}, which is {verdict}", places.peers[2])), "{log}");
        assert!(!log.contains("ready to serve client requests"), "{log}");
    }
    // The distant member is stopped now.
    starts();
    let _of_another_cluster = mock_member(places.peers[2], "1", "0.3.0");
    starts();
}
