//! A short run with one fault of each sort. It does not enforce the goals for pauses, which a busy machine misses.

use std::{path::Path, process::Command};

#[test]
fn a_cluster_survives_the_loss_of_any_server() {
    let program = Path::new(env!("CARGO_BIN_EXE_rudder-jepsen"));
    let rudder = program.with_file_name("rudder");
    assert!(rudder.exists(), "{} is missing: build the whole workspace, as script/test does", rudder.display());
    let faults = "kill,partition-leader,pause,partition-one-way,replace-server";
    let status =
        Command::new(program).args(["run", "--nemesis", faults, "--hold", "6", "--binary"]).arg(rudder).status();
    assert!(status.unwrap().success());
}
