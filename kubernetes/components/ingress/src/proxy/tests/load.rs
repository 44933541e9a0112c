//! Slow clients, hung backends, and servers that limit their streams.

use super::*;

/// A backend with 3 streams for each HTTP/2 connection. It sends `/app/N` N chunks of 16 KiB, and never ends the body.
async fn endless() -> SocketAddr {
    static CHUNK: [u8; 16 * 1024] = [b'x'; 16 * 1024];
    let service = service_fn(|request: Request<Incoming>| async move {
        let count = request.uri().path()["/app/".len()..].parse().unwrap();
        let chunks = futures::stream::repeat_with(|| Ok::<_, Infallible>(Frame::data(Bytes::from_static(&CHUNK))));
        Response::builder().body(StreamBody::new(chunks.take(count).chain(futures::stream::pending())))
    });
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut builder = auto::Builder::new(TokioExecutor::new());
            builder.http2().max_concurrent_streams(3);
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service).into_owned());
        }
    });
    address
}

async fn connect(fixture: &Fixture, stream_window: u32) -> http2::SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(TcpStream::connect(fixture.http).await.unwrap());
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (sender, connection) = builder.initial_stream_window_size(stream_window).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn get(url: &str) -> Request<Full<Bytes>> {
    Request::get(url).body(Full::default()).unwrap()
}

#[tokio::test]
async fn streams_beyond_a_servers_limit_get_further_connections() {
    let fixture = Fixture::new(&[]).await;
    fixture.set_backend("web", Backend { endpoints: vec![endless().await], is_http2: true, ..Backend::default() });
    let mut sender = connect(&fixture, 65_535).await;
    let calls = futures::future::try_join_all((0..20).map(|_| sender.send_request(get("http://a.test/app/0"))));
    // A call that waits for a stream would never end.
    let responses = tokio::time::timeout(Duration::from_secs(60), calls).await.unwrap().unwrap();
    assert!(responses.iter().all(|response| response.status() == 200));
}

#[tokio::test]
async fn a_connection_is_busy_until_its_response_is_written() {
    let fixture = Fixture::new(&[]).await;
    let (listener, address) = listener().await;
    let client = TcpStream::connect(address).await.unwrap();
    let (stream, peer) = listener.accept().await.unwrap();
    let account = fixture.proxy.budget.open();
    let frontend = fixture.proxy.table().frontends[&80];
    tokio::spawn(connection::serve(fixture.proxy.clone(), stream, peer, 80, frontend, account.clone()));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (mut sender, connection) = builder.initial_stream_window_size(1).handshake(TokioIo::new(client)).await.unwrap();
    tokio::spawn(connection);

    let response = sender.send_request(get("http://a.test/missing")).await.unwrap();
    until(|| account.sent() == 1).await;
    assert!(account.has_unsent_data() && account.idle_time().is_zero());
    let size = response.collect().await.unwrap().to_bytes().len();
    assert_eq!((account.sent(), account.has_unsent_data()), (size as u64, false));
}

#[tokio::test]
async fn a_response_in_the_kernel_is_charged_also_after_the_close() {
    let response = [&b"HTTP/1.1 200 \r\nContent-Length: 50000\r\n\r\n"[..], &[b'x'; 50_000]].concat();
    let fixture = Fixture::new(&[scripted(response.leak()).await]).await;
    let client = TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(2048).unwrap();
    let mut client = client.connect(fixture.http).await.unwrap();
    client.write_all(b"GET /app HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").await.unwrap();
    client.readable().await.unwrap();
    fixture.proxy.budget.tick();
    // The connection alone is 24 KiB, and with its request 56 KiB.
    until(|| fixture.proxy.budget.usage().used > 57 * 1024).await;
    let mut response = Vec::new();
    client.read_to_end(&mut response).await.unwrap();
    assert!(response.ends_with(&[b'x'; 50_000]));
    until(|| fixture.proxy.budget.usage().used == 0).await;
}

#[tokio::test]
async fn an_upload_that_the_backend_does_not_read_ends_with_its_client() {
    let (_unread, address) = listener().await;
    let fixture = Fixture::new(&[address]).await;
    let mut sender = connect(&fixture, 65_535).await;
    let upload = Request::post("http://a.test/app").body(vec![0; 16 << 20].into()).unwrap();
    let response = sender.send_request(upload);
    // The whole window is charged only for data that has waited for a tick.
    until(|| fixture.proxy.budget.usage().used > 1 << 20).await;
    fixture.proxy.budget.shed();
    assert!(response.await.is_err());
    until(|| fixture.proxy.budget.usage().used == 0).await;
}

#[tokio::test]
async fn stalled_downloads_and_hung_backends_make_room_for_others() {
    for (path, streams) in [("1000", 5), ("0", 40)] {
        let fixture = Fixture::new(&[echo().await]).await;
        fixture.set_backend(
            "endless",
            Backend { endpoints: vec![endless().await], is_http2: path == "0", ..Backend::default() },
        );
        let source = Source { namespace: "greedy".into(), ..Source::default() };
        let site = Site {
            routes: vec![Route { source, targets: to_backend("endless"), ..Route::default() }],
            ..Site::default()
        };
        let settings = Some(Settings { memory_limit: Some(16 << 20), ..Settings::default() });
        fixture.proxy.update(Update { settings, sites: vec![site_at(80, "greedy.test", site)], ..Update::default() });

        // It is the oldest connection, and silent while the others come.
        let mut modest = connect(&fixture, 65_535).await;
        modest.send_request(get("http://a.test/app")).await.unwrap().collect().await.unwrap();
        let mut held = Vec::new();
        for _ in 0..10 {
            let mut sender = connect(&fixture, 1024).await;
            for _ in 0..streams {
                held.push(sender.send_request(get(&format!("http://greedy.test/app/{path}"))).await);
            }
        }
        let usage = || fixture.proxy.budget.usage();
        until(|| usage().shed > 0 && usage().used <= usage().limit).await;
        assert_eq!(modest.send_request(get("http://a.test/app")).await.unwrap().status(), 200);
        drop((held, modest));
        until(|| usage().used == 0).await;
    }
}

#[tokio::test]
async fn a_flood_is_accepted_no_faster_than_it_is_served() {
    let fixture = Fixture::new(&[]).await;
    fixture.proxy.budget.set_limit(Some(16 << 20));
    let other = fixture.proxy.budget.open();
    other.grow(2 << 20);
    let (listener, address) = listener().await;
    let _clients: Vec<_> = (0..50).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
    let mut accepting = std::pin::pin!(fixture.proxy.clone().accept(Arc::new(listener), 80));
    let mut open = 1;
    std::future::poll_fn(|context| {
        let _ = accepting.as_mut().poll(context);
        let before = std::mem::replace(&mut open, fixture.proxy.budget.usage().connections);
        assert!(open <= before + 1, "{before} {open}");
        if open == 51 { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
}
