//! The servers' votes on silent machines. The probes are simulated, and the votes are the product's.

use std::{collections::BTreeSet, time::Duration};

use tokio::{sync::watch, time::sleep};

use crate::{actors::WITNESS, link, machine::State, world::World};

const PROBE_PERIOD: Duration = Duration::from_millis(750);

/// Runs on the machine `name` until it is powered off. It does nothing unless the scene makes that node a server.
pub async fn run(world: &'static World, name: &str) {
    world.servers.subscribe().wait_for(|servers| servers.contains(name)).await.expect("the world has the sender");
    let (sender, silent) = watch::channel(BTreeSet::new());
    let probe = async {
        loop {
            sleep(PROBE_PERIOD).await;
            let machines = world.machines.lock();
            let is_silent =
                |other: &str, state| state == State::PoweredOff || state == State::Firewalled && other != name;
            let found = machines.iter().filter(|(other, machine)| is_silent(other, machine.state));
            let found = found.map(|(other, _)| other.clone()).collect();
            if *sender.borrow() != found {
                sender.send_replace(found);
            }
        }
    };
    let powered_off = world.machines.lock()[name].powered_off.clone();
    let client = link::client(world, WITNESS, name, &powered_off);
    tokio::join!(probe, controllers::report_silent_machines(client, name, silent));
}
