//! Request bodies without a length, on a route that buffers them.

use std::{fs, path::Path};

use super::*;

const CHUNKED: &str = "Host: a.test\nTransfer-Encoding: chunked\n\n";

/// `a.test` buffers bodies of up to 1 MB in the fixture's directory.
async fn buffering(backend: SocketAddr, reserve_percent: u64) -> Fixture {
    let fixture = Fixture::with_reserve(&[backend], reserve_percent).await;
    let filters = vec![Filter::BodyLimit(1_000_000)];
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
        let response = upload(&fixture, &text).await;
        // The response is chunked too.
        let echoed: String = response.split_once("\r\n\r\n").unwrap().1.split("\r\n").skip(1).step_by(2).collect();
        let (head, body) = echoed.split_once("body=").unwrap();
        check(head, &[&length], &["transfer-encoding"]);
        assert!(body == text + "\n", "{size}");
    }
    let with_trailer = format!("{CHUNKED}4\ndata\n0\nA: b\n\n");
    check(&fixture.ask("PUT /", &with_trailer).await, &["content-length=4\n", "body=data\n"], &[]);
    check(&post_frames(&fixture, "text/plain", 3).await, &["HTTP/1.1", "content-length=21\n"], &[]);
    leaves_nothing(&fixture).await;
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
