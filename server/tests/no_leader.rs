//! The signals by which clients and alerts leave a member that has lost the majority.

use std::time::{Duration, Instant};

use proto::{
    etcdserverpb::{
        LeaseKeepAliveRequest, MemberAddRequest, PutRequest, RangeRequest, StatusRequest, WatchRequest,
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    v3electionpb::{LeaderRequest, election_client::ElectionClient},
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use tempfile::TempDir;
use tonic::{Code, Request, Status, Streaming, transport::Channel};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::member::{self, Member, free_ports};

const PATIENCE: Duration = Duration::from_secs(30);

/// Voters, and a learner as the last member.
struct Cluster {
    members: Vec<Member>,
    _dirs: Vec<TempDir>,
}

impl Cluster {
    async fn start(voters: usize) -> Cluster {
        let dirs: Vec<_> = (0..=voters).map(|_| TempDir::new().unwrap()).collect();
        let ports: Vec<[u16; 2]> = dirs.iter().map(|_| free_ports()).collect();
        let start = |i: usize, size: usize, state: &str| {
            let peers: Vec<_> = (0..size).map(|i| format!("m{i}={}", launch::local_url(ports[i][1]))).collect();
            let flags = [
                &format!("--name=m{i}"),
                &format!("--initial-cluster={}", peers.join(",")),
                &format!("--initial-cluster-state={state}"),
                "--strict-reconfig-check=false",
            ];
            Member::start_on(dirs[i].path(), ports[i][0], ports[i][1], &flags)
        };
        let mut members: Vec<_> = std::thread::scope(|scope| {
            let starting: Vec<_> = (0..voters).map(|i| scope.spawn(move || start(i, voters, "new"))).collect();
            starting.into_iter().map(|member| member.join().unwrap()).collect()
        });
        members.iter().for_each(wait_until_ready);
        let add = MemberAddRequest { peer_ur_ls: vec![launch::local_url(ports[voters][1])], is_learner: true };
        ClusterClient::new(channel(&members[0]).await).member_add(add).await.unwrap();
        members.push(start(voters, voters + 1, "existing"));
        wait_for_metric(&members[voters], "etcd_server_has_leader 1");
        Cluster { members, _dirs: dirs }
    }

    /// The leader, the followers and the learner.
    fn roles(&self) -> (&Member, Vec<&Member>, &Member) {
        let (learner, voters) = self.members.split_last().unwrap();
        let (leaders, followers): (Vec<_>, _) =
            voters.iter().partition(|member| has_metric(member, "etcd_server_is_leader 1"));
        (leaders[0], followers, learner)
    }
}

async fn channel(member: &Member) -> Channel {
    Channel::from_shared(member.endpoint()).unwrap().connect().await.unwrap()
}

fn has_metric(member: &Member, line: &str) -> bool {
    member.get("/metrics").1.lines().any(|found| found == line)
}

fn wait_for_metric(member: &Member, line: &str) {
    let began = Instant::now();
    while !has_metric(member, line) {
        assert!(began.elapsed() < PATIENCE, "never seen: {line}");
        // Metrics can only be polled.
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// A member may know a leader that a stalled disk keeps from leading. Readiness takes a read through the majority.
fn wait_until_ready(member: &Member) {
    let began = Instant::now();
    while member.get("/readyz").0 != 200 {
        assert!(began.elapsed() < PATIENCE, "never ready");
        // Readiness can only be polled.
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

#[track_caller]
fn assert_no_leader<T>(answer: Result<T, Status>) {
    let status = answer.map(drop).unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
}

/// Opens a watch stream and a keep-alive stream that require a leader. The result waits until both end for want of one.
async fn open_streams(member: &Member) -> impl Future<Output = ()> + use<> {
    async fn ends<T>(mut stream: Streaming<T>) {
        assert_no_leader(tokio::time::timeout(PATIENCE, stream.message()).await.expect("the stream stays open"));
    }
    let channel = channel(member).await;
    let requests = requiring_leader(futures::stream::pending::<WatchRequest>());
    let watch = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    let requests = requiring_leader(futures::stream::pending::<LeaseKeepAliveRequest>());
    let keep_alive = LeaseClient::new(channel).lease_keep_alive(requests).await.unwrap().into_inner();
    async {
        ends(watch).await;
        ends(keep_alive).await;
    }
}

/// What voters and learners have in common.
async fn assert_reports_no_leader(member: &Member) {
    assert!(has_metric(member, "etcd_server_has_leader 0") && has_metric(member, "etcd_server_is_leader 0"));
    let channel = channel(member).await;
    let status = MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.leader, status.errors), (0, vec!["etcdserver: no leader".to_string()]));
    let (code, body) = member.get("/health");
    assert!(code == 503 && body.contains("RAFT NO LEADER"), "{code} {body}");
    assert_eq!((member.get("/health?serializable=true").0, member.get("/livez").0), (200, 200));
    let range = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let mut kv = KvClient::new(channel);
    assert_no_leader(kv.range(requiring_leader(range.clone())).await);
    kv.range(range).await.unwrap();
}

async fn assert_refuses_calls_that_require_a_leader(member: &Member) {
    let channel = channel(member).await;
    let put = PutRequest { key: "k".into(), ..Default::default() };
    assert_no_leader(KvClient::new(channel.clone()).put(requiring_leader(put)).await);
    let requests = requiring_leader(futures::stream::pending::<WatchRequest>());
    assert_no_leader(WatchClient::new(channel.clone()).watch(requests).await);
    assert_no_leader(LockClient::new(channel.clone()).lock(requiring_leader(LockRequest::default())).await);
    assert_no_leader(ElectionClient::new(channel.clone()).observe(requiring_leader(LeaderRequest::default())).await);
    assert_no_leader(HealthClient::new(channel).check(requiring_leader(HealthCheckRequest::default())).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_and_a_learner_that_hear_no_leader_say_so_until_they_do() {
    let cluster = Cluster::start(3).await;
    let (leader, followers, learner) = cluster.roles();
    let follower = followers[0];
    let others = [leader, followers[1]];
    let streams_end = open_streams(follower).await;

    others.iter().for_each(|member| member.signal(libc::SIGSTOP));
    streams_end.await;
    assert_reports_no_leader(follower).await;
    assert_refuses_calls_that_require_a_leader(follower).await;
    assert_reports_no_leader(learner).await;
    let refused = HealthClient::new(channel(learner).await).check(HealthCheckRequest::default()).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
    assert_eq!(follower.get("/readyz").0, 503);

    others.iter().for_each(|member| member.signal(libc::SIGCONT));
    cluster.members.iter().for_each(|member| wait_for_metric(member, "etcd_server_has_leader 1"));
    wait_until_ready(follower);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_is_none_for_those_it_still_reaches() {
    let cluster = Cluster::start(4).await;
    let (leader, followers, learner) = cluster.roles();
    let streams_end = futures::future::join(open_streams(leader).await, open_streams(followers[0]).await);

    followers[1..].iter().for_each(|member| member.signal(libc::SIGSTOP));
    streams_end.await;
    for member in [leader, followers[0], learner] {
        assert_reports_no_leader(member).await;
    }
    assert_refuses_calls_that_require_a_leader(leader).await;

    followers[1..].iter().for_each(|member| member.signal(libc::SIGCONT));
    cluster.members.iter().for_each(|member| wait_for_metric(member, "etcd_server_has_leader 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_alone_does_not_name_its_old_leader() {
    let places = member::Places::new();
    let members = places.start_all(&[]);
    members.iter().for_each(|member| wait_for_metric(member, "etcd_server_has_leader 1"));
    drop(members);
    for i in 0..3 {
        assert_reports_no_leader(&places.start(i, &["--election-timeout=500"])).await;
    }
}
