//! Restores beside clusters that may come back: only servers that share one backup target, and cannot reach each other.

use std::collections::BTreeMap;

use lifecycle::{
    disk::{Disk, Record, Role, Stage},
    lineage::Lineage,
    machine::Owner,
    plan::{self, Intent, Purpose},
};

use crate::{Random, SEEDS, STEPS, world::CLUSTER};

#[derive(Clone, Default)]
struct Server {
    disk: Disk,
    is_running: bool,
    /// Whether an operator has asked for a replacement of its branch since it was restored.
    is_given_up: bool,
}

impl Server {
    fn of(lineage: Lineage) -> Self {
        let role = Role::Server(Record { cluster: Some(CLUSTER.into()), lineage, ..Record::default() });
        Self { disk: Disk { role, ..Disk::default() }, ..Self::default() }
    }

    fn lineage(&self) -> Option<&Lineage> {
        self.disk.record().filter(|record| record.stage == Stage::Member).map(|record| &record.lineage)
    }
}

#[test]
fn a_branch_has_one_cluster_and_only_a_replacement_stops_one() {
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut servers: [Server; 4] = Default::default();
        servers[0] = Server::of(Lineage::default());
        let mut backups = vec![Lineage::default()];
        let mut stated = BTreeMap::<Vec<String>, i64>::new();
        for step in 0..STEPS {
            let index = random.below(servers.len());
            let other = random.below(servers.len());
            match random.below(6) {
                0 => servers[index].is_running = false,
                1 | 2 => servers[index].is_running = servers[index].disk.owner == Owner::ThisMachine,
                3 if index != other => {
                    let disk = Disk { owner: Owner::Unreadable("a copy".into()), ..servers[other].disk.clone() };
                    servers[index] = Server { disk, ..Server::default() };
                }
                _ => {
                    let backup = backups[random.below(backups.len())].clone();
                    let intent = Intent { replaces: random.below(3) == 0, is_forced: random.below(4) == 0 };
                    // The clock may be anywhere.
                    let epoch = (random.below(100) as i64).max(stated.get(&backup.trials).map_or(0, |last| last + 1));
                    let (purpose, lineage) = plan::succession(
                        &servers[index].disk,
                        intent,
                        (Some(CLUSTER), &backup),
                        (step.to_string(), epoch),
                    );
                    assert_eq!(purpose == Purpose::Replacement, intent.replaces, "seed {seed}");
                    let mut readable = lineage.inherited().chain([lineage.branch()]);
                    assert!(readable.any(|branch| branch == backup.branch()), "seed {seed}: it can read its copies");
                    drop(readable);
                    if purpose == Purpose::Replacement {
                        stated.insert(lineage.trials.clone(), lineage.epoch);
                        for server in &mut servers {
                            server.is_given_up |= server.lineage().is_some_and(|own| own.trials == backup.trials);
                        }
                    }
                    let is_given_up = purpose == Purpose::InPlace && servers[index].is_given_up;
                    backups.push(lineage.clone());
                    servers[index] = Server { is_given_up, ..Server::of(lineage) };
                }
            }
            let mut writers = Vec::new();
            for server in servers.iter_mut().filter(|server| server.is_running) {
                let Some(lineage) = server.lineage().cloned() else { continue };
                let is_replaced = stated.get(&lineage.trials).is_some_and(|epoch| lineage.is_replaced_by(*epoch));
                assert_eq!(is_replaced, server.is_given_up, "seed {seed}, step {step}: it stops if it was replaced");
                if let (true, Role::Server(record)) = (is_replaced, &mut server.disk.role) {
                    record.stage = Stage::Removed("replaced".into());
                } else {
                    assert!(!writers.contains(&lineage.trials), "seed {seed}, step {step}: two clusters share files");
                    writers.push(lineage.trials);
                }
            }
        }
    }
}
