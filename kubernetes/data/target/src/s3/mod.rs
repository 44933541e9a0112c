//! Backups in S3. This file is the bucket, on `object_store`.
//!
//! | module | job |
//! |---|---|
//! | [`files`] | what the repositories of volumes need besides |
//! | [`credentials`], [`connector`] | the client's credentials and TLS |

mod connector;
mod credentials;
mod files;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use cluster_config::options::{
    backup::StorageOptions,
    s3_location::{Location, is_plain_name},
};
use http::{HeaderMap, Uri};
use md5::{Digest as _, Md5};
use object_store::{
    BackoffConfig, ClientOptions, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    path::Path,
};

use self::connector::Connector;
pub use self::{credentials::access_key_text, files::TooLarge};

/// The directory beside the series that has the repositories of volumes. Those of trials begin like it.
pub const VOLUMES: &str = "volumes";
pub const PIECE_MAX_BYTES: u64 = 8 << 20;

const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(200), max_backoff: Duration::from_secs(5), base: 2.0 },
    max_retries: 6,
    retry_timeout: Duration::from_secs(180),
};
/// `object_store`'s message for a successful PUT without that header. Its error type is private.
const NO_ETAG: &str = "ETag Header missing";

/// The requests that backups need. Tests have a bucket in memory.
#[expect(async_fn_in_trait, reason = "the callers that spawn a task know the concrete type")]
pub trait Objects {
    /// Writes an object, whether or not it exists.
    async fn put(&self, name: &str, bytes: Bytes) -> anyhow::Result<()>;
    /// Writes an object unless it exists, and returns whether it did.
    async fn create(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool>;
    async fn get(&self, name: &str) -> anyhow::Result<Bytes>;
    async fn delete(&self, name: &str) -> anyhow::Result<()>;
    /// All objects, except those in [`VOLUMES`] and those with names that Rudder never gives.
    async fn list(&self) -> anyhow::Result<Vec<Listed>>;
}

pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// In seconds since 1970, by the bucket's clock.
    pub modified: i64,
}

/// An error response. Only its status and code are kept: the rest may repeat the request's credentials.
#[derive(Debug, thiserror::Error)]
#[error("{host} answered {status}{}", code.as_ref().map_or(String::new(), |code| format!(": {code}")))]
struct Refusal {
    host: String,
    status: http::StatusCode,
    code: Option<String>,
}

/// Whether a lifecycle rule has moved the object to a storage class from which it cannot be read.
pub fn is_archived(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code.as_deref() == Some("InvalidObjectState"))
}

/// Whether the server refuses a header that it does not know.
pub fn is_not_implemented(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| {
        refusal.status == http::StatusCode::NOT_IMPLEMENTED || refusal.code.as_deref() == Some("NotImplemented")
    })
}

/// The objects below a [`Location`]. All names are relative to its prefix.
#[derive(Clone)]
pub struct Bucket {
    store: AmazonS3,
    /// Makes clients that share the connections and credentials of `store`.
    builder: Arc<AmazonS3Builder>,
    host: String,
    prefix: String,
}

impl Bucket {
    /// Checks the settings. It sends nothing.
    pub fn new(location: &Location, options: &StorageOptions) -> anyhow::Result<Self> {
        let (scheme, host, is_virtual) = address(&location.bucket, options)?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&location.bucket)
            .with_region(&options.backup_s3_region)
            .with_endpoint(format!("{scheme}://{host}"))
            .with_virtual_hosted_style_request(is_virtual)
            // Not every server has DeleteObjects, and the order of deletes matters.
            .with_disable_bulk_delete(true)
            .with_retry(RETRY)
            .with_http_connector(Connector::new(options.backup_s3_ca_file.as_deref())?);
        let store = credentials::configure(builder.clone(), options, |name| std::env::var(name).ok())?.build()?;
        let builder = Arc::new(builder.with_credentials(store.credentials().clone()));
        Ok(Self { store, builder, host, prefix: location.prefix.clone() })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.prefix))
    }

    fn listed(&self, objects: &[ObjectMeta]) -> Vec<Listed> {
        let listed = objects.iter().filter_map(|object| {
            let name = object.location.as_ref().strip_prefix(&self.prefix)?;
            let bytes = object.size;
            let modified = object.last_modified.timestamp();
            name.split('/').all(is_plain_name).then(|| Listed { name: name.to_owned(), bytes, modified })
        });
        listed.collect()
    }

    async fn write(&self, name: &str, bytes: Bytes, mode: PutMode) -> anyhow::Result<bool> {
        // Object Lock requires a checksum, and this is the one that all servers know. `object_store` has no headers for
        // a single request, so each write has a client of its own.
        let mut headers = HeaderMap::new();
        let content = bytes.clone();
        let checksum = tokio::task::spawn_blocking(move || BASE64_STANDARD.encode(Md5::digest(&content))).await?;
        headers.insert("content-md5", checksum.try_into()?);
        let options = ClientOptions::new().with_default_headers(headers);
        let store = AmazonS3Builder::clone(&self.builder).with_client_options(options).build()?;
        match store.put_opts(&self.path(name), bytes.clone().into(), mode.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            // Any web server may answer with 200, so the object is read back.
            Err(error) if error.to_string().contains(NO_ETAG) => {
                let stored = self.read(name, None, bytes.len() as u64).await?;
                ensure!(stored == Some(bytes), "{} does not answer like an S3 server", self.host);
                Ok(true)
            }
            Err(error) => Err(self.explain(error)),
        }
    }

    /// `object_store`'s messages quote the response, and have a duration in them, so that no two are equal.
    fn explain(&self, error: object_store::Error) -> anyhow::Error {
        let host = self.host.clone();
        let error = anyhow::Error::from(error);
        let cause = error.root_cause().to_string();
        let status = cause.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
        let Some(status) = status else { return anyhow!("the request to {host} failed: {cause}") };
        let code = cause.split_once("<Code>").and_then(|(_, rest)| Some(rest.split_once("</Code>")?.0));
        Refusal { host, status, code: code.filter(|code| is_plain_name(code)).map(str::to_owned) }.into()
    }
}

impl Objects for Bucket {
    async fn put(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        ensure!(self.write(name, bytes, PutMode::Overwrite).await?, "{name}: another write is in progress");
        Ok(())
    }

    async fn create(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool> {
        self.write(name, bytes, PutMode::Create).await
    }

    async fn get(&self, name: &str) -> anyhow::Result<Bytes> {
        let response = self.store.get(&self.path(name)).await.map_err(|error| self.explain(error))?;
        let length = response.meta.size;
        ensure!(length <= 2 * PIECE_MAX_BYTES, "{name} has {length} bytes, more than Rudder writes");
        response.bytes().await.map_err(|error| self.explain(error))
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.explain(error)),
        }
    }

    async fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let (dirs, mut objects) = self.children("").await?;
        for dir in dirs.iter().filter(|dir| !dir.starts_with(VOLUMES) && is_plain_name(dir)) {
            objects.extend(self.list_below(&format!("{dir}/")).await?);
        }
        Ok(objects)
    }
}

/// The scheme and the host of requests, and whether the host names the bucket.
fn address(bucket: &str, options: &StorageOptions) -> anyhow::Result<(&'static str, String, bool)> {
    let region = &options.backup_s3_region;
    ensure!(is_plain_name(region), "--backup-s3-region {region:?} is not a region's name");
    let (scheme, host) = match &options.backup_s3_endpoint {
        // The value is not quoted, since it may contain a password.
        Some(endpoint) => origin(endpoint)
            .context("--backup-s3-endpoint must be as in https://s3.example.com:9000, without a path or credentials")?,
        None => ("https", format!("s3.{region}.amazonaws.com")),
    };
    // Amazon's certificate does not cover a bucket with dots.
    let is_virtual = options.backup_s3_virtual_host || (options.backup_s3_endpoint.is_none() && !bucket.contains('.'));
    let host = if is_virtual { format!("{bucket}.{host}") } else { host };
    // `object_store` panics on a URL that does not parse, such as a name in front of an IP address.
    reqwest::Url::parse(&format!("{scheme}://{host}")).with_context(|| format!("{host} is no address of a bucket"))?;
    Ok((scheme, host, is_virtual))
}

/// The scheme of a URL without a path, and its host as the `Host` header has it.
fn origin(url: &str) -> Option<(&'static str, String)> {
    let url: Uri = url.parse().ok()?;
    let (scheme, port) =
        [("https", ":443"), ("http", ":80")].into_iter().find(|(name, _)| url.scheme_str() == Some(name))?;
    let host = url.authority()?.as_str();
    let is_plain = !host.contains('@') && url.path() == "/" && url.query().is_none();
    is_plain.then(|| (scheme, host.strip_suffix(port).unwrap_or(host).to_owned()))
}

#[cfg(test)]
pub(crate) mod tests;
