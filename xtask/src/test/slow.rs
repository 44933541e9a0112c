//! The tests that take too long for `script/test`, or for `script/test --ci`. `--all` runs them.

use std::process::Command;

use anyhow::{Result, ensure};

use super::queue::Job;
use crate::command;

/// A test program, and parts of the names of its slow tests. An empty part stands for all of its tests.
type Table = [(&'static str, &'static [&'static str])];

/// Tests in the quick tier's programs that `script/test` leaves out. CI runs them.
pub const NOT_QUICK: &Table = &[
    (
        "kubernetes/components/apiserver:lib-apiserver",
        &["secretbox_decrypts_values_of_any_length", "generated_objects_and_their_summaries"],
    ),
    ("kubernetes/api/cel-rules:language", &["values_that_grow_stop_at_the_limit"]),
    ("kubernetes/api/cel-rules:malformed", &[""]),
    ("kubernetes/data/backup:lib-rudder_backup", &["no_uploaded_moment_is_lost"]),
    (
        "kubernetes/data/volume-backup:lib-rudder_volume_backup",
        &[
            "model::",
            "tests::access::",
            "tests::damage::",
            "tests::exposure::",
            "tests::keeping::",
            "tests::targets::",
            "tests::trials::",
            "tests::week::",
        ],
    ),
    (
        "kubernetes/components/ingress:lib-ingress",
        &["no_request_without_credentials_reaches", "a_connection_is_passed_through_only_if"],
    ),
    ("kubernetes/components/kubelet:lib-kubelet", &["generated_pods_are_planned"]),
    ("kubernetes/components/network:lib-network", &["any_changes_lead_to_the_table_that_is_planned"]),
    ("kubernetes/api/schema:garbage", &["yaml_alias_expansion_is_limited"]),
    ("raft:cluster", &["a_snapshot", "no_snapshot_is_made"]),
    ("server/offline:lib-offline", &["backup::retention::"]),
    ("server:pintle", &["backup::", "footprint::"]),
    ("storage:model", &[""]),
];

/// Tests of the system tier that `script/test --ci` leaves out. Most of `jepsen`'s need the optimized build.
pub const NOT_IN_CI: &Table = &[
    ("jepsen:lib-jepsen", &["ten_thousand_operations_of_ten_clients"]),
    (
        "jepsen:jepsen",
        &[
            "damage::",
            "disks::",
            "images::",
            "kill::",
            "probe::",
            "reconfigure::",
            "simulation::",
            "etcd_passes",
            "etcd_holds",
        ],
    ),
    (
        "kubernetes/rudder:servers",
        &[
            "automation::",
            "backups::guides::",
            "console::",
            "credentials::rotation::",
            "dev::twenty_run",
            "membership::a_lost_majority",
            "notifications::",
            "upgrade::",
            "why::",
        ],
    ),
];

/// Takes the slow tests out of the jobs.
pub fn without(table: &Table, jobs: Vec<Job>) -> Result<Vec<Job>> {
    let mut kept = Vec::new();
    for mut job in jobs {
        let parts = checked_parts(table, &job)?;
        if !parts.contains(&"") {
            job.command.args(parts.iter().map(|part| format!("--skip={part}")));
            kept.push(job);
        }
    }
    Ok(kept)
}

/// What [`without`] takes out.
pub fn only(table: &Table, jobs: Vec<Job>) -> Result<Vec<Job>> {
    let mut kept = Vec::new();
    for mut job in jobs {
        let parts = checked_parts(table, &job)?;
        if !parts.is_empty() {
            job.command.args(parts);
            kept.push(job);
        }
    }
    Ok(kept)
}

/// A line for each of the jobs that has slow tests.
pub fn describe(table: &Table, jobs: &[Job]) -> Vec<String> {
    let line = |job: &Job| match parts(table, job) {
        [] => None,
        [""] => Some(format!("the slow program {}", job.name)),
        parts => Some(format!("the slow tests of {}: {}", job.name, parts.join(", "))),
    };
    jobs.iter().filter_map(line).collect()
}

/// The names of all tests in a job's program.
pub fn tests_of(job: &Job) -> Result<Vec<String>> {
    let list = command::output(Command::new(job.command.get_program()).args(["--list", "--format", "terse"]))?;
    Ok(list.lines().filter_map(|line| Some(line.strip_suffix(": test")?.to_owned())).collect())
}

fn parts(table: &Table, job: &Job) -> &'static [&'static str] {
    table.iter().find(|(program, _)| *program == job.name).map_or(&[], |(_, parts)| parts)
}

/// Fails if a test was renamed, since it would silently return to the quick tier.
fn checked_parts(table: &Table, job: &Job) -> Result<&'static [&'static str]> {
    let parts = parts(table, job);
    if !parts.is_empty() {
        let tests = tests_of(job)?;
        for part in parts {
            let is_found = tests.iter().any(|test| test.contains(part));
            ensure!(is_found, "{} has no test with {part:?} in its name: correct {}", job.name, file!());
        }
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    /// Jobs that list the tests of this program.
    fn jobs() -> Vec<Job> {
        let job = |name: &str| {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(["--list", "--format", "terse"]);
            Job { name: name.to_owned(), command }
        };
        vec![job("fast"), job("mixed"), job("slow")]
    }

    fn selected(jobs: Vec<Job>) -> Vec<String> {
        let mut tests = Vec::new();
        for mut job in jobs {
            let list = command::output(&mut job.command).unwrap();
            tests.extend(list.lines().map(|test| format!("{} {test}", job.name)));
        }
        tests.sort();
        tests
    }

    #[test]
    fn each_test_is_either_slow_or_not() {
        let table: &Table = &[("mixed", &["test::slow::", "links::"]), ("slow", &[""])];
        let fast = selected(without(table, jobs()).unwrap());
        let slow = selected(only(table, jobs()).unwrap());
        assert!(slow.iter().any(|test| test.starts_with("mixed links::")));
        assert!(fast.iter().any(|test| test.starts_with("mixed lint::")));
        assert!(!fast.iter().any(|test| test.starts_with("slow ")));
        let mut both = [fast, slow].concat();
        both.sort();
        assert_eq!(both, selected(jobs()));
    }

    #[test]
    fn a_slow_test_that_does_not_exist_is_an_error() {
        let error = without(&[("mixed", &["no such name"])], jobs()).err().unwrap();
        assert!(error.to_string().starts_with("mixed has no test with \"no such name\""), "{error}");
    }
}
