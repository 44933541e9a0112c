//! Turns an object's versions into the entries of its history: what each changed, who wrote it, and when.
//!
//! A status can change many times for each change by a person, so the two have separate limits.

use api_client::Resource;
use schema::{Object, ObjectExt as _, changes};
use serde::Serialize;

use crate::archive::Version;

/// Each version that is read from the API costs a request.
pub const VERSIONS_READ_MAX: usize = 1000;
const CHANGES_MAX: usize = 50;
const STATUS_CHANGES_MAX: usize = 50;
/// Limits the response for large objects. Changes of the status are left out from half of it on.
const YAML_BYTES_MAX: usize = 16 << 20;

/// Why there is no older version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum End {
    Created,
    Compacted,
    Limit,
    /// The page has the older ones.
    Known,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    revision: i64,
    time: Option<String>,
    manager: Option<String>,
    /// None for the oldest version.
    changed: Option<Vec<String>>,
    is_status_only: bool,
    before: Option<String>,
    yaml: String,
}

pub struct Entries<'a> {
    resource: &'a Resource,
    reveal: bool,
    /// The newest first.
    listed: Vec<Entry>,
    /// The version that was pushed last. Its entry needs the one before it.
    oldest: Option<Version>,
    /// How many changes of the status are not listed.
    omitted: usize,
    yaml_bytes: usize,
}

impl<'a> Entries<'a> {
    pub fn new(resource: &'a Resource, reveal: bool) -> Self {
        Self { resource, reveal, listed: Vec::new(), oldest: None, omitted: 0, yaml_bytes: 0 }
    }

    /// Takes the next older version.
    pub fn push(&mut self, mut version: Version) {
        // Lists leave these out, and the kind decides whether values are hidden.
        version.object["kind"] = self.resource.kind.as_ref().into();
        version.object["apiVersion"] = self.resource.api_version().as_ref().into();
        // The resource version differs each time, and would be noise in every diff.
        if let Some(metadata) = version.object["metadata"].as_object_mut() {
            metadata.remove("resourceVersion");
        }
        if let Some(newer) = self.oldest.take() {
            self.add(newer, Some(&version.object));
        }
        self.oldest = Some(version);
    }

    pub fn is_full(&self) -> bool {
        self.listed.len() - self.status_changes() >= CHANGES_MAX
            || self.listed.len() + self.omitted + 1 >= VERSIONS_READ_MAX
            || self.yaml_bytes > YAML_BYTES_MAX
    }

    /// Adds the archive's older versions, and its times. Versions of an earlier object of the same name are left out.
    pub fn merge(&mut self, archived: Vec<Version>) -> End {
        for version in archived {
            match &mut self.oldest {
                Some(oldest) if oldest.object.uid() != version.object.uid() => {}
                Some(oldest) if oldest.revision == version.revision => oldest.time = version.time,
                Some(oldest) if oldest.revision < version.revision => {
                    if let Some(entry) = self.listed.iter_mut().find(|entry| entry.revision == version.revision) {
                        entry.time = version.time.or(entry.time.take());
                    }
                }
                _ => self.push(version),
            }
            if self.is_full() {
                return End::Limit;
            }
        }
        End::Compacted
    }

    /// The entries, and the number of changes of the status that are left out.
    pub fn finish(mut self, end: End) -> (Vec<Entry>, usize) {
        if matches!(end, End::Created | End::Compacted)
            && let Some(oldest) = self.oldest.take()
        {
            self.add(oldest, None);
        }
        (self.listed, self.omitted)
    }

    fn status_changes(&self) -> usize {
        self.listed.iter().filter(|entry| entry.is_status_only).count()
    }

    fn add(&mut self, version: Version, before: Option<&Object>) {
        let after = &version.object;
        let is_status_only = before.is_some_and(|before| changes::is_status_only(before, after));
        if is_status_only && (self.status_changes() >= STATUS_CHANGES_MAX || self.yaml_bytes > YAML_BYTES_MAX / 2) {
            self.omitted += 1;
            return;
        }
        let writer = changes::writer(before, after);
        let of_writer = |field: &str| Some(writer?[field].as_str()?.to_owned());
        let entry = Entry {
            revision: version.revision,
            time: version.time.or_else(|| of_writer("time")),
            manager: of_writer("manager"),
            changed: before.map(|before| changes::fields(before, after)),
            is_status_only,
            before: before.map(|before| changes::yaml(before, None, self.reveal)),
            yaml: changes::yaml(after, before, self.reveal),
        };
        self.yaml_bytes += entry.yaml.len() + entry.before.as_ref().map_or(0, String::len);
        self.listed.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use api_client::resource::DEPLOYMENTS;
    use serde_json::json;

    use super::*;
    use crate::history::revision_of;

    /// The versions of a Deployment in kube-apiserver 1.34, oldest first, written a second apart.
    const RECORDED: &str = include_str!("kube-apiserver.jsonl");

    #[test]
    fn each_change_has_its_own_writer_and_time_or_none() {
        let resource = DEPLOYMENTS;
        let mut entries = Entries::new(&resource, false);
        for line in RECORDED.lines().rev() {
            let object: Object = serde_json::from_str(line).unwrap();
            entries.push(Version { revision: revision_of(&object), time: None, object });
        }
        let (listed, _) = entries.finish(End::Created);
        let describe = |entry: &Entry| {
            let changed = entry.changed.as_ref().map_or("created".to_owned(), |fields| fields.join(" "));
            let second = entry.time.as_deref().and_then(|time| time.rsplit(':').next());
            format!("{changed} by {} at {}", entry.manager.as_deref().unwrap_or("-"), second.unwrap_or("-"))
        };
        let expected = [
            "created by creator at 49Z",
            // An update by another manager, which only removes a label.
            "metadata.labels.tier by - at -",
            "spec.replicas by scaler at -",
            "status.replicas by controller at 53Z",
            "metadata.annotations by applier at 54Z",
            // An apply is recorded even if it only removes.
            "metadata.annotations.b by applier at 55Z",
            // The creator removes its own last label.
            "metadata.labels by - at -",
            "spec.template.spec.containers by editor at 57Z",
        ];
        assert_eq!(listed.iter().rev().map(describe).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_archive_adds_only_older_versions_of_the_same_object() {
        let version = |revision: i64, uid: &str, time: Option<&str>| Version {
            revision,
            time: time.map(str::to_owned),
            object: json!({"metadata": {"uid": uid}}),
        };
        let resource = DEPLOYMENTS;
        let mut entries = Entries::new(&resource, false);
        entries.push(version(10, "new", None));
        entries.push(version(9, "new", None));
        let archived = [(11, "new"), (10, "new"), (9, "new"), (7, "new"), (3, "old")];
        let end = entries.merge(archived.map(|(revision, uid)| version(revision, uid, Some("noon"))).into());
        let (listed, _) = entries.finish(end);
        let merged: Vec<_> = listed.iter().map(|entry| (entry.revision, entry.time.as_deref())).collect();
        assert_eq!(merged, [(10, Some("noon")), (9, Some("noon")), (7, Some("noon"))]);
    }
}
