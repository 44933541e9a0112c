//! An S3 client with the four requests that backups need. It contacts no other address than the configured endpoint.

pub(crate) mod mirror;
mod signature;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, ClientConfig};
use cluster_config::{
    options::{
        backup::StorageOptions,
        s3_location::{Location, is_plain_name},
    },
    yaml,
};
use http::{Method, Request, Uri};
use http_body_util::BodyExt as _;
use time::OffsetDateTime;

pub use self::signature::sha256;
use self::signature::{Credentials, encode};

/// For a whole request, which carries 8 MiB at most.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_MAX_BYTES: usize = 16 << 20;

/// The objects below a [`Location`]. All names are relative to its prefix.
#[derive(Clone)]
pub struct Bucket {
    client: Client,
    host: String,
    /// The bucket's path with a slash at the end: only the slash if the bucket is part of the host name.
    root: String,
    prefix: String,
    region: String,
    credentials: Credentials,
}

pub struct Listed {
    pub name: String,
    pub bytes: u64,
    pub modified: OffsetDateTime,
}

impl Bucket {
    /// Checks the settings. It sends nothing.
    pub fn new(location: &Location, options: &StorageOptions) -> anyhow::Result<Self> {
        let (Location { bucket, prefix }, region) = (location.clone(), options.backup_s3_region.clone());
        ensure!(is_plain_name(&region), "--backup-s3-region {region:?} is not a region's name");
        let (endpoint, root) = match &options.backup_s3_endpoint {
            Some(endpoint) => (endpoint.clone(), format!("/{bucket}/")),
            // Amazon's certificate does not cover a bucket with dots.
            None if bucket.contains('.') => (format!("https://s3.{region}.amazonaws.com"), format!("/{bucket}/")),
            None => (format!("https://{bucket}.s3.{region}.amazonaws.com"), "/".to_owned()),
        };
        // The value is not quoted, since it may contain a password.
        let (scheme, host) = origin(&endpoint)
            .context("--backup-s3-endpoint must be as in https://s3.example.com:9000, without a path or credentials")?;
        let mut config = ClientConfig::default();
        config.server = format!("{scheme}://{host}");
        if let Some(file) = &options.backup_s3_ca_file {
            let pem = yaml::read_text(file).context("--backup-s3-ca-file")?;
            config.trust.authorities = Some(pem.into_bytes());
        }
        let credentials = Credentials::read(options.backup_s3_credentials_file.as_deref())?;
        Ok(Self { client: config.connect().context("--backup-s3-ca-file")?, host, root, prefix, region, credentials })
    }

    pub async fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.request(Method::PUT, name, "", bytes).await.map(drop)
    }

    pub async fn get(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        self.request(Method::GET, name, "", Vec::new()).await
    }

    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.request(Method::DELETE, name, "", Vec::new()).await.map(drop)
    }

    /// The objects whose names begin with `start`. Those with names that Rudder never gives are left out.
    pub async fn list(&self, start: &str) -> anyhow::Result<Vec<Listed>> {
        let (mut objects, mut continuation) = (Vec::new(), String::new());
        loop {
            // The signature needs the parameters in alphabetical order.
            let query = format!("{continuation}list-type=2&prefix={}", encode(&format!("{}{start}", self.prefix)));
            let response = self.request(Method::GET, "", &query, Vec::new()).await?;
            let page = String::from_utf8_lossy(&response);
            ensure!(page.contains("</ListBucketResult>"), "{} does not answer like an S3 server", self.host);
            for object in elements(&page, "Contents") {
                let field = |name| elements(object, name).next().unwrap_or_default();
                let name = field("Key").strip_prefix(&self.prefix).filter(|name| name.split('/').all(is_plain_name));
                let Some(name) = name else { continue };
                let modified = schema::time::parse(field("LastModified")).context("an object has no time")?;
                objects.push(Listed { name: name.to_owned(), bytes: field("Size").parse()?, modified });
            }
            if elements(&page, "IsTruncated").next() != Some("true") {
                return Ok(objects);
            }
            let token = elements(&page, "NextContinuationToken").next().context("a list has no continuation token")?;
            let next = format!("continuation-token={}&", encode(&token.replace("&amp;", "&")));
            ensure!(next != continuation, "a list does not advance");
            continuation = next;
        }
    }

    /// An empty `name` stands for the bucket.
    async fn request(&self, method: Method, name: &str, query: &str, body: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let uri = match name {
            "" => format!("{}?{query}", self.root),
            name => format!("{}{}{name}", self.root, self.prefix),
        };
        let hash = sha256(&body);
        let length = (method == Method::PUT).then_some(body.len());
        let mut request =
            Request::builder().method(method).uri(uri).header("accept", "*/*").body(api_client::body(body))?;
        request.headers_mut().extend(length.map(|length| (http::header::CONTENT_LENGTH, length.into())));
        self.credentials.sign(&mut request, &self.host, &self.region, &hash, OffsetDateTime::now_utc())?;
        let exchange = async {
            let (head, mut body) = self.client.send(request).await.map_err(cause)?.into_parts();
            let mut bytes = Vec::new();
            while let Some(frame) = body.frame().await {
                bytes.extend_from_slice(&frame.map_err(anyhow::Error::from_boxed)?.into_data().unwrap_or_default());
                ensure!(bytes.len() <= RESPONSE_MAX_BYTES, "the response is too long");
            }
            Ok((head.status, bytes))
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
        let (status, body) = response.with_context(|| format!("{} did not answer", self.host))?;
        if !status.is_success() {
            // Only the code is quoted: the rest of an error may repeat the request's credentials.
            let text = String::from_utf8_lossy(&body);
            let code = elements(&text, "Code").find(|code| is_plain_name(code));
            bail!("{} answered {status}{}", self.host, code.map_or(String::new(), |code| format!(": {code}")));
        }
        Ok(body)
    }
}

/// The client's own message speaks of the API server.
fn cause(error: api_client::Error) -> anyhow::Error {
    match error {
        api_client::Error::Transport(cause) => anyhow::Error::from_boxed(cause),
        other => other.into(),
    }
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

/// The contents of the elements of that name. S3's responses have no attributes on them, and none is nested in itself.
fn elements<'a>(xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let mut rest = xml;
    std::iter::from_fn(move || {
        let (contents, after) = rest.split_once(&open)?.1.split_once(&close)?;
        rest = after;
        Some(contents)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_and_endpoints_are_checked() {
        assert_eq!("s3://b/x/y/".parse::<Location>().unwrap().prefix, "x/y/");
        assert_eq!("s3://b".parse::<Location>().unwrap().to_string(), "s3://b");
        for bad in ["b", "s3://", "s3://b//x", "s3://b/../c", "s3://b/x?y", "s3://key:secret@b"] {
            assert!(bad.parse::<Location>().is_err(), "{bad}");
        }
        assert_eq!(origin("https://s3.example.com:443/"), Some(("https", "s3.example.com".into())));
        for bad in ["s3.example.com", "ftp://a", "https://key:secret@a", "https://a/bucket"] {
            assert_eq!(origin(bad), None, "{bad}");
        }
    }
}
