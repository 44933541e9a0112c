//! The page while members fail: it stays useful, and nothing that is old or missing looks healthy.

use proto::etcdserverpb::{
    AlarmRequest, AlarmType, MemberAddRequest, MemberListRequest, alarm_request::AlarmAction,
    cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{at, console, kv, put, put_all};
use crate::{
    browser::Page,
    member::{Member, Places, free_ports},
};

async fn wait_for_health(page: &mut Page, text: &str) {
    page.wait_for(&format!("document.querySelector('#health').textContent === '{text}'")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_opens_without_a_quorum() {
    let places = Places::new();
    let mut members = places.start_all(&["--console"]);
    put(&mut kv(&members[0]).await, "/kept", "1").await;
    members.truncate(1);
    let mut page = Page::open(&console(&members[0])).await;
    wait_for_health(&mut page, "No leader").await;
    page.wait_for("document.querySelectorAll('tbody tr').length === 3").await;
    page.click("Keys").await;
    page.wait_for_text("/kept").await;
    page.wait_for_text("This member has no leader.").await;
    members.push(places.start(1, &[]));
    wait_for_health(&mut page, "1 of 3 members down").await;
    page.wait_for("!document.querySelector('.notice')").await;
}

/// Forwards connections to a port. They end when the task does.
async fn forward(listener: TcpListener, port: u16) {
    let mut connections = JoinSet::new();
    loop {
        let (mut incoming, _) = listener.accept().await.unwrap();
        connections.spawn(async move {
            copy_bidirectional(&mut incoming, &mut TcpStream::connect(("127.0.0.1", port)).await?).await
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_cut_off_says_so() {
    let places = Places::with_stable_leader();
    let _majority = std::thread::scope(|scope| {
        let first = scope.spawn(|| places.start(0, &[]));
        [places.start(1, &[]), first.join().unwrap()]
    });
    // The follower still reaches the others, and learns that they have a leader.
    let [hidden] = free_ports();
    let link = tokio::spawn(forward(TcpListener::bind(("127.0.0.1", places.peers[2])).await.unwrap(), hidden));
    let follower = places.start(2, &["--console", &format!("--listen-peer-urls=http://127.0.0.1:{hidden}")]);
    let mut page = Page::open(&console(&follower)).await;
    page.evaluate(&at("watch", "")).await;
    page.wait_for_text("Watching.").await;
    link.abort();
    wait_for_health(&mut page, "This member: no leader").await;
    page.wait_for_text("it sees no changes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_member_is_not_shown_as_healthy() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut page = Page::open(&console(&member)).await;
    page.wait_for_text("Members").await;
    member.signal(libc::SIGSTOP);
    wait_for_health(&mut page, "No answer").await;
    let text = page.text().await;
    assert!(!text.contains("Healthy"), "{text}");
    member.signal(libc::SIGCONT);
    page.wait_for_text("Requests per second").await;
    page.wait_for("!document.querySelector('.notice')").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_after_a_restart_and_misses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [client, other_client, peer] = free_ports();
    let member = Member::start_on(dir.path(), client, peer, &["--console"]);
    let mut page = Page::open(&console(&member)).await;
    page.evaluate(&at("watch", "")).await;
    page.wait_for_text("Watching.").await;
    put(&mut kv(&member).await, "/before", "1").await;
    page.wait_for_text("1 event.").await;
    drop(member);
    // The page cannot reach the member on this port.
    let member = Member::start_on(dir.path(), other_client, peer, &[]);
    put_all(&mut kv(&member).await, (0..250).map(|number| format!("/meanwhile/{number}"))).await;
    drop(member);
    let _member = Member::start_on(dir.path(), client, peer, &["--console"]);
    page.wait_for_text("Watching. 251 events. The newest 200 are shown.").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_has_not_started_is_not_down() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let [peer] = free_ports();
    let learner = MemberAddRequest { peer_ur_ls: vec![format!("http://127.0.0.1:{peer}")], is_learner: true };
    ClusterClient::connect(member.endpoint()).await.unwrap().member_add(learner).await.unwrap();
    let mut page = Page::open(&console(&member)).await;
    page.wait_for_text("Not started").await;
    wait_for_health(&mut page, "Healthy").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_does_not_name_its_member_in_decimal() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut cluster = ClusterClient::connect(member.endpoint()).await.unwrap();
    let member_id = cluster.member_list(MemberListRequest::default()).await.unwrap().into_inner().members[0].id;
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Nospace.into() };
    MaintenanceClient::connect(member.endpoint()).await.unwrap().alarm(alarm).await.unwrap();
    let mut page = Page::open(&console(&member)).await;
    page.wait_for("document.querySelector('tbody')?.innerText.includes('NOSPACE')").await;
    let text = page.text().await;
    assert!(!text.contains(&member_id.to_string()), "{text}");
}
