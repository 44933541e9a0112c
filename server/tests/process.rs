//! The process: endpoints, signals, and what it refuses to start with.

use std::{
    collections::HashSet,
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::process::CommandExt as _,
    process::Command,
    time::{Duration, Instant},
};

use crate::member::{Member, command, free_ports, get, refusal};

#[test]
fn a_port_is_given_to_one_test_only() {
    let ports: HashSet<u16> = (0..250).flat_map(|_| free_ports::<2>()).collect();
    assert_eq!(ports.len(), 500);
}

#[test]
fn the_endpoints_answer_on_the_client_port() {
    let dir = tempfile::tempdir().unwrap();
    let [metrics] = free_ports();
    let member = Member::start(dir.path(), &[&format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")]);
    member.wait_for_log("cluster version is updated");
    let (code, version) = member.get("/version");
    assert_eq!(code, 200);
    let version: serde_json::Value = serde_json::from_str(&version).unwrap();
    assert_eq!(version["etcdserver"], "3.7.1");
    assert_eq!(version["etcdcluster"], "3.7.0");
    assert_eq!(version["pintle"], env!("CARGO_PKG_VERSION"));
    assert_eq!(member.get("/health"), (200, r#"{"health":"true","reason":""}"#.into()));
    assert_eq!(member.get("/livez"), (200, "ok\n".into()));
    assert_eq!(member.get("/livez/serializable_read"), (200, "ok\n".into()));
    let (code, verbose) = member.get("/readyz?verbose&exclude=non_learner");
    assert_eq!(code, 200);
    assert_eq!(verbose, "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n");
    assert_eq!(member.get("/nowhere").0, 404);
    for port in [member.client, metrics] {
        let (code, page) = get(port, "/metrics");
        assert_eq!(code, 200);
        assert!(page.contains("\netcd_server_has_leader 1\n"), "{page}");
    }
    assert_eq!(get(metrics, "/health").0, 200);
    let (code, members) = get(member.peer, "/members");
    assert_eq!(code, 200);
    let members: serde_json::Value = serde_json::from_str(&members).unwrap();
    assert_eq!(members[0]["peerURLs"][0], format!("http://127.0.0.1:{}", member.peer));
    assert_eq!(get(member.peer, "/version").0, 200);
    assert_eq!(member.stop(), Some(0));
}

#[test]
fn http_may_have_a_listener_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let [http] = free_ports();
    let member = Member::start(dir.path(), &[&format!("--listen-client-http-urls=http://127.0.0.1:{http}")]);
    assert_eq!(get(http, "/health").0, 200);
    assert_eq!(member.get("/health").0, 404);
}

#[test]
fn the_wildcard_address_serves_both_families() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer, metrics] = free_ports();
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    let named = if has_ipv6 { format!(",http://[::1]:{metrics}") } else { String::new() };
    let flags = [
        format!("--listen-client-urls=http://0.0.0.0:{client}"),
        format!("--listen-metrics-urls=http://0.0.0.0:{metrics}{named}"),
    ];
    let _member = Member::start_on(dir.path(), client, peer, &[&flags[0], &flags[1]]);
    for port in [client, metrics] {
        assert_eq!(get(port, "/health").0, 200);
        assert_eq!(std::net::TcpStream::connect(("::1", port)).is_ok(), has_ipv6);
    }
}

#[test]
fn both_signals_end_it_in_order() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::start(dir.path(), &[]);
        member.signal(signal);
        assert_eq!(member.exit_code(), Some(0));
    }
}

#[test]
fn version_and_help_are_printed() {
    let binary = || std::process::Command::new(env!("CARGO_BIN_EXE_pintle"));
    let version = binary().arg("-version").output().unwrap();
    assert!(version.status.success());
    assert!(String::from_utf8(version.stdout).unwrap().starts_with("etcd Version: 3.7.1\n"));
    let help = binary().arg("--help").output().unwrap();
    assert!(help.status.success() && String::from_utf8(help.stdout).unwrap().contains("--initial-cluster"));
}

#[test]
fn a_wrong_flag_is_refused_with_the_right_one() {
    let dir = tempfile::tempdir().unwrap();
    let (code, text) = refusal(command(dir.path(), 1, 2).arg("--hartbeat-interval=1"));
    assert_eq!(code, 2);
    assert!(text.contains("--hartbeat-interval") && text.contains("--heartbeat-interval"), "{text}");
    let (code, text) = refusal(command(dir.path(), 1, 2).arg("--election-timeout=100"));
    assert_eq!(code, 1);
    assert!(text.contains("--election-timeout[100ms]"), "{text}");
    let (code, text) = refusal(command(dir.path(), 1, 2).arg("--discovery=x"));
    assert_eq!(code, 2);
    assert!(text.contains("--discovery"), "{text}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing was written");
}

#[test]
fn a_port_in_use_is_named_with_its_flag() {
    let dir = tempfile::tempdir().unwrap();
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let [free] = free_ports();
    let taken = held.local_addr().unwrap().port();
    for (client, peer, flag) in [(taken, free, "--listen-client-urls"), (free, taken, "--listen-peer-urls")] {
        let (code, text) = refusal(&mut command(dir.path(), client, peer));
        assert_eq!(code, 1);
        assert!(text.contains(flag) && text.contains(&format!("127.0.0.1:{taken}")), "{text}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing was written");
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &[]);
    let [client] = free_ports();
    // A second process of the same member, so that only the lock stands against it.
    let mut second = command(dir.path(), client, member.peer);
    let [listen_peer] = free_ports();
    let (code, text) = refusal(second.arg(format!("--listen-peer-urls=http://127.0.0.1:{listen_peer}")));
    assert_eq!(code, 1);
    assert!(text.contains("another process uses this data directory"), "{text}");
    assert_eq!(member.stop(), Some(0));
}

#[test]
fn a_directory_of_etcd_that_cannot_be_read_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    fs::write(dir.path().join("member/snap/db"), "").unwrap();
    let [client, peer] = free_ports();
    let (code, text) = refusal(&mut command(dir.path(), client, peer));
    assert_eq!(code, 1);
    assert!(text.contains("member/snap/db"), "{text}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was written");
}

#[test]
fn a_member_with_data_stays_who_it_is_whatever_the_founding_flags_say() {
    let dir = tempfile::tempdir().unwrap();
    let members = |flags: &[&str]| {
        // On other ports each time.
        let member = Member::start(dir.path(), flags);
        let (_, text) = get(member.peer, "/members");
        let listed: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((member.get("/health").0, listed.as_array().unwrap().len()), (200, 1), "{flags:?}");
        (listed[0]["id"].clone(), listed[0]["peerURLs"].clone())
    };
    let stale = [
        "--initial-cluster=default=http://127.0.0.1:1",
        "--initial-cluster=other=http://127.0.0.1:1",
        "--initial-cluster=x",
    ];
    for flag in stale {
        let [client, peer] = free_ports();
        let (code, text) = refusal(command(dir.path(), client, peer).arg(flag));
        assert!(code == 1 && text.contains("--initial-cluster"), "without data: {text}");
    }
    let first = members(&[]);
    for flag in stale.into_iter().chain(["--name=renamed", "--initial-cluster-token=other"]) {
        assert_eq!(members(&[flag]), first, "{flag}");
    }
}

#[test]
fn a_damaged_store_is_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &[]);
    let (client, peer) = (member.client, member.peer);
    assert_eq!(member.stop(), Some(0));
    let mut damaged = 0;
    for generation in fs::read_dir(dir.path().join("member/store")).unwrap() {
        let generation = generation.unwrap().path();
        let files = generation.is_dir().then(|| fs::read_dir(generation).unwrap());
        for file in files.into_iter().flatten().map(|file| file.unwrap().path()) {
            if file.extension().is_some_and(|extension| extension == "sst") {
                let mut bytes = fs::read(&file).unwrap();
                bytes[..32].iter_mut().for_each(|byte| *byte ^= 0xff);
                fs::write(&file, bytes).unwrap();
                damaged += 1;
            }
        }
    }
    assert!(damaged > 0, "the store has files after an orderly stop");
    let (code, text) = refusal(&mut command(dir.path(), client, peer));
    assert_eq!(code, 1);
    assert!(text.contains("damaged") && text.contains("member/store"), "{text}");
}

#[test]
fn the_log_goes_where_it_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let outputs = format!("--log-outputs=stderr,{}", log.display());
    let member = Member::start(&dir.path().join("data"), &[&outputs, "--log-format=console", "--max-wals=3"]);
    let warning = member.wait_for_log("--max-wals");
    assert!(warning.contains("\twarn\t"), "{warning}");
    assert_eq!(member.stop(), Some(0));
    let written = fs::read_to_string(log).unwrap();
    assert!(written.contains("ready to serve client requests") && written.contains(&warning), "{written}");
}

/// A member whose limits of open files are these.
fn with_open_files(dir: &std::path::Path, soft: u64, hard: u64) -> Member {
    let [client, peer] = free_ports();
    let mut command = command(dir, client, peer);
    // SAFETY: the call is one that may be made between fork and exec.
    unsafe {
        command.pre_exec(move || {
            let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
            if libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0 {
                Ok(())
            } else {
                Err(std::io::Error::last_os_error())
            }
        })
    };
    Member::start_command(dir, client, peer, command)
}

#[test]
fn the_limit_of_open_files_is_raised_to_what_is_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let member = with_open_files(dir.path(), 512, 2048);
    assert!(member.get("/metrics").1.contains("\nprocess_max_fds 2048\n"));
}

#[test]
fn a_connection_too_many_is_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let member = with_open_files(dir.path(), 250, 250);
    // Whoever comes when all places are taken; some are taken by the process itself.
    let taken: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(("127.0.0.1", member.client)).unwrap()).collect();
    let (code, why) = member.get("/health");
    assert_eq!((code, why.as_str()), (503, "too many open connections\n"));
    let mut grpc = TcpStream::connect(("127.0.0.1", member.client)).unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    grpc.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    grpc.read_to_end(&mut answer).unwrap();
    assert!(answer.ends_with(b"too many open connections"), "{answer:?}");
    member.wait_for_log("too many open connections, further ones are refused");
    drop(taken);
    let end = Instant::now() + Duration::from_secs(10);
    while member.get("/health").0 != 200 {
        assert!(Instant::now() < end, "the places are not given back");
    }
}

#[cfg(feature = "system-tests")]
#[test]
fn a_panic_while_applying_ends_the_process() {
    struct Nobody;
    impl storage::Observer for Nobody {
        fn applied(&self, _: storage::Change) {}
        fn restored(&self, _: i64, _: i64) {}
    }
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = free_ports();
    assert_eq!(Member::start_on(dir.path(), client, peer, &[]).stop(), Some(0));
    // No revision follows the highest one.
    let store = dir.path().join("member/store");
    let options = storage::Options { observer: std::sync::Arc::new(Nobody), cache_bytes: 1 << 20 };
    let applied = storage::Store::open(&store, options).unwrap().applied();
    storage::settle(&store, Some(i64::MAX), &applied, &[]).unwrap();

    let member = Member::start_on(dir.path(), client, peer, &[]);
    let mut put = Command::new(launch::etcd().with_file_name("etcdctl"));
    assert!(!put.args(["--endpoints", &member.endpoint(), "put", "k", "v"]).output().unwrap().status.success());
    member.wait_for_log("applying the log has panicked");
    assert_eq!(member.exit_code(), Some(1));
}

#[test]
fn the_version_and_the_help_end_quietly_at_a_closed_pipe() {
    for flag in ["--version", "--help"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = Command::new(env!("CARGO_BIN_EXE_pintle")).arg(flag).stdout(writer).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{flag}: {output:?}");
    }
}
