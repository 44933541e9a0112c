//! One case of the matrix of slow and hung disks, with a goal that a busy machine meets. Needs root.

use crate::binaries;

#[test]
fn a_leader_whose_tables_hang_is_replaced_and_unhealthy() {
    let pintle = binaries::pintle();
    let pintle = pintle.to_str().expect("the path is text");
    binaries::run(&["disks", "--binary", pintle, "--only", "hung-tables-leader", "--hold", "2", "--goal", "18"]);
}
