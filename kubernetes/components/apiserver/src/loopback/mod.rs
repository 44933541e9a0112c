//! The loopback client interface that authentication, authorization and admission use to read and write objects.

pub mod informer;

use std::sync::Arc;

use futures::{future::BoxFuture, stream::BoxStream};
use schema::{Object, ObjectExt, TypeRef};

use crate::{api::Status, config::Route, transport::Egress};

/// An event from [`View::watch`].
#[derive(Debug, Clone)]
pub enum Change {
    /// A relist begins: discard the cached objects. It is the first event, and recurs after a gap in the history.
    Reset,
    /// An object was created or updated.
    Applied(Arc<Object>),
    /// An object was deleted. This is its last state. An object that cannot be decoded is reported in the same way, with
    /// only its name, so that no older state of it stays in force.
    Deleted(Arc<Object>),
    /// The list that began with `Reset` is complete.
    Synced,
}

/// The field of a [`Change::Deleted`] that says why an object that still exists cannot be decoded.
const UNREADABLE: &str = "unreadable";

impl Change {
    pub(crate) fn unreadable(mut named: Object, status: &Status) -> Change {
        named[UNREADABLE] = status.message.as_str().into();
        Change::Deleted(Arc::new(named))
    }
}

/// A version of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    pub group: String,
    pub version: String,
    /// The plural.
    pub resource: String,
}

/// A loopback client. Its requests skip authentication, authorization and admission. Objects are in their group's
/// preferred version.
pub trait View: Send + Sync + 'static {
    /// Gets the latest state, or fails with a 404 [`Status`]. `namespace` is empty for cluster-scoped resources.
    fn get<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>>;

    /// Like [`get`](Self::get) in the core group, but the object may contain only the fields at these JSON pointers.
    fn get_fields<'a>(
        &'a self,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
        _pointers: &'a [&'a str],
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        self.get("", resource, namespace, name)
    }

    /// Lists the latest state of one namespace, or of all if `namespace` is empty.
    fn list<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Object>>, Status>>;

    /// Like [`list`](Self::list), but hands the objects to `visit` one by one. A tenant can fill a namespace with more
    /// than fits into memory at once.
    fn scan<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        visit: &'a mut (dyn FnMut(Arc<Object>) + Send),
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            for object in self.list(group, resource, namespace).await? {
                visit(object);
            }
            Ok(())
        })
    }

    /// Lists and then watches a resource until the stream is dropped.
    fn watch(&self, group: &str, resource: &str) -> BoxStream<'static, Change>;

    /// Like [`watch`](Self::watch), but objects may contain only the fields at these JSON pointers.
    fn watch_fields(&self, group: &str, resource: &str, _pointers: &[&str]) -> BoxStream<'static, Change> {
        self.watch(group, resource)
    }

    /// Creates an object with the usual defaulting, UID and validation.
    fn create<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>>;

    /// Updates an object or its `subresource`. A stale `resourceVersion` is a conflict.
    fn update<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        subresource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>>;

    /// How webhooks behind a service are reached.
    fn route(&self) -> Route {
        Route::ClusterIp
    }

    /// Whether each call of a webhook behind a service picks an endpoint. Otherwise only each new connection does.
    fn balances_webhooks(&self) -> bool {
        false
    }

    /// The egress selector for outbound connections.
    fn egress(&self) -> Egress {
        Egress::default()
    }

    /// The other group versions that serve the same stored objects, for `matchPolicy: Equivalent`.
    fn equivalents(&self, _group: &str, _version: &str, _resource: &str) -> Vec<Served> {
        Vec::new()
    }

    /// The plural of a served custom kind, and whether it is namespaced. By default all definitions are listed.
    fn custom_resource<'a>(
        &'a self,
        group: &'a str,
        kind: &'a str,
    ) -> BoxFuture<'a, Result<Option<(String, bool)>, Status>> {
        Box::pin(async move {
            let definition = definition_of(self, group, kind).await?;
            Ok(definition
                .map(|found| (found.text("/spec/names/plural").to_owned(), found.text("/spec/scope") == "Namespaced")))
        })
    }

    /// The schema of a served version of a custom kind. By default all definitions are listed.
    fn custom_type<'a>(
        &'a self,
        api_version: &'a str,
        kind: &'a str,
    ) -> BoxFuture<'a, Result<Option<TypeRef>, Status>> {
        Box::pin(async move {
            let (group, version) = api_version.split_once('/').unwrap_or_default();
            Ok(definition_of(self, group, kind).await?.and_then(|definition| {
                let of = definition.items("/spec/versions").iter().find(|known| known["name"] == version)?;
                Some(schema::custom::type_of(of, group, kind, definition.flag("/spec/preserveUnknownFields")))
            }))
        })
    }

    /// Converts an object to another version of its kind.
    fn convert<'a>(&'a self, mut object: Object, api_version: &'a str) -> BoxFuture<'a, Result<Object, Status>> {
        schema::convert(&mut object, api_version);
        Box::pin(std::future::ready(Ok(object)))
    }
}

async fn definition_of<V: View + ?Sized>(view: &V, group: &str, kind: &str) -> Result<Option<Arc<Object>>, Status> {
    let definitions = view.list("apiextensions.k8s.io", "customresourcedefinitions", "").await?;
    Ok(definitions
        .into_iter()
        .find(|found| found.text("/spec/group") == group && found.text("/spec/names/kind") == kind))
}
