//! Machines that are more than one release apart.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use api_client::resource::NODES;
use memchr::memmem;
use schema::ObjectExt as _;
use testkit::{Lab, Machine, lan::SHARED, until};

use crate::PROGRAM;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// It is a version of CNI too, whose own version 0.4.0 is in the program as the same text.
const OLD_VERSION: &str = "0.3.0";

pub async fn only_a_stopped_cluster_skips_a_release(lab: Lab) {
    let [server, worker, second, third] = lab.machines();
    let old = Path::new(SHARED).join("rudder-old");
    copy_as_old_version(&old);
    let is_refused = async |machine: &Machine, peer: &str| {
        assert!(!machine.exited().await.success());
        let expected = format!("{peer} runs {OLD_VERSION}");
        assert!(machine.log().contains(&expected), "{}", machine.log());
    };
    // The next start is then the server's first with this version.
    let forget_version = || server.must(r#"sed -i '/"version"/d' /var/lib/rudder/server.json"#);

    server.start("").await;
    worker.set_program(&old);
    worker.join_worker(&server, "").await;
    let node = server.client().get(&NODES, "", worker.name()).await.unwrap();
    assert_eq!(node.annotation("rudder.io/version"), Some(OLD_VERSION));
    // An old worker holds up only an upgrade, and no restart.
    server.restart().await;
    server.stop().await;
    forget_version();
    server.respawn();
    is_refused(&server, &format!("the worker {}", worker.name())).await;

    // The Node of a dead worker locks nobody out.
    worker.stop().await;
    server.restart().await;
    server.stop().await;
    forget_version();

    // Nor does that of a worker that was upgraded and started first.
    worker.set_program(PROGRAM);
    worker.respawn();
    let connect = format!("bash -c ': </dev/tcp/{}/10250'", worker.address());
    until("the kubelet listens", async || server.run(&connect).0).await;
    server.restart().await;
    worker.ready().await;

    // No server joins an old one, and no machine starts beside it.
    second.join_server(&server, "").await;
    server.set_program(&old);
    server.restart().await;
    let old_server = format!("the server at {}", server.url());
    third.spawn(&server.join_arguments("--control-plane"));
    is_refused(&third, &old_server).await;
    third.must("test ! -e /var/lib/rudder/pki/ca.key");
    for machine in [&second, &worker] {
        machine.stop().await;
        machine.respawn();
        is_refused(machine, &old_server).await;
    }

    server.stop().await;
    server.set_program(PROGRAM);
    let machines = [&server, &second, &worker];
    for machine in machines {
        machine.respawn();
    }
    for machine in machines {
        machine.ready().await;
    }
}

/// Writes a copy of the program that calls itself [`OLD_VERSION`]. The copy accepts this program as its peer, like a
/// release that has no check.
fn copy_as_old_version(path: &Path) {
    let mut program = fs::read(PROGRAM).unwrap();
    let places: Vec<usize> = memmem::find_iter(&program, VERSION).collect();
    for place in places {
        program[place..place + VERSION.len()].copy_from_slice(OLD_VERSION.as_bytes());
    }
    fs::write(path, program).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}
