//! Joins the small writes of an HTTP/2 connection. h2 writes and flushes each DATA frame by itself, which would cost a
//! TLS record, a system call and a packet for each response.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of a TLS record.
const MAX_BATCH: usize = 16 * 1024;

/// A socket with two handles: hyper writes to one, and the connection's task sends the batch with the other.
pub struct Batching<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    socket: T,
    /// Whether small writes and flushes wait for [`Batching::poll_send`].
    is_collecting: bool,
    /// It has no capacity while it is empty, since most connections are idle.
    batch: Vec<u8>,
}

impl<T: AsyncWrite + Unpin> Batching<T> {
    pub fn new(socket: T) -> [Self; 2] {
        let state = Arc::new(Mutex::new(State { socket, is_collecting: false, batch: Vec::new() }));
        [Self(state.clone()), Self(state)]
    }

    pub fn collect(&self) {
        self.0.lock().is_collecting = true;
    }

    /// Ends the collecting, and flushes.
    pub fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        state.is_collecting = false;
        state.poll_flush(context)
    }
}

impl<T: AsyncWrite + Unpin> State<T> {
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.batch))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                size if size == self.batch.len() => self.batch = Vec::new(),
                size => drop(self.batch.drain(..size)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_batch(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Batching<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Batching<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        let size = data.iter().map(|part| part.len()).sum::<usize>();
        if state.is_collecting && state.batch.len() + size <= MAX_BATCH {
            let room = MAX_BATCH - state.batch.len();
            state.batch.reserve_exact(room);
            data.iter().for_each(|part| state.batch.extend_from_slice(part));
            return Poll::Ready(Ok(size));
        }
        ready!(state.poll_batch(context))?;
        Pin::new(&mut state.socket).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.is_collecting { Poll::Ready(Ok(())) } else { state.poll_flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_flush(context))?;
        Pin::new(&mut state.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn small_writes_wait_for_the_send() {
        let [mut writer, sender] = Batching::new(Vec::new());
        sender.collect();
        for _ in 0..3 {
            writer.write_all(b"frame").now_or_never().unwrap().unwrap();
            writer.flush().now_or_never().unwrap().unwrap();
        }
        assert!(sender.0.lock().socket.is_empty());
        std::future::poll_fn(|context| sender.poll_send(context)).now_or_never().unwrap().unwrap();
        let state = sender.0.lock();
        assert_eq!((&state.socket[..], state.batch.capacity()), (&b"frameframeframe"[..], 0));
    }

    #[test]
    fn a_slow_reader_gets_all_bytes_in_order_and_the_batch_stays_small() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let (near, mut far) = tokio::io::duplex(5000);
            let [mut writer, sender] = Batching::new(near);
            let mut written = Vec::<u8>::new();
            let mut read = Vec::new();
            for turn in 0..=u8::MAX {
                match random.random_range(0..6) {
                    0 => sender.collect(),
                    1 => drop(std::future::poll_fn(|context| sender.poll_send(context)).now_or_never()),
                    2 => drop(far.read_buf(&mut read).now_or_never()),
                    _ => {
                        let data = vec![turn; 1 << random.random_range(0..16)];
                        written.extend(&data[..writer.write(&data).now_or_never().map_or(0, Result::unwrap)]);
                    }
                }
                assert!(sender.0.lock().batch.capacity() <= MAX_BATCH);
            }
            while writer.shutdown().now_or_never().is_none() {
                far.read_buf(&mut read).now_or_never().unwrap().unwrap();
            }
            far.read_to_end(&mut read).now_or_never().unwrap().unwrap();
            assert!(read == written, "{seed}");
        }
    }
}
