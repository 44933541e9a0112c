//! Creates pods with `wrk`, an ordinary load tool that users can compare with.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use tokio::process::Command;

/// The script's arguments are the body and the `Authorization` header. It prints a [`Summary`] on the last line.
const SCRIPT: &str = r#"
function init(args)
  wrk.method, wrk.body = "POST", args[1]
  wrk.headers["Content-Type"], wrk.headers["Authorization"] = "application/json", args[2]
end
function done(summary, latency)
  local e = summary.errors
  io.write(summary.requests, " ", e.status, " ", e.connect + e.read + e.write + e.timeout, " ", summary.duration)
  for percent = 1, 100 do io.write(" ", latency:percentile(percent)) end
  io.write("\n")
end
"#;

#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    pub succeeded: u64,
    /// Error responses and socket errors.
    pub failed: u64,
    pub elapsed: Duration,
    /// The latency at each percentile from 1 to 100, in microseconds.
    pub percentiles: Vec<u64>,
}

/// Posts `body` to `url` for `time`, which is rounded up to whole seconds.
pub async fn post(
    url: &str,
    body: &str,
    authorization: &str,
    connections: u16,
    time: Duration,
) -> anyhow::Result<Summary> {
    let script = tempfile::NamedTempFile::new()?;
    fs::write(&script, SCRIPT)?;
    let mut command = Command::new("wrk");
    command.args(["--threads=1", "--timeout=60", &format!("--connections={connections}")]);
    command.arg(format!("--duration={}", time.as_secs_f64().ceil().max(1.0))).arg("--script").arg(script.path());
    let output = command.args([url, "--", body, authorization]).kill_on_drop(true).output().await.context("run wrk")?;
    ensure!(output.status.success(), "wrk: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    parse(&text).with_context(|| format!("wrk printed no summary: {text}"))
}

fn parse(output: &str) -> Option<Summary> {
    let numbers: Vec<u64> =
        output.lines().last()?.split(' ').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let (&[responses, refused, broken, micros], percentiles) = numbers.split_first_chunk()?;
    Some(Summary {
        succeeded: responses.checked_sub(refused)?,
        failed: refused + broken,
        elapsed: Duration::from_micros(micros),
        percentiles: percentiles.to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_responses_do_not_count_as_operations() {
        let summary = Summary { succeeded: 7, failed: 4, elapsed: Duration::from_secs(2), percentiles: vec![5, 9] };
        assert_eq!(parse("Requests/sec: 5\n10 3 1 2000000 5 9\n"), Some(summary));
        assert_eq!(parse("Requests/sec: 5\n"), None);
    }
}
