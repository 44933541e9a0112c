//! The label and field selectors of a list or watch (upstream's `SelectionPredicate`).

use std::sync::Arc;

use schema::{FieldSelector, LabelSelector, Object};

use super::{
    Registry,
    watch::{Event, Kind, Topic, is_indexed_by_node},
};
use crate::{
    api::Status,
    catalog::{Resource, custom::Schemas},
    storage::{At, Cursor, Projection, Stored},
};

/// Labels and fields that objects must have. The default selects everything.
#[derive(Debug, Clone, Default)]
pub struct SelectionPredicate {
    labels: LabelSelector,
    fields: FieldSelector,
    /// The fields that the selectors read.
    projection: Arc<Projection>,
    /// Set if a selected field of a custom resource may be served with a default that is not stored.
    schemas: Option<Arc<Schemas>>,
}

impl SelectionPredicate {
    /// Parses the selectors of a query. `name` is the name in the path, for a watch of one object.
    pub fn read(labels: &str, fields: &str, name: &str, resource: &Resource) -> Result<SelectionPredicate, Status> {
        let bad_request = |error: schema::SelectorError| Status::bad_request(error.to_string());
        let labels = LabelSelector::parse(labels).map_err(bad_request)?;
        let fields = match resource.built_in {
            Some(info) if resource.is("events.k8s.io", "events") => {
                FieldSelector::parse(fields, info).and_then(|fields| of_core_events(&fields))
            }
            Some(info) => FieldSelector::parse(fields, info),
            None => {
                let paths: Vec<&str> = resource.field_selectors.iter().map(AsRef::as_ref).collect();
                FieldSelector::parse_custom(fields, resource.namespaced, &paths)
            }
        };
        let mut fields = fields.map_err(bad_request)?;
        if !name.is_empty() {
            if fields.is_everything() {
                fields = FieldSelector::by_name(name);
            } else if fields.exact("metadata.name") != Some(name) {
                return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
            }
        }
        let of_labels = (!labels.is_everything()).then_some("/metadata/labels");
        let has_custom_field = fields.terms().iter().any(|term| !term.field.starts_with("metadata."));
        // With a conversion webhook, the storage layer applies the defaults.
        let custom = resource.custom.as_ref().filter(|it| !it.is_stored_as_served && it.conversion.is_none());
        let schemas = custom.filter(|_| has_custom_field).map(|custom| custom.schemas.clone());
        let of_schemas = schemas.is_some().then_some("/apiVersion");
        let projection = Arc::new(Projection::of(fields.pointers().chain(of_labels).chain(of_schemas)));
        Ok(SelectionPredicate { labels, fields, projection, schemas })
    }

    /// The schemas that complete a stored object before its fields are matched. They need its `apiVersion`.
    pub(super) fn schemas(&self) -> Option<&Arc<Schemas>> {
        self.schemas.as_ref()
    }

    pub fn labels(&self) -> &LabelSelector {
        &self.labels
    }

    pub fn fields(&self) -> &FieldSelector {
        &self.fields
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    pub fn matches(&self, object: &Object) -> bool {
        let completed = self.schemas.as_ref().map(|schemas| {
            let mut object = object.clone();
            schemas.read(&mut object);
            object
        });
        self.labels.matches(object) && self.fields.matches(completed.as_ref().unwrap_or(object))
    }

    /// Whether an item from this selection's cursor matches. One that cannot be read does, so that it does not look
    /// deleted.
    pub(crate) fn matches_stored(&self, stored: &Stored) -> bool {
        self.is_everything() || self.projection.read(&stored.value).is_none_or(|part| self.matches(&part))
    }

    /// The filter of a watch of the selected objects under `prefix`.
    pub(crate) fn into_filter(self, resource: &Resource, prefix: String) -> WatchFilter {
        let is_one_term = self.labels.is_everything() && self.fields.terms().len() == 1;
        match self.only_name(resource, &prefix).filter(|_| is_one_term) {
            Some(name) => WatchFilter::Key([prefix.as_str(), name].concat().into()),
            None => WatchFilter::Below(prefix.into(), Box::new(self)),
        }
    }

    /// The narrowest topic that has all changes of the selected objects under `prefix`.
    pub fn topic(&self, resource: &Resource, prefix: &str) -> Topic {
        let namespace = prefix[resource.prefix("").len()..].trim_end_matches('/');
        match (self.exact("metadata.name"), self.exact("spec.nodeName")) {
            (None, Some(node)) if is_indexed_by_node(resource) => Topic::node(node),
            (name, _) => Topic::objects(namespace, name.unwrap_or("")),
        }
    }

    /// A cursor over the candidates: one key if the selector fixes the name, otherwise all of `prefix`.
    pub fn cursor(&self, registry: &Registry, resource: &Resource, prefix: &str, at: At) -> Cursor {
        match self.only_name(resource, prefix) {
            Some(name) => Cursor::single(registry.storage_for(resource), format!("{prefix}{name}"), at),
            None => Cursor::below(registry.storage_for(resource), prefix.to_owned(), at),
        }
    }

    /// The name, if the selector leaves only one key under `prefix`.
    pub(crate) fn only_name(&self, resource: &Resource, prefix: &str) -> Option<&str> {
        let is_single_scope = !resource.namespaced || prefix != resource.prefix("");
        self.exact("metadata.name").filter(|name| is_single_scope && !name.contains('/'))
    }

    /// Whether this is a kubelet's selection, and the object neither comes to nor leaves its node. The hub has already
    /// read the nodes, so this saves parsing both values again.
    fn stays_on_node(&self, event: &Event) -> bool {
        let is_one_term = self.labels.is_everything() && self.fields.terms().len() == 1 && self.schemas.is_none();
        let node = self.exact("spec.nodeName").filter(|node| is_one_term && !node.is_empty());
        node.is_some_and(|node| event.nodes().into_iter().flatten().all(|found| found == node))
    }

    /// The value that the field selector requires for `field`, if any.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.fields.exact(field)
    }
}

/// What a watch keeps of its selection. Most watches are those of kubelets for one object, which need only its key.
#[derive(Clone)]
pub enum WatchFilter {
    Key(Box<str>),
    Below(Box<str>, Box<SelectionPredicate>),
}

impl WatchFilter {
    /// The type of the event that the watcher gets for a change, if any.
    pub fn event_kind(&self, event: &Event) -> Option<Kind> {
        match self {
            WatchFilter::Key(key) => event.kind_unfiltered().filter(|_| event.key == key.as_bytes()),
            WatchFilter::Below(prefix, _) if !event.key.starts_with(prefix.as_bytes()) => None,
            WatchFilter::Below(_, selection) if selection.is_everything() || selection.stays_on_node(event) => {
                event.kind_unfiltered()
            }
            WatchFilter::Below(_, selection) => {
                event.kind_for_filter(&selection.projection, |object| selection.matches(object))
            }
        }
    }
}

/// Selectors are matched against stored objects, and all events are stored with the core group's field names.
fn of_core_events(fields: &FieldSelector) -> Result<FieldSelector, schema::SelectorError> {
    let terms = fields.terms().iter().map(|term| {
        let field = term.field.replace("regarding.", "involvedObject.").replace("Controller", "Component");
        let value = term.value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        format!("{field}{}{value}", if term.is_equal { "=" } else { "!=" })
    });
    let core = schema::resource("", "v1", "events").expect("events are built in");
    FieldSelector::parse(&terms.collect::<Vec<String>>().join(","), core)
}

#[cfg(test)]
mod tests {
    use client::mvccpb::{self, KeyValue, event::EventType};

    use super::*;
    use crate::{catalog::Catalog, config::Config};

    #[test]
    fn the_shortcut_for_a_node_agrees_with_the_selector() {
        let catalog = Catalog::new(&Config::default());
        let pods = catalog.preferred("", "pods").unwrap();
        let values = [r#"{"spec":{"nodeName":"a"}}"#, r#"{"spec":{"nodeName":"b"}}"#, "{}", r#"{"spec":"#, "noise", ""];
        let kv =
            |value: &'static str| (!value.is_empty()).then(|| KeyValue { value: value.into(), ..KeyValue::default() });
        let fields = ["spec.nodeName=a", "spec.nodeName=", "spec.nodeName!=a", "spec.nodeName=a,status.phase=Failed"];
        for (labels, fields) in fields.into_iter().flat_map(|fields| [("", fields), ("app=web", fields)]) {
            let selection = SelectionPredicate::read(labels, fields, "", pods).unwrap();
            let filter = selection.clone().into_filter(pods, String::new());
            for (new, old) in values.into_iter().flat_map(|new| values.map(|old| (new, old))) {
                let kind = if new.is_empty() { EventType::Delete } else { EventType::Put };
                let event = Event::from(mvccpb::Event { r#type: kind.into(), kv: kv(new), prev_kv: kv(old) });
                let expected = event.kind_for_filter(&selection.projection, |pod| selection.matches(pod));
                assert_eq!(filter.event_kind(&event), expected, "{labels} {fields}: {old} to {new}");
            }
        }
    }
}
