//! Says who has refused to create a controller's object, from the API server's message.

use crate::{Finding, ObjectRef, text::between};

const REFUSED: &str = "AdmissionRefused";

pub fn finding(namespace: &str, message: &str) -> Finding {
    let finding = if let Some(name) = between(message, "exceeded quota: ", ',') {
        let quota = ObjectRef::new("ResourceQuota", namespace, name);
        let next = format!("Request less, remove other objects, or raise the quota: {}.", quota.kubectl("edit"));
        Finding::new("QuotaExceeded", format!("A new pod would exceed the quota {name}."), next).at(quota)
    } else if let Some(name) = between(message, "failed quota: ", ':') {
        let cause = format!("The quota {name} refuses pods without the requests or limits that it counts.");
        let next = "Set them for every container of the template, or give the namespace a LimitRange with defaults.";
        Finding::new(REFUSED, cause, next).at(ObjectRef::new("ResourceQuota", namespace, name))
    } else if let Some(level) = between(message, "violates PodSecurity \"", '"') {
        let cause = format!("The namespace enforces the Pod Security level {level}, which the pods violate.");
        let next = "Change the fields of the template that the message names, or the namespace's label \
                    pod-security.kubernetes.io/enforce.";
        Finding::new(REFUSED, cause, next).at(ObjectRef::new("Namespace", "", namespace))
    } else if let Some(name) = between(message, "ValidatingAdmissionPolicy '", '\'') {
        let policy = ObjectRef::new("ValidatingAdmissionPolicy", "", name);
        let next = format!("Change the template so that it meets the policy: {}.", policy.kubectl("describe"));
        Finding::new(REFUSED, format!("The admission policy {name} refuses the pods."), next).at(policy)
    } else if let Some(name) = between(message, "failed calling webhook \"", '"') {
        let cause = format!("The admission webhook {name} does not answer, so the pods are refused.");
        Finding::new(
            REFUSED,
            cause,
            "Ask about the webhook's Service. If it was uninstalled, delete its configuration.",
        )
    } else if let Some(name) = between(message, "admission webhook \"", '"') {
        let cause = format!("The admission webhook {name} refuses the pods.");
        Finding::new(REFUSED, cause, "Change the template as the message says.")
    } else if let Some(name) = between(message, "serviceaccount \"", '"').filter(|_| message.contains("not found")) {
        let cause = format!("The pods use the service account {name}, which does not exist.");
        let finding = Finding::new("MissingServiceAccount", cause, "Create it, or correct serviceAccountName.");
        finding.at(ObjectRef::new("ServiceAccount", namespace, name))
    } else if message.contains(" per Container ") || message.contains(" per Pod ") {
        let next = format!("Keep the requests and limits within `kubectl describe limitranges -n {namespace}`.");
        Finding::new(REFUSED, "A LimitRange refuses the pods.", next)
    } else {
        let next = "Change the workload's template. The controller tries again by itself.";
        Finding::new(REFUSED, "The API server refuses what the controller creates.", next)
    };
    finding.with([message.trim_start_matches("(combined from similar events): ")])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusing_party_is_named() {
        for (message, cause) in [
            ("pods \"a\" is forbidden: failed quota: cpu: must specify limits.cpu for: main", "quota cpu refuses"),
            ("ValidatingAdmissionPolicy 'tags' with binding 'b' denied request: no", "policy tags refuses"),
            ("Internal error occurred: failed calling webhook \"a.test\": timeout", "webhook a.test does not answer"),
            ("admission webhook \"a.test\" denied the request: no", "webhook a.test refuses"),
            ("error looking up service account x/robot: serviceaccount \"robot\" not found", "service account robot"),
            ("pods \"a\" is forbidden: maximum cpu usage per Container is 1, but limit is 2", "LimitRange"),
            ("Pod \"a\" is invalid: spec.containers[0].image: Required value", "API server refuses"),
        ] {
            let found = finding("x", message);
            assert!(found.cause.contains(cause) && !found.next_step.is_empty(), "{message}");
        }
    }
}
