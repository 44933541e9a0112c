//! An S3 server in memory with the bucket `bucket`. It lists in short pages, requires checksums as with Object Lock,
//! knows only Content-MD5 for that, and checks no signature.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;

const PAGE: usize = 7;

#[derive(Default)]
pub struct State {
    /// The contents of each object, and when it was written.
    pub objects: BTreeMap<String, (Bytes, schema::time::Time)>,
    pub requests: usize,
    /// The size of all their bodies.
    pub received_bytes: usize,
    /// Whether a page of a list has 1,000 entries, as at Amazon.
    pub has_long_pages: bool,
    /// The status and the code of the errors that the next requests get, from the last to the first.
    pub errors: Vec<(u16, &'static str)>,
    pub omits_etag: bool,
    pub refuses_conditions: bool,
    /// Whether a missing object gives 403, as in older releases of Ceph.
    pub denies_missing_keys: bool,
    /// Those of the last request.
    pub headers: http::HeaderMap,
    /// The objects that are listed, but cannot be read.
    pub archived: Vec<String>,
}

pub fn serve(listener: TcpListener) -> Arc<Mutex<State>> {
    let state = Arc::<Mutex<State>>::default();
    let shared = state.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let state = shared.clone();
        async move {
            let (head, body) = request.into_parts();
            let (mut status, mut body) = match body.collect().await {
                Ok(body) => state.lock().respond(&head, body.to_bytes()),
                Err(_) => (400, Bytes::new()),
            };
            let mut response = Response::builder();
            if let Some((first, last)) = range(&head).filter(|_| status == 200) {
                let last = last.min(body.len() - 1);
                response = response.header("content-range", format!("bytes {first}-{last}/{}", body.len()));
                (status, body) = (206, body.slice(first..=last));
            }
            let response = response.status(status);
            let response = if state.lock().omits_etag { response } else { response.header("etag", "\"0\"") };
            Ok::<_, Infallible>(response.body(Full::new(body)).unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    state
}

fn range(head: &http::request::Parts) -> Option<(usize, usize)> {
    let (first, last) = head.headers.get("range")?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

impl State {
    fn respond(&mut self, head: &http::request::Parts, body: Bytes) -> (u16, Bytes) {
        let error =
            |status, code: &str| (status, format!("<Error><Code>{code}</Code><Token>secret</Token></Error>").into());
        self.requests += 1;
        self.received_bytes += body.len();
        self.headers = head.headers.clone();
        if let Some((status, code)) = self.errors.pop() {
            return error(status, code);
        }
        let Some(name) = head.uri.path().strip_prefix("/bucket") else { return error(404, "NoSuchBucket") };
        let name = name.trim_start_matches('/');
        let has = |header| head.headers.contains_key(header);
        match head.method {
            Method::PUT if !has("content-md5") || has("x-amz-checksum-sha256") => return error(400, "InvalidRequest"),
            Method::PUT if has("if-none-match") && self.refuses_conditions => return error(501, "NotImplemented"),
            Method::PUT if has("if-none-match") && self.objects.contains_key(name) => {
                return error(412, "PreconditionFailed");
            }
            Method::PUT => drop(self.objects.insert(name.into(), (body, schema::time::now()))),
            Method::DELETE => drop(self.objects.remove(name)),
            _ if name.is_empty() => return (200, self.list(head.uri.query().unwrap_or_default()).into()),
            _ if self.archived.iter().any(|archived| archived == name) => return error(403, "InvalidObjectState"),
            _ if self.denies_missing_keys && !self.objects.contains_key(name) => return error(403, "AccessDenied"),
            _ => return self.objects.get(name).map_or(error(404, "NoSuchKey"), |(bytes, _)| (200, bytes.clone())),
        }
        (200, Bytes::new())
    }

    fn list(&self, query: &str) -> String {
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let prefix = query.get("prefix").cloned().unwrap_or_default();
        let from = query.get("continuation-token").unwrap_or(&prefix).to_string();
        let mut entries = BTreeMap::new();
        for (name, (bytes, time)) in self.objects.range(from..).filter(|(name, _)| name.starts_with(&*prefix)) {
            let size = bytes.len();
            let time = schema::time::format(*time);
            let object = format!("<Key>{name}</Key><LastModified>{time}</LastModified><Size>{size}</Size>");
            let slash = name[prefix.len()..].find('/').filter(|_| query.contains_key("delimiter"));
            match slash.map(|slash| &name[..=prefix.len() + slash]) {
                Some(dir) => entries.insert(dir, format!("<CommonPrefixes><Prefix>{dir}</Prefix></CommonPrefixes>")),
                None => entries.insert(name.as_str(), format!("<Contents>{object}</Contents>")),
            };
        }
        let mut found = entries.into_iter();
        let mut page: Vec<String> =
            found.by_ref().take(if self.has_long_pages { 1000 } else { PAGE }).map(|(_, entry)| entry).collect();
        // S3 sends the elements of each kind together.
        page.sort_by_key(|entry| entry.starts_with("<CommonPrefixes>"));
        let page = page.concat();
        let more = found.next().map_or(String::new(), |(next, _)| {
            format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>")
        });
        format!("<ListBucketResult>{more}{page}</ListBucketResult>")
    }
}
