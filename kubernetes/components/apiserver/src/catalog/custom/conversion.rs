//! Converts custom resources between versions with a conversion webhook.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::Schemas;
use crate::{
    api::Status,
    catalog::api_version,
    loopback::View,
    outbound::{WebhookError, webhook_client::WebhookClient},
    storage::{Converter, value},
    transport::Peer,
};

/// What is wrong with a conversion webhook's response.
#[derive(Debug, thiserror::Error)]
enum ResponseError {
    #[error("expected webhook response of {expected}, Kind=ConversionReview, got {api_version}, Kind={kind}")]
    NotAReview { expected: String, api_version: String, kind: String },
    #[error("no response provided")]
    NoResponse,
    #[error("expected response.uid={expected:?}, got {found:?}")]
    Uid { expected: String, found: String },
    #[error("response.result.status was '{0}', not 'Success'")]
    Unsuccessful(String),
    #[error("{0}")]
    Rejected(String),
    #[error("invalid {field} (expected {expected}, received {found})")]
    WrongType { field: &'static str, expected: String, found: String },
    #[error("must have the same {field}: {expected} != {found}")]
    ChangedMetadata { field: &'static str, expected: String, found: String },
    #[error("missing metadata in converted object")]
    NoMetadata,
}

/// The timeout for a webhook call.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Converts between one served version of a CRD and its storage version.
pub struct Conversion {
    remote: Result<WebhookClient, WebhookError>,
    /// The `ConversionReview` version; `None` if the webhook accepts no supported one.
    review: Option<&'static str>,
    shown: String,
    stored: String,
    schemas: Arc<Schemas>,
}

impl std::fmt::Debug for Conversion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Conversion({} <-> {})", self.shown, self.stored)
    }
}

impl Conversion {
    /// Returns `None` if the CRD needs no webhook: its strategy is `None`, or it has only one version.
    pub fn new(
        definition: &Object,
        shown: &str,
        stored: &str,
        schemas: &Arc<Schemas>,
        view: &Arc<dyn View>,
    ) -> Option<Arc<Conversion>> {
        let conversion = &definition["spec"]["conversion"];
        if conversion["strategy"] != "Webhook" || definition.items("/spec/versions").len() < 2 {
            return None;
        }
        let versions = conversion.items("/webhook/conversionReviewVersions").iter();
        let group = definition.text("/spec/group");
        let shown = api_version(group, shown);
        Some(Arc::new(Conversion {
            remote: WebhookClient::new(&Peer::of_webhook(&conversion["webhook"]["clientConfig"]), view),
            review: versions.filter_map(|version| ["v1", "v1beta1"].into_iter().find(|known| version == known)).next(),
            schemas: schemas.clone(),
            stored: api_version(group, stored),
            shown,
        }))
    }

    async fn values(&self, mut objects: Vec<Object>, wanted: &str) -> Result<Vec<Bytes>, Status> {
        let indices: Vec<usize> = (0..objects.len()).filter(|&at| objects[at]["apiVersion"] != wanted).collect();
        let others = indices.iter().map(|&at| objects[at].take()).collect();
        for (at, object) in indices.into_iter().zip(self.convert(others, wanted).await?) {
            objects[at] = object;
        }
        Ok(objects.iter().map(value::encode).collect())
    }

    /// Converts `objects` to the `wanted` version, preserving their order. None may be in that version already.
    pub async fn convert(&self, objects: Vec<Object>, wanted: &str) -> Result<Vec<Object>, Status> {
        let Some(first) = objects.first() else { return Ok(objects) };
        let (group, version) = first.text("/apiVersion").split_once('/').unwrap_or(("", first.text("/apiVersion")));
        let of = format!("{}, Kind={}", api_version(group, version), first.text("/kind"));
        let failed = |why: String| Status::new(500, "", format!("conversion webhook for {of} {why}"));
        let review = self.review.ok_or_else(|| Status::new(500, "", "no supported conversion review versions"))?;
        let uid = uuid::Uuid::new_v4().to_string();
        let request = json!({
            "kind": "ConversionReview", "apiVersion": format!("apiextensions.k8s.io/{review}"),
            "request": {"uid": uid, "desiredAPIVersion": wanted, "objects": objects},
        });
        let remote = self.remote.as_ref().map_err(|why| failed(format!("failed: {why}")))?;
        let mut reply = remote.post(&request, TIMEOUT).await.map_err(|why| failed(format!("failed: {why}")))?;
        verify_response(&reply, review, &uid).map_err(|why| failed(format!("failed: {why}")))?;
        let converted = match reply["response"]["convertedObjects"].take() {
            Value::Array(converted) => converted,
            _ => Vec::new(),
        };
        if converted.len() != objects.len() {
            return Err(failed(format!("returned {} objects, expected {}", converted.len(), objects.len())));
        }
        let pairs = objects.iter().zip(converted).enumerate();
        let restored = pairs.map(|(at, (before, converted))| {
            let mut object = restore(before, converted, wanted)
                .map_err(|why| failed(format!("returned invalid converted object at index {at}: {why}")))?;
            self.schemas.prune(&mut object);
            Ok(object)
        });
        restored.collect()
    }
}

fn parsed(value: &[u8]) -> Result<Object, Status> {
    schema::codec::parse_or_cut_json(value).ok_or_else(|| Status::internal("a stored object is not JSON"))
}

/// Verifies that the `ConversionReview` response matches the request and reports success.
fn verify_response(reply: &Value, review: &str, uid: &str) -> Result<(), ResponseError> {
    let version = format!("apiextensions.k8s.io/{review}");
    if reply["kind"] != "ConversionReview" || reply["apiVersion"] != version {
        let found = reply.text("/apiVersion");
        let kind = reply.text("/kind");
        return Err(ResponseError::NotAReview { expected: version, api_version: found.into(), kind: kind.into() });
    }
    let response = &reply["response"];
    if !response.is_object() {
        return Err(ResponseError::NoResponse);
    }
    if review == "v1" && response["uid"] != uid {
        return Err(ResponseError::Uid { expected: uid.into(), found: response.text("/uid").into() });
    }
    match (response.text("/result/status"), response.text("/result/message")) {
        ("Success", _) => Ok(()),
        (status, "") => Err(ResponseError::Unsuccessful(status.into())),
        (_, message) => Err(ResponseError::Rejected(message.into())),
    }
}

/// Validates a converted object and restores its metadata, of which a webhook may change only labels and annotations.
fn restore(before: &Object, mut converted: Value, wanted: &str) -> Result<Object, ResponseError> {
    if converted["apiVersion"] != wanted {
        let found = converted.text("/apiVersion");
        return Err(ResponseError::WrongType { field: "groupVersion", expected: wanted.into(), found: found.into() });
    }
    if converted["kind"] != before["kind"] {
        let expected = before.text("/kind");
        let found = converted.text("/kind");
        return Err(ResponseError::WrongType { field: "kind", expected: expected.into(), found: found.into() });
    }
    for (field, name) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        let path = format!("/metadata/{field}");
        let expected = before.text(&path);
        let found = converted.text(&path);
        if expected != found {
            return Err(ResponseError::ChangedMetadata { field: name, expected: expected.into(), found: found.into() });
        }
    }
    let mut metadata = before["metadata"].clone();
    let Some(found) = converted["metadata"].as_object() else {
        return Err(ResponseError::NoMetadata);
    };
    if let Some(fields) = metadata.as_object_mut() {
        for name in ["labels", "annotations"] {
            match found.get(name).filter(|value| value.as_object().is_some_and(|fields| !fields.is_empty())) {
                Some(value) => fields.insert(name.to_owned(), value.clone()),
                None => fields.remove(name),
            };
        }
    }
    converted["metadata"] = metadata;
    Ok(converted)
}

impl Converter for Conversion {
    fn to_storage_version(&self, value: Bytes) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            if self.shown == self.stored {
                return Ok(value);
            }
            let mut converted = self.values(vec![parsed(&value)?], &self.stored).await?;
            converted.pop().ok_or_else(|| Status::internal("a converted object is missing"))
        })
    }

    fn to_served_version(&self, values: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Bytes>, Status>> {
        Box::pin(async move {
            let mut objects = values.iter().map(|value| parsed(value)).collect::<Result<Vec<Object>, Status>>()?;
            objects.iter_mut().for_each(|object| self.schemas.read(object));
            self.values(objects, &self.shown).await
        })
    }

    fn is_outdated(&self, value: &[u8]) -> bool {
        value::api_version(value) != *self.stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        catalog::custom::Definition,
        testing::{FakeView, MockServer},
    };

    #[tokio::test]
    async fn the_webhook_converts_only_objects_in_other_versions() {
        let server = MockServer::start(|path, review| {
            let wanted = &review["request"]["desiredAPIVersion"];
            let converted = review["request"].items("/objects").iter().map(|object| {
                let mut object = object.clone();
                object["apiVersion"] = wanted.clone();
                object["metadata"]["finalizers"] = json!(["x"]);
                object["metadata"]["labels"] = json!({"to": wanted});
                if path == "/wrong" {
                    object["metadata"]["name"] = "b".into();
                }
                object
            });
            let response = json!({"uid": review["request"]["uid"], "result": {"status": "Success"},
                "convertedObjects": converted.collect::<Vec<Value>>()});
            json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "response": response})
        })
        .await;
        let view: Arc<dyn View> = FakeView::new();
        let conversion_at = |path: &str| {
            let client = json!({"url": format!("{}{path}", server.url())});
            let webhook = json!({"conversionReviewVersions": ["v2", "v1"], "clientConfig": client});
            let definition = json!({"spec": {"group": "example.com", "names": {"kind": "Widget"},
                "versions": [{"name": "v1"}, {"name": "v2"}], "conversion": {"strategy": "Webhook", "webhook": webhook}}});
            Conversion::new(&definition, "v2", "v1", &Arc::new(Schemas::new(&Definition::new(&definition))), &view)
                .unwrap()
        };
        let object =
            |version: &str| value::encode(&json!({"kind": "Widget", "apiVersion": version, "metadata": {"name": "a"}}));
        let old = object("example.com/v1");
        let new = object("example.com/v2");
        let conversion = conversion_at("");
        let shown = conversion.to_served_version(vec![new.clone(), old.clone()]).await.unwrap();
        let read = |value: &Bytes| serde_json::from_slice::<Value>(value).unwrap();
        assert_eq!(shown[0], new);
        let wanted = json!({"kind": "Widget", "apiVersion": "example.com/v2",
            "metadata": {"name": "a", "labels": {"to": "example.com/v2"}}});
        assert_eq!(read(&shown[1]), wanted);
        assert_eq!(read(&conversion.to_storage_version(new.clone()).await.unwrap())["apiVersion"], "example.com/v1");
        assert_eq!(conversion.to_served_version(vec![new]).await.unwrap().len(), 1);
        assert_eq!(server.requests.lock().len(), 2, "objects already in the version are not sent");
        assert_eq!(
            conversion_at("/wrong").to_served_version(vec![old]).await.unwrap_err().message,
            "conversion webhook for example.com/v1, Kind=Widget returned invalid converted object at index 0: must have \
             the same name: a != b"
        );
    }
}
