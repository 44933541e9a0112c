//! Responses that end early, or come before their request has ended.

use super::*;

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
