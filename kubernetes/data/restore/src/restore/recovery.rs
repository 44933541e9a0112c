//! Plans which copy each local-path volume gets if its data turns out to be gone. Only the restored cluster can tell
//! that, once its nodes have reported.

use api_types::{Json as _, core::PersistentVolume};
use backup::collection::each_key;
use cluster_config::options::parse_duration;
use local_volume::state::{Check, Grace, Volume};
use offline::backup::{Time, catalog::Goal};
use schema::{Object, time::human_duration};
use storage::Store;
use terminal::progress;
use tokio::runtime::Handle;
use volume_backup::copies::{
    Copies, VolumeCopy,
    choice::{self, Chosen},
};

pub fn parse_grace(text: &str) -> Result<Grace, &'static str> {
    if text == "forever" {
        return Ok(Grace::Forever);
    }
    parse_duration(text).map(|time| Grace::Seconds(time.as_secs())).map_err(|_| "a duration such as 10m, or forever")
}

pub struct Recovery {
    pub copies: Copies,
    pub goal: Goal,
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

/// What the backups have of one volume.
struct Facts {
    /// `None` if the command has no target to read.
    listed: Option<anyhow::Result<Vec<VolumeCopy>>>,
    /// The copy that it has in common with the other volumes of its pods, or why there is none. `None` if it is alone.
    shared: Option<anyhow::Result<Chosen>>,
}

/// Decrypts and decodes a stored value, given its key.
pub type Read<'a> = &'a dyn Fn(&[u8], &[u8]) -> anyhow::Result<Object>;

impl Recovery {
    /// Finds the copy of a restored volume, and completes its `check`. It blocks.
    pub fn find_copy(&self, volume: &Volume, check: &mut Check, store: &Store, read: Read<'_>) -> Option<Finding> {
        check.nodes.extend(
            find(&format!("/registry/minions/{}", volume.home.node), store, read).map(|_| volume.home.node.clone()),
        );
        if !volume.is_bound {
            return None;
        }
        let facts = self.read(volume, store, read);
        let mut finding = self.plan(volume, &facts);
        if let Some(copy) = finding.copy.as_ref().filter(|_| matches!(facts.listed, Some(Ok(_))))
            && let Err(error) = Handle::current().block_on(self.copies.check(copy))
        {
            finding.notes.push(format!(
                "WARNING: this backup cannot be restored: {error:#}; `rudder volume restore` gives what is readable"
            ));
            finding.has_problem = true;
        }
        check.fallback = finding.copy.as_ref().map(|copy| copy.backup_of(&volume.name));
        Some(finding)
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

    fn read(&self, volume: &Volume, store: &Store, read: Read<'_>) -> Facts {
        let stored = |name: &String| {
            let stored = find(&format!("/registry/persistentvolumes/{name}"), store, read)?;
            Volume::read(&PersistentVolume::from_json(&stored).ok()?).ok().filter(|partner| partner.is_bound)
        };
        let partners: Vec<Volume> = volume.partners().filter_map(stored).collect();
        partners.iter().chain([volume]).for_each(|one| self.copies.keep_to_line(one));
        let listed = self.copies.has_target().then(|| {
            progress::line(&format!("Reading the backups of {}/{}", volume.namespace, volume.claim));
            Handle::current().block_on(self.copies.of(&volume.name))
        });
        let shared = (!partners.is_empty()).then(|| {
            let names: Vec<String> = partners.iter().map(|partner| partner.name.clone()).collect();
            let moment = self.moment(partners.iter().chain([volume]));
            Handle::current().block_on(self.copies.recently_together(&volume.name, &names, moment))
        });
        Facts { listed, shared }
    }

    fn plan(&self, volume: &Volume, Facts { listed, shared }: &Facts) -> Finding {
        let moment = self.moment([volume]);
        let mut notes = Vec::new();
        let mut copy = match listed {
            Some(Ok(all)) => choice::fallback(all, volume, moment),
            None | Some(Err(_)) => choice::recorded(volume),
        };
        match shared {
            Some(Ok(shared)) => {
                if let Some(newest) = copy.as_ref().filter(|newest| newest.snapshot != shared.snapshot) {
                    let time = Time { unix_ms: newest.time.saturating_mul(1000) };
                    notes.push(format!(
                        "WARNING: its backup of {time} is not used, since the other claims of its pod have none of \
                         that moment: `rudder volume restore {} --to {time}` takes it",
                        volume.argument()
                    ));
                }
                copy = Some(shared.clone());
            }
            Some(Err(why)) if copy.is_some() => {
                notes.push(format!("WARNING: it may not fit the other claims of its pod: {why:#}"));
            }
            _ => {}
        }
        let problem = match listed {
            Some(Err(error)) => Some(format!("WARNING: its backups cannot be read: {error:#}")),
            Some(Ok(all)) if all.is_empty() && choice::recorded(volume).is_some() => {
                Some("WARNING: it was backed up, but none of its backups were found".into())
            }
            _ => None,
        };
        let has_problem = problem.is_some();
        notes.extend(problem);
        let has_no_copies = matches!(listed, Some(Ok(all)) if all.is_empty());
        let is_uncopied = has_no_copies && !has_problem && volume.has_directory && !volume.backups.is_excluded;
        notes.extend(is_uncopied.then(|| "WARNING: its data is lost unless that node still has it".into()));
        notes.extend(copy.as_ref().and_then(|copy| self.copies.warning(&volume.name, copy, moment)));
        match listed {
            None if copy.is_some() => {
                notes.push("not checked, since no place with backups of volumes was given".into())
            }
            Some(Ok(all)) if copy.is_none() && !all.is_empty() => {
                let namespace = &volume.namespace;
                let claim = &volume.claim;
                notes.push(format!("it has a later one: `rudder volume restore -n {namespace} {claim} [--node NODE]`"));
            }
            _ => {}
        }
        let claim = format!("{}/{}", volume.namespace, volume.claim);
        Finding { claim, node: volume.home.node.clone(), copy, notes, has_problem, is_uncopied }
    }
}

pub fn print(findings: &[Finding], grace: Grace, moment: Time) {
    let mut lines: Vec<String> = findings.iter().map(|finding| finding.line(moment)).collect();
    lines.sort();
    if !lines.is_empty() {
        println!("The backups of the claims' data:\n  {}", lines.join("\n  "));
    }
    if findings.iter().any(|finding| finding.copy.is_some()) {
        let lost = match grace {
            Grace::UntilDeleted => {
                "A claim waits for its node; if you delete that Node, another gets the backup".into()
            }
            Grace::Seconds(seconds) => {
                format!("If a node has not reported {seconds} s after the start, another gets its claims")
            }
            Grace::Forever => "The claims of a lost node wait for `rudder volume restore --node`".into(),
        };
        println!(
            "A claim keeps its present data, also if it was moved or restored since. It gets this OLDER backup only if \
                 that data is gone. {lost}.\n\
                 Start the server with the --backup-dir or --backup-s3 that has these backups, and their passphrase."
        );
    }
}

impl Finding {
    fn line(&self, moment: Time) -> String {
        let copy = self.copy.as_ref().map_or("NO backup".into(), |copy| {
            let age = (moment.unix_ms / 1000).saturating_sub(copy.time).max(0);
            let time = Time { unix_ms: copy.time.saturating_mul(1000) };
            format!("a backup of {time}, {} old at that moment", human_duration(age))
        });
        let notes: String = self.notes.iter().flat_map(|note| ["; ", note.as_str()]).collect();
        format!("{} on node {}: {copy}{notes}", self.claim, self.node)
    }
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

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};
    use schema::time;
    use target::source::SourceOptions;

    use super::*;

    /// What a restore to the second 150 says about a volume with copies of these seconds.
    fn plan(listed: anyhow::Result<Vec<i64>>) -> String {
        let matches = SourceOptions::augment_args(Command::new("test")).get_matches_from(["test"]);
        let copies = Copies::open(&SourceOptions::from_arg_matches(&matches).unwrap()).unwrap();
        let moment = Time { unix_ms: 150_000 };
        let recovery = Recovery { copies, goal: Goal::Time(moment) };
        let volume = Volume { is_bound: true, has_directory: true, ..Volume::default() };
        let copy = |seconds: i64| VolumeCopy {
            snapshot: seconds.to_string(),
            repository: "r".into(),
            place: String::new(),
            time: time::Time::from_unix_timestamp(seconds).unwrap(),
            bytes: 1,
            node: None,
            generation: None,
            moment: None,
            may_be_inconsistent: false,
        };
        let listed = Some(listed.map(|all| all.into_iter().map(copy).collect()));
        recovery.plan(&volume, &Facts { listed, shared: None }).line(moment)
    }

    #[test]
    fn a_volume_gets_the_newest_copy_of_the_moment_or_the_reason_why_not() {
        for (listed, said) in [
            (Ok(vec![50, 100, 200]), "50s old"),
            (Ok(vec![200]), "NO backup; it has a later one"),
            (Ok(Vec::new()), "NO backup; WARNING: its data is lost unless"),
            (Err(anyhow::anyhow!("wrong passphrase")), "WARNING: its backups cannot be read: wrong passphrase"),
        ] {
            let line = plan(listed);
            assert!(line.contains(said), "{line}");
        }
    }
}
