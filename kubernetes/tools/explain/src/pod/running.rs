//! Hints about a pod whose status is fine.

use api_types::{
    ApiObject,
    core::{Pod, RestartPolicy, Service},
};

use super::{mistakes, settings};
use crate::{
    Finding, ObjectRef,
    reader::{Lookup, Reader},
    text,
};

const NO_DNS_NAME: &str = "NoDNSName";
/// The number of containers whose logs are read, and of the lines that are quoted from each.
const CONTAINERS_MAX: usize = 3;
const QUOTED_LINES: usize = 3;

pub async fn add_hints(reader: &mut Reader<'_>, pod: &Pod) {
    let mut hints = Vec::from_iter(dns_name(reader, pod).await);
    hints.extend(unmounted_claim(pod, reader.surveyed.is_some()));
    // A survey would read a log for each workload.
    if reader.surveyed.is_none() && !reader.is_late() {
        if pod.spec.containers.iter().all(|it| it.readiness_probe.is_none() && it.liveness_probe.is_none()) {
            reader.not_tried("whether programs without a readiness or liveness probe work");
        }
        hints.extend(settings::stale(reader, pod).await);
        hints.extend(logged_errors(reader, pod).await);
    }
    reader.hint(&ObjectRef::of(pod), hints);
}

async fn logged_errors(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let mut hints = Vec::new();
    for container in pod.spec.containers.iter().take(CONTAINERS_MAX) {
        let Some(log) = reader.recent_log(pod, &container.name).await else { break };
        reader.checked(format!("the recent log of {}", pod.name()));
        let is_error = |line: &str| text::is_error(line) && !line.contains(text::TRIAL_PATH);
        let quoted = text::quote_last(&Vec::from_iter(log.lines()), QUOTED_LINES, is_error);
        if !quoted.is_empty() {
            let cause = format!("The log of the container {} ends with lines that look like errors.", container.name);
            hints.push(mistakes::with_volume(pod, Finding::new("LogErrors", cause, "").with(quoted)));
        }
    }
    hints
}

/// Charts often give all their pods the same volumes, and each mounts what it needs. So a shared claim counts only if
/// the pod uses no claim at all, and not in a survey. A StatefulSet's claim for this very pod always counts.
fn unmounted_claim(pod: &Pod, is_survey: bool) -> Option<Finding> {
    // A Job may have a claim only to get it bound.
    if pod.spec.restart_policy != RestartPolicy::Always {
        return None;
    }
    let is_used = |volume: &str| {
        pod.spec.all_containers().any(|container| {
            container.volume_mounts.iter().any(|it| it.name.as_str() == volume)
                || container.volume_devices.iter().any(|it| it.name.as_str() == volume)
        })
    };
    let mut claims: Vec<(&str, &str)> = Vec::new();
    for volume in &pod.spec.volumes {
        if let Some(source) = &volume.persistent_volume_claim {
            claims.push((volume.name.as_str(), source.claim_name.as_str()));
        }
    }
    let counts_shared = !is_survey && !claims.iter().any(|&(volume, _)| is_used(volume));
    let (volume, claim) = claims
        .into_iter()
        .find(|&(volume, claim)| !is_used(volume) && (counts_shared || claim == format!("{volume}-{}", pod.name())))?;
    let cause = format!("No container mounts the claim {claim}, so data that is meant for it is lost with the pod.");
    let next = format!(
        "Copy the data out first, since the change replaces the pod. Then add the volume {volume} to the container's \
         volumeMounts, or remove it if it is not needed."
    );
    Some(Finding::new("ClaimNotMounted", cause, next))
}

/// A pod has a DNS name of its own only if the Service that its subdomain names selects it. Many StatefulSets need
/// none, so that is a hint only if a Service shows the intent.
async fn dns_name(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let namespace = pod.namespace();
    let subdomain = pod.spec.subdomain.non_empty()?;
    let has_no_name = format!("The pods have no DNS names such as {}.{subdomain}", pod.spec.hostname.non_empty()?);
    match reader.get::<Service>(namespace, subdomain).await {
        Lookup::Found(service) if !service.spec.selector.is_empty() && !selects(&service, pod) => {
            // It may be meant for some of the pods only, such as a database's primary.
            let selector = text::labels(&service.spec.selector);
            if !reader.select::<Pod>(namespace, &selector, "").await?.is_empty() {
                return None;
            }
            let this = ObjectRef::of(&*service);
            let cause = format!("{has_no_name}: the selector {selector} of their Service matches no pod.");
            let next = format!("Correct the selector with {}.", this.kubectl("edit"));
            Some(Finding::new(NO_DNS_NAME, cause, next).at(this))
        }
        Lookup::Missing => {
            let services = reader.list::<Service>(namespace).await?;
            let meant = services.iter().find(|it| it.spec.cluster_ip.as_str() == "None" && selects(it, pod))?.name();
            let cause = format!(
                "{has_no_name}: the Service {subdomain} does not exist, and their headless Service is called {meant}."
            );
            let next = format!(
                "Create that Service under the name {subdomain}, or set serviceName (in a pod, subdomain) to {meant}."
            );
            Some(Finding::new(NO_DNS_NAME, cause, next).at(ObjectRef::named::<Service>(namespace, subdomain)))
        }
        _ => None,
    }
}

fn selects(service: &Service, pod: &Pod) -> bool {
    !service.spec.selector.is_empty() && pod.labels().contains_all(&service.spec.selector)
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_claim_that_no_container_uses_is_found() {
        let found = |claim: &str, container: Value| {
            let volume = |name: &str, claim: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": claim}});
            let volumes = [volume("data", claim), volume("logs", "logs")];
            let spec = json!({"restartPolicy": "Always", "volumes": volumes, "containers": [container]});
            let pod = Pod::from_json(&json!({"metadata": {"name": "db-0"}, "spec": spec})).unwrap();
            [false, true].map(|is_survey| unmounted_claim(&pod, is_survey).is_some())
        };
        let mounts = |name: &str| json!({"volumeMounts": [{"name": name}]});
        assert_eq!(found("data-db-0", json!({})), [true, true]);
        assert_eq!(found("data-db-0", mounts("logs")), [true, true]);
        assert_eq!(found("data-db-0", mounts("data")), [false, false]);
        assert_eq!(found("data-db-0", json!({"volumeDevices": [{"name": "data"}]})), [false, false]);
        assert_eq!(found("shared", json!({})), [true, false]);
        assert_eq!(found("shared", mounts("logs")), [false, false]);
    }
}
