//! Generated operators: commands mixed with accidents, from a seed, on a model that asks the real plans.
//!
//! After each step no acknowledged write is lost unless a command said so, and two clusters never serve under one
//! identity. Each cure that a refusal names must end that refusal, and the cures alone bring the cluster back.

mod commands;
mod world;

use lifecycle::{
    disk::{Record, Role, Stage, StoreKind},
    refusal::Cure,
};

use self::{
    commands::{ALL, Outcome},
    world::{CLUSTER, Data, Group, HOSTS, Host, Mount, World},
};

const SEEDS: u64 = 3000;
const STEPS: u32 = 60;
/// Each accident may need a cure of its own.
const CURES_MAX: usize = 10;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Backup,
    Stop,
    Boot,
    FollowCures,
    Join,
    JoinAsWorker,
    Leave,
    Remove,
    Reset,
    Recover,
    Restore,
    ForceRotation,
    Upgrade,
    LoseSetting,
    ChangeMount,
    FillDisk,
    LoseMachine,
    ChangeMachine,
    CloneMachine,
    MoveDisk,
    /// The copy differs in nothing but its network card and address, and is used while the original runs.
    CloneExactly,
}

impl Step {
    /// The others stop or remove a server, or may be killed half way. A recovery beside a majority must be refused.
    fn is_harmless(self) -> bool {
        use Step::*;
        matches!(
            self,
            Write
                | Backup
                | Boot
                | JoinAsWorker
                | Recover
                | ForceRotation
                | Upgrade
                | FillDisk
                | CloneMachine
                | CloneExactly
        )
    }
}

const WEIGHTS: [(Step, usize); 22] = [
    (Step::Write, 5),
    (Step::Backup, 1),
    (Step::Stop, 4),
    (Step::Boot, 8),
    (Step::FollowCures, 5),
    (Step::Join, 5),
    (Step::JoinAsWorker, 1),
    (Step::Leave, 1),
    (Step::Remove, 1),
    (Step::Reset, 1),
    (Step::Recover, 3),
    (Step::Restore, 1),
    (Step::ForceRotation, 1),
    (Step::Upgrade, 1),
    (Step::LoseSetting, 1),
    (Step::ChangeMount, 2),
    (Step::FillDisk, 1),
    (Step::LoseMachine, 1),
    (Step::ChangeMachine, 2),
    (Step::CloneMachine, 1),
    (Step::MoveDisk, 1),
    (Step::CloneExactly, 1),
];

#[test]
fn operators_lose_no_write_split_no_cluster_and_are_given_cures_that_work() {
    let steps: Vec<Step> = WEIGHTS.iter().flat_map(|(step, weight)| vec![*step; *weight]).collect();
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut world = World::new(if seed % 4 == 0 { StoreKind::External } else { StoreKind::Embedded });
        world.log.push(format!("seed {seed}"));
        for index in 1..=random.below(3) {
            world.join_with_new_token(index, ALL).unwrap();
        }
        for number in 1..=STEPS {
            let step = steps[random.below(steps.len())];
            let index = random.below(HOSTS);
            world.log.push(format!("{step:?} on {index}"));
            let served = world.serving();
            if let Err(refusal) = world.take(step, index, number, &mut random) {
                world.log.push(format!("  {}", refusal.cause));
            }
            world.settle();
            let goes_on = served.is_none() || world.serving() == served;
            world.require(goes_on || !step.is_harmless(), "a cluster that served before a step serves after it");
        }
        world.bring_back();
    }
}

impl World {
    /// A cluster of one server, with one write.
    fn new(kind: StoreKind) -> Self {
        let groups = vec![Group { members: vec![1], writes: 1, ..Group::default() }];
        let hosts = Default::default();
        let mut world = Self { kind, hosts, groups, acknowledged: 1, backup: 1, last_id: 1, log: Vec::new() };
        world.hosts = std::array::from_fn(|_| world.new_host());
        let role = Role::Server(Record { store: Some(kind), ..Record::default() });
        let store = (kind == StoreKind::Embedded).then_some(1);
        world.hosts[0].data = Data { role, node: 1, member: 1, store, ..Data::default() };
        world.boot(0).unwrap();
        world
    }

    fn take(&mut self, step: Step, index: usize, number: u32, random: &mut Random) -> Outcome {
        let serving = self.serving();
        let host = self.hosts[index].clone();
        let steps = [0, 1, ALL, ALL][random.below(4)];
        let spare = (0..HOSTS).find(|other| !self.hosts[*other].is_used() && !self.hosts[*other].data.is_restoring);
        let is_recorded = host.data.machine.is_some() && host.mount == Mount::Own;
        let has_id = matches!(&host.data.role, Role::Server(record) if record.cluster.as_deref() == Some(CLUSTER));
        match (step, serving, spare) {
            (Step::Write, Some(group), _) => {
                self.groups[group].writes |= 1 << number;
                self.acknowledged |= 1 << number;
            }
            (Step::Backup, Some(group), _) => self.backup = self.groups[group].writes,
            (Step::Stop, ..) => self.hosts[index].is_running = false,
            (Step::Boot, ..) => return self.boot(index),
            (Step::FollowCures, ..) => self.follow_cures(index),
            (Step::Join, ..) if !host.is_running => return self.join_with_new_token(index, steps),
            (Step::JoinAsWorker, ..) if host.mount == Mount::Own && !host.data.is_restoring => {
                return self.join_worker(index);
            }
            (Step::Leave, ..) => return self.leave(index),
            (Step::Remove, ..) => self.remove(host.data.member),
            (Step::Reset, ..) => self.reset(index),
            (Step::Recover, ..)
                if !matches!(host.mount, Mount::OtherStore { has_same_member: true, is_noted: false }) =>
            {
                return self.recover(index, steps);
            }
            (Step::Restore, ..) if self.kind == StoreKind::Embedded => return self.restore(index, steps),
            (Step::ForceRotation, Some(group), _) => self.groups[group].keys += 1,
            // An earlier release has recorded neither the cluster nor the machine.
            (Step::Upgrade, ..) if host.is_running && has_id && self.twins(index).count() == 0 => {
                let host = &mut self.hosts[index];
                (host.is_running, host.data.machine, host.record().cluster) = (false, None, None);
                return self.boot(index);
            }
            (Step::LoseSetting, ..) if has_id => {
                (self.hosts[index].is_running, self.hosts[index].has_wrong_kind) = (false, true);
            }
            (Step::ChangeMount, ..) if has_id && host.has_pods && host.stage() == Some(&Stage::Member) => {
                let kind = random.below(4);
                let other = Mount::OtherStore { has_same_member: kind.is_multiple_of(2), is_noted: kind >= 2 };
                self.hosts[index].mount = [Mount::NoDataDir, Mount::NoStore, other][random.below(3)];
                self.hosts[index].is_running = false;
            }
            (Step::FillDisk, ..) => self.hosts[index].is_full ^= true,
            (Step::LoseMachine, ..) => self.hosts[index] = self.new_host(),
            (Step::ChangeMachine, ..) if !host.is_copy => {
                let new = self.new_host();
                let host = &mut self.hosts[index];
                (host.is_running, host.changes, host.address) = (false, host.changes + 1, new.address);
                match random.below(3) {
                    0 => host.machine.cards = new.machine.cards,
                    1 => host.machine.host_name = new.machine.host_name,
                    _ => host.machine.hardware = new.machine.hardware,
                }
            }
            (Step::CloneMachine | Step::MoveDisk, _, Some(spare)) if is_recorded => {
                let Host { machine, address, .. } = self.new_host();
                self.hosts[spare] = Host { machine, address, is_copy: true, is_running: false, ..host };
                if matches!(step, Step::MoveDisk) {
                    self.hosts[index] = self.new_host();
                }
            }
            (Step::CloneExactly, _, Some(spare)) if host.is_running => {
                let new = self.new_host();
                let former = self.hosts[spare].clone();
                self.hosts[spare] = Host { address: new.address, is_copy: true, is_running: false, ..host };
                self.hosts[spare].machine.cards = new.machine.cards;
                let outcome = self.boot(spare).or_else(|_| self.adopt(spare));
                self.reset(spare);
                self.hosts[spare] = former;
                return outcome;
            }
            _ => {}
        }
        Ok(())
    }

    /// Boots the machine, and does what each refusal says until there is none.
    fn follow_cures(&mut self, index: usize) {
        let mut outcome = self.boot(index);
        let mut last = None;
        for _ in 0..CURES_MAX {
            // A server learns of its removal only when it runs.
            let Err(refusal) = outcome.and_then(|()| self.boot(index)) else { return };
            let cure = refusal.cures.iter().copied().find(|cure| self.applies(*cure, index));
            self.log.push(format!("  {}: {cure:?}", refusal.cause));
            let attempt = cure.map(|cure| (refusal.cause, cure));
            self.require(cure.is_some(), "a refusal names a cure");
            self.require(attempt != last, "a cure ends its refusal");
            (outcome, last) = (self.apply(cure.unwrap(), index), attempt);
            self.settle();
        }
        self.require(false, "the cures come to an end");
    }

    /// The condition that the cure's text states or implies.
    fn applies(&self, cure: Cure, index: usize) -> bool {
        let host = &self.hosts[index];
        let is_external = self.kind == StoreKind::External;
        match cure {
            Cure::MountDisk => host.mount != Mount::Own,
            Cure::CorrectEtcdServers => host.has_wrong_kind || is_external && host.mount != Mount::Own,
            Cure::AdoptMachine => self.twins(index).count() == 0,
            Cure::Join => self.serving().is_some(),
            Cure::Restore => !is_external && self.serving().is_none(),
            Cure::Repeat | Cure::StopOthers | Cure::Reset => true,
            Cure::AdoptStore | Cure::Force | Cure::GiveToken | Cure::RunServer | Cure::RunWorker => false,
            Cure::RemoveDeadServer | Cure::RecoverElsewhere => false,
            Cure::ChooseOwnBackups | Cure::ForceReplacement | Cure::ForcePromotion => false,
        }
    }

    fn apply(&mut self, cure: Cure, index: usize) -> Outcome {
        match cure {
            Cure::MountDisk => self.hosts[index].mount = Mount::Own,
            Cure::CorrectEtcdServers if self.hosts[index].has_wrong_kind => self.hosts[index].has_wrong_kind = false,
            Cure::CorrectEtcdServers => self.hosts[index].mount = Mount::Own,
            Cure::AdoptMachine => return self.adopt(index),
            Cure::Join => return self.join_with_new_token(index, ALL),
            Cure::Restore => return self.restore(index, ALL),
            Cure::Repeat if self.hosts[index].data.is_restoring => return self.restore(index, ALL),
            Cure::Repeat => return self.recover(index, ALL),
            Cure::StopOthers => self.hosts.iter_mut().for_each(|host| host.is_running = false),
            Cure::Reset => self.reset(index),
            other => unreachable!("{other:?} never applies"),
        }
        Ok(())
    }

    /// The accidents are over. Servers that wait for a majority point to a recovery, and without one there is the backup.
    fn bring_back(&mut self) {
        self.log.push("the accidents are over".into());
        // A cure may stop the machines that came before.
        for index in (0..HOSTS).cycle().take(3 * HOSTS) {
            self.follow_cures(index);
        }
        if self.serving().is_none() && self.kind == StoreKind::Embedded {
            let survivor = self.hosts.iter().position(|host| host.is_running && host.stage().is_some());
            let outcome = survivor.map(|index| self.recover(index, ALL)).unwrap_or_else(|| {
                self.hosts[0] = self.new_host();
                self.restore(0, ALL)
            });
            self.log.push(format!("{outcome:?}"));
            self.require(outcome.is_ok() && self.serving().is_some(), "the cluster returns");
        }
        self.settle();
    }
}
