//! The commands. Each asks its plans, and then does to the model what the program does to a machine and the target.

use lifecycle::{
    Refusal,
    disk::StoreKind,
    lineage::{Descent, Lineage, Relation},
    plan::{self, Activity, Answer, Intent, Others, Purpose},
};

use crate::world::{CLUSTER, Expected, HOSTS, Host, Hosts, Server, Statement, Target, World, each};

type Outcome = Result<(), Refusal>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Restore {
    pub host: usize,
    /// An index of [`World::backups`].
    pub backup: usize,
    pub intent: Intent,
    pub interruption: Option<Interruption>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Interruption {
    WhileInstalling,
    BeforeStatement,
}

impl World {
    pub fn start(&mut self, host: usize) -> Outcome {
        plan::start(&self.observe(host), StoreKind::Embedded)?;
        self.hosts[host].is_running = self.server(host).is_some();
        Ok(())
    }

    pub fn restore(&mut self, Restore { host, backup, intent, interruption }: Restore) -> Outcome {
        let disk = self.observe(host);
        let backup = self.backups[backup].clone();
        let known = self.server(host).map_or(0, |server| server.others);
        let unreachable = each(known).filter(|other| !self.reaches(host, *other)).count();
        let others = Others { known: each(known).count(), unreachable };
        let restored = (Some(CLUSTER), &backup.descent.lineage);
        let succession = plan::succession(&disk, others, intent, restored, self.commands.to_string())?;
        plan::restore(&disk, &self.answers(host, known | backup.servers), intent.is_forced)?;
        let is_replacement = succession.purpose == Purpose::Replacement;
        let has_place = is_replacement && self.target != Target::Missing;
        let uses_target = has_place && plan::replace(&succession, &self.activity(None), intent.is_forced)?;

        let own = self.server(host).filter(|server| !server.is_removed).cloned();
        // The one exception: `--replace` on a server must work without the target, so it may not see who serves.
        let is_blind = intent.replaces && own.is_some() && self.target != Target::Works;
        self.begin_command(intent.replaces && intent.is_forced || is_blind);
        if interruption == Some(Interruption::WhileInstalling) {
            self.hosts[host].is_restoring = true;
            return Ok(());
        }

        let mut lineage = succession.lineage;
        if is_replacement {
            lineage.epoch = lineage.epoch.max(self.now() - 1);
        }
        let is_promoted = backup.descent.is_promoted && backup.descent.lineage.trials == lineage.trials;
        let mut expected = Expected::default();
        if let Some(own) = own {
            let is_rollback = if intent.replaces {
                own.descent.lineage.trials == backup.descent.lineage.trials
            } else {
                // With most of the servers out of reach, it is a recovery from a lost majority.
                !intent.is_forced && unreachable < 2
            };
            let former = if own.others == 0 { own.expected.succeeds } else { Some(own.descent.generation) };
            expected.succeeds = former.filter(|_| is_rollback);
            expected.is_given_up = succession.purpose == Purpose::InPlace && own.expected.is_given_up;
            expected.may_stop = succession.purpose == Purpose::InPlace && own.expected.may_stop;
        }
        self.begin_alone(host, lineage.clone(), is_promoted, expected);
        if uses_target && interruption.is_none() {
            self.state(&[lineage.branch()], &lineage, Statement { epoch: lineage.epoch, trial: None });
            self.give_up(host, |other| {
                let trials = &other.lineage.trials;
                *trials == lineage.trials || other.is_promoted && trials.starts_with(&lineage.trials)
            });
        }
        Ok(())
    }

    pub fn recover(&mut self, host: usize) -> Outcome {
        let own = self.server(host).unwrap().clone();
        let mut answers = self.answers(host, own.others);
        for (other, (_, answer)) in each(own.others).zip(&mut answers) {
            let relation = self.serves(other).map(|other| other.descent.relation_to(&own.descent));
            if *answer != Answer::Silent && matches!(relation, Some(Relation::Recovered { .. } | Relation::Replacement))
            {
                *answer = Answer::Recovered;
            }
        }
        plan::recover(&self.observe(host), &answers, false)?;
        self.begin_command(false);
        self.begin_alone(host, own.descent.lineage, own.descent.is_promoted, own.expected);
        Ok(())
    }

    pub fn promote(&mut self, host: usize, is_forced: bool) -> Outcome {
        let own = self.server(host).unwrap().descent.clone();
        plan::promote(&self.activity(Some(host)), is_forced)?;
        self.begin_command(is_forced);
        let statement = Statement { epoch: self.now() - 1, trial: own.lineage.branch().map(str::to_owned) };
        self.state(&own.lineage.inherited().collect::<Vec<_>>(), &own.lineage, statement);
        self.give_up(host, |other| {
            let trials = &other.lineage.trials;
            *trials != own.lineage.trials && (other.is_promoted || own.lineage.trials.starts_with(trials))
        });
        self.hosts[host].server.as_mut().unwrap().descent.is_promoted = true;
        Ok(())
    }

    fn answers(&self, host: usize, servers: Hosts) -> Vec<(String, Answer)> {
        let answer = |other: usize| {
            if !self.reaches(host, other) || !self.hosts[other].is_running {
                Answer::Silent
            } else if self.serves(other).is_some() {
                Answer::Majority
            } else {
                Answer::NoMajority
            }
        };
        each(servers).map(|other| (String::new(), answer(other))).collect()
    }

    /// What the target shows of the hosts other than `own`.
    fn activity(&self, own: Option<usize>) -> Activity {
        if self.target != Target::Works {
            Activity::Unreadable(String::new())
        } else if self.serving().any(|(host, _)| Some(host) != own) {
            Activity::Grows(String::new())
        } else {
            Activity::Quiet
        }
    }

    /// `names_running` is whether the command line asks to stop a cluster that serves.
    fn begin_command(&mut self, names_running: bool) {
        self.commands += 1;
        for host in 0..HOSTS {
            let is_idle = self.serves(host).is_none();
            if let Some(server) = &mut self.hosts[host].server {
                server.expected.may_stop |= names_running || is_idle;
            }
        }
    }

    fn begin_alone(&mut self, host: usize, lineage: Lineage, is_promoted: bool, expected: Expected) {
        let descent = Descent { generation: self.now() - 1, lineage, is_promoted };
        self.hosts[host] = Host { server: Some(Server { descent, expected, ..Server::default() }), ..Host::default() };
    }

    /// Writes the statement to the branches, and to those of the trials that were promoted in them.
    fn state(&mut self, branches: &[Option<&str>], own: &Lineage, statement: Statement) {
        let promoted = branches.iter().filter_map(|branch| self.statement(*branch)?.trial.clone());
        let mut all: Vec<_> = promoted.filter(|trial| !own.trials.contains(trial)).map(Some).collect();
        all.extend(branches.iter().map(|branch| branch.map(str::to_owned)));
        self.statements.extend(all.into_iter().map(|branch| (branch, statement.clone())));
    }

    fn give_up(&mut self, successor: usize, is_replaced: impl Fn(&Descent) -> bool) {
        let others = self.hosts.iter_mut().enumerate().filter(|(host, _)| *host != successor);
        for server in others.filter_map(|(_, host)| host.server.as_mut()) {
            server.expected.is_given_up |= is_replaced(&server.descent);
        }
    }
}
