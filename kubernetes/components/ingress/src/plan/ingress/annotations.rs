//! Reads the annotations of an Ingress. Each one that no parser takes is reported, so none is dropped in silence.

use std::{collections::BTreeMap, net::IpAddr};

use api_types::networking::Ingress;
use ipnet::IpNet;

pub const NGINX: &str = "nginx.ingress.kubernetes.io/";
pub const INVALID: &str = "InvalidAnnotation";
pub const UNSUPPORTED: &str = "UnsupportedAnnotation";
/// Values are copied into each route.
const MAX_VALUE: usize = 64 * 1024;
/// These allow nothing if they are empty. Any other empty annotation counts as absent, as in ingress-nginx.
const ALLOWING: [&str; 4] =
    ["allowlist-source-range", "whitelist-source-range", "cors-allow-origin", "cors-allow-credentials"];

/// What gets 503 because a restriction cannot be honoured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    Paths,
    /// The paths, in the unknown syntax of another controller.
    ForeignPaths,
    Hosts,
}

/// An annotation that is not honoured.
pub struct Note {
    pub reason: &'static str,
    pub message: String,
    pub closes: Option<Reach>,
}

impl Note {
    /// `cause` continues a sentence that begins with the key.
    pub fn new(reason: &'static str, key: &str, cause: &str, closes: Option<Reach>) -> Self {
        let effect = match closes {
            None => "it has no effect",
            Some(Reach::Paths | Reach::ForeignPaths) => "requests for the Ingress's paths get 503",
            Some(Reach::Hosts) => "requests for the Ingress's hosts get 503",
        };
        Self { reason, message: format!("{key} {cause}, so {effect}"), closes }
    }
}

pub type Parsed<T> = Result<T, String>;

/// The annotations of ingress-nginx, by their names without the prefix.
pub struct Reader<'a> {
    pub unread: BTreeMap<&'a str, &'a str>,
    /// Those that count as absent because they are empty.
    pub empty: BTreeMap<&'a str, &'a str>,
    pub notes: Vec<Note>,
}

impl<'a> Reader<'a> {
    pub fn new(ingress: &'a Ingress) -> Self {
        let all = (&ingress.metadata.annotations).into_iter();
        let unread = all.filter_map(|(key, value)| Some((key.as_str().strip_prefix(NGINX)?, value.as_str().trim())));
        let (unread, empty) = unread.partition(|(name, value)| !value.is_empty() || ALLOWING.contains(name));
        Self { unread, empty, notes: Vec::new() }
    }

    pub fn note(&mut self, reason: &'static str, name: &str, cause: &str, closes: Option<Reach>) {
        self.notes.push(Note::new(reason, &format!("{NGINX}{name}"), cause, closes));
    }

    /// Takes a setting. An empty one counts as absent.
    pub fn get<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Parsed<T>) -> Option<T> {
        self.take(name, None, |value| (!value.is_empty()).then(|| parse(value)).transpose())?
    }

    /// Takes a part of a restriction, which closes `reach` if it is invalid.
    pub(crate) fn restriction<T>(
        &mut self,
        name: &str,
        reach: Reach,
        parse: impl FnOnce(&'a str) -> Parsed<T>,
    ) -> Option<T> {
        self.take(name, Some(reach), parse)
    }

    pub fn is_on(&mut self, name: &str) -> bool {
        self.get(name, boolean).unwrap_or(false)
    }

    fn take<T>(&mut self, name: &str, closes: Option<Reach>, parse: impl FnOnce(&'a str) -> Parsed<T>) -> Option<T> {
        let value = self.unread.remove(name)?;
        let parsed =
            if value.len() > MAX_VALUE { Err(format!("has more than {MAX_VALUE} bytes")) } else { parse(value) };
        parsed.map_err(|cause| self.note(INVALID, name, &cause, closes)).ok()
    }
}

/// Whether the Ingress has the same value under this name of ingress-nginx's. Charts repeat annotations under
/// several spellings, and the right one decides.
pub fn has_twin(ingress: &Ingress, name: &str, value: &str) -> bool {
    ingress.metadata.annotations.get_str(&format!("{NGINX}{name}")).is_some_and(|it| it.trim() == value.trim())
}

/// Accepts the spellings of Go's `strconv.ParseBool`, and nginx's.
pub fn boolean(value: &str) -> Parsed<bool> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" | "on" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" | "off" => Ok(false),
        _ => Err("must be \"true\" or \"false\"".into()),
    }
}

pub fn number(value: &str) -> Parsed<u32> {
    value.parse().map_err(|_| "must be a whole number".into())
}

pub fn one_of<T: Copy>(value: &str, choices: &[(&str, T)]) -> Parsed<T> {
    let found = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(value));
    found.map(|(_, choice)| *choice).ok_or_else(|| {
        format!("must be one of {}", choices.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", "))
    })
}

pub fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn networks(value: &str) -> Parsed<Vec<IpNet>> {
    let network = |item: &str| {
        let parsed = item.parse::<IpNet>().or_else(|_| item.parse::<IpAddr>().map(Into::into));
        parsed.map(|network| network.trunc()).map_err(|_| format!("has \"{item:.60}\", which is no address or network"))
    };
    list(value).map(network).collect()
}

/// The name of a header, a cookie or a method.
pub fn token(value: &str) -> Parsed<String> {
    let is_valid = http::HeaderName::from_bytes(value.as_bytes()).is_ok();
    if is_valid { Ok(value.into()) } else { Err("has a name that HTTP does not allow".into()) }
}

pub fn tokens(value: &str) -> Parsed<Vec<String>> {
    list(value).map(token).collect()
}

/// Text that fits into a header.
pub fn line(value: &str) -> Parsed<String> {
    if value.contains(char::is_control) { Err("has a control character".into()) } else { Ok(value.into()) }
}

pub fn pattern(value: &str) -> Parsed<String> {
    crate::pattern::check(value).map(|()| value.into()).map_err(|cause| format!("is no usable pattern ({cause})"))
}

/// Returns the name in `name` or `namespace/name`. Another namespace's Secrets and ConfigMaps are never read.
pub fn local_name<'a>(value: &'a str, namespace: &str) -> Parsed<&'a str> {
    let (named, name) = value.split_once('/').unwrap_or((namespace, value));
    if named != namespace {
        return Err("names an object of another namespace".into());
    }
    if is_dns_name(name) { Ok(name) } else { Err("must be the name of an object".into()) }
}

pub fn is_dns_name(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    name.len() <= 253 && name.split('.').all(|label| !label.is_empty() && label.bytes().all(is_part))
}
