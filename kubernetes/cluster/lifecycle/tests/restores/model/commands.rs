//! The commands. Each asks its plans, and then does to the model what the program does to a machine and the target.

use std::sync::Arc;

use lifecycle::{
    Refusal,
    disk::StoreKind,
    lineage::Descent,
    plan::{self, Activity, Answer, Intent, Join, Purpose, Reply, Reset, Start, Stated, Succession, Token},
};

use super::world::{
    CLUSTER, Cluster, Disk, Expected, Hosts, Process, Server, Stage, Statement, Target, World, Writes, each, host_at,
    set, url,
};

type Outcome = Result<(), Refusal>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Restore {
    pub host: usize,
    /// An index of [`World::backups`].
    pub backup: usize,
    pub intent: Intent,
    /// If not, the command has only a copy of the backups.
    pub names_target: bool,
    pub interruption: Option<Interruption>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Interruption {
    /// A part of the new store is in place.
    WhileInstalling,
    BeforeStatement,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Promote {
    pub host: usize,
    pub is_forced: bool,
    /// If not, the command has a directory that no other server uses.
    pub names_target: bool,
    /// It ends before the statement.
    pub is_interrupted: bool,
}

impl Restore {
    pub const fn new(host: usize, backup: usize, intent: Intent) -> Self {
        Self { host, backup, intent, names_target: true, interruption: None }
    }
}

impl World {
    pub fn start(&mut self, host: usize) -> Outcome {
        let start = plan::start(&self.observe(host), StoreKind::Embedded)?;
        if start == Start::Found || !self.hosts[host].disk.has_whole_store() {
            self.has_started_empty = true;
        } else {
            self.hosts[host].process = Process::Waiting;
        }
        Ok(())
    }

    pub fn restore(&mut self, restore: Restore) -> Outcome {
        let Restore { host, intent, interruption, .. } = restore;
        let disk = self.observe(host);
        let backup = self.backups[restore.backup].clone();
        let asked = backup.servers | self.server(host).map_or(0, |server| server.others);
        let replaced = disk.record().and_then(|record| record.lineage.found_stopped.as_ref());
        let known = asked | set(replaced.into_iter().flatten().map(|url| host_at(url)));
        let stopped = set(each(known).filter(|other| self.reaches(host, *other) && !self.answers(host, *other)));
        let restored = (Some(CLUSTER), &backup.descent.lineage);
        let trial = self.now.to_string();
        let succession = plan::succession(&disk, intent, restored, trial, &each(stopped).map(url).collect::<Vec<_>>())?;
        plan::restore(&disk, &self.ask(host, asked), intent.is_forced)?;
        let is_replacement = succession.purpose == Purpose::Replacement;
        let is_trial = succession.is_trial(backup.descent.is_trial());
        let has_place = is_replacement && !is_trial && restore.names_target && self.target != Target::Missing;
        let uses_target = has_place && plan::replace(&succession, &self.activity(None))?;

        let former = &mut self.hosts[host].disk;
        former.set_aside |= former.store.take().unwrap_or(0);
        if interruption == Some(Interruption::WhileInstalling) {
            former.store = Some(0);
            former.is_restoring = true;
            return Ok(());
        }
        let own = self.server(host).filter(|server| server.stage != Stage::Removed);
        let time = self.tick();
        if intent.replaces || own.is_some() && !intent.is_forced {
            self.permit_stops(intent.is_forced);
        }
        let mut lineage = succession.lineage.clone();
        if is_replacement {
            lineage.epoch = lineage.epoch.max(time);
        }
        let mut expected = own.map_or_else(Expected::default, |server| self.clusters[server.cluster].expected);
        expected.may_split |= intent.is_forced || own.is_none();
        expected.unseen |= known & !stopped;
        // Only a restore in place leaves an earlier replacement of its cluster standing.
        expected.is_given_up &= succession.purpose == Purpose::InPlace;
        expected.is_known_as_promoted &= !intent.is_forced && !intent.replaces;
        expected.may_stop &= succession.purpose == Purpose::InPlace;
        if uses_target && interruption.is_none() {
            self.state(&succession, &Statement { epoch: lineage.epoch, trial: None });
            self.give_up(|other| {
                let trials = &other.descent.lineage.trials;
                *trials == lineage.trials || other.expected.is_known_as_promoted && trials.starts_with(&lineage.trials)
            });
        }
        let is_backup_promoted = backup.descent.is_promoted && backup.descent.lineage.trials == lineage.trials;
        let is_promoted = succession.is_promoted || is_backup_promoted;
        self.begin_alone(host, Descent { generation: time, lineage, is_promoted }, backup.writes, expected);
        Ok(())
    }

    pub fn recover(&mut self, host: usize, is_forced: bool, is_interrupted: bool) -> Outcome {
        let disk = self.observe(host);
        plan::recover(&disk, &[], is_forced)?;
        let server = self.server(host).expect("the plan refuses other machines");
        let Cluster { descent, expected, .. } = self.cluster_of(host).clone();
        let mut answers = self.ask(host, server.others);
        for (other, (_, answer)) in each(server.others).zip(&mut answers) {
            if self.answers(host, other) && self.cluster_of(other).descent.succeeds(&descent) {
                *answer = Answer::Recovered;
            }
        }
        plan::recover(&disk, &answers, is_forced)?;
        if is_interrupted {
            self.hosts[host].disk.server = Some(Server { stage: Stage::Recovering, ..server });
            return Ok(());
        }
        let has_lost_majority =
            self.serving().all(|other| server.others & (1 << other) == 0 || !self.reaches(host, other));
        let generation = self.tick();
        self.permit_stops(false);
        let expected = Expected { may_split: has_lost_majority, ..expected };
        self.has_started_empty |= self.hosts[host].disk.is_restoring;
        let writes = self.hosts[host].disk.store.unwrap_or(0);
        self.begin_alone(host, Descent { generation, ..Descent::clone(&descent) }, writes, expected);
        Ok(())
    }

    pub fn promote(&mut self, Promote { host, is_forced, names_target, is_interrupted }: Promote) -> Outcome {
        let cluster = self.server(host).expect("it serves").cluster;
        let own = self.clusters[cluster].descent.clone();
        let has_place = names_target && self.target != Target::Missing;
        let succession = plan::promotion(&own.lineage, is_forced);
        plan::replace(&succession, &if has_place { self.activity(Some(cluster)) } else { Activity::Quiet })?;
        let epoch = self.tick();
        let may_stop = self.clusters[cluster].expected.may_stop;
        self.permit_stops(is_forced);
        self.clusters[cluster].expected.may_stop = may_stop;
        if has_place && !is_interrupted {
            let statement = Statement { epoch, trial: own.lineage.branch().map(str::to_owned) };
            let branches = self.state(&succession, &statement);
            self.give_up(|other| branches.contains(&other.descent.lineage.trials.last().cloned()));
            self.clusters[cluster].expected.is_known_as_promoted = true;
        }
        let lineage = succession.lineage;
        self.clusters[cluster].descent = Arc::new(Descent { lineage, is_promoted: true, generation: own.generation });
        Ok(())
    }

    pub fn reset(&mut self, host: usize) -> Outcome {
        if let Some(server) = self.server(host).filter(|_| plan::reset(&self.observe(host)) == Reset::LeaveFirst) {
            let is_peer = |other: &usize| {
                self.answers(host, *other) && self.server(*other).is_some_and(|peer| peer.cluster == server.cluster)
            };
            match each(server.others).find(is_peer) {
                Some(peer) if self.serves(peer) => self.clusters[server.cluster].members &= !(1 << host),
                // The other server refuses this, and no plan.
                Some(_) => return Err(Refusal { cause: "the others have no majority".into(), cures: Vec::new() }),
                None => {}
            }
        }
        self.erase(host);
        Ok(())
    }

    /// The command that `rudder token --control-plane` prints on `server`.
    pub fn join(&mut self, host: usize, server: usize) -> Outcome {
        let disk = self.observe(host);
        let cluster = self.server(server).expect("it serves").cluster;
        let reply = match self.server(host) {
            Some(own) if own.cluster == cluster => Reply::IsMember,
            Some(own) if own.cluster < cluster => Reply::IsNoMember,
            _ => Reply::Unknown,
        };
        let token = Token { id: String::new(), is_typed: true };
        if plan::join_server(&disk, Some(&token), reply, false)? != Join::Fetch {
            return self.start(host);
        }
        self.clusters[cluster].members |= 1 << host;
        let host = &mut self.hosts[host];
        let kept = host.disk.store.filter(|_| plan::keeps_store(&disk)).unwrap_or(0);
        let server = Some(Server { cluster, ..Server::default() });
        host.disk = Disk { server, store: Some(0), set_aside: host.disk.set_aside | kept, ..Disk::default() };
        host.process = Process::Waiting;
        // The new member takes the place of the one with its name.
        let displaced = host.unmounted.as_mut().and_then(|disk| disk.server.as_mut());
        displaced
            .filter(|former| former.cluster == cluster)
            .into_iter()
            .for_each(|former| former.stage = Stage::Removed);
        Ok(())
    }

    fn ask(&self, host: usize, servers: Hosts) -> Vec<(String, Answer)> {
        let answer = |other: usize| match (self.answers(host, other), self.serves(other)) {
            (false, _) => Answer::Silent,
            (true, true) => Answer::Majority,
            (true, false) => Answer::NoMajority,
        };
        each(servers).map(|other| (String::new(), answer(other))).collect()
    }

    /// What the target shows of the clusters other than `own`. A trial writes nothing there.
    fn activity(&self, own: Option<usize>) -> Activity {
        let is_other = |host: usize| self.server(host).map(|server| server.cluster) != own;
        if self.target != Target::Works {
            Activity::Unreadable(String::new())
        } else if self.serving().filter(|host| !self.cluster_of(*host).descent.is_trial()).any(is_other) {
            Activity::Grows(String::new())
        } else {
            Activity::Quiet
        }
    }

    /// Returns the time of a command.
    fn tick(&mut self) -> i64 {
        self.now += 2;
        self.now - 1
    }

    /// A command that is to replace a cluster may stop those that are out of service. A forced one may stop any.
    fn permit_stops(&mut self, is_forced: bool) {
        for cluster in 0..self.clusters.len() {
            let is_idle = self.hosts_of(cluster) == 0;
            self.clusters[cluster].expected.may_stop |= is_forced || is_idle;
        }
    }

    fn begin_alone(&mut self, host: usize, descent: Descent, writes: Writes, expected: Expected) {
        let server = Some(Server { cluster: self.clusters.len(), ..Server::default() });
        self.clusters.push(Cluster { descent: Arc::new(descent), members: 1 << host, writes, expected });
        let disk = &mut self.hosts[host].disk;
        *disk = Disk { server, store: Some(writes), set_aside: disk.set_aside, ..Disk::default() };
    }

    /// Writes the statement, and returns to which branches.
    fn state(&mut self, succession: &Succession, statement: &Statement) -> Vec<Option<String>> {
        let earlier = self.statements.clone().into_iter();
        let stated: Vec<_> =
            earlier.map(|(branch, Statement { epoch, trial })| Stated { branch, epoch, trial }).collect();
        let branches = plan::replaced_branches(succession, &stated);
        let branches: Vec<_> = branches.into_iter().map(|branch| branch.map(str::to_owned)).collect();
        self.statements.extend(branches.iter().map(|branch| (branch.clone(), statement.clone())));
        branches
    }

    fn give_up(&mut self, is_replaced: impl Fn(&Cluster) -> bool) {
        self.clusters.iter_mut().for_each(|cluster| cluster.expected.is_given_up |= is_replaced(cluster));
    }
}
