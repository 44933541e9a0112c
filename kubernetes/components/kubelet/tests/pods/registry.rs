//! A registry that requires a password. Each repository has an image of its own, made of the test image's layer.

use std::{convert::Infallible, fs, sync::LazyLock};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::{net::TcpListener, sync::watch};

/// `me:secret`
pub const AUTH: &str = "bWU6c2VjcmV0";
/// The test has a network namespace of its own, so the port is free.
pub const ADDRESS: &str = "127.0.0.1:5000";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// While it is true, each request for the repository `slow` waits, as a receiver.
pub static STALLS: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// Returns `address:port`.
pub async fn start() -> String {
    let blobs = fs::read_dir("/var/lib/containerd/io.containerd.content.v1.content/blobs/sha256").unwrap();
    let layer = blobs.map(|blob| blob.unwrap()).max_by_key(|blob| blob.metadata().unwrap().len()).unwrap();
    let layer = json!({
        "mediaType": "application/vnd.oci.image.layer.v1.tar",
        "digest": format!("sha256:{}", layer.file_name().display()),
        "size": layer.metadata().unwrap().len(),
    });
    let listener = TcpListener::bind(ADDRESS).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let layer = layer.clone();
            let service = service_fn(move |request| {
                let response = serve(&request, &layer);
                let is_slow = request.uri().path().starts_with("/v2/slow/");
                async move {
                    if is_slow {
                        STALLS.subscribe().wait_for(|stalls| !stalls).await.unwrap();
                    }
                    Ok::<_, Infallible>(response)
                }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

fn digest(text: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(text)))
}

/// containerd has the layer already, so the only blob that it requests is the configuration.
fn serve(request: &Request<Incoming>, layer: &serde_json::Value) -> Response<Full<Bytes>> {
    if request.headers().get(header::AUTHORIZATION).is_none_or(|given| *given != format!("Basic {AUTH}")) {
        let challenge = Response::builder().status(401).header(header::WWW_AUTHENTICATE, "Basic realm=\"test\"");
        return challenge.body(Full::default()).unwrap();
    }
    let path = request.uri().path();
    let config = json!({
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" },
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Labels": {"repository": path.split('/').nth(2)}},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    let config = config.to_string();
    let kind = "application/vnd.oci.image.config.v1+json";
    let described = json!({"mediaType": kind, "digest": digest(&config), "size": config.len()});
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": described, "layers": [layer]});
    let (kind, text) = if path.contains("/manifests/") { (MANIFEST, manifest.to_string()) } else { (kind, config) };
    let response = Response::builder().header(header::CONTENT_TYPE, kind).header(header::CONTENT_LENGTH, text.len());
    response.header("Docker-Content-Digest", digest(&text)).body(Full::from(text)).unwrap()
}
