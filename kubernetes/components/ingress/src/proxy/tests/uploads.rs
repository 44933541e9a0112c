//! Request bodies without a length, on a route that buffers them.

use std::{fs, path::Path};

use super::*;

const CHUNKED: &str = "Host: a.test\nTransfer-Encoding: chunked\n\n";

/// `a.test` buffers bodies of up to 1 MB in the fixture's directory.
async fn buffering(backend: SocketAddr, reserve_percent: u64) -> Fixture {
    with_limit(backend, reserve_percent, Some(1_000_000)).await
}

async fn with_limit(backend: SocketAddr, reserve_percent: u64, limit: Option<u64>) -> Fixture {
    let fixture = Fixture::with_reserve(&[backend], reserve_percent).await;
    let filters = Vec::from_iter(limit.map(Filter::BodyLimit));
    let targets = to_backend("web");
    let routes = vec![Route { filters, targets, buffers_requests: true, ..Route::default() }];
    let sites = vec![site_at(80, "a.test", Site { routes, ..Site::default() })];
    fixture.proxy.update(Update { sites, ..Update::default() });
    fixture
}

/// Text in which a piece that is lost, repeated or moved shows.
fn numbers(size: usize) -> String {
    (0_u32..).flat_map(|number| format!("{number} ").into_bytes()).map(char::from).take(size).collect()
}

fn chunks(text: &str) -> String {
    text.as_bytes().chunks(7001).map(|part| format!("{:x}\n{}\n", part.len(), str::from_utf8(part).unwrap())).collect()
}

async fn upload(fixture: &Fixture, text: &str) -> String {
    fixture.ask("PUT /", &format!("{CHUNKED}{}0\n\n", chunks(text))).await
}

/// Returns the head and the body that [`echo`] has got.
async fn echoed(fixture: &Fixture, text: &str) -> (String, String) {
    let response = upload(fixture, text).await;
    // The response is chunked too.
    let echoed: String = response.split_once("\r\n\r\n").unwrap().1.split("\r\n").skip(1).step_by(2).collect();
    let (head, body) = echoed.split_once("body=").unwrap();
    (head.into(), body.into())
}

fn open_files(directory: &Path) -> usize {
    let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| target.starts_with(directory)).count()
}

async fn leaves_nothing(fixture: &Fixture) {
    until(|| open_files(fixture.directory.path()) == 0 && fixture.proxy.budget.usage().used == 0).await;
    assert_eq!(fs::read_dir(fixture.directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_body_without_a_length_arrives_whole_and_with_one() {
    let fixture = buffering(echo().await, 0).await;
    for size in [0, 10, 65_536, 65_537, 70_010, 1_000_000] {
        let text = numbers(size);
        let length = format!("content-length={size}\n");
        let (head, body) = echoed(&fixture, &text).await;
        check(&head, &[&length], &["transfer-encoding"]);
        assert!(body == text + "\n", "{size}");
    }
    let with_trailer = format!("{CHUNKED}4\ndata\n0\nA: b\n\n");
    check(&fixture.ask("PUT /", &with_trailer).await, &["content-length=4\n", "body=data\n"], &[]);
    check(&post_frames(&fixture, "text/plain", 3).await, &["HTTP/1.1", "content-length=21\n"], &[]);
    leaves_nothing(&fixture).await;
}

#[tokio::test]
async fn a_body_is_buffered_up_to_its_routes_limit_and_streams_without_one() {
    const SMALL: usize = 4 << 20;
    const FULL: u64 = 101;
    let text = numbers(SMALL + 200_000);
    for (limit, reserve_percent, size, is_buffered) in [
        (None, 0, SMALL, true),
        (None, 0, SMALL + 1, false),
        (None, 0, text.len(), false),
        (None, FULL, 200_000, false),
        (Some(8 << 20), 0, text.len(), true),
        (Some(u64::MAX), 0, text.len(), true),
        (Some(u64::MAX), FULL, 200_000, false),
    ] {
        let fixture = with_limit(echo().await, reserve_percent, limit).await;
        let (head, body) = echoed(&fixture, &text[..size]).await;
        assert_eq!(head.contains(&format!("content-length={size}\n")), is_buffered, "{limit:?} {size}");
        assert_eq!(head.contains("transfer-encoding=chunked\n"), !is_buffered, "{limit:?} {size}");
        assert!(body.strip_suffix('\n') == Some(&text[..size]), "{limit:?} {size}");
        leaves_nothing(&fixture).await;
    }
}

#[tokio::test]
async fn a_streaming_body_frees_its_file_and_does_not_end_when_it_is_abandoned() {
    let (listener, address) = listener().await;
    let fixture = with_limit(address, 0, None).await;
    let mut client = TcpStream::connect(fixture.http).await.unwrap();
    let start = format!("PUT / HTTP/1.1\n{CHUNKED}{}3\nend\n", chunks(&numbers(5 << 20))).replace('\n', "\r\n");
    let receive = async {
        let mut backend = listener.accept().await.unwrap().0;
        let mut received = Vec::new();
        while !received.ends_with(b"d\r\n") || received.len() < 5 << 20 {
            assert_ne!(backend.read_buf(&mut received).await.unwrap(), 0);
        }
        backend
    };
    let (sent, mut backend) = tokio::join!(client.write_all(start.as_bytes()), receive);
    sent.unwrap();
    until(|| open_files(fixture.directory.path()) == 0).await;
    drop(client);
    let mut rest = Vec::new();
    // The proxy may reset the connection.
    let _ = backend.read_to_end(&mut rest).await;
    assert_eq!(rest, b"");
}

#[tokio::test]
async fn a_full_disk_fails_only_the_uploads_that_need_it() {
    let fixture = buffering(echo().await, 101).await;
    let text = numbers(70_000);
    check(&upload(&fixture, &text).await, &["HTTP/1.1 507", "disk has no room"], &["PUT /"]);
    check(&upload(&fixture, &text[..65_536]).await, &["content-length=65536\n"], &[]);
    assert_eq!(fixture.status("PUT /", &format!("Host: a.test\nContent-Length: 70000\n\n{text}")).await, "200");
    leaves_nothing(&fixture).await;
}

#[tokio::test]
async fn an_upload_that_is_abandoned_or_too_large_reaches_no_backend() {
    let backend = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let fixture = buffering(backend.local_addr().unwrap(), 0).await;
    let mut client = TcpStream::connect(fixture.http).await.unwrap();
    let start = format!("PUT / HTTP/1.1\n{CHUNKED}{}", chunks(&numbers(900_000)));
    client.write_all(start.replace('\n', "\r\n").as_bytes()).await.unwrap();
    until(|| open_files(fixture.directory.path()) == 1).await;
    assert!(fixture.proxy.budget.usage().used < 500_000);
    drop(client);
    leaves_nothing(&fixture).await;

    check(&upload(&fixture, &numbers(1_000_001)).await, &["HTTP/1.1 413"], &[]);
    leaves_nothing(&fixture).await;
    backend.set_nonblocking(true).unwrap();
    assert_eq!(backend.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_buffered_body_goes_to_the_next_endpoint() {
    let closing = scripted(b"").await;
    let fixture = buffering(closing, 0).await;
    fixture.set_endpoints(&[closing, echo().await]);
    check(&upload(&fixture, "data").await, &["content-length=4\n", "body=data\n"], &[]);
}

#[tokio::test]
async fn a_call_to_a_backend_with_http2_is_answered_while_its_body_is_open() {
    for (type_, is_http2) in [("application/grpc", false), ("application/connect+proto", true)] {
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            let service =
                service_fn(|request: Request<Incoming>| async { Response::builder().body(request.into_body()) });
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            auto::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
        });
        let fixture = buffering(address, 0).await;
        fixture.set_backend("web", Backend { endpoints: vec![address], is_http2, ..Backend::default() });
        let (mut sender, connection) =
            h2::client::handshake(TcpStream::connect(fixture.http).await.unwrap()).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("http://a.test/").header("content-type", type_).body(()).unwrap();
        let (response, mut body) = sender.send_request(request, false).unwrap();
        body.send_data("message".into(), false).unwrap();
        assert_eq!(response.await.unwrap().into_body().data().await.unwrap().unwrap(), "message");
    }
}
