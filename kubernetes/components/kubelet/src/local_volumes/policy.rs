//! How a pod wants its volumes kept still for a copy: Velero's hook annotations, and the limit of a freeze.

use std::time::Duration;

use api_types::{ApiObject, core::Pod};
use flags::duration;
use serde::{Deserialize, Serialize};

use super::VolumeError;
use crate::spec;

pub const FREEZE: &str = "rudder.io/backup-freeze";
const FROM: &str = "rudder.io/backup-from";
const FREEZE_DEFAULT: Duration = Duration::from_secs(10);
const FREEZE_MAX: Duration = Duration::from_secs(300);
/// Velero's default.
const HOOK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// A hook delays the node's other backups, so a longer timeout is cut to this.
const HOOK_TIMEOUT_MAX: Duration = Duration::from_secs(1800);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hook {
    pub container: String,
    pub command: Vec<String>,
    pub timeout: Duration,
    /// Whether a failure only causes an event (`on-error: Continue`).
    pub may_fail: bool,
}

#[derive(Debug, Default, PartialEq)]
pub struct Policy {
    pub pre: Option<Hook>,
    pub post: Option<Hook>,
    /// The directory at the top of each volume that the pre hook writes, and that is copied in the volume's place.
    pub dump: Option<String>,
    /// From the annotation. Zero turns the freeze off.
    freeze: Option<Duration>,
}

impl Policy {
    pub fn of(pod: &Pod) -> Result<Self, VolumeError> {
        let freeze = pod.annotation(FREEZE).map(|text| {
            let limit = duration(text).filter(|limit| *limit <= FREEZE_MAX);
            limit.ok_or_else(|| invalid(pod, FREEZE, "a time from 0 to 5m, such as 30s"))
        });
        let pre = hook(pod, "pre")?;
        let dump = pod.annotation(FROM).map(str::to_owned);
        if dump.as_deref().is_some_and(|name| pre.is_none() || ["", ".", ".."].contains(&name) || name.contains('/')) {
            return Err(invalid(pod, FROM, "the name, without a slash, of a directory that its pre hook writes"));
        }
        Ok(Self { pre, post: hook(pod, "post")?, dump, freeze: freeze.transpose()? })
    }

    /// The longest freeze, or `None` if the pod is not frozen. Hooks do not count: one that writes a dump leaves the
    /// pod's other files changing.
    pub fn freeze_limit(&self) -> Option<Duration> {
        Some(self.freeze.unwrap_or(FREEZE_DEFAULT)).filter(|limit| !limit.is_zero())
    }
}

fn invalid(pod: &Pod, annotation: &str, expected: &'static str) -> VolumeError {
    VolumeError::Annotation { pod: pod.name().to_owned(), annotation: annotation.to_owned(), expected }
}

fn hook(pod: &Pod, phase: &str) -> Result<Option<Hook>, VolumeError> {
    let key = |field: &str| format!("{phase}.hook.backup.velero.io/{field}");
    let field = |field: &str| pod.annotation(&key(field)).filter(|value| !value.is_empty());
    let Some(text) = field("command") else { return Ok(None) };
    let command = if text.starts_with('[') { serde_json::from_str(text).ok() } else { Some(vec![text.to_owned()]) };
    let command = command.filter(|command: &Vec<String>| !command.is_empty());
    let container = field("container").or(pod.spec.containers.first().map(|first| first.name.as_str()));
    let container = container.filter(|name| spec::container(pod, name).is_some());
    let timeout = field("timeout").map_or(Some(Duration::ZERO), duration);
    let timeout = timeout.ok_or_else(|| invalid(pod, &key("timeout"), "a time, such as 30s"))?;
    Ok(Some(Hook {
        container: container.ok_or_else(|| invalid(pod, &key("container"), "one of its containers"))?.to_owned(),
        command: command.ok_or_else(|| invalid(pod, &key("command"), "a program, or a JSON array of strings"))?,
        timeout: if timeout.is_zero() { HOOK_TIMEOUT_DEFAULT } else { timeout.min(HOOK_TIMEOUT_MAX) },
        may_fail: field("on-error") == Some("Continue"),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(annotations: Value) -> Result<Policy, VolumeError> {
        let spec = json!({"containers": [{"name": "db"}, {"name": "helper"}]});
        Policy::of(&spec::fixture(json!({"metadata": {"name": "p", "annotations": annotations}, "spec": spec})))
    }

    #[test]
    fn a_pod_is_frozen_unless_its_annotation_turns_that_off() {
        let seconds = |annotations| policy(annotations).unwrap().freeze_limit().map(|limit| limit.as_secs());
        assert_eq!(seconds(json!({})), Some(10));
        assert_eq!(seconds(json!({"pre.hook.backup.velero.io/command": "dump"})), Some(10));
        assert_eq!(seconds(json!({FREEZE: "1m"})), Some(60));
        assert_eq!(seconds(json!({FREEZE: "0"})), None);
    }

    #[test]
    fn hooks_have_veleros_syntax_and_defaults() {
        let found = policy(json!({
            "pre.hook.backup.velero.io/command": "/bin/lock now",
            "post.hook.backup.velero.io/command": r#"["sh", "-c", "unlock"]"#,
            "post.hook.backup.velero.io/container": "helper",
            "post.hook.backup.velero.io/timeout": "2m",
            "post.hook.backup.velero.io/on-error": "Continue",
        }));
        let hook = |container: &str, command: &[&str], seconds, may_fail| {
            let command = command.iter().map(ToString::to_string).collect();
            Some(Hook { container: container.into(), command, timeout: Duration::from_secs(seconds), may_fail })
        };
        let pre = hook("db", &["/bin/lock now"], 30, false);
        let post = hook("helper", &["sh", "-c", "unlock"], 120, true);
        assert_eq!(found.unwrap(), Policy { pre, post, dump: None, freeze: None });
    }

    #[test]
    fn an_invalid_annotation_is_named() {
        let [command, container, timeout] =
            ["command", "container", "timeout"].map(|field| format!("pre.hook.backup.velero.io/{field}"));
        let cases = [
            (&*command, "[1]"),
            (&command, "[]"),
            (&container, "other"),
            (&timeout, "soon"),
            (FROM, ".."),
            (FROM, "/etc"),
        ];
        for (key, value) in cases.into_iter().chain(["10", "-1s", "6m", "off"].map(|value| (FREEZE, value))) {
            let mut annotations = json!({&command: "true"});
            annotations[key] = value.into();
            assert!(policy(annotations).unwrap_err().to_string().contains(key), "{key}: {value}");
        }
    }
}
