//! Query parameters, and the list and write options parsed from them.

use schema::Strictness;

use crate::{
    api::{Cause, Status},
    registry::options::{EXACT, ListOptions, NOT_OLDER_THAN, WriteOptions},
};

/// The decoded query parameters. A URL can have 30,000, so they share one allocation.
#[derive(Debug, Default, Clone)]
pub struct Query {
    text: String,
    /// The lengths of each name and value in `text`.
    lengths: Vec<[u32; 2]>,
}

impl Query {
    pub fn read(query: Option<&str>) -> Query {
        let mut read = Query::default();
        for (name, value) in form_urlencoded::parse(query.unwrap_or("").as_bytes()) {
            read.lengths.push([name.len() as u32, value.len() as u32]);
            read.text.extend([name, value]);
        }
        read
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.lengths.iter().scan(self.text.as_str(), |rest, [name, value]| {
            let pair;
            (pair, *rest) = rest.split_at((name + value) as usize);
            Some(pair.split_at(*name as usize))
        })
    }

    /// Returns the first value, or `""` if the parameter is absent.
    pub fn text(&self, name: &str) -> &str {
        self.find(name).unwrap_or("")
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs().filter(move |(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Every value except `false` and `0` is true, including the empty one.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.find(name).map(|value| !matches!(value.to_ascii_lowercase().as_str(), "false" | "0"))
    }

    pub fn number(&self, name: &str) -> Result<Option<i64>, Status> {
        match self.find(name) {
            None | Some("") => Ok(None),
            Some(value) => value
                .parse()
                .map(Some)
                .map_err(|_| Status::bad_request(format!("strconv.ParseInt: parsing {value:?}: invalid syntax"))),
        }
    }
}

impl ListOptions {
    pub fn read(query: &Query, watch: bool) -> Result<ListOptions, Status> {
        let text = |name: &str| query.text(name).to_owned();
        let mut options = ListOptions {
            labels: text("labelSelector"),
            fields: text("fieldSelector"),
            watch: watch || query.flag("watch").unwrap_or(false),
            bookmarks: query.flag("allowWatchBookmarks").unwrap_or(false),
            resource_version: text("resourceVersion"),
            version_match: text("resourceVersionMatch"),
            timeout_seconds: query.number("timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok()),
            limit: query.number("limit")?.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(0),
            continue_token: text("continue"),
            initial_events: query.flag("sendInitialEvents"),
        };
        let is_any = matches!(options.resource_version.as_str(), "" | "0");
        if options.watch && is_any && options.initial_events.is_none() && options.version_match.is_empty() {
            options.initial_events = Some(true);
            options.version_match = NOT_OLDER_THAN.to_owned();
        }
        let causes = options.check();
        if causes.is_empty() { Ok(options) } else { Err(Status::invalid("meta.k8s.io", "ListOptions", "", &causes)) }
    }

    fn check(&self) -> Vec<Cause> {
        let mut causes = Vec::new();
        let matching = self.version_match.as_str();
        let version = self.resource_version.as_str();
        let mut forbid = |field: &str, why: &str| causes.push(Cause::forbidden(field, why));
        if self.watch {
            if self.initial_events.is_some() && matching != NOT_OLDER_THAN {
                forbid(
                    "resourceVersionMatch",
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
                );
            }
            if matching.is_empty() {
                return causes;
            }
            if self.initial_events.is_none() {
                let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
                forbid("resourceVersionMatch", why);
            }
            if matching != NOT_OLDER_THAN {
                causes.push(Cause::unsupported("resourceVersionMatch", matching, &[NOT_OLDER_THAN]));
            }
            if !self.continue_token.is_empty() {
                let why = "resourceVersionMatch is forbidden when continue is provided";
                causes.push(Cause::forbidden("resourceVersionMatch", why));
            }
            return causes;
        }
        if !matching.is_empty() {
            if version.is_empty() {
                let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
                forbid("resourceVersionMatch", why);
            }
            if !self.continue_token.is_empty() {
                forbid("resourceVersionMatch", "resourceVersionMatch is forbidden when continue is provided");
            }
            if matching == EXACT && version == "0" {
                let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
                forbid("resourceVersionMatch", why);
            }
            if matching != EXACT && matching != NOT_OLDER_THAN {
                causes.push(Cause::unsupported("resourceVersionMatch", matching, &[EXACT, NOT_OLDER_THAN, ""]));
            }
        }
        if self.initial_events.is_some() {
            causes.push(Cause::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
        }
        causes
    }
}

impl WriteOptions {
    /// `kind` names the options in errors, such as `CreateOptions`. `agent` is the client's User-Agent.
    pub fn read(query: &Query, kind: &str, agent: &str, is_apply: bool) -> Result<WriteOptions, Status> {
        let mut causes = Vec::new();
        let dry_run: Vec<&str> = query.all("dryRun").collect();
        if dry_run.iter().any(|value| *value != "All") {
            causes.push(Cause::unsupported("dryRun", &format!("[{}]", dry_run.join(" ")), &["All"]));
        }
        let manager = query.text("fieldManager");
        if manager.is_empty() && is_apply {
            causes.push(Cause::required("fieldManager", "is required for apply patch"));
        }
        if manager.len() > MANAGER_BYTES_MAX {
            let why = format!("may not be more than {MANAGER_BYTES_MAX} bytes");
            causes.push(Cause::new("FieldValueTooLong", "fieldManager", format!("Too long: {why}")));
        }
        if manager.chars().any(char::is_control) {
            causes.push(Cause::invalid("fieldManager", manager, "should only contain printable characters"));
        }
        let field_validation = match query.text("fieldValidation") {
            "" | "Warn" => Strictness::Warn,
            "Ignore" => Strictness::Ignore,
            "Strict" => Strictness::Strict,
            other => {
                causes.push(Cause::unsupported("fieldValidation", other, &["", "Ignore", "Strict", "Warn"]));
                Strictness::Warn
            }
        };
        let force = query.flag("force");
        if force.is_some() && kind == "PatchOptions" && !is_apply {
            causes.push(Cause::forbidden("force", "may not be specified for non-apply patch"));
        }
        if !causes.is_empty() {
            return Err(Status::invalid("meta.k8s.io", kind, "", &causes));
        }
        let field_manager = if manager.is_empty() { manager_from_user_agent(agent) } else { manager.to_owned() };
        let given = ["fieldManager", "fieldValidation"]
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), query.find(name)?.into())))
            .collect();
        Ok(WriteOptions {
            is_post: kind == "CreateOptions",
            is_patch: kind == "PatchOptions",
            is_apply,
            is_for_collection: false,
            dry_run: !dry_run.is_empty(),
            field_manager,
            field_validation,
            force,
            given,
        })
    }
}

const MANAGER_BYTES_MAX: usize = 128;

/// Derives the default field manager from a User-Agent: `kubectl/v1.36 (linux)` gives `kubectl`.
fn manager_from_user_agent(agent: &str) -> String {
    let mut manager = String::new();
    for character in agent.split('/').next().unwrap_or("").chars().filter(|character| !character.is_control()) {
        if manager.len() + character.len_utf8() > MANAGER_BYTES_MAX {
            break;
        }
        manager.push(character);
    }
    manager
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_keep_their_order_and_their_decoded_values() {
        let query = Query::read(Some("a=1&b&%C3%A4=x+%FF&a=&=c&a=2"));
        assert_eq!(query.all("a").collect::<Vec<_>>(), ["1", "", "2"]);
        assert_eq!(["b", "ä", "", "c"].map(|name| query.find(name)), [Some(""), Some("x \u{fffd}"), Some("c"), None]);
    }

    #[test]
    fn a_watch_without_a_resource_version_sends_initial_events() {
        let read = |query: &str| ListOptions::read(&Query::read(Some(query)), false);
        assert_eq!(read("watch=1").unwrap().initial_events, Some(true));
        assert_eq!(read("watch=1&resourceVersion=5").unwrap().initial_events, None);
        let refused = read("resourceVersionMatch=Exact").unwrap_err();
        assert_eq!(
            (refused.code, refused.message.as_str()),
            (
                422,
                "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is \
                 forbidden unless resourceVersion is provided"
            )
        );
        assert_eq!(read("watch=1&sendInitialEvents=true").unwrap_err().code, 422);
        assert_eq!(read("limit=x").unwrap_err().code, 400);
    }
}
