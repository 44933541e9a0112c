//! The reads of one explanation. Each is made once, and one that fails is recorded instead of ending the explanation.

use std::{any::Any, collections::HashMap, sync::Arc, time::Duration};

use api_client::{Client, Error, Resource, Selection};
use api_types::{ApiObject, BuiltIn, core::Pod, meta::LabelSelector};
use http::Method;

use crate::question::is_name;

const LOG_LINES: &str = "10";
const LOG_BYTES_MAX: &str = "65536";
/// A log comes from the pod's node, which may be what is broken.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Reader<'a> {
    pub client: &'a Client,
    cache: HashMap<String, Box<dyn Any + Send + Sync>>,
    pub not_checked: Vec<String>,
}

#[derive(Clone)]
pub enum Lookup<K> {
    Found(Arc<K>),
    Missing,
    /// The read was forbidden, or has failed.
    Unknown,
}

impl<'a> Reader<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, cache: HashMap::new(), not_checked: Vec::new() }
    }

    pub async fn get<K: BuiltIn>(&mut self, namespace: &str, name: &str) -> Lookup<K> {
        if !is_name(name) {
            return Lookup::Missing;
        }
        let key = Resource::of::<K>().path(namespace, name);
        if let Some(cached) = self.cached(&key) {
            return cached;
        }
        let lookup = match self.client.api::<K>().get(namespace, name).await {
            Ok(object) => Lookup::Found(Arc::new(object)),
            Err(error) if error.is_not_found() => Lookup::Missing,
            Err(error) => {
                self.failed(&crate::ObjectRef::named::<K>(namespace, name).to_string(), &error);
                Lookup::Unknown
            }
        };
        self.cache.insert(key, Box::new(lookup.clone()));
        lookup
    }

    /// An empty namespace means all. Returns `None` if the list cannot be read.
    pub async fn list<K: BuiltIn>(&mut self, namespace: &str) -> Option<Vec<Arc<K>>> {
        self.select(namespace, "", "").await
    }

    /// Like [`Self::list`], with a label selector and a field selector.
    pub async fn select<K: BuiltIn>(&mut self, namespace: &str, labels: &str, fields: &str) -> Option<Vec<Arc<K>>> {
        let key = format!("{}?{labels}&{fields}", Resource::of::<K>().path(namespace, ""));
        if let Some(cached) = self.cached(&key) {
            return cached;
        }
        let selection = Selection::all().namespace(namespace).labels(labels).fields(fields);
        let listed = self.client.api::<K>().list(&selection).await;
        let what = match namespace {
            "" if K::NAMESPACED => format!("{} of all namespaces", K::PLURAL),
            "" => K::PLURAL.to_owned(),
            _ => format!("{} in {namespace}", K::PLURAL),
        };
        let items: Option<Vec<Arc<K>>> = self.note(&what, listed).map(|all| all.into_iter().map(Arc::new).collect());
        self.cache.insert(key, Box::new(items.clone()));
        items
    }

    /// The objects that `owner` controls. Its selector only narrows the list.
    pub async fn owned<K: BuiltIn>(
        &mut self,
        owner: &dyn ApiObject,
        selector: Option<&LabelSelector>,
    ) -> Option<Vec<Arc<K>>> {
        let labels = selector.and_then(|it| it.to_selector().ok()).map(|it| it.to_string()).unwrap_or_default();
        let mut objects = self.select::<K>(owner.namespace(), &labels, "").await?;
        objects.retain(|object| object.controller().is_some_and(|controller| controller.uid == owner.uid()));
        Some(objects)
    }

    /// The last lines of a container's log, as details of a finding. `previous` selects the run before the current one.
    pub async fn log(&mut self, pod: &Pod, container: &str, previous: bool) -> Vec<String> {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("container", container), ("tailLines", LOG_LINES), ("limitBytes", LOG_BYTES_MAX)])
            .append_pair("previous", if previous { "true" } else { "false" })
            .finish();
        let path = format!("{}/log?{query}", Resource::of::<Pod>().path(pod.namespace(), pod.name()));
        let read = tokio::time::timeout(LOG_TIMEOUT, self.client.request_bytes(Method::GET, &path, None)).await;
        let read = read.unwrap_or_else(|elapsed| Err(Error::Transport(elapsed.into())));
        let Some(log) = self.note(&format!("the log of pod {}", pod.name()), read) else { return Vec::new() };
        if log.is_empty() {
            return vec!["Its log is empty.".into()];
        }
        let log = String::from_utf8_lossy(&log);
        ["Its log ends with:".to_owned()].into_iter().chain(log.lines().map(|line| format!("| {line}"))).collect()
    }

    /// Records the failure of a read of `what`.
    pub fn note<T>(&mut self, what: &str, read: Result<T, Error>) -> Option<T> {
        read.inspect_err(|error| self.failed(what, error)).ok()
    }

    fn failed(&mut self, what: &str, error: &Error) {
        let line = match error.code() {
            Some(403) => format!("{what}: forbidden for this user"),
            _ => format!("{what}: {error}"),
        };
        if !self.not_checked.contains(&line) {
            self.not_checked.push(line);
        }
    }

    fn cached<T: Clone + 'static>(&self, key: &str) -> Option<T> {
        self.cache.get(key)?.downcast_ref::<T>().cloned()
    }
}
