//! Data directories that are moved, copied, or opened by etcd by mistake.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use launch::local_url;
use tempfile::TempDir;

use crate::{
    etcd::{Etcd, etcdctl},
    member::{Member, free_ports, refusal},
};

/// One member's flags, which etcd and Pintle are both started with. Paths are relative to `root`.
struct Setup {
    root: TempDir,
    client: u16,
    peer: u16,
    flags: Vec<String>,
}

impl Setup {
    fn new(flags: &[&str]) -> Setup {
        let [client, peer] = free_ports();
        Setup {
            root: TempDir::new().unwrap(),
            client,
            peer,
            flags: flags.iter().map(|flag| flag.to_string()).collect(),
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn member_flags(&self) -> Vec<String> {
        let peer = local_url(self.peer);
        let own = [format!("--initial-advertise-peer-urls={peer}"), format!("--initial-cluster=default={peer}")];
        [&own, &self.flags[..]].concat()
    }

    fn command(&self, program: &Path) -> Command {
        let client = local_url(self.client);
        let mut command = Command::new(program);
        command.current_dir(self.root.path()).args(self.member_flags());
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &local_url(self.peer)]);
        command
    }

    fn start(&self, command: Command) -> Member {
        Member::start_command(self.root.path(), self.client, self.peer, command)
    }

    fn pintle(&self) -> Member {
        self.start(self.command(pintle()))
    }

    /// Runs etcd, writes these keys, and stops it.
    fn run_etcd(&self, keys: &[&str]) {
        let etcd = self.start(self.command(&launch::etcd()));
        keys.iter().for_each(|key| self.put(key));
        etcd.stop();
    }

    /// Runs Pintle, writes a key, and kills it: the key is in the log only.
    fn run_pintle(&self, key: &str) {
        let _member = self.pintle();
        self.put(key);
    }

    /// Starts a program that must not serve; returns its log.
    fn refused(&self, program: &Path, flags: &[&str]) -> String {
        let command = self.command(program);
        let mut bounded = Command::new("timeout");
        bounded.current_dir(self.root.path()).arg("20").arg(program).args(command.get_args()).args(flags);
        let (code, said) = refusal(&mut bounded);
        assert!(matches!(code, 1 | 2), "exit code {code}: {said}");
        said
    }

    fn put(&self, key: &str) {
        etcdctl(&["--endpoints", &local_url(self.client), "put", key, "v"]);
    }

    fn keys(&self) -> Vec<String> {
        let keys = etcdctl(&["--endpoints", &local_url(self.client), "get", "", "--prefix", "--keys-only"]);
        keys.split_whitespace().map(String::from).collect()
    }

    fn keys_of_pintle(&self) -> Vec<String> {
        let _member = self.pintle();
        self.keys()
    }

    fn shell(&self, script: &str) {
        assert!(Command::new("sh").current_dir(self.root.path()).args(["-ec", script]).status().unwrap().success());
    }

    /// Makes a directory as earlier releases left it: with nothing that stops etcd.
    fn remove_guards(&self) {
        self.shell("find . -type f \\( -name snap -o -name .pintle.wal \\) -delete");
    }

    /// `pintle import` of a snapshot with the key "imported".
    fn import(&self, flags: &[&str]) -> (i32, String) {
        let etcd = Etcd::start(&self.path("source"), &[]);
        let snapshot = self.path("snapshot");
        etcdctl(&["--endpoints", &etcd.endpoint(), "put", "imported", "v"]);
        etcdctl(&["--endpoints", &etcd.endpoint(), "snapshot", "save", snapshot.to_str().unwrap()]);
        let mut import = Command::new(pintle());
        refusal(import.current_dir(self.root.path()).args(["import", "snapshot"]).args(self.member_flags()).args(flags))
    }
}

fn pintle() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_pintle"))
}

const ONE_DISK: &[&str] = &["--data-dir=data"];
const TWO_DISKS: &[&str] = &["--data-dir=data", "--wal-dir=wal"];
/// etcd and Pintle then have different data directories, and the same one for the log.
const ONLY_WAL_DIR: &[&str] = &["--wal-dir=wal"];

#[test]
fn etcd_refuses_pintles_directories_also_those_of_an_earlier_release_once_opened() {
    for flags in [ONE_DISK, TWO_DISKS, ONLY_WAL_DIR] {
        let setup = Setup::new(flags);
        setup.run_pintle("a");
        setup.refused(&launch::etcd(), &[]);
        setup.remove_guards();
        setup.run_pintle("b");
        setup.refused(&launch::etcd(), &[]);
        assert_eq!(setup.keys_of_pintle(), ["a", "b"], "{flags:?}");
    }
}

/// As etcd's page on disaster recovery does it.
#[test]
fn a_snapshot_restored_under_etcds_default_name_is_found_without_data_dir() {
    for flags in [&[], ONLY_WAL_DIR] {
        let setup = Setup::new(flags);
        assert_eq!(setup.import(&["--data-dir=default.etcd"]).0, 0);
        setup.run_pintle("later");
        assert_eq!(setup.keys_of_pintle(), ["imported", "later"], "{flags:?}");
    }
}

#[test]
fn etcd_refuses_an_imported_directory_that_was_never_started() {
    for flags in [ONE_DISK, ONLY_WAL_DIR] {
        let setup = Setup::new(flags);
        assert_eq!(setup.import(&[]).0, 0);
        setup.refused(&launch::etcd(), &[]);
        assert_eq!(setup.keys_of_pintle(), ["imported"], "{flags:?}");
    }
}

#[test]
fn a_store_whose_log_etcd_has_deleted_is_recovered_on_request() {
    for flags in [ONE_DISK, TWO_DISKS, ONLY_WAL_DIR] {
        let setup = Setup::new(flags);
        let member = setup.pintle();
        setup.put("a");
        assert_eq!(member.stop(), Some(0));
        setup.remove_guards();
        setup.run_etcd(&[]);
        let said = setup.refused(pintle(), &[]);
        assert!(said.contains("up to revision 2") && said.contains("--force-new-cluster"), "{said}");
        let mut forced = setup.command(pintle());
        forced.arg("--force-new-cluster");
        let member = setup.start(forced);
        setup.put("b");
        drop(member);
        assert_eq!(setup.keys_of_pintle(), ["a", "b"], "{flags:?}");
    }
}

#[test]
fn forcing_a_new_cluster_without_data_warns_that_the_store_is_empty() {
    let setup = Setup::new(&["--data-dir=mistyped", "--force-new-cluster"]);
    let warning = setup.pintle().wait_for_log("--force-new-cluster found no data in mistyped");
    assert!(warning.contains(r#""level":"warn""#) && warning.contains("check --data-dir"), "{warning}");
}

#[test]
fn a_member_whose_only_copy_was_in_the_deleted_log_does_not_start_empty() {
    let setup = Setup::new(ONLY_WAL_DIR);
    setup.run_pintle("a");
    setup.remove_guards();
    setup.run_etcd(&[]);
    let said = setup.refused(pintle(), &["--force-new-cluster"]);
    assert!(said.contains("etcd has replaced") && said.contains("backup"), "{said}");
}

#[test]
fn etcds_writes_are_noticed_in_a_directory_that_was_moved_or_copied() {
    for (flags, relocate) in [(ONE_DISK, "mv"), (ONE_DISK, "cp -a"), (&[], "mv"), (&[], "cp -a")] {
        let original = Setup::new(flags);
        original.run_etcd(&["a"]);
        original.run_pintle("b");
        let other = Setup { client: original.client, peer: original.peer, ..Setup::new(flags) };
        original.shell(&format!("{relocate} * {}", other.root.path().display()));
        if relocate != "mv" {
            original.run_etcd(&["in the original"]);
        }
        assert_eq!(other.keys_of_pintle(), ["a", "b"], "{flags:?} {relocate}");
        other.run_etcd(&["c"]);
        let said = other.refused(pintle(), &[]);
        assert!(said.contains("etcd has run on this data directory since") && !said.contains("remove"), "{said}");
    }
}

#[test]
fn an_empty_etcd_after_a_take_over_is_ignored() {
    let setup = Setup::new(ONE_DISK);
    setup.run_etcd(&["a"]);
    setup.run_pintle("b");
    setup.shell("rm -r data/member");
    setup.run_etcd(&[]);
    let member = setup.pintle();
    member.wait_for_log("etcd's store is empty");
    assert_eq!(setup.keys(), ["a", "b"]);
}

#[test]
fn a_restore_after_a_take_over_is_not_ignored() {
    for (flags, etcd, taken_over) in [(ONE_DISK, "data", "data/pintle"), (&[], "default.etcd", "default.pintle")] {
        let mut setup = Setup::new(flags);
        setup.run_etcd(&["a"]);
        setup.run_pintle("b");
        assert_eq!(setup.import(&["--data-dir=restored"]).0, 0);
        setup.shell(&format!("mv {etcd}/member before; mv restored/member {etcd}"));
        let said = setup.refused(pintle(), &[]);
        assert!(said.contains(&format!("move {taken_over} away and start with --data-dir={etcd}")), "{said}");
        setup.shell(&format!("mv {taken_over} aside"));
        setup.flags = vec![format!("--data-dir={etcd}")];
        assert_eq!(setup.keys_of_pintle(), ["imported"], "{flags:?}");
    }
}

#[test]
fn the_log_of_a_take_over_survives_etcd_and_a_second_take_over() {
    let setup = Setup::new(TWO_DISKS);
    setup.run_etcd(&["a"]);
    setup.run_pintle("b");
    setup.run_etcd(&["c"]);
    // As the refusal advises; the first take-over must stay usable.
    setup.shell("mv data/pintle first");
    assert_eq!(setup.keys_of_pintle(), ["a", "c"]);
    setup.shell("rm -r data/* wal/*.wal wal/pintle; mv first data/pintle; mv wal/pintle.old-1 wal/pintle");
    setup.refused(&launch::etcd(), &[]);
    assert_eq!(setup.keys_of_pintle(), ["a", "b"]);
}

#[test]
fn a_copy_does_not_share_the_log_of_a_running_member() {
    let setup = Setup::new(TWO_DISKS);
    setup.run_pintle("a");
    setup.shell("cp -a data copy");
    let _member = setup.pintle();
    let [client, peer] = free_ports().map(local_url);
    let said =
        setup.refused(pintle(), &["--data-dir=copy", "--listen-client-urls", &client, "--listen-peer-urls", &peer]);
    assert!(said.contains("another process uses this directory for its log"), "{said}");
}

#[test]
fn an_interrupted_import_does_not_start_as_an_empty_member() {
    let setup = Setup::new(ONE_DISK);
    fs::create_dir_all(setup.path("data/member.partial/store")).unwrap();
    let said = setup.refused(pintle(), &[]);
    assert!(said.contains("member.partial") && said.contains("interrupted"), "{said}");
    assert_eq!(setup.import(&[]).0, 0);
    assert_eq!(setup.keys_of_pintle(), ["imported"]);
}

#[test]
fn an_unused_default_directory_of_etcd_is_named() {
    let setup = Setup::new(&[]);
    drop(setup.pintle());
    setup.run_etcd(&["a"]);
    assert!(setup.pintle().wait_for_log("default.etcd").contains("default.pintle"));
}

#[test]
fn a_take_over_is_found_whether_or_not_etcds_default_directory_is_named() {
    let named = vec!["--data-dir=default.etcd".to_string()];
    for (first, second) in [(named.clone(), vec![]), (vec![], named)] {
        let mut setup = Setup { flags: first, ..Setup::new(&[]) };
        setup.run_etcd(&["a"]);
        setup.run_pintle("b");
        setup.flags = second;
        assert_eq!(setup.keys_of_pintle(), ["a", "b"], "{:?}", setup.flags);
    }
}

#[test]
fn an_import_of_etcds_files_says_that_a_take_over_has_newer_data() {
    let setup = Setup::new(ONE_DISK);
    setup.run_etcd(&["a"]);
    setup.run_pintle("b");
    let import = Command::new(pintle()).current_dir(setup.root.path()).args(["import", "data"]).output().unwrap();
    assert!(import.status.success() && String::from_utf8_lossy(&import.stdout).contains("data/pintle"), "{import:?}");
}

#[test]
fn a_bump_that_leaves_no_room_for_revisions_is_refused() {
    for bump in [i64::MAX, 1 << 62] {
        let setup = Setup::new(ONE_DISK);
        let (code, said) = setup.import(&[&format!("--bump-revision={bump}"), "--mark-compacted"]);
        assert!(code == 1 && said.contains("--bump-revision is too large"), "{said}");
        assert!(!setup.path("data").exists());
    }
}

#[test]
fn the_flags_of_etcd_3_4_are_taken() {
    let mut setup = Setup::new(ONE_DISK);
    setup.run_pintle("a");
    let flags = "--proxy=off --proxy-failure-wait 5000 --proxy-refresh-interval=1 --proxy-dial-timeout=1 \
        --proxy-write-timeout=1 --proxy-read-timeout=0 --debug=false --log-package-levels etcdmain=INFO --logger=capnslog \
        --log-output=stderr --experimental-enable-v2v3= --next-cluster-version-compatible --peer-election-timeout=1 --force \
        --discovery-fallback=proxy --discovery-proxy=http://127.0.0.1:1 --discovery=http://127.0.0.1:1/token";
    setup.flags.extend(flags.split(' ').map(String::from));
    assert_eq!(setup.keys_of_pintle(), ["a"]);
    assert!(setup.refused(pintle(), &["--proxy=on"]).contains("--proxy"));
}

#[test]
fn a_snapshot_restored_with_only_a_data_dir_starts_with_the_members_flags() {
    let setup = Setup::new(ONE_DISK);
    let defaults =
        ["--initial-advertise-peer-urls=http://localhost:2380", "--initial-cluster=default=http://localhost:2380"];
    assert_eq!(setup.import(&defaults).0, 0);
    assert_eq!(setup.keys_of_pintle(), ["imported"]);
}

#[test]
fn a_take_over_accepts_the_stale_flags_that_etcd_runs_with() {
    for flags in [ONE_DISK, &[]] {
        let mut setup = Setup::new(flags);
        setup.run_etcd(&["a"]);
        let stale =
            "--initial-cluster=gone=http://127.0.0.1:1, --auto-compaction-mode=revision --auto-compaction-retention=5m";
        setup.flags.extend(stale.split(' ').map(String::from));
        setup.run_etcd(&["b"]);
        setup.run_pintle("c");
        assert_eq!(setup.keys_of_pintle(), ["a", "b", "c"], "{flags:?}");
    }
}
