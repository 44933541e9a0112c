//! Recordings of writes to custom resources, and their replay on another API server.
//!
//! A recording is gzipped JSON with one [`Case`] on each line. `examples/custom-resources` generates it.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fmt,
    fs::File,
    io::{BufRead, BufReader},
    path::Path,
    time::{Duration, Instant},
};

use api_client::Body;
use flate2::read::GzDecoder;
use http::{Request, Response};
use http_body_util::BodyExt;
use schema::ObjectExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::known::{Mismatch, traced_reason};

/// Stands for the object's latest resource version in a request body.
pub const CURRENT_VERSION: &str = "CURRENT";
/// The status code that is recorded for a request without a response.
pub const NO_RESPONSE: u16 = 599;
/// A longer error message is cut.
pub const MESSAGE_CHARS_MAX: usize = 600;
pub const APPLY: &str = "application/apply-patch+yaml";

/// One CRD and the requests for its objects.
#[derive(Serialize, Deserialize)]
pub struct Case {
    pub seed: u64,
    pub steps: Vec<(Step, Answer)>,
}

#[derive(Serialize, Deserialize)]
pub struct Step {
    /// The name of the object, or empty if the request writes the CRD.
    pub object: String,
    pub method: String,
    pub path: String,
    pub content_type: String,
    pub body: String,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct Answer {
    pub code: u16,
    /// The object without the fields that depend on the server or the time, or an error's message.
    pub body: Value,
}

pub fn read(file: &Path) -> impl Iterator<Item = Case> + use<> {
    let lines = BufReader::new(GzDecoder::new(File::open(file).expect("the recording exists"))).lines();
    lines.map(|line| serde_json::from_str(&line.expect("the recording is complete")).expect("a line is a case"))
}

/// The path of the objects of a seed's CRD.
pub fn collection(seed: u64, version: &str) -> String {
    format!("/apis/s{seed}.example.com/{version}/namespaces/default/things")
}

/// Sends the requests of one case.
pub struct Session<'a, S> {
    send: &'a S,
    seed: u64,
    resource_versions: HashMap<String, String>,
}

impl<'a, S: AsyncFn(Request<Body>) -> Response<Body>> Session<'a, S> {
    pub fn new(send: &'a S, seed: u64) -> Self {
        Session { send, seed, resource_versions: HashMap::new() }
    }

    pub async fn ask(&mut self, step: &Step) -> Answer {
        let current = self.resource_versions.get(&step.object).map_or("1", String::as_str);
        let request = Request::builder().method(step.method.as_str()).uri(&step.path);
        let request = request.header("content-type", &step.content_type).header("accept", "application/json");
        let request = request.body(api_client::body(step.body.replace(CURRENT_VERSION, current)));
        let response = (self.send)(request.expect("a valid request")).await;
        let code = response.status().as_u16();
        let bytes = response.into_body().collect().await.expect("the body is complete").to_bytes();
        let mut body: Value =
            serde_json::from_slice(&bytes).unwrap_or_else(|_| json!({"message": String::from_utf8_lossy(&bytes)}));
        if code >= 300 {
            return Answer {
                code,
                body: body.text("/message").chars().take(MESSAGE_CHARS_MAX).collect::<String>().into(),
            };
        }
        if step.object.is_empty() {
            if step.method != "DELETE" {
                self.await_served(body.flag("/spec/versions/0/deprecated")).await;
            }
            return Answer { code, body: Value::Null };
        }
        if body["kind"] == "Status" {
            return Answer { code, body: Value::Null };
        }
        self.resource_versions.insert(step.object.clone(), body.resource_version().to_owned());
        normalize(&mut body);
        Answer { code, body }
    }

    /// Waits until the CRD is served. Its second revision is deprecated, so that a warning tells the two apart.
    async fn await_served(&self, is_deprecated: bool) {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let request = Request::get(collection(self.seed, "v1")).body(api_client::body(""));
            let response = (self.send)(request.expect("a valid request")).await;
            if response.status().is_success() && response.headers().contains_key("warning") == is_deprecated {
                return;
            }
            assert!(Instant::now() < deadline, "the CRD of seed {} is not served: {}", self.seed, response.status());
            // No event tells when a handler has been replaced.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn normalize(object: &mut Value) {
    let Some(metadata) = object["metadata"].as_object_mut() else { return };
    metadata.retain(|name, _| !["uid", "creationTimestamp", "resourceVersion"].contains(&name.as_str()));
    if let Some(time) = metadata.get_mut("deletionTimestamp") {
        *time = "<set>".into();
    }
    // The order of the entries depends on whether two writes fall into the same second.
    if let Some(Value::Array(entries)) = metadata.get_mut("managedFields") {
        let by_manager = entries.iter().map(|entry| {
            let key = ["/manager", "/operation", "/apiVersion", "/subresource"].map(|field| entry.text(field));
            (key.join(" "), entry["fieldsV1"].clone())
        });
        let by_manager = Value::Object(by_manager.collect());
        metadata.insert("managedFields".to_owned(), by_manager);
    }
}

/// Appends the places where two values differ, as a JSON pointer and the two values there.
fn differences(pointer: &str, recorded: Option<&Value>, found: Option<&Value>, all: &mut Vec<Difference>) {
    match (recorded, found) {
        _ if recorded == found => {}
        (Some(Value::Object(recorded)), Some(Value::Object(found))) => {
            for name in recorded.keys().chain(found.keys().filter(|name| !recorded.contains_key(*name))) {
                let escaped = name.replace('~', "~0").replace('/', "~1");
                differences(&format!("{pointer}/{escaped}"), recorded.get(name), found.get(name), all);
            }
        }
        (Some(Value::Array(recorded)), Some(Value::Array(found))) if recorded.len() == found.len() => {
            for (at, (recorded, found)) in recorded.iter().zip(found).enumerate() {
                differences(&format!("{pointer}/{at}"), Some(recorded), Some(found), all);
            }
        }
        // Go reads a number beyond int64 as a float, however it is written.
        (Some(Value::Number(a)), Some(Value::Number(b))) if !a.is_i64() && !b.is_i64() && a.as_f64() == b.as_f64() => {}
        _ => all.push(Difference { pointer: pointer.to_owned(), recorded: recorded.cloned(), found: found.cloned() }),
    }
}

#[derive(Serialize)]
pub struct Difference {
    pub pointer: String,
    pub recorded: Option<Value>,
    pub found: Option<Value>,
}

/// The result of a replay.
#[derive(Default)]
pub struct Summary {
    /// The number of compared writes, by recorded status code.
    pub writes: BTreeMap<u16, usize>,
    /// Writes that were not sent, because their object already differed.
    pub skipped: usize,
    /// The number of differences with a known reason.
    pub known: BTreeMap<&'static str, usize>,
    /// The other differences, by kind.
    pub unexpected: BTreeMap<String, Vec<Value>>,
}

impl Summary {
    /// Replays a case. An object is left alone after the first write that may have stored something else.
    pub async fn replay(&mut self, send: &impl AsyncFn(Request<Body>) -> Response<Body>, case: &Case) {
        let mut session = Session::new(send, case.seed);
        let mut diverged: HashSet<&str> = HashSet::new();
        let mut stored: HashMap<&str, &Value> = HashMap::new();
        for (at, (step, recorded)) in case.steps.iter().enumerate() {
            let is_write = step.method != "GET" && !step.object.is_empty();
            if diverged.contains(&*step.object) || diverged.contains("") {
                self.skipped += usize::from(is_write);
                continue;
            }
            let found = session.ask(step).await;
            if is_write {
                *self.writes.entry(recorded.code).or_default() += 1;
            }
            let before = stored.get(&*step.object).copied().unwrap_or(&Value::Null);
            let mut all = Vec::new();
            if recorded.code < 300 {
                stored.insert(&step.object, &recorded.body);
                if found.code < 300 {
                    differences("", Some(&recorded.body), Some(&found.body), &mut all);
                }
            }
            if recorded.code == found.code && all.is_empty() {
                continue;
            }
            if recorded.code < 300 || found.code < 300 {
                diverged.insert(&step.object);
            }
            let mismatch = Mismatch { step, before, recorded, found: &found, differences: &all };
            if let Some(reason) = mismatch.known_reason().or_else(|| traced_reason(case.seed, at)) {
                *self.known.entry(reason).or_default() += 1;
                continue;
            }
            self.unexpected.entry(kind(step, recorded, &found, &all)).or_default().push(json!({
                "seed": case.seed, "step": at, "request": step, "before": before,
                "recorded": recorded, "found": found, "differences": all,
            }));
        }
    }
}

fn kind(step: &Step, recorded: &Answer, found: &Answer, differences: &[Difference]) -> String {
    let verb = match step.content_type.as_str() {
        _ if step.object.is_empty() => "CRD",
        "application/json" => &step.method,
        patch => patch.trim_start_matches("application/"),
    };
    let is_any_outside = |parts: &[&str]| {
        differences.iter().any(|difference| !parts.iter().any(|part| difference.pointer.starts_with(part)))
    };
    if recorded.code != found.code {
        format!("status code {} instead of {}, {verb}", found.code, recorded.code)
    } else if is_any_outside(&["/metadata/managedFields", "/metadata/generation"]) {
        format!("content, {verb}")
    } else if is_any_outside(&["/metadata/managedFields"]) {
        format!("generation, {verb}")
    } else {
        format!("ownership, {verb}")
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total: usize = self.writes.values().sum();
        writeln!(out, "{total} writes compared, by status code {:?}", self.writes)?;
        writeln!(out, "{} more skipped after a difference in their object", self.skipped)?;
        for (reason, count) in &self.known {
            writeln!(out, "{count:6} known: {reason}")?;
        }
        for (kind, all) in &self.unexpected {
            writeln!(
                out,
                "{:6} UNEXPECTED: {kind}; first in seed {}, step {}",
                all.len(),
                all[0]["seed"],
                all[0]["step"]
            )?;
        }
        Ok(())
    }
}
