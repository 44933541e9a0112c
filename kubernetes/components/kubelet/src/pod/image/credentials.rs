//! Registry credentials for an image: from the pod's `imagePullSecrets` and from the node's Docker configuration.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{
    collections::HashSet,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Pod, Secret},
};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use serde_json::Value;
use tracing::{debug, warn};

use super::{providers, reference::is_registry};
use crate::{host::Host, objects::Data as _, runtime::cri::AuthConfig};

const HUB: &str = "docker.io";
const SECRET_TIMEOUT: Duration = Duration::from_secs(10);
/// The bytes of a pod's secrets with credentials for one image. The credentials are kept for the whole of a pull.
const SECRET_BYTES_MAX: usize = 2 << 20;

/// Credentials from one of the pod's secrets.
#[derive(Clone)]
pub struct FromSecret {
    pub name: String,
    pub uid: String,
    pub auth: AuthConfig,
}

/// What a pod's `imagePullSecrets` hold for one repository, and what plugins issue to its service account.
#[derive(Default)]
pub struct OfPod {
    /// The most specific entry first.
    pub matching: Vec<FromSecret>,
    /// Secrets that could not be read because the API server did not respond.
    pub unreachable: Vec<String>,
    /// Secrets that are unreachable or do not exist.
    pub missing: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum ConfigError {
    // serde_json's own message may quote the document, which holds passwords.
    #[error("not valid JSON (line {0})")]
    Json(usize),
    #[error("the auth field of {0} is not base64 of user:password")]
    Auth(String),
    #[error("it has neither a .dockerconfigjson nor a .dockercfg key")]
    NoKey,
}

/// `repository` is in the form that [`repository`] returns.
pub async fn of_pod(host: &Host, pod: &Pod, repository: &str) -> OfPod {
    let mut matching = Vec::new();
    let mut unreachable = Vec::new();
    let mut missing = Vec::new();
    let warn = |message| host.events.record(pod, Kind::Warning, "FailedToRetrieveImagePullSecret", message);
    let mut bytes = 0;
    for name in secret_names(pod) {
        let fetched = tokio::time::timeout(SECRET_TIMEOUT, host.objects.get::<Secret>(pod.namespace(), name)).await;
        let secret = match fetched.unwrap_or_else(|elapsed| Err(api_client::Error::Transport(elapsed.into()))) {
            Ok(secret) => secret,
            Err(error) => {
                debug!(%error, secret = name, "cannot read an image pull secret");
                unreachable.push(name.to_owned());
                None
            }
        };
        let Some(secret) = secret else {
            missing.push(name.to_owned());
            continue;
        };
        match of_secret(&secret, repository) {
            Ok(found) if found.is_empty() => {}
            Ok(found) => {
                bytes += secret.bytes();
                if bytes > SECRET_BYTES_MAX {
                    let limit = SECRET_BYTES_MAX >> 20;
                    warn(format!(
                        "Image pull secrets from {name} on are not used: the limit for an image is {limit} MiB"
                    ));
                    break;
                }
                let from_secret = |auth| FromSecret { name: name.to_owned(), uid: secret.uid().to_owned(), auth };
                matching.extend(found.into_iter().map(|(key, auth)| (key, from_secret(auth))));
            }
            Err(error) => warn(format!("Image pull secret {name} cannot be used: {error}")),
        }
    }
    let mut credentials = OfPod { matching: most_specific_first(matching), unreachable, missing };
    providers::add_of_service_account(host, pod, repository, &mut credentials).await;
    credentials
}

/// Names the missing secrets after a pull has failed. Charts often list secrets that a public image does not need.
pub fn report_missing(host: &Host, pod: &Pod, missing: &[String]) {
    if !missing.is_empty() {
        let names = missing.join(", ");
        let message = format!(
            "Unable to retrieve some image pull secrets ({names}); attempting to pull the image may not succeed."
        );
        host.events.record(pod, Kind::Warning, "FailedToRetrieveImagePullSecret", message);
    }
}

/// Each name once. Charts often render an entry without a name.
fn secret_names(pod: &Pod) -> Vec<&str> {
    let mut seen = HashSet::new();
    let names = pod.spec.image_pull_secrets.iter().filter_map(|secret| secret.name.non_empty());
    names.filter(|name| seen.insert(*name)).collect()
}

/// Credentials that every pod on the node may use. The first valid file counts.
pub fn of_node(root_dir: &Path, repository: &str) -> Vec<AuthConfig> {
    let homes: Vec<PathBuf> = std::env::var_os("HOME").map(PathBuf::from).into_iter().chain(["/".into()]).collect();
    let current = homes.iter().map(|home| (home.join(".docker/config.json"), true));
    let legacy = homes.iter().map(|home| (home.join(".dockercfg"), false));
    let files = [(root_dir.join("config.json"), true)].into_iter().chain(current);
    for (file, nested) in files.chain([(root_dir.join(".dockercfg"), false)]).chain(legacy) {
        let error = match fs::read(&file).map(|bytes| entries(&bytes, nested, repository)) {
            Ok(Ok(found)) => return most_specific_first(found),
            Ok(Err(error)) => error.to_string(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => error.to_string(),
        };
        warn!(file = %file.display(), error, "registry credentials cannot be read");
    }
    Vec::new()
}

/// In descending order a longer path comes before its prefix, and a name before a wildcard.
pub fn most_specific_first<T>(mut entries: Vec<(String, T)>) -> Vec<T> {
    entries.sort_by(|(one, _), (other, _)| other.cmp(one));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

fn of_secret(secret: &Secret, repository: &str) -> Result<Vec<(String, AuthConfig)>, ConfigError> {
    match (secret.data.get(".dockerconfigjson"), secret.data.get(".dockercfg")) {
        (Some(bytes), _) => entries(bytes, true, repository),
        (None, Some(bytes)) => entries(bytes, false, repository),
        (None, None) => Err(ConfigError::NoKey),
    }
}

/// The entries that match, with their normalized keys. `nested`: they are below `auths`, as in `config.json`.
fn entries(bytes: &[u8], nested: bool, repository: &str) -> Result<Vec<(String, AuthConfig)>, ConfigError> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let config: Value = serde_json::from_slice(bytes).map_err(|error| ConfigError::Json(error.line()))?;
    let registries = if nested { field(&config, "auths") } else { Some(&config) };
    let mut found = Vec::new();
    for (server, entry) in registries.and_then(Value::as_object).into_iter().flatten() {
        let key = normalized(server);
        if matches(&key, repository) {
            let auth = auth(entry).ok_or_else(|| ConfigError::Auth(server.clone()))?;
            // An entry is empty when Docker keeps the password in a credential helper.
            if auth != AuthConfig::default() {
                found.push((key, auth));
            }
        }
    }
    Ok(found)
}

/// Go's JSON decoder ignores the case of field names, and some generators write `Username`.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// `server_address` stays empty: containerd drops the credentials unless it is a URL with exactly the host that it
/// contacts, which rules out `host:port`, Docker Hub, wildcards and mirrors.
fn auth(entry: &Value) -> Option<AuthConfig> {
    let text = |name: &str| field(entry, name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut username = text("username");
    let mut password = text("password");
    // `base64` wraps its output, and padding is optional.
    let encoded = text("auth").replace(['\r', '\n', '='], "");
    if !encoded.is_empty() {
        let decoded = String::from_utf8(BASE64_STANDARD_NO_PAD.decode(encoded).ok()?).ok()?;
        let (name, secret) = decoded.split_once(':')?;
        (username, password) = (name.to_owned(), secret.to_owned());
    }
    let identity_token = text("identitytoken");
    if password.is_empty() && !identity_token.is_empty() {
        // containerd looks at the token only when there is no user name.
        username.clear();
    }
    Some(AuthConfig { username, password, identity_token, registry_token: text("registrytoken"), ..Default::default() })
}

/// `host[:port]/path` of an image, without tag and digest: `nginx:1` is `docker.io/library/nginx`.
pub fn repository(image: &str) -> String {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    let name = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name);
    let (host, path) = name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or((HUB, name));
    match canonical_host(host) {
        host if host == HUB && !path.contains('/') => format!("{HUB}/library/{path}"),
        host => format!("{host}/{path}"),
    }
}

fn canonical_host(host: &str) -> String {
    let host = host.to_lowercase();
    if matches!(host.as_str(), "index.docker.io" | "registry-1.docker.io") { HUB.to_owned() } else { host }
}

/// `host[:port]/path` of a key such as `https://index.docker.io/v1/`, `*.example.com` or `example.com/team`.
pub fn normalized(server: &str) -> String {
    let server = server.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = server.split_once('/').unwrap_or((server, ""));
    // The registry API's version is not part of a repository's name.
    let path = match path.split_once('/').unwrap_or((path, "")) {
        ("v1" | "v2", rest) => rest,
        _ => path,
    };
    format!("{}/{path}", canonical_host(host))
}

pub fn matches(key: &str, repository: &str) -> bool {
    fn split(name: &str) -> (Vec<&str>, &str, &str) {
        let (authority, path) = name.split_once('/').unwrap_or((name, ""));
        let with_port = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
        let (host, port) = with_port.unwrap_or((authority, ""));
        (host.split('.').collect(), port, path)
    }
    let (patterns, key_port, prefix) = split(key);
    let (labels, port, path) = split(repository);
    key_port == port
        && format!("{path}/").starts_with(prefix)
        && patterns.len() == labels.len()
        && patterns.iter().zip(labels).all(|(pattern, label)| matches_label(pattern, label))
}

/// `*` stands for any text within one label of a host name.
fn matches_label(pattern: &str, label: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == label };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = label.strip_prefix(start).and_then(|label| label.strip_suffix(end));
    inner.is_some_and(|inner| middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1)).is_some())
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_STANDARD;
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_match_their_images() {
        for (key, image, expected) in [
            ("https://index.docker.io/v1/", "nginx:1", true),
            ("docker.io", "me/app", true),
            ("registry-1.docker.io", "index.docker.io/me/app", true),
            ("docker.io/library/nginx", "nginx:1", true),
            ("https://index.docker.io/v1/", "localhost/app", false),
            ("ghcr.io", "ghcr.io/me/app@sha256:0123", true),
            ("GHCR.io/", "ghcr.io/me/app", true),
            ("10.0.0.5:5000", "10.0.0.5:5000/app:1", true),
            ("[fd00::5]:5000", "[fd00::5]:5000/app", true),
            ("http://reg.example:5000/v2/", "reg.example:5000/app", true),
            ("https://reg.example/v2/team", "reg.example/team/app", true),
            ("reg.example/team/app", "reg.example/team/app:1", true),
            ("reg.example/team/", "reg.example/teams/app", false),
            ("reg.example", "reg.example:5000/app", false),
            ("reg.*", "reg.example:5000/app", false),
            ("reg.example", "reg.example.evil/app", false),
            ("*.example.com", "eu.example.com/a", true),
            ("*-docker*.pkg.dev", "eu-docker2.pkg.dev/a", true),
            ("*.example.com", "example.com/a", false),
        ] {
            assert_eq!(matches(&normalized(key), &repository(image)), expected, "{key} for {image}");
        }
    }

    fn logins(key: &str, config: &str) -> Result<Vec<String>, ConfigError> {
        let secret = crate::spec::fixture(json!({"data": {key: BASE64_STANDARD.encode(config)}}));
        let found = most_specific_first(of_secret(&secret, "r.example/team/app")?);
        assert!(found.iter().all(|auth| auth.server_address.is_empty()));
        Ok(found.iter().map(|auth| format!("{} {}", auth.username, auth.password)).collect())
    }

    #[test]
    fn all_forms_of_an_entry_are_read() {
        for entry in [
            json!({"username": "me", "password": "a:bc"}),
            json!({"Username": "me", "Password": "a:bc"}),
            json!({"auth": "bWU6YTpiYw=="}),
            json!({"auth": "bWU6YTpiYw"}),
            json!({"auth": "bWU6\nYTpiYw==\n", "username": "old", "password": "old"}),
        ] {
            let legacy = json!({"r.example": entry});
            assert_eq!(logins(".dockercfg", &legacy.to_string()).unwrap(), ["me a:bc"], "{entry}");
            let current = format!("\u{feff}{}", json!({"auths": legacy}));
            assert_eq!(logins(".dockerconfigjson", &current).unwrap(), ["me a:bc"], "{entry}");
        }
        let user = |name: &str| json!({"username": name, "password": "p"});
        let all =
            json!({"*.example": user("c"), "https://r.example": user("b"), "r.example/team": user("a"), "r.*": {}});
        assert_eq!(logins(".dockercfg", &all.to_string()).unwrap(), ["a p", "b p", "c p"]);
    }

    #[test]
    fn errors_name_the_cause_but_no_password() {
        assert_eq!(logins(".dockercfg", "{\nsecret").unwrap_err().to_string(), "not valid JSON (line 2)");
        let error = logins(".dockercfg", r#"{"r.example": {"auth": "me:secret"}}"#).unwrap_err().to_string();
        assert_eq!(error, "the auth field of r.example is not base64 of user:password");
        assert!(logins("config.json", "{}").unwrap_err().to_string().contains(".dockerconfigjson"));
    }

    #[test]
    fn a_secret_that_is_named_again_is_read_once() {
        let names = ["b", "", "a", "b"].map(|name| serde_json::json!({"name": name}));
        let pod = crate::spec::fixture(serde_json::json!({"spec": {"imagePullSecrets": names}}));
        assert_eq!(secret_names(&pod), ["b", "a"]);
    }
}
