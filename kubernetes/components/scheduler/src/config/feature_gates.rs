//! The feature gates that turn parts of the scheduler off.

use super::{ConfigError, InvalidConfig, Options, command_line::FEATURE_GATES};
use crate::framework::{Plugin, Profile};

type TurnOff = fn(&mut Profile) -> Result<(), InvalidConfig>;

const GATES: [(&str, TurnOff); 3] = [
    ("DRADeviceTaintRules", |profile| {
        profile.applies_taint_rules = false;
        Ok(())
    }),
    ("StorageCapacityScoring", |profile| {
        profile.weights.set(Plugin::VolumeBinding, 0);
        if profile.storage_shape.is_some() { Err(InvalidConfig::StorageCapacityScoring) } else { Ok(()) }
    }),
    ("VolumeLimitScaling", |profile| {
        profile.checks_missing_drivers = false;
        Ok(())
    }),
];

impl Options {
    /// Turns off, in all profiles, the features whose last entry is `Name=false`. Other components' gates are ignored.
    pub(crate) fn apply_feature_gates(&mut self, gates: &[String]) -> Result<(), ConfigError> {
        for (name, turn_off) in GATES {
            let mut entries = gates.iter().filter_map(|gate| gate.split_once('='));
            let last = entries.rfind(|(gate, _)| gate.trim().trim_start_matches("kube:") == name);
            let Some((_, state)) = last else { continue };
            let invalid = |why: &str| FEATURE_GATES.invalid(&format!("{name}={state}"), why);
            if !go_strconv::parse_bool(state.trim()).ok_or_else(|| invalid("it is neither true nor false"))? {
                self.profiles.iter_mut().try_for_each(turn_off).map_err(|error| invalid(&error.to_string()))?;
            }
        }
        Ok(())
    }
}
