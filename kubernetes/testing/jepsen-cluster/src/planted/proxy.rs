//! Bugs in a proxy between the clients and the API servers. The real servers answer the requests that it falsifies.

use api_client::{Body, BoxError, Client, Service};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Request};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;

use super::Bug;

/// More revisions than pass between two changes of the ConfigMaps.
const WATCH_OFFSET: i64 = 20;

impl Bug {
    pub fn proxy(self, client: Client) -> Client {
        Client::over(Service::new(tower::service_fn(move |mut request: Request<Body>| {
            let client = client.clone();
            async move {
                let uri = request.uri().to_string();
                let is_watch = uri.contains("watch=true");
                if let Some(falsified) =
                    self.falsify(request.method(), &uri, is_watch).filter(|_| uri.contains("/configmaps"))
                {
                    *request.uri_mut() = falsified.parse()?;
                }
                let response = client.send(request).await?;
                Ok::<_, BoxError>(if self == Self::WatchReordered && is_watch {
                    response.map(swap_chunks)
                } else {
                    response
                })
            }
        })))
    }

    fn falsify(self, method: &Method, uri: &str, is_watch: bool) -> Option<String> {
        let with = |parameter: &str| format!("{uri}{}{parameter}", if uri.contains('?') { '&' } else { '?' });
        let moved = |offset: i64| {
            let (before, version) = uri.split_once("resourceVersion=")?;
            let (version, after) = version.split_once('&').unwrap_or((version, ""));
            Some(format!("{before}resourceVersion={}&{after}", version.parse::<i64>().ok()? + offset))
        };
        match self {
            Self::WritesNotStored if method == Method::PATCH && rand::random_bool(0.1) => Some(with("dryRun=All")),
            Self::StaleReads if method == Method::GET && !is_watch => Some(with("resourceVersion=0")),
            Self::WatchGap if is_watch => moved(WATCH_OFFSET),
            Self::WatchRepeats if is_watch => moved(-WATCH_OFFSET),
            _ => None,
        }
    }
}

/// The API server sends whole events in each chunk.
fn swap_chunks(body: Body) -> Body {
    let swapped = body
        .into_data_stream()
        .chunks(2)
        .flat_map(|pair: Vec<Result<Bytes, BoxError>>| futures::stream::iter(pair.into_iter().rev()));
    StreamBody::new(swapped.map_ok(Frame::data)).boxed_unsync()
}
