//! The index keys of watchers: namespace, name and node.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::LazyLock,
};

use schema::ObjectExt;

use super::Event;
use crate::{catalog::Resource, storage::Projection};

/// A subset of a resource's events. It is a hash, so a reader may get other events too and must still apply its
/// selectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(u64);

impl Topic {
    pub const ALL: Topic = Topic(0);
    /// All events, and an empty batch whenever only the revision advances.
    pub const PROGRESS: Topic = Topic(1);
    /// All events, without the [pacer](super::pacer)'s delay. Authorization and admission depend on the server's own
    /// informers, so no client may get an event long before them.
    pub(crate) const UNPACED: Topic = Topic(2);

    /// The objects with this namespace and name. An empty one stands for any.
    pub fn objects(namespace: &str, name: &str) -> Topic {
        if namespace.is_empty() && name.is_empty() { Topic::ALL } else { Topic::hashed((namespace, name)) }
    }

    /// The objects that have or had this `spec.nodeName`. The resource must be [indexed by node](is_indexed_by_node).
    pub fn node(name: &str) -> Topic {
        Topic::hashed(name)
    }

    fn hashed(value: impl Hash) -> Topic {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Topic(hasher.finish())
    }

    /// The topics of an event, padded with [`ALL`](Self::ALL). `prefix` is the key prefix of its resource.
    pub(super) fn of(event: &Event, prefix: &str, has_nodes: bool) -> [Topic; 5] {
        let path = String::from_utf8_lossy(event.key.get(prefix.len()..).unwrap_or_default());
        let (namespace, name) = path.split_once('/').unwrap_or(("", &path));
        let [new, old] = if has_nodes { event.nodes() } else { [None, None] };
        let node = |name: Option<&str>| name.map_or(Topic::ALL, Topic::node);
        [Topic::objects(namespace, ""), Topic::objects("", name), Topic::objects(namespace, name), node(new), node(old)]
    }
}

/// Whether this is one of the resources that kubelets watch by `spec.nodeName`.
pub fn is_indexed_by_node(resource: &Resource) -> bool {
    resource.is("", "pods")
        || resource.is("resource.k8s.io", "resourceslices")
        || resource.is("certificates.k8s.io", "podcertificaterequests")
}

/// The node of a value that cannot be read. It is in the list of every node, so that it does not look deleted.
pub const UNKNOWN_NODE: &str = "\0";

/// The `spec.nodeName` of a stored value; empty if it has none.
pub fn node_of(value: &[u8]) -> Box<str> {
    const NODE: &str = "/spec/nodeName";
    static PROJECTION: LazyLock<Projection> = LazyLock::new(|| Projection::of([NODE]));
    // A search is much faster than parsing, and decides for all pods that are not scheduled yet.
    if value.starts_with(b"{\"") && str::from_utf8(value).is_ok_and(|text| !text.contains("nodeName")) {
        return Box::default();
    }
    let Some(part) = PROJECTION.read(value) else { return UNKNOWN_NODE.into() };
    // A Binding may name any node, and must not put its pod into the list of every node.
    if part.text(NODE) == UNKNOWN_NODE { Box::default() } else { part.text(NODE).into() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_value_that_cannot_be_read_is_on_the_unknown_node() {
        let bound_to = |node: &str| node_of(json!({"spec": {"nodeName": node}}).to_string().as_bytes());
        assert_eq!([&*bound_to("?"), &*bound_to(UNKNOWN_NODE), &*node_of(b"noise")], ["?", "", UNKNOWN_NODE]);
    }
}
