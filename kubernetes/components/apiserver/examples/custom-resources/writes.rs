//! Generates the requests of a case. Each depends on the seed and on the server's earlier answers.

use api_client::Body;
use http::{Request, Response};
use schema::{ObjectExt, go_format::go_json};
use serde_json::{Value, json};

use crate::{
    custom::recording::{APPLY, CURRENT_VERSION, Case, Session, Step, collection},
    random::Random,
    schemas, values,
};

const OBJECTS: usize = 10;
/// The number of writes to each object before and after the CRD is revised.
const WRITES: [usize; 2] = [9, 5];
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const JSON: &str = "application/json";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";

pub async fn case(send: &impl AsyncFn(Request<Body>) -> Response<Body>, seed: u64) -> Case {
    let mut random = Random::new(seed);
    let schema = schemas::root(&mut random);
    let versions: &[&str] = if random.percent(15) { &["v1", "v2"] } else { &["v1"] };
    let mut writer = Writer { seed, schema, versions, has_status: random.percent(60), random };
    let mut session = Session::new(send, seed);
    let mut steps = Vec::new();
    let mut ask = async |step: Step| {
        let answer = session.ask(&step).await;
        steps.push((step, answer.clone()));
        answer
    };
    if ask(writer.create_definition()).await.code == 201 {
        let mut objects = vec![Value::Null; OBJECTS];
        for (phase, count) in WRITES.into_iter().enumerate() {
            if phase > 0 && writer.random.percent(60) {
                let before = writer.schema.clone();
                if ask(writer.revise_definition()).await.code != 200 {
                    writer.schema = before;
                }
            }
            for (number, current) in objects.iter_mut().enumerate() {
                let name = format!("o{number}");
                for _ in 0..count {
                    let answer = ask(writer.write(&name, current)).await;
                    match answer.code {
                        404 => *current = Value::Null,
                        ..300 => *current = answer.body,
                        _ => {}
                    }
                }
                ask(step(&name, "GET", format!("{}/{name}", collection(seed, "v1")), JSON, &Value::Null)).await;
            }
        }
        ask(step("", "DELETE", writer.definition_path(), JSON, &Value::Null)).await;
    }
    Case { seed, steps }
}

fn step(object: &str, method: &str, path: String, content_type: &str, body: &Value) -> Step {
    // Upstream reads an apply as YAML, where U+2028 ends a line unless it is escaped as Go does.
    let body = if body.is_null() { String::new() } else { go_json(body) };
    Step { object: object.to_owned(), method: method.to_owned(), path, content_type: content_type.to_owned(), body }
}

struct Writer {
    seed: u64,
    schema: Value,
    versions: &'static [&'static str],
    has_status: bool,
    random: Random,
}

impl Writer {
    fn group(&self) -> String {
        format!("s{}.example.com", self.seed)
    }

    fn definition_path(&self) -> String {
        format!("{DEFINITIONS}/things.{}", self.group())
    }

    fn version_entries(&self, is_deprecated: bool) -> Value {
        let entry = |name: &&str| {
            json!({
                "name": name, "served": true, "storage": *name == "v1", "deprecated": is_deprecated,
                "schema": {"openAPIV3Schema": self.schema},
                "subresources": if self.has_status { json!({"status": {}}) } else { json!({}) },
            })
        };
        self.versions.iter().map(entry).collect()
    }

    fn create_definition(&self) -> Step {
        let definition = json!({"metadata": {"name": format!("things.{}", self.group())}, "spec": {
            "group": self.group(), "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
            "versions": self.version_entries(false),
        }});
        step("", "POST", DEFINITIONS.to_owned(), JSON, &definition)
    }

    fn revise_definition(&mut self) -> Step {
        schemas::revise(&mut self.random, &mut self.schema);
        let patch = json!({"spec": {"versions": self.version_entries(true)}});
        step("", "PATCH", self.definition_path(), MERGE_PATCH, &patch)
    }

    /// Returns a write to the object `name`, which is `current` on the server, or null if it does not exist.
    fn write(&mut self, name: &str, current: &Value) -> Step {
        let version = self.random.pick(self.versions);
        let is_status = self.has_status && !current.is_null() && self.random.percent(20);
        let mut query = format!("?fieldManager={}", self.random.pick(&["one", "two", "three"]));
        if self.random.percent(8) {
            query += "&fieldValidation=Strict";
        }
        let objects = collection(self.seed, version);
        let path = format!("{objects}/{name}{}{query}", if is_status { "/status" } else { "" });
        let choice = if current.is_null() { self.random.pick(&[0, 0, 0, 50, 50]) } else { self.random.below(100) };
        let mut body = match choice {
            1..=15 | 75.. => self.edited(current),
            _ => self.content(),
        };
        if choice >= 85 {
            thin(&mut self.random, &mut body);
        }
        if !(16..=32).contains(&choice) {
            body["apiVersion"] = format!("{}/{version}", self.group()).into();
            body["kind"] = "Thing".into();
            body["metadata"]["name"] = name.into();
        }
        match choice {
            0 => step(name, "POST", objects + &query, JSON, &body),
            1..=15 => {
                body["metadata"]["resourceVersion"] = CURRENT_VERSION.into();
                step(name, "PUT", path, JSON, &body)
            }
            16..=32 => step(name, "PATCH", path, MERGE_PATCH, &body),
            33..=44 => step(name, "PATCH", path, JSON_PATCH, &self.json_patch(current, &body)),
            45 | 46 => step(name, "DELETE", format!("{objects}/{name}"), JSON, &Value::Null),
            _ if self.random.percent(55) => step(name, "PATCH", path + "&force=true", APPLY, &body),
            _ => step(name, "PATCH", path, APPLY, &body),
        }
    }

    /// Returns new top-level fields.
    fn content(&mut self) -> Value {
        let mut content = json!({});
        for (name, percent) in [("spec", 90), ("status", 45), ("data", 50)] {
            if let Some(schema) = self.schema["properties"].get(name).filter(|_| self.random.percent(percent)) {
                content[name] = values::any(&mut self.random, schema);
            }
        }
        if self.random.percent(4) {
            content["extra"] = values::free(&mut self.random);
        }
        if self.random.percent(15) {
            content["metadata"] = self.random.item(&json!([
                {"labels": {"a": "1"}}, {"labels": {"a": "2", "b": ""}}, {"labels": {}}, {"annotations": {"a/b": "<>"}},
                {"finalizers": ["example.com/a"]}, {"finalizers": []}, {"unknown": 1},
            ]));
        }
        content
    }

    /// Returns the current object with a few values replaced by new ones, or removed.
    fn edited(&mut self, current: &Value) -> Value {
        let mut edited = current.clone();
        if let Some(metadata) = edited["metadata"].as_object_mut() {
            metadata.retain(|name, _| ["labels", "annotations", "finalizers"].contains(&name.as_str()));
        }
        for _ in 0..self.random.below(3) {
            let other = self.content();
            let pointer = self.pointer_in(&other);
            if let (Some(place), Some(value)) = (edited.pointer_mut(&pointer), other.pointer(&pointer)) {
                *place = value.clone();
            }
        }
        edited
    }

    fn json_patch(&mut self, current: &Value, other: &Value) -> Value {
        let mut operations = Vec::new();
        for _ in 0..1 + self.random.below(2) {
            let old = self.pointer_in(current);
            let new = self.pointer_in(other);
            let value = other.pointer(&old).or(current.pointer(&old));
            operations.push(match self.random.below(10) {
                0..=3 => json!({"op": "add", "path": new, "value": other.pointer(&new)}),
                4 | 5 => json!({"op": "replace", "path": old, "value": value}),
                6 | 7 => json!({"op": "remove", "path": old}),
                8 => json!({"op": "test", "path": old, "value": value}),
                _ => json!({"op": self.random.pick(&["copy", "move"]), "from": old, "path": new}),
            });
        }
        operations.into()
    }

    /// Returns the JSON pointer of a value outside the object's metadata.
    fn pointer_in(&mut self, object: &Value) -> String {
        let mut pointer = self.random.pick(&["/spec", "/spec", "/spec", "/status"]).to_owned();
        while self.random.percent(75) {
            let names = object.map(&pointer).into_iter().flatten();
            let names = names.map(|(name, _)| name.replace('~', "~0").replace('/', "~1"));
            let children: Vec<String> =
                names.chain((0..object.items(&pointer).len()).map(|at| at.to_string())).collect();
            if children.is_empty() {
                break;
            }
            pointer = format!("{pointer}/{}", self.random.pick(&children));
        }
        pointer
    }
}

/// Removes some fields and items at every depth.
fn thin(random: &mut Random, value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| ["name", "kind", "apiVersion"].contains(&name.as_str()) || random.percent(80));
            fields.values_mut().for_each(|value| thin(random, value));
        }
        Value::Array(items) => {
            items.retain(|_| random.percent(75));
            items.iter_mut().for_each(|item| thin(random, item));
        }
        _ => {}
    }
}
