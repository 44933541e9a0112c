//! Disks that are short of space, and the claims that fill them. The kubelet's messages name both.

use crate::Finding;

/// The name under which a node lists a short disk among its failures.
pub const PART: &str = "disk of volumes";
const REASON: &str = "DiskFull";
/// It ends the kubelet's messages about a claim that no pod may write to.
pub const CLAIM_STOPPED: &str = "so the claim's pods are stopped";
const CLAIM_NEXT: &str = "Free space on that disk or enlarge it, or raise the claim's request with `kubectl edit pvc` \
                          (its class needs `allowVolumeExpansion: true`). \
                          Pods that wait for the claim then start by themselves.";

/// The finding for one of a node's messages of [`PART`].
pub fn on_node(node: &str, message: &str) -> Finding {
    Finding::new(REASON, format!("On the node {node}, {message}."), CLAIM_NEXT)
}

/// Whether such a message is about this claim.
pub fn names_claim(message: &str, namespace: &str, name: &str) -> bool {
    message.contains(&format!("the claim {namespace}/{name} "))
}

/// The finding for an event's message, if that says that a claim is stopped.
pub fn stopped_claim(node: &str, message: &str) -> Option<Finding> {
    let (before, _) = message.split_once(CLAIM_STOPPED)?;
    Some(on_node(node, &format!("{}{CLAIM_STOPPED}", &before[before.find("the disk of ")?..])))
}

/// Replaces the advice of a pod's finding whose evidence shows a full disk. Nothing is wrong with the pod's spec then.
pub fn with_cause(node: &str, finding: Finding) -> Finding {
    if !finding.details.iter().any(|line| line.to_lowercase().contains("no space left on device")) {
        return finding;
    }
    let next_step = format!(
        "Free space or inodes on that disk, or enlarge it. `rudder doctor` on {node} names a full disk of the node, \
         and the claim that fills it."
    );
    Finding { cause: format!("{} A disk or volume is full.", finding.cause), next_step, ..finding }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_replaces_the_advice() {
        let next = |detail: &str| {
            with_cause("m1", Finding::new("ContainerStart", "", "Check the command.").with([detail])).next_step
        };
        assert!(next("mkdir /var/lib/kubelet/pods/1: no space left on device").contains("`rudder doctor` on m1"));
        assert!(next("| dd: error writing '/data/log': No space left on device").starts_with("Free space"));
        assert_eq!(next("permission denied"), "Check the command.");
    }

    #[test]
    fn a_stopped_claim_is_named_with_its_disk() {
        let cause = "the disk of /srv has less than 1Gi free; the claim a/b uses 9Gi and requests 1Gi, so the claim's \
                     pods are stopped";
        let found = stopped_claim("m1", &format!("the volume is on hold: {cause}")).unwrap();
        assert_eq!(found.cause, format!("On the node m1, {cause}."));
        assert!(names_claim(cause, "a", "b"));
        assert!(!names_claim(&cause.replace("a/b", "a/bc"), "a", "b"));
        assert!(stopped_claim("m1", "the volume is on hold: it is being restored").is_none());
    }
}
