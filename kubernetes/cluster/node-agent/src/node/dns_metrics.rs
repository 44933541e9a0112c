//! The page `coredns`. The DNS process has no port for it: `rudder` asks through a socket pair, whose other end is that
//! process's standard output. A request is one byte, and the response is a length and the text.

use std::{io, sync::Arc, time::Duration};

use api_client::metrics::{Pages, Registration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    sync::Mutex,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The DNS process is less trusted than `rudder`. Its page has a few kilobytes.
const MAX_PAGE_BYTES: u32 = 1 << 20;

/// In `rudder`: serves the page until the result is dropped.
pub fn register(pages: &Pages, socket: UnixStream) -> Registration {
    let socket = Arc::new(Mutex::new(socket));
    pages.register("coredns", move || {
        let socket = socket.clone();
        async move {
            let exchange = async {
                let mut socket = socket.lock_owned().await;
                // An exchange that has begun must end, even if the scrape is cancelled, or the next would read its rest.
                host::task::spawn(async move { ask(&mut socket).await }).await?
            };
            Ok(timeout(TIMEOUT, exchange).await.map_err(|_| "the DNS process does not respond")??)
        }
    })
}

async fn ask(socket: &mut UnixStream) -> io::Result<String> {
    socket.write_u8(0).await?;
    let length = socket.read_u32().await?;
    if length > MAX_PAGE_BYTES {
        return Err(io::Error::other("the page of the DNS process is too large"));
    }
    let mut text = vec![0; length as usize];
    socket.read_exact(&mut text).await?;
    String::from_utf8(text).map_err(io::Error::other)
}

/// In the DNS process: answers until `rudder` has gone.
pub async fn answer(mut socket: UnixStream) -> io::Result<()> {
    loop {
        socket.read_u8().await?;
        let text = network::dns::metrics_text();
        socket.write_u32(u32::try_from(text.len()).map_err(io::Error::other)?).await?;
        socket.write_all(text.as_bytes()).await?;
    }
}
