//! The client and its requests. A client owns its shared informers, whose reflectors send their requests through it.

pub(crate) mod informer;
mod metrics;
pub(crate) mod reflector;
mod retries;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use rand::Rng;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tokio::time::Instant;
use tower::ServiceExt;

use crate::{
    Body, ClientConfig, Error, Resource, Service, Token, Trust, Watcher, body,
    connect::server_url,
    envelope,
    transport::{parse, transport},
};
use informer::Registry;
use metrics::Requests;

/// The number of objects in one page of a list.
const PAGE_SIZE: &str = "500";
/// The server times out requests other than watches after a minute.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(70);

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Requests only metadata. A server that does not support this sends whole objects.
const METADATA: HeaderValue =
    HeaderValue::from_static("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json");
/// The same for a list. kube-apiserver takes the first form that it knows, and fails if that does not suit the response.
const METADATA_LIST: HeaderValue =
    HeaderValue::from_static("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json");

/// The namespace and the selectors of a list or watch.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    namespace: String,
    labels: String,
    fields: String,
}

impl Selection {
    pub fn all() -> Self {
        Self::default()
    }

    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = namespace.into();
        self
    }

    /// A label selector as in a query, `app=web,tier!=db`.
    pub fn labels(mut self, selector: impl Into<String>) -> Self {
        self.labels = selector.into();
        self
    }

    /// A field selector, `spec.nodeName=a`.
    pub fn fields(mut self, selector: impl Into<String>) -> Self {
        self.fields = selector.into();
        self
    }

    /// The collection's path with the selectors and `more` as its query.
    fn path(&self, resource: &Resource, more: &[(&str, &str)]) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        if !self.labels.is_empty() {
            query.append_pair("labelSelector", &self.labels);
        }
        if !self.fields.is_empty() {
            query.append_pair("fieldSelector", &self.fields);
        }
        query.extend_pairs(more);
        format!("{}?{}", resource.path(&self.namespace, ""), query.finish())
    }
}

pub struct List {
    /// Each item has its `kind` and `apiVersion`, which the API leaves out in lists.
    pub items: Vec<Object>,
    /// The resource version from which a watch continues.
    pub resource_version: String,
}

pub enum Patch {
    /// A list of operations (RFC 6902).
    Json(Value),
    /// RFC 7396.
    Merge(Value),
    Strategic(Value),
    /// Server-side apply.
    Apply {
        object: Value,
        manager: String,
        force: bool,
    },
}

#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    /// `Foreground`, `Background` or `Orphan`.
    pub propagation: Option<&'static str>,
    /// Delete only the object with this uid.
    pub uid: Option<String>,
    /// Delete the object only at this resource version.
    pub resource_version: Option<String>,
}

impl DeleteOptions {
    pub(crate) fn document(&self) -> Value {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
        if let Some(seconds) = self.grace_period_seconds {
            options["gracePeriodSeconds"] = seconds.into();
        }
        if let Some(policy) = self.propagation {
            options["propagationPolicy"] = policy.into();
        }
        if let Some(uid) = &self.uid {
            options["preconditions"]["uid"] = uid.as_str().into();
        }
        if let Some(version) = &self.resource_version {
            options["preconditions"]["resourceVersion"] = version.as_str().into();
        }
        options
    }
}

/// Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Client {
    service: Service,
    /// `None` for a server in the same process.
    pub(crate) config: Option<Arc<ClientConfig>>,
    token: Option<Token>,
    user_agent: HeaderValue,
    accept: HeaderValue,
    pub(crate) informers: Registry,
    requests: Option<Arc<Requests>>,
}

impl ClientConfig {
    /// Checks the settings. The first request opens the first connection.
    pub fn connect(self) -> Result<Client, Error> {
        let server = server_url(&self.server)?;
        let service = self.service()?;
        Ok(Client::remote(service, Arc::new(Self { server, ..self })))
    }
}

impl Client {
    /// `server` as in a kubeconfig: `https://10.0.0.1:6443`.
    pub fn connect(server: &str, trust: &Trust, token: Option<Token>) -> Result<Self, Error> {
        ClientConfig { server: server.to_owned(), trust: trust.clone(), token, ..ClientConfig::default() }.connect()
    }

    fn remote(service: Service, config: Arc<ClientConfig>) -> Self {
        Self { token: config.token.clone(), config: Some(config), ..Self::over(service) }
    }

    /// A client of the same server without certificate, token or impersonation, on connections of its own.
    pub fn anonymous(&self) -> Result<Self, Error> {
        let in_process = || Error::Config("a client in the API server's process cannot drop its identity".into());
        let client = self.config.as_ref().ok_or_else(in_process)?.without_credentials().connect()?;
        Ok(Self { user_agent: self.user_agent.clone(), accept: self.accept.clone(), ..client }.with_metrics_of(self))
    }

    /// A client of an API server in the same process. The identity comes from the service or from `with_token`.
    pub fn over(service: Service) -> Self {
        Self {
            service,
            config: None,
            token: None,
            user_agent: HeaderValue::from_static(concat!("rudder/", env!("CARGO_PKG_VERSION"))),
            accept: JSON,
            informers: Registry::default(),
            requests: None,
        }
    }

    /// The new identity gets informers of its own, since it may be allowed to read less.
    pub fn with_token(mut self, token: Token) -> Self {
        self.token = Some(token);
        self.informers = Registry::default();
        self
    }

    /// The name before its first `/` becomes the field manager of this client's writes.
    pub fn with_user_agent(mut self, agent: &str) -> Self {
        if let Ok(agent) = HeaderValue::from_str(agent) {
            self.user_agent = agent;
        }
        self
    }

    /// Makes responses contain only the objects' metadata.
    pub fn metadata_only(mut self) -> Self {
        self.accept = METADATA;
        self
    }

    pub(crate) fn whole_objects(mut self) -> Self {
        self.accept = JSON;
        self
    }

    pub async fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Object, Error> {
        self.ask(Method::GET, &resource.path(namespace, name), None).await
    }

    /// All pages of a list, as of one revision.
    pub async fn list(&self, resource: &Resource, selection: &Selection) -> Result<List, Error> {
        let mut decode = |item: &[u8]| Ok(with_type_meta(parse(item)?, resource));
        let (items, resource_version) = self.list_with(resource, selection, &mut decode).await?;
        Ok(List { items, resource_version })
    }

    /// Decodes each page before it requests the next. Returns the items and the list's resource version.
    pub(crate) async fn list_with<T>(
        &self,
        resource: &Resource,
        selection: &Selection,
        decode: &mut (dyn FnMut(&[u8]) -> Result<T, Error> + Send),
    ) -> Result<(Vec<T>, String), Error> {
        let mut items = Vec::new();
        let mut next = String::new();
        let mut is_paged = true;
        loop {
            let response = match self.request_page(resource, selection, is_paged, &next).await {
                // The revision was compacted between two pages. Paging again could fail the same way for ever.
                Err(error) if error.is_gone() && is_paged && !next.is_empty() => {
                    (items, next, is_paged) = (Vec::new(), String::new(), false);
                    continue;
                }
                response => response?,
            };
            let page = envelope::page(&response)?;
            for item in page.items {
                items.push(decode(item).map_err(|error| undecodable(resource, item, &error))?);
            }
            next = page.metadata.continue_.into();
            if next.is_empty() {
                return Ok((items, page.metadata.resource_version.into()));
            }
        }
    }

    pub(crate) fn request_page(
        &self,
        resource: &Resource,
        selection: &Selection,
        is_paged: bool,
        next: &str,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let mut query = Vec::new();
        query.extend(is_paged.then_some(("limit", PAGE_SIZE)));
        query.extend((!next.is_empty()).then_some(("continue", next)));
        let accept = if self.accept == JSON { JSON } else { METADATA_LIST };
        self.exchange(
            Request::get(selection.path(resource, &query)).header(header::ACCEPT, accept).body(body(Bytes::new())),
        )
    }

    /// Creates the object in its own namespace.
    pub async fn create(&self, resource: &Resource, object: &Object) -> Result<Object, Error> {
        self.ask(Method::POST, &resource.path(object.namespace(), ""), Some(object)).await
    }

    /// Posts to a subresource, such as a pod's `binding` or a service account's `token`.
    pub async fn create_subresource(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        subresource: &str,
        object: &Object,
    ) -> Result<Object, Error> {
        let path = format!("{}/{subresource}", resource.path(namespace, name));
        self.ask(Method::POST, &path, Some(object)).await
    }

    pub async fn update(&self, resource: &Resource, object: &Object) -> Result<Object, Error> {
        self.ask(Method::PUT, &resource.path(object.namespace(), object.name()), Some(object)).await
    }

    pub async fn update_status(&self, resource: &Resource, object: &Object) -> Result<Object, Error> {
        self.update_subresource(resource, "status", object).await
    }

    pub async fn update_subresource(&self, resource: &Resource, sub: &str, object: &Object) -> Result<Object, Error> {
        let path = format!("{}/{sub}", resource.path(object.namespace(), object.name()));
        self.ask(Method::PUT, &path, Some(object)).await
    }

    pub async fn patch(&self, resource: &Resource, ns: &str, name: &str, patch: &Patch) -> Result<Object, Error> {
        parse(&self.patch_bytes(resource.path(ns, name), patch).await?)
    }

    pub async fn patch_status(
        &self,
        resource: &Resource,
        ns: &str,
        name: &str,
        patch: &Patch,
    ) -> Result<Object, Error> {
        parse(&self.patch_bytes(format!("{}/status", resource.path(ns, name)), patch).await?)
    }

    /// Patches the object or subresource at `path`, and returns the response undecoded.
    pub async fn patch_bytes(&self, mut path: String, patch: &Patch) -> Result<Bytes, Error> {
        let (kind, document) = match patch {
            Patch::Json(operations) => ("application/json-patch+json", operations),
            Patch::Merge(patch) => ("application/merge-patch+json", patch),
            Patch::Strategic(patch) => ("application/strategic-merge-patch+json", patch),
            Patch::Apply { object, manager, force } => {
                let mut query = form_urlencoded::Serializer::new(String::new());
                query.append_pair("fieldManager", manager).append_pair("force", if *force { "true" } else { "false" });
                path = format!("{path}?{}", query.finish());
                ("application/apply-patch+yaml", object)
            }
        };
        let request = Request::patch(path).header(header::CONTENT_TYPE, kind).body(body(document.to_string()));
        self.exchange(request).await
    }

    /// Returns the object if it is still terminating, and otherwise a `Status`.
    pub async fn delete(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Object, Error> {
        self.ask(Method::DELETE, &resource.path(namespace, name), Some(&options.document())).await
    }

    pub async fn delete_collection(
        &self,
        resource: &Resource,
        selection: &Selection,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        let path = selection.path(resource, &[]);
        self.ask(Method::DELETE, &path, Some(&options.document())).await.map(drop)
    }

    /// Changes after `resource_version`, with bookmarks. The server is asked to end it after 5 to 10 minutes;
    /// if it does not, the watch ends with an error.
    pub async fn watch(
        &self,
        resource: &Resource,
        selection: &Selection,
        resource_version: &str,
    ) -> Result<Watcher, Error> {
        let seconds: u64 = rand::rng().random_range(300..600);
        let timeout = Instant::now() + Duration::from_secs(seconds);
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", &seconds.to_string()),
            ("resourceVersion", resource_version),
        ];
        let request = Request::get(selection.path(resource, &query)).body(body(Bytes::new()));
        let opened = async {
            let response = self.send(request.map_err(transport)?).await?;
            if !response.status().is_success() {
                return Err(status_error(response).await);
            }
            Ok(Watcher::new(response.into_body(), timeout))
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, opened).await.map_err(transport)?
    }

    /// Sends any request with an optional JSON body, and parses the response.
    pub async fn ask(&self, method: Method, path: &str, document: Option<&Value>) -> Result<Value, Error> {
        parse(&self.request_bytes(method, path, document.map(|document| document.to_string().into_bytes())).await?)
    }

    /// Sends any request with an optional JSON body, and returns the response undecoded.
    pub async fn request_bytes(&self, method: Method, path: &str, json: Option<Vec<u8>>) -> Result<Bytes, Error> {
        let mut request = Request::builder().method(method).uri(path);
        if json.is_some() {
            request = request.header(header::CONTENT_TYPE, JSON);
        }
        self.exchange(request.body(body(json.unwrap_or_default()))).await
    }

    /// The box keeps the code in this crate. That of an `async fn` is compiled in each crate that awaits it.
    fn exchange(&self, request: http::Result<Request<Body>>) -> BoxFuture<'_, Result<Bytes, Error>> {
        let whole = async {
            let response = self.send(request.map_err(transport)?).await?;
            if !response.status().is_success() {
                return Err(status_error(response).await);
            }
            Ok(response.into_body().collect().await.map_err(Error::Transport)?.to_bytes())
        };
        Box::pin(async { tokio::time::timeout(RESPONSE_TIMEOUT, whole).await.map_err(transport)? })
    }

    /// Sends a raw request, whose URI is a path, with this client's credentials.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Error> {
        if let Some(config) = &self.config {
            let uri = format!("{}{}", config.server, request.uri());
            *request.uri_mut() = uri.parse().map_err(transport)?;
            request.headers_mut().extend(config.headers.clone());
        }
        let headers = request.headers_mut();
        headers.entry(header::ACCEPT).or_insert_with(|| self.accept.clone());
        headers.insert(header::USER_AGENT, self.user_agent.clone());
        if let Some(token) = &self.token {
            headers.insert(header::AUTHORIZATION, token.header()?);
        }
        let measured = self.requests.as_ref().map(|requests| (requests, request.method().clone(), Instant::now()));
        let response: BoxFuture<'static, _> = Box::pin(self.service.clone().oneshot(request));
        let response = response.await.map_err(Error::Transport);
        if let Some((requests, method, began)) = measured {
            requests.record(&method, response.as_ref().ok().map(Response::status), began.elapsed());
        }
        response
    }
}

fn undecodable(resource: &Resource, item: &[u8], error: &Error) -> Error {
    let message = format!("cannot decode {} {}: {}", resource.kind, envelope::name_of(item), error.cause());
    Error::from_status(500, json!({"kind": "Status", "reason": "InternalError", "message": message}))
}

async fn status_error(response: Response<Body>) -> Error {
    let code = response.status();
    let retry_after = response.headers().get(http::header::RETRY_AFTER);
    let retry_after: Option<u32> = retry_after.and_then(|seconds| seconds.to_str().ok()?.parse().ok());
    let bytes = match response.into_body().collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => return Error::Transport(error),
    };
    // An error response from a proxy need not be a Status.
    let status = serde_json::from_slice::<Object>(&bytes).ok().filter(|response| response["kind"] == "Status");
    let status = status.unwrap_or_else(|| {
        let text = String::from_utf8_lossy(&bytes);
        let text = if text.trim().is_empty() { phrase(code) } else { text.trim() };
        let mut status = json!({"kind": "Status", "code": code.as_u16(), "message": text});
        // Flow control rejects a request in plain text, so only the header has the delay.
        if let Some(seconds) = retry_after {
            status["details"] = json!({"retryAfterSeconds": seconds});
        }
        status
    });
    Error::from_status(code.as_u16(), status)
}

fn phrase(code: StatusCode) -> &'static str {
    code.canonical_reason().unwrap_or("unknown")
}

pub(crate) fn with_type_meta(mut item: Object, resource: &Resource) -> Object {
    if let Value::Object(fields) = &mut item {
        fields.entry("kind").or_insert_with(|| resource.kind.as_ref().into());
        fields.entry("apiVersion").or_insert_with(|| resource.api_version().as_ref().into());
    }
    item
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::sync::mpsc;
    use tower::util::BoxCloneSyncService;

    use super::*;
    use crate::{BoxError, WatchEvent};

    /// A client that records its requests in the channel and echoes their bodies.
    pub fn recorder() -> (Client, mpsc::UnboundedReceiver<(Method, String, Value)>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: Request<Body>| {
            let sender = sender.clone();
            async move {
                let (parts, sent) = request.into_parts();
                let bytes = sent.collect().await?.to_bytes();
                let document = serde_json::from_slice(&bytes).unwrap_or_default();
                let _ = sender.send((parts.method, parts.uri.to_string(), document));
                Ok::<_, BoxError>(Response::new(body(if bytes.is_empty() { "{}".into() } else { bytes })))
            }
        });
        (Client::over(BoxCloneSyncService::new(service)), receiver)
    }

    fn responding(status: u16, text: &'static str) -> Client {
        let service = tower::service_fn(move |_| async move {
            Ok::<_, BoxError>(Response::builder().status(status).body(body(text)).unwrap_or_default())
        });
        Client::over(BoxCloneSyncService::new(service))
    }

    #[tokio::test]
    async fn error_responses_are_statuses() {
        let text = r#"{"kind":"Status","code":409,"reason":"AlreadyExists","message":"pods \"a\" already exists"}"#;
        let error = responding(409, text).get(&crate::resource::PODS, "a", "b").await.unwrap_err();
        assert!(error.is_already_exists() && !error.is_conflict());
        assert_eq!(error.to_string(), "pods \"a\" already exists");
        let error = responding(502, "bad gateway\n").get(&crate::resource::PODS, "a", "b").await.unwrap_err();
        assert_eq!((error.code(), error.to_string().as_str()), (Some(502), "bad gateway"));
    }

    #[tokio::test]
    async fn watches_read_line_by_line() {
        let text = "{\"type\":\"ADDED\",\"object\":{\"metadata\":{\"name\":\"a\"}}}\n\
             {\"type\":\"BOOKMARK\",\"object\":{\"metadata\":{\"resourceVersion\":\"7\"}}}\n\
             {\"type\":\"ERROR\",\"object\":{\"kind\":\"Status\",\"code\":410,\"reason\":\"Expired\"}}\n";
        let client = responding(200, text);
        let mut watcher = client.watch(&crate::resource::PODS, &Selection::all(), "5").await.unwrap();
        assert!(matches!(watcher.next().await, Some(Ok(WatchEvent::Added(pod))) if pod.name() == "a"));
        assert!(matches!(watcher.next().await, Some(Ok(WatchEvent::Bookmark(at))) if at == "7"));
        assert!(watcher.next().await.unwrap().unwrap_err().is_gone());
        assert!(watcher.next().await.is_none());
    }

    #[tokio::test]
    async fn only_a_list_asks_for_the_list_form_of_metadata() {
        let server = tower::service_fn(|request: Request<Body>| async move {
            let accept = request.headers()[header::ACCEPT].to_str()?;
            let is_list = request.uri().query().is_some_and(|query| query.contains("limit="));
            assert!(accept.contains("as=PartialObjectMetadata"));
            assert_eq!(accept.contains("as=PartialObjectMetadataList"), is_list, "{}", request.uri());
            Ok::<_, crate::BoxError>(Response::new(body(r#"{"metadata": {}, "items": []}"#)))
        });
        let client = Client::over(crate::Service::new(server)).metadata_only();
        let pods = &crate::resource::PODS;
        client.list(pods, &Selection::all()).await.unwrap();
        client.get(pods, "a", "b").await.unwrap();
        client.watch(pods, &Selection::all(), "1").await.unwrap();
    }

    #[tokio::test]
    async fn selections_are_quoted() {
        let (client, mut requests) = recorder();
        let selection = Selection::all().namespace("a").labels("app in (x,y)").fields("spec.nodeName=n");
        client.list(&crate::resource::PODS, &selection).await.unwrap();
        let (_, path, _) = requests.recv().await.unwrap();
        let query = "labelSelector=app+in+%28x%2Cy%29&fieldSelector=spec.nodeName%3Dn&limit=500";
        assert_eq!(path, format!("/api/v1/namespaces/a/pods?{query}"));
    }
}
