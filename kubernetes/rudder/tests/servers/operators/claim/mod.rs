//! Seeded sequences of commands and accidents on one claim, with a server, a worker and a spare machine.
//!
//! | module | what it is |
//! |---|---|
//! | `operations` | the commands, the accidents, and what the operator does about a claim that waits |
//! | `checks` | what the operator sees, and the invariants |
//! | `writer` | the pod, and what it has found and acknowledged |
//!
//! The possible operations depend on the claim's state, so a seed repeats a sequence only as far as the outcomes repeat.

mod checks;
mod operations;
mod writer;

use std::{collections::BTreeMap, time::Instant};

use api_client::resource::{DEPLOYMENTS, PERSISTENT_VOLUME_CLAIMS};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use testkit::{Lab, Machine, lan::SHARED, until};
use time::OffsetDateTime;

use self::{
    checks::View,
    writer::{Lines, Writer},
};
use crate::{backups::backed_up, cluster::claim, volume_backups::cordon};

const TARGET: &str = "--backup-dir /run/shared/backups";
const SERVER_FLAGS: &str = "--backup-dir /run/shared/backups --controller-manager-arg node-monitor-grace-period=20s";

struct World {
    rng: StdRng,
    server: Machine,
    worker: Machine,
    spare: Machine,
    writer: Writer,
    view: View,
    /// The content of each backup that has been read, by its id.
    backups: BTreeMap<String, Lines>,
    /// When each operation began. The snapshot with the same index was taken then.
    moments: Vec<OffsetDateTime>,
}

pub async fn run(lab: Lab, seed: u64) {
    let began = Instant::now();
    println!("\nseed {seed}");
    let mut world = World::found(&lab, seed).await;
    for number in 1..=world.rng.random_range(5..=8) {
        world.keep_moment().await;
        let operation = world.draw();
        println!("{:>4} s  operation {number}: {operation:?}", began.elapsed().as_secs());
        world.perform(operation).await;
        world.check().await;
        if !world.view.is_writing && world.rng.random_bool(0.4) {
            world.follow_advice().await;
        }
    }
    println!("{:>4} s  all nodes and disks return", began.elapsed().as_secs());
    for repair in world.repairs() {
        world.perform(repair).await;
        world.check().await;
    }
    assert!(world.view.has_claim, "the claim has not come back");
    world.follow_advice().await;
}

impl World {
    async fn found(lab: &Lab, seed: u64) -> Self {
        let [server, worker, spare] = lab.machines();
        server.must(&format!("mkdir {SHARED}/backups"));
        server.start(SERVER_FLAGS).await;
        worker.join_worker(&server, "").await;
        let mut rng = StdRng::seed_from_u64(seed);
        let avoided = if rng.random() { &server } else { &worker };
        let client = server.client();
        let writer = Writer::new();
        cordon(&client, avoided, true).await;
        client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("data")).await.unwrap();
        client.create(&DEPLOYMENTS, &writer::deployment()).await.unwrap();
        until("the claim has a backup", async || server.run("timeout 100 rudder volume backup data").0).await;
        cordon(&client, avoided, false).await;
        backed_up(&server, &client, TARGET, 1).await;
        let view = View::default();
        let mut world =
            Self { rng, server, worker, spare, writer, view, backups: BTreeMap::new(), moments: Vec::new() };
        world.check().await;
        world
    }

    async fn keep_moment(&mut self) {
        let snapshot = format!("{SHARED}/snapshot-{}", self.moments.len());
        // The copy fails if the server renames a file meanwhile.
        let copy = format!("rm -rf {snapshot}; cp -a {SHARED}/backups {snapshot}");
        until("the backups are copied", async || self.server.run(&copy).0).await;
        self.moments.push(OffsetDateTime::now_utc());
    }

    fn nodes(&self) -> [&Machine; 2] {
        [&self.server, &self.worker]
    }
}
