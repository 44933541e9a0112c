//! Gets the image of a container.

use schema::{Object, ObjectExt};
use tonic::Status;

use super::{
    credentials,
    memory::{Backoff, Memory, Trouble},
    pull_records::{self, Pull, Records},
    worker::part,
};
use crate::{
    host::Host,
    runtime::cri,
    time::{Time, duration_text},
};
use api_client::Kind;

/// How long a failure is shown before the wait for the next try is.
const SHOWN: std::time::Duration = std::time::Duration::from_secs(2);

/// The image, there after this call, or what keeps the container waiting.
pub async fn ensure(
    host: &Host,
    pod: &Object,
    container: &Object,
    sandbox: &cri::PodSandboxConfig,
    memory: &mut Memory,
) -> Result<cri::Image, Trouble> {
    let image = container.text("/image");
    let part = part(pod, container.text("/name"));
    let say = |kind, reason, message: String| host.events.event_at(pod, &part, kind, reason, message);
    let retry = Time::now() + Backoff::FIRST;
    let full = match full_name(image) {
        Ok(full) => full,
        Err(error) => {
            let message = format!("Failed to apply default image tag \"{image}\": {error}");
            say(Kind::Warning, "InspectFailed", message.clone());
            return Err(Trouble { reason: "InvalidImageName", message, retry });
        }
    };
    let policy = container.text("/imagePullPolicy");
    if policy != "Always" {
        match usable(host, pod, &full).await {
            Ok(Some(found)) => {
                let text =
                    format!("Container image \"{image}\" already present on machine and can be accessed by the pod");
                say(Kind::Normal, "Pulled", text);
                return Ok(found);
            }
            Ok(None) if policy == "Never" => {
                let message = format!("Container image \"{image}\" is not present with pull policy of Never");
                say(Kind::Warning, "ErrImageNeverPull", message.clone());
                return Err(Trouble { reason: "ErrImageNeverPull", message, retry });
            }
            Ok(None) => {}
            Err(error) => {
                let message = format!("Failed to inspect image \"{image}\": {error}");
                say(Kind::Warning, "InspectFailed", message.clone());
                return Err(Trouble { reason: "ImageInspectError", message, retry });
            }
        }
    }

    if let Some((back_off, last)) = memory.pulls.get(image) {
        let until = back_off.updated + back_off.delay;
        if until > Time::now() {
            let message = format!("Back-off pulling image \"{image}\"");
            say(Kind::Normal, "BackOff", message.clone());
            return Err(Trouble { reason: "ImagePullBackOff", message: format!("{message}: {last}"), retry: until });
        }
    }
    say(Kind::Normal, "Pulling", format!("Pulling image \"{image}\""));
    match pull(host, pod, &full, sandbox).await {
        Ok((found, message)) => {
            memory.pulls.remove(image);
            say(Kind::Normal, "Pulled", format!("Successfully pulled image \"{image}\" in {message}"));
            Ok(found)
        }
        Err(status) => {
            let message = rpc_text(&status);
            say(Kind::Warning, "Failed", format!("Failed to pull image \"{image}\": {message}"));
            let now = Time::now();
            let back_off = Backoff::next(memory.pulls.get(image).map(|(back_off, _)| back_off), now, now);
            memory.pulls.insert(image.to_owned(), (back_off, format!("ErrImagePull: {message}")));
            Err(Trouble { reason: "ErrImagePull", message, retry: now + SHOWN })
        }
    }
}

/// The image, if it is on the node and this pod may use it without asking the registry.
async fn usable(host: &Host, pod: &Object, image: &str) -> Result<Option<cri::Image>, String> {
    let Some(found) = host.runtime.image(image).await.map_err(|status| rpc_text(&status))? else { return Ok(None) };
    if host.options.document["imagePullCredentialsVerificationPolicy"] == "NeverVerify" {
        return Ok(Some(found));
    }
    let records = Records::read(&host.options.root_dir).map_err(|error| error.to_string())?;
    let repository = credentials::repository(image);
    let allowed = records.is_open(&found, &repository)
        || records.admits(&found, &repository, pod.namespace(), &credentials::of_pod(host, pod, &repository).await);
    Ok(allowed.then_some(found))
}

async fn pull(
    host: &Host,
    pod: &Object,
    image: &str,
    sandbox: &cri::PodSandboxConfig,
) -> Result<(cri::Image, String), Status> {
    let asked = Time::now();
    let secrets = credentials::of_pod(host, pod, &credentials::repository(image)).await.matching;
    // One at a time: two pulls of the same layers would only take each other's bandwidth.
    let _turn = host.pulls.acquire().await;
    let begun = Time::now();
    let found = pull_with_any(host, pod, image, &secrets, sandbox).await?;
    let now = Time::now();
    let (pulled, waited) = (duration_text(now.since(begun)), duration_text(now.since(asked)));
    let text = format!("{pulled} ({waited} including waiting). Image size: {} bytes.", found.size);
    Ok((found, text))
}

/// Tries the pod's secrets, then the node's credentials, and records which pods may use the image.
async fn pull_with_any(
    host: &Host,
    pod: &Object,
    image: &str,
    secrets: &[credentials::FromSecret],
    sandbox: &cri::PodSandboxConfig,
) -> Result<cri::Image, Status> {
    let (root_dir, repository) = (&host.options.root_dir, credentials::repository(image));
    let unrecorded = |error: pull_records::Error| Status::internal(format!("cannot record the pull: {error}"));
    let mut first_error = None;
    if !secrets.is_empty() {
        let mut images = host.runtime.images().await?;
        images.retain(|image| pull_records::repositories(image).any(|other| other == repository));
        let present = images.into_iter().map(|image| image.id).collect();
        let pull = Pull { repository: repository.clone(), reference: image.to_owned(), present, begun: Time::now().0 };
        let begun = pull.clone();
        Records::update(root_dir, move |records| records.begin(&begun)).await.map_err(unrecorded)?;
        for secret in secrets {
            match host.runtime.pull_image(image, Some(secret.auth.clone()), Some(sandbox.clone())).await {
                Ok(reference) => {
                    let found = pulled(host, &reference).await?;
                    let (image, namespace, secret) = (found.clone(), pod.namespace().to_owned(), secret.clone());
                    let recorded = Records::update(root_dir, move |records| {
                        records.end(&pull);
                        records.pulled_with(&pull, &image, &namespace, &secret);
                    });
                    return recorded.await.map(|()| found).map_err(unrecorded);
                }
                Err(status) => first_error = first_error.or(Some(status)),
            }
        }
        Records::update(root_dir, move |records| records.end(&pull)).await.map_err(unrecorded)?;
    }
    // An expired `docker login` on the node must not block public images.
    let anonymous = secrets.is_empty().then_some(None);
    for auth in credentials::of_node(root_dir, &repository).into_iter().map(Some).chain(anonymous) {
        match host.runtime.pull_image(image, auth, Some(sandbox.clone())).await {
            Ok(reference) => {
                let found = pulled(host, &reference).await?;
                let image = found.clone();
                Records::update(root_dir, move |records| records.pulled_openly(&image, &repository))
                    .await
                    .map_err(unrecorded)?;
                return Ok(found);
            }
            Err(status) => first_error = first_error.or(Some(status)),
        }
    }
    Err(first_error.unwrap_or_else(|| Status::internal("no way to pull was tried")))
}

async fn pulled(host: &Host, reference: &str) -> Result<cri::Image, Status> {
    host.runtime.image(reference).await?.ok_or_else(|| Status::not_found("the image is gone right after its pull"))
}

/// An error of the runtime as Go prints it.
pub fn rpc_text(status: &Status) -> String {
    let code = match status.code() {
        tonic::Code::Cancelled => "Canceled".to_owned(),
        tonic::Code::Ok => "OK".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}

/// With the tag that is meant where none is given.
pub fn full_name(image: &str) -> Result<String, String> {
    let refuse = |why: &str| Err(format!("couldn't parse image name \"{image}\": {why}"));
    let (rest, digest) = image.split_once('@').map_or((image, None), |(rest, digest)| (rest, Some(digest)));
    let (name, tag) = match rest.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (rest, None),
    };
    let mut parts: Vec<&str> = name.split('/').collect();
    if parts.len() > 1
        && (parts[0].contains(['.', ':']) || parts[0] == "localhost" || parts[0] != parts[0].to_lowercase())
    {
        parts.remove(0);
    }
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let part = |part: &&str| {
        let bytes = part.as_bytes();
        bytes.first().is_some_and(|byte| plain(*byte))
            && bytes.last().is_some_and(|byte| plain(*byte))
            && bytes.iter().all(|byte| plain(*byte) || b"._-".contains(byte))
    };
    if parts.iter().any(|part| part.bytes().any(|byte| byte.is_ascii_uppercase())) {
        return refuse("invalid reference format: repository name must be lowercase");
    }
    let word = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let good_tag = tag.is_none_or(|tag| !tag.is_empty() && tag.len() <= 128 && tag.bytes().all(word));
    let good_digest = digest.is_none_or(|digest| digest.split_once(':').is_some_and(|(_, hex)| hex.len() >= 32));
    if !parts.iter().all(part) || !good_tag || !good_digest {
        return refuse("invalid reference format");
    }
    Ok(if tag.is_none() && digest.is_none() { format!("{image}:latest") } else { image.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        assert_eq!(full_name("nginx").unwrap(), "nginx:latest");
        assert_eq!(full_name("localhost:5000/a/b_c").unwrap(), "localhost:5000/a/b_c:latest");
        assert_eq!(full_name("busybox:1.36").unwrap(), "busybox:1.36");
        assert!(full_name("Nginx").unwrap_err().ends_with("repository name must be lowercase"));
        assert_eq!(full_name("a b").unwrap_err(), "couldn't parse image name \"a b\": invalid reference format");
        assert!(full_name("").is_err() && full_name("a:").is_err() && full_name("a@sha256:1").is_err());
    }
}
