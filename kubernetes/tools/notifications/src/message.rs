//! One request that Slack, Mattermost and ntfy all show.
//!
//! Slack and Mattermost read the field `text`, and ignore the others. ntfy would show the whole JSON, so headers give
//! it a template for `title` and `message`. `events` is for programs.

use bytes::Bytes;
use diagnostics::findings::{Severity, count};
use http::{Request, header};
use serde_json::json;

use crate::record::{Event, Record, Status};

/// ntfy refuses a message of over 4,096 bytes, and Slack splits one of over 4,000 characters.
const BYTES_MAX: usize = 3600;

/// The request for the oldest unsent events, and how many it has. `server` is the sender.
pub fn next(record: &Record, server: &str) -> Option<(Request<Bytes>, usize)> {
    let mut paragraphs = Vec::new();
    let mut bytes = 0;
    for paragraph in record.unsent.iter().map(paragraph) {
        bytes += paragraph.len() + 2;
        if bytes > BYTES_MAX && !paragraphs.is_empty() {
            break;
        }
        paragraphs.push(paragraph);
    }
    let events = record.unsent.get(..paragraphs.len()).filter(|events| !events.is_empty())?;
    if record.dropped > 0 {
        paragraphs.insert(0, format!("The webhook has missed {}.", count(record.dropped, "earlier event")));
    }
    let title = format!("Rudder on {server}: {}", summary(events));
    let message = paragraphs.join("\n\n");
    let body = json!({
        // In a code block, Mattermost mentions nobody, and neither it nor Slack formats anything.
        "text": format!("{title}\n```\n{message}\n```"),
        "unfurl_links": false,
        "unfurl_media": false,
        "title": title,
        "message": message,
        "server": server,
        "events": events,
    });
    let request = Request::post("/")
        .header(header::CONTENT_TYPE, "application/json")
        .header("X-Template", "yes")
        .header("X-Title", "{{.title}}")
        .header("X-Message", "{{.message}}")
        .body(body.to_string().into());
    Some((request.expect("the headers are valid"), events.len()))
}

fn label(event: &Event) -> &'static str {
    match event.status {
        Status::Started => "STARTED",
        Status::Firing => event.problem.severity.label(),
        Status::Resolved => "RESOLVED",
    }
}

fn summary(events: &[Event]) -> String {
    let number = |wanted: &str| Some(events.iter().filter(|event| label(event) == wanted).count()).filter(|it| *it > 0);
    let parts = [
        number("STARTED").map(|_| "notifications are on".to_owned()),
        number(Severity::Error.label()).map(|number| count(number, "error")),
        number(Severity::Warning.label()).map(|number| count(number, "warning")),
        number("RESOLVED").map(|number| format!("{number} resolved")),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

fn paragraph(event: &Event) -> String {
    let mut text = format!("{} ({}): {}", label(event), event.time, inert(&event.problem.message));
    text.extend(event.cure.iter().map(|cure| format!("\nfix: {}", inert(cure))));
    text
}

/// Replaces the characters that act even in a code block. Slack's escapes, such as `&lt;`, would show in the others.
fn inert(text: &str) -> String {
    let replacement = |letter| match letter {
        '`' => '\'',
        // Both turn `<!channel>` into a mention, and `<URL|text>` into a link.
        '<' => '‹',
        '>' => '›',
        '&' => '＆',
        // ntfy turns `\n` into a line break.
        '\\' => '＼',
        other => other,
    };
    text.chars().map(replacement).collect()
}

#[cfg(test)]
mod tests {
    use diagnostics::status::ProblemId;
    use serde_json::Value;

    use super::*;
    use crate::record::Problem;

    fn event(status: Status, message: &str, cure: Option<&str>) -> Event {
        let id = ProblemId { check: "nodes".into(), subject: "a".into(), kind: String::new() };
        let problem = Problem { id, severity: Severity::Error, message: message.into() };
        Event { status, time: "2027-01-02T03:04:05Z".into(), problem, cure: cure.map(str::to_owned) }
    }

    fn body(unsent: Vec<Event>, dropped: usize) -> (Value, usize) {
        let mut record = Record::default();
        (record.unsent, record.dropped) = (unsent, dropped);
        let (request, count) = next(&record, "m1").unwrap();
        (serde_json::from_slice(request.body()).unwrap(), count)
    }

    #[test]
    fn events_share_a_message_and_none_make_none() {
        let events = vec![event(Status::Firing, "down", Some("run `it`")), event(Status::Resolved, "full", None)];
        let (body, _) = body(events, 2);
        let expected = "Rudder on m1: 1 error, 1 resolved
```
The webhook has missed 2 earlier events.

ERROR (2027-01-02T03:04:05Z): down
fix: run 'it'

RESOLVED (2027-01-02T03:04:05Z): full
```";
        assert_eq!(body["text"], expected);
        let first = json!({
            "status": "firing", "time": "2027-01-02T03:04:05Z", "check": "nodes", "subject": "a", "kind": "",
            "severity": "error", "message": "down", "cure": "run `it`",
        });
        assert_eq!(body["events"][0], first);
        assert!(next(&Record::default(), "m1").is_none());
    }

    #[test]
    fn text_cannot_leave_the_code_block_or_mention_anyone() {
        let markup = r"``` <!channel> <https://a.test|here> &lt; \n @all";
        let (body, _) = body(vec![event(Status::Firing, markup, Some(markup))], 0);
        let text = body["text"].as_str().unwrap();
        assert!(!text.contains(['<', '>', '&', '\\']), "{text}");
        assert_eq!(text.matches('`').count(), 6);
        assert!(text.ends_with("@all\n```"), "{text}");
    }

    #[test]
    fn a_message_stays_within_the_receivers_limits() {
        // Each of these takes three bytes once it is replaced.
        let longest = "<".repeat(503);
        for (event, expected) in
            [(event(Status::Firing, &longest, Some(&longest)), 1), (event(Status::Resolved, "a", None), 100)]
        {
            let (body, count) = body(vec![event; 200], 1000);
            assert_eq!(count, expected);
            assert!(body["text"].as_str().unwrap().len() < 4000);
            assert!(body.to_string().len() < 32 << 10);
        }
    }
}
