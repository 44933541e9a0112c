//! `memory_manager_state`: the memory of containers on each NUMA node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::warn;

use super::{checksum, go_map, go_slice};
use crate::devices::{
    memory::{Block, MemoryMap, NodeUsage, Table},
    state::State,
};

/// By pod uid and container name.
type Entries = BTreeMap<String, BTreeMap<String, Vec<Entry>>>;

/// The file's `machineState` follows from the entries, so it is only written.
#[derive(Deserialize)]
pub struct File {
    #[serde(default)]
    entries: Entries,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    numa_affinity: Vec<u32>,
    #[serde(rename = "type")]
    resource: String,
    size: i64,
}

pub fn restore(file: File, map: &MemoryMap, state: &mut State) {
    let block =
        |Entry { numa_affinity, resource, size }| Block { nodes: numa_affinity.into_iter().collect(), resource, size };
    for (uid, containers) in file.entries {
        for (container, entries) in containers {
            let blocks: Vec<Block> = entries.into_iter().map(block).collect();
            if blocks.iter().all(|block| block.size >= 0 && map.knows(block)) {
                state.pods.entry(uid.clone()).or_default().entry(container).or_default().memory = blocks;
            } else {
                warn!(uid, container, "the machine no longer has the memory that the container had");
            }
        }
    }
}

pub fn encode(state: &State, map: &MemoryMap) -> String {
    let entry = |block: &Block| Entry {
        numa_affinity: block.nodes.nodes().collect(),
        resource: block.resource.clone(),
        size: block.size,
    };
    let mut entries = Entries::new();
    for (uid, pod) in &state.pods {
        for (container, allocation) in pod.iter().filter(|(_, allocation)| !allocation.memory.is_empty()) {
            let blocks = allocation.memory.iter().map(entry).collect();
            entries.entry(uid.clone()).or_default().insert(container.clone(), blocks);
        }
    }
    let MemoryMap(nodes) = map.with(state.allocations().flat_map(|allocation| &allocation.memory));
    let print_pod = |pod: &BTreeMap<String, Vec<Entry>>| {
        go_map(pod.iter().map(|(container, blocks)| (container, go_slice(blocks.iter().map(print_entry)))))
    };
    let printed = format!(
        "(*state.MemoryManagerCheckpoint){{PolicyName:(string)Static MachineState:(state.NUMANodeMap){} \
         Entries:(state.ContainerMemoryAssignments){} Checksum:(checksum.Checksum)0}}",
        go_map(nodes.iter().map(|(id, node)| (id, print_node(node)))),
        go_map(entries.iter().map(|(uid, pod)| (uid, print_pod(pod)))),
    );
    let machine: BTreeMap<_, _> = nodes.iter().map(|(id, node)| (id.to_string(), node_json(node))).collect();
    json!({"policyName": "Static", "machineState": machine, "entries": entries, "checksum": checksum(&printed)})
        .to_string()
}

fn node_json(node: &NodeUsage) -> Value {
    let table = |Table { total, system_reserved, allocatable, free }| {
        json!({
            "total": total, "systemReserved": system_reserved, "allocatable": allocatable,
            "reserved": allocatable - free, "free": free,
        })
    };
    let tables: BTreeMap<_, _> = node.tables.iter().map(|(name, one)| (name, table(*one))).collect();
    json!({"numberOfAssignments": node.blocks, "memoryMap": tables, "cells": node.group.nodes().collect::<Vec<_>>()})
}

fn print_node(node: &NodeUsage) -> String {
    let table = |Table { total, system_reserved, allocatable, free }| {
        format!(
            "<*>{{TotalMemSize:(uint64){total} SystemReserved:(uint64){system_reserved} \
             Allocatable:(uint64){allocatable} Reserved:(uint64){} Free:(uint64){free}}}",
            allocatable - free
        )
    };
    format!(
        "<*>{{NumberOfAssignments:(int){} MemoryMap:(map[v1.ResourceName]*state.MemoryTable){} Cells:([]int){}}}",
        node.blocks,
        go_map(node.tables.iter().map(|(name, one)| (name, table(*one)))),
        go_slice(node.group.nodes()),
    )
}

fn print_entry(Entry { numa_affinity, resource, size }: &Entry) -> String {
    format!("{{NUMAAffinity:([]int){} Type:(v1.ResourceName){resource} Size:(uint64){size}}}", go_slice(numa_affinity))
}
