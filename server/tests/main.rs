//! Tests of the `pintle` program. They are one test program, so that they are linked once and run side by side.

#![cfg_attr(not(feature = "system-tests"), allow(dead_code, unused_imports, reason = "the system tests use them"))]

#[cfg(feature = "system-tests")]
mod browser;
mod certs;
mod doors;
#[cfg(feature = "system-tests")]
mod etcd;
mod member;
mod recorded;
mod same;

mod alarms;
mod auth;
mod backup;
mod concurrency;
mod config;
mod console;
#[cfg(feature = "system-tests")]
mod console_page;
mod corruption;
#[cfg(feature = "system-tests")]
mod data_dir;
mod distributed_tracing;
mod embedded;
mod failover;
mod floods;
mod footprint;
mod gateway;
mod grpc;
#[cfg(feature = "system-tests")]
mod import;
mod kv;
mod maintenance;
mod membership;
mod metrics;
mod monitoring;
mod no_leader;
mod peer_tls;
mod planted;
mod process;
#[cfg(feature = "system-tests")]
mod snapshot;
mod tls;
#[cfg(feature = "system-tests")]
mod v2;
mod version_skew;
mod written;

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
