//! Runs the Python tests of `script/long-run benchmark`: its table, and how it keeps the results of its parts.

use std::process::Command;

#[test]
fn the_tests_of_the_table_and_of_the_results_pass() {
    let run = concat!(env!("CARGO_MANIFEST_DIR"), "/../kubernetes/testing/testbed/runs/benchmark");
    let arguments = ["-B", "-m", "unittest", "test_table", "test_results"];
    let output = Command::new("python3").args(arguments).current_dir(run).output().expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
