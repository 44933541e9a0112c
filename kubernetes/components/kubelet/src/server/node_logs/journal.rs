//! Reads systemd's journal with `journalctl`.

use std::{collections::HashSet, io, process::Stdio, time::Duration};

use futures::StreamExt;
use tokio::process::Command;

use super::{Chunks, Filters, chunks};

const TIMEOUT: Duration = Duration::from_secs(30);

fn journalctl() -> Command {
    let mut command = Command::new("journalctl");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// The units that have entries. A machine without a journal has none.
pub async fn units() -> HashSet<String> {
    let output = tokio::time::timeout(TIMEOUT, journalctl().arg("--field=_SYSTEMD_UNIT").output()).await;
    let Ok(Ok(output)) = output else { return HashSet::new() };
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Each value is joined to its option, so that none can be taken for an option itself.
fn arguments(units: &[&String], filters: &Filters) -> Vec<String> {
    let mut arguments = Vec::from(["--utc", "--no-pager", "--output=short-precise"].map(str::to_owned));
    arguments.extend(units.iter().map(|unit| format!("--unit={unit}")));
    arguments.extend(filters.since.map(|time| format!("--since=@{}", time.0 / 1_000_000_000)));
    arguments.extend(filters.until.map(|time| format!("--until=@{}", time.0 / 1_000_000_000)));
    arguments.extend(filters.tail.map(|lines| format!("--lines={lines}")));
    arguments.extend(filters.boot.map(|boot| format!("--boot={boot}")));
    arguments.extend(filters.pattern.iter().map(|pattern| format!("--grep={pattern}")));
    arguments
}

/// The entries, followed by any error message of `journalctl`. It is killed when the stream is dropped.
pub fn read(units: &[&String], filters: &Filters) -> io::Result<Chunks> {
    let mut child = journalctl().args(arguments(units, filters)).spawn()?;
    let (output, errors) = child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let deadline = async move {
        tokio::time::sleep(TIMEOUT).await;
        drop(child);
    };
    Ok(chunks(output).chain(chunks(errors)).take_until(deadline).boxed())
}

#[cfg(test)]
mod tests {
    use super::{super::Query, *};

    #[test]
    fn a_query_becomes_options() {
        let text = "query=ssh&sinceTime=1970-01-01T01:01:00%2B01:00&tailLines=3&boot=-1&pattern=--rotate+x";
        let Ok(Query::Services(names, filters)) = Query::read(text) else { panic!("not a query for services") };
        let expected = ["--unit=ssh", "--since=@60", "--lines=3", "--boot=-1", "--grep=--rotate x"];
        assert_eq!(arguments(&[&names[0]], &filters)[3..], expected);
    }
}
