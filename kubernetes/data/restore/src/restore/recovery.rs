//! Finds each local-path volume's copy for the restored moment, and marks the volume with it. The restored cluster's
//! [controller](volume_backup::controller) uses that copy unless the volume's node comes back with the directory.

use api_types::{
    Json as _,
    core::{Node, PersistentVolume, Pod},
};
use backup::collection::each_key;
use cluster_config::options::parse_duration;
use offline::backup::{Time, catalog::Goal};
use proto::{command::command::Op, etcdserverpb::DeleteRangeRequest};
use schema::{Object, time::human_duration};
use storage::Store;
use terminal::progress;
use tokio::runtime::Handle;
use volume_backup::{
    copies::{
        Copies, VolumeCopy,
        choice::{self, Chosen},
    },
    placement,
    state::{self, Kind, Place, Transfer, Volume, token},
};

/// For how long a volume waits for its node, whose data may be newer than the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grace {
    UntilDeleted,
    Seconds(u64),
    Forever,
}

impl Grace {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text == "forever" {
            return Ok(Self::Forever);
        }
        parse_duration(text).map(|time| Self::Seconds(time.as_secs())).map_err(|_| "a duration such as 10m, or forever")
    }
}

pub struct Recovery {
    pub copies: Copies,
    pub goal: Goal,
    pub grace: Grace,
    /// The restored cluster's [`Lineage::restores`](lifecycle::lineage::Lineage::restores).
    pub restores: Vec<i64>,
}

/// What the command says about one claim.
#[derive(Debug)]
pub struct Finding {
    /// With its namespace.
    claim: String,
    node: String,
    copy: Option<Chosen>,
    notes: Vec<String>,
    /// Whether it should have a copy that is missing, damaged or unreadable.
    pub has_problem: bool,
    /// Whether it has data that was never copied.
    pub is_uncopied: bool,
}

/// Decrypts and decodes a stored value, given its key.
pub type Read<'a> = &'a dyn Fn(&[u8], &[u8]) -> anyhow::Result<Object>;

impl Recovery {
    /// Marks a stored PersistentVolume, and adds to `writes` what else must change for it. It blocks.
    pub fn mark(
        &self,
        stored: &mut Object,
        store: &Store,
        read: Read<'_>,
        writes: &mut Vec<Op>,
    ) -> anyhow::Result<Option<Finding>> {
        let marked = state::edit(stored, |volume| {
            let listed = (volume.is_bound && self.copies.has_target()).then(|| {
                progress::line(&format!("Reading the copies of {}/{}", volume.namespace, volume.claim));
                Handle::current().block_on(self.copies.of(&volume.name))
            });
            let former = volume.home.node.clone();
            let shared = self.shared_copy(volume, store, read);
            let is_listed = matches!(listed, Some(Ok(_)));
            let mut finding = self.decide(volume, listed, shared, store.revision(), |node| place_of(node, store, read));
            if let Some(Finding { copy: Some(copy), notes, has_problem, .. }) = finding.as_mut().filter(|_| is_listed)
                && let Err(error) = Handle::current().block_on(self.copies.check(copy))
            {
                notes.push(format!(
                    "WARNING: this copy cannot be restored: {error:#}; `rudder volume restore` gives what is readable"
                ));
                *has_problem = true;
            }
            if volume.home.node != former {
                writes.extend(stranded_pods(volume, store, read)?);
            }
            anyhow::Ok(finding)
        });
        Ok(marked.transpose()?.flatten())
    }

    /// The second up to which copies count.
    fn moment<'a>(&self, volumes: impl IntoIterator<Item = &'a Volume>) -> i64 {
        match self.goal {
            Goal::Newest => i64::MAX,
            Goal::Time(time) => time.unix_ms.div_euclid(1000),
            Goal::Revision(_) => {
                let reported = volumes.into_iter().filter_map(|volume| Some(volume.backups.last.as_ref()?.time));
                reported.max().unwrap_or(i64::MIN)
            }
        }
    }

    /// The copy that the volume has in common with the others of its pods, or why there is none. `None` if it is alone.
    fn shared_copy(&self, volume: &Volume, store: &Store, read: Read<'_>) -> Option<anyhow::Result<Chosen>> {
        let stored = |name: &String| {
            let stored = find(&format!("/registry/persistentvolumes/{name}"), store, read)?;
            Volume::read(&PersistentVolume::from_json(&stored).ok()?).ok().filter(|partner| partner.is_bound)
        };
        let partners: Vec<Volume> = volume.partners().filter_map(stored).collect();
        (volume.is_bound && !partners.is_empty()).then(|| {
            let names: Vec<String> = partners.iter().map(|partner| partner.name.clone()).collect();
            let moment = self.moment(partners.iter().chain([volume]));
            Handle::current().block_on(self.copies.recently_together(&volume.name, &names, moment))
        })
    }

    /// `listed` is `None` if the command has no target to read.
    pub(crate) fn decide(
        &self,
        volume: &mut Volume,
        listed: Option<anyhow::Result<Vec<VolumeCopy>>>,
        shared: Option<anyhow::Result<Chosen>>,
        revision: i64,
        place_of: impl Fn(&str) -> Option<Place>,
    ) -> Option<Finding> {
        let target = volume.transfer.as_ref().map(|transfer| transfer.to.node.clone());
        volume.forget_work();
        volume.origin.restores.retain(|id| !self.restores.contains(id));
        volume.origin.restores.extend(&self.restores);
        if !volume.is_bound {
            return None;
        }
        let moment = self.moment([&*volume]);
        let mut notes = Vec::new();
        let directory = volume.directory.clone();
        let mut copy = match &listed {
            Some(Ok(all)) => choice::choose(choice::preferred(all, moment), choice::recorded(volume), moment),
            None | Some(Err(_)) => choice::recorded(volume),
        };
        match shared {
            Some(Ok(shared)) => {
                if let Some(newest) = copy.as_ref().filter(|newest| newest.snapshot != shared.snapshot) {
                    let time = Time { unix_ms: newest.time.saturating_mul(1000) };
                    notes.push(format!(
                        "WARNING: its copy of {time} is not used, since the other claims of its pod have none of that \
                         moment: `rudder volume restore -n {} {} --to {time}` takes it",
                        volume.namespace, volume.claim
                    ));
                }
                copy = Some(shared);
            }
            Some(Err(why)) if copy.is_some() => {
                notes.push(format!("WARNING: it may not fit the other claims of its pod: {why:#}"));
            }
            _ => {}
        }
        let problem = match &listed {
            Some(Err(error)) => Some(format!("WARNING: its copies cannot be read: {error:#}")),
            Some(Ok(all)) if all.is_empty() && choice::recorded(volume).is_some() => {
                Some("WARNING: it was copied, but these backups have none of its copies".into())
            }
            _ => None,
        };
        let has_problem = problem.is_some();
        notes.extend(problem);
        let has_no_copies = matches!(&listed, Some(Ok(all)) if all.is_empty());
        let is_uncopied = has_no_copies && !has_problem && volume.has_directory && !volume.backups.is_excluded;
        notes.extend(is_uncopied.then(|| "WARNING: its data is lost unless that node still has it".into()));
        notes.extend(copy.as_ref().and_then(|copy| self.copies.warning(&volume.name, copy, moment)));
        match &listed {
            None if copy.is_some() => notes.push("not checked, since no place with copies of volumes was given".into()),
            Some(Ok(all)) if copy.is_none() && !all.is_empty() => {
                let namespace = &volume.namespace;
                let claim = &volume.claim;
                notes.push(format!("it has a later one: `rudder volume restore -n {namespace} {claim} [--node NODE]`"));
            }
            _ => {}
        }
        // Only the node that has a volume copies it, so a copy that is newer than the state shows where it has gone.
        let known_until = volume.backups.last.as_ref().map_or(0, |last| last.time).max(volume.backups.requested_at);
        let known = volume.backups.last.as_ref().map(|last| &last.snapshot);
        let newest = listed.as_ref().and_then(|all| all.as_ref().ok()?.last());
        let later = newest.filter(|copy| Some(&copy.snapshot) != known && copy.time.unix_timestamp() > known_until);
        let later = later.and_then(|copy| copy.node.as_deref());
        if let Some(node) = later.filter(|node| *node != volume.home.node) {
            notes.push(format!("it was moved here from node {} afterwards, and stays", volume.home.node));
            // A node that joined after the restored moment has the usual hostname label when it joins again.
            volume.home = place_of(node).unwrap_or_else(|| Place { node: node.to_owned(), hostname: node.to_owned() });
        } else if let Some(node) = target.filter(|node| *node != volume.home.node) {
            notes.push(format!("it was on its way to node {node}; if it arrived, newer data is in {directory} there"));
        }
        if let Some(copy) = &copy {
            let grace_seconds = if let Grace::Seconds(seconds) = self.grace { Some(seconds) } else { None };
            let kind = Kind::Recovery { revision, grace_seconds };
            let mut transfer = Transfer::new(token(), kind, volume.home.clone(), Some(copy.snapshot.clone()));
            transfer.leaves_deleted_node = self.grace == Grace::UntilDeleted && place_of(&volume.home.node).is_some();
            volume.set_repository(Some(copy.repository.clone()));
            volume.begin(transfer);
        }
        let claim = format!("{}/{}", volume.namespace, volume.claim);
        Some(Finding { claim, node: volume.home.node.clone(), copy, notes, has_problem, is_uncopied })
    }

    pub fn print(&self, findings: &[Finding], moment: Time) {
        let mut lines: Vec<String> = findings.iter().map(|finding| finding.line(moment)).collect();
        lines.sort();
        if !lines.is_empty() {
            println!("The copies of the claims' data:\n  {}", lines.join("\n  "));
        }
        if findings.iter().any(|finding| finding.copy.is_some()) {
            let lost = match self.grace {
                Grace::UntilDeleted => {
                    "A claim waits for its node; if you delete that Node, another gets the copy".into()
                }
                Grace::Seconds(seconds) => {
                    format!("If a node has not reported {seconds} s after the start, another gets its claims")
                }
                Grace::Forever => "The claims of a lost node wait for `rudder volume restore --node`".into(),
            };
            println!(
                "A copy is used only if the claim's own node lacks the data. {lost}.\n\
                 A directory that is left from a drill, out of date or on another node is renamed to pvc-UID.before-restore-TIME.\n\
                 Start the server with the --backup-dir or --backup-s3 that has the copies, and their passphrase."
            );
        }
    }
}

impl Finding {
    fn line(&self, moment: Time) -> String {
        let copy = self.copy.as_ref().map_or("NO copy".into(), |copy| {
            let age = (moment.unix_ms / 1000).saturating_sub(copy.time).max(0);
            let time = Time { unix_ms: copy.time.saturating_mul(1000) };
            format!("a copy of {time}, {} old at that moment", human_duration(age))
        });
        let notes: String = self.notes.iter().flat_map(|note| ["; ", note.as_str()]).collect();
        format!("{} on node {}: {copy}{notes}", self.claim, self.node)
    }
}

/// `None` if the restored state has no such Node.
fn place_of(name: &str, store: &Store, read: Read<'_>) -> Option<Place> {
    let node = find(&format!("/registry/minions/{name}"), store, read).and_then(|node| Node::from_json(&node).ok());
    node.as_ref().map(placement::place)
}

/// `None` also if the object cannot be read.
fn find(own_key: &str, store: &Store, read: Read<'_>) -> Option<Object> {
    let mut found = None;
    let _ = each_key(store, own_key, |key, value| {
        if key == own_key.as_bytes() {
            found = Some(read(key, value)?);
        }
        Ok(())
    });
    found
}

/// Deletes the volume's pods on other nodes than its own. The move has evicted them, and they could never start again.
fn stranded_pods(volume: &Volume, store: &Store, read: Read<'_>) -> anyhow::Result<Vec<Op>> {
    let mut deletes = Vec::new();
    each_key(store, &format!("/registry/pods/{}/", volume.namespace), |key, value| {
        let pod = read(key, value).ok().and_then(|pod| Pod::from_json(&pod).ok());
        if let Some(pod) = pod.filter(|pod| placement::uses(pod, &volume.namespace, &volume.claim))
            && !pod.is_terminal()
            && !["", volume.home.node.as_str()].contains(&pod.spec.node_name.as_str())
        {
            deletes.push(Op::DeleteRange(DeleteRangeRequest { key: key.to_vec().into(), ..Default::default() }));
        }
        Ok(())
    })?;
    Ok(deletes)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};
    use schema::time;
    use target::source::SourceOptions;
    use volume_backup::state::Leftover;

    use super::*;

    fn place(node: &str) -> Place {
        Place { node: node.into(), hostname: node.into() }
    }

    /// A volume that is on its way from `a` to `b`, as a restore to the second 150 finds it.
    fn decide(listed: anyhow::Result<Vec<(i64, &str)>>) -> (Volume, String) {
        decide_with(Grace::UntilDeleted, listed)
    }

    /// The restored state has the Nodes `a` and `b`.
    fn decide_with(grace: Grace, listed: anyhow::Result<Vec<(i64, &str)>>) -> (Volume, String) {
        let matches = SourceOptions::augment_args(Command::new("test")).get_matches_from(["test"]);
        let copies = Copies::open(&SourceOptions::from_arg_matches(&matches).unwrap()).unwrap();
        let moment = Time { unix_ms: 150_000 };
        let recovery = Recovery { copies, goal: Goal::Time(moment), grace, restores: Vec::new() };
        let mut volume = Volume { is_bound: true, home: place("a"), ..Volume::default() };
        volume.begin(Transfer::new(token(), Kind::Move { with: Vec::new() }, place("b"), None));
        volume.leftovers.push(Leftover { node: "c".into(), request: token(), is_copied: true });
        let copy = |(seconds, node): (i64, &str)| VolumeCopy {
            snapshot: seconds.to_string(),
            repository: "r".into(),
            place: String::new(),
            time: time::Time::from_unix_timestamp(seconds).unwrap(),
            bytes: 1,
            node: Some(node.into()),
            moment: None,
            may_be_inconsistent: false,
        };
        let listed = listed.map(|all| all.into_iter().map(copy).collect());
        let place_of = |node: &str| ["a", "b"].contains(&node).then(|| place(node));
        let finding = recovery.decide(&mut volume, Some(listed), None, 7, place_of).unwrap();
        assert!(volume.leftovers.is_empty() && volume.transfer.as_ref().is_none_or(Transfer::is_recovery));
        (volume, finding.line(moment))
    }

    #[test]
    fn only_the_flag_sets_a_timer_and_only_a_known_node_can_be_deleted() {
        let ends = |grace, node| {
            let transfer = decide_with(grace, Ok(vec![(100, "a"), (200, node)])).0.transfer.unwrap();
            let Kind::Recovery { grace_seconds, .. } = transfer.kind else { panic!("{transfer:?}") };
            (grace_seconds, transfer.leaves_deleted_node)
        };
        assert_eq!(ends(Grace::UntilDeleted, "a"), (None, true));
        assert_eq!(ends(Grace::UntilDeleted, "joined-later"), (None, false));
        assert_eq!(ends(Grace::parse("2m").unwrap(), "a"), (Some(120), false));
        assert_eq!(ends(Grace::parse("forever").unwrap(), "a"), (None, false));
    }

    #[test]
    fn a_volume_gets_the_newest_copy_of_the_moment_and_stays_where_it_was_last_copied() {
        let (volume, line) = decide(Ok(vec![(50, "a"), (100, "a"), (200, "a")]));
        assert_eq!((volume.pinned_snapshot(), &volume.home), (Some("100"), &place("a")));
        assert!(line.contains("50s old") && line.contains("on its way to node b"), "{line}");

        let (volume, line) = decide(Ok(vec![(100, "a"), (200, "b")]));
        assert_eq!((volume.pinned_snapshot(), &volume.home), (Some("100"), &place("b")));
        assert!(line.contains("moved here from node a"), "{line}");

        let (volume, line) = decide(Ok(vec![(200, "a")]));
        assert!(volume.transfer.is_none() && line.contains("NO copy; it has a later one"), "{line}");

        let (_, line) = decide(Ok(Vec::new()));
        assert!(line.contains("NO copy; WARNING: its data is lost unless"), "{line}");

        let (_, line) = decide(Err(anyhow::anyhow!("wrong passphrase")));
        assert!(line.contains("WARNING: its copies cannot be read: wrong passphrase"), "{line}");
    }
}
