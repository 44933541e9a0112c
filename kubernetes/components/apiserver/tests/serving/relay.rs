//! A relay in front of the store that can hold back the store's responses, or break all connections.

use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::watch,
};

/// A request that contains this text closes the relay.
pub const CLOSES: &str = "hold-back-the-response";

pub struct Relay {
    pub url: String,
    pub is_open: watch::Sender<bool>,
    pub is_cut: watch::Sender<bool>,
    _directory: TempDir,
}

impl Relay {
    pub fn start(store_url: &str, is_open: bool) -> Relay {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("relay:1");
        let store = store_url.trim_start_matches("unix://").to_owned();
        let listener = UnixListener::bind(&path).unwrap();
        let is_open = watch::Sender::new(is_open);
        let is_cut = watch::Sender::new(false);
        let gate = is_open.clone();
        let cut = is_cut.subscribe();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(store) = UnixStream::connect(&store).await else { return };
                let relayed = relay(client, store, gate.clone());
                let mut cut = cut.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        true = async { cut.wait_for(|is_cut| *is_cut).await.is_ok() } => {}
                        () = relayed => {}
                    }
                });
            }
        });
        Relay { url: format!("unix://{}", path.display()), is_open, is_cut, _directory: directory }
    }

    /// Breaks the current connections, and takes new ones.
    pub async fn cut_once(&self) {
        self.is_cut.send_replace(true);
        // The listener and each connection have a receiver.
        crate::soon(async || self.is_cut.receiver_count() == 1).await;
        self.is_cut.send_replace(false);
    }
}

async fn relay(mut client: UnixStream, mut store: UnixStream, is_open: watch::Sender<bool>) {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_store, mut to_store) = store.split();
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            if buffer[..length].windows(CLOSES.len()).any(|window| window == CLOSES.as_bytes()) {
                is_open.send_replace(false);
            }
            let _ = to_store.write_all(&buffer[..length]).await;
        }
    };
    let responses = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from_store.read(&mut buffer).await {
            drop(is_open.subscribe().wait_for(|is_open| *is_open).await);
            let _ = to_client.write_all(&buffer[..length]).await;
        }
    };
    tokio::select! {
        () = requests => {}
        () = responses => {}
    }
}
