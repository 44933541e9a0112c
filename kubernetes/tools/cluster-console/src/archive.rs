//! The versions of an object that only backups still have.

use futures::future::BoxFuture;
use schema::Object;

pub struct Version {
    pub revision: i64,
    /// When it was written, in RFC 3339.
    pub time: Option<String>,
    pub object: Object,
}

/// A source of versions that the store has compacted.
pub trait Archive: Send + Sync {
    /// At most `limit` versions of the object, the newest first. `resource` is `PLURAL` or `PLURAL.GROUP`.
    fn versions<'a>(
        &'a self,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Version>, String>>;
}
