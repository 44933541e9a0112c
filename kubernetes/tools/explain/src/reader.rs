//! The reads of one explanation. Each is made once, and one that fails is recorded instead of ending the explanation.

use std::{
    any::Any,
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Client, Error, Resource, Selection};
use api_types::{ApiObject, BuiltIn, core::Pod, discovery::EndpointSlice, meta::LabelSelector};
use http::Method;

use crate::{
    Explanation, Finding, ObjectRef,
    question::is_name,
    text::{self, printable},
};

const HINTS_MAX: usize = 20;
const LOG_LINES: &str = "200";
const LOG_BYTES_MAX: &str = "1048576";
/// Of those lines, the last ones are shown, and a few earlier ones that state an error.
const LAST_LINES: usize = 10;
const EARLIER_ERRORS: usize = 3;
/// The part of a ready pod's log that is searched for errors: the last 10 lines of the last 10 minutes.
const RECENT_LOG: &str = "sinceSeconds=600&tailLines=10&limitBytes=65536";
/// A log comes from the pod's node, which may be what is broken.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);
/// After this time no more logs are read, and no more ports are tried.
const SLOW_READS_TIME: Duration = Duration::from_secs(45);

pub struct Reader<'a> {
    pub client: &'a Client,
    cache: HashMap<String, Box<dyn Any + Send + Sync>>,
    began: Instant,
    pub not_checked: Vec<String>,
    /// What the verdict rests on.
    pub evidence: Vec<String>,
    /// Further evidence that could not be had. Unlike `not_checked`, it leaves the verdict standing.
    pub untried: Vec<String>,
    pub hints: Vec<Finding>,
    /// Whether a program has accepted a connection.
    pub has_connected: bool,
    /// Whether a pod that is starting has failed its readiness probe for longer than most programs need.
    pub has_slow_start: bool,
    /// A list has timed out. Each further read would wait as long, so none is made.
    pub has_given_up: bool,
    /// The namespace of a survey, empty for all. Reads within it are served from one list of each kind.
    pub surveyed: Option<String>,
    /// Whether connections to the ports of Services' pods are tried. Only a question about a connection, or about a
    /// URL that gets no response from the program, sets it.
    pub tries_ports: bool,
    pub reads_logs: bool,
}

#[derive(Clone)]
pub enum Lookup<K> {
    Found(Arc<K>),
    Missing,
    /// The read was forbidden, or has failed.
    Unknown,
}

/// One namespace's objects in a survey. Without the index, each workload would be compared with each pod.
struct Part<K> {
    all: Vec<Arc<K>>,
    /// By `KEY=VALUE`.
    by_label: HashMap<String, Vec<Arc<K>>>,
}

impl<K: BuiltIn> Part<K> {
    fn new(all: Vec<Arc<K>>) -> Self {
        let mut by_label: HashMap<String, Vec<Arc<K>>> = HashMap::new();
        for object in &all {
            for (key, value) in object.labels().iter() {
                by_label.entry(format!("{key}={value}")).or_default().push(object.clone());
            }
        }
        Self { all, by_label }
    }

    fn select(&self, labels: &str) -> Option<Vec<Arc<K>>> {
        if labels.is_empty() {
            return Some(self.all.clone());
        }
        let selector = schema::LabelSelector::parse(labels).ok()?;
        let equalities = labels.split(',').filter(|term| term.matches('=').count() == 1 && !term.contains(['!', ' ']));
        let lists = equalities.map(|term| self.by_label.get(term).map_or(&[][..], Vec::as_slice));
        let candidates = lists.min_by_key(|list| list.len()).unwrap_or(self.all.as_slice());
        Some(candidates.iter().filter(|object| object.labels().matches(&selector)).cloned().collect())
    }
}

impl<'a> Reader<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self {
            client,
            cache: HashMap::new(),
            began: Instant::now(),
            not_checked: Vec::new(),
            evidence: Vec::new(),
            untried: Vec::new(),
            hints: Vec::new(),
            has_connected: false,
            has_slow_start: false,
            has_given_up: false,
            surveyed: None,
            tries_ports: false,
            reads_logs: true,
        }
    }

    pub fn is_late(&self) -> bool {
        self.began.elapsed() > SLOW_READS_TIME
    }

    pub fn checked(&mut self, what: impl Into<String>) {
        push_once(&mut self.evidence, what.into());
    }

    pub fn not_tried(&mut self, what: impl Into<String>) {
        push_once(&mut self.untried, what.into());
    }

    /// Records guesses about an object, or facts that may be intended or over. Their chains start below it.
    pub fn hint(&mut self, object: &ObjectRef, hints: impl IntoIterator<Item = Finding>) {
        for hint in hints.into_iter().map(|hint| hint.at(object.clone())) {
            let is_new = self.hints.iter().all(|known| known.cause != hint.cause || known.chain != hint.chain);
            // Guesses must not crowd out the warnings.
            let alike = self.hints.iter().filter(|known| known.is_warning() == hint.is_warning()).count();
            if is_new && alike < HINTS_MAX {
                self.hints.push(hint);
            }
        }
    }

    /// Whether this is `rudder dev`, which gives no address to Ingresses and load balancers. If so, that is recorded.
    pub async fn is_simulated(&mut self) -> bool {
        const LABEL: &str = "dev.rudder.io/simulated";
        if self.cached::<bool>(LABEL).is_none() && !self.has_given_up {
            let slice = self.client.api::<EndpointSlice>().get("default", "kubernetes").await;
            self.remember(LABEL.to_owned(), slice.is_ok_and(|slice| slice.label(LABEL).is_some()));
        }
        let is_simulated = self.cached(LABEL) == Some(true);
        if is_simulated {
            self.not_tried("external addresses (`rudder dev` has none)");
        }
        is_simulated
    }

    /// The namespace whose list has the objects of `namespace`, if this is a survey that covers them.
    pub fn surveyed_for<K: BuiltIn>(&self, namespace: &str) -> Option<String> {
        let surveyed = self.surveyed.as_ref()?;
        (surveyed.is_empty() || K::NAMESPACED && surveyed == namespace).then(|| surveyed.clone())
    }

    pub async fn get<K: BuiltIn>(&mut self, namespace: &str, name: &str) -> Lookup<K> {
        if !is_name(name) {
            return Lookup::Missing;
        }
        let key = Resource::of::<K>().path(namespace, name);
        if let Some(cached) = self.cached(&key) {
            return cached;
        }
        // Secrets and ConfigMaps are large, and few of them are needed.
        if self.surveyed_for::<K>(namespace).is_some() && !matches!(K::KIND, "Secret" | "ConfigMap") {
            let Some(all) = self.list::<K>(namespace).await else { return Lookup::Unknown };
            return all.into_iter().find(|object| object.name() == name).map_or(Lookup::Missing, Lookup::Found);
        }
        if self.has_given_up {
            return Lookup::Unknown;
        }
        let lookup = match self.client.api::<K>().get(namespace, name).await {
            Ok(object) => Lookup::Found(Arc::new(object)),
            Err(error) if error.is_not_found() => Lookup::Missing,
            Err(error) => {
                self.failed(&ObjectRef::named::<K>(namespace, name).to_string(), &error);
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
        let Some(surveyed) = self.surveyed_for::<K>(namespace).filter(|_| fields.is_empty()) else {
            return self.fetch(namespace, labels, fields).await;
        };
        let key = format!("part of {}", Resource::of::<K>().path(namespace, ""));
        if let Some(part) = self.cached::<Arc<Part<K>>>(&key) {
            return part.select(labels);
        }
        let mut objects = self.fetch::<K>(&surveyed, "", "").await?;
        objects.retain(|object| namespace.is_empty() || object.namespace() == namespace);
        let part = Arc::new(Part::new(objects));
        self.remember(key, part.clone());
        part.select(labels)
    }

    async fn fetch<K: BuiltIn>(&mut self, namespace: &str, labels: &str, fields: &str) -> Option<Vec<Arc<K>>> {
        let key = format!("{}?{labels}&{fields}", Resource::of::<K>().path(namespace, ""));
        if let Some(cached) = self.cached(&key) {
            return cached;
        }
        if self.has_given_up {
            return None;
        }
        let selection = Selection::all().namespace(namespace).labels(labels).fields(fields);
        let listed = self.client.api::<K>().list(&selection).await;
        let what = match namespace {
            "" if K::NAMESPACED => format!("{} of all namespaces", K::PLURAL),
            "" => K::PLURAL.to_owned(),
            _ => format!("{} in {namespace}", K::PLURAL),
        };
        let items: Option<Vec<Arc<K>>> =
            self.note_list(&what, listed).map(|all| all.into_iter().map(Arc::new).collect());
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
        if let Some(lines) = self.cached(&path) {
            return lines;
        }
        if !self.reads_logs {
            return Vec::new();
        }
        if self.is_late() {
            self.not_tried("further logs (the time for them is used up)");
            return Vec::new();
        }
        self.remember(path.clone(), Vec::<String>::new());
        let read = read_log(self.client, &path).await;
        let Some(log) = self.note(&format!("the log of pod {}", pod.name()), read) else { return Vec::new() };
        let lines = excerpt(&log);
        self.remember(path, lines.clone());
        lines
    }

    /// The recent log of a running container. Without it, a verdict still stands.
    pub async fn recent_log(&mut self, pod: &Pod, container: &str) -> Option<String> {
        let query = form_urlencoded::Serializer::new(String::new()).append_pair("container", container).finish();
        let path = format!("{}/log?{query}&{RECENT_LOG}", Resource::of::<Pod>().path(pod.namespace(), pod.name()));
        let why = match read_log(self.client, &path).await {
            Ok(log) => return Some(log),
            Err(error) if error.code() == Some(403) => "forbidden for this user".to_owned(),
            Err(error) => error.to_string(),
        };
        self.not_tried(format!("the logs of ready pods ({why})"));
        None
    }

    /// Records the failure of a read of `what`.
    pub fn note<T>(&mut self, what: &str, read: Result<T, Error>) -> Option<T> {
        read.inspect_err(|error| self.failed(what, error)).ok()
    }

    /// Like [`Self::note`], for a list, which only the API server itself can hold up.
    pub fn note_list<T>(&mut self, what: &str, read: Result<T, Error>) -> Option<T> {
        let has_timed_out = matches!(&read, Err(Error::Transport(cause)) if cause.is::<tokio::time::error::Elapsed>());
        let listed = self.note(what, read);
        if has_timed_out {
            self.has_given_up = true;
            push_once(&mut self.not_checked, "everything after that".to_owned());
        }
        listed
    }

    fn failed(&mut self, what: &str, error: &Error) {
        let line = match error.code() {
            Some(403) => format!("{what}: forbidden for this user"),
            _ => format!("{what}: {error}"),
        };
        push_once(&mut self.not_checked, line);
    }

    pub fn remember<T: Send + Sync + 'static>(&mut self, key: String, value: T) {
        self.cache.insert(key, Box::new(value));
    }

    pub fn cached<T: Clone + 'static>(&self, key: &str) -> Option<T> {
        self.cache.get(key)?.downcast_ref::<T>().cloned()
    }
}

async fn read_log(client: &Client, path: &str) -> Result<String, Error> {
    let read = tokio::time::timeout(LOG_TIMEOUT, client.request_bytes(Method::GET, path, None)).await;
    let bytes = read.unwrap_or_else(|elapsed| Err(Error::Transport(elapsed.into())))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A stack trace, a usage text or an orderly shutdown can push the error out of the last lines.
fn excerpt(log: &str) -> Vec<String> {
    let all: Vec<&str> = log.lines().collect();
    let (earlier, last) = all.split_at(all.len().saturating_sub(LAST_LINES));
    let mut lines = text::quote_last(earlier, EARLIER_ERRORS, text::is_error);
    if !lines.is_empty() {
        lines.insert(0, "Earlier lines of its log that look like errors:".to_owned());
    }
    lines.push(if log.is_empty() { "Its log is empty." } else { "Its log ends with:" }.to_owned());
    lines.extend(last.iter().map(|line| format!("| {line}")));
    lines
}

fn push_once(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}

impl Explanation {
    /// The only constructor, so that all text passes [`printable`].
    pub(crate) fn new(object: ObjectRef, summary: String, findings: Vec<Finding>, reader: &Reader<'_>) -> Self {
        let printable_lines = |lines: &[String]| lines.iter().map(|line| printable(line)).collect();
        Self {
            object: ObjectRef::new(&printable(&object.kind), &printable(&object.namespace), &printable(&object.name)),
            healthy: findings.is_empty() && reader.not_checked.is_empty(),
            summary: printable(&summary),
            findings: findings.into_iter().map(Finding::printable).collect(),
            not_checked: printable_lines(&reader.not_checked),
            hints: reader.hints.iter().cloned().map(Finding::printable).collect(),
            checked: printable_lines(&reader.evidence),
            not_tried: printable_lines(&reader.untried),
        }
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn no_read_follows_a_list_that_has_timed_out() {
        let config =
            api_client::ClientConfig { server: "http://127.0.0.1:0".to_owned(), ..api_client::ClientConfig::default() };
        let client = config.connect().unwrap();
        let mut reader = Reader::new(&client);
        let elapsed = tokio::time::timeout(Duration::ZERO, std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(reader.note_list::<()>("nodes", Err(Error::Transport(elapsed.into()))), None);
        assert!(reader.list::<Pod>("a").await.is_none());
        assert!(matches!(reader.get::<Pod>("a", "b").await, Lookup::Unknown));
        assert_eq!(reader.not_checked[1..], ["everything after that"]);
    }

    #[test]
    fn the_index_selects_what_the_selector_does() {
        let labels = [json!({}), json!({"a": "1"}), json!({"a": "1", "b": "2"}), json!({"a": "2", "b": ""})];
        let pods = labels.map(|labels| Arc::new(Pod::from_json(&json!({"metadata": {"labels": labels}})).unwrap()));
        let part = Part::new(pods.to_vec());
        for (selector, expected) in
            [("", 4), ("a=1", 2), ("a==1", 2), ("a=1,b=2", 1), ("a=3", 0), ("a!=1", 2), ("a in (1,2),b=", 1)]
        {
            assert_eq!(part.select(selector).unwrap().len(), expected, "{selector}");
        }
    }

    #[test]
    fn an_error_before_a_stack_trace_is_shown() {
        let lines = excerpt(&format!("starting\nUnknownHostException: db\n{}", "\tat ErrorHandler.run\n".repeat(50)));
        assert_eq!(lines[1..3], ["| UnknownHostException: db", "Its log ends with:"]);
        assert_eq!(lines.len(), 3 + LAST_LINES);
        assert_eq!(excerpt("error\n"), ["Its log ends with:", "| error"]);
        assert_eq!(excerpt(""), ["Its log is empty."]);
    }
}
