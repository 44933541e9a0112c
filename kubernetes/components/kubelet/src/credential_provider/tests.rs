use std::fs;

use api_client::{Body, BoxError, Service, body};
use http::{Request, Response};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::*;
use crate::spec::fixture;

const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

/// A plugin that appends each request to a file and then runs a script.
struct Fixture {
    plugin: Plugin,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new(script: &str, token: Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = json!({
            "name": "test", "apiVersion": VERSION, "matchImages": ["r.example"], "defaultCacheDuration": "1h",
            "args": ["-c", format!("cat >>\"$LOG\"; {script}")],
            "env": [{"name": "LOG", "value": directory.path().join("log")}],
            "tokenAttributes": token,
        });
        Self { plugin: Plugin::new("/bin/sh".into(), serde_json::from_value(config).unwrap()), directory }
    }

    fn requests(&self) -> Vec<Value> {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn respond(key_type: &str, duration: Option<&str>, password: &str) -> String {
    let response = json!({
        "kind": "CredentialProviderResponse", "apiVersion": VERSION, "cacheKeyType": key_type,
        "cacheDuration": duration, "auth": {"r.example": {"username": "me", "password": password}},
    });
    format!("echo '{response}'")
}

#[tokio::test]
async fn responses_are_cached_by_their_key_type() {
    for (key_type, duration, runs) in
        [("Image", None, 3), ("Registry", None, 2), ("Global", None, 1), ("Global", Some("0s"), 4)]
    {
        let fixture = Fixture::new(&respond(key_type, duration, "p"), Value::Null);
        let images = ["r.example/a", "r.example/a", "r.example/b", "s.example/a"];
        for logins in futures::future::join_all(images.map(|image| fixture.plugin.for_node(image))).await {
            assert_eq!(logins.unwrap()["r.example"].password, "p");
        }
        let requests = fixture.requests();
        assert_eq!(requests.len(), runs, "{key_type}");
        assert_eq!(
            requests[0],
            json!({"kind": "CredentialProviderRequest", "apiVersion": VERSION, "image": images[0]})
        );
    }
}

#[tokio::test]
async fn errors_name_the_cause_but_no_output() {
    for (script, named) in [
        ("echo hidden >&2; exit 3".to_owned(), "exit status: 3"),
        ("echo hidden".to_owned(), "not the JSON"),
        (respond("hidden", None, "hidden"), "cacheKeyType"),
        (respond("Image", Some("hidden"), "hidden"), "cacheDuration"),
        (respond("Image", None, "hidden").replace("/v1", "/v1beta1"), "apiVersion"),
    ] {
        let error = Fixture::new(&script, Value::Null).plugin.for_node("r.example/a").await.err().unwrap().to_string();
        assert!(error.contains(named) && !error.contains("hidden"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_plugin_that_hangs_times_out() {
    let fixture = Fixture::new("exec sleep 1000", Value::Null);
    assert!(matches!(fixture.plugin.for_node("r.example/a").await, Err(Error::Timeout)));
}

/// Each account's uid is its name, and all but `plain` have annotations. A token is `<audience>-<pod>`.
fn api() -> Client {
    Client::over(Service::new(tower::service_fn(|request: Request<Body>| async move {
        let name = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let sent: Value = serde_json::from_slice(&request.collect().await?.to_bytes()).unwrap_or_default();
        let text = |pointer| sent.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let response = match name.as_str() {
            "token" => {
                json!({"status": {"token": format!("{}-{}", text("/spec/audiences/0"), text("/spec/boundObjectRef/name"))}})
            }
            "plain" => json!({"metadata": {"name": name, "uid": name}}),
            _ => json!({"metadata": {"name": name, "uid": name, "annotations": {"role": "r", "other": "o"}}}),
        };
        Ok::<_, BoxError>(Response::new(body(response.to_string())))
    })))
}

fn pod(name: &str, account: &str) -> Pod {
    fixture(json!({"metadata": {"namespace": "n", "name": name, "uid": name}, "spec": {"serviceAccountName": account}}))
}

fn with_token(cache_type: &str, password: &str) -> Fixture {
    let token = json!({
        "serviceAccountTokenAudience": "aud", "cacheType": cache_type, "requireServiceAccount": true,
        "requiredServiceAccountAnnotationKeys": ["role"],
    });
    Fixture::new(&respond("Global", None, password), token)
}

#[tokio::test]
async fn credentials_for_a_token_are_shared_only_as_configured() {
    for (cache_type, tokens) in [("ServiceAccount", "aud-a aud-c"), ("Token", "aud-a aud-b aud-c")] {
        let fixture = with_token(cache_type, "p");
        for (name, account) in [("a", "one"), ("a", "one"), ("b", "one"), ("c", "two"), ("d", "plain")] {
            let (_, logins) = fixture.plugin.for_pod(&api(), &pod(name, account), "r.example/a").await.unwrap();
            assert_eq!(logins.is_empty(), account == "plain");
        }
        assert!(fixture.plugin.for_node("r.example/a").await.unwrap().is_empty());
        let requests = fixture.requests();
        let sent: Vec<_> = requests.iter().map(|request| request["serviceAccountToken"].as_str().unwrap()).collect();
        assert_eq!(sent.join(" "), tokens);
        assert_eq!(requests[0]["serviceAccountAnnotations"], json!({"role": "r"}));

        let echoing = with_token(cache_type, "aud-a");
        let echoed = echoing.plugin.for_pod(&api(), &pod("a", "one"), "r.example/a").await;
        assert_eq!(echoed.is_ok(), cache_type == "Token");
    }
}
