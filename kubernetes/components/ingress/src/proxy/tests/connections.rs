//! HTTP/1 connections to backends, which the client's task drives.

use tokio::{io::AsyncRead, runtime::Handle, time::timeout};

use super::*;

const GET: &[u8] = b"GET /app HTTP/1.1\r\nHost: a.test\r\n\r\n";
const POST: &[u8] = b"POST /app HTTP/1.1\r\nHost: a.test\r\nContent-Length: 0\r\n\r\n";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

async fn read_through(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap().into());
    }
    text
}

/// Answers the request that the client has sent.
async fn answer(backend: &mut TcpStream, client: &mut TcpStream) {
    read_through(backend, "\r\n\r\n").await;
    backend.write_all(OK).await.unwrap();
    check(&read_through(client, "\r\n\r\nok").await, &["HTTP/1.1 200"], &[]);
}

/// Returns the proxy, its backend's listener, and both ends of a request.
async fn begin(request: &[u8]) -> (Fixture, TcpListener, TcpStream, TcpStream) {
    let (listener, address) = listener().await;
    let fixture = Fixture::new(&[address]).await;
    let mut client = TcpStream::connect(fixture.http).await.unwrap();
    client.write_all(request).await.unwrap();
    let backend = listener.accept().await.unwrap().0;
    (fixture, listener, client, backend)
}

#[tokio::test]
async fn a_connection_is_used_again_and_has_no_task() {
    let (_fixture, _listener, mut client, mut backend) = begin(GET).await;
    for _ in 0..3 {
        answer(&mut backend, &mut client).await;
        // The proxy's timer, its two listeners and the client's connection.
        until(|| Handle::current().metrics().num_alive_tasks() == 4).await;
        client.write_all(GET).await.unwrap();
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_as_soon_as_the_backend_ends_or_misuses_it() {
    for extra in ["", "HTTP/1.1 408 \r\n\r\n"] {
        let (_fixture, listener, mut client, mut backend) = begin(GET).await;
        answer(&mut backend, &mut client).await;
        if extra.is_empty() { backend.shutdown().await } else { backend.write_all(extra.as_bytes()).await }.unwrap();
        // The proxy's timer would close it too.
        assert_eq!(timeout(backend::IDLE_TIMEOUT * 9 / 10, backend.read(&mut [0])).await.unwrap().unwrap(), 0);
        client.write_all(POST).await.unwrap();
        answer(&mut listener.accept().await.unwrap().0, &mut client).await;
    }
}

#[tokio::test]
async fn an_upload_goes_on_while_the_client_reads_none_of_the_response() {
    // It is more than all buffers on the way hold.
    const SIZE: usize = 16 << 20;
    let head = format!("POST /app HTTP/1.1\r\nHost: a.test\r\nContent-Length: {SIZE}\r\n\r\n");
    let (fixture, _listener, mut client, mut backend) = begin(head.as_bytes()).await;
    read_through(&mut backend, "\r\n\r\n").await;
    let data = vec![b'x'; SIZE];
    let (mut reader, mut writer) = backend.split();
    let responding = async {
        writer.write_all(format!("HTTP/1.1 200 \r\nContent-Length: {SIZE}\r\n\r\n").as_bytes()).await.unwrap();
        writer.write_all(&data).await.unwrap();
    };
    let asking = async {
        // A download is charged in full once it piles up.
        until(|| fixture.proxy.budget.usage().used > 320 * 1024).await;
        let mut received = vec![0; SIZE];
        tokio::try_join!(client.write_all(&data), reader.read_exact(&mut received)).unwrap();
        read_through(&mut client, "\r\n\r\n").await;
        client.read_exact(&mut received).await.unwrap();
    };
    // A stalled upload causes no event.
    timeout(Duration::from_secs(60), async { tokio::join!(responding, asking) }).await.unwrap();
}

#[tokio::test]
async fn the_start_of_a_response_that_is_cut_reaches_the_client() {
    for rest in ["Content-Length: 9\r\n\r\nhalf", "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nnonsense\r\n"] {
        let (_fixture, _listener, mut client, mut backend) = begin(GET).await;
        read_through(&mut backend, "\r\n\r\n").await;
        backend.write_all(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes()).await.unwrap();
        drop(backend);
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        check(&response, &["HTTP/1.1 200", "half"], &["\r\n0\r\n"]);
    }
}

#[tokio::test]
async fn a_client_that_leaves_ends_the_backends_connection() {
    for start in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"] {
        let (_fixture, _listener, mut client, mut backend) = begin(GET).await;
        read_through(&mut backend, "\r\n\r\n").await;
        backend.write_all(start.as_bytes()).await.unwrap();
        read_through(&mut client, if start.is_empty() { "" } else { "half" }).await;
        drop(client);
        assert_eq!(backend.read(&mut [0]).await.unwrap(), 0);
    }
}
