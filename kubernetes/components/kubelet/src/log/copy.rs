//! Reads the requested part of a log, and follows it.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, mpsc},
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::{
    Line, Stream,
    files::{self, Part, Tracker},
};
use crate::time::Time;

const BLOCK: usize = 64 << 10;
/// No line of a log file is longer, because runtimes split lines before that.
const MAX_LINE_LENGTH: usize = 1 << 20;
/// A rotated file counts as complete after this long without a write, in case its closing was not seen.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// Selects a part of a log and its format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// The number of lines from the end.
    pub tail: Option<u64>,
    /// Older lines are skipped.
    pub since: Time,
    /// The most bytes to send.
    pub limit: Option<u64>,
    pub timestamps: bool,
    /// `None` selects both streams.
    pub stream: Option<Stream>,
}

/// Sends the log, and with `ended` also what is appended until then. It stops early if the receiver is dropped.
pub async fn copy(
    path: &Path,
    options: &LogOptions,
    ended: Option<impl Future<Output = ()>>,
    out: &mpsc::Sender<Bytes>,
) -> io::Result<()> {
    let mut file = files::open(path).await?;
    if let Some(lines) = options.tail {
        let start = tail(&mut file, lines).await?;
        file.seek(SeekFrom::Start(start))?;
    }
    let mut writer =
        Writer { options, left: options.limit, in_line: false, lines: options.tail.filter(|_| ended.is_none()) };
    let Some(ended) = ended else {
        return to_end(&mut file, &mut Vec::new(), &mut writer, out).await.map(drop);
    };
    let changed = Notify::new();
    let (tracker, first, later) = Tracker::new(path, file)?;
    tokio::select! {
        failed = tracker.run(&changed) => failed,
        done = follow(first, later, &changed, ended, &mut writer, out) => done,
    }
}

async fn follow(
    mut part: Part,
    mut later: mpsc::Receiver<Part>,
    changed: &Notify,
    ended: impl Future<Output = ()>,
    writer: &mut Writer<'_>,
    out: &mpsc::Sender<Bytes>,
) -> io::Result<()> {
    tokio::pin!(ended);
    let mut read = Vec::new();
    let mut over = false;
    let mut quiet = false;
    loop {
        // The runtime opens the new file before it has written its last lines to the old one. So the old one is
        // left only when it was closed before it was read to its end.
        let is_complete = over || quiet || part.is_closed();
        if !to_end(&mut part.file, &mut read, writer, out).await? {
            return Ok(());
        }
        if is_complete && let Ok(next) = later.try_recv() {
            (part, read, quiet) = (next, Vec::new(), false);
            continue;
        }
        if over {
            return Ok(());
        }
        let position = part.file.stream_position()?;
        let mut rotated = None;
        while !over && !quiet && part.file.metadata()?.len() <= position {
            if !later.is_empty() {
                if part.is_closed() {
                    break;
                }
                rotated.get_or_insert_with(Instant::now);
            }
            let deadline = rotated.unwrap_or_else(Instant::now) + QUIET_PERIOD;
            tokio::select! {
                () = changed.notified() => {}
                () = sleep_until(deadline), if rotated.is_some() => quiet = true,
                () = &mut ended => over = true,
                () = out.closed() => return Ok(()),
            }
        }
    }
}

/// Sends the file up to its current end. Returns false if no more output is wanted.
async fn to_end(
    file: &mut File,
    read: &mut Vec<u8>,
    writer: &mut Writer<'_>,
    out: &mpsc::Sender<Bytes>,
) -> io::Result<bool> {
    let mut block = vec![0; BLOCK];
    loop {
        let length = file.read(&mut block)?;
        if length == 0 {
            return Ok(true);
        }
        read.extend_from_slice(&block[..length]);
        let (text, more) = writer.render(read);
        if !text.is_empty() && out.send(text.into()).await.is_err() || !more || out.is_closed() {
            return Ok(false);
        }
        if read.len() > MAX_LINE_LENGTH {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a line of the log has no end"));
        }
        // Nothing else waits while lines are skipped, and the kubelet has few threads.
        yield_now().await;
    }
}

struct Writer<'a> {
    options: &'a LogOptions,
    left: Option<u64>,
    /// Whether the last entry was a partial line.
    in_line: bool,
    /// The number of lines still to send.
    lines: Option<u64>,
}

impl Writer<'_> {
    /// Consumes the complete lines in `read` and returns their output, and whether more is wanted.
    fn render(&mut self, read: &mut Vec<u8>) -> (Vec<u8>, bool) {
        let mut text = Vec::new();
        let mut done = 0;
        let mut more = self.lines != Some(0) && self.left != Some(0);
        while more && let Some(end) = read[done..].iter().position(|byte| *byte == b'\n') {
            if let Some(line) = Line::parse(&read[done..=done + end]) {
                self.add(line, &mut text);
            }
            done += end + 1;
            if let Some(lines) = &mut self.lines {
                *lines -= 1;
            }
            more = self.lines != Some(0) && self.left != Some(0);
        }
        read.drain(..done);
        (text, more)
    }

    fn add(&mut self, line: Line, text: &mut Vec<u8>) {
        let wanted = self.options.stream.is_none_or(|stream| stream == line.stream);
        if !wanted || (self.options.since != Time(0) && Time::parse(line.time) < self.options.since) {
            return;
        }
        let from = text.len();
        if self.options.timestamps && !self.in_line {
            text.extend_from_slice(line.full_time().as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(line.text);
        self.in_line = !line.text.is_empty() && !line.text.ends_with(b"\n");
        if let Some(left) = &mut self.left {
            let length = (text.len() - from).min(usize::try_from(*left).unwrap_or(usize::MAX));
            text.truncate(from + length);
            *left -= length as u64;
        }
    }
}

/// The offset at which the last `lines` lines begin.
async fn tail(file: &mut File, lines: u64) -> io::Result<u64> {
    let mut end = file.seek(SeekFrom::End(0))?;
    if lines == 0 {
        return Ok(end);
    }
    let mut found = 0;
    let mut block = vec![0; BLOCK];
    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        let block = &mut block[..usize::try_from(end - start).expect("a block fits")];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(block)?;
        for (index, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            // The first newline from the end terminates the last line.
            if found == lines {
                return Ok(start + index as u64 + 1);
            }
            found += 1;
        }
        end = start;
        yield_now().await;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::{fs, future, io::Write};

    use super::*;

    const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n2026-01-01T00:00:02Z stderr P tw\n\
                       2026-01-01T00:00:02Z stderr F o\n2026-01-01T00:00:03Z stdout F three\n";

    async fn output(options: LogOptions) -> String {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        fs::write(&path, LOG).unwrap();
        let (sender, receiver) = mpsc::channel(16);
        copy(&path, &options, None::<future::Ready<()>>, &sender).await.unwrap();
        drop(sender);
        text(receiver).await
    }

    async fn text(mut receiver: mpsc::Receiver<Bytes>) -> String {
        let mut text = Vec::new();
        while let Some(more) = receiver.recv().await {
            text.extend_from_slice(&more);
        }
        String::from_utf8(text).unwrap()
    }

    #[tokio::test]
    async fn options_select_lines() {
        assert_eq!(output(LogOptions::default()).await, "one\ntwo\nthree\n");
        assert_eq!(output(LogOptions { tail: Some(1), ..Default::default() }).await, "three\n");
        assert_eq!(output(LogOptions { tail: Some(0), ..Default::default() }).await, "");
        assert_eq!(output(LogOptions { tail: Some(9), ..Default::default() }).await, "one\ntwo\nthree\n");
        assert_eq!(output(LogOptions { limit: Some(5), ..Default::default() }).await, "one\nt");
        assert_eq!(output(LogOptions { stream: Some(Stream::Stderr), ..Default::default() }).await, "two\n");
        let since = Time::parse("2026-01-01T00:00:02Z");
        assert_eq!(
            output(LogOptions { since, timestamps: true, ..Default::default() }).await,
            "2026-01-01T00:00:02.000000000Z two\n2026-01-01T00:00:03.000000000Z three\n"
        );
    }

    #[tokio::test]
    async fn skipping_a_long_log_lets_other_tasks_run_and_ends_with_the_client() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        fs::write(&path, LOG.repeat(8 * BLOCK / LOG.len())).unwrap();
        let polls = async |options: LogOptions, has_client: bool| {
            let (sender, receiver) = mpsc::channel(16);
            let _receiver = has_client.then_some(receiver);
            let mut copying = Box::pin(copy(&path, &options, None::<future::Ready<()>>, &sender));
            let mut polls = 0;
            let counted = future::poll_fn(|context| {
                polls += 1;
                copying.as_mut().poll(context)
            });
            counted.await.unwrap();
            polls
        };
        let since = LogOptions { since: Time::parse("2099-01-01T00:00:00Z"), ..Default::default() };
        assert!(polls(since.clone(), true).await >= 8);
        assert_eq!(polls(since, false).await, 1);
        assert!(polls(LogOptions { tail: Some(u64::MAX), limit: Some(1), ..Default::default() }, true).await >= 8);
    }

    #[tokio::test]
    async fn a_rotated_file_is_followed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let line = |text: &str| format!("2026-01-01T00:00:01Z stdout F {text}\n");
        let mut old = File::create(&path).unwrap();
        old.write_all(line("old").as_bytes()).unwrap();
        let (sender, mut receiver) = mpsc::channel(16);
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let from = path.clone();
        let options = LogOptions::default();
        let copying = tokio::spawn(async move {
            let ended = async { drop(ended.await) };
            copy(&from, &options, Some(ended), &sender).await.unwrap();
        });
        assert_eq!(receiver.recv().await.unwrap(), "old\n");
        fs::rename(&path, directory.path().join("0.log.1")).unwrap();
        fs::write(&path, line("new")).unwrap();
        // As containerd does, the writer finishes the old file after it has begun the new one.
        for late in ["late", "later"] {
            old.write_all(line(late).as_bytes()).unwrap();
            assert_eq!(receiver.recv().await.unwrap(), format!("{late}\n"));
        }
        drop(old);
        assert_eq!(receiver.recv().await.unwrap(), "new\n");
        fs::write(&path, line("new") + &line("last")).unwrap();
        end.send(()).unwrap();
        copying.await.unwrap();
        assert_eq!(text(receiver).await, "last\n");
    }
}
