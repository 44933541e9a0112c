//! Parses and validates a node log query.

use http::StatusCode;

use super::HttpError;
use crate::time::Time;

const MAX_SERVICES: usize = 4;
const MAX_SERVICE_LENGTH: usize = 256;
const MAX_TAIL_LINES: i64 = 100_000;

#[derive(Debug, PartialEq, Eq)]
pub enum Query {
    /// The URL's path names a file.
    None,
    File(String),
    Services(Vec<String>, Filters),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Filters {
    pub since: Option<Time>,
    pub until: Option<Time>,
    pub tail: Option<i64>,
    /// 0 is the current boot, and -1 the one before.
    pub boot: Option<i64>,
    pub pattern: Option<String>,
}

impl Query {
    /// As upstream, a value that cannot be parsed gets 400, and an invalid query 406.
    pub fn read(text: &str) -> Result<Self, HttpError> {
        let mut names = Vec::new();
        let mut filters = Filters::default();
        for (key, value) in form_urlencoded::parse(text.as_bytes()) {
            let bad = |why: &str| HttpError::bad_request(format!("{key}: Invalid value: {value:?}: {why}\n"));
            let time = || Some(Time::parse(&value)).filter(|time| time.0 > 0).ok_or_else(|| bad("invalid time format"));
            let number = || value.parse::<i64>().map_err(|_| bad("must be a whole number"));
            match key.as_ref() {
                "query" if value.trim().is_empty() => return Err(bad("query cannot be empty")),
                "query" => names.push(value.to_string()),
                _ if value.is_empty() => {}
                "sinceTime" => filters.since = Some(time()?),
                "untilTime" => filters.until = Some(time()?),
                "tailLines" => filters.tail = Some(number()?),
                "boot" => filters.boot = Some(number()?),
                "pattern" => filters.pattern = Some(value.to_string()),
                _ => {}
            }
        }
        Self::validate(names, filters).map_err(|why| HttpError(StatusCode::NOT_ACCEPTABLE, format!("{why}\n")))
    }

    fn validate(names: Vec<String>, filters: Filters) -> Result<Self, &'static str> {
        let has_filters = filters != Filters::default();
        let is_file = |name: &String| name.contains('/');
        let is_service = |name: &String| {
            name.len() <= MAX_SERVICE_LENGTH
                && !name.starts_with('-')
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte))
        };
        match names.as_slice() {
            [] if has_filters => Err("query: cannot be empty with options"),
            [] => Ok(Self::None),
            [name] if is_file(name) && has_filters => Err("query: cannot specify file with options"),
            [name] if is_file(name) => Ok(Self::File(name.clone())),
            _ if names.iter().any(is_file) => Err("query: cannot specify a file with another file or a service"),
            _ if names.len() > MAX_SERVICES => Err("query: must have at most 4 items"),
            _ if !names.iter().all(is_service) => {
                Err("query: a service's name has up to 256 letters, digits and -_.:@")
            }
            _ if filters.since.zip(filters.until).is_some_and(|(since, until)| since > until) => {
                Err("untilTime: must be after `sinceTime`")
            }
            _ if filters.boot.is_some_and(|boot| boot > 0) => Err("boot: must be less than 1"),
            _ if filters.tail.is_some_and(|lines| !(0..=MAX_TAIL_LINES).contains(&lines)) => {
                Err("tailLines: must be between 0 and 100000, inclusive")
            }
            _ => Ok(Self::Services(names, filters)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_queries_are_refused_by_name() {
        assert_eq!(Query::read("").unwrap(), Query::None);
        assert_eq!(Query::read("query=/a.log").unwrap(), Query::File("/a.log".into()));
        for (text, code, name) in [
            ("query", 400, "query"),
            ("query=a&sinceTime=today", 400, "sinceTime"),
            ("query=a&tailLines=x", 400, "tailLines"),
            ("query=a&tailLines=100001", 406, "tailLines"),
            ("query=a&boot=1", 406, "boot"),
            ("query=a&sinceTime=2026-01-02T00:00:00Z&untilTime=2026-01-01T00:00:00Z", 406, "untilTime"),
            ("query=a*", 406, "query"),
            ("query=a&query=/b", 406, "query"),
            ("query=/b&boot=0", 406, "query"),
            ("boot=0", 406, "query"),
        ] {
            let HttpError(status, message) = Query::read(text).unwrap_err();
            assert!(status == code && message.starts_with(name), "{text}: {status} {message}");
        }
    }
}
