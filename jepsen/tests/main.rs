//! Short runs of the harness's commands. They are one test program, so that they are linked once.

mod binaries;

mod check;
mod damage;
mod differential;
mod disks;
mod etcdctl;
mod gateway;
mod images;
mod kill;
mod power_cut;
mod probe;
mod reconfigure;
mod simulation;
mod workloads;

/// Cargo does not look for test files here, so one that is not listed above would never run.
#[test]
fn every_test_file_is_a_module() {
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests")).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        if let Some(module) = file.strip_suffix(".rs").filter(|module| *module != "main") {
            assert!(include_str!("main.rs").contains(&format!("\nmod {module};")), "main.rs lacks {file}");
        }
    }
}
