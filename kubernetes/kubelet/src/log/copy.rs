//! Sends what somebody wants to see of a log.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep_until},
};

use super::{
    Line, Stream,
    files::{self, Part, Tracker},
};
use crate::time::Time;

const BLOCK: usize = 64 << 10;
/// A line of a log file is never longer: runtimes cut before.
const LONGEST_LINE: usize = 1 << 20;
/// A rotated file counts as complete after this long without news, in case its closing was not seen.
const QUIET: Duration = Duration::from_secs(5);

/// Which part of a log, and how it is shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Excerpt {
    /// Lines from the end.
    pub tail: Option<u64>,
    /// Nothing older.
    pub since: Time,
    /// Bytes at most.
    pub limit: Option<u64>,
    pub timestamps: bool,
    /// None: both.
    pub stream: Option<Stream>,
}

/// Sends the log, and what is added to it until `ended`. Ends sooner when nobody receives any more.
pub async fn copy(
    path: &Path,
    excerpt: &Excerpt,
    ended: Option<impl Future<Output = ()>>,
    out: &mpsc::Sender<Bytes>,
) -> io::Result<()> {
    let mut file = files::open(path).await?;
    if let Some(lines) = excerpt.tail {
        let start = tail(&mut file, lines)?;
        file.seek(SeekFrom::Start(start))?;
    }
    let mut writer =
        Writer { excerpt, left: excerpt.limit, in_line: false, lines: excerpt.tail.filter(|_| ended.is_none()) };
    let Some(ended) = ended else {
        return to_end(&mut file, &mut Vec::new(), &mut writer, out).await.map(drop);
    };
    let news = Notify::new();
    let (tracker, first, later) = Tracker::new(path, file)?;
    tokio::select! {
        failed = tracker.run(&news) => failed,
        done = follow(first, later, &news, ended, &mut writer, out) => done,
    }
}

async fn follow(
    mut part: Part,
    mut later: mpsc::Receiver<Part>,
    news: &Notify,
    ended: impl Future<Output = ()>,
    writer: &mut Writer<'_>,
    out: &mpsc::Sender<Bytes>,
) -> io::Result<()> {
    tokio::pin!(ended);
    let (mut read, mut over, mut quiet) = (Vec::new(), false, false);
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
            tokio::select! {
                () = news.notified() => {}
                () = sleep_until(rotated.unwrap_or_else(Instant::now) + QUIET), if rotated.is_some() => quiet = true,
                () = &mut ended => over = true,
                () = out.closed() => return Ok(()),
            }
        }
    }
}

/// False if no more is wanted.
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
        let (text, more) = writer.show(read);
        if !text.is_empty() && out.send(text.into()).await.is_err() || !more {
            return Ok(false);
        }
        if read.len() > LONGEST_LINE {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a line of the log has no end"));
        }
    }
}

struct Writer<'a> {
    excerpt: &'a Excerpt,
    left: Option<u64>,
    /// The last piece had no line end.
    in_line: bool,
    /// Lines still to come.
    lines: Option<u64>,
}

impl Writer<'_> {
    /// Takes whole lines from the front and gives what is to be seen of them. False: that was all.
    fn show(&mut self, read: &mut Vec<u8>) -> (Vec<u8>, bool) {
        let (mut text, mut done) = (Vec::new(), 0);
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
        let wanted = self.excerpt.stream.is_none_or(|stream| stream == line.stream);
        if !wanted || (self.excerpt.since != Time(0) && Time::parse(line.time) < self.excerpt.since) {
            return;
        }
        let from = text.len();
        if self.excerpt.timestamps && !self.in_line {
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

/// Where the last lines begin.
fn tail(file: &mut File, lines: u64) -> io::Result<u64> {
    let mut end = file.seek(SeekFrom::End(0))?;
    if lines == 0 {
        return Ok(end);
    }
    let (mut found, mut block) = (0, vec![0; BLOCK]);
    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        let block = &mut block[..usize::try_from(end - start).expect("a block fits")];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(block)?;
        for (index, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            // The first one ends the last line.
            if found == lines {
                return Ok(start + index as u64 + 1);
            }
            found += 1;
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::{fs, future, io::Write};

    use super::*;

    const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n2026-01-01T00:00:02Z stderr P tw\n\
                       2026-01-01T00:00:02Z stderr F o\n2026-01-01T00:00:03Z stdout F three\n";

    async fn shown(excerpt: Excerpt) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("0.log");
        fs::write(&path, LOG).unwrap();
        let (sender, receiver) = mpsc::channel(16);
        copy(&path, &excerpt, None::<future::Ready<()>>, &sender).await.unwrap();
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
    async fn excerpts() {
        assert_eq!(shown(Excerpt::default()).await, "one\ntwo\nthree\n");
        assert_eq!(shown(Excerpt { tail: Some(1), ..Default::default() }).await, "three\n");
        assert_eq!(shown(Excerpt { tail: Some(0), ..Default::default() }).await, "");
        assert_eq!(shown(Excerpt { tail: Some(9), ..Default::default() }).await, "one\ntwo\nthree\n");
        assert_eq!(shown(Excerpt { limit: Some(5), ..Default::default() }).await, "one\nt");
        assert_eq!(shown(Excerpt { stream: Some(Stream::Stderr), ..Default::default() }).await, "two\n");
        let since = Time::parse("2026-01-01T00:00:02Z");
        assert_eq!(
            shown(Excerpt { since, timestamps: true, ..Default::default() }).await,
            "2026-01-01T00:00:02.000000000Z two\n2026-01-01T00:00:03.000000000Z three\n"
        );
    }

    #[tokio::test]
    async fn follows_an_exchanged_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("0.log");
        let line = |text: &str| format!("2026-01-01T00:00:01Z stdout F {text}\n");
        let mut old = File::create(&path).unwrap();
        old.write_all(line("old").as_bytes()).unwrap();
        let (sender, mut receiver) = mpsc::channel(16);
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let (from, excerpt) = (path.clone(), Excerpt::default());
        let copying = tokio::spawn(async move {
            let ended = async { drop(ended.await) };
            copy(&from, &excerpt, Some(ended), &sender).await.unwrap();
        });
        assert_eq!(receiver.recv().await.unwrap(), "old\n");
        fs::rename(&path, folder.path().join("0.log.1")).unwrap();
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
