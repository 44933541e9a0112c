//! Replays the requests in `tests/answers/` and compares the responses with those recorded from kube-apiserver 1.36.
//! Each request has one invalid or changed field.
//!
//! `NAME.differing.txt` lists the cases whose responses are known to differ. A test fails if that list changes in
//! either direction, and `UPDATE=1` rewrites it. Both responses are written to `tmp/NAME.jsonl` in the target
//! directory.

#[path = "common/mod.rs"]
mod common;
mod custom;
#[path = "common/server.rs"]
mod server;

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::Path,
    sync::LazyLock,
    thread,
};

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::Request;
use http_body_util::{BodyExt, Full};
use regex::Regex;
use schema::ObjectExt;
use serde::Deserialize;
use serde_json::{Value, json};
use server::Server;
use tokio::runtime::Runtime;

#[derive(Deserialize)]
struct Case {
    id: String,
    method: String,
    path: String,
    /// Set if the request changes stored state. The other requests are dry runs or reads.
    #[serde(default)]
    keep: Value,
    r#type: Option<String>,
    accept: Option<String>,
    body: Value,
    code: Value,
    answer: Value,
    #[serde(default)]
    warnings: Vec<Value>,
}

/// Fields that the server generates, and that therefore differ between servers.
const GENERATED_FIELDS: [&str; 6] =
    ["uid", "creationTimestamp", "resourceVersion", "time", "deletionTimestamp", "lastPhaseTransitionTime"];
/// Matches UIDs and certificate fingerprints inside other strings.
static IDENTITIES: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|SHA256=[0-9a-f]{64}").unwrap());
/// Kinds whose status the server writes a moment after the object.
const WRITTEN_LATER: [&str; 2] = ["CustomResourceDefinition", "APIService"];

/// The feature gates that are on since 1.37 and change responses.
const OFF_WHEN_RECORDED: [&str; 6] = [
    "ClusterTrustBundleProjection",
    "HPAGeneration",
    "HPAScaleToZero",
    "MaxUnavailableStatefulSet",
    "PodCertificateRequest",
    "VolumeLimitScaling",
];

/// Masks the values that depend on the server or the time.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let is_written_later = fields.get("kind").is_some_and(|kind| WRITTEN_LATER.iter().any(|one| kind == one));
            // A CSINode has a status since 1.37.
            if fields.get("kind").is_some_and(|kind| kind == "CSINode") {
                fields.retain(|key, value| key != "status" || *value != json!({}));
            }
            for (key, value) in fields.iter_mut() {
                let is_single = !matches!(value, Value::Null | Value::Object(_) | Value::Array(_));
                match (key.as_str(), &mut *value) {
                    (key, _) if is_single && GENERATED_FIELDS.contains(&key) => *value = "<set>".into(),
                    ("status", Value::Object(_)) if is_written_later => *value = "<set>".into(),
                    ("columnDefinitions", Value::Array(columns)) => {
                        columns.iter_mut().for_each(|column| column["description"] = "<text>".into());
                    }
                    // The order of entries depends on whether two writes fall into the same second.
                    ("managedFields", Value::Array(managers)) => {
                        managers.iter_mut().for_each(normalize);
                        managers.sort_by_key(|entry| {
                            ["manager", "operation", "subresource"].map(|key| entry[key].to_string())
                        });
                    }
                    ("cells", Value::Array(cells)) => {
                        cells.iter_mut().for_each(normalize);
                        cells.iter_mut().filter(|cell| is_age(cell)).for_each(|cell| *cell = "<age>".into());
                    }
                    _ => normalize(value),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::String(text) if IDENTITIES.is_match(text) => {
            *text = IDENTITIES.replace_all(text, "<identity>").into_owned();
        }
        _ => {}
    }
}

/// Whether a table cell is an age or a timestamp.
fn is_age(cell: &Value) -> bool {
    let text = cell.as_str().unwrap_or_default();
    let number = text.strip_suffix(['s', 'm', 'h', 'd']);
    number.is_some_and(|number| number.parse::<u32>().is_ok()) || schema::time::parse(text).is_some()
}

/// Compares responses. `*` matches anything: it marks values that differed between two runs of kube-apiserver.
fn same(recorded: &Value, found: &Value) -> bool {
    match (recorded, found) {
        (Value::String(any), _) if any == "*" => true,
        (Value::Object(recorded), Value::Object(found)) => {
            recorded.len() == found.len()
                && recorded.iter().all(|(key, value)| found.get(key).is_some_and(|found| same(value, found)))
        }
        (Value::Array(recorded), Value::Array(found)) => {
            recorded.len() == found.len() && recorded.iter().zip(found).all(|(recorded, found)| same(recorded, found))
        }
        _ => recorded == found,
    }
}

/// Sends the request, and returns both responses if they differ.
async fn mismatch(server: &Server, case: &Case) -> Option<Value> {
    let body = if case.body.is_null() { Bytes::new() } else { case.body.to_string().into() };
    let request = Request::builder()
        .method(case.method.as_str())
        .uri(&case.path)
        .header("accept", case.accept.as_deref().unwrap_or("application/json"))
        .header("content-type", case.r#type.as_deref().unwrap_or("application/json"))
        .header("user-agent", "cases")
        .body(Full::new(body).map_err(|never| match never {}).boxed_unsync());
    let response = server.send(request.unwrap()).await;
    let code = response.status().as_u16();
    let warnings: Vec<Value> =
        response.headers().get_all("warning").iter().map(|warning| warning.to_str().unwrap().into()).collect();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let mut answer: Value =
        serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned().into());
    normalize(&mut answer);
    let recorded = json!({"code": case.code, "answer": case.answer, "warnings": case.warnings});
    let found = json!({"code": code, "answer": answer, "warnings": warnings});
    (!same(&recorded, &found)).then(|| json!({"id": case.id, "recorded": recorded, "found": found}))
}

/// Runs the cases on several threads and returns the mismatches.
fn mismatches(runtime: &Runtime, server: &Server, cases: &[Case]) -> Vec<Value> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let ask = |case| runtime.block_on(mismatch(server, case));
    thread::scope(|scope| {
        let shares = cases.chunks(cases.len().div_ceil(threads));
        let threads: Vec<_> =
            shares.map(|share| scope.spawn(move || share.iter().filter_map(ask).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

/// Waits until the server's controllers have written the status of a created object.
fn await_status(runtime: &Runtime, server: &Server, case: &Case) {
    let kind = &case.body["kind"];
    let name = case.body["metadata"]["name"].as_str().unwrap_or_default();
    if case.method != "POST" || !["APIService", "CustomResourceDefinition", "FlowSchema"].iter().any(|one| kind == one)
    {
        return;
    }
    let path = format!("{}/{name}", case.path.split('?').next().unwrap());
    let has_none = |object: &Value| object["status"]["conditions"].as_array().is_none_or(Vec::is_empty);
    while let (200, object) = runtime.block_on(server.ask(http::Method::GET, &path, "", ""))
        && has_none(&object)
    {}
    // A CRD is served shortly after it is established.
    let spec = &case.body["spec"];
    if let (201, Some(plural)) = (case.code.as_u64().unwrap_or(0), spec["names"]["plural"].as_str()) {
        let path = format!("/apis/{}/{}/{plural}", spec.text("/group"), spec.text("/versions/0/name"));
        while runtime.block_on(server.ask(http::Method::GET, &path, "", "")).0 == 404 {}
    }
}

#[test]
fn common_fields_match_kube_apiserver() {
    replay("common");
}

/// Covers each field of each type once, including status fields.
#[test]
fn rare_fields_match_kube_apiserver() {
    replay("rare");
}

/// Covers device selectors and CRD validation rules. Each rule is repeated until the error reveals its estimated cost.
#[test]
fn cel_expressions_match_kube_apiserver() {
    replay("expressions");
}

/// Covers URLs, addresses, times and numbers, as parsed by schema formats and CEL functions.
#[test]
fn string_formats_match_kube_apiserver() {
    replay("texts");
}

/// Covers server-side apply of typical objects, both valid and with one error.
#[test]
fn server_side_apply_matches_kube_apiserver() {
    replay("applied");
}

/// Covers random schemas, and writes of every kind by several managers. `examples/custom-resources` made the recording.
#[tokio::test]
async fn custom_resources_match_kube_apiserver() {
    let server = Server::start(|_| {}).await;
    let mut summary = custom::recording::Summary::default();
    for case in custom::recording::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/custom/recorded.jsonl.gz")) {
        summary.replay(&async |request| server.send(request).await, &case).await;
    }
    assert!(summary.unexpected.is_empty(), "{summary}{:#}", json!(summary.unexpected.values().flatten().next()));
    // A known difference ends the comparison of its object, so a change must not hide behind more of them.
    assert!(summary.skipped <= 150 && summary.writes.values().sum::<usize>() >= 1800, "{summary}");
}

fn replay(name: &str) {
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(Server::start(|config| {
        config.plugins.clear();
        config.allow_privileged = false;
        config.features.extend(OFF_WHEN_RECORDED.map(|gate| (gate.to_owned(), false)));
    }));
    for (path, object) in [
        ("/api/v1/namespaces", json!({"metadata": {"name": "rec"}})),
        ("/api/v1/namespaces/rec/serviceaccounts", json!({"metadata": {"name": "default"}})),
    ] {
        let object = object.to_string();
        let path = format!("{path}?fieldManager=cases");
        let created = runtime.block_on(server.ask(http::Method::POST, &path, "application/json", &object));
        assert_eq!(created.0, 201);
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/answers");
    let recorded = BufReader::new(GzDecoder::new(File::open(directory.join(format!("{name}.jsonl.gz"))).unwrap()));
    let mut cases: Vec<Case> = recorded.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
    // Skip the requests that crashed kube-apiserver.
    cases.retain(|case| case.code != 0);
    cases.iter_mut().for_each(|case| normalize(&mut case.answer));
    let mut differing = String::new();
    let mut answers = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.jsonl"))).unwrap();
    for batch in cases.chunk_by(|one, next| one.keep.is_null() && next.keep.is_null()) {
        for answer in mismatches(&runtime, &server, batch) {
            differing += answer["id"].as_str().unwrap();
            differing.push('\n');
            writeln!(answers, "{answer}").unwrap();
        }
        batch.iter().filter(|case| !case.keep.is_null()).for_each(|case| await_status(&runtime, &server, case));
    }
    runtime.block_on(server.handle.stop());
    let list = directory.join(format!("{name}.differing.txt"));
    if std::env::var_os("UPDATE").is_some() {
        fs::write(list, differing).unwrap();
        return;
    }
    let known = fs::read_to_string(list).unwrap();
    let only = |these: &str, those: &str| {
        these.lines().filter(|id| !those.lines().any(|other| other == *id)).collect::<Vec<_>>().join("\n  ")
    };
    assert!(
        known == differing,
        "responses that differ but are not listed:\n  {}\nlisted responses that now match:\n  {}",
        only(&differing, &known),
        only(&known, &differing)
    );
}
