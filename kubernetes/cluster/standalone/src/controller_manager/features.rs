//! The features of the controllers that `--feature-gates` and `--emulated-version` turn on and off.

use controllers::Tuning;
use flags::{Flags, TypedFlag};
use schema::version::{MAJOR, MINOR, RELEASE};

flags::declare! {
    pub const FLAGS = {
        /// Turns off the features that Kubernetes turned on after this version, unless --feature-gates names them. The
        /// oldest version is 1.36.
        EMULATED_VERSION: Option<String> = "emulated-version";
        /// Has no effect on the controllers. The oldest version is 1.35.
        MIN_COMPATIBILITY_VERSION: Option<String> = "min-compatibility-version";
    }
}

/// The minor version of Kubernetes in Rudder's first release.
const OLDEST_EMULATED: u32 = 36;

struct Switch {
    gate: &'static str,
    /// The minor version from which the feature is on by default.
    on_since: u32,
    field: fn(&mut Tuning) -> &mut bool,
}

const SWITCHES: &[Switch] = &[
    Switch { gate: "HPAScaleToZero", on_since: 37, field: |it| &mut it.autoscaler_scale_to_zero },
    Switch { gate: "MaxUnavailableStatefulSet", on_since: 37, field: |it| &mut it.stateful_set_max_unavailable },
    Switch { gate: "PersistentVolumeClaimUnusedSinceTime", on_since: 37, field: |it| &mut it.claim_unused_condition },
    Switch { gate: "StorageVersionMigrator", on_since: 37, field: |it| &mut it.storage_version_migration },
];

fn find(gate: &str) -> Option<&'static Switch> {
    SWITCHES.iter().find(|switch| switch.gate == gate.trim_start_matches("kube:"))
}

/// Whether the controllers implement both states of a gate.
pub fn is_switch(gate: &str) -> bool {
    find(gate).is_some()
}

/// `gates` are names and states, of which the last one counts.
pub fn switch<'a>(
    tuning: &mut Tuning,
    flags: &Flags,
    gates: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), flags::Error> {
    minor_version(flags, MIN_COMPATIBILITY_VERSION, OLDEST_EMULATED - 1)?;
    if let Some(emulated) = minor_version(flags, EMULATED_VERSION, OLDEST_EMULATED)? {
        for switch in SWITCHES {
            *(switch.field)(tuning) = switch.on_since <= emulated;
        }
    }
    for (gate, state) in gates {
        if let Some(switch) = find(gate) {
            *(switch.field)(tuning) = go_strconv::parse_bool(state) == Some(true);
        }
    }
    Ok(())
}

/// Reads a version such as `1.36` or `kube=1.36`.
fn minor_version(flags: &Flags, flag: TypedFlag<Option<String>>, oldest: u32) -> Result<Option<u32>, flags::Error> {
    let Some(given) = flags.get(flag)? else { return Ok(None) };
    let newest = MINOR.parse().expect("the minor version is a number");
    match (oldest..=newest).find(|minor| given.trim_start_matches("kube=") == format!("{MAJOR}.{minor}")) {
        None => Err(flag.invalid(&given, &format!("Rudder supports {MAJOR}.{oldest} to {RELEASE}"))),
        minor => Ok(minor),
    }
}
