//! Programs that run, and keep logging that something which they need fails. Nothing in the pod's status shows that.

use api_types::{ApiObject, core::Pod};

use super::mistakes;
use crate::{Finding, reader::Reader, text};

pub const REASON: &str = "LogErrors";
const CONTAINERS_MAX: usize = 3;
/// An error counts once it has come this often, over this time.
const REPEATS_MIN: usize = 3;
const SPAN_SECONDS_MIN: i64 = 10;
/// Allows for the difference between this machine's clock and the node's.
const SLACK_SECONDS: i64 = 15;
/// The words with which a program says that its wait is over.
const GOOD_NEWS: [&str; 4] = ["connected", "listening", "serving", "started"];
/// An error of no known kind is quoted if it is among this many last lines, and with this many characters.
const LAST_LINES: usize = 3;
const QUOTE_CHARS_MAX: usize = 300;

/// A kind of failure. Errors that a server logs about its clients, such as failed logins, are not among them.
struct Failure {
    /// What the C library and the common runtimes write, in lower case.
    phrases: &'static [&'static str],
    what: &'static str,
    next_step: &'static str,
}

static FAILURES: [Failure; 7] = [
    Failure {
        phrases: &["is forbidden: user "],
        what: "the API server denies its requests",
        next_step: "Bind a role with that permission to the pod's service account. If a binding exists, check the \
                    name and the namespace of its subject.",
    },
    Failure {
        phrases: &[
            "no such host",
            "bad address '",
            "name or service not known",
            "name does not resolve",
            "failure in name resolution",
            "could not resolve host",
            "unknownhostexception",
            "getaddrinfo enotfound",
        ],
        what: "a name does not resolve",
        next_step: "Correct the name. A Service of another namespace is SERVICE.NAMESPACE.",
    },
    Failure {
        phrases: &[
            "connection refused",
            "econnrefused",
            "no route to host",
            "network is unreachable",
            "dial tcp ",
            "connect etimedout",
            "connect timed out",
            "upstream timed out",
        ],
        what: "a connection fails",
        next_step: "Correct the address, or follow the connection with `rudder why --from POD --to SERVICE:PORT`.",
    },
    Failure {
        phrases: &["x509: certificate", "certificate verify failed", "pkix path building failed"],
        what: "it does not accept a certificate",
        next_step: "Give the program the server's certificate authority, or correct the server's certificate.",
    },
    Failure {
        phrases: &["no space left on device", "read-only file system"],
        what: "it cannot write",
        next_step: "Mount a writable volume with enough space at that path.",
    },
    Failure {
        phrases: &[": permission denied", "[errno 13]", ": operation not permitted"],
        what: "it lacks a permission",
        next_step: "For a file, compare its owner and mode with the pod's runAsUser and fsGroup. For a system call, \
                    check the container's capabilities.",
    },
    Failure {
        phrases: &["too many open files", "cannot allocate memory", "outofmemoryerror"],
        what: "it has run out of memory or of open files",
        next_step: "Raise the limit that the line names, or find what uses it up.",
    },
];

/// The chains start below the pod.
pub async fn findings(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let mut findings = Vec::new();
    if pod.spec.containers.len() > CONTAINERS_MAX {
        reader.not_tried(format!("the logs of more than {CONTAINERS_MAX} containers"));
    }
    for container in pod.spec.containers.iter().take(CONTAINERS_MAX) {
        let Some(log) = reader.recent_log(pod, &container.name).await else { break };
        reader.checked(format!("the recent log of {}", pod.name()));
        if let Some(found) = finding(&container.name, &log, schema::time::now().unix_timestamp()) {
            findings.push(mistakes::with_volume(pod, found));
        } else if let Some(line) = last_error(&log) {
            let line = text::printable_within(line, QUOTE_CHARS_MAX);
            reader.not_tried(format!("whether this line at the end of a log matters: \"{line}\""));
        }
    }
    findings
}

/// The lines of a recent log without their times, and without those about the request that tries a port.
pub fn messages(log: &str) -> Vec<&str> {
    let lines = log.lines().filter_map(|line| Some(line.split_once(' ')?.1));
    lines.filter(|line| !line.contains(text::TRIAL_PATH)).collect()
}

/// It may be the program's last word, or be about a client, so it is left to the reader.
fn last_error(log: &str) -> Option<&str> {
    messages(log).into_iter().rev().take(LAST_LINES).find(|line| text::is_error(line))
}

/// Each line of `log` starts with its time.
fn finding(container: &str, log: &str, now: i64) -> Option<Finding> {
    let lines: Vec<(i64, &str, String)> = log
        .lines()
        .filter_map(|line| {
            let (time, line) = line.split_once(' ')?;
            Some((schema::time::parse(time)?.unix_timestamp(), line, line.to_lowercase()))
        })
        .collect();
    FAILURES.iter().find_map(|failure| {
        let (mut times, mut last) = (Vec::<i64>::new(), "");
        let (mut has_recovered, mut is_routine) = (false, false);
        for (time, line, lowercase) in &lines {
            if failure.phrases.iter().any(|phrase| lowercase.contains(*phrase)) {
                times.push(*time);
                last = *line;
                // Good news that the error follows again says nothing about it.
                is_routine |= has_recovered;
                has_recovered = false;
            } else if !times.is_empty() && !text::is_error(line) {
                has_recovered |= lowercase.split(|it: char| !it.is_alphabetic()).any(|word| GOOD_NEWS.contains(&word));
            }
        }
        if has_recovered && !is_routine {
            return None;
        }
        let total = times.len();
        times.dedup();
        let span = lasting(&times, now)?;
        let cause = format!("The container {container} runs, but keeps logging that {}.", failure.what);
        let often = format!("{} in {span}s, the last of them:", text::count(total, "such line"));
        Some(Finding::new(REASON, cause, failure.next_step).with([often, format!("| {last}")]))
    })
}

/// For how many seconds an error has been repeated, unless it is overdue: a program that waited for another is silent
/// once it has succeeded. Pauses between retries often double.
fn lasting(times: &[i64], now: i64) -> Option<i64> {
    let (first, last) = (*times.first()?, *times.last()?);
    let pause = times.windows(2).map(|pair| pair[1] - pair[0]).max()?;
    let is_repeated = times.len() >= REPEATS_MIN && last - first >= SPAN_SECONDS_MIN;
    (is_repeated && now - last <= 2 * pause + SLACK_SECONDS).then_some(last - first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log has the line at these seconds of a minute, and a stack trace after each.
    fn cause(line: &str, seconds: &[u8], now: i64) -> Option<String> {
        let entry =
            |second: &u8| format!("1970-01-01T00:00:{second:02}.5Z {line}\n1970-01-01T00:00:{second:02}.6Z   at main");
        let log = seconds.iter().map(entry).collect::<Vec<String>>().join("\n");
        finding("main", &log, now).map(|finding| finding.cause)
    }

    #[test]
    fn an_error_counts_only_while_it_is_repeated() {
        let refused = "Error: connect ECONNREFUSED 10.96.0.7:5432";
        assert!(cause(refused, &[0, 10, 20], 25).unwrap().ends_with("a connection fails."));
        assert!(cause(refused, &[0, 8, 24, 56], 120).is_some());
        for (seconds, now) in [(&[0, 10, 20][..], 90), (&[0, 30][..], 31), (&[5, 5, 6, 7][..], 8)] {
            assert_eq!(cause(refused, seconds, now), None, "{seconds:?}");
        }
    }

    #[test]
    fn the_first_cause_in_a_line_is_named_and_the_faults_of_clients_are_not() {
        let told = |line: &str| cause(line, &[0, 10, 20], 20);
        assert!(told("dial tcp: lookup db on 10.96.0.10:53: no such host").unwrap().contains("does not resolve"));
        assert!(told("pods is forbidden: User \"a\" cannot list resource").unwrap().contains("denies"));
        for line in ["[error] open() \"/favicon.ico\" failed (2: No such file)", "password authentication failed"] {
            assert_eq!(told(line), None, "{line}");
        }
    }

    #[test]
    fn a_file_that_is_denied_counts_and_a_client_that_is_denied_does_not() {
        let told = |line: &str| cause(line, &[0, 10, 20], 20);
        assert!(told("open /data/queue: permission denied").unwrap().contains("lacks a permission"));
        assert_eq!(told("ERROR:  permission denied for table orders"), None);
    }

    #[test]
    fn an_error_of_no_known_kind_is_quoted_only_from_the_end() {
        let own = "T open() \"/www/rudder-why\" failed\n";
        assert_eq!(last_error(&format!("T FATAL: no license\n{}", own.repeat(5))), Some("FATAL: no license"));
        assert_eq!(last_error("T FATAL: no license\nT retrying\nT licensed\nT serving\n"), None);
    }

    #[test]
    fn good_news_ends_an_error_unless_it_came_between_them_too() {
        let log = |between: &str, end: &str| {
            let at = |second: u8, line: &str| format!("1970-01-01T00:00:{second}Z {line}\n");
            [10_u8, 20, 30].map(|second| at(second, between) + at(second, "connection refused").as_str()).concat()
                + at(31, end).as_str()
        };
        assert!(finding("main", &log("waiting", "Listening on :80"), 32).is_none());
        assert!(finding("main", &log("waiting", "disconnected"), 32).is_some());
        assert!(finding("main", &log("sync started", "sync started"), 32).is_some());
    }
}
