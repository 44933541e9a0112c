//! What `pintle-bench` refuses before it starts a server.

use std::process::Command;

#[test]
fn several_servers_are_not_compared_with_upstreams_one() {
    for command in ["cluster", "production"] {
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new(env!("CARGO_BIN_EXE_pintle-bench"))
            .args([command, "--rudder=/", "--servers=3", "--upstream=/", "--etcd=/"])
            .current_dir(&dir)
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("--servers: upstream runs only as one"), "{error}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
