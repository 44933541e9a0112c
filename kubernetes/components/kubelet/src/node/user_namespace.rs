//! `status.nodeInfo.runningInUserNamespace`.

#![allow(clippy::disallowed_methods, reason = "procfs, sysfs and cgroupfs do not hang")]

use std::fs;

use api_types::core::NodeSystemInfo;

use crate::Options;

/// The `uid_map` of the initial user namespace.
const IDENTITY: [&str; 3] = ["0", "0", "4294967295"];

pub fn report(options: &Options, info: &mut NodeSystemInfo) {
    // A kernel without user namespaces has no such file.
    let is_inside = || fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| is_nested(&map));
    info.running_in_user_namespace = options.is_enabled("KubeletInUserNamespace").then(is_inside);
}

fn is_nested(uid_map: &str) -> bool {
    !uid_map.split_whitespace().eq(IDENTITY)
}

#[cfg(test)]
mod tests {
    use api_types::Json;

    use super::*;

    #[test]
    fn any_map_but_the_identity_is_a_user_namespace() {
        assert!(!is_nested("         0          0 4294967295\n"));
        for map in ["", "0 1000 1\n1 100000 65536\n", "0 0 1\n"] {
            assert!(is_nested(map), "{map}");
        }
    }

    #[test]
    fn the_field_is_reported_unless_the_gate_is_off() {
        let mut options = Options::default();
        let mut info = NodeSystemInfo::default();
        report(&options, &mut info);
        assert!(info.to_json()["runningInUserNamespace"].is_boolean());
        options.document["featureGates"]["KubeletInUserNamespace"] = false.into();
        report(&options, &mut info);
        assert_eq!(info.to_json().get("runningInUserNamespace"), None);
    }
}
