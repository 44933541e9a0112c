//! The headers of requests, and the responses that are accepted.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use http_client::{Client, Error, Settings};

use crate::mock::{BODY_BYTES_MAX, Mock, fetch, get, header, response};

async fn answered_with(bytes: impl Into<Vec<u8>>) -> Result<String, Error> {
    let bytes = bytes.into();
    let mock = Mock::start(move |_, _| bytes.clone()).await;
    fetch(&mock.client(), get("https://a.test/")).await
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn a_request_has_the_headers_of_go() {
    let mock = Mock::start(|_, _| response(200, "", "")).await;
    fetch(&mock.client(), get("https://me:p%40@a.test:8443/b?c")).await.unwrap();
    let plain = Client::new(Settings { http2: false, gzip: false, ..mock.settings() });
    fetch(&plain, get("https://a.test:443/")).await.unwrap();
    let requests = mock.take_requests();
    assert!(requests[0].starts_with("GET /b?c HTTP/1.1\r\n"));
    assert!(header(&requests[0], "User-Agent").unwrap().starts_with("rudder/"));
    assert_eq!(header(&requests[0], "Host"), Some("a.test:8443"));
    assert_eq!(header(&requests[0], "Accept-Encoding"), Some("gzip"));
    assert_eq!(header(&requests[0], "Authorization"), Some("Basic bWU6cEA="));
    assert_eq!(header(&requests[1], "Host"), Some("a.test:443"));
    assert_eq!(header(&requests[1], "Accept-Encoding"), None);
}

#[tokio::test]
async fn what_go_accepts_is_accepted() {
    for bytes in [
        b"HTTP/1.0 200 OK\r\n\r\ntext".to_vec(),
        b"HTTP/1.1 200\nContent-Length: 4\n\ntext".to_vec(),
        [&b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\n"[..], &response(200, "", "text")].concat(),
        response(200, "Folded: a\r\n b\r\nWith Space : c\r\n", "text"),
        response(200, &"Set-Cookie: a=b\r\n".repeat(500), "text"),
        response(200, "Content-Encoding: GZIP\r\n", [gzip("te"), gzip("xt")].concat()),
    ] {
        let shown = String::from_utf8_lossy(&bytes).into_owned();
        assert_eq!(answered_with(bytes).await.expect(&shown), "200 text");
    }
}

#[tokio::test]
async fn a_body_that_is_cut_short_is_an_error() {
    for text in [
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\ntext",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\ntext\r\n",
    ] {
        assert!(matches!(answered_with(text).await, Err(Error::Interrupted(_))), "{text}");
    }
    let cut = response(200, "Content-Encoding: gzip\r\n", &gzip("text")[..15]);
    assert!(matches!(answered_with(cut).await, Err(Error::Gzip(_))));
}

#[tokio::test]
async fn the_limit_also_applies_after_decoding() {
    let largest = "a".repeat(BODY_BYTES_MAX);
    answered_with(response(200, "Content-Encoding: gzip\r\n", gzip(&largest))).await.unwrap();
    let larger = largest + "a";
    for bytes in [response(200, "", &larger), response(200, "Content-Encoding: gzip\r\n", gzip(&larger))] {
        assert!(matches!(answered_with(bytes).await, Err(Error::TooLarge(BODY_BYTES_MAX))));
    }
}
