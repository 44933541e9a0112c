//! Encodes objects, lists and watch events in the negotiated representation.

use std::{
    cell::LazyCell,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{BufMut, Bytes, BytesMut};
use schema::{
    Object, ObjectExt, TypeRef, codec,
    table::{Include, Table},
    time,
};
use serde_json::{Value, json};

use super::{
    document::document,
    negotiate::{Form, Media, Negotiated},
    pod_networks,
    query::Query,
};
use crate::{
    api::{Status, type_of},
    bootstrap::flow_control,
    catalog::Resource,
    registry::{
        Item,
        list::{Content, Detail, ListMeta, Listed},
        summary::Summarizer,
        unreadable::at_key,
        watch::{Event, Kind},
    },
    storage::{
        Stored,
        value::{self, Form as Copied},
    },
};

/// Encodes the objects of one resource in one representation.
#[derive(Debug, Clone)]
pub struct Encoder {
    resource: Arc<Resource>,
    pub accepted: Negotiated,
    /// The `includeObject` policy for table rows.
    include: Include,
    scale_table: Option<&'static Table>,
    /// Whether pods are cut down to their network fields.
    is_reduced: bool,
    /// Whether the watch has already sent the column definitions.
    sent_columns: Arc<AtomicBool>,
    /// Identifies this representation in the cache of encoded watch events.
    cache_key: u64,
}

impl Encoder {
    pub fn new(resource: Arc<Resource>, accepted: Negotiated, query: &Query) -> Result<Encoder, Status> {
        let include = match query.text("includeObject") {
            "" | "Metadata" => Include::Metadata,
            "None" => Include::None,
            "Object" => Include::Object,
            _ if accepted.form != Form::Table => Include::Metadata,
            other => {
                return Err(Status::bad_request(format!(
                    "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: \
                     must be 'Metadata', 'Object', 'None', or empty"
                )));
            }
        };
        let mut hasher = DefaultHasher::new();
        (&accepted, include as u8, &resource.group, &resource.version).hash(&mut hasher);
        Ok(Encoder {
            resource,
            accepted,
            include,
            scale_table: None,
            is_reduced: false,
            sent_columns: Arc::default(),
            cache_key: hasher.finish(),
        })
    }

    /// Returns an encoder for the `scale` subresource.
    pub(crate) fn of_scales(self, scale: &TypeRef) -> Encoder {
        Encoder { scale_table: Some(Table::of(scale)), ..self }
    }

    /// Returns an encoder for `podnetworks`. Its events are cached separately from those of whole pods.
    pub(crate) fn of_pod_networks(self) -> Encoder {
        Encoder { is_reduced: true, cache_key: !self.cache_key, ..self }
    }

    /// Decodes a stored value, or only its network fields for `podnetworks`.
    fn decode(&self, value: &[u8], revision: i64) -> Result<Object, Status> {
        if !self.is_reduced {
            return self.resource.decode_or_cut(value, revision);
        }
        let mut pod = pod_networks::read(value).ok_or_else(|| Status::internal("a stored Pod cannot be read"))?;
        pod["metadata"]["resourceVersion"] = revision.to_string().into();
        Ok(pod)
    }

    fn table(&self) -> &Table {
        self.scale_table.unwrap_or_else(|| self.resource.table())
    }

    /// What a list in this representation needs of each object.
    pub fn detail(&self) -> Detail {
        let is_summary = match self.accepted.form {
            Form::Whole => false,
            Form::Metadata => true,
            Form::Table => {
                self.include != Include::Object && self.accepted.media != Media::Protobuf && !self.is_sorted()
            }
        };
        if is_summary && !self.is_reduced { Detail::Summary } else { Detail::Whole }
    }

    fn is_sorted(&self) -> bool {
        self.accepted.form == Form::Table && self.resource.is(flow_control::GROUP, "flowschemas")
    }

    /// Builds a table row. Its `PartialObjectMetadata` has the version of the table.
    fn row(&self, object: &Object, now: time::Time) -> Value {
        let mut row = self.table().row(object, now, self.include);
        if self.include == Include::Metadata {
            row["object"]["apiVersion"] = format!("meta.k8s.io/{}", self.accepted.form_version).into();
        }
        row
    }

    /// Builds a `Table` from `objects`.
    pub fn rows(&self, objects: &[Object], metadata: Value, with_columns: bool) -> Object {
        let table = self.table();
        let now = time::now();
        let rows: Vec<Value> = objects.iter().map(|object| self.row(object, now)).collect();
        let columns = if with_columns { table.definitions() } else { Value::Null };
        let version = format!("meta.k8s.io/{}", self.accepted.form_version);
        json!({"kind": "Table", "apiVersion": version, "metadata": metadata, "columnDefinitions": columns, "rows": rows})
    }

    /// Whether a stored value can be copied to the response without decoding.
    fn can_copy(&self, value: &[u8]) -> bool {
        let is_stored_as_served = self
            .resource
            .custom
            .as_ref()
            .is_none_or(|custom| custom.is_stored_as_served && !schema::custom::may_have_whole_floats(value));
        !self.is_reduced
            && is_stored_as_served
            && self.accepted == Negotiated::json()
            && value.starts_with(&self.resource.head)
    }

    /// The number of bytes that encoding a stored value has to parse.
    pub fn cost(&self, value: &[u8]) -> usize {
        if self.can_copy(value) { 0 } else { value.len() }
    }

    /// Whether a stored value can be transcoded to protobuf without decoding.
    fn can_transcode(&self, value: &[u8]) -> bool {
        let Negotiated { media, form, .. } = self.accepted;
        !self.is_reduced && (media, form) == (Media::Protobuf, Form::Whole) && value.starts_with(&self.resource.head)
    }

    fn transcoded(&self, value: &[u8], revision: i64) -> Option<Vec<u8>> {
        let mut json = Vec::new();
        let is_copied =
            revision > 0 && self.can_transcode(value) && value::copy_out(&mut json, value, revision, Copied::Item);
        is_copied.then(|| codec::transcode(&json, &self.resource.schema))?
    }

    /// Encodes the response body for a stored object.
    pub fn item(&self, item: &Item) -> Result<Bytes, Status> {
        if self.can_copy(&item.value) && item.revision > 0 {
            let mut out = Vec::with_capacity(item.value.len() + 48);
            value::copy_out(&mut out, &item.value, item.revision, Copied::Whole);
            out.push(b'\n');
            return Ok(out.into());
        }
        if let Some(body) = self.transcoded(&item.value, item.revision) {
            return Ok(body.into());
        }
        let mut object = self.decode(&item.value, item.revision)?;
        if item.revision == 0
            && let Some(metadata) = object["metadata"].as_object_mut()
        {
            metadata.remove("resourceVersion");
        }
        self.object(object)
    }

    /// Encodes the response body for a decoded object, which may be of another kind.
    pub fn object(&self, object: Object) -> Result<Bytes, Status> {
        let object = match self.accepted.form {
            Form::Whole => object,
            Form::Metadata => self.metadata(object),
            Form::Table => {
                let metadata = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                self.rows(&[object], metadata, true)
            }
        };
        document(&self.accepted, &object)
    }

    fn metadata(&self, mut object: Object) -> Object {
        let version = format!("meta.k8s.io/{}", self.accepted.form_version);
        let mut shown = json!({"kind": "PartialObjectMetadata", "apiVersion": version});
        shown["metadata"] = object["metadata"].take();
        shown
    }

    /// Returns an empty list and the name of its items field.
    pub(crate) fn empty_list(&self, meta: &ListMeta) -> (Object, &'static str) {
        let (kind, version) = match self.accepted.form {
            Form::Table => return (self.rows(&[], meta.to_object(), true), "rows"),
            Form::Metadata => ("PartialObjectMetadataList", format!("meta.k8s.io/{}", self.accepted.form_version)),
            Form::Whole => (self.resource.list_kind.as_ref(), self.resource.api_version()),
        };
        let mut metadata = meta.to_object();
        // Lists of custom resources include `continue` even when it is empty.
        metadata["continue"] = meta.continue_token.as_str().into();
        (json!({"kind": kind, "apiVersion": version, "metadata": metadata, "items": []}), "items")
    }

    /// Encodes list items of type `of`: as protobuf, or as JSON with a comma before each item.
    pub fn items(&self, items: Vec<Listed>, of: Option<&TypeRef>) -> Result<Bytes, Status> {
        if self.detail() == Detail::Whole {
            return self.whole_items(items.into_iter().map(Listed::into_stored).collect::<Result<_, _>>()?, of);
        }
        let summarizer = LazyCell::new(|| Summarizer::new(&self.resource));
        let mut out = Vec::with_capacity(items.iter().map(|item| item.bytes().min(8 << 10) + 256).sum());
        let now = time::now();
        for item in items {
            let row = |metadata: &[u8], fields: &[u8], out: &mut Vec<u8>| {
                let object = self.decode(fields, item.revision).ok()?;
                self.write_row(&self.table().row(&object, now, Include::None), metadata, item.revision, out);
                Some(())
            };
            let written = match (&item.content, self.accepted.form) {
                (Content::Summary(summary), Form::Table) => row(&summary.metadata, &summary.fields, &mut out),
                (Content::Summary(summary), _) => self.write_metadata(&summary.metadata, item.revision, of, &mut out),
                (Content::Whole { value, .. }, Form::Table) => {
                    summarizer.summarize(value, usize::MAX).and_then(|it| row(&it.metadata, &it.fields, &mut out))
                }
                (Content::Whole { value, .. }, _) => {
                    summarizer.metadata(value).and_then(|it| self.write_metadata(it, item.revision, of, &mut out))
                }
            };
            if written.is_none() {
                let key = item.key.clone();
                let stored = item.into_stored().map_err(|status| at_key(status, &key))?;
                out.extend_from_slice(&self.whole_items(vec![stored], of)?);
            }
        }
        out.shrink_to_fit();
        Ok(out.into())
    }

    /// Appends the cells and conditions of `row`, with the object's metadata if the client wants it.
    fn write_row(&self, row: &Value, metadata: &[u8], revision: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(b",{\"cells\":");
        codec::write_value(&row["cells"], out);
        if let Some(conditions) = row.get("conditions") {
            out.extend_from_slice(b",\"conditions\":");
            codec::write_value(conditions, out);
        }
        out.extend_from_slice(b",\"object\":");
        match self.include {
            Include::None => out.extend_from_slice(b"null"),
            _ => write_partial_object(Some(self.accepted.form_version), metadata, revision, out),
        }
        out.push(b'}');
    }

    /// Appends a `PartialObjectMetadata` item. `None` if nothing was appended, because the metadata cannot be read.
    fn write_metadata(&self, metadata: &[u8], revision: i64, of: Option<&TypeRef>, out: &mut Vec<u8>) -> Option<()> {
        if self.accepted.media != Media::Protobuf {
            out.push(b',');
            write_partial_object(Some(self.accepted.form_version), metadata, revision, out);
            return Some(());
        }
        let mut json = Vec::with_capacity(metadata.len() + 64);
        write_partial_object(None, metadata, revision, &mut json);
        if !codec::transcode_item(&json, of?, out) {
            out.extend(codec::encode_protobuf_item(&codec::parse_json(&json)?, of?));
        }
        Some(())
    }

    fn whole_items(&self, mut items: Vec<Stored>, of: Option<&TypeRef>) -> Result<Bytes, Status> {
        let decode =
            |item: &Stored| self.decode(&item.value, item.revision).map_err(|status| at_key(status, &item.key));
        if self.is_sorted() {
            items.sort_by_cached_key(|item| decode(item).ok()?.int("/spec/matchingPrecedence"));
        }
        let copied = if self.resource.custom.is_some() { Copied::Whole } else { Copied::Item };
        let mut out = Vec::with_capacity(items.iter().map(|item| item.value.len() + 32).sum());
        let is_protobuf = self.accepted.media == Media::Protobuf;
        let now = time::now();
        for item in &items {
            if !is_protobuf {
                out.push(b',');
            }
            if self.can_copy(&item.value) {
                value::copy_out(&mut out, &item.value, item.revision, copied);
                continue;
            }
            if self.can_transcode(&item.value) && self.resource.transcode_item(item, &mut out) {
                continue;
            }
            let mut object = decode(item)?;
            match (self.accepted.form, object.as_object_mut()) {
                (Form::Whole, Some(fields)) if copied == Copied::Item => {
                    fields.retain(|name, _| name != "kind" && name != "apiVersion");
                }
                (Form::Whole, _) => {}
                (Form::Metadata, _) => object = self.metadata(object),
                (Form::Table, _) => object = self.row(&object, now),
            }
            match of {
                Some(of) if is_protobuf => out.extend(codec::encode_protobuf_item(&object, of)),
                Some(of) => codec::write_json(&object, of, &mut out),
                None => codec::write_value(&object, &mut out),
            }
        }
        out.shrink_to_fit();
        Ok(out.into())
    }

    /// Returns the frame of a watch event. It is encoded once for all watchers with this representation.
    pub fn event(&self, event: &Event, kind: Kind) -> Option<Bytes> {
        if self.accepted.form == Form::Table && !self.sent_columns.load(Ordering::Relaxed) {
            return self.frame(kind, event.value(kind)?, event.revision);
        }
        let frame = event.encoded(self.cache_key, kind, || {
            // Most changes of a pod leave its network fields alone. An empty frame records that for the other watchers.
            let shown = |value: &Option<Bytes>| pod_networks::read(value.as_ref()?);
            if self.is_reduced && kind == Kind::Modified && shown(&event.old) == shown(&event.new) {
                return Some(Bytes::new());
            }
            self.frame(kind, event.value(kind)?, event.revision)
        });
        frame.filter(|frame| !frame.is_empty())
    }

    /// Encodes a watch frame for a stored value.
    pub fn frame(&self, kind: Kind, value: &[u8], revision: i64) -> Option<Bytes> {
        if self.can_copy(value) {
            let mut out = Vec::with_capacity(value.len() + 96);
            out.extend_from_slice(format!("{{\"type\":\"{}\",\"object\":", kind.as_str()).as_bytes());
            value::copy_out(&mut out, value, revision, Copied::Whole);
            out.extend_from_slice(b"}\n");
            return Some(out.into());
        }
        if let Some(body) = self.transcoded(value, revision) {
            return Some(protobuf_frame(kind.as_str(), &body));
        }
        // The garbage collector watches the metadata of every resource. Only a conversion can depend on other fields.
        let needs_only_metadata = self.accepted.form == Form::Metadata && value.starts_with(&self.resource.head);
        let short = needs_only_metadata.then(|| value::metadata_only(value)).flatten();
        match self.decode(short.as_deref().unwrap_or(value), revision) {
            Ok(object) => self.object_frame(kind.as_str(), object),
            // The client must not keep an older state. It lists again, and that error names the key.
            Err(status) => Some(self.status("ERROR", &status.to_object())),
        }
    }

    /// Encodes a watch frame for a decoded object, such as a bookmark.
    pub(crate) fn object_frame(&self, kind: &str, object: Object) -> Option<Bytes> {
        let object = match self.accepted.form {
            Form::Metadata => self.metadata(object),
            Form::Table => {
                let metadata = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                self.rows(&[object], metadata, !self.sent_columns.swap(true, Ordering::Relaxed))
            }
            Form::Whole => object,
        };
        Some(self.status(kind, &object))
    }

    /// Encodes a watch frame without converting the object, as needed for an error `Status`.
    pub fn status(&self, kind: &str, object: &Object) -> Bytes {
        let of = type_of(object);
        if self.accepted.media == Media::Protobuf
            && let Some(of) = &of
        {
            return protobuf_frame(kind, &codec::encode_protobuf(object, of));
        }
        let mut out = format!("{{\"type\":\"{kind}\",\"object\":").into_bytes();
        match &of {
            Some(of) => codec::write_json(object, of, &mut out),
            None => out.extend_from_slice(object.to_string().as_bytes()),
        }
        out.extend_from_slice(b"}\n");
        out.into()
    }

    /// Encodes a `BOOKMARK` event.
    pub fn bookmark(&self, revision: i64, ends_initial: bool) -> Option<Bytes> {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if ends_initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let kind = &self.resource.kind;
        let version = self.resource.api_version();
        self.object_frame("BOOKMARK", json!({"kind": kind, "apiVersion": version, "metadata": metadata}))
    }
}

/// Appends the JSON of a `PartialObjectMetadata`, with its type if it has a `version`. `metadata` is a JSON object
/// without `resourceVersion`.
fn write_partial_object(version: Option<&str>, metadata: &[u8], revision: i64, out: &mut Vec<u8>) {
    out.push(b'{');
    if let Some(version) = version {
        out.extend_from_slice(
            format!(r#""kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/{version}","#).as_bytes(),
        );
    }
    out.extend_from_slice(format!(r#""metadata":{{"resourceVersion":"{revision}""#).as_bytes());
    let members = metadata[1..].trim_ascii_start();
    if members != b"}" {
        out.push(b',');
    }
    out.extend_from_slice(members);
    out.push(b'}');
}

fn protobuf_frame(kind: &str, body: &[u8]) -> Bytes {
    let message = codec::encode_watch_event(kind, body);
    let mut out = BytesMut::with_capacity(message.len() + 4);
    out.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    out.extend_from_slice(&message);
    out.freeze()
}
