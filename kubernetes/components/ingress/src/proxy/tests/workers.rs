//! Workers with threads of their own.

use std::collections::BTreeSet;

use super::*;

/// A backend that responds with the port from which the request has come.
async fn naming_ports() -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            let respond =
                move |_| async move { Response::builder().body(Full::<Bytes>::from(peer.port().to_string())) };
            let builder = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service_fn(respond)).into_owned());
        }
    });
    address
}

#[tokio::test]
async fn clients_are_spread_over_the_workers_which_share_no_connection_to_a_backend() {
    const WORKERS: usize = 3;
    for is_http2 in [false, true] {
        let fixture = Fixture::with_workers(&[], 0, Workers::start(WORKERS, "worker").unwrap()).await;
        fixture.set_backend("web", Backend { endpoints: vec![naming_ports().await], is_http2, ..Backend::default() });
        let mut clients = Vec::new();
        let mut ports = BTreeSet::new();
        for _ in 0..WORKERS {
            let stream = TokioIo::new(TcpStream::connect(fixture.http).await.unwrap());
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            let request = Request::get("/app").header("host", "a.test").body(Full::<Bytes>::default()).unwrap();
            let response = sender.send_request(request).await.unwrap();
            assert_eq!(response.status(), 200);
            ports.insert(response.collect().await.unwrap().to_bytes());
            clients.push(sender);
        }
        assert_eq!(ports.len(), WORKERS, "{ports:?}");
        drop(clients);
        fixture.proxy.drain().await;
    }
}
