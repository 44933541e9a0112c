//! Snippets of nginx's configuration. Redirects, rewrites, denials and headers are honoured. Any unknown directive may
//! restrict access, so its snippet gives 503.

mod nesting;
mod script;
mod syntax;

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;

pub use self::nesting::Nesting;
use self::syntax::Directive;
use super::{
    super::annotations::{Parsed, Reach, Reader, UNSUPPORTED, line, token},
    has, template,
};
use crate::config::{AddressRule, Filter, HeaderChanges, PathMatch, Script, Step, Template, TextMatch};

pub const SERVER: &str = "server-snippet";
pub const CONFIGURATION: &str = "configuration-snippet";

/// With these arguments, the directives ask for what the proxy does.
const DEFAULTS: [&str; 4] = [
    "client_max_body_size 0",
    "proxy_redirect off",
    "proxy_request_buffering on",
    "proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for",
];
/// They tune nginx itself, or a feature that another directive turns on.
const HARMLESS: &str = "absolute_redirect chunked_transfer_encoding client_body_buffer_size client_header_buffer_size \
    gzip_comp_level gzip_min_length gzip_vary keepalive_timeout large_client_header_buffers log_not_found \
    port_in_redirect proxy_buffer_size proxy_buffering proxy_buffers proxy_busy_buffers_size proxy_cache_key \
    proxy_cache_lock proxy_cache_min_uses proxy_cache_revalidate proxy_http_version proxy_max_temp_file_size \
    proxy_pass_header rewrite_log sendfile server_tokens tcp_nodelay tcp_nopush";
/// The same, with any number of arguments.
const HARMLESS_LISTS: &str = "gzip_disable gzip_proxied gzip_types proxy_cache_bypass proxy_cache_use_stale \
    proxy_cache_valid proxy_no_cache";
/// ingress-nginx sets these for each path, which overrides a `server-snippet`.
const OVERRIDDEN: &str = "client_max_body_size proxy_connect_timeout proxy_read_timeout proxy_send_timeout \
    proxy_set_header";
/// They restrict nothing, so they are skipped with an event.
const MISSING: &str = "access_log charset client_body_timeout error_log expires grpc_read_timeout grpc_send_timeout \
    gzip proxy_cache proxy_connect_timeout proxy_read_timeout proxy_send_timeout send_timeout";
/// The most events about skipped directives for each snippet.
const MAX_SKIPPED: usize = 10;

#[derive(Default)]
pub struct Snippets {
    /// `server-snippet`, which is for the Ingress's hosts.
    pub server: Option<Block>,
    /// `configuration-snippet`, which is for its paths.
    pub own: Block,
}

/// The directives of a snippet, or of a `location` in one.
#[derive(Default, PartialEq)]
pub struct Block {
    pub script: Script,
    pub addresses: Vec<AddressRule>,
    /// In the order of their [`Kind`], and prefixes of a kind with the longest first.
    pub locations: Vec<Location>,
    pub request_headers: Vec<(String, Template)>,
    /// Removes headers of the backend, so it must come before all filters that set some.
    pub hiding: Vec<Filter>,
    pub setting: Vec<Filter>,
    pub adding: Vec<Filter>,
    pub streams_requests: bool,
    pub has_access_log: Option<bool>,
    /// About the bytes that it adds to each route that inherits from it.
    pub inherited_size: usize,
}

/// It has no backend, so it answers, rewrites or refuses each of its requests.
#[derive(PartialEq)]
pub struct Location {
    pub kind: Kind,
    /// As it is written, without the modifier.
    pub text: String,
    pub path: PathMatch,
    pub block: Block,
}

/// In the order of precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `=`
    Exact,
    /// `^~`: if it is the longest prefix that matches, no pattern is tried.
    FinalPrefix,
    /// `~` or `~*`
    Pattern,
    Prefix,
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Server,
    /// A path of the Ingress.
    Path,
    /// A `location` of a snippet.
    Location,
}

/// What becomes of a directive without a block.
enum Verdict {
    /// It is honoured or harmless.
    Taken,
    /// It restricts nothing, and cannot be honoured for this cause.
    Skipped(String),
    Unknown,
}

impl Snippets {
    pub fn read(reader: &mut Reader<'_>) -> Self {
        Self {
            server: read_one(reader, SERVER, Level::Server, Reach::Hosts),
            own: read_one(reader, CONFIGURATION, Level::Path, Reach::Paths).unwrap_or_default(),
        }
    }

    fn both(&self) -> impl Iterator<Item = &Block> {
        self.server.iter().chain([&self.own])
    }

    pub(crate) fn streams_requests(&self) -> bool {
        self.both().any(|block| block.streams_requests)
    }

    pub(crate) fn has_host_rules(&self) -> bool {
        self.server.as_ref().is_some_and(Block::has_rules)
    }

    pub(crate) fn restricts(&self) -> bool {
        self.has_host_rules() || self.own.refuses()
    }

    /// Whether its `configuration-snippet` keeps some clients from all of its paths.
    pub(crate) fn denies_clients(&self) -> bool {
        self.own.addresses.iter().any(|rule| !rule.allows)
    }

    /// Returns the texts that the proxy compiles as patterns.
    pub(crate) fn patterns(&self) -> Vec<String> {
        let locations = || self.both().flat_map(|block| &block.locations);
        let blocks = self.both().chain(locations().map(|location| &location.block));
        let of_steps = blocks.flat_map(|block| block.script.all_steps()).filter_map(|step| match step {
            Step::Rewrite { pattern, .. } | Step::If { expected: Some(TextMatch::Pattern(pattern)), .. } => {
                Some(pattern)
            }
            _ => None,
        });
        let of_locations = locations().filter_map(|location| match &location.path {
            PathMatch::Pattern(pattern) => Some(pattern),
            _ => None,
        });
        of_steps.chain(of_locations).cloned().collect()
    }
}

fn read_one(reader: &mut Reader<'_>, name: &str, level: Level, reach: Reach) -> Option<Block> {
    let directives = reader.restriction(name, reach, syntax::parse)?;
    let mut skipped = BTreeSet::new();
    let block = Block::parse(&directives, level, &mut skipped);
    let block = block.map_err(|cause| reader.note(UNSUPPORTED, name, &cause, Some(reach))).ok()?;
    for cause in skipped.iter().take(MAX_SKIPPED) {
        reader.note(UNSUPPORTED, name, cause, None);
    }
    Some(block)
}

fn invalid(directive: &Directive, cause: &str) -> String {
    format!("has a directive {} that {cause}", directive.name())
}

impl Block {
    /// Whether it decides where requests go, and does not only change headers.
    pub(crate) fn has_rules(&self) -> bool {
        !self.script.steps.is_empty() || !self.addresses.is_empty() || !self.locations.is_empty()
    }

    /// Whether it answers some requests with an error.
    pub fn refuses(&self) -> bool {
        self.script.refuses()
            || self.addresses.iter().any(|rule| !rule.allows)
            || self.locations.iter().any(|location| !location.block.only_returns() || location.block.refuses())
    }

    /// Whether its script is one `return`, so that nothing else ever happens to a request.
    pub(crate) fn only_returns(&self) -> bool {
        matches!(self.script.steps[..], [Step::Return { .. }])
    }

    /// `skipped` gets the causes for directives that restrict nothing and cannot be honoured.
    fn parse(directives: &[Directive], level: Level, skipped: &mut BTreeSet<String>) -> Parsed<Self> {
        let mut block = Self::default();
        for directive in directives {
            if let Some(step) = script::step(directive, skipped) {
                block.script.steps.push(step.map_err(|cause| invalid(directive, &cause))?);
            } else if let Some(inner) = &directive.block {
                if directive.name() != "location" || level == Level::Location {
                    return Err(directive.never_run());
                }
                let inner = Self::parse(inner, Level::Location, skipped)?;
                block.locations.push(location(&directive.words(), inner).map_err(|cause| invalid(directive, &cause))?);
            } else {
                match block.add(&directive.words(), level).map_err(|cause| invalid(directive, &cause))? {
                    Verdict::Taken => {}
                    Verdict::Skipped(cause) => _ = skipped.insert(invalid(directive, &cause)),
                    Verdict::Unknown => return Err(directive.never_run()),
                }
            }
        }
        block.locations.sort_by_key(|it| {
            let length = if it.kind == Kind::Pattern { 0 } else { it.text.len() };
            (it.kind, std::cmp::Reverse(length))
        });
        let inherited = (&block.hiding, &block.setting, &block.adding, &block.addresses, &block.script.content_type);
        block.inherited_size = serde_json::to_vec(&inherited).map_or(0, |json| json.len());
        Ok(block)
    }

    fn add(&mut self, words: &[&str], level: Level) -> Parsed<Verdict> {
        match *words {
            _ if (1..words.len()).any(|start| is_restriction(&words[start..])) => return Ok(Verdict::Unknown),
            ["proxy_hide_header", _] => return Ok(add_header_changes(&mut self.hiding, words)),
            ["more_set_headers" | "more_clear_headers", ..] => return Ok(add_header_changes(&mut self.setting, words)),
            ["add_header", _, _] | ["add_header", _, _, "always"] => {
                return Ok(add_header_changes(&mut self.adding, words));
            }
            [name, ..] if has(HARMLESS_LISTS, name) => {}
            // No other known directive has more arguments. They may be a restriction after a missing semicolon.
            [_, _, _, _, ..] => return Ok(Verdict::Unknown),
            _ if DEFAULTS.iter().any(|it| it.split(' ').eq(words.iter().copied())) => {}
            [name, ..] if has(HARMLESS, name) => {}
            [name, ..] if has(OVERRIDDEN, name) && level != Level::Path => {}
            ["access_log", "off"] => self.has_access_log = Some(false),
            [name, ..] if has(MISSING, name) => return Ok(Verdict::Skipped("is not supported".into())),
            ["default_type", name] => self.script.content_type = Some(line(name)?),
            ["proxy_request_buffering", "off"] => self.streams_requests = true,
            // The proxy writes these itself for a WebSocket.
            ["proxy_set_header", name, _] if has("connection upgrade", &name.to_ascii_lowercase()) => {}
            ["proxy_set_header", name, value] => self.request_headers.push((token(name)?, template::parse(value)?)),
            [verb @ ("allow" | "deny"), clients] => {
                let allows = verb == "allow";
                self.addresses.extend(networks(clients)?.into_iter().map(|network| AddressRule { network, allows }));
            }
            _ => return Ok(Verdict::Unknown),
        }
        Ok(Verdict::Taken)
    }
}

/// Whether these words begin a directive that may refuse requests. After a missing semicolon, they look like further
/// arguments of the directive before.
fn is_restriction(words: &[&str]) -> bool {
    match *words {
        ["allow" | "deny", clients, ..] => networks(clients).is_ok(),
        ["return" | "rewrite" | "auth_basic" | "auth_request", _, ..] => true,
        _ => false,
    }
}

fn add_header_changes(filters: &mut Vec<Filter>, words: &[&str]) -> Verdict {
    match header_changes(words) {
        Ok(changes) => filters.push(Filter::ResponseHeaders(changes)),
        Err(cause) => return Verdict::Skipped(cause),
    }
    Verdict::Taken
}

fn header_changes(words: &[&str]) -> Parsed<HeaderChanges> {
    let mut changes = HeaderChanges::default();
    match words {
        ["add_header", name, value, always @ ..] => {
            changes.add.push((token(name)?, template::parse(value)?));
            changes.skips_errors = always.is_empty();
        }
        ["more_set_headers", lines @ ..] => {
            changes.set = lines.iter().map(|line| header(line)).collect::<Parsed<_>>()?
        }
        _ => changes.remove = words[1..].iter().map(|line| Ok(header(line)?.0)).collect::<Parsed<_>>()?,
    }
    Ok(changes)
}

fn header(line: &str) -> Parsed<(String, Template)> {
    let (name, value) = line.split_once(':').unwrap_or((line, ""));
    if name.starts_with('-') || name.ends_with('*') {
        return Err("has an option or a wildcard".into());
    }
    Ok((token(name)?, template::parse(value.trim())?))
}

fn networks(clients: &str) -> Parsed<Vec<IpNet>> {
    let network = |text: &str| {
        let parsed = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(Into::into));
        parsed.map_err(|_| format!("has \"{text:.60}\", which is no address or network"))
    };
    if clients == "all" {
        ["0.0.0.0/0", "::/0"].into_iter().map(network).collect()
    } else {
        Ok(vec![network(clients)?])
    }
}

fn location(words: &[&str], block: Block) -> Parsed<Location> {
    let (modifier, text) = match *words {
        [_, modifier, text] if !modifier.is_empty() => (modifier, text),
        [_, text] => {
            let attached = ["=", "~*", "~"].into_iter().find(|modifier| text.starts_with(modifier));
            text.split_at(attached.map_or(0, str::len))
        }
        _ => return Err("needs one path".into()),
    };
    let (kind, path) = match modifier {
        "" if text.starts_with('@') => return Err("has a name in place of a path".into()),
        "" => (Kind::Prefix, PathMatch::Start(text.into())),
        "^~" => (Kind::FinalPrefix, PathMatch::Start(text.into())),
        "=" => (Kind::Exact, PathMatch::Exact(text.into())),
        "~" | "~*" => (Kind::Pattern, PathMatch::Pattern(script::expression(text, modifier == "~*")?)),
        _ => return Err(format!("has the unknown modifier {modifier:.10}")),
    };
    Ok(Location { kind, text: text.into(), path, block })
}

/// Returns the headers that an `auth-snippet` sets for the authentication server.
pub fn auth_headers(text: &str) -> Parsed<Vec<(String, Template)>> {
    let header = |directive: &Directive| match directive.words()[..] {
        ["proxy_set_header", name, value] if directive.block.is_none() && !name.eq_ignore_ascii_case("host") => {
            Ok((token(name)?.to_ascii_lowercase(), template::parse(value)?))
        }
        _ => Err(directive.never_run()),
    };
    syntax::parse(text)?.iter().map(header).collect()
}
