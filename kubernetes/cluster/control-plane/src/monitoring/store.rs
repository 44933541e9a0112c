//! The page `etcd`: the embedded store's `/metrics`, read from its Unix socket.

use std::path::PathBuf;

use api_client::{BoxError, metrics::Pages};
use cluster_config::data_dir::DataDir;
use host::supervisor::Supervisor;
use http::{Request, header};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;

pub fn serve(supervisor: &mut Supervisor, pages: &Pages, data_dir: &DataDir) {
    let socket = data_dir.store_socket();
    super::hold(supervisor, pages.register("etcd", move || read(socket.clone())));
}

async fn read(socket: PathBuf) -> Result<String, BoxError> {
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The connection ends when `sender` is dropped.
    let exchange = async move {
        let request = Request::get("/metrics").header(header::HOST, "localhost").body(String::new())?;
        let (parts, text) = sender.send_request(request).await?.into_parts();
        let text = String::from_utf8(text.collect().await?.to_bytes().into())?;
        if parts.status.is_success() {
            Ok(text)
        } else {
            Err(format!("the store answers {}: {text}", parts.status).into())
        }
    };
    tokio::join!(exchange, connection).0
}
