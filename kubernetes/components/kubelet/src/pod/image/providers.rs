//! Registry credentials from the credential provider plugins whose patterns match an image.

use api_client::Kind;
use api_types::core::Pod;

use super::credentials::{FromSecret, OfPod, matches, most_specific_first, normalized};
use crate::{
    credential_provider::{Error, Logins, Plugin},
    host::Host,
    runtime::cri::AuthConfig,
};

fn plugins<'a>(host: &'a Host, repository: &str) -> Vec<&'a Plugin> {
    let is_matching =
        |plugin: &&Plugin| plugin.config.match_images.iter().any(|pattern| matches(&normalized(pattern), repository));
    host.credential_providers.iter().filter(is_matching).collect()
}

fn matching(logins: Logins, repository: &str) -> Vec<AuthConfig> {
    let entries = logins.into_iter().map(|(pattern, login)| {
        (normalized(&pattern), AuthConfig { username: login.username, password: login.password, ..Default::default() })
    });
    most_specific_first(entries.filter(|(key, _)| matches(key, repository)).collect())
}

fn record_failure(host: &Host, pod: &Pod, plugin: &Plugin, error: &Error) {
    let message = format!("Image credential provider {}: {error}", plugin.config.name);
    host.events.record(pod, Kind::Warning, "FailedToRetrieveImageCredentials", message);
}

/// Adds the credentials that are issued to the pod's service account. Like a secret's, they give only that account's
/// pods access to the image.
pub async fn add_of_service_account(host: &Host, pod: &Pod, repository: &str, credentials: &mut OfPod) {
    // No secret can have this name.
    let name = format!("serviceaccount:{}", pod.spec.service_account_name);
    for plugin in plugins(host, repository).into_iter().filter(|plugin| plugin.uses_service_account(pod)) {
        match plugin.for_pod(&host.client, pod, repository).await {
            Ok((uid, logins)) => {
                let from = |auth| FromSecret { name: name.clone(), uid: uid.to_string(), auth };
                credentials.matching.extend(matching(logins, repository).into_iter().map(from));
            }
            Err(error) => {
                record_failure(host, pod, plugin, &error);
                if matches!(&error, Error::Api(error) if error.code().is_none_or(|code| code >= 500)) {
                    credentials.unreachable.push(name.clone());
                }
            }
        }
    }
}

/// The credentials that are issued to the node.
pub async fn of_node(host: &Host, pod: &Pod, repository: &str) -> Vec<AuthConfig> {
    let mut found = Vec::new();
    for plugin in plugins(host, repository).into_iter().filter(|plugin| !plugin.uses_service_account(pod)) {
        match plugin.for_node(repository).await {
            Ok(logins) => found.extend(matching(logins, repository)),
            Err(error) => record_failure(host, pod, plugin, &error),
        }
    }
    found
}
