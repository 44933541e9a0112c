//! `cpu_manager_state`: the exclusive CPUs of containers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use tracing::warn;

use super::{checksum, go_map};
use crate::{
    devices::{cpu::CpuManager, state::State},
    hardware::{format_list, parse_list},
};

/// Lists of CPUs by pod uid and container name.
type Entries = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Deserialize)]
pub struct File {
    #[serde(default)]
    entries: Entries,
}

pub fn restore(file: File, manager: &CpuManager, state: &mut State) {
    for (uid, containers) in file.entries {
        // The containers of one pod may have the same CPUs, but not those of another pod.
        let free = &manager.allocatable() - &state.assigned_cpus();
        for (container, list) in containers {
            match parse_list(&list).filter(|cpus| cpus.is_subset(&free)) {
                Some(cpus) => state.pods.entry(uid.clone()).or_default().entry(container).or_default().cpus = cpus,
                None => warn!(uid, container, cpus = list, "these CPUs are no longer available to the container"),
            }
        }
    }
}

pub fn encode(state: &State, manager: &CpuManager) -> String {
    let mut entries = Entries::new();
    for (uid, pod) in &state.pods {
        for (container, allocation) in pod.iter().filter(|(_, allocation)| !allocation.cpus.is_empty()) {
            let list = format_list(allocation.cpus.iter().copied());
            entries.entry(uid.clone()).or_default().insert(container.clone(), list);
        }
    }
    let shared = format_list(manager.shared(&state.assigned_cpus()));
    let printed = format!(
        "(*state.CPUManagerCheckpoint){{PolicyName:(string)static DefaultCPUSet:(string){shared} \
         Entries:(map[string]map[string]string){} Checksum:(checksum.Checksum)0}}",
        go_map(entries.iter().map(|(uid, containers)| (uid, go_map(containers)))),
    );
    json!({"policyName": "static", "defaultCpuSet": shared, "entries": entries, "checksum": checksum(&printed)})
        .to_string()
}
