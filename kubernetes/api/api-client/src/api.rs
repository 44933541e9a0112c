//! Requests for typed objects.

use std::marker::PhantomData;

use api_types::{
    BuiltIn, Decoder, Json,
    meta::{ListMeta, ObjectMeta, PartialObjectMetadata},
    salvage,
};
use http::Method;

use crate::{Client, DeleteOptions, Error, Patch, Resource, Selection, envelope};

/// The requests for one built-in kind: `client.api::<Pod>().get("default", "web")`. Cluster-scoped kinds ignore the
/// namespace.
pub struct Api<'a, K> {
    client: &'a Client,
    kind: PhantomData<fn() -> K>,
}

impl Client {
    pub fn api<K: BuiltIn>(&self) -> Api<'_, K> {
        Api { client: self, kind: PhantomData }
    }

    /// The metadata of any resource's objects, without `managedFields`.
    pub async fn list_metadata(
        &self,
        resource: &Resource,
        selection: &Selection,
    ) -> Result<Vec<PartialObjectMetadata>, Error> {
        self.list_metadata_as(resource, selection, |object| object).await
    }

    /// Like [`list_metadata`](Self::list_metadata), but keeps only what `reduce` makes of each object.
    pub async fn list_metadata_as<T>(
        &self,
        resource: &Resource,
        selection: &Selection,
        reduce: impl Fn(PartialObjectMetadata) -> T + Sync,
    ) -> Result<Vec<T>, Error> {
        let mut decoder = Decoder::default();
        let mut decode = |json: &[u8]| Ok(reduce(decoder.decode(json).or_else(|_| salvage(json))?));
        Ok(self.clone().metadata_only().list_with(resource, selection, &mut decode).await?.0)
    }

    /// One page of [`list_metadata`](Self::list_metadata). `next` is the previous page's continue token, or empty.
    pub async fn list_metadata_page(
        &self,
        resource: &Resource,
        selection: &Selection,
        next: &str,
    ) -> Result<(Vec<PartialObjectMetadata>, ListMeta), Error> {
        let response = self.clone().metadata_only().request_page(resource, selection, true, next).await?;
        let page = envelope::page(&response)?;
        let mut decoder = Decoder::default();
        let objects = page.items.iter().map(|json| decoder.decode(json).or_else(|_| salvage(json)));
        Ok((objects.collect::<Result<_, _>>()?, page.metadata))
    }

    /// Like [`list_metadata`](Self::list_metadata), but keeps only each object's namespace, name, UID, deletion time and
    /// finalizers. The annotations of all objects together may not fit into memory.
    pub async fn list_names(
        &self,
        resource: &Resource,
        selection: &Selection,
    ) -> Result<Vec<PartialObjectMetadata>, Error> {
        let reduce = |mut object: PartialObjectMetadata| {
            let ObjectMeta { namespace, name, uid, deletion_timestamp, finalizers, .. } = object.metadata;
            object.metadata =
                ObjectMeta { namespace, name, uid, deletion_timestamp, finalizers, ..ObjectMeta::default() };
            object
        };
        self.list_metadata_as(resource, selection, reduce).await
    }
}

impl<K: BuiltIn> Api<'_, K> {
    pub async fn get(self, namespace: &str, name: &str) -> Result<K, Error> {
        self.request(Method::GET, path::<K>(namespace, name, ""), None).await
    }

    /// All pages of a list, as of one revision.
    pub async fn list(self, selection: &Selection) -> Result<Vec<K>, Error> {
        let mut decoder = Decoder::default();
        let mut decode = |json: &[u8]| Ok(decoder.decode(json)?);
        Ok(self.client.list_with(&Resource::of::<K>(), selection, &mut decode).await?.0)
    }

    /// Like [`Api::list`], but the objects that fail `keep` are dropped as they arrive.
    pub async fn list_matching(self, selection: &Selection, keep: impl Fn(&K) -> bool + Sync) -> Result<Vec<K>, Error> {
        let mut decoder = Decoder::default();
        let mut decode = |json: &[u8]| Ok(Some(decoder.decode(json)?).filter(&keep).map(Box::new));
        let (items, _) = self.client.list_with(&Resource::of::<K>(), selection, &mut decode).await?;
        Ok(items.into_iter().flatten().map(|item| *item).collect())
    }

    pub async fn create(self, object: &K) -> Result<K, Error> {
        self.request(Method::POST, path::<K>(object.namespace(), "", ""), Some(object.to_json_bytes())).await
    }

    /// Posts to a subresource, such as a pod's `binding` or a service account's `token`.
    pub async fn create_subresource<R: Json + Default>(
        self,
        namespace: &str,
        name: &str,
        subresource: &str,
        body: &(dyn Json + Sync),
    ) -> Result<R, Error> {
        self.request(Method::POST, path::<K>(namespace, name, subresource), Some(body.to_json_bytes())).await
    }

    pub async fn update(self, object: &K) -> Result<K, Error> {
        self.update_subresource("", object).await
    }

    pub async fn update_status(self, object: &K) -> Result<K, Error> {
        self.update_subresource("status", object).await
    }

    pub async fn update_subresource(self, subresource: &str, object: &K) -> Result<K, Error> {
        let path = path::<K>(object.namespace(), object.name(), subresource);
        self.request(Method::PUT, path, Some(object.to_json_bytes())).await
    }

    pub async fn patch(self, namespace: &str, name: &str, patch: &Patch) -> Result<K, Error> {
        Ok(K::from_slice(&self.client.patch_bytes(path::<K>(namespace, name, ""), patch).await?)?)
    }

    pub async fn patch_status(self, namespace: &str, name: &str, patch: &Patch) -> Result<K, Error> {
        Ok(K::from_slice(&self.client.patch_bytes(path::<K>(namespace, name, "status"), patch).await?)?)
    }

    pub async fn delete(self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<(), Error> {
        let options = options.document().to_string().into_bytes();
        self.client.request_bytes(Method::DELETE, &path::<K>(namespace, name, ""), Some(options)).await.map(drop)
    }

    async fn request<R: Json + Default>(self, method: Method, path: String, body: Option<Vec<u8>>) -> Result<R, Error> {
        Ok(R::from_slice(&self.client.request_bytes(method, &path, body).await?)?)
    }
}

fn path<K: BuiltIn>(namespace: &str, name: &str, subresource: &str) -> String {
    let path = Resource::of::<K>().path(namespace, name);
    if subresource.is_empty() { path } else { format!("{path}/{subresource}") }
}
