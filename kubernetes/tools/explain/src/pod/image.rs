//! Images that cannot be pulled, and the pull secrets that may be to blame.

use api_types::{
    ApiObject,
    core::{Container, ContainerStatus, Event, Node, Pod, PullPolicy, Secret, SecretType},
};

use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    reader::{Lookup, Reader},
    text,
};

const IMAGE_PULL: &str = "ImagePull";
const PULL_SECRET: &str = "PullSecret";

#[derive(Debug, PartialEq)]
enum Failure {
    Denied,
    NotFound,
    RateLimit,
    Certificate,
    Unreachable,
    Other,
}

/// Parts of the container runtimes' messages, in the order in which they are tried.
const FAILURES: [(Failure, &[&str]); 6] = [
    (Failure::RateLimit, &["toomanyrequests", "too many requests"]),
    (Failure::Denied, &["unauthorized", "403 forbidden", "access denied", "authorization failed"]),
    (Failure::Certificate, &["x509:", "http response to https client"]),
    (
        Failure::Unreachable,
        &["dial tcp", "no such host", "i/o timeout", "handshake timeout", "deadline exceeded", "connection reset"],
    ),
    // containerd also puts this before a failure to reach the registry's token service.
    (Failure::Denied, &["failed to authorize"]),
    (Failure::NotFound, &["not found", "manifest unknown", "no match for platform"]),
];

/// Returns `None` if the container waits for something other than its image.
pub async fn finding(
    reader: &mut Reader<'_>,
    pod: &Pod,
    container: &Container,
    status: &ContainerStatus,
    events: &Events,
) -> Option<Finding> {
    let image = &container.image;
    let waiting = status.state.waiting.as_ref()?;
    let logged = events.of_container(&container.name).find(|event| event.message.starts_with("Failed to pull image"));
    match waiting.reason.as_str() {
        "ErrImagePull" | "ImagePullBackOff" | "ImageInspectError" | "RegistryUnavailable" => {}
        // A container that has run before, as before a reboot, shows this reason between two failed pulls.
        "CrashLoopBackOff" if logged.is_some_and(|event| follows_last_run(event, status)) => {}
        "InvalidImageName" => {
            let next = "Correct it. The form is REGISTRY/NAME:TAG, and the name must be in lowercase.";
            let cause = format!("The image name {image} is not valid.");
            return Some(Finding::new(IMAGE_PULL, cause, next).with([&waiting.message]));
        }
        "ErrImageNeverPull" => {
            let cause = format!("The image {image} is not on the node, and the imagePullPolicy is Never.");
            return Some(Finding::new(IMAGE_PULL, cause, "Run `rudder image import` there, or change the policy."));
        }
        _ => return None,
    }
    // During the backoff, the status of an older kubelet lacks the registry's answer.
    let logged = logged.filter(|_| !waiting.message.contains(": "));
    let message = logged.map_or(&waiting.message, |event| &event.message);
    let message = message.split_once("ErrImagePull: ").map_or(message.as_str(), |(_, error)| error);
    let finding = failed_pull(reader, pod, image, message).await;
    let nodes = reader.list::<Node>("").await.unwrap_or_default();
    let holders: Vec<&str> = nodes.iter().filter(|node| has_image(node, image)).map(|node| node.name()).collect();
    let own = pod.spec.node_name.as_str();
    if holders.contains(&own) && container.image_pull_policy == PullPolicy::Always {
        let cause = format!("The node has the image {image}, but the imagePullPolicy is Always, and the pull fails.");
        let next =
            "To use the node's copy, set imagePullPolicy: IfNotPresent. Always is the default for the tag latest.";
        let details = [vec![finding.cause], finding.details].concat();
        return Some(Finding { cause, details, next_step: next.into(), ..finding });
    }
    let elsewhere =
        format!("It is on {}. If it was imported, run `rudder image import` on {own}.", text::list(&holders));
    Some(finding.with((!holders.is_empty() && !holders.contains(&own)).then_some(elsewhere)))
}

fn follows_last_run(event: &Event, status: &ContainerStatus) -> bool {
    status.last_state.terminated.as_ref().is_none_or(|run| events::last_seen(event) >= run.finished_at)
}

/// A Node lists only its largest images, so `false` proves nothing.
fn has_image(node: &Node, image: &str) -> bool {
    fn short(name: &str) -> &str {
        name.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest")
    }
    node.status.images.iter().flat_map(|it| &it.names).any(|name| short(name) == short(image))
}

async fn failed_pull(reader: &mut Reader<'_>, pod: &Pod, image: &str, message: &str) -> Finding {
    let (problem, next) = match classify(&message.replace(image, "")) {
        Failure::Denied => return denied(reader, pod, image).await.with([message]),
        Failure::NotFound => (
            "the registry does not have it, or not for the node's platform",
            "Correct the name or the tag, or push it.",
        ),
        Failure::RateLimit => ("the registry limits the rate of pulls", "Log in with a pull secret, or use a mirror."),
        Failure::Certificate => (
            "the node cannot verify the registry's TLS certificate",
            "Add the registry's CA, or its http:// endpoint, to `registries` in the node's configuration file.",
        ),
        Failure::Unreachable => {
            ("the node cannot reach the registry", "Check the registry's name, and the node's DNS, proxy and firewall.")
        }
        Failure::Other => ("the container runtime reports an error", ""),
    };
    Finding::new(IMAGE_PULL, format!("The image {image} cannot be pulled: {problem}."), next).with([message])
}

fn classify(message: &str) -> Failure {
    let message = message.to_lowercase();
    let found = FAILURES.into_iter().find(|(_, parts)| parts.iter().any(|part| message.contains(part)));
    found.map_or(Failure::Other, |(failure, _)| failure)
}

async fn denied(reader: &mut Reader<'_>, pod: &Pod, image: &str) -> Finding {
    let namespace = pod.namespace();
    let refusal = format!("The registry denies access to the image {image}");
    let names: Vec<&str> = pod.spec.image_pull_secrets.iter().filter_map(|secret| secret.name.non_empty()).collect();
    let create = |name: &str| {
        format!(
            "`kubectl create secret docker-registry -n {namespace} --docker-server=REGISTRY --docker-username=USER \
             --docker-password=PASSWORD -- {}`",
            text::shell_word(name)
        )
    };
    for &name in &names {
        let (problem, next) = match reader.get::<Secret>(namespace, name).await {
            Lookup::Missing => ("does not exist".to_owned(), format!("Create it: {}.", create(name))),
            Lookup::Found(secret) if !matches!(secret.type_, SecretType::DockerConfigJson | SecretType::Dockercfg) => (
                format!("has the type {} instead of {}", secret.type_, SecretType::DockerConfigJson),
                format!("Delete it, and create it again: {}.", create(name)),
            ),
            _ => continue,
        };
        let cause = format!("{refusal}, and the pull secret {name} {problem}.");
        return Finding::new(PULL_SECRET, cause, next).at(ObjectRef::named::<Secret>(namespace, name));
    }
    // Many registries answer like this for a repository that does not exist.
    if names.is_empty() {
        let next = format!(
            "Check the name. If the image is private, run {}, and list NAME in imagePullSecrets.",
            create("NAME")
        );
        return Finding::new(PULL_SECRET, format!("{refusal}, and the pod has no pull secret."), next);
    }
    let next = "Check the image's name, and that a pull secret has a valid login for exactly this registry's host.";
    Finding::new(PULL_SECRET, format!("{refusal}, in spite of the pull secret {}.", text::list(names)), next)
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failed_pull_explains_a_backoff_only_if_the_container_has_not_run_since() {
        let status = json!({"lastState": {"terminated": {"finishedAt": "2026-01-01T00:05:00Z"}}});
        let status = ContainerStatus::from_json(&status).unwrap();
        let explains = |time| follows_last_run(&Event::from_json(&json!({"lastTimestamp": time})).unwrap(), &status);
        assert!(explains("2026-01-01T00:05:10Z"));
        assert!(!explains("2026-01-01T00:04:50Z"));
    }

    #[test]
    fn the_runtimes_messages_are_classified() {
        for (message, failure) in [
            ("pull access denied, repository does not exist or may require authorization", Failure::Denied),
            ("unexpected status code https://r.test/v2/a/manifests/1: 429 Too Many Requests", Failure::RateLimit),
            ("failed to do request: dial tcp: lookup r.test: no such host", Failure::Unreachable),
            ("tls: failed to verify certificate: x509: certificate signed by unknown authority", Failure::Certificate),
            ("rpc error: code = NotFound desc = failed to resolve reference: not found", Failure::NotFound),
            ("failed to authorize: failed to fetch anonymous token: dial tcp: i/o timeout", Failure::Unreachable),
            ("failed to authorize: failed to fetch oauth token: 400 Bad Request", Failure::Denied),
            ("write /var/lib/containerd/x: no space left on device", Failure::Other),
        ] {
            assert_eq!(classify(message), failure, "{message}");
        }
    }
}
