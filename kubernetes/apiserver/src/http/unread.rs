//! A watch's large batch of frames, until its client has read it.

use std::sync::Arc;

use bytes::Bytes;

use crate::budget::{Backlog, FlowId, Pool};

/// Encoded events, each with the revision that a client has reached with it.
pub type Frames = Vec<(i64, Bytes)>;

pub struct Unread {
    frames: Backlog<Frames>,
    /// The revision of the last frame.
    pub revision: i64,
    sent_bytes: usize,
    left_bytes: usize,
}

impl Unread {
    /// `None` if there are no frames.
    pub fn new(pool: &Arc<Pool>, flow: FlowId, frames: Frames) -> Option<Unread> {
        let revision = frames.last()?.0;
        let left_bytes = frames.iter().map(|(_, frame)| frame.len()).sum();
        let blocks = frames.iter().map(|(_, frame)| (frame.as_ptr().addr(), frame.len())).collect();
        Some(Unread { frames: Backlog::new(pool, flow, frames, blocks), revision, sent_bytes: 0, left_bytes })
    }

    pub fn is_sent(&self) -> bool {
        self.left_bytes == 0
    }

    /// The next bytes, or `None` if the frames have been evicted. They are a copy, because a slice in the connection's
    /// buffer would keep its whole frame alive. Only a frame of more than `bytes_max` is split.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Option<Bytes> {
        let (frames, length) = (self.frames.get()?, self.left_bytes.min(bytes_max));
        let (mut chunk, mut skipped) = (Vec::<u8>::with_capacity(length), self.sent_bytes);
        for (_, frame) in frames.iter() {
            let rest = &frame[skipped.min(frame.len())..];
            skipped = skipped.saturating_sub(frame.len());
            if !chunk.is_empty() && chunk.len() + rest.len() > length {
                break;
            }
            chunk.extend_from_slice(&rest[..rest.len().min(length)]);
        }
        self.sent_bytes += chunk.len();
        self.left_bytes -= chunk.len();
        Some(Bytes::from(chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::User, budget::CPU_TIME_MAX};

    #[test]
    fn chunks_add_up_to_the_frames_and_an_evicted_frame_is_freed() {
        let pool = Arc::new(Pool::new(2, CPU_TIME_MAX));
        let flow = pool.flow_of(&User::default(), "");
        let frames: Frames = (1..).zip(["a", "bcdefgh", "ij", "klm"].map(Bytes::from)).collect();
        for bytes_max in 1..15 {
            let (mut unread, mut sent) = (Unread::new(&pool, flow, frames.clone()).unwrap(), Vec::<u8>::new());
            while !unread.is_sent() {
                let chunk = unread.next_chunk(bytes_max).unwrap();
                assert!((1..=bytes_max).contains(&chunk.len()));
                sent.extend_from_slice(&chunk);
            }
            assert_eq!((sent, unread.revision), (b"abcdefghijklm".to_vec(), 4));
        }

        let frame = Bytes::from(vec![0_u8; 1000]);
        let mut unread = Unread::new(&pool, flow, vec![(1, frame.clone())]).unwrap();
        let _buffered = unread.next_chunk(10).unwrap();
        let _newer = Backlog::new(&pool, flow, (), vec![(0, 1 << 30)]);
        assert!(unread.next_chunk(10).is_none() && frame.is_unique());
    }
}
