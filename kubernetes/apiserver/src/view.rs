//! What authentication, authorization and admission see of the cluster, and may write to it.

use std::sync::Arc;

use futures::{future::BoxFuture, stream::BoxStream};
use schema::Object;

use crate::{Egress, Route, Status};

/// One step of what [`View::watch`] tells.
#[derive(Debug, Clone)]
pub enum Change {
    /// Forget everything: what exists follows anew. Comes first, and again after a gap in the history.
    Reset,
    /// Created or changed.
    Applied(Arc<Object>),
    /// As it last was.
    Deleted(Arc<Object>),
    /// All that existed at the start has been told.
    Synced,
}

/// A version of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    pub group: String,
    pub version: String,
    /// The plural.
    pub resource: String,
}

/// The store, as the parts that guard it see it: no authentication, authorization or admission stands before it.
/// Objects come in the version that their group prefers.
pub trait View: Send + Sync + 'static {
    /// The newest state; a 404 [`Status`] if there is none. `namespace` is empty for cluster-scoped resources.
    fn get<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>>;

    /// The newest state of all, or of one namespace.
    fn list<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Object>>, Status>>;

    /// Everything of a resource that is there, then its changes, for as long as the stream is read.
    fn watch(&self, group: &str, resource: &str) -> BoxStream<'static, Change>;

    /// The same for who reads only the fields at these pointers: objects may lack all others.
    fn watch_fields(&self, group: &str, resource: &str, _pointers: &[&str]) -> BoxStream<'static, Change> {
        self.watch(group, resource)
    }

    /// Creates an object as a client's request would: defaults, uid, checks.
    fn create<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>>;

    /// Replaces an object, or only its `subresource` (`status`); a conflict if its resourceVersion is no longer the newest.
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

    /// The ways out of this server.
    fn egress(&self) -> Egress {
        Egress::default()
    }

    /// Where else the objects of a version of a resource are served.
    fn equivalents(&self, _group: &str, _version: &str, _resource: &str) -> Vec<Served> {
        Vec::new()
    }

    /// An object in another version of its kind.
    fn convert<'a>(&'a self, mut object: Object, api_version: &'a str) -> BoxFuture<'a, Result<Object, Status>> {
        schema::convert(&mut object, api_version);
        Box::pin(std::future::ready(Ok(object)))
    }
}
