//! Which objects a list or watch is about.

use std::sync::Arc;

use schema::{FieldSelector, LabelSelector, Object};

use crate::{
    Status,
    catalog::Resource,
    node_index::NodeIndex,
    registry::Registry,
    storage::{At, Cursor, Projection, Storage, Stored},
};

/// Labels and fields that objects must have. The default selects everything.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    labels: LabelSelector,
    fields: FieldSelector,
    /// What the two look at.
    looked_at: Projection,
}

impl Selection {
    /// Reads the texts of a query. `name` is that of the path, for a watch of one object.
    pub fn read(labels: &str, fields: &str, name: &str, resource: &Resource) -> Result<Selection, Status> {
        let refused = |error: schema::SelectorError| Status::bad_request(error.to_string());
        let labels = LabelSelector::parse(labels).map_err(refused)?;
        let fields = match resource.built_in {
            Some(info) => FieldSelector::parse(fields, info),
            None => {
                let paths: Vec<&str> = resource.field_selectors.iter().map(AsRef::as_ref).collect();
                FieldSelector::parse_custom(fields, resource.namespaced, &paths)
            }
        };
        let mut fields = fields.map_err(refused)?;
        if !name.is_empty() {
            if fields.is_everything() {
                fields = FieldSelector::by_name(name);
            } else if fields.exact("metadata.name") != Some(name) {
                return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
            }
        }
        let of_labels = (!labels.is_everything()).then_some("/metadata/labels");
        let looked_at = Projection::of(fields.pointers().chain(of_labels));
        Ok(Selection { labels, fields, looked_at })
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    pub fn selects(&self, object: &Object) -> bool {
        self.labels.matches(object) && self.fields.matches(object)
    }

    pub fn selects_stored(&self, stored: &Stored) -> bool {
        self.is_everything() || self.looked_at.read(&stored.value).is_some_and(|part| self.selects(&part))
    }

    /// Where what is selected may stand: below `prefix`, or under one key.
    pub fn cursor(&self, storage: &Storage, resource: &Resource, prefix: &str, at: At) -> Cursor {
        let is_one_place = !resource.namespaced || prefix != resource.prefix("");
        match self.exact("metadata.name").filter(|name| is_one_place && !name.contains('/')) {
            Some(name) => Cursor::single(storage.of(resource), format!("{prefix}{name}"), at),
            None => Cursor::below(storage.of(resource), prefix.to_owned(), at),
        }
    }

    /// A shorter way to the same, where an index knows the keys: for the pods of one node, as they are now.
    pub async fn indexed(
        &self,
        registry: &Arc<Registry>,
        resource: &Arc<Resource>,
        prefix: &str,
        at: At,
    ) -> Result<Option<Cursor>, Status> {
        let Some(node) = self.exact("spec.nodeName").filter(|node| !node.is_empty() && resource.is("", "pods")) else {
            return Ok(None);
        };
        let storage = registry.storage.of(resource);
        let least = match at {
            At::Exactly(_) => return Ok(None),
            At::Newest | At::Any => storage.revision().await?,
        };
        let index = registry.node_index.get_or_init(|| NodeIndex::start(registry, resource));
        let Some((mut keys, revision)) = index.keys(node, least, || registry.request_progress(resource)).await else {
            return Ok(None);
        };
        keys.retain(|key| key.starts_with(prefix.as_bytes()));
        Ok(Some(Cursor::chosen(storage, keys, revision)))
    }

    /// The only name that is selected, and the only namespace.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.fields.exact(field)
    }
}
