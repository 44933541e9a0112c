//! Settings that change while the cluster runs. Each set is a ConfigMap whose values have one entry on each line, so
//! that an invalid entry can be left out alone.

use std::{collections::HashMap, time::Duration};

use api_client::{Client, EventRecorder, Informer, Kind, Selection};
use api_types::{ApiObject, Str, core::ConfigMap};
use tokio::time::Instant;
use tracing::warn;

/// The namespace of the ConfigMaps.
pub const NAMESPACE: &str = "kube-system";
/// Events expire after an hour, so a warning that still applies is repeated.
pub const WARN_EVERY: Duration = Duration::from_secs(1800);
/// The reason of the event for an invalid entry.
pub const INVALID: &str = "InvalidSetting";
/// A whole file of invalid lines gives only this many errors.
const MAX_ERRORS: usize = 9;
/// The number of characters of an invalid line that its error quotes.
const MAX_QUOTED: usize = 80;

pub fn watch(client: &Client, name: &str) -> Informer<ConfigMap> {
    Informer::start(client.clone(), Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={name}")))
}

/// Calls `entry` with the key and the words of each line, and returns the errors. `#` starts a comment.
pub fn read(map: &ConfigMap, keys: &[&str], mut entry: impl FnMut(&str, &[&str]) -> Result<(), String>) -> Vec<String> {
    let mut errors = Vec::new();
    for (key, text) in texts(map) {
        if !keys.contains(&key) {
            errors.push(format!("unknown key {key}, expected {}", keys.join(" or ")));
            continue;
        }
        let text = match text {
            Ok(text) => text,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<&str> =
                without_comment(line).split([' ', '\t', ',']).filter(|word| !word.is_empty()).collect();
            if !words.is_empty()
                && let Err(cause) = entry(key, &words)
            {
                errors.push(line_error(key, number, line, &cause));
            }
        }
    }
    shorten(errors)
}

/// Returns each key with its text, which has no byte order mark, or with an error.
pub fn texts(map: &ConfigMap) -> impl Iterator<Item = (&str, Result<String, String>)> {
    let texts = map.data.iter().map(|(key, text)| (key.as_str(), Ok(text.trim_start_matches('\u{feff}').to_owned())));
    // kubectl puts a file that is not UTF-8 into `binaryData`.
    let files = map.binary_data.iter().map(|(key, bytes)| {
        let error = || format!("{key} is not text in UTF-8, or in UTF-16 with a byte order mark");
        (key.as_str(), host::text::decode(bytes).ok_or_else(error))
    });
    texts.chain(files)
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// The error for a line of a key. `rudder why` looks for the quoted line in the ConfigMap.
pub fn line_error(key: &str, number: usize, line: &str, cause: &str) -> String {
    let quoted: String = without_comment(line).chars().take(MAX_QUOTED).collect();
    format!("{key}, line {number} ({quoted:?}): {cause}")
}

/// Replaces the errors beyond [`MAX_ERRORS`] with their count.
pub fn shorten(mut errors: Vec<String>) -> Vec<String> {
    if errors.len() > MAX_ERRORS {
        let more = errors.split_off(MAX_ERRORS - 1).len();
        errors.push(format!("{more} more entries are invalid"));
    }
    errors
}

/// The object, the reason and the message of a Warning event.
pub type Warning<'a> = (&'a dyn ApiObject, &'static str, &'a str);

/// Records and logs each warning when it first applies, and again every [`WARN_EVERY`].
pub struct WarningEvents {
    events: EventRecorder,
    /// The time of the last event, by the object's UID and the message.
    recorded: HashMap<(Str, String), Instant>,
}

impl WarningEvents {
    pub fn new(events: EventRecorder) -> Self {
        Self { events, recorded: HashMap::new() }
    }

    pub fn set<'a>(&mut self, warnings: impl IntoIterator<Item = Warning<'a>>) {
        let mut earlier = std::mem::take(&mut self.recorded);
        for (object, reason, message) in warnings {
            let key = (object.metadata().uid.clone(), message.to_owned());
            let recorded_at = earlier.remove(&key).filter(|at| at.elapsed() < WARN_EVERY).unwrap_or_else(|| {
                warn!(namespace = object.namespace(), name = object.name(), reason, "{message}");
                self.events.record(object, Kind::Warning, reason, message);
                Instant::now()
            });
            self.recorded.insert(key, recorded_at);
        }
    }
}

#[cfg(test)]
mod tests {
    use api_types::Bytes;

    use super::*;

    fn entries(map: &ConfigMap) -> (Vec<String>, Vec<String>) {
        let mut entries = Vec::new();
        let errors = read(map, &["list"], |_, words| {
            entries.push(words.join("|"));
            if words[0] == "bad" { Err("it is bad".into()) } else { Ok(()) }
        });
        (entries, errors)
    }

    #[test]
    fn files_as_people_save_them_are_read_alike() {
        let text = "\u{feff}a\tb, c # comment\r\n\r\n  bad\r\nd";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let plain = ConfigMap { data: [("list", text)].into(), ..ConfigMap::default() };
        let binary = ConfigMap { binary_data: [("list", Bytes::from(&utf16[..]))].into(), ..ConfigMap::default() };
        for map in [plain, binary] {
            let (entries, errors) = entries(&map);
            assert_eq!(entries, ["a|b|c", "bad", "d"]);
            assert_eq!(errors, [r#"list, line 3 ("bad"): it is bad"#]);
        }
    }

    #[test]
    fn unknown_keys_are_errors_and_errors_are_bounded() {
        let data = [("a", "b".to_owned()), ("list", "bad\n".repeat(100))].into();
        let (_, errors) = entries(&ConfigMap { data, ..ConfigMap::default() });
        assert_eq!(errors.len(), MAX_ERRORS);
        assert_eq!([&errors[0], &errors[8]], ["unknown key a, expected list", "93 more entries are invalid"]);
    }
}
