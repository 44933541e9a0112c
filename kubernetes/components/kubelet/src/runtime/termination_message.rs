//! A container's termination message: the content of its `terminationMessagePath`, or the tail of its log.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    time::Duration,
};

use rustix::fs::{Mode, OFlags};

use super::{cri, labels};
use crate::blocking;

const MAX_LENGTH: u64 = 4096;
const MAX_LOG_LENGTH: usize = 2048;
const LOG_LINES: usize = 80;
/// Enough bytes for `LOG_LINES` lines in the runtime's format.
const LOG_TAIL: u64 = 64 << 10;

/// How long a read may take, and how long one waits behind another read of the same file, which probably hangs.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(500));

/// The file on the node that is mounted at the container's `terminationMessagePath`.
pub fn message_file(status: &cri::ContainerStatus) -> Option<&Path> {
    let path = status.annotations.get(labels::MESSAGE_PATH).filter(|path| !path.is_empty())?;
    status.mounts.iter().find(|mount| mount.container_path == *path).map(|mount| Path::new(&mount.host_path))
}

pub async fn termination_message(status: &cri::ContainerStatus) -> String {
    let annotation = |key: &str| status.annotations.get(key).map_or("", String::as_str);
    let written = match message_file(status) {
        Some(file) => read(file, message_tail).await,
        None => String::new(),
    };
    let from_log = written.is_empty() && annotation(labels::MESSAGE_POLICY) == "FallbackToLogsOnError";
    let output = if from_log && status.exit_code != 0 && status.reason != "ContainerCannotRun" {
        read(Path::new(&status.log_path), log_tail).await
    } else {
        written
    };
    match (status.message.as_str(), output.as_str()) {
        (message, "") => message.to_owned(),
        ("", output) => output.to_owned(),
        (message, output) => format!("{message}: {output}"),
    }
}

/// The file may be on a volume that hangs. The message is then empty, so that the container's exit is still reported.
async fn read(path: &Path, read: fn(&Path) -> Option<String>) -> String {
    let own = path.to_owned();
    let limit = if blocking::is_busy(path) { TIMEOUT.1 } else { TIMEOUT.0 };
    match tokio::time::timeout(limit, blocking::on_path(path, move || io::Result::Ok(read(&own)))).await {
        Ok(Ok(Some(text))) => text,
        _ => String::new(),
    }
}

fn message_tail(path: &Path) -> Option<String> {
    // A volume mounted at the message's path makes this a file of the pod's choice.
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()?;
    tail(::host::tree::open_regular(file).ok()?, MAX_LENGTH).map(|(text, _)| text)
}

/// The last `limit` bytes, and whether the file has more.
fn tail(mut file: File, limit: u64) -> Option<(String, bool)> {
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit))).ok()?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).ok()?;
    Some((String::from_utf8_lossy(&bytes).into_owned(), length > limit))
}

fn log_tail(path: &Path) -> Option<String> {
    let (stored, is_cut) = tail(File::open(path).ok()?, LOG_TAIL)?;
    let lines: Vec<&str> = stored.lines().skip(usize::from(is_cut)).collect();
    let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
    let text: String = last.iter().filter_map(|line| content(line)).collect();
    let mut from = text.len().saturating_sub(MAX_LOG_LENGTH);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    Some(text[from..].to_owned())
}

/// The text of a line `<time> <stream> <F|P> <text>`. A partial line gets no newline.
fn content(line: &str) -> Option<String> {
    let mut parts = line.splitn(4, ' ').skip(2);
    let tag = parts.next()?;
    let text = parts.next().unwrap_or("");
    Some(if tag.starts_with('P') { text.to_owned() } else { format!("{text}\n") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_message_comes_from_the_file_or_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("message");
        let log = directory.path().join("0.log");
        std::fs::write(&file, "bye").unwrap();
        std::fs::write(&log, "2026-01-01T00:00:00Z stdout P no \n2026-01-01T00:00:00Z stderr F config\n").unwrap();
        let mut status = cri::ContainerStatus {
            exit_code: 1,
            log_path: log.to_string_lossy().into(),
            mounts: vec![cri::Mount {
                container_path: "/dev/termination-log".into(),
                host_path: file.to_string_lossy().into(),
                ..Default::default()
            }],
            annotations: [
                (labels::MESSAGE_PATH.into(), "/dev/termination-log".into()),
                (labels::MESSAGE_POLICY.into(), "FallbackToLogsOnError".into()),
            ]
            .into(),
            ..Default::default()
        };
        assert_eq!(termination_message(&status).await, "bye");
        std::fs::write(&file, "x".repeat(5000) + "bye").unwrap();
        assert_eq!(termination_message(&status).await, "x".repeat(4093) + "bye");
        std::fs::write(&file, "").unwrap();
        assert_eq!(termination_message(&status).await, "no config\n");
        status.exit_code = 0;
        assert_eq!(termination_message(&status).await, "");
        status.mounts[0].host_path = "/dev/zero".into();
        assert_eq!(termination_message(&status).await, "");
    }
}
