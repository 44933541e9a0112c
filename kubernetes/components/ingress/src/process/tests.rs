//! The control socket's commands, within one process and with ports on the loopback interface.

use std::{net::SocketAddr, os::fd::AsRawFd as _};

use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream},
};

use super::*;
use crate::{
    config::{Frontend, Transport},
    proxy::refusals::{Peer, Role},
};

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn with_ports(ports: &[u16]) -> Update {
    let frontends =
        ports.iter().map(|port| (*port, Some(Frontend { transport: Transport::Http, public_port: 80, gateway: 0 })));
    Update { is_complete: true, frontends: frontends.collect(), ..Update::default() }
}

async fn serving(ports: &[u16], sockets: Vec<TcpListener>) -> Listeners {
    let mut listeners = Listeners::new(Proxy::new(PathBuf::new(), Workers::of_test()).unwrap());
    listeners.update(with_ports(ports)).await;
    sockets.into_iter().for_each(|socket| listeners.add(socket).unwrap());
    listeners
}

async fn assert_answers(mut stream: TcpStream) {
    let mut response = String::new();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert_eq!(&response[9..12], "404");
}

#[tokio::test]
async fn the_feed_opens_and_closes_ports_and_names_those_that_are_taken() {
    let (other, address) = listener().await;
    let (near, far) = UnixStream::pair().unwrap();
    let mut listeners = serving(&[], Vec::new()).await;
    let feeding = async {
        let mut feed = Feed::new(near, |port| {
            let listener = std::net::TcpListener::bind(("127.0.0.1", port))?;
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        });
        let unavailable = feed.update(&with_ports(&[address.port()])).await.unwrap();
        assert_eq!(unavailable[&address.port()].kind(), io::ErrorKind::AddrInUse);
        drop(other);
        assert!(feed.update(&Update::default()).await.unwrap().is_empty());
        assert_answers(TcpStream::connect(address).await.unwrap()).await;
        assert!(feed.metrics().await.unwrap().usage.limit > 0);
        assert!(feed.update(&with_ports(&[])).await.unwrap().is_empty());
    };
    tokio::join!(feeding, serve_feed(BufReader::new(far), &mut listeners)).1.unwrap();
    assert!(listeners.ports().is_empty());
}

#[tokio::test]
async fn refusals_reach_the_log_between_replies() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap());
    let _guard = tracing::subscriber::set_default(log.finish());
    let (near, far) = UnixStream::pair().unwrap();
    let mut listeners = serving(&[], Vec::new()).await;
    let peer = Peer { role: Role::Backend, address: [10, 0, 0, 1].into(), host: Some("a.test".into()) };
    listeners.proxy.refusals.add(peer, "two\nlines");
    let feeding = async {
        let mut feed = Feed::new(near, |_| Err(io::ErrorKind::Unsupported.into()));
        assert!(feed.metrics().await.unwrap().usage.limit > 0);
    };
    tokio::join!(feeding, serve_feed(BufReader::new(far), &mut listeners)).1.unwrap();
    let logged = fs::read_to_string(file.path()).unwrap();
    let expected = r#"the Ingress refused a backend's certificate address=10.0.0.1 host="a.test" error="two\nlines""#;
    assert!(logged.trim_end().ends_with(expected), "{logged}");
}

#[tokio::test]
async fn a_successor_gets_all_ports_with_their_waiting_connections() {
    let (sockets, addresses): (Vec<_>, Vec<_>) =
        futures::future::join_all((0..3).map(|_| listener())).await.into_iter().unzip();
    let ports: Vec<_> = addresses.iter().map(SocketAddr::port).collect();
    let mut old = serving(&ports, sockets).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("control.sock");
    let control = listen_for_commands(&path).unwrap();
    let giving = async { take_command(control.accept().await.unwrap().0, "", &mut old).await.unwrap() };
    let (is_given, taken) = tokio::join!(giving, handover::take(&path));
    assert!(is_given);
    old.close(old.ports()).await;
    let waiting = futures::future::try_join_all(addresses.iter().map(TcpStream::connect)).await.unwrap();
    let _new = serving(&ports, taken).await;
    futures::future::join_all(waiting.into_iter().map(assert_answers)).await;
}

#[tokio::test]
async fn a_release_with_only_two_ports_is_taken_over() {
    let old = [listener().await, listener().await];
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("control.sock");
    let control = listen_for_commands(&path).unwrap();
    let giving = async {
        loop {
            let mut stream = BufReader::new(control.accept().await.unwrap().0);
            let mut command = String::new();
            stream.read_line(&mut command).await.unwrap();
            if command == "take-over\n" {
                break handover::send(stream.get_ref(), old.each_ref().map(|it| it.0.as_raw_fd())).await.unwrap();
            }
        }
    };
    let ((), taken) = tokio::join!(giving, handover::take(&path));
    assert_eq!(taken.iter().map(|it| it.local_addr().unwrap()).collect::<Vec<_>>(), old.map(|it| it.1));
}
