//! What the manual promises, in terms of the data alone. Nothing here looks at generations or seals.

use local_volume::layout::Spot;

use super::{
    disk::{Data, Directory, Root, VOLUME},
    events::Event,
    world::{HOUR, MACHINES, NAMES, World},
};
use crate::{copies::choice, health};

/// The write of a drill's pod.
pub const DRILL: Data = 1 << 63;

/// What the user may expect after the events so far. No plan sees it.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// All acknowledged writes, but for those of a lost disk and of a deleted claim whose time in the trash is over.
    pub owed: Data,
    /// What the pod has had last.
    pub latest: Data,
    /// The data that commands have named since the pod last started on a settled volume.
    pub named: Vec<Data>,
    /// The copies that the user has made, until a pod has used them. Whoever mounts one asks for its data, however old.
    pub copies: Vec<Directory>,
    /// Whether the latest data was gone while a restore or an undelete looked for it.
    pub was_gone: bool,
    /// The machines whose Node the user has deleted.
    pub given_up: [bool; 3],
    /// The machines that have been off, full or without their disk, so that they may lack a seal.
    pub was_unwritable: [bool; 3],
    pub has_lacked_target: bool,
    pub is_rewound: bool,
    /// Whether the latest data was out of reach while the servers looked for it.
    pub was_unreachable: bool,
    pub starts: u8,
    pub has_drilled: bool,
    pub broken: Option<String>,
}

impl Expected {
    /// The pod writes something new after each event and each start.
    pub fn next_write(&mut self, events: u8) -> Data {
        let write = 1 << (events + self.starts);
        self.latest |= write;
        self.owed |= write;
        write
    }

    pub fn lose(&mut self, root: &Root, lasting: Data) {
        let lost = root.clone().all_mut().fold(0, |all, directory| all | directory.data);
        self.owed &= !lost | lasting;
    }
}

impl World {
    /// The writes that `rudder volume list` or `backups` show on a disk, once that is mounted, or in the target.
    fn kept(&self, counts: impl Fn(Spot) -> bool) -> Data {
        let mut kept = self.backups.iter().filter(|_| self.has_target).fold(0, |all, backup| all | backup.data);
        for machine in MACHINES {
            let disks = &self.machines[machine];
            kept |= disks.own_disk.map_or(0, |directory| directory.data);
            for root in [&disks.root, &disks.other].into_iter().filter(|root| !root.directories.is_empty()) {
                let listed = root.held(NAMES[machine]).into_iter().filter(|held| held.spot().is_some_and(&counts));
                kept |= listed.filter_map(|held| root.data_of(&held)).fold(0, |all, data| all | data);
                let below = root.mounted.and(root.directories.get(VOLUME));
                kept |= below.map_or(0, |directory| directory.data);
            }
        }
        kept
    }

    /// The writes that outlast the trash.
    pub fn lasting(&self) -> Data {
        self.kept(|spot| matches!(spot, Spot::Path | Spot::Aside))
    }

    /// Whether the machine's mounted disks have all that the pod has had last, outside of a move's trash.
    fn has_latest(&self, machine: usize) -> bool {
        let root = &self.machines[machine].root;
        let mut names = root.directories.keys().filter(|name| !name.ends_with("superseded"));
        names.any(|name| root.get(name).is_some_and(|directory| directory.data == self.expected.latest))
    }

    /// Notes the circumstances under which the manual promises less.
    pub fn watch(&mut self) {
        for machine in MACHINES {
            let disks = &self.machines[machine];
            let is_unwritable = !self.is_up(machine) || disks.root.is_full || disks.root.fuse.is_some();
            // A disk below a mount is out of reach too.
            self.expected.was_unwritable[machine] |=
                is_unwritable || !disks.other.directories.is_empty() || disks.own_disk.is_some();
        }
        self.expected.has_lacked_target |= !self.has_target || self.is_target_away;
        if self.store.volume.generations.check.is_some() {
            let holders: Vec<usize> = MACHINES.filter(|machine| self.has_latest(*machine)).collect();
            self.expected.was_gone |= holders.iter().all(|machine| self.expected.given_up[*machine]);
            self.expected.was_unreachable |= !holders.iter().any(|machine| self.is_up(*machine));
        }
    }

    /// The pod starts with this directory.
    pub fn start_with(&mut self, machine: usize, Directory { inode, data, .. }: Directory) {
        let is_settled = self.store.volume.transfer.is_none();
        let expected = &mut self.expected;
        // The limit in storage.md: nothing that can be reached knows of the newer data.
        let is_unknowable = expected.is_rewound
            && expected.was_unwritable[machine]
            && expected.has_lacked_target
            && expected.was_unreachable;
        let may_be_older = data & DRILL <= expected.latest & DRILL && (expected.was_gone || is_unknowable);
        let is_copied = expected.copies.iter().any(|copy| copy.data == data);
        expected.copies.retain(|copy| copy.inode != inode);
        if data != expected.latest && !is_copied && !expected.named.contains(&data) && !may_be_older {
            expected
                .broken
                .get_or_insert(format!("the pod had {:b}, and starts with {data:b} unasked", expected.latest));
        }
        expected.latest = data;
        expected.starts += 1;
        if is_settled {
            expected.named.clear();
            expected.was_gone = false;
            expected.was_unreachable = false;
        }
    }

    /// The promises that hold at any moment.
    pub fn check(&self) -> Result<(), String> {
        self.expected.broken.clone().map_or(Ok(()), Err)?;
        let lost = self.expected.owed & !self.kept(|_| true);
        if lost != 0 {
            return Err(format!("the writes {lost:b} are in no listed generation and in no backup"));
        }
        Ok(())
    }

    /// Those that hold once nothing changes any more.
    pub fn check_at_rest(&self) -> Result<(), String> {
        self.check()?;
        let volume = &self.store.volume;
        if self.store.is_removed || !volume.is_bound {
            return Ok(());
        }
        let is_ok = health::check(volume, &self.cluster(), Some(HOUR), self.now()).is_ok();
        if self.running.is_none() && self.is_up(self.home()) && is_ok && !self.machines[self.home()].root.is_full {
            return Err("the pod does not run, and the claim is shown as ok".into());
        }
        let newest = choice::fallback(&self.listed(self.backups.len()), volume, i64::MAX)
            .filter(|_| is_ok && self.running.is_some());
        let foreign =
            newest.map_or(0, |copy| self.backups[copy.snapshot.parse::<usize>().unwrap()].data & !self.expected.latest);
        if foreign != 0 {
            return Err(format!("the newest backup of a claim that is ok has the writes {foreign:b} of other data"));
        }
        Ok(())
    }

    /// Once all machines and disks are back, the commands that the manual names get the pod running.
    pub fn check_way_out(mut self) -> Result<(), String> {
        self.events += 1;
        self.is_target_away = false;
        for machine in MACHINES {
            if self.machines[machine].is_unmounted {
                self.perform(Event::Mount(machine));
            }
            self.machines[machine].root.is_full = false;
            self.machines[machine].root.fuse = None;
            if !self.is_up(machine)
                && (self.store.nodes[machine] || !self.machines[machine].root.directories.is_empty())
            {
                self.perform(Event::Power(machine));
            }
        }
        self.watch();
        self.settle();
        self.check_at_rest()?;
        // The chosen generation may have a successor that only the target knows. That takes a second choice.
        let choices = [0, 0, 1].map(|candidate| Event::Choose { candidate });
        let mut way_out = [Event::Undelete].into_iter().chain(choices).chain([Event::StartEmpty]);
        let node = self.home();
        if !self.is_up(node) {
            self.perform(Event::Power(node));
            self.settle();
        }
        while self.running.is_none() || self.store.volume.hold().is_some() {
            // A volume whose removal is stuck says so in its status.
            if self.store.volume.is_reclaimed && !self.store.is_removed {
                return Ok(());
            }
            let event = way_out.next().ok_or("no command gets the pod running")?;
            self.events += 1;
            self.perform(event);
            self.watch();
            self.settle();
            self.check_at_rest()?;
        }
        Ok(())
    }
}
