//! The URL source: it polls `staticPodURL` for a Pod or a PodList.

use std::{sync::Arc, time::Duration};

use ::host::failures::Tracker;
use api_client::{BoxError, ClientConfig};
use api_types::core::Pod;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_client::{Client, Redirects, Settings, read_body};
use tokio::sync::watch;
use tracing::warn;

use super::decode;
use crate::options::ManifestUrl;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes.
const MAX_SIZE: usize = 10 << 20;

/// Sends the pods after the first valid response and after each change. Runs until the caller drops the future.
pub async fn watch(source: ManifestUrl, node: &str, pods: watch::Sender<Option<Vec<Arc<Pod>>>>) {
    // The query and the password may be credentials, and may change without making the pods other pods.
    let place = format!("{}{}", source.url.origin().ascii_serialization(), source.url.path());
    let mut reported = Vec::new();
    let tracker = Tracker::new("static pods");
    loop {
        let fetched = tokio::time::timeout(TIMEOUT, fetch(&source)).await.unwrap_or_else(|late| Err(late.into()));
        let problems = match fetched.and_then(|bytes| Ok(decode::from_url(&bytes, &place, node)?)) {
            Ok((found, warnings)) => {
                let found = Some(found.into_iter().map(Arc::new).collect());
                pods.send_if_modified(|pods| std::mem::replace(pods, found) != *pods);
                tracker.succeeded();
                warnings
            }
            // The pods of the last valid response keep running.
            Err(error) => {
                tracker.failed(format!("{place}: {error}"));
                vec![error.to_string()]
            }
        };
        for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
            warn!("static pods from {place}: {problem}");
        }
        reported = problems;
        tokio::time::sleep(source.period).await;
    }
}

async fn fetch(source: &ManifestUrl) -> Result<Bytes, BoxError> {
    // The manifests run as root, so they are never fetched with less protection than was configured.
    let settings = Settings { redirects: Redirects::WITHOUT_DOWNGRADE, ..ClientConfig::default().http_settings()? };
    let mut request = Request::get(source.url.as_str()).body(Bytes::new())?;
    request.headers_mut().clone_from(&source.headers);
    // Any of the headers may be a credential, so a redirect to another site drops them all.
    request.headers_mut().values_mut().for_each(|value| value.set_sensitive(true));
    let client = Client::new(settings);
    let response = client.send(request).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    Ok(read_body(response, MAX_SIZE).await?.into_body())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use api_client::body;
    use api_types::ApiObject;
    use http::Response;
    use hyper::{server::conn::http1, service::service_fn};
    use hyper_util::rt::TokioIo;
    use serde_json::json;
    use tokio::{net::TcpListener, sync::mpsc};

    use super::*;
    use crate::{Options, spec};

    /// A server that redirects `/old` to `/pods`, requires the header `x-key`, and gives these responses in order.
    async fn server() -> (String, mpsc::Sender<(u16, String)>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/old", listener.local_addr().unwrap());
        let (sender, responses) = mpsc::channel::<(u16, String)>(1);
        let responses = Arc::new(tokio::sync::Mutex::new(responses));
        let service = service_fn(move |request: Request<_>| {
            let responses = responses.clone();
            async move {
                let (code, text) = match request.uri().path() {
                    _ if !request.headers().contains_key("x-key") => (401, String::new()),
                    "/old" => (302, String::new()),
                    _ => responses.lock().await.recv().await.unwrap_or((500, String::new())),
                };
                Ok::<_, Infallible>(
                    Response::builder().status(code).header("location", "/pods").body(body(text)).unwrap(),
                )
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        (url, sender)
    }

    #[tokio::test]
    async fn only_valid_responses_change_the_pods() {
        let (url, responses) = server().await;
        let config = json!({"staticPodURL": url, "staticPodURLHeader": {"X-Key": ["1"]}, "httpCheckFrequency": "1ms"});
        let options = Options::from_config(&config, &flags::Flags::read(&crate::FLAGS, Vec::new()).unwrap()).unwrap();
        let (sender, mut pods) = watch::channel(None);
        tokio::spawn(watch(options.manifest_url().unwrap(), "n", sender));
        let mut after = async |sent: &[(u16, String)]| {
            for response in sent {
                responses.send(response.clone()).await.unwrap();
            }
            tokio::time::timeout(Duration::from_secs(120), pods.changed()).await.unwrap().unwrap();
            let pods = pods.borrow_and_update().clone().unwrap();
            assert!(pods.iter().all(|pod| pod.annotation(spec::CONFIG_SOURCE) == Some("http")));
            pods.iter().map(|pod| pod.name()).collect::<Vec<_>>().join(" ")
        };
        let pod =
            |name: &str| json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let list = |items| (200, json!({"kind": "PodList", "apiVersion": "v1", "items": items}).to_string());
        assert_eq!(after(&[(503, String::new()), list(json!([pod("a"), pod("b")]))]).await, "a-n b-n");
        let single = "kind: Pod\napiVersion: v1\nmetadata: {name: c}\nspec: {containers: [{name: c, image: i}]}\n";
        let invalid = [
            (404, String::new()),
            (200, "<html>".into()),
            list(json!([pod("a"), pod("-")])),
            list(json!([1])),
            list(pod("a")),
        ];
        assert_eq!(after(&[&invalid[..], &[(200, single.into())]].concat()).await, "c-n");
        assert_eq!(after(&[(200, String::new())]).await, "");
    }
}
