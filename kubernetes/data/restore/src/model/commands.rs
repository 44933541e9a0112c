//! The commands and the accidents. Each returns `None` if it is refused or impossible.

use std::sync::LazyLock;

use clap::{Args as _, Command, FromArgMatches as _};
use lifecycle::{lineage::Lineage, plan::restore_ids};
use offline::backup::{Time, catalog::Goal};
use target::source::SourceOptions;
use volume_backup::{
    copies::{Copies, VolumeCopy, choice},
    state::{Kind, Transfer, Volume},
};

use super::world::{
    DRILL, Directory, Machine, NAMES, Name, REPOSITORY, Registration, SPARE, Stored, World, index, place, snapshot,
    time_of,
};
use crate::restore::recovery::{Grace, Recovery};

/// Nothing is read from it.
static SOURCE: LazyLock<SourceOptions> = LazyLock::new(|| {
    let matches = SourceOptions::augment_args(Command::new("model")).get_matches_from(["model"]);
    SourceOptions::from_arg_matches(&matches).unwrap()
});

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Restore {
    pub machine: usize,
    pub name: Name,
    pub grace: Grace,
    /// Whether `--to` names the first moment.
    pub rolls_back: bool,
}

impl World {
    pub fn power_on(&mut self, machine: usize) -> Option<()> {
        let name = self.machines[machine].name.filter(|_| self.is_serving() || self.server == Some(machine))?;
        self.machines[machine].is_on = true;
        self.nodes[index(name)] = Registration::Reported;
        Some(())
    }

    pub fn power_off(&mut self, machine: usize) {
        self.machines[machine].is_on = false;
        self.is_pod_running &= self.pod != self.machines[machine].name;
    }

    pub fn lose_disk(&mut self, machine: usize) {
        self.power_off(machine);
        let before = self.kept_writes();
        self.machines[machine] = Machine { name: self.machines[machine].name, ..Machine::default() };
        self.expected.written &= self.kept_writes() | !before;
        self.server = self.server.filter(|server| *server != machine);
        self.permit_fallback_if_lost();
    }

    /// The machine reboots without the disk of its volumes.
    pub fn unmount(&mut self, machine: usize) -> Option<()> {
        let disks = &mut self.machines[machine];
        disks.unmounted.is_none().then_some(())?;
        disks.unmounted = Some(disks.directory.take()?);
        self.reboot(machine);
        Some(())
    }

    /// What the machine has got meanwhile is hidden below the disk.
    pub fn mount(&mut self, machine: usize) -> Option<()> {
        let disks = &mut self.machines[machine];
        let hidden = disks.directory.replace(disks.unmounted.take()?);
        disks.set_aside |= hidden.map_or(0, |directory| directory.data);
        self.reboot(machine);
        Some(())
    }

    fn reboot(&mut self, machine: usize) {
        self.is_pod_running &= self.pod != self.machines[machine].name;
        self.permit_fallback_if_lost();
    }

    pub fn damage_copies(&mut self) -> Option<()> {
        self.copies.first().filter(|_| !self.has_damaged_pack)?;
        self.has_damaged_pack = true;
        self.copies.iter_mut().for_each(|copy| copy.is_damaged = true);
        Some(())
    }

    /// A `rudder backup verify` that finds the damage.
    pub fn verify(&mut self) -> Option<()> {
        (self.has_damaged_pack && self.is_serving() && !self.is_target_away).then_some(())?;
        self.copies.iter_mut().for_each(|copy| copy.is_known_as_damaged = copy.is_damaged);
        self.change(|volume| volume.backups.read_back.request(Some("a pack is damaged")));
        Some(())
    }

    pub fn read_back(&mut self) -> Option<()> {
        let is_due = self.volume.backups.read_back.is_requested && self.volume.transfer.is_none();
        (is_due && self.is_serving() && !self.is_target_away).then_some(())?;
        self.has_damaged_pack = false;
        self.change(|volume| {
            volume.backups.read_back.is_requested = false;
            volume.backups.is_outdated = true;
        });
        Some(())
    }

    /// `rudder volume backup`, or the next turn of the schedule, if there is anything new to copy.
    pub fn request_copy(&mut self) -> Option<()> {
        let is_idle = self.volume.transfer.is_none() && self.volume.backups.request.is_none();
        let is_new = self.copies.last().is_none_or(|copy| copy.data != self.expected.latest);
        (is_idle && is_new && self.is_serving() && self.is_pod_running).then_some(())?;
        let token = self.token();
        let now = self.now();
        self.change(|volume| volume.request_backup(token, true, now));
        Some(())
    }

    /// A trial, or a replacement with a copy of the target. It runs on a separate network, and its copies go nowhere
    /// that the original reads.
    pub fn drill(&mut self, name: Name) -> Option<()> {
        let is_telling = name == NAMES[SPARE] || name == self.home();
        (is_telling && self.machines[SPARE].name.is_none()).then_some(())?;
        let mut trial = self.clone();
        trial.machines[..SPARE].fill(Machine::default());
        trial.restore(Restore { machine: SPARE, name, grace: Grace::Seconds(60), rolls_back: false })?;
        trial.settle();
        trial.write(DRILL)?;
        self.machines[SPARE] = Machine { name: None, is_on: false, ..trial.machines[SPARE] };
        Some(())
    }

    pub fn join(&mut self, name: Name) -> Option<()> {
        let is_free = self.machine_named(name).is_none_or(|machine| !self.machines[machine].is_on);
        (is_free && self.is_serving() && self.machines[SPARE].name.is_none()).then_some(())?;
        self.rename(SPARE, name);
        self.permit_fallback_if_lost();
        self.power_on(SPARE)
    }

    /// A machine whose name another one takes does not come back.
    fn rename(&mut self, machine: usize, name: Name) {
        self.machines.iter_mut().filter(|other| other.name == Some(name)).for_each(|other| other.name = None);
        self.machines[machine].name = Some(name);
    }

    pub fn delete_node(&mut self, name: Name) -> Option<()> {
        let is_off = self.machine_named(name).is_none_or(|machine| !self.machines[machine].is_on);
        (is_off && self.is_serving() && self.nodes[index(name)] != Registration::Missing).then_some(())?;
        self.nodes[index(name)] = Registration::Missing;
        if self.pod == Some(name) {
            self.remove_pod();
        }
        if name == self.home() {
            self.permit_fallback();
        }
        Some(())
    }

    fn listed(&self) -> Vec<VolumeCopy> {
        let list = |copy: usize| VolumeCopy {
            snapshot: snapshot(copy),
            repository: REPOSITORY.into(),
            place: String::new(),
            time: schema::time::Time::from_unix_timestamp(time_of(copy)).unwrap(),
            bytes: 1,
            node: Some(self.copies[copy].node.into()),
            moment: None,
            may_be_inconsistent: false,
        };
        (0..self.copies.len()).map(list).collect()
    }

    /// The Nodes of the restored state.
    fn restored_nodes(&self, rolls_back: bool) -> [Registration; 3] {
        let is_known =
            |index: usize| if rolls_back { index != SPARE } else { self.nodes[index] != Registration::Missing };
        std::array::from_fn(|index| if is_known(index) { Registration::Silent } else { Registration::Missing })
    }

    /// The volume as `rudder restore` leaves it.
    pub fn restored_volume(&self, rolls_back: bool, grace: Grace, has_target: bool, restores: Vec<i64>) -> Volume {
        let first_moment = time_of(usize::from(self.is_scheduled)) - 5;
        let goal = if rolls_back { Goal::Time(Time { unix_ms: first_moment * 1000 }) } else { Goal::Newest };
        let copies = Copies::of_lineage(&SOURCE, &Lineage::default()).unwrap();
        let recovery = Recovery { copies, goal, grace, restores };
        let nodes = self.restored_nodes(rolls_back);
        let place_of = |name: &str| (nodes[index(name)] != Registration::Missing).then(|| place(name));
        let mut volume = Volume::clone(if rolls_back { &self.first } else { &self.volume });
        recovery.decide(&mut volume, has_target.then(|| Ok(self.listed())), None, 0, place_of);
        volume.transfer.iter_mut().for_each(|transfer| transfer.id = self.token());
        volume
    }

    pub fn restore(&mut self, Restore { machine, name, grace, rolls_back }: Restore) -> Option<()> {
        let has_backups = !self.is_target_away || self.server == Some(machine);
        let is_usable = self.machines[machine].name.map_or(machine == SPARE, |own| own == name);
        (has_backups && is_usable).then_some(())?;
        let own = self.restores.as_slice();
        let rolled_back = (rolls_back && self.server == Some(machine)).then_some(own);
        self.restores = restore_ids(if rolls_back { &[] } else { own }, rolled_back, self.events.into());
        let volume = self.restored_volume(rolls_back, grace, !self.is_target_away, self.restores.clone());
        let newest = if rolls_back { self.copies.first().filter(|_| self.is_scheduled) } else { self.copies.last() };
        // Without the target, the command names the copy that the volume records.
        let recorded = choice::recorded(&volume).map(|copy| &self.copies[copy.snapshot.parse::<usize>().unwrap()]);
        self.expected.fallback = if self.is_target_away { recorded } else { newest }.map(|copy| copy.data);
        self.expected.is_rolled_back |= rolls_back;
        if rolls_back {
            self.copies.iter_mut().for_each(|copy| copy.is_known_as_damaged = false);
            // The command deletes a pod that is not on the volume's node.
            self.pod = Some(NAMES[index(&self.first.home.node)]).filter(|node| *node == volume.home.node);
        }
        self.nodes = self.restored_nodes(rolls_back);
        self.volume = Stored::new(volume);
        self.is_pod_running = false;
        for former in self.server.into_iter().chain(self.machine_named(name)) {
            self.machines[former].is_on = false;
        }
        self.rename(machine, name);
        self.server = Some(machine);
        self.machines[machine].is_on = true;
        // Running workers follow.
        for running in 0..self.machines.len() {
            if self.machines[running].is_on {
                self.power_on(running);
            }
        }
        if matches!(grace, Grace::Seconds(_)) {
            self.permit_fallback();
        }
        self.permit_fallback_if_lost();
        Some(())
    }

    fn permit_fallback(&mut self) {
        if let Some(data) = self.expected.fallback {
            self.name_data(data);
        }
    }

    fn permit_fallback_if_lost(&mut self) {
        let directory = self.machine_named(self.home()).and_then(|machine| self.machines[machine].directory);
        // The command has said that a rejected directory is set aside. One with the latest data must not be rejected.
        let is_rejected = |directory: &Directory| self.volume.origin.check(directory.mark).is_err();
        if directory.is_none_or(|directory| directory.data != self.expected.latest && is_rejected(&directory)) {
            self.permit_fallback();
        }
    }

    fn name_data(&mut self, data: u8) {
        if !self.expected.named.contains(&data) {
            self.expected.named.push(data);
        }
    }

    pub fn start_move(&mut self, node: Name) -> Option<()> {
        (self.is_serving() && self.volume.transfer.is_none() && node != self.home()).then_some(())?;
        let cluster = self.cluster();
        let to = cluster.check_target(&self.volume, node, |_| true).ok()?;
        cluster.working_node(self.home()).ok()?;
        let transfer = Transfer::new(self.token(), Kind::Move { with: Vec::new() }, to, None);
        self.change(|volume| volume.begin(transfer));
        Some(())
    }

    /// With `--allow-incomplete`, which changes nothing for a sound copy.
    pub fn restore_volume(&mut self, node: Name, takes_oldest: bool) -> Option<()> {
        (self.is_serving() && self.volume.transfer.as_ref().is_none_or(Transfer::is_recovery)).then_some(())?;
        let to = self.cluster().check_target(&self.volume, node, |_| true).ok()?;
        let moment = if takes_oldest { time_of(0) } else { i64::MAX };
        let recorded = choice::recorded(&self.volume).filter(|copy| copy.time <= moment);
        let copy = if self.is_target_away { recorded } else { choice::choose(&self.listed(), recorded, moment) }?;
        let named = if takes_oldest { self.copies.first() } else { self.copies.last() };
        let printed = self.copies.get(copy.snapshot.parse::<usize>().unwrap());
        self.name_data(if self.is_target_away { printed } else { named }?.data);
        let mut transfer = Transfer::new(self.token(), Kind::Restore, to, Some(copy.snapshot));
        transfer.allows_incomplete = true;
        self.change(|volume| {
            volume.set_repository(Some(copy.repository));
            volume.begin(transfer);
        });
        Some(())
    }

    pub fn cancel(&mut self) -> Option<()> {
        self.volume.transfer.as_ref().filter(|_| self.is_serving())?;
        self.change(|volume| volume.transfer.iter_mut().for_each(|transfer| transfer.is_cancelled = true));
        Some(())
    }
}
