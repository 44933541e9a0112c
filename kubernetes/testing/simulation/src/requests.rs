//! The requests of the components as a scene sees them: it can count them, and have some of them refused.
//!
//! A request is a line such as `job-controller POST /api/v1/namespaces/default/pods`, with its query and without
//! percent-encoding. Scenes select lines with patterns in which `*` stands for any text.

use serde::Deserialize;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Refusal {
    requests: String,
    /// The default is 403, as from a quota or an admission policy.
    pub code: Option<u16>,
    pub retry_after_seconds: Option<u64>,
    /// Only this many requests are refused.
    times: Option<usize>,
    /// The API server executes the request, and only its response is replaced.
    #[serde(default)]
    pub is_executed: bool,
}

#[derive(Default)]
pub struct Requests {
    pub log: Vec<String>,
    pub refusals: Vec<Refusal>,
    /// Replaces the `limit` of lists, so that a few objects need several pages.
    pub page_size: Option<usize>,
}

impl Requests {
    /// Logs a request, and returns the refusal that applies to it.
    pub fn record(&mut self, line: String) -> Option<Refusal> {
        let refusal = self.refusals.iter_mut().find(|one| one.times != Some(0) && matches(&one.requests, &line));
        self.log.push(line);
        let refusal = refusal?;
        refusal.times = refusal.times.map(|times| times - 1);
        Some(refusal.clone())
    }

    pub fn matching(&self, pattern: &str) -> Vec<&str> {
        self.log.iter().map(String::as_str).filter(|line| matches(pattern, line)).collect()
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text.strip_prefix(start).and_then(|text| text.strip_suffix(end));
    middle.split('*').fold(inner, |text, part| Some(text?.split_once(part)?.1)).is_some()
}
