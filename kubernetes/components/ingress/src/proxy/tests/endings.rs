//! Responses that end early, or come before their request has ended.

use super::*;
use crate::config::{BackendTls, Trust};

#[tokio::test]
async fn a_response_that_is_reset_without_an_error_code_is_not_whole() {
    let (listener, address) = listener().await;
    let fixture = Fixture::new(&[]).await;
    fixture.set_backend("web", Backend { endpoints: vec![address], is_http2: true, ..Backend::default() });
    let (streams, mut stream) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            let mut body = respond.send_response(Response::new(()), false).unwrap();
            body.send_data(Bytes::from("half"), false).unwrap();
            streams.send(body).unwrap();
        }
    });
    let mut client = TcpStream::connect(fixture.http).await.unwrap();
    let mut response = Vec::new();
    client.write_all(b"GET /app HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").await.unwrap();
    while !response.ends_with(b"half\r\n") {
        response.push(client.read_u8().await.unwrap());
    }
    stream.recv().await.unwrap().send_reset(h2::Reason::NO_ERROR);
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "");
}

#[tokio::test]
async fn a_client_may_finish_the_upload_that_a_backend_has_refused() {
    let (listener, address) = listener().await;
    let fixture = Fixture::new(&[address]).await;
    let mut client = TcpStream::connect(fixture.http).await.unwrap();
    let mut response = Vec::new();
    client.write_all(b"POST /app HTTP/1.1\r\nHost: a.test\r\nContent-Length: 300004\r\n\r\ndata").await.unwrap();
    let mut backend = listener.accept().await.unwrap().0;
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\ndata") {
        request.push(backend.read_u8().await.unwrap());
    }
    backend.write_all(b"HTTP/1.1 413 \r\nConnection: close\r\nContent-Length: 2\r\n\r\nno").await.unwrap();
    backend.shutdown().await.unwrap();
    // The proxy has given up the upload when it closes its side.
    backend.read_to_end(&mut request).await.unwrap();
    while !response.ends_with(b"\r\n\r\nno") {
        response.push(client.read_u8().await.unwrap());
    }
    client.write_all(&vec![b'x'; 300_000]).await.unwrap();
    client.write_all(b"GET /missing HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").await.unwrap();
    client.read_to_end(&mut response).await.unwrap();
    check(&String::from_utf8_lossy(&response), &["HTTP/1.1 413", "HTTP/1.1 404"], &[]);
}

#[tokio::test]
async fn a_transfer_coding_is_not_dropped_from_a_body_that_has_it() {
    for (coding, status) in [("gzip, chunked", "502"), ("Chunked", "200")] {
        let response = format!("HTTP/1.1 200 \r\nTransfer-Encoding: {coding}\r\n\r\n1\r\nx\r\n0\r\n\r\n");
        let fixture = Fixture::new(&[scripted(response.leak().as_bytes()).await]).await;
        assert_eq!(fixture.status("GET /app", "Host: a.test\n\n").await, status);
    }
}

#[tokio::test]
async fn a_connection_does_not_reach_the_next_user_of_its_port() {
    for (transport, gateway) in [(Transport::Tls, 0), (Transport::Http, 1)] {
        let fixture = Fixture::new(&[]).await;
        let mut client = TcpStream::connect(fixture.http).await.unwrap();
        let mut response = Vec::new();
        client.write_all(b"HEAD / HTTP/1.1\r\nHost: a.test\r\n\r\n").await.unwrap();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(client.read_u8().await.unwrap());
        }
        let frontends = vec![(80, Some(Frontend { transport, public_port: 80, gateway }))];
        fixture.proxy.update(Update { frontends, ..Update::default() });
        client.write_all(b"GET /secure HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(&response[9..12], "421");
    }
}

#[tokio::test]
async fn untidy_heads_reach_a_client_with_http2() {
    let cookies = format!("HTTP/1.1 200 \r\n{}Content-Length: 0\r\n\r\n", "Set-Cookie: a=\r\n".repeat(120));
    for (response, name, count) in
        [("HTTP/1.1 204 \r\nContent-Length: 2\r\n\r\n{}", "content-length", 0), (&*cookies.leak(), "set-cookie", 120)]
    {
        let fixture = Fixture::new(&[scripted(response.as_bytes()).await]).await;
        let pem = certificate::self_signed("a.test").unwrap();
        fixture.set_routing(Some(&pem), &[]);
        let request = Request::get("https://a.test/app").body(Full::default()).unwrap();
        let passed = fixture.connect_http2(&pem).await.unwrap().send_request(request).await.unwrap();
        assert_eq!(passed.status().as_str(), &response[9..12]);
        assert_eq!(passed.headers().get_all(name).iter().count(), count);
    }
}

#[tokio::test]
async fn tls_without_close_notify_ends_a_body_unless_its_framing_shows_a_cut() {
    let key = certificate::self_signed("web").unwrap().load().unwrap();
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(key));
    let config = rustls::ServerConfig::builder().with_no_client_auth().with_cert_resolver(resolver);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    for (rest, is_whole) in [("\r\nok", true), ("Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n", false)] {
        let (listener, address) = listener().await;
        let fixture = Fixture::new(&[]).await;
        let tls = Some(BackendTls { trust: Trust::Unverified, ..BackendTls::default() });
        fixture.set_backend("web", Backend { endpoints: vec![address], tls, ..Backend::default() });
        let backend = async {
            let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(format!("HTTP/1.1 200 \r\n{rest}").as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        };
        let ((), response) = tokio::join!(backend, fixture.ask("GET /app", "Host: a.test\n\n"));
        assert_eq!(response.ends_with("ok\r\n0\r\n\r\n"), is_whole, "{response}");
    }
}
