//! Events that must leave the cluster as it is. Unlike after an accident, the operator follows no cure.

use futures::future::join_all;
use testkit::Machine;

use super::{
    cluster::{Cluster, DATA},
    cures::{WRONG_DISK, join_arguments, try_start},
    sequence::Event,
};
use crate::{
    clock,
    machines::{boot_without_lease, give_lease},
};

impl Cluster {
    pub async fn pass(&self, event: Event, program: &str) {
        match event {
            Event::SlowRollback => self.roll_back_slowly(program).await,
            Event::LateMount => self.mount_late().await,
            Event::LateNetwork => self.connect_late().await,
            Event::Trial => self.try_restore().await,
            Event::Simultaneous(command) => (0..2).for_each(|_| self.run_everywhere(command)),
        }
    }

    /// The last server is restored, since the volume begins on the first.
    async fn roll_back_slowly(&self, program: &str) {
        join_all(self.servers.iter().map(Machine::stop)).await;
        self.servers.iter().for_each(|server| clock::install(server, program));
        let (restored, others) = self.servers.split_last().unwrap();
        self.operate(restored, "rudder restore --yes", None).await.unwrap();
        restored.start("").await;
        clock::an_hour_passes().await;
        for server in others {
            server.must("rudder reset --yes");
            server.start(&join_arguments(restored).await).await;
        }
    }

    async fn mount_late(&self) {
        let machine = self.servers.last().unwrap();
        let boot = format!("{} --foreground", join_arguments(&self.servers[0]).await);
        machine.stop().await;
        machine.must(&format!("mount -t tmpfs -o mode=755 {WRONG_DISK} {DATA}"));
        try_start(machine, &boot).await.expect_err("a server has started without its disk");
        machine.must(&format!("umount {DATA}"));
        machine.start(&boot).await;
    }

    async fn connect_late(&self) {
        join_all(self.servers.iter().map(Machine::kill)).await;
        join_all(self.servers.iter().map(boot_without_lease)).await;
        for server in &self.servers {
            give_lease(server, server.address());
            server.must("ip link delete wg0");
        }
        join_all(self.servers.iter().map(Machine::ready)).await;
    }

    async fn try_restore(&self) {
        let machine = self.new_machine();
        let printed = self.operate(&machine, "rudder restore --force --yes", None).await.unwrap();
        assert!(printed.contains("is a TEST RESTORE"), "{printed}");
        machine.start("--config /dev/null --backup=false").await;
        // A start asks for successors at once.
        self.servers[0].stop().await;
        self.servers[0].start("").await;
        machine.power_off();
    }

    fn run_everywhere(&self, command: &str) {
        let script = format!("exec rudder {command}");
        let twice = self.servers.iter().chain(&self.servers);
        let running: Vec<_> = twice.map(|server| server.background("command", &script)).collect();
        for process in running {
            assert!(matches!(process.wait().code(), Some(0 | 1)), "{command}: {}", process.log());
        }
    }
}
