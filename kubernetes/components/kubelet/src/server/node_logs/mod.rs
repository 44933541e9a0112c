//! `/logs/`: the files below `/var/log` and, with `enableSystemLogQuery`, the logs of services.

mod files;
mod journal;
mod query;

use std::{io, path::Path};

use api_client::{Body, BoxError};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use http::{HeaderValue, Response, Uri, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::io::AsyncRead;
use tokio_util::codec::{BytesCodec, FramedRead};

use super::HttpError;
use crate::Options;
use query::{Filters, Query};

const DIRECTORY: &str = "/var/log";

type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// `parts` are the decoded segments of the path after `logs`.
pub async fn handle(options: &Options, parts: &[&str], uri: &Uri) -> Result<Response<Body>, HttpError> {
    let root = Path::new(DIRECTORY);
    let query = if options.system_log_query() { Query::read(uri.query().unwrap_or_default())? } else { Query::None };
    match query {
        Query::None => files::serve(root, &parts.join("/"), uri.path()).await,
        Query::File(path) => files::serve(root, &path, "/").await,
        Query::Services(names, filters) => Ok(text_response(of_services(root, &names, &filters).await)),
    }
}

/// A service that the journal does not know may have a log file. As upstream, problems are reported in the text.
async fn of_services(root: &Path, names: &[String], filters: &Filters) -> Chunks {
    let units = journal::units().await;
    let (in_journal, in_files): (Vec<&String>, _) =
        names.iter().partition(|name| units.contains(*name) || units.contains(&format!("{name}.service")));
    let mut logs = Vec::new();
    if !in_journal.is_empty() {
        let read = journal::read(&in_journal, filters);
        logs.push(read.unwrap_or_else(|error| note(format!("journal output not available: {error}"))));
    }
    for name in in_files {
        logs.push(if *filters == Filters::default() {
            files::of_service(root, name).await
        } else {
            note(format!("options present and query resolved to log files for [{name}]"))
        });
    }
    futures::stream::iter(logs).flatten().boxed()
}

fn note(text: String) -> Chunks {
    futures::stream::iter([Ok(Bytes::from(format!("\n{text}\n")))]).boxed()
}

fn chunks(reader: impl AsyncRead + Send + 'static) -> Chunks {
    FramedRead::new(reader, BytesCodec::new()).map_ok(Bytes::from).boxed()
}

/// A log has text from pods, which a browser must not take for HTML.
fn text_response(chunks: Chunks) -> Response<Body> {
    let frames = chunks.map_ok(Frame::data).map_err(BoxError::from);
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
