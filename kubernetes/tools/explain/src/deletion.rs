//! Objects that are being deleted and are still there.

use api_types::{ApiObject, meta::ObjectMeta};

use crate::{Finding, ObjectRef, claim, machine, reader::Reader, text};

/// One finding for each finalizer. An object without any is about to go away.
pub async fn findings(reader: &mut Reader<'_>, this: &ObjectRef, metadata: &ObjectMeta) -> Vec<Finding> {
    let findings = finalizers(reader, this, metadata).await;
    if findings.is_empty() { vec![terminating()] } else { findings }
}

pub fn terminating() -> Finding {
    Finding::new("Terminating", "It is being deleted, and nothing is known to hold it up.", "Wait, and ask again.")
}

pub async fn finalizers(reader: &mut Reader<'_>, this: &ObjectRef, metadata: &ObjectMeta) -> Vec<Finding> {
    let mut findings = Vec::new();
    for finalizer in &metadata.finalizers {
        let mut details = vec![format!("Its deletion began {} ago.", text::age(metadata.deletion_timestamp))];
        let next = match finalizer.as_str() {
            "kubernetes.io/pvc-protection" => {
                let users = claim::users(reader, metadata).await;
                let held = machine::of_pods(reader, &users).await;
                let detail = "The claim stays as long as this pod, which cannot end while its node does not report.";
                findings.extend(held.into_iter().map(|finding| finding.with([detail])));
                if !users.is_empty() && machine::are_all_on_silent_nodes(reader, &users).await {
                    continue;
                }
                details.extend(
                    (!users.is_empty()).then(|| format!("Used by: {}", text::list(users.iter().map(|it| it.name())))),
                );
                "Delete the pods that use the claim, also those that have finished.".to_owned()
            }
            "kubernetes.io/pv-protection" => "Delete the claim that the volume is bound to.".to_owned(),
            "foregroundDeletion" => "It waits for the objects that it owns to go away. Ask about those.".to_owned(),
            "customresourcecleanup.apiextensions.k8s.io" => {
                "It waits for the custom resources of this kind to go away. Ask about those.".to_owned()
            }
            _ => format!(
                "Check that the controller of this finalizer runs. If it is gone for good, remove the finalizer with \
                 {}; what it should have cleaned up then stays.",
                this.kubectl("edit")
            ),
        };
        let cause = format!("The finalizer {finalizer} keeps it from being deleted.");
        findings.push(Finding::new("Finalizer", cause, next).with(details));
    }
    findings
}
