use std::time::Duration;

use futures::stream;
use http::Request;
use http_body_util::{BodyExt, StreamBody};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    budget::{Pool, unsent::STALLED_AFTER},
    http::body,
    server::listener::serve_http,
};

const OBJECT_BYTES: usize = 4 << 20;
/// Enough responses to exceed a flow's part of the account.
const MANY: usize = 20;

/// Answers `/USER/KIND` with a large object. The tests' clock is paused, so their sleeps take no time.
struct Fixture {
    pool: Arc<Pool>,
    object: Bytes,
}

impl Fixture {
    fn start() -> Fixture {
        let pool = Arc::new(Pool::new(2, 32 * OBJECT_BYTES));
        let unsent = pool.unsent.clone();
        tokio::spawn(async move { unsent.enforce().await });
        Fixture { pool, object: vec![b'x'; OBJECT_BYTES].into() }
    }

    fn connect(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(1 << 16);
        let pool = self.pool.clone();
        let object = self.object.clone();
        let handle = move |mut request: Request<Incoming>| {
            let path = request.uri().path().to_owned();
            let (user, kind) = path[1..].split_once('/').unwrap();
            let object = object.clone();
            let mut response = match kind {
                "upgrade" => {
                    let upgrade = hyper::upgrade::on(&mut request);
                    tokio::spawn(async move { TokioIo::new(upgrade.await.unwrap()).write_all(&object).await });
                    body::response(101, "text/plain", "")
                }
                "stream" => Response::new(StreamBody::new(stream::iter([Ok(Frame::data(object))])).boxed_unsync()),
                _ => body::response(200, "text/plain", object),
            };
            if user != "nobody" {
                response.extensions_mut().insert(Owner { flow: pool.id(user), pauses: kind == "log" });
            }
            async { response }
        };
        let edge = Edge::new(self.pool.unsent.clone());
        tokio::spawn(serve_http(server, edge, 1000, CancellationToken::new(), handle));
        client
    }

    async fn http1(&self, path: &str) -> DuplexStream {
        let mut client = self.connect();
        let headers = if path.ends_with("upgrade") { "Connection: upgrade\r\nUpgrade: a" } else { "Connection: close" };
        client.write_all(format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
        client
    }

    fn has_room(&self, user: &str) -> bool {
        !self.pool.account.is_congested(self.pool.id(user))
    }
}

/// Whether the rest of the connection has the whole object, of which `read` bytes are gone.
async fn is_whole(mut client: DuplexStream, read: usize) -> bool {
    read + tokio::io::copy(&mut client, &mut tokio::io::sink()).await.unwrap() as usize > OBJECT_BYTES
}

#[tokio::test(start_paused = true)]
async fn only_the_stalled_connections_of_a_congested_flow_are_closed() {
    for kind in ["object", "stream", "upgrade"] {
        let fixture = Fixture::start();
        let path = format!("/alice/{kind}");
        let paused = fixture.http1(&format!("/bob/{kind}")).await;
        let mut reader = fixture.http1(&path).await;
        let mut unread = Vec::new();
        for _ in 0..MANY {
            unread.push(fixture.http1(&path).await);
        }
        for second in 0..8 {
            // A stall is defined by time, which is paused here and advances at once.
            sleep(STALLED_AFTER / 5).await;
            reader.read_exact(&mut [0; 1000]).await.unwrap();
            assert!(second > 3 || !fixture.has_room("alice"), "{kind}");
            assert!(fixture.has_room("bob"), "{kind}");
        }
        assert!(fixture.has_room("alice"), "{kind}");
        assert!(is_whole(reader, 8000).await && is_whole(paused, 0).await, "{kind}");
        assert!(!is_whole(unread.remove(0), 0).await, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_http2_streams_are_reset_and_their_connection_goes_on() {
    // A window of 0 keeps a chunk in hyper, and any other in h2.
    for (kind, window) in [("object", 0), ("object", 1 << 16), ("stream", 1 << 16)] {
        let fixture = Fixture::start();
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(window).initial_connection_window_size(1 << 30);
        let (mut sender, connection) = builder.handshake(TokioIo::new(fixture.connect())).await.unwrap();
        tokio::spawn(connection);
        let request = || Request::get(format!("https://a/alice/{kind}")).body(String::new()).unwrap();
        let mut responses = Vec::new();
        for _ in 0..=MANY {
            responses.push(sender.send_request(request()).await.unwrap());
        }
        let mut reader = responses.remove(0);
        let mut read = 0;
        for second in 0..8 {
            // A stall is defined by time, which is paused here and advances at once.
            sleep(STALLED_AFTER / 5).await;
            assert!(second > 3 || !fixture.has_room("alice"), "{kind} {window}");
            while read < (second + 1) * window as usize {
                read += reader.frame().await.unwrap().unwrap().into_data().unwrap().len();
            }
        }
        assert!(fixture.has_room("alice"), "{kind} {window}");
        assert_eq!(sender.send_request(request()).await.unwrap().status(), 200);
        if window > 0 {
            assert_eq!(read + reader.collect().await.unwrap().to_bytes().len(), OBJECT_BYTES);
            assert!(responses.remove(0).collect().await.is_err(), "{kind}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_stream_resumes_when_the_responses_are_read() {
    let fixture = Fixture::start();
    let mut clients = Vec::new();
    for _ in 0..MANY {
        clients.push(fixture.http1("/alice/object").await);
    }
    // The clock is paused, so this ends once the server has nothing left to do.
    sleep(Duration::from_millis(1)).await;
    let mut log = tokio::spawn(is_whole(fixture.http1("/alice/log").await, 0));
    let began = Instant::now();
    assert!(timeout(Duration::from_millis(1), &mut log).await.is_err());
    for client in clients {
        assert!(is_whole(client, 0).await);
    }
    assert!(log.await.unwrap());
    assert!(began.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn responses_without_an_owner_take_no_room_from_the_flows_and_are_closed() {
    let fixture = Fixture::start();
    let mut clients = Vec::new();
    for _ in 0..3 * MANY {
        clients.push(fixture.http1("/nobody/object").await);
    }
    for _ in 0..10 {
        // A stall is defined by time, which is paused here and advances at once.
        sleep(STALLED_AFTER / 15).await;
        assert!(fixture.has_room("alice"));
    }
    assert!(!is_whole(clients.remove(0), 0).await);
}
