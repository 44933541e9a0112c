//! Runs the simulation with fixed seeds. The program itself refuses to start if a controller has no scene.

use std::process::{Command, Output};

/// Each scene gets several of them.
#[cfg(feature = "system-tests")]
const SEEDS: &str = "300";
/// About one for each case that allows crashes.
#[cfg(feature = "system-tests")]
const CASE_SEEDS: &str = "78";

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_rudder-simulate")).args(arguments).output().unwrap()
}

fn passing(arguments: &[&str]) -> String {
    let output = simulate(arguments);
    let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{text}{errors}");
    text
}

#[cfg(feature = "system-tests")]
#[test]
fn the_seeds_pass_and_each_repeats_alone() {
    let all = passing(&["--seeds", SEEDS]);
    // A result line begins with the scene and its arguments, and has a hash of all writes and their times.
    let seeds: Vec<&str> = all.lines().filter(|line| line.contains(" --seed ")).collect();
    assert_eq!(seeds.len().to_string(), SEEDS);
    let help = passing(&["--help"]);
    let (_, faults) = help.split_once("Possible values:").unwrap();
    let faults = faults.lines().filter_map(|line| line.trim().strip_prefix("- ")?.split_once(':'));
    let faults: Vec<String> = faults.map(|(name, _)| name.replace('-', "")).collect();
    let summary = all.lines().last().unwrap().to_lowercase();
    assert!(!faults.is_empty() && faults.iter().all(|fault| summary.contains(fault)), "{faults:?} in {summary}");
    for fault in ["ApiServerCrash", "SecondLeader", "StoreRestored", "NodeVanishes"] {
        let line = seeds.iter().rfind(|line| line.contains(fault)).expect("the fault occurs");
        let (run, _) = line.split_once(':').unwrap();
        let arguments: Vec<&str> = ["--tell", "--scene"].into_iter().chain(run.split(' ')).collect();
        let again = passing(&arguments);
        assert!(again.lines().any(|other| other == *line), "not deterministic: first\n{line}\nand then\n{again}");
    }
}

#[cfg(feature = "system-tests")]
#[test]
fn the_cases_pass_with_and_without_crashes() {
    passing(&["--cases", "--seeds", CASE_SEEDS]);
}

#[cfg(feature = "system-tests")]
#[test]
fn generated_objects_are_refused_or_stored_and_harm_nobody() {
    // One seed for each base object.
    let all = passing(&["objects", "--seeds", "75", "--size", "100"]);
    let (_, rest) = all.lines().last().unwrap().split_once("failed, ").unwrap();
    let accepted: u32 = rest.split_once('%').unwrap().0.parse().unwrap();
    assert!(accepted > 70, "{all}");
}

#[test]
fn printed_requests_follow_from_the_seed_and_stay_in_their_namespace() {
    let print = || passing(&["objects", "--print", "team", "--seeds", "30", "--size", "10"]);
    let all = print();
    assert!(all == print() && all.lines().count() > 30);
    for line in all.lines() {
        let request: serde_json::Value = serde_json::from_str(line).unwrap();
        let path = request["path"].as_str().unwrap();
        assert!(path.contains("/namespaces/team/") && !path.contains("/status"), "{path}");
    }
}

#[test]
fn a_controller_without_a_scene_is_an_error() {
    let output = simulate(&["--scenes", concat!(env!("CARGO_MANIFEST_DIR"), "/tests")]);
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("-controller has no scene"));
}
