//! What one node has for itself: an address in a network of its own, a disk, limits.

use std::{
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use jepsen::network::{HARNESS_ADDRESS, interface};
use test_machine::Namespaces;

use super::{
    Options,
    cgroup::Group,
    clock::Clock,
    disk::{Disk, Kind},
    switch::Switch,
};
use crate::process::{Host, Node, Target};

/// The address of node n is this and n.
const FIRST_ADDRESS: u8 = 10;

/// Why a node may end by itself.
pub struct Excuse {
    pub words: Vec<String>,
    pub log_from: u64,
}

pub struct Machine {
    pub address: Ipv4Addr,
    pub disk: Disk,
    pub group: Group,
    pub frozen: bool,
    pub clock: Option<Clock>,
    /// If the node may end: the words that its log then has to hold from that byte on.
    pub excuse: Option<Excuse>,
    namespace: Namespaces,
    name: String,
    log: PathBuf,
}

/// The name of the node that has this address.
pub fn name_at(address: Ipv4Addr) -> Option<String> {
    let number = u32::from(address).checked_sub(u32::from(HARNESS_ADDRESS) + u32::from(FIRST_ADDRESS - 1))?;
    (1..=u32::from(u8::MAX - FIRST_ADDRESS)).contains(&number).then(|| format!("n{number}"))
}

impl Machine {
    /// Sets up a machine for the node with that number and plugs it into the network.
    pub fn set_up(number: u8, dir: &Path, options: &Options, switch: &Switch) -> Result<Machine> {
        let name = format!("n{number}");
        let address = Ipv4Addr::from(u32::from(HARNESS_ADDRESS) + u32::from(FIRST_ADDRESS - 1 + number));
        let namespace = Namespaces::network()?;
        let tun = namespace.run(|| interface::tun(address)).context("cannot make a TUN device")?;
        switch.connect(address, tun);
        let mount_point = dir.join(&name);
        let kind = Kind { in_file: options.disk_in_file, failing: options.needs.failing_disk };
        let disk = Disk::new(&mount_point, kind, options.disk_bytes)?;
        let group = Group::create(&name)?;
        let clock = match options.needs.own_clock {
            true => Some(Clock::new(dir.join(format!("{name}.clock")), options.monotonic_clock_too)?),
            false => None,
        };
        let log = dir.join(format!("{name}.log"));
        Ok(Machine { address, disk, group, frozen: false, clock, excuse: None, namespace, name, log })
    }

    /// The node that runs here.
    pub fn node(&self, target: &Target, flags: &[String]) -> Result<Node> {
        let data_dir = self.disk.path().join("data");
        let environment = self.clock.as_ref().map_or(Ok(Vec::new()), Clock::environment)?;
        let host = Host { address: self.address, enter: self.way_in()?, environment };
        Ok(Node::on_host(target, &self.name, data_dir, self.log.clone(), flags, host))
    }

    fn way_in(&self) -> Result<Arc<dyn Fn() -> io::Result<()> + Send + Sync>> {
        let enter_cgroups = self.group.cgroups.enter()?;
        let namespace = self.namespace.clone();
        Ok(Arc::new(move || enter_cgroups().and_then(|()| namespace.enter())))
    }
}
