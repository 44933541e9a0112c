//! Serves log files and lists their directories.

#![allow(clippy::disallowed_methods, reason = "the node's logs, never a volume")]

use std::{fs, io, path::Path};

use api_client::{Body, body};
use host::tree;
use http::{HeaderValue, Response, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Chunks, HttpError, chunks, note, text_response};
use crate::server::unknown_path;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

enum Entry {
    File(fs::File),
    /// The sorted names. Those of directories end with a slash.
    Directory(Vec<String>),
}

/// Links are followed only if they end below `root`: pods that mount the log directory can create links in it.
fn open_blocking(root: &Path, path: &str) -> io::Result<Entry> {
    let root = root.canonicalize()?;
    let resolved = root.join(path.trim_start_matches('/')).canonicalize()?;
    // What exists elsewhere is not revealed either.
    let relative = resolved.strip_prefix(&root).map_err(|_| io::ErrorKind::NotFound)?;
    let opened = tree::open_beneath(tree::open_directory(&root)?, &Path::new(".").join(relative))?;
    let path = tree::proc_path(&opened);
    let kind = fs::metadata(&path)?.file_type();
    if kind.is_file() {
        return fs::File::open(&path).map(Entry::File);
    }
    // Anything else, such as a FIFO or a device, fails here.
    let entries = fs::read_dir(&path)?.flatten().map(|entry| {
        let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
        format!("{}{slash}", entry.file_name().to_string_lossy())
    });
    let mut names: Vec<String> = entries.collect();
    names.sort();
    Ok(Entry::Directory(names))
}

async fn open(root: &Path, path: &str) -> io::Result<Entry> {
    let root = root.to_owned();
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || open_blocking(&root, &path)).await?
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidInput)
}

/// `url_path` is the path as the client sent it. A listing's links are relative, so its URL must end with a slash.
pub async fn serve(root: &Path, path: &str, url_path: &str) -> Result<Response<Body>, HttpError> {
    let internal = |error: &dyn std::error::Error| HttpError::internal(error.to_string());
    match open(root, path).await {
        Ok(Entry::File(file)) => Ok(text_response(chunks(tokio::fs::File::from_std(file)))),
        Ok(Entry::Directory(_)) if !url_path.ends_with('/') => {
            let location = format!("./{}/", url_path.rsplit('/').next().unwrap_or_default());
            let response = Response::builder().status(StatusCode::MOVED_PERMANENTLY).header(header::LOCATION, location);
            response.body(body("")).map_err(|error| internal(&error))
        }
        Ok(Entry::Directory(names)) => {
            let mut response = Response::new(body(listing(&names)));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
            Ok(response)
        }
        Err(error) if is_missing(&error) => Err(unknown_path()),
        Err(error) => Err(internal(&error)),
    }
}

fn listing(names: &[String]) -> String {
    let links = names.iter().map(|name| {
        let text = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        format!("<a href=\"{}\">{text}</a>\n", utf8_percent_encode(name, ESCAPED))
    });
    format!("<!doctype html>\n<pre>\n{}</pre>\n", links.collect::<Vec<_>>().concat())
}

/// The first of the usual files for a service's log.
pub async fn of_service(root: &Path, name: &str) -> Chunks {
    for path in [name.to_owned(), format!("{name}.log"), format!("{name}/{name}.log")] {
        match open(root, &path).await {
            Ok(Entry::File(file)) => return chunks(tokio::fs::File::from_std(file)),
            Err(error) if !is_missing(&error) => return note(format!("error getting log for {name}: {error}")),
            _ => {}
        }
    }
    note(format!("log not found for {name}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use futures::TryStreamExt;
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn only_files_below_the_directory_are_served() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().join("log");
        let outside = temporary.path().join("outside");
        fs::create_dir_all(root.join("app")).unwrap();
        fs::write(&outside, "secret").unwrap();
        fs::write(root.join("app/app.log"), "line\n").unwrap();
        fs::write(root.join("app/<b>\".log"), "").unwrap();
        symlink(root.join("app/app.log"), root.join("inner")).unwrap();
        symlink(&outside, root.join("outer")).unwrap();
        let mode = rustix::fs::Mode::RWXU;
        rustix::fs::mknodat(rustix::fs::CWD, root.join("fifo"), rustix::fs::FileType::Fifo, mode, 0).unwrap();

        let text = async |path: &str| {
            let response = serve(&root, path, "/").await.map_err(|error| error.0)?;
            Ok::<_, StatusCode>(String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap())
        };
        assert_eq!(text("inner").await.unwrap(), "line\n");
        assert!(text("").await.unwrap().contains("<a href=\"app/\">app/</a>\n"));
        assert!(text("app").await.unwrap().contains("<a href=\"%3Cb%3E%22.log\">&lt;b&gt;\".log</a>\n"));
        for path in ["outer", "../outside", "..", outside.to_str().unwrap(), "fifo", "missing", "a\0"] {
            assert_eq!(text(path).await, Err(StatusCode::NOT_FOUND), "{path}");
        }
        assert_eq!(serve(&root, "app", "/logs/app").await.unwrap().headers()[header::LOCATION], "./app/");

        let log = async |name| of_service(&root, name).await.try_collect::<Vec<_>>().await.unwrap().concat();
        assert_eq!((log("app").await, log("outer").await), (b"line\n".into(), b"\nlog not found for outer\n".into()));
    }
}
