//! A cluster's promises to those who use it.

mod harness;

use std::{
    fs,
    path::Path,
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use harness::{
    Cluster, ELECTION, Tcp,
    holding_disk::{HoldingDisk, Syncs},
    put, put_on, try_start_member, try_start_member_on, value,
};
use launch::wait::soon;
use prost::Message;
use proto::{
    MemberId,
    command::{Command, MemberAttributes, command::Op, outcome},
};
use raft::RaftError;
use tempfile::TempDir;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn one_member_leads_at_once_and_keeps_what_it_acknowledged() {
    let mut cluster = Cluster::start_in_memory(1).await;
    put_on(cluster.node(0), "a", "1").await;
    cluster.node(0).read_index().await.unwrap();
    assert_eq!(value(cluster.store(0), "a").unwrap(), "1");
    cluster.crash(0).await;
    cluster.start_node(0).await;
    let began = cluster.running[0].as_ref().unwrap().began;
    cluster.node(0).read_index().await.unwrap();
    assert!(began.elapsed() < 4 * ELECTION);
    assert_eq!(value(cluster.store(0), "a").unwrap(), "1");
    cluster.node(0).shutdown().await.unwrap();
    assert!(matches!(cluster.node(0).propose(put("b", "2")).await, Err(RaftError::Fatal(_) | RaftError::Stopped)));
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_forward_and_see_what_they_wrote() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for i in 0..3 {
        let key = format!("from {i}");
        put_on(cluster.node(i), &key, "x").await;
        assert_eq!(value(cluster.store(i), &key).unwrap(), "x");
    }
    for i in 0..3 {
        cluster.node(i).read_index().await.unwrap();
        assert!((0..3).all(|from| value(cluster.store(i), &format!("from {from}")).is_some()));
        let answer = cluster.node(i).ask_leader("who".into()).await.unwrap();
        assert_eq!(answer[3..], (leader as u64 + 1).to_be_bytes());
        assert_eq!(cluster.node(i).members().len(), 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_possible_again_after_the_leaders_death() {
    let mut cluster = Cluster::start_in_memory(3).await;
    let leader = cluster.leader().await;
    put_on(cluster.node(leader), "before", "1").await;
    cluster.crash(leader).await;
    let survivor = (0..3).find(|i| *i != leader).unwrap();
    let (began, mut failures) = (Instant::now(), 0);
    while let Err(error) = cluster.node(survivor).propose(put("after", "2")).await {
        assert!(matches!(error, RaftError::LeaderChanged), "{error}");
        failures += 1;
    }
    assert!(failures <= 1, "what was on its way may be lost, and what comes later waits: {failures}");
    assert!(began.elapsed() < 4 * ELECTION, "{:?}", began.elapsed());
    assert_eq!(value(cluster.store(survivor), "before").unwrap(), "1");
    cluster.start_node(leader).await;
    cluster.node(leader).read_index().await.unwrap();
    assert_eq!(value(cluster.store(leader), "after").unwrap(), "2");
    let hashes: Vec<u32> = (0..3).map(|i| cluster.store(i).hash_kv(2).unwrap().hash).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}

/// Operators compare this index to choose the member from which they rebuild a cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_without_a_majority_reports_its_committed_index() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    // The log notes an entry as committed together with a later one.
    for _ in 0..5 {
        put_on(cluster.node(leader), "a", "1").await;
    }
    for i in 0..3 {
        cluster.crash(i).await;
    }
    cluster.start_node(leader).await;
    soon(async || cluster.node(leader).status().applied_index > 0).await;
    let status = cluster.node(leader).status();
    assert!(status.committed_index >= status.applied_index, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_whose_disks_are_slow_elect_a_leader() {
    let mut cluster = Cluster::start_in_memory(0).await;
    let disk = HoldingDisk::new();
    for _ in 0..3 {
        cluster.new_place().await;
    }
    for i in 0..3 {
        let (addresses, dir) = (cluster.addresses.clone(), cluster.dirs[i].path().to_path_buf());
        let running = try_start_member_on(Arc::new(disk.clone()), &dir, i, &addresses, 3).await.unwrap();
        cluster.running[i] = Some(running);
    }
    let leader = cluster.leader().await;
    put_on(cluster.node(leader), "before", "1").await;

    disk.0.send_replace(Syncs::Slow(ELECTION * 45 / 100));
    cluster.crash(leader).await;
    let began = Instant::now();
    cluster.leader().await;
    assert!(began.elapsed() < 20 * ELECTION, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_refused_for_want_of_a_leader_is_never_applied() {
    let mut cluster = Cluster::start_in_memory(3).await;
    let leader = cluster.leader().await;
    cluster.crash((leader + 1) % 3).await;
    cluster.crash((leader + 2) % 3).await;
    let error = cluster.node(leader).propose(put("stranded", "1")).await.unwrap_err();
    // If the former leader has appended the write, only it can win the election, and it commits the write.
    cluster.start_node((leader + 1) % 3).await;
    let caught_up = async { while cluster.node(leader).read_index().await.is_err() {} };
    timeout(120 * ELECTION, caught_up).await.unwrap();
    if matches!(error, RaftError::NoLeader) {
        assert_eq!(value(cluster.store(leader), "stranded"), None);
    }
}

/// Three members, each on a disk of its own. Who leads.
async fn three_on_own_disks() -> (Cluster, [HoldingDisk; 3], usize) {
    let mut cluster = Cluster::start_in_memory(0).await;
    let disks = [(); 3].map(|()| HoldingDisk::new());
    for _ in &disks {
        cluster.new_place().await;
    }
    for (i, disk) in disks.iter().enumerate() {
        let running = try_start_member_on(Arc::new(disk.clone()), cluster.dirs[i].path(), i, &cluster.addresses, 3);
        cluster.running[i] = Some(running.await.unwrap());
    }
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    put_on(cluster.node(leader), "before", "1").await;
    (cluster, disks, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_replaced_and_says_so() {
    let (cluster, disks, leader) = three_on_own_disks().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    disks[leader].0.send_replace(Syncs::Held);
    let follower = cluster.node(others[0]).clone();
    let held = tokio::spawn(async move { follower.propose(put("held", "1")).await });
    timeout(60 * ELECTION, cluster.leader_among(&others)).await.expect("the leader whose disk hangs still leads");
    for i in others {
        put_on(cluster.node(i), "after", "2").await;
    }
    assert!(
        matches!(held.await.unwrap(), Err(RaftError::LeaderChanged)),
        "a forwarded write must not wait for the disk"
    );
    soon(async || cluster.node(leader).is_disk_hung()).await;
    assert!(!cluster.node(leader).status().is_leader && others.iter().all(|i| !cluster.node(*i).is_disk_hung()));

    disks[leader].0.send_replace(Syncs::Done);
    soon(async || !cluster.node(leader).is_disk_hung()).await;
    cluster.node(leader).read_index().await.unwrap();
    assert_eq!(value(cluster.store(leader), "after").unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_that_are_slow_on_all_members_cause_no_election() {
    let (cluster, disks, leader) = three_on_own_disks().await;
    let term = cluster.node(leader).status().term;
    // The leader's is the slowest, so that it is behind the others nearly all the time.
    for (i, disk) in disks.iter().enumerate() {
        disk.0.send_replace(Syncs::Slow(if i == leader { ELECTION / 2 } else { ELECTION / 10 }));
    }
    for _ in 0..12 {
        put_on(cluster.node(leader), "a", "1").await;
    }
    for i in 0..3 {
        assert_eq!((cluster.node(i).status().term, cluster.node(i).is_disk_hung()), (term, false));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_confirm_their_leader_while_they_sync_and_know_when_they_are_behind() {
    let (cluster, disks, leader) = three_on_own_disks().await;
    let (node, [first, second]) = (cluster.node(leader), [(leader + 1) % 3, (leader + 2) % 3]);
    let term = node.status().term;
    for i in [first, second] {
        cluster.node(i).read_index().await.unwrap();
        disks[i].0.send_replace(Syncs::Held);
    }
    timeout(3 * ELECTION, node.propose(put("held", "1"))).await.unwrap_err();
    node.read_index().await.unwrap();
    assert_eq!((node.status().term, cluster.node(first).is_disk_behind()), (term, false));

    disks[second].0.send_replace(Syncs::Done);
    soon(async || cluster.node(first).is_disk_behind()).await;
    disks[first].0.send_replace(Syncs::Done);
    soon(async || !cluster.node(first).is_disk_behind()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_stays_if_the_others_are_no_majority() {
    let (mut cluster, disks, leader) = three_on_own_disks().await;
    cluster.crash((leader + 1) % 3).await;
    let node = cluster.node(leader);
    let term = node.status().term;
    disks[leader].0.send_replace(Syncs::Held);
    timeout(5 * ELECTION, node.propose(put("held", "1"))).await.unwrap_err();
    disks[leader].0.send_replace(Syncs::Done);
    put_on(node, "after", "2").await;
    assert_eq!(node.status().term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over() {
    let cluster = Cluster::start_in_memory(3).await;
    let leader = cluster.leader().await;
    put_on(cluster.node(leader), "a", "1").await;
    cluster.node(leader).transfer_leadership(None).await.unwrap();
    assert!(!cluster.node(leader).status().is_leader);
    // The member that took no part may hear of it later.
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    timeout(60 * ELECTION, cluster.leader_among(&others)).await.expect("no other member leads");
    put_on(cluster.node(leader), "a", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_handed_to_the_dead_and_the_leader_leads_on() {
    let mut cluster = Cluster::start_in_memory(3).await;
    let leader = cluster.leader().await;
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // The put below has no time to wait until the leader first reaches this member.
    cluster.node(other).read_index().await.unwrap();
    cluster.crash(dead).await;
    let node = cluster.node(leader);
    let term = node.status().term;
    let refused = node.transfer_leadership(Some(MemberId(dead as u64 + 1)));
    let (refused, put) = tokio::join!(refused, timeout(ELECTION, put_on(node, "a", "1")));
    put.unwrap();
    assert!(matches!(refused, Err(RaftError::Timeout)), "{refused:?}");
    assert_eq!((node.status().is_leader, node.status().term), (true, term));
    // A delay: a handover skips a member after two election timeouts of silence, and no event marks that moment.
    tokio::time::sleep(2 * ELECTION).await;
    node.transfer_leadership(None).await.unwrap();
    assert_eq!(cluster.leader_among(&[leader, other]).await, other);
}

/// Three members, of which one has crashed and lacks entries that the leader has trimmed from its log.
/// Which one that is, and who leads.
async fn one_far_behind() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let late = (leader + 1) % 3;
    put_on(cluster.node(leader), "first", "1").await;
    cluster.crash(late).await;
    let value_bytes = Bytes::from(vec![7; 16 << 10]);
    loop {
        let leader = cluster.leader().await;
        let node = cluster.node(leader).clone();
        let puts = (0..12_000).map(|i| {
            let (node, command) = (node.clone(), put(&format!("key {}", i % 500), value_bytes.clone()));
            async move { node.propose(command).await }
        });
        let results = futures::StreamExt::collect::<Vec<_>>(futures::StreamExt::buffer_unordered(
            futures::stream::iter(puts),
            256,
        ))
        .await;
        if results.iter().all(Result::is_ok) {
            // A slow disk delays the flush. Until then the leader would send its whole log instead of a snapshot.
            let trimmed = async {
                while node.logged(1000..=1000).await.is_some() {
                    node.trim_log(80 << 20).await;
                }
            };
            timeout(240 * ELECTION, trimmed).await.unwrap();
            return (cluster, late, leader);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_few_large_entries_is_trimmed_by_size() {
    let mut cluster = Cluster::start(1).await;
    let node = cluster.node(cluster.leader().await).clone();
    // More than a segment, since nothing is flushed for less.
    for number in 0..70 {
        node.propose(put("large", vec![number; 1 << 20])).await.unwrap();
    }
    let last = cluster.store(0).applied().index;
    let trimmed = async {
        while node.logged(last - 4..=last - 4).await.is_some() {
            node.trim_log(9 << 19).await;
        }
    };
    timeout(60 * ELECTION, trimmed).await.unwrap();
    assert_eq!(node.logged(last - 3..=last).await.unwrap().len(), 4);
    drop(node);
    cluster.crash(0).await;
    cluster.start_node(0).await;
    cluster.leader().await;
    cluster.node(0).read_index().await.unwrap();
    assert_eq!(value(cluster.store(0), "large").unwrap()[0], 69);
}

/// Restarts the only member from its files as they are now. RocksDB would flush when it is closed.
async fn restart_after_a_kill(cluster: &mut Cluster) {
    let files = TempDir::new().unwrap();
    copy(cluster.dirs[0].path(), files.path());
    cluster.crash(0).await;
    cluster.dirs[0] = files;
    cluster.start_node(0).await;
    cluster.leader().await;
    cluster.node(0).read_index().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn trimming_loses_nothing_that_was_applied_again_after_a_kill() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    put_on(cluster.node(0), "a", "1").await;
    let index = cluster.store(0).applied().index;
    // The log notes an entry as committed together with a later one.
    for _ in 0..5 {
        put_on(cluster.node(0), "b", "1").await;
    }
    restart_after_a_kill(&mut cluster).await;
    let trimmed = async {
        while cluster.node(0).logged(index..=index).await.is_some() {
            cluster.node(0).trim_log(0).await;
        }
    };
    timeout(60 * ELECTION, trimmed).await.unwrap();
    put_on(cluster.node(0), "b", "2").await;
    restart_after_a_kill(&mut cluster).await;
    assert_eq!(value(cluster.store(0), "a").unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_far_behind_gets_a_snapshot() {
    let (mut cluster, late, leader) = one_far_behind().await;
    cluster.start_node(late).await;
    cluster.node(late).read_index().await.unwrap();
    assert_eq!(value(cluster.store(late), "first").unwrap(), "1");
    let revision = cluster.store(leader).revision();
    assert_eq!(cluster.store(late).revision(), revision);
    let hash = |i: usize| cluster.store(i).hash_kv(revision).unwrap().hash;
    assert_eq!(hash(late), hash(leader));
    // And it goes on from the log, also after another crash.
    put_on(cluster.node(late), "last", "2").await;
    cluster.crash(late).await;
    cluster.start_node(late).await;
    cluster.node(late).read_index().await.unwrap();
    assert_eq!(value(cluster.store(late), "last").unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_snapshot_is_made_for_a_member_that_is_not_there() {
    let (mut cluster, late, leader) = one_far_behind().await;
    let checkpoints = cluster.dirs[leader].path().join("member").join("snapshots");
    let changed = || fs::metadata(&checkpoints).unwrap().modified().unwrap();
    let before = changed();
    // A delay: the leader keeps trying to reach it, and there is no event for a snapshot that is not made.
    tokio::time::sleep(6 * ELECTION).await;
    assert_eq!(changed(), before);
    // It is a snapshot that it needs.
    cluster.start_node(late).await;
    cluster.node(late).read_index().await.unwrap();
    assert_ne!(changed(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_takes_its_time_on_a_narrow_link() {
    let (mut cluster, late, leader) = one_far_behind().await;
    let applied = cluster.store(leader).applied().index;
    cluster.links.narrow.set(cluster.url(late)).unwrap();
    cluster.start_node(late).await;
    // A read has a deadline of its own, which the transfer may exceed.
    soon(async || cluster.store(late).applied().index >= applied).await;
    cluster.node(late).read_index().await.unwrap();
    assert_eq!(value(cluster.store(late), "first").unwrap(), "1");
}

/// Three members, of which one has crashed, and this link leads from the leader to the other follower. Who leads.
async fn two_of_three_over(link: impl Fn(&Tcp) -> &OnceLock<String>) -> (Cluster, usize) {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (follower, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    link(&cluster.links).set(cluster.url(follower)).unwrap();
    // It is connected to anew.
    cluster.crash(follower).await;
    cluster.start_node(follower).await;
    cluster.node(follower).read_index().await.unwrap();
    cluster.crash(gone).await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_may_be_farther_away_than_a_heartbeat() {
    let (cluster, leader) = two_of_three_over(|links| &links.far).await;
    let term = cluster.node(leader).status().term;
    timeout(20 * ELECTION, put_on(cluster.node(leader), "a", "1")).await.unwrap();
    timeout(20 * ELECTION, cluster.node(leader).read_index()).await.unwrap().unwrap();
    // Where nothing is written, it is heartbeats alone that tell the leader that it leads.
    let mut status = cluster.node(leader).watch_status();
    timeout(4 * ELECTION, status.wait_for(|status| !status.is_leader)).await.unwrap_err();
    assert_eq!(cluster.node(leader).status().term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_takes_its_time_on_a_narrow_link() {
    let (cluster, leader) = two_of_three_over(|links| &links.narrow).await;
    let value = Bytes::from(vec![7; 3 << 20]);
    let outcome = timeout(60 * ELECTION, cluster.node(leader).propose(put("a", value))).await.unwrap().unwrap();
    assert!(matches!(outcome.result, Some(outcome::Result::Put(_))), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_installed_though_its_sender_has_gone() {
    let (mut cluster, late, leader) = one_far_behind().await;
    let disk = HoldingDisk::new();
    let (dir, addresses) = (cluster.dirs[late].path().to_path_buf(), cluster.addresses.clone());
    let running = try_start_member_on(Arc::new(disk.clone()), &dir, late, &addresses, 3).await.unwrap();
    cluster.running[late] = Some(running);
    let received = dir.join("member").join("snapshots");
    soon(async || fs::read_dir(&received).unwrap().next().is_some()).await;
    // It is noted in the log before it is installed: that is held.
    let files = disk.0.receiver_count();
    disk.0.send_replace(Syncs::Held);
    soon(async || disk.0.receiver_count() > files).await;
    cluster.crash(leader).await;
    disk.0.send_replace(Syncs::Done);
    timeout(60 * ELECTION, cluster.node(late).read_index()).await.unwrap().unwrap();
    assert_eq!(value(cluster.store(late), "first").unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_another_cluster_is_refused() {
    let cluster = Cluster::start(1).await;
    let client = proto::peer::peer_client::PeerClient::connect(format!("http://{}", cluster.addresses[0])).await;
    let mut request = tonic::Request::new(proto::peer::ReadIndexRequest {});
    request.metadata_mut().insert("pintle-cluster", "ff".parse().unwrap());
    request.metadata_mut().insert("pintle-member", "1".parse().unwrap());
    let refused = client.unwrap().read_index(request).await.unwrap_err();
    assert_eq!(refused.message(), "cluster ID mismatch: this is c1, the call is for ff");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_directory_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let lost = (leader + 1) % 3;
    let attributes = MemberAttributes { id: lost as u64 + 1, name: "m".into(), client_urls: Vec::new() };
    let command = Command { op: Some(Op::MemberAttributes(attributes)), auth: None }.encode_to_vec();
    cluster.node(leader).propose(command.into()).await.unwrap();
    cluster.crash(lost).await;
    let empty = TempDir::new().unwrap();
    let refused = try_start_member(empty.path(), lost, &cluster.addresses, 3).await.err().unwrap();
    assert!(refused.to_string().contains("already been bootstrapped"), "{refused}");
    // With its own directory it is welcome.
    cluster.start_node(lost).await;
    cluster.node(lost).read_index().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_has_lost_what_it_had_synced_ends() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (victim, other) = ((leader + 1) % 3, (leader + 2) % 3);
    put_on(cluster.node(leader), "a", "1").await;
    cluster.crash(victim).await;
    let before = TempDir::new().unwrap();
    copy(cluster.dirs[victim].path(), before.path());
    cluster.start_node(victim).await;
    // Without the other, the put is done when the victim has answered for it.
    cluster.crash(other).await;
    put_on(cluster.node(leader), "b", "2").await;
    cluster.start_node(other).await;
    cluster.node(other).read_index().await.unwrap();
    cluster.crash(victim).await;

    cluster.dirs[victim] = before;
    cluster.start_node(victim).await;
    let mut status = cluster.node(victim).watch_status();
    let status = status.wait_for(|status| status.fatal.is_some()).await.unwrap().clone();
    let reason = status.fatal.unwrap();
    assert!(reason.contains("the disk has lost what it had synced"), "{reason}");
    assert!(cluster.node(victim).propose(put("c", "3")).await.is_err());
    // The others go on.
    put_on(cluster.node(leader), "c", "3").await;
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => {
                fs::create_dir(&to).unwrap();
                copy(&entry.path(), &to);
            }
            // A running store may remove an obsolete file meanwhile.
            false => assert!(fs::copy(entry.path(), to).is_ok() || !entry.path().exists()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_is_never_ahead_of_the_log() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let victim = (leader + 1) % 3;
    cluster.crash(victim).await;
    let disk = HoldingDisk::new();
    let (addresses, dir) = (cluster.addresses.clone(), cluster.dirs[victim].path().to_path_buf());
    let running = try_start_member_on(Arc::new(disk.clone()), &dir, victim, &addresses, 3).await.unwrap();
    cluster.running[victim] = Some(running);
    put_on(cluster.node(leader), "a", "1").await;
    cluster.node(victim).read_index().await.unwrap();

    // The others commit what the victim's disk does not take. It is told, and its store may be flushed at any time.
    disk.0.send_replace(Syncs::Held);
    put_on(cluster.node(leader), "b", "2").await;
    timeout(2 * ELECTION, cluster.node(victim).read_index()).await.unwrap_err();
    assert_eq!(value(cluster.store(victim), "b"), None);
    cluster.store(victim).flush().unwrap();
    disk.0.send_replace(Syncs::Failed);
    let mut status = cluster.node(victim).watch_status();
    let _ = status.wait_for(|status| status.fatal.is_some()).await.unwrap();
    // It may be told again that the log has failed.
    let _ = cluster.node(victim).shutdown().await;
    cluster.crash(victim).await;

    cluster.start_node(victim).await;
    cluster.node(victim).read_index().await.unwrap();
    assert!(value(cluster.store(victim), "b").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_when_connecting_takes_longer_than_a_vote_may() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader_among(&[0, 1, 2]).await;
    for i in 0..3 {
        cluster.crash(i).await;
    }
    // A vote is given half an election timeout.
    cluster.links.handshake = ELECTION * 6 / 10;
    for i in 0..3 {
        cluster.start_node(i).await;
    }
    let elected = timeout(60 * ELECTION, cluster.leader_among(&[0, 1, 2])).await;
    elected.expect("no leader was elected");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_its_followers_cannot_reach_hands_over() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader_among(&[0, 1, 2]).await;
    let (block, blocked) = tokio::sync::watch::channel(String::new());
    cluster.links.firewall = Some(blocked);
    for i in 0..3 {
        cluster.crash(i).await;
    }
    for i in 0..3 {
        cluster.start_node(i).await;
    }
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    block.send_replace(cluster.url(leader));
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    timeout(60 * ELECTION, cluster.leader_among(&others)).await.expect("the unreachable leader still leads");
    for i in others {
        put_on(cluster.node(i), "a", "1").await;
    }
}
