//! The `context` mount option, which gives all files of a PersistentVolume a pod's SELinux label at once. Without it,
//! the runtime relabels each file whenever a container starts.

#![allow(clippy::disallowed_methods, reason = "runs when the kubelet starts")]

use std::{collections::BTreeSet, fs, io, path::Path};

use api_types::core::{PersistentVolumeAccessMode, Pod, PodSELinuxChangePolicy, SELinuxOptions, Volume};
use host::tree::at;

use super::claim::{self, Persistent};
use crate::Options;

/// The context that a pod wants a mount to have, if any. An error counts only for a volume that takes the option.
pub type Wanted = Result<Option<String>, Error>;

/// The messages appear in events.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0:?} is not a valid SELinux label")]
    Invalid(String),
    #[error(
        "multiple SELinux labels found: {}. Give the volume's containers one label, or set the pod's \
         seLinuxChangePolicy to Recursive",
        .0.join(", ")
    )]
    SeveralLabels(Vec<String>),
    #[error(
        "conflicting SELinux labels of the volume: another pod has mounted it with {mounted:?}, and this pod wants \
         {wanted:?}. Give the pods one label, or set seLinuxChangePolicy to Recursive in all of them"
    )]
    Conflict { mounted: String, wanted: String },
}

/// A node with SELinux.
#[derive(Debug)]
pub struct SeLinux {
    /// The user, role and type of containers' files in the node's policy.
    file_label: [String; 3],
    /// Whether the option is used for all volumes, or only for those that are `ReadWriteOncePod`.
    has_all_access_modes: bool,
}

impl SeLinux {
    /// `None` unless the machine below `root` has SELinux, and a policy for containers.
    pub(crate) fn of_machine(options: &Options, root: &Path) -> io::Result<Option<Self>> {
        if !root.join("sys/fs/selinux/enforce").exists() {
            return Ok(None);
        }
        let policy = setting(&root.join("etc/selinux/config"), "SELINUXTYPE")?.unwrap_or_default();
        // Container runtimes read these files, in this order.
        let label = match setting(&root.join("usr/share/containers/selinux/contexts"), "file")? {
            None => setting(&root.join("etc/selinux").join(policy).join("contexts/lxc_contexts"), "file")?,
            found => found,
        };
        let parts: Vec<String> = label.unwrap_or_default().split(':').take(3).map(str::to_owned).collect();
        let has_all_access_modes = options.is_enabled("SELinuxMount");
        Ok(parts.try_into().ok().map(|file_label| Self { file_label, has_all_access_modes }))
    }

    /// The context for the claim behind an entry of `spec.volumes`. Entries with the same claim share a mount.
    pub fn context(&self, pod: &Pod, volume: &Volume, persistent: &Persistent) -> Wanted {
        let of_pod = pod.spec.security_context.as_deref().cloned().unwrap_or_default();
        let is_exclusive = *persistent.spec.access_modes == [PersistentVolumeAccessMode::ReadWriteOncePod];
        if of_pod.se_linux_change_policy == Some(PodSELinuxChangePolicy::Recursive)
            || !(self.has_all_access_modes || is_exclusive)
        {
            return Ok(None);
        }
        let claim_name = claim::name(pod, volume);
        let entries = pod.spec.volumes.iter().filter(|entry| claim::name(pod, entry) == claim_name);
        let names: Vec<_> = entries.map(|entry| &entry.name).collect();
        let mut labels = BTreeSet::new();
        for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
            let own = container.security_context.as_ref().and_then(|own| own.se_linux_options.as_deref());
            // Without a level, the runtime picks one when it creates the sandbox.
            if let Some(options) = own.or(of_pod.se_linux_options.as_deref()).filter(|one| !one.level.is_empty())
                && container.volume_mounts.iter().any(|mount| names.contains(&&mount.name))
            {
                labels.insert(self.label(options)?);
            }
        }
        if labels.len() > 1 {
            return Err(Error::SeveralLabels(labels.into_iter().collect()));
        }
        Ok(labels.pop_first())
    }

    /// The role and the type in `options` are those of the process, not of its files.
    fn label(&self, options: &SELinuxOptions) -> Result<String, Error> {
        let [user, role, type_] = &self.file_label;
        let label = format!("{}:{role}:{type_}:{}", options.user.non_empty().unwrap_or(user), options.level);
        // The API accepts any text, and a quote would let a pod add mount options.
        let is_valid = label.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.,:-".contains(letter));
        if is_valid { Ok(label) } else { Err(Error::Invalid(label)) }
    }
}

/// The quotes keep the commas of a level inside the option.
pub fn mount_option(context: &str) -> String {
    format!("context=\"{context}\"")
}

/// The context for a further mount of a volume that a pod has mounted with the context `mounted`. A mount without one
/// is shared as it is: it may be from a release that set none, and a rolling update would wait for it forever.
pub fn share(mounted: Option<String>, wanted: Option<String>) -> Wanted {
    match mounted {
        Some(mounted) if wanted.as_ref() != Some(&mounted) => {
            Err(Error::Conflict { mounted, wanted: wanted.unwrap_or_default() })
        }
        mounted => Ok(mounted),
    }
}

/// The value of a line `key = "value"`, if the file exists and has one.
fn setting(path: &Path, key: &str) -> io::Result<Option<String>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(at(path))?,
    };
    let pair = text.lines().filter_map(|line| line.split_once('=')).find(|(name, _)| name.trim() == key);
    Ok(pair.map(|(_, value)| value.trim().trim_matches('"').to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{spec::fixture, time::Time};

    fn node(is_gate_on: bool) -> SeLinux {
        let root = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.document["featureGates"]["SELinuxMount"] = is_gate_on.into();
        for (path, text) in [
            ("etc/selinux/config", "# SELINUXTYPE=other\nSELINUX=enforcing\nSELINUXTYPE=own\n"),
            ("etc/selinux/own/contexts/lxc_contexts", "ro_file = \"a:b:c:s0\"\nfile = \"u:r:t:s0\"\n"),
            ("sys/fs/selinux/enforce", "1"),
        ] {
            assert!(SeLinux::of_machine(&options, root.path()).unwrap().is_none());
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), text).unwrap();
        }
        SeLinux::of_machine(&options, root.path()).unwrap().unwrap()
    }

    fn level(level: &str) -> Value {
        json!({"seLinuxOptions": {"level": level}})
    }

    /// The pod has two containers, which mount the same claim through two entries.
    fn context(node: &SeLinux, access_mode: &str, of_pod: Value, of_second: Value) -> Wanted {
        let volumes = ["a", "b"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": "c"}}));
        let containers = json!([
            {"volumeMounts": [{"name": "a"}]},
            {"volumeMounts": [{"name": "b"}], "securityContext": of_second},
            {"securityContext": level("s0:c9")},
        ]);
        let pod: Pod =
            fixture(json!({"spec": {"securityContext": of_pod, "volumes": volumes, "containers": containers}}));
        let bound = fixture(json!({"spec": {"accessModes": [access_mode]}}));
        let volume = &pod.spec.volumes[0];
        let persistent = claim::resolve(&pod, volume, &fixture(json!({})), &bound, "n", Time(0)).unwrap();
        node.context(&pod, volume, &persistent)
    }

    #[test]
    fn the_containers_that_mount_a_claim_decide_its_context() {
        let node = node(true);
        let label = |text: &str| Ok(Some(text.to_owned()));
        let several = Error::SeveralLabels(vec!["u:r:t:s0:c1".into(), "u:r:t:s0:c2".into()]);
        let recursive = json!({"seLinuxOptions": {"level": "s0:c1"}, "seLinuxChangePolicy": "Recursive"});
        for (of_pod, of_second, expected) in [
            (json!({}), json!({}), Ok(None)),
            (json!({"seLinuxOptions": {"type": "spc_t"}}), json!({}), Ok(None)),
            (level("s0:c1,c2"), json!({}), label("u:r:t:s0:c1,c2")),
            (json!({}), json!({"seLinuxOptions": {"user": "me", "type": "x", "level": "s0"}}), label("me:r:t:s0")),
            (level("s0:c1"), level("s0:c2"), Err(several)),
            (recursive, level("s0:c2"), Ok(None)),
            (level("s0\",suid"), json!({}), Err(Error::Invalid("u:r:t:s0\",suid".into()))),
        ] {
            assert_eq!(context(&node, "ReadWriteMany", of_pod, of_second), expected);
        }
    }

    #[test]
    fn without_the_gate_only_an_exclusive_volume_has_a_context() {
        let context = |access_mode| context(&node(false), access_mode, level("s0"), json!({})).unwrap();
        assert_eq!(context("ReadWriteOnce"), None);
        assert_eq!(context("ReadWriteOncePod").as_deref(), Some("u:r:t:s0"));
    }

    #[test]
    fn a_mount_with_a_context_is_shared_only_with_the_same_one() {
        let label = |text: &str| Some(text.to_owned());
        assert_eq!(share(label("a"), label("a")), Ok(label("a")));
        assert_eq!(share(None, label("a")), Ok(None));
        assert!(share(label("a"), label("b")).is_err());
        assert!(share(label("a"), None).is_err());
    }
}
