//! The response of a watch, read event by event.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use schema::{Object, ObjectExt};
use tokio::time::Instant;

use crate::{
    Body, Error,
    envelope::{self, EventType},
    transport::{parse, transport},
};

/// How far from the requested timeout a server may end a watch.
const TOLERANCE: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum WatchEvent {
    Added(Object),
    Modified(Object),
    Deleted(Object),
    /// The watch has delivered all changes up to this revision.
    Bookmark(String),
}

pub struct Watcher {
    body: Body,
    read: BytesMut,
    /// Bytes of `read` that hold no line end.
    searched: usize,
    /// When the server was asked to end the watch.
    timeout: Instant,
}

impl Watcher {
    pub(crate) fn new(body: Body, timeout: Instant) -> Self {
        Self { body, read: BytesMut::new(), searched: 0, timeout }
    }

    /// Whether a watch that has just ended did so as requested.
    pub(crate) fn reached_timeout(&self) -> bool {
        Instant::now() + TOLERANCE >= self.timeout
    }

    /// The next change, `None` when the server has ended the watch.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Error>> {
        Some(self.next_line().await?.and_then(|line| event(&line)))
    }

    pub(crate) async fn next_line(&mut self) -> Option<Result<Bytes, Error>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.read[self.searched..]) {
                let line = self.read.split_to(self.searched + end + 1);
                self.searched = 0;
                return Some(Ok(line.freeze()));
            }
            self.searched = self.read.len();
            // A proxy can keep a connection alive although the server behind it is gone.
            let Ok(frame) = tokio::time::timeout_at(self.timeout + TOLERANCE, self.body.frame()).await else {
                return Some(Err(transport("the watch did not end at its timeout")));
            };
            match frame? {
                Ok(frame) => self.read.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                Err(error) => return Some(Err(Error::Transport(error))),
            }
        }
    }
}

fn event(line: &[u8]) -> Result<WatchEvent, Error> {
    let (event_type, object) = envelope::event(line)?;
    let object = parse(object)?;
    Ok(match event_type {
        EventType::Added => WatchEvent::Added(object),
        EventType::Modified => WatchEvent::Modified(object),
        EventType::Deleted => WatchEvent::Deleted(object),
        EventType::Bookmark => WatchEvent::Bookmark(object.resource_version().to_owned()),
    })
}
