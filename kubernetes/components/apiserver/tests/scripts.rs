//! Golden tests: the files in `tests/scripts/` hold requests and their expected responses.
//!
//! A request is a line `METHOD path`, optionally followed by a body. The response follows after `→`. Times, UIDs and
//! fingerprints are masked, and resource versions are numbered in order of appearance. `UPDATE=1` rewrites the
//! responses.

#[path = "common/mod.rs"]
mod common;
#[path = "common/server.rs"]
mod server;

use std::{collections::HashMap, fmt::Write, fs, path::Path, time::Duration};

use http::{Method, Request};
use http_body_util::BodyExt;
use serde_json::Value;
use server::Server;

/// Masks the values that differ between runs.
#[derive(Default)]
struct Normalizer(HashMap<String, usize>);

impl Normalizer {
    fn normalize(&mut self, value: &mut Value) {
        // A list has the revision of the whole store, which background controllers also advance.
        if value["items"].is_array() {
            value["metadata"]["resourceVersion"] = "".into();
        }
        match value {
            Value::Object(fields) => {
                fields.remove("managedFields");
                for (key, value) in fields.iter_mut() {
                    let is_version = key == "resourceVersion" && value.as_str().is_some_and(|text| !text.is_empty());
                    if is_version || key == "continue" && value != "" {
                        let next = self.0.len() + 1;
                        let known = *self.0.entry(value.to_string()).or_insert(next);
                        *value = format!("@{known}").into();
                    } else if key == "uid"
                        || key.ends_with("/credential-id")
                        || (key.ends_with("Timestamp") || key.ends_with("Time")) && value.is_string()
                    {
                        *value = "…".into();
                    } else {
                        self.normalize(value);
                    }
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.normalize(item)),
            _ => {}
        }
    }
}

async fn run(server: &Server, script: &str) -> String {
    let mut transcript = String::new();
    let mut normalizer = Normalizer::default();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        if line.starts_with('→') {
            continue;
        }
        writeln!(transcript, "{line}").unwrap();
        let Some((method, path)) =
            line.split_once(' ').filter(|(word, _)| word.bytes().all(|b| b.is_ascii_uppercase()))
        else {
            continue;
        };
        let mut body = String::new();
        while let Some(line) = lines.next_if(|line| line.starts_with([' ', '{', '['])) {
            writeln!(transcript, "{line}").unwrap();
            body.push_str(line);
        }
        // `WAIT path` polls until the object exists, and `GONE path` until it does not.
        if matches!(method, "WAIT" | "GONE") {
            while (server.ask(Method::GET, path, "", "").await.0 == 200) == (method == "GONE") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            continue;
        }
        let (path, kind) = path.split_once(" as ").unwrap_or((path, "application/json"));
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let (code, mut response) = server.ask(method, path, kind, &body).await;
        normalizer.normalize(&mut response);
        writeln!(transcript, "→ {code} {response}").unwrap();
    }
    transcript
}

#[tokio::test]
async fn responses_match_the_golden_scripts() {
    let server = Server::start(|_| {}).await;
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let mut differing = Vec::new();
    for path in paths {
        let script = fs::read_to_string(&path).unwrap();
        let transcript = run(&server, &script).await;
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, &transcript).unwrap();
        } else if transcript != script {
            let (expected, found): (Vec<_>, Vec<_>) =
                script.lines().zip(transcript.lines()).filter(|(old, new)| old != new).unzip();
            differing.push(format!("{}:\n-{}\n+{}", path.display(), expected.join("\n-"), found.join("\n+")));
        }
    }
    server.handle.stop().await;
    assert!(differing.is_empty(), "{}", differing.join("\n\n"));
}

#[tokio::test]
async fn a_review_cannot_be_returned_as_a_table() {
    let server = Server::start(|_| {}).await;
    let review = r#"{"spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}}"#.to_owned();
    let request = Request::post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")
        .header("content-type", "application/json")
        .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
        .body(review.map_err(|never| match never {}).boxed_unsync());
    assert_eq!(server.send(request.unwrap()).await.status(), 406);
    server.handle.stop().await;
}
