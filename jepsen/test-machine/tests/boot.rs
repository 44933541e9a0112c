//! Whether test machines work on this host. It takes seconds, so run it first on a new kind of host.

use std::path::Path;

use test_machine::{image, lan::Lan};

const LIMIT_BYTES: u64 = 64 << 20;

/// On cgroup v2, this needs the memory controller to be delegated through the test machine and the LAN's machine.
#[test]
fn a_nested_machine_runs_a_container_with_a_memory_limit() {
    test_machine::run(|| {
        let lan = Lan::new(Path::new("/run/lan"));
        let host = lan.host();
        host.must(&format!(
            "ctr -n k8s.io run --detach --null-io --cgroup /limited --memory-limit {LIMIT_BYTES} {} limited",
            image::NAME
        ));
        let limit = host.must(
            "cd /sys/fs/cgroup
             if [ -e cgroup.controllers ]; then cat limited/memory.max; else cat memory/limited/memory.limit_in_bytes; fi",
        );
        assert_eq!(limit, LIMIT_BYTES.to_string());
    });
}
