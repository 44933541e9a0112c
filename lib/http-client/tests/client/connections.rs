//! Opening and reusing connections, TLS and HTTP/2.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, Version};
use http_client::{Client, Error, Settings};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpSocket},
};
use tokio_rustls::TlsAcceptor;

use crate::mock::{Mock, fetch, get, identity, post, response, settings};

#[tokio::test]
async fn only_a_safe_request_is_sent_again_after_a_reused_connection_closes() {
    let mock = Mock::start(|_, index| if index == 0 { response(200, "", "") } else { Vec::new() }).await;
    let client = mock.client();
    for _ in 0..2 {
        fetch(&client, get("https://a.test/")).await.unwrap();
    }
    assert_eq!(mock.take_requests().len(), 3);
    assert!(matches!(fetch(&client, post("https://a.test/")).await, Err(Error::Interrupted(_))));
    assert_eq!(mock.take_requests().len(), 1);
}

#[tokio::test]
async fn a_failure_on_a_new_connection_is_final() {
    let mock = Mock::start(|_, _| Vec::new()).await;
    assert!(matches!(fetch(&mock.client(), get("https://a.test/")).await, Err(Error::Interrupted(_))));
    assert_eq!(mock.take_requests().len(), 1);
}

#[tokio::test]
async fn the_certificate_must_have_the_host_or_the_given_name() {
    let mock = Mock::start(|_, _| response(200, "", "")).await;
    fetch(&mock.client(), get("https://127.0.0.1/")).await.unwrap();
    assert!(matches!(fetch(&mock.client(), get("https://c.test/")).await, Err(Error::Connect(_))));
    let named = Client::new(Settings { server_name: Some("a.test".try_into().unwrap()), ..mock.settings() });
    fetch(&named, get("https://c.test/")).await.unwrap();
}

#[tokio::test]
async fn a_refused_connection_has_the_message_of_go() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let client = Client::new(settings(identity().0, socket.local_addr().unwrap()));
    let error = fetch(&client, get("https://a.test/")).await.unwrap_err();
    assert_eq!(error.to_string(), "dial tcp a.test:443: connect: connection refused");
}

#[tokio::test]
async fn a_handshake_has_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new(settings(identity().0, listener.local_addr().unwrap()));
    let silent = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        tokio::time::pause();
        stream
    };
    let (result, _stream) = tokio::join!(fetch(&client, get("https://a.test/")), silent);
    assert_eq!(result.unwrap_err().to_string(), "TLS handshake timeout");
}

#[tokio::test]
async fn http2_is_negotiated_and_a_refused_stream_is_sent_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (certificate, mut config) = identity();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let settings = settings(certificate, listener.local_addr().unwrap());
    tokio::spawn(async move {
        let tls = TlsAcceptor::from(Arc::new(config));
        let stream = tls.accept(listener.accept().await.unwrap().0).await.unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        connection.accept().await.unwrap().unwrap().1.send_reset(h2::Reason::REFUSED_STREAM);
        while let Some(Ok((_, mut responder))) = connection.accept().await {
            responder.send_response(Response::new(()), false).unwrap().send_data(Bytes::new(), true).unwrap();
        }
    });
    let response = Client::new(settings).send(post("https://a.test/")).await.unwrap();
    assert_eq!(response.version(), Version::HTTP_2);
}
