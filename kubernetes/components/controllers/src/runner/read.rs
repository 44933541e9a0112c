//! Live reads: requests to the API server for what no informer has, or what must not be stale.

use std::{
    any::{Any, TypeId},
    fmt,
    marker::PhantomData,
    sync::Arc,
};

use api_client::{Client, Error, Resource, Selection};
use api_types::{BuiltIn, Json, meta::PartialObjectMetadata};
use futures::{StreamExt, future::BoxFuture, stream};
use http::Method;
use serde_json::Value;

/// How many reads of one plan are in flight together.
const CONCURRENCY: usize = 16;

pub type Response<T> = Result<Arc<T>, Arc<Error>>;
pub(super) type AnyResponse = Response<dyn Any + Send + Sync>;
/// The type of the response and a description of the request. Equal reads have equal ids.
pub(super) type ReadId = (TypeId, String);

/// A request whose response is a `T`.
pub struct Read<T> {
    pub(super) request: Request,
    response: PhantomData<fn() -> T>,
}

/// A [`Read`] of any type.
pub struct Request {
    pub(super) id: ReadId,
    send: Box<dyn FnOnce(Client) -> BoxFuture<'static, AnyResponse> + Send>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id.1)
    }
}

impl<T: Send + Sync + 'static> Read<T> {
    /// Reads of one plan with equal descriptions are the same read: only the first is sent.
    pub fn new<F>(description: String, send: impl FnOnce(Client) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let send = Box::new(|client| -> BoxFuture<'static, AnyResponse> {
            Box::pin(async { Ok(Arc::new(send(client).await?) as Arc<dyn Any + Send + Sync>) })
        });
        Self { request: Request { id: (TypeId::of::<T>(), description), send }, response: PhantomData }
    }
}

impl<T: Json + Default + Send + Sync + 'static> Read<T> {
    /// Gets any path that serves a `T`, such as a `scale` subresource.
    pub fn path(path: String) -> Self {
        Self::new(path.clone(), |client| async move {
            Ok(T::from_slice(&client.request_bytes(Method::GET, &path, None).await?)?)
        })
    }
}

impl<K: BuiltIn> Read<K> {
    pub fn object(namespace: &str, name: &str) -> Self {
        Self::path(Resource::of::<K>().path(namespace, name))
    }

    /// Creates an object that the server evaluates without storing it, such as a SubjectAccessReview.
    pub fn review(review: &K) -> Self {
        let description = format!("POST {}", String::from_utf8_lossy(&review.to_json_bytes()));
        let review = review.clone();
        Self::new(description, |client| async move { client.api::<K>().create(&review).await })
    }
}

impl<K: BuiltIn> Read<Vec<K>> {
    /// Lists all namespaces if `namespace` is empty.
    pub fn list(namespace: &str) -> Self {
        let selection = Selection::all().namespace(namespace);
        Self::new(
            Resource::of::<K>().path(namespace, ""),
            |client| async move { client.api::<K>().list(&selection).await },
        )
    }
}

impl Read<Value> {
    /// Gets a document that has no generated type.
    pub fn json(path: String) -> Self {
        Self::new(path.clone(), |client| async move { client.ask(Method::GET, &path, None).await })
    }
}

impl Read<Vec<Value>> {
    pub(crate) fn json_list(resource: &Resource, namespace: &str) -> Self {
        let resource = resource.clone();
        let selection = Selection::all().namespace(namespace);
        Self::new(
            resource.path(namespace, ""),
            |client| async move { Ok(client.list(&resource, &selection).await?.items) },
        )
    }
}

impl Read<PartialObjectMetadata> {
    pub fn metadata(resource: &Resource, namespace: &str, name: &str) -> Self {
        let path = resource.path(namespace, name);
        Self::new(path.clone(), |client| async move {
            Ok(Json::from_slice(&client.metadata_only().request_bytes(Method::GET, &path, None).await?)?)
        })
    }
}

impl Read<Vec<PartialObjectMetadata>> {
    /// The objects have only what [`Client::list_names`] keeps.
    pub(crate) fn metadata_list(resource: &Resource, namespace: &str) -> Self {
        let resource = resource.clone();
        let selection = Selection::all().namespace(namespace);
        Self::new(resource.path(namespace, ""), |client| async move { client.list_names(&resource, &selection).await })
    }
}

/// Sends the reads concurrently, for code outside a plan. The responses are in the order of the reads.
pub async fn send_all<T: Send + Sync + 'static>(client: &Client, reads: Vec<Read<T>>) -> Vec<Response<T>> {
    let responses = send_requests(client, reads.into_iter().map(|read| read.request).collect(), &|| ()).await;
    responses.into_iter().map(|(_, response)| downcast(response)).collect()
}

/// `on_response` is called as each read ends. Reads that time out take minutes together, which is not a stall.
pub(super) async fn send_requests(
    client: &Client,
    requests: Vec<Request>,
    on_response: &(dyn Fn() + Sync),
) -> Vec<(ReadId, AnyResponse)> {
    let send = |request: Request| async move {
        let response = (request.send)(client.clone()).await;
        on_response();
        (request.id, response)
    };
    let sending: Vec<_> = requests.into_iter().map(send).collect();
    stream::iter(sending).buffered(CONCURRENCY).collect().await
}

pub(super) fn downcast<T: Send + Sync + 'static>(response: AnyResponse) -> Response<T> {
    response.map(|value| value.downcast().expect("the id of a read includes the type of its response"))
}
