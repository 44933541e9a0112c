//! A wall clock that jumps for every `rudder` of a scenario, also for those that run. Monotonic timers do not follow.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

use testkit::{Machine, lan::SHARED};

use crate::doctor::SHIFTED;

/// Installs `program` as the machine's `rudder`, on this clock.
pub fn install(machine: &Machine, program: impl AsRef<Path>) {
    add_hours(0);
    let path = format!("{SHARED}/rudder-{}", machine.name());
    let program = program.as_ref().display();
    // libfaketime names its files in /dev/shm by process ID, which is not unique among the machines.
    let script = format!(
        "#!/bin/sh\n\
         if mkdir /run/own-shm 2>/dev/null; then mount -t tmpfs tmpfs /dev/shm; fi\n\
         exec env {SHIFTED}_TIMESTAMP_FILE={SHARED}/clock FAKETIME_CACHE_DURATION=1 '{program}' \"$@\"\n"
    );
    fs::write(&path, script).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    machine.set_program(path);
}

pub async fn an_hour_passes() {
    add_hours(1);
    // libfaketime's cache expires by whole seconds, and without an event.
    tokio::time::sleep(Duration::from_secs(2)).await;
}

fn add_hours(hours: u32) {
    let path = format!("{SHARED}/clock");
    let next = format!("{SHARED}/clock.next");
    let passed: u32 = fs::read_to_string(&path).map_or(0, |text| text.trim_matches(['+', 'h', '\n']).parse().unwrap());
    fs::write(&next, format!("+{}h\n", passed + hours)).unwrap();
    fs::rename(next, path).unwrap();
}
