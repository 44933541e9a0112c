//! Moving in: snapshots and data directories of the real etcd, imported, compared with it, and taken back to it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::Arc,
};

use proto::etcdserverpb::{
    HashRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, request_op::Request as Op,
};
use tokio::task::spawn_blocking;
use tonic::transport::Channel;

use crate::{
    etcd::{self, Etcd, etcdctl},
    member::{self, Member, Places, command, free_ports},
    same::{assert_same, compact, connect, delete, hash_kv, kv, put, read_all},
};

const LEASES: [i64; 3] = [7, i64::MAX, 0x1234];

/// `pintle import`, to its end: exit code and what it says.
fn import(arguments: &[&str]) -> (i32, String) {
    let Output { status, stdout, stderr } =
        Command::new(env!("CARGO_BIN_EXE_pintle")).arg("import").args(arguments).output().unwrap();
    (status.code().expect("it exits"), String::from_utf8([stdout, stderr].concat()).unwrap())
}

/// Imports into `dir` and starts the member.
fn start_imported(source: &Path, dir: &Path, flags: &[&str]) -> Member {
    let [client, peer] = free_ports();
    let (data_dir, peer_url) = (dir.to_str().unwrap(), format!("http://127.0.0.1:{peer}"));
    let target = ["--data-dir", data_dir, "--initial-advertise-peer-urls", &peer_url];
    let (code, said) = import(&[&[source.to_str().unwrap()], &target[..], flags].concat());
    assert_eq!(code, 0, "{said}");
    Member::start_on(dir, client, peer, &[])
}

fn save(endpoint: &str, file: &Path) {
    etcdctl(&["--endpoints", endpoint, "snapshot", "save", file.to_str().unwrap()]);
}

/// Writes of every kind; returns the compacted and the newest revision.
async fn fill(store: &Channel) -> (i64, i64) {
    let (mut kv, mut leases) = (kv(store), LeaseClient::new(store.clone()));
    for i in 0..60 {
        kv.put(put(format!("key/{:02}", i % 20), format!("value {i}"))).await.unwrap();
    }
    for key in ["key/03", "key/04"] {
        kv.delete_range(delete(key)).await.unwrap();
    }
    kv.put(put("key/03", "again")).await.unwrap();
    let write = |key: &str| RequestOp { request: Some(Op::RequestPut(put(key, "of one transaction"))) };
    let remove = |key: &str| RequestOp { request: Some(Op::RequestDeleteRange(delete(key))) };
    let several = vec![write("a"), write("b\0\u{1}"), remove("key/05"), write("c")];
    kv.txn(TxnRequest { success: several, ..Default::default() }).await.unwrap();
    for id in LEASES {
        leases.lease_grant(LeaseGrantRequest { id, ttl: 5000 + id % 10 }).await.unwrap();
    }
    kv.put(PutRequest { lease: 7, ..put("leased", "v") }).await.unwrap();
    for bytes in [4000, 4096, 100_000, 1_400_000] {
        kv.put(put(format!("large/{bytes}"), vec![b'x'; bytes])).await.unwrap();
    }
    // The last change of a key, right at the compaction.
    let compacted = kv.delete_range(delete("key/06")).await.unwrap().into_inner().header.unwrap().revision;
    compact(store, compacted).await;
    kv.put(put("key/07", "changed")).await.unwrap();
    kv.delete_range(delete("a")).await.unwrap();
    let revision = kv.put(put("last", "")).await.unwrap().into_inner().header.unwrap().revision;
    (compacted, revision)
}

/// Users and roles, made with etcdctl.
fn add_users(endpoint: &str) {
    for words in [
        "user add root:secret",
        "user add reader:pw",
        "user add nobody --no-password",
        "role add r",
        "role grant-permission r readwrite a/ --prefix",
        "role grant-permission r read b",
        "user grant-role reader r",
        "user grant-role root root",
    ] {
        etcdctl(&[&["--endpoints", endpoint], &words.split(' ').collect::<Vec<_>>()[..]].concat());
    }
}

/// Both say the same about users, with passwords that still are right.
fn assert_same_users(endpoints: [&str; 2]) {
    let root = ["--user", "root:secret"];
    for words in ["user list", "user get reader", "user get nobody", "role list", "role get r", "auth status"] {
        let words: Vec<&str> = words.split(' ').collect();
        let said = endpoints.map(|endpoint| etcdctl(&[&["--endpoints", endpoint], &root[..], &words[..]].concat()));
        assert_eq!(said[0], said[1], "{words:?}");
    }
    for endpoint in endpoints {
        etcdctl(&["--endpoints", endpoint, "--user", "reader:pw", "put", "a/1", "v"]);
        let refused = etcd::refused(&["--endpoints", endpoint, "--user", "reader:pw", "put", "b", "v"]);
        assert!(refused.contains("permission denied"), "{refused}");
    }
}

async fn assert_same_leases(stores: [&Channel; 2]) {
    for id in LEASES {
        let mut answers = Vec::new();
        for store in stores {
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let answer = LeaseClient::new(store.clone()).lease_time_to_live(request).await.unwrap().into_inner();
            answers.push((answer.id, answer.granted_ttl, answer.keys));
        }
        assert_eq!(answers[0], answers[1]);
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

#[tokio::test]
async fn a_snapshot_of_etcd_comes_in_whole_and_goes_back_whole() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&dir.path().join("etcd"), &[]);
    let theirs = connect(etcd.endpoint()).await;
    let (compacted, revision) = fill(&theirs).await;
    let file = dir.path().join("snapshot");
    save(&etcd.endpoint(), &file);

    let member = start_imported(&file, &dir.path().join("pintle"), &[]);
    let ours = connect(member.endpoint()).await;
    assert_same(&ours, &theirs, compacted, revision).await;
    assert_same_leases([&ours, &theirs]).await;
    // Both go on alike from there.
    for store in [&ours, &theirs] {
        kv(store).put(put("key/01", "after")).await.unwrap();
        kv(store).delete_range(delete("leased")).await.unwrap();
        compact(store, revision).await;
        kv(store).put(put("key/06", "anew")).await.unwrap();
    }
    assert_same(&ours, &theirs, revision, revision + 3).await;

    let back = dir.path().join("back");
    save(&member.endpoint(), &back);
    let returned = Etcd::restore(&back, &dir.path().join("returned"));
    assert_same(&connect(returned.endpoint()).await, &theirs, revision, revision + 3).await;
    // A member that was imported starts again as any other does.
    let (dir, ports) = (member.dir.clone(), (member.client, member.peer));
    assert_eq!(member.stop(), Some(0));
    let member = Member::start_on(&dir, ports.0, ports.1, &[]);
    assert_same(&connect(member.endpoint()).await, &theirs, revision, revision + 3).await;
}

#[tokio::test]
async fn an_empty_store_is_imported() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&dir.path().join("etcd"), &[]);
    let file = dir.path().join("snapshot");
    save(&etcd.endpoint(), &file);
    let member = start_imported(&file, &dir.path().join("pintle"), &[]);
    assert_same(&connect(member.endpoint()).await, &connect(etcd.endpoint()).await, -1, 1).await;
}

#[tokio::test]
async fn users_roles_and_passwords_are_imported() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&dir.path().join("etcd"), &[]);
    add_users(&etcd.endpoint());
    etcdctl(&["--endpoints", &etcd.endpoint(), "auth", "enable"]);
    let file = dir.path().join("snapshot");
    etcdctl(&["--endpoints", &etcd.endpoint(), "--user", "root:secret", "snapshot", "save", file.to_str().unwrap()]);
    let member = start_imported(&file, &dir.path().join("pintle"), &[]);
    assert_same_users([&member.endpoint(), &etcd.endpoint()]);
}

/// etcd that writes its database as seldom as it can: after a kill, most is in its log only.
fn start_lazy(dir: &Path) -> Etcd {
    Etcd::start(dir, &["--backend-batch-interval", "1h", "--backend-batch-limit", "1000000"])
}

#[tokio::test]
async fn what_only_the_log_of_a_killed_etcd_holds_is_imported() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("etcd");
    let etcd = start_lazy(&data_dir);
    add_users(&etcd.endpoint());
    let (compacted, revision) = fill(&connect(etcd.endpoint()).await).await;
    etcdctl(&["--endpoints", &etcd.endpoint(), "auth", "enable"]);
    let root = ["--user", "root:secret"];
    etcdctl(&[&["--endpoints", &etcd.endpoint()], &root[..], &["put", "a/0", "by root"]].concat());
    etcd.kill();

    let source = dir.path().join("copy");
    copy(&data_dir, &source);
    let target = dir.path().join("pintle");
    let member = start_imported(&source, &target, &[]);
    let etcd = Etcd::start(&data_dir, &[]);
    assert_same_users([&member.endpoint(), &etcd.endpoint()]);
    for endpoint in [member.endpoint(), etcd.endpoint()] {
        etcdctl(&[&["--endpoints", &endpoint], &root[..], &["auth", "disable"]].concat());
    }
    let (ours, theirs) = (connect(member.endpoint()).await, connect(etcd.endpoint()).await);
    assert_same(&ours, &theirs, compacted, revision + 2).await;
    assert_same_leases([&ours, &theirs]).await;
}

#[tokio::test]
async fn the_log_may_stand_elsewhere_and_a_running_etcd_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (data_dir, wal) = (dir.path().join("etcd"), dir.path().join("wal"));
    let lazy = ["--backend-batch-interval", "1h", "--backend-batch-limit", "1000000"];
    let etcd = Etcd::start(&data_dir, &[&lazy[..], &["--wal-dir", wal.to_str().unwrap()]].concat());
    kv(&connect(etcd.endpoint()).await).put(put("k", "v")).await.unwrap();
    let target = dir.path().join("pintle");
    let arguments = [data_dir.to_str().unwrap(), "--data-dir", target.to_str().unwrap()];
    let (code, said) = import(&arguments);
    assert!(code == 1 && said.contains("etcd is running on this data directory"), "{code} {said}");
    etcd.kill();
    let (code, said) = import(&arguments);
    assert!(code == 1 && said.contains(data_dir.join("member/wal").to_str().unwrap()), "{code} {said}");
    assert!(!target.exists());
    let member = start_imported(&data_dir, &target, &["--etcd-wal-dir", wal.to_str().unwrap()]);
    assert_eq!(read_all(&connect(member.endpoint()).await, 0).await.unwrap().count, 1);
}

/// The newest segment of the log.
fn newest_log(data_dir: &Path) -> PathBuf {
    let logs = fs::read_dir(data_dir.join("member/wal")).unwrap().map(|entry| entry.unwrap().path());
    logs.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).max().unwrap()
}

#[tokio::test]
async fn damage_to_etcds_log_is_named_and_a_torn_end_is_cut() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("etcd");
    let etcd = start_lazy(&data_dir);
    let store = connect(etcd.endpoint()).await;
    for i in 0..10 {
        kv(&store).put(put(format!("k{i}"), vec![b'v'; 3000])).await.unwrap();
    }
    etcd.kill();
    let (log, target) = (newest_log(&data_dir), dir.path().join("pintle"));
    let whole = fs::read(&log).unwrap();
    let arguments = [data_dir.to_str().unwrap(), "--data-dir", target.to_str().unwrap()];
    let at = |key: &[u8]| whole.windows(key.len()).position(|window| window == key).unwrap();

    let mut flipped = whole.clone();
    flipped[at(b"k5") + 100] ^= 1;
    fs::write(&log, &flipped).unwrap();
    let (code, said) = import(&arguments);
    assert!(code == 1 && said.contains(log.to_str().unwrap()) && said.contains("damaged at byte"), "{said}");
    assert!(said.contains("checksum") && !target.exists(), "{said}");

    // The length of a record in the middle goes beyond the file's end. It stands in the eight bytes before the record.
    let frame =
        (0..at(b"k5")).rev().find(|at| at % 8 == 0 && whole[*at..at + 8][2..7] == [0; 5] && whole[*at + 8] == 8);
    let mut long = whole.clone();
    long[frame.unwrap() + 5] ^= 1;
    fs::write(&log, &long).unwrap();
    let (code, said) = import(&arguments);
    assert!(code == 1 && said.contains("goes beyond the file's end") && !target.exists(), "{said}");

    // The last record lacks a sector, as after a crash in the middle of a write.
    let mut torn = whole.clone();
    torn[at(b"k9") + 1000..].fill(0);
    fs::write(&log, &torn).unwrap();
    let member = start_imported(&data_dir, &target, &[]);
    assert_eq!(read_all(&connect(member.endpoint()).await, 0).await.unwrap().count, 9);
}

#[tokio::test]
async fn a_log_that_ends_before_its_database_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("etcd");
    let etcd = Etcd::start(&data_dir, &["--backend-batch-limit", "1"]);
    let store = connect(etcd.endpoint()).await;
    for i in 0..10 {
        kv(&store).put(put(format!("k{i}"), vec![b'v'; 3000])).await.unwrap();
    }
    etcd.kill();
    let (log, target) = (newest_log(&data_dir), dir.path().join("pintle"));
    let mut cut = fs::read(&log).unwrap();
    let at = cut.windows(2).position(|window| window == b"k5").unwrap();
    cut[at + 1000..].fill(0);
    fs::write(&log, &cut).unwrap();
    let (code, said) = import(&[data_dir.to_str().unwrap(), "--data-dir", target.to_str().unwrap()]);
    assert!(code == 1 && said.contains(log.to_str().unwrap()) && said.contains("damaged at byte"), "{said}");
    assert!(said.contains("the log ends with entry") && !target.exists(), "{said}");
}

/// Where a database begins: the root that the newer meta page names.
fn root_page(database: &[u8]) -> usize {
    let number = |at: usize| u64::from_le_bytes(database[at..at + 8].try_into().unwrap());
    let meta = [16, 4096 + 16].into_iter().max_by_key(|meta| number(meta + 48)).unwrap();
    number(meta + 16) as usize
}

#[tokio::test]
async fn damaged_and_truncated_snapshots_are_refused_with_the_place_and_leave_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("etcd");
    let etcd = Etcd::start(&data_dir, &[]);
    fill(&connect(etcd.endpoint()).await).await;
    let file = dir.path().join("snapshot");
    save(&etcd.endpoint(), &file);
    let whole = fs::read(&file).unwrap();
    let (target, damaged) = (dir.path().join("pintle"), dir.path().join("damaged"));
    let refuse = |bytes: &[u8], flags: &[&str]| {
        fs::write(&damaged, bytes).unwrap();
        let arguments = [damaged.to_str().unwrap(), "--data-dir", target.to_str().unwrap()];
        let (code, said) = import(&[&arguments[..], flags].concat());
        assert_eq!(code, 1, "{said}");
        assert!(said.contains(damaged.to_str().unwrap()), "{said}");
        assert!(!target.exists(), "{said}");
        said
    };

    // A bit of a value changes no page.
    let mut flipped = whole.clone();
    let value = whole.windows(8).position(|window| window == b"value 59").unwrap();
    flipped[value] ^= 1;
    let said = refuse(&flipped, &[]);
    assert!(said.contains("expected sha256") && said.contains(&format!("at byte {}", whole.len() - 32)), "{said}");
    // One of a page's header is found where it is.
    let root = root_page(&whole);
    let mut header = whole.clone();
    header[root * 4096 + 8] ^= 0x40;
    let said = refuse(&header, &["--skip-hash-check"]);
    assert!(said.contains(&format!("damaged at byte {}, page {root}", root * 4096 + 8)), "{said}");
    // The hash finds it first, and the place is told.
    let said = refuse(&header, &[]);
    assert!(said.contains("expected sha256") && said.contains(&format!("page {root}")), "{said}");
    // Cut anywhere: between pages, within one, within a meta page, to nothing.
    for length in [whole.len() - 32, whole.len() - 32 - 4096, whole.len() - 2000, 4096 * 5 + 32, 5000, 100, 0] {
        let said = refuse(&whole[..length], &[]);
        assert!(said.contains("at byte") && !said.contains("panic"), "{length}: {said}");
    }
    let said = refuse(&whole[..whole.len() - 32 - 4096], &["--skip-hash-check"]);
    assert!(said.contains(&format!("damaged at byte {}", whole.len() - 32 - 4096)), "{said}");
    let said = refuse(b"a text that is no snapshot of anything, however long it may be, as far as one can see", &[]);
    assert!(said.contains("damaged at byte"), "{said}");
    // A data directory's database has no hash, and says so.
    let said = refuse(&whole[..whole.len() - 32], &[]);
    assert!(said.contains("--skip-hash-check"), "{said}");

    let (code, said) = import(&["/nowhere/snapshot", "--data-dir", target.to_str().unwrap()]);
    assert!(code == 1 && said.contains("/nowhere/snapshot"), "{said}");
    let (code, said) = import(&[file.to_str().unwrap(), "--data-dir", data_dir.to_str().unwrap()]);
    assert!(code == 1 && said.contains("not empty"), "{said}");
    let (code, said) = import(&[file.to_str().unwrap(), "--bump-revision", "5"]);
    assert!(code == 1 && said.contains("--mark-compacted required"), "{said}");
    let other = ["--name", "other", "--initial-cluster", "one=http://127.0.0.1:1"];
    let (code, said) =
        import(&[&[file.to_str().unwrap(), "--data-dir", target.to_str().unwrap()], &other[..]].concat());
    assert!(code == 1 && !target.exists(), "{said}");
}

#[tokio::test]
async fn a_raised_revision_is_etcdutls() {
    let dir = tempfile::tempdir().unwrap();
    let source = Etcd::start(&dir.path().join("etcd"), &[]);
    let (_, revision) = fill(&connect(source.endpoint()).await).await;
    let file = dir.path().join("snapshot");
    save(&source.endpoint(), &file);
    let flags = ["--bump-revision", "1000", "--mark-compacted"];
    let etcd = Etcd::restore_with(&file, &dir.path().join("restored"), &flags);
    let member = start_imported(&file, &dir.path().join("pintle"), &flags);
    let (ours, theirs) = (connect(member.endpoint()).await, connect(etcd.endpoint()).await);
    assert_same(&ours, &theirs, revision + 1000, revision + 1000).await;
    for store in [&ours, &theirs] {
        kv(store).put(put("key/01", "after")).await.unwrap();
    }
    assert_same(&ours, &theirs, revision + 1000, revision + 1001).await;
}

#[tokio::test]
async fn three_members_that_are_imported_from_one_snapshot_are_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&dir.path().join("etcd"), &[]);
    let theirs = connect(etcd.endpoint()).await;
    let (compacted, revision) = fill(&theirs).await;
    let file = dir.path().join("snapshot");
    save(&etcd.endpoint(), &file);
    let places = Places::new();
    let url = |i: usize| format!("http://127.0.0.1:{}", places.peers[i]);
    let cluster = (0..3).map(|i| format!("m{i}={}", url(i))).collect::<Vec<_>>().join(",");
    for i in 0..3 {
        let (name, data_dir) = (format!("m{i}"), places.dirs[i].path().to_str().unwrap());
        let member = ["--name", &name, "--data-dir", data_dir, "--initial-advertise-peer-urls", &url(i)];
        let (code, said) = import(&[&[file.to_str().unwrap(), "--initial-cluster", &cluster], &member[..]].concat());
        assert_eq!(code, 0, "{said}");
    }
    let members = places.start_all(&[]);
    let mut stores = Vec::new();
    for member in &members {
        stores.push(connect(member.endpoint()).await);
    }
    for ours in &stores {
        assert_same(ours, &theirs, compacted, revision).await;
    }
    for (i, ours) in stores.iter().enumerate() {
        kv(ours).put(put(format!("by {i}"), "v")).await.unwrap();
        kv(&theirs).put(put(format!("by {i}"), "v")).await.unwrap();
    }
    for ours in &stores {
        // So that the member has applied what was put through the others.
        read_all(ours, 0).await.unwrap();
        assert_same(ours, &theirs, compacted, revision + 3).await;
    }
    let listed = etcdctl(&["--endpoints", &members[0].endpoint(), "member", "list"]);
    assert_eq!(listed.lines().filter(|line| line.contains("started")).count(), 3, "{listed}");
}

#[tokio::test]
async fn etcd_is_stopped_and_pintle_started_with_the_same_flags() {
    let dir = tempfile::tempdir().unwrap();
    let (data_dir, wal) = (dir.path().join("etcd"), dir.path().join("wal"));
    let [client, peer] = free_ports();
    let cluster = format!("--initial-cluster=n=http://127.0.0.1:{peer}");
    let flags = ["--name=n", &cluster, "--wal-dir", wal.to_str().unwrap()];
    // Whoever restores a backup gives such a token once, and not to the member.
    let etcd = Etcd::start_on(&data_dir, client, peer, &[&flags[2..], &["--initial-cluster-token=once"]].concat());
    add_users(&etcd.endpoint());
    let (compacted, revision) = fill(&connect(etcd.endpoint()).await).await;
    let members = || etcdctl(&["--endpoints", &format!("http://127.0.0.1:{client}"), "member", "list"]);
    let listed = members();
    etcd.kill();
    // As Pintle leaves it when it is killed while it takes over.
    for left in [data_dir.join("pintle/member.partial/store"), wal.join("pintle/left")] {
        fs::create_dir_all(left).unwrap();
    }

    let member = Member::start_on(&data_dir, client, peer, &flags);
    member.wait_for_log("took over etcd's data directory");
    assert_eq!(members(), listed);
    // etcd's files are as they were: it starts on them, and has the same.
    let (copied, log) = (dir.path().join("copied"), dir.path().join("log"));
    copy(&data_dir.join("member"), &copied.join("member"));
    copy(&wal, &log);
    fs::remove_dir_all(log.join("pintle")).unwrap();
    let etcd = Etcd::start(&copied, &["--wal-dir", log.to_str().unwrap()]);
    let (ours, theirs) = (connect(member.endpoint()).await, connect(etcd.endpoint()).await);
    assert_same(&ours, &theirs, compacted, revision).await;
    assert_same_leases([&ours, &theirs]).await;
    kv(&ours).put(put("after", "v")).await.unwrap();
    assert_eq!(member.stop(), Some(0));

    // It goes on with its own files from then on; but not when etcd has used its own since.
    let count = async || read_all(&connect(format!("http://127.0.0.1:{client}")).await, 0).await.unwrap().count;
    let member = Member::start_on(&data_dir, client, peer, &flags);
    let all = count().await;
    assert_eq!(member.stop(), Some(0));
    fs::copy(copied.join("member/snap/db"), data_dir.join("member/snap/db")).unwrap();
    let (code, said) = member::refusal(command(&data_dir, client, peer).args(flags));
    assert!(code == 1 && said.contains("etcd has run on this data directory since"), "{said}");
    fs::remove_dir_all(data_dir.join("member")).unwrap();
    let _member = Member::start_on(&data_dir, client, peer, &flags);
    assert_eq!(count().await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_a_cluster_are_exchanged_one_after_the_other() {
    let places = Arc::new(Places::new());
    let url = |i: usize| format!("m{i}=http://127.0.0.1:{}", places.peers[i]);
    let cluster = format!("{},{},{}", url(0), url(1), url(2));
    let begin = |i: usize| {
        let (places, cluster) = (places.clone(), cluster.clone());
        spawn_blocking(move || {
            let flags = ["--name", &format!("m{i}"), "--initial-cluster", &cluster];
            Etcd::start_on(places.dirs[i].path(), places.clients[i], places.peers[i], &flags)
        })
    };
    let exchange = |i: usize, etcd: Etcd| {
        let places = places.clone();
        etcd.kill();
        spawn_blocking(move || places.start(i, &[]))
    };
    let store = async |i: usize| connect(format!("http://127.0.0.1:{}", places.clients[i])).await;
    let (a, b, c) = tokio::join!(begin(0), begin(1), begin(2));
    // etcd writes its members down some 100 ms after its first start, or when it is asked for this hash. Killed before
    // that, its directory is refused.
    for i in 0..3 {
        MaintenanceClient::new(store(i).await).hash(HashRequest {}).await.unwrap();
    }
    kv(&store(0).await).put(put("first", "v")).await.unwrap();
    let a = exchange(0, a.unwrap());
    // The first one waits for others of its kind, and misses this.
    let c = c.unwrap();
    while kv(&store(2).await).put(put("meanwhile", "v")).await.is_err() {}
    let b = exchange(1, b.unwrap());
    let (a, b) = (a.await.unwrap(), b.await.unwrap());
    let c = exchange(2, c).await.unwrap();
    kv(&store(2).await).put(put("last", "v")).await.unwrap();
    let mut hashes = Vec::new();
    for i in 0..3 {
        let store = store(i).await;
        assert_eq!(read_all(&store, 0).await.unwrap().count, 3);
        hashes.push(hash_kv(&store, 0).await);
    }
    assert_eq!(hashes, [hashes[0]; 3]);
    drop((a, b, c));
}

/// Ids, peer URLs and who is a learner.
fn roles(endpoint: &str) -> Vec<String> {
    let role = |line: &str| {
        let fields: Vec<&str> = line.split(", ").collect();
        [fields[0], fields[3], fields[5]].join(" ")
    };
    etcdctl(&["--endpoints", endpoint, "member", "list"]).lines().map(role).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_once_restored_is_taken_over_with_its_voters_and_writes() {
    let (places, dir) = (Places::new(), tempfile::tempdir().unwrap());
    let url = |i: usize| format!("http://127.0.0.1:{}", places.peers[i]);
    let endpoint = |i: usize| format!("http://127.0.0.1:{}", places.clients[i]);
    // The first member gets its former id back, and the snapshot names it as the only voter.
    let (former, file) =
        (Etcd::start_on(&dir.path().join("etcd"), places.clients[0], places.peers[0], &[]), dir.path().join("db"));
    save(&former.endpoint(), &file);
    former.kill();
    let cluster = format!("--initial-cluster=m0={},m1={},m2={}", url(0), url(1), url(2));
    let restore = |i: usize| {
        let (name, data_dir) = (format!("--name=m{i}"), places.dirs[i].path());
        let own = ["--data-dir", data_dir.to_str().unwrap(), "--initial-advertise-peer-urls", &url(i)];
        etcd::etcdutl(&[&["snapshot", "restore", file.to_str().unwrap(), &name, &cluster], &own[..]].concat());
        Etcd::start_on(data_dir, places.clients[i], places.peers[i], &[&name])
    };
    let [a, b, c] = std::thread::scope(|scope| {
        let restore = &restore;
        [0, 1, 2].map(|i| scope.spawn(move || restore(i))).map(|started| started.join().unwrap())
    });
    let before = roles(&endpoint(1));

    a.kill();
    let _a = places.start(0, &[]);
    let health = member::get(places.clients[0], "/health").1;
    assert!(health.contains("RAFT NO LEADER"), "it leads beside etcd's majority: {health}");
    while kv(&connect(endpoint(1)).await).put(put("meanwhile", "v")).await.is_err() {}
    b.kill();
    c.kill();
    let _others = [1, 2].map(|i| places.start(i, &[]));
    assert_eq!(etcdctl(&["--endpoints", &endpoint(0), "get", "meanwhile", "--print-value-only"]), "v\n");
    assert_eq!(roles(&endpoint(0)), before);
}

/// Each step adds to the past of one etcd, of which a copy is then taken over.
#[test]
fn a_take_over_has_the_members_that_etcd_had_whatever_came_before() {
    // The members come from the log alone, or mostly from snapshot files.
    for snapshots in ["--snapshot-count=100000", "--snapshot-count=3"] {
        let dir = tempfile::tempdir().unwrap();
        let (data_dir, file) = (dir.path().join("etcd"), dir.path().join("db"));
        let [client, peer, moved] = free_ports();
        let endpoint = format!("http://127.0.0.1:{client}");
        let [own, moved] = [peer, moved].map(|port| format!("http://127.0.0.1:{port}"));
        let [first, second, third] = free_ports().map(|port| format!("--peer-urls=http://127.0.0.1:{port}"));
        let start = |flags: &[&str]| {
            Etcd::start_on(&data_dir, client, peer, &[&[snapshots, "--strict-reconfig-check=false"], flags].concat())
        };
        let change = |words: &[&str]| etcdctl(&[&["--endpoints", &endpoint, "member"], words].concat());
        let refused = |words: &[&str]| etcd::refused(&[&["--endpoints", &endpoint, "member"], words].concat());
        let id = |of_learner: bool| {
            let role = roles(&endpoint).into_iter().find(|role| role.ends_with("true") == of_learner).unwrap();
            role.split(' ').next().unwrap().to_string()
        };
        let compare = |etcd: Etcd, past: &str| {
            let before = roles(&endpoint);
            // A snapshot makes etcd write its database.
            save(&endpoint, &file);
            etcd.kill();
            let copied = dir.path().join(past);
            copy(&data_dir, &copied);
            let _member = Member::start_on(&copied, client, peer, &[]);
            assert_eq!(roles(&endpoint), before, "{past}, {snapshots}");
            etcdctl(&["--endpoints", &endpoint, "put", "k", "v"]);
        };

        let etcd = start(&[]);
        change(&["add", "first", "--learner", &first]);
        // What etcd refuses stays in its log.
        assert!(refused(&["add", "second", "--learner", &second]).contains("too many learner"));
        refused(&["add", "twin", &first]);
        refused(&["update", &id(true), &format!("--peer-urls={own}")]);
        compare(etcd, "learners");

        let etcd = start(&[]);
        change(&["remove", &id(true)]);
        change(&["add", "second", "--learner", &second]);
        change(&["update", &id(false), &format!("--peer-urls={moved}")]);
        compare(etcd, "replaced");

        let etcd = start(&[]);
        change(&["add", "voter", &third]);
        etcd.kill();
        compare(start(&["--force-new-cluster"]), "forced");

        fs::remove_dir_all(&data_dir).unwrap();
        etcd::etcdutl(&["snapshot", "restore", file.to_str().unwrap(), "--data-dir", data_dir.to_str().unwrap()]);
        compare(start(&[]), "restored");
    }
}

#[test]
fn changes_of_members_that_only_etcds_log_has_are_taken_over_if_their_outcome_is_certain() {
    for is_certain in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let etcd = start_lazy(dir.path());
        let endpoint = format!("--endpoints={}", etcd.endpoint());
        let [first, second] = free_ports().map(|port| format!("--peer-urls=http://127.0.0.1:{port}"));
        etcdctl(&[&endpoint, "member", "add", "first", "--learner", &first]);
        if !is_certain {
            // With a higher limit of learners, etcd would have written the same log.
            etcd::refused(&[&endpoint, "member", "add", "second", "--learner", &second]);
        }
        let before = roles(&etcd.endpoint());
        etcd.kill();
        if !is_certain {
            let [client, peer] = free_ports();
            let (_, message) = member::refusal(&mut member::command(dir.path(), client, peer));
            assert!(message.contains("start etcd once more, write a key"), "{message}");
            let etcd = Etcd::start(dir.path(), &["--backend-batch-limit=1"]);
            etcdctl(&["--endpoints", &etcd.endpoint(), "put", "k", "v"]);
            etcd.kill();
        }
        assert_eq!(roles(&Member::start(dir.path(), &[]).endpoint()), before);
    }
}

/// kubeadm adds members as learners. Once a learner's URLs were changed, etcd 3.5 lists it as a voter, but may
/// refuse to promote it.
#[test]
fn a_learner_is_taken_over_as_a_voter_only_if_it_was_promoted() {
    for is_updated in [false, true] {
        let places = Places::new();
        let url = |i: usize| launch::local_url(places.peers[i]);
        let first = Etcd::start_on(places.dirs[0].path(), places.clients[0], places.peers[0], &[]);
        let (endpoint, client) = (first.endpoint(), launch::local_url(places.clients[1]));
        let added = etcdctl(&["--endpoints", &endpoint, "member", "add", "m1", "--learner", "--peer-urls", &url(1)]);
        let id = added.split_whitespace().nth(1).unwrap();
        let mut joining = launch::member(&launch::etcd(), places.dirs[1].path(), &client, &url(1));
        joining.args(["--name=m1", &format!("--initial-cluster=n={},m1={}", url(0), url(1))]);
        joining.arg("--initial-cluster-state=existing");
        let second = launch::Process::start(joining);
        if is_updated {
            etcdctl(&["--endpoints", &endpoint, "member", "update", id, "--peer-urls", &url(1)]);
        }
        let ask = |i: usize, path: &str, body: &str| member::post(places.clients[i], path, &[], body).1;
        let promotion = format!(r#"{{"ID":"{}"}}"#, u64::from_str_radix(id, 16).unwrap());
        // Both are refused until the learner has caught up.
        let mut answers = std::iter::repeat_with(|| ask(0, "/v3/cluster/member/promote", &promotion));
        let answer = answers.find(|answer| !answer.contains("in sync with leader")).unwrap();
        let is_learner = answer.contains("can only promote a learner member");
        assert!(is_updated || !is_learner, "{answer}");
        while ask(1, "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#).contains("not supported for learner") {}
        [&endpoint, &client].into_iter().for_each(|endpoint| save(endpoint, &places.dirs[2].path().join("db")));
        first.kill();
        drop(second);

        let _members = [0, 1].map(|i| Member::start_on(places.dirs[i].path(), places.clients[i], places.peers[i], &[]));
        assert_eq!(etcdctl(&["--endpoints", &endpoint, "get", "k", "--print-value-only"]), "v\n");
        let roles = roles(&endpoint);
        assert!(roles.len() == 2 && roles.contains(&format!("{id} {} {is_learner}", url(1))), "{roles:?}");
    }
}
