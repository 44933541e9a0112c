//! The part of an object that tables and metadata-only lists show.
//!
//! The metadata is copied as text, because its `managedFields` take far longer to decode than the rest of a row.

use bytes::Bytes;
use schema::{
    codec::{MAX_DEPTH, json_depth},
    table::Table,
};
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::{
    catalog::Resource,
    storage::{Projection, value},
};

/// Metadata with any of these is not served as it is stored.
const REWRITTEN: [&str; 3] = ["\"resourceVersion\":", "\"annotations\":{}", "deprecated.daemonset.template.generation"];

#[derive(Debug, Clone)]
pub struct Summary {
    /// The JSON object of `metadata`, without `resourceVersion`.
    pub metadata: Bytes,
    /// A stored value with the fields that the cells of a table read.
    pub fields: Bytes,
}

impl Summary {
    pub fn bytes(&self) -> usize {
        self.metadata.len() + self.fields.len()
    }
}

/// Summarizes the stored values of one resource.
#[derive(Debug)]
pub struct Summarizer {
    /// The start of each value that can be summarized.
    head: Box<[u8]>,
    fields: Projection,
    /// Whether the table only counts the entries of `data` and `binaryData`.
    counts_data: bool,
}

impl Summarizer {
    pub fn new(resource: &Resource) -> Summarizer {
        let pointers = resource.table().pointers(&resource.api_version()).unwrap_or_else(|| all_fields(resource));
        Summarizer {
            // The versions of a custom resource have the same metadata, but those of a built-in kind may not.
            head: if resource.custom.is_some() { Box::default() } else { resource.head.clone() },
            fields: Projection::of(pointers.iter().map(String::as_str)),
            counts_data: resource.is("", "secrets") || resource.is("", "configmaps"),
        }
    }

    /// `None` if the value must be decoded whole, or has more than `metadata_bytes_max` of metadata.
    pub fn summarize(&self, value: &[u8], metadata_bytes_max: usize) -> Option<Summary> {
        let metadata = self.metadata(&value[..value.len().min(metadata_bytes_max)])?;
        let mut fields = self.fields.read(value)?;
        for name in ["data", "binaryData"].into_iter().filter(|_| self.counts_data) {
            match fields.get_mut(name) {
                Some(Value::Object(entries)) => entries.values_mut().for_each(|entry| *entry = Value::Null),
                Some(_) => return None,
                None => {}
            }
        }
        let [metadata, fields] = [metadata, &value::encode(&fields)].map(Bytes::copy_from_slice);
        Some(Summary { metadata, fields })
    }

    /// The [`metadata`](Summary::metadata) of a value. Nothing after it is read.
    pub fn metadata<'v>(&self, value: &'v [u8]) -> Option<&'v [u8]> {
        let text = value::starting_at_metadata(value).filter(|_| value.starts_with(&self.head))?;
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let text = str::from_utf8(&text[..values.byte_offset()]).ok()?;
        let is_plain = !REWRITTEN.iter().any(|part| text.contains(part)) && json_depth(text.as_bytes()) < MAX_DEPTH;
        is_plain.then_some(text.as_bytes())
    }
}

/// The pointers for a table that does not say what it reads. No built-in table reads `managedFields`.
fn all_fields(resource: &Resource) -> Vec<String> {
    let (Some(info), Some(metadata)) = (resource.built_in, schema::builtin("meta/v1.ObjectMeta")) else {
        return Vec::new();
    };
    let own = info.schema.fields.iter().map(|field| format!("/{}", field.name));
    let of_metadata = metadata.fields.iter().map(|field| format!("/metadata/{}", field.name));
    own.chain(of_metadata).filter(|pointer| pointer != "/metadata" && pointer != "/metadata/managedFields").collect()
}

impl Resource {
    /// The columns that `kubectl get` prints.
    pub fn table(&self) -> &Table {
        match &self.custom {
            Some(custom) => &custom.table,
            None => Table::of(&self.schema),
        }
    }
}

#[cfg(test)]
mod tests {
    use object_generator::{Case, Settings, bases};
    use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
    use schema::{Object, table::Include, time};
    use serde_json::json;

    use super::*;
    use crate::{catalog::Catalog, config::Config};

    fn assert_same_row(resource: &Resource, object: &Object) {
        let value = schema::encode_json(object, &resource.schema);
        let now = time::now();
        let summary = Summarizer::new(resource).summarize(&value, usize::MAX).unwrap_or_else(|| panic!("{object}"));
        let [whole, part] = [&*value, &summary.fields].map(|value| resource.decode(value, 7).unwrap());
        let row = |object| resource.table().row(object, now, Include::None);
        assert_eq!(row(&part), row(&whole), "{object}");
        let mut metadata: Value = serde_json::from_slice(&summary.metadata).unwrap();
        metadata["resourceVersion"] = "7".into();
        assert_eq!(metadata, whole["metadata"]);
    }

    #[test]
    fn generated_objects_and_their_summaries_have_the_same_rows() {
        let catalog = Catalog::new(&Config::default());
        let bases: Vec<_> = bases().iter().collect();
        let seeds = 3 * bases.len() as u64;
        let settings = Settings { namespace: "a".to_owned(), image: "i".to_owned(), bases, is_tenant: false };
        let mut compared = 0;
        for case in (0..seeds).map(|seed| Case::new(&settings, seed, 2)) {
            let resource = catalog.find(case.resource.group, case.resource.version, case.resource.plural);
            let Some((resource, mut object)) = resource.zip(case.defaulted()) else { continue };
            (object["kind"], object["apiVersion"]) = (resource.kind.as_ref().into(), resource.api_version().into());
            if Summarizer::new(resource).metadata(&schema::encode_json(&object, &resource.schema)).is_some() {
                assert_same_row(resource, &object);
                compared += 1;
            }
        }
        assert!(compared > seeds / 3, "{compared} of {seeds}");
    }

    #[test]
    fn pods_and_jobs_in_any_state_have_the_rows_of_their_summaries() {
        let catalog = Catalog::new(&Config::default());
        let mut rng = StdRng::seed_from_u64(1);
        let at = "2020-01-01T00:00:00Z";
        let ended = |code: i32| json!({"terminated": {"exitCode": code, "finishedAt": at, "reason": if code == 0 { "Completed" } else { "" }}});
        let states = [json!({"running": {}}), json!({"waiting": {"reason": "Pulling"}}), ended(0), ended(3), json!({})];
        let types = ["Ready", "Initialized", "PodScheduled", "gate", "Complete", "Suspended"];
        for _ in 0..300 {
            let mut status = |name: &str| {
                json!({"name": name, "ready": rng.random::<bool>(), "started": rng.random::<bool>(),
                    "restartCount": rng.random_range(0..3), "state": states.choose(&mut rng), "lastState": states.choose(&mut rng)})
            };
            let init = ["sidecar", "init"].map(&mut status);
            let main = ["a", "b"].map(&mut status);
            let conditions = types.map(|name| {
                let status = ["True", "False"].choose(&mut rng);
                let reason = ["SchedulingGated", "A"].choose(&mut rng);
                json!({"type": name, "status": status, "reason": reason})
            });
            let metadata =
                json!({"name": "a", "creationTimestamp": at, "deletionTimestamp": rng.random_bool(0.2).then_some(at)});
            let containers = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "j"}]);
            let phase = ["Pending", "Running", "Failed"].choose(&mut rng);
            let reason = ["", "NodeLost"].choose(&mut rng);
            let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata,
                "spec": {"nodeName": "n", "containers": containers, "readinessGates": [{"conditionType": "gate"}],
                    "initContainers": [{"name": "sidecar", "restartPolicy": "Always"}, {"name": "init"}]},
                "status": {"phase": phase, "reason": reason, "conditions": conditions, "podIPs": [{"ip": "192.0.2.1"}],
                    "nominatedNodeName": "m", "initContainerStatuses": init, "containerStatuses": main}});
            assert_same_row(catalog.preferred("", "pods").unwrap(), &pod);
            let job = json!({"kind": "Job", "apiVersion": "batch/v1", "metadata": metadata,
                "spec": {"parallelism": 2, "completions": rng.random::<bool>().then_some(4), "template": {"spec": {"containers": containers}}},
                "status": {"conditions": conditions, "succeeded": 1, "startTime": at}});
            assert_same_row(catalog.preferred("batch", "jobs").unwrap(), &job);
        }
    }

    #[test]
    fn the_summary_of_a_secret_has_none_of_its_data() {
        let catalog = Catalog::new(&Config::default());
        let secret = br#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a"},"data":{"key":"cHJpdmF0ZQ=="}}"#;
        let summary = Summarizer::new(catalog.preferred("", "secrets").unwrap()).summarize(secret, usize::MAX).unwrap();
        assert_eq!(summary.metadata, r#"{"name":"a"}"#);
        assert_eq!(
            summary.fields,
            r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a"},"data":{"key":null}}"#
        );
    }
}
