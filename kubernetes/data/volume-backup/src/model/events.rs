//! The commands and the accidents. Each returns `None` if it is refused or impossible.

use std::{mem, sync::Arc};

use local_volume::{
    layout::{Entry, Spot},
    state::{Check, Grace, Source, Transfer, Volume},
};

use super::{
    disk::{Directory, Root, VOLUME},
    promises::DRILL,
    world::{MACHINES, NAMES, World, index, place, snapshot, time_of},
};
use crate::{
    commands::generations,
    copies::{VolumeCopy, choice},
};

/// The numbers are those of machines, unless they have a name.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    /// A machine goes off, or comes back and joins.
    Power(usize),
    LoseDisk(usize),
    /// The machine reboots without the disk of its volumes, or with it again.
    Mount(usize),
    /// The disk is copied with `cp -a`, and the copy is mounted over it.
    CopyDisk(usize),
    /// The volume's directory is copied to a disk that is mounted on it. Later that disk goes and returns.
    OwnDisk(usize),
    /// The disk fills up, which empties its trash, or gets room again.
    Fill(usize),
    TrashExpires,
    /// The target fails, or works again.
    Target,
    DeleteNode(usize),
    /// A restored cluster runs on this machine for a while. Only a drill without `--replace` is a trial.
    Drill {
        machine: usize,
        is_trial: bool,
    },
    BackUp,
    Move(usize),
    RestoreVolume {
        machine: usize,
        takes_oldest: bool,
    },
    Choose {
        candidate: usize,
    },
    StartEmpty,
    Cancel,
    DeleteClaim,
    Undelete,
    /// The store goes back to before the event with this number.
    Rewind {
        moment: usize,
        by: Rewind,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rewind {
    /// `rudder restore --to` on the cluster's own server.
    To,
    /// `rudder restore --from` a snapshot of the backups, which is also what a restore on a new machine knows.
    From,
    MemberRecover,
}

impl World {
    pub fn events(&self) -> Vec<Event> {
        let mut all = vec![Event::TrashExpires, Event::Target, Event::BackUp, Event::StartEmpty, Event::Cancel];
        all.extend([Event::DeleteClaim, Event::Undelete]);
        for machine in MACHINES {
            all.extend([Event::Power, Event::LoseDisk, Event::Mount, Event::CopyDisk].map(|event| event(machine)));
            all.extend([Event::OwnDisk, Event::Fill, Event::DeleteNode, Event::Move].map(|event| event(machine)));
            all.extend([false, true].map(|is_trial| Event::Drill { machine, is_trial }));
            all.extend([false, true].map(|takes_oldest| Event::RestoreVolume { machine, takes_oldest }));
            all.push(Event::Choose { candidate: machine });
        }
        // A restore to the present state differs from a rollback only if something is lost.
        let moments = (0..=self.past.len()).filter(|moment| *moment > 0 || !self.past.is_empty());
        let ways = [Rewind::To, Rewind::From, Rewind::MemberRecover];
        all.extend(moments.flat_map(|moment| ways.map(|by| Event::Rewind { moment, by })));
        all
    }

    /// The world is of no use after a refusal.
    pub fn take(&mut self, event: Event) -> Option<()> {
        self.past.push(Arc::new((self.store.clone(), self.backups.len())));
        self.events += 1;
        self.perform(event)?;
        self.watch();
        Some(())
    }

    pub fn perform(&mut self, event: Event) -> Option<()> {
        match event {
            Event::Power(machine) => self.power(machine),
            Event::LoseDisk(machine) => {
                self.has_data(machine)?;
                let lost = mem::take(&mut self.machines[machine].root);
                // Without the record, the volume's own disk is like any other that the user mounts there.
                self.expected.copies.extend(self.machines[machine].own_disk);
                self.expected.lose(&lost, self.lasting());
                self.reboot(machine);
            }
            Event::Mount(machine) => {
                self.has_data(machine).or(self.machines[machine].is_unmounted.then_some(()))?;
                let disks = &mut self.machines[machine];
                mem::swap(&mut disks.root, &mut disks.other);
                disks.is_unmounted = !disks.is_unmounted;
                self.reboot(machine);
            }
            Event::CopyDisk(machine) => {
                self.has_data(machine).filter(|()| self.machines[machine].other == Root::default())?;
                let offset = self.draw("copy");
                let disks = &mut self.machines[machine];
                (!disks.is_unmounted && disks.root.mounted.is_none()).then_some(())?;
                disks.other = disks.root.clone();
                disks.root.all_mut().for_each(|directory| directory.inode ^= offset);
                self.expected.copies.extend(disks.root.get(VOLUME));
                self.reboot(machine);
            }
            Event::OwnDisk(machine) => {
                let inode = self.draw("own disk");
                let disks = &mut self.machines[machine];
                let below = *disks.root.directories.get(VOLUME)?;
                match (disks.root.mounted.take(), disks.own_disk.take()) {
                    (Some(mounted), None) => disks.own_disk = Some(mounted),
                    (None, Some(away)) => disks.root.mounted = Some(away),
                    (None, None) => self.expected.copies.push(*disks.root.mounted.insert(Directory { inode, ..below })),
                    (Some(_), Some(_)) => return None,
                }
                self.reboot(machine);
            }
            Event::Fill(machine) => {
                self.is_up(machine).then_some(())?;
                self.machines[machine].root.is_full ^= true;
                self.empty_trash(machine);
            }
            Event::TrashExpires => (MACHINES.filter(|machine| self.empty_trash(*machine)).count() > 0).then_some(())?,
            Event::Target => self.is_target_away = self.has_target.then_some(!self.is_target_away)?,
            Event::DeleteNode(machine) => {
                (self.store.nodes[machine] && !self.machines[machine].is_on).then_some(())?;
                self.store.nodes[machine] = false;
                self.store.pod.take_if(|pod| pod.0 == machine);
                self.expected.given_up[machine] = true;
            }
            Event::Drill { machine, is_trial } => self.drill(machine, is_trial)?,
            Event::BackUp => {
                let is_new = self.backups.last().is_none_or(|last| last.data != self.expected.latest);
                self.idle().filter(|()| is_new && self.has_target)?;
                let now = self.now();
                self.store.volume.request_backup(self.draw("backup").to_string(), false, now);
            }
            Event::Move(machine) => {
                self.idle().filter(|()| self.store.volume.hold().is_none() && self.is_up(self.home()))?;
                (machine != self.home()).then_some(())?;
                self.begin(Transfer::new(&self.store.volume, self.draw("move").into(), Source::Home, place(machine)))?;
            }
            Event::RestoreVolume { machine, takes_oldest } => self.restore_volume(machine, takes_oldest)?,
            Event::Choose { candidate } => self.choose(Some(candidate))?,
            Event::StartEmpty => self.running.is_none().then(|| self.choose(None))??,
            Event::Cancel => self.store.volume.transfer.as_mut()?.is_cancelled = true,
            Event::DeleteClaim => {
                let is_stuck = self.store.pod.is_some_and(|pod| !self.is_up(pod.0));
                let volume = Some(&mut self.store.volume).filter(|volume| volume.is_bound && !is_stuck)?;
                volume.is_bound = false;
                volume.is_released = true;
                volume.is_reclaimed = true;
                self.store.pod = None;
                self.running = None;
            }
            Event::Undelete => self.undelete()?,
            Event::Rewind { moment, by } => self.rewind(moment, by, Grace::UntilDeleted, false),
        }
        Some(())
    }

    fn has_data(&self, machine: usize) -> Option<()> {
        (!self.machines[machine].root.directories.is_empty()).then_some(())
    }

    fn power(&mut self, machine: usize) {
        let is_on = !self.is_up(machine);
        self.machines[machine].is_on = is_on;
        self.store.nodes[machine] |= is_on;
        self.expected.given_up[machine] &= !is_on;
        self.reboot(machine);
    }

    fn reboot(&mut self, machine: usize) {
        self.machines[machine].task = None;
        self.running.take_if(|(pod, _)| pod.0 == machine);
    }

    /// Returns whether there was anything in it.
    fn empty_trash(&mut self, machine: usize) -> bool {
        let names = self.machines[machine].root.directories.keys().filter(|_| self.machines[machine].is_on);
        let entries: Vec<Entry> = names.filter_map(|name| Entry::parse(name)).collect();
        let mut is_emptied = false;
        for entry in entries {
            let Spot::Trash { is_former, .. } = entry.spot else { continue };
            let root = &mut self.machines[machine].root;
            if root.with_disk(NAMES[machine], 0, |disk| disk.condemn(&entry)).unwrap_or(false) {
                let deleted = root.directories.remove(&entry.removing_name()).expect("it was renamed");
                if !is_former {
                    self.expected.owed &= !deleted.data;
                }
                is_emptied = true;
            }
        }
        is_emptied
    }

    fn drill(&mut self, machine: usize, is_trial: bool) -> Option<()> {
        let is_spare = self.has_data(machine).is_none()
            && self.machines[machine].root.record.is_none()
            && (machine == self.home() || !self.store.nodes[machine]);
        (is_spare && self.has_target && !self.is_target_away && !self.expected.has_drilled).then_some(())?;
        let mut drill = self.clone();
        MACHINES.for_each(|other| drill.machines[other].is_on = other == machine);
        drill.running = None;
        drill.rewind(self.past.len() - 1, Rewind::From, Grace::Seconds(60), is_trial);
        drill.store.nodes[machine] = true;
        drill.settle();
        drill.running?;
        self.machines[machine].root = drill.machines[machine].root.clone();
        self.machines[machine].root.all_mut().for_each(|directory| directory.data |= DRILL);
        self.expected.has_drilled = true;
        Some(())
    }

    fn free(&self) -> Option<()> {
        let volume = &self.store.volume;
        (volume.is_bound && volume.transfer.as_ref().is_none_or(|transfer| transfer.is_automatic)).then_some(())
    }

    fn idle(&self) -> Option<()> {
        self.free().filter(|()| self.store.volume.transfer.is_none() && self.store.volume.generations.check.is_none())
    }

    fn begin(&mut self, transfer: Transfer) -> Option<()> {
        let machine = index(&transfer.to.node);
        self.free().filter(|()| self.is_up(machine))?;
        self.store.volume.begin(transfer);
        Some(())
    }

    /// The first `count` backups.
    pub fn listed(&self, count: usize) -> Vec<VolumeCopy> {
        let list = |backup: usize| VolumeCopy {
            snapshot: snapshot(backup),
            repository: "repository".into(),
            place: String::new(),
            time: schema::time::Time::from_unix_timestamp(time_of(backup)).unwrap(),
            bytes: 1,
            node: None,
            generation: Some(self.backups[backup].generation),
            moment: None,
            may_be_inconsistent: false,
        };
        (0..count).filter(|_| self.has_target).map(list).collect()
    }

    fn restore_volume(&mut self, machine: usize, takes_oldest: bool) -> Option<()> {
        let volume = &self.store.volume;
        let listed = self.listed(self.backups.len());
        let newest = choice::fallback(&listed, volume, i64::MAX)?;
        let copy = if takes_oldest {
            choice::newest_at(&listed, time_of(0)).filter(|oldest| *oldest != newest)?
        } else {
            newest
        };
        self.expected.named.push(self.backups[copy.snapshot.parse::<usize>().unwrap()].data);
        let source = Source::Backup(copy.backup_of(VOLUME));
        self.begin(Transfer::new(volume, self.draw("restore").into(), source, place(machine)))
    }

    fn choose(&mut self, candidate: Option<usize>) -> Option<()> {
        let volume: &Volume = &self.store.volume;
        let resolution = self.survey().resolve(volume);
        let (source, machine, data) = match candidate {
            None => (Source::Empty, self.home(), 0),
            Some(candidate) => {
                let chosen = resolution.candidates().filter(|held| held.data.is_some()).nth(candidate)?;
                (resolution.usable() != Some(chosen) || volume.hold().is_some()).then_some(())?;
                let machine = index(&chosen.node);
                (Source::Existing(chosen.directory()?), machine, self.machines[machine].root.data_of(chosen)?)
            }
        };
        self.expected.named.push(data);
        self.begin(generations::choice(
            volume,
            self.draw("choice").into(),
            source,
            place(machine),
            &resolution,
            &self.cluster(),
        ))
    }

    fn undelete(&mut self) -> Option<()> {
        let volume = &self.store.volume;
        (volume.is_released && (self.store.is_removed || !volume.is_reclaimed)).then_some(())?;
        let has_disk = self.is_up(self.home()) && !self.machines[self.home()].is_unmounted;
        let is_gone = has_disk && self.survey().resolve(volume).found.is_none();
        let copy = choice::fallback(&self.listed(self.backups.len()), volume, i64::MAX).filter(|_| is_gone);
        let fallback = copy.map(|copy| copy.backup_of(VOLUME));
        let check =
            Check { id: self.draw("undelete").to_string(), fallback, grace: Grace::Forever, ..Check::default() };
        self.store.is_removed = false;
        let volume = &mut self.store.volume;
        volume.is_bound = true;
        volume.is_released = false;
        volume.is_reclaimed = false;
        volume.rewind(check);
        Some(())
    }

    fn rewind(&mut self, moment: usize, by: Rewind, grace: Grace, is_trial: bool) {
        let (mut store, count) = (*self.past[moment]).clone();
        let volume = &mut store.volume;
        let mut check = Check { id: self.draw("rewind").to_string(), grace, ..Check::default() };
        if by != Rewind::MemberRecover {
            let own = (by == Rewind::To).then_some(self.store.volume.origin.restores.as_slice());
            volume.origin.restores = lifecycle::plan::restore_ids(&volume.origin.restores, own, self.events.into());
            volume.origin.is_trial = is_trial;
            check.nodes.extend(store.nodes[index(&volume.home.node)].then(|| volume.home.node.clone()));
            let listed = self.listed(if by == Rewind::To { self.backups.len() } else { count });
            let copy = choice::fallback(&listed, volume, time_of(count) - 5).filter(|_| volume.is_bound);
            check.fallback = copy.map(|copy| copy.backup_of(VOLUME));
        }
        // A volume that was being deleted gets the policy `Retain`.
        volume.is_reclaimed &= store.is_removed;
        volume.rewind(check);
        self.store = store;
        self.facts = None;
        self.running.take_if(|(pod, _)| Some(*pod) != self.store.pod);
        self.expected.is_rewound = true;
    }
}
