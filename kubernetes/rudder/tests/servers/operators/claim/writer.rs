//! The pod appends lines to its claim. In a journal outside the cluster, it notes what it finds at each start, and
//! acknowledges each line that it has synced.

use std::{collections::BTreeSet, fs};

use schema::Object;
use serde_json::json;

use crate::volume_backups::deployment_with_claim;

pub type Lines = BTreeSet<String>;

const JOURNAL: &str = "/run/shared/journal";
const SCRIPT: &str = "run=$(head -c 4 /proc/sys/kernel/random/uuid); echo starting >>/journal
    echo found $(cat /data/log) >>/journal
    while :; do
        i=$((i + 1)); echo $run-$i >>/data/log && sync /data/log && echo wrote $run-$i >>/journal; sleep 0.5
    done";

pub fn deployment() -> Object {
    // Kubernetes reads `$$` as `$`.
    let mut deployment = deployment_with_claim(&SCRIPT.replace('$', "$$"));
    let spec = &mut deployment["spec"]["template"]["spec"];
    spec["volumes"].as_array_mut().unwrap().push(json!({"name": "journal", "hostPath": {"path": JOURNAL}}));
    let mounts = spec["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({"name": "journal", "mountPath": "/journal"}));
    deployment
}

pub fn lines(text: &str) -> Lines {
    text.split_whitespace().map(str::to_owned).collect()
}

#[derive(Default)]
pub struct Writer {
    /// How many entries of the journal have been read.
    position: usize,
    pub acknowledged: Lines,
    /// The acknowledged lines that the pod had last.
    pub current: Lines,
    /// `current` when the last pod began to read. Its predecessor may still have been writing.
    at_start: Lines,
    /// The data that a command has asked for, and that no pod has found yet.
    pub asked: Option<Lines>,
    /// Whether `rudder restore` or `undelete` has said that the claim may get a backup.
    pub is_backup_announced: bool,
    /// The lines whose only disk the sequence has wiped or hidden.
    pub destroyed: Lines,
}

impl Writer {
    pub fn new() -> Self {
        fs::write(JOURNAL, "").unwrap();
        Self::default()
    }

    /// Reads the journal up to the next start with other data than the pod had last, unless a command has asked for it.
    /// Returns what the pod had, and what it has found.
    pub fn next_surprise(&mut self) -> Option<(Lines, Lines)> {
        for entry in fs::read_to_string(JOURNAL).unwrap().lines().skip(self.position) {
            self.position += 1;
            let (verb, rest) = entry.split_once(' ').unwrap_or((entry, ""));
            match verb {
                "starting" => self.at_start = self.current.clone(),
                "wrote" => {
                    self.acknowledged.insert(rest.to_owned());
                    self.current.insert(rest.to_owned());
                }
                _ => {
                    let found = &lines(rest) & &self.acknowledged;
                    if self.asked.take_if(|asked| &*asked & &self.acknowledged == found).is_some() {
                        self.current = found;
                    } else if !(self.at_start.is_subset(&found) && found.is_subset(&self.current)) {
                        return Some((std::mem::replace(&mut self.current, found.clone()), found));
                    }
                }
            }
        }
        None
    }
}
