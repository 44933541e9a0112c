//! Which requests a route takes, and where they go.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Filter;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Route {
    pub source: Source,
    pub path: PathMatch,
    /// All must hold.
    pub conditions: Vec<Condition>,
    /// They run in this order. One that responds ends the request, and the response still gets the effects of the
    /// earlier ones.
    pub filters: Vec<Filter>,
    /// Without one that has a weight, requests get 500.
    pub targets: Vec<Target>,
    /// The first of these that has an endpoint replaces a target without any. Their weights are ignored.
    pub standbys: Vec<Target>,
    pub timeouts: Timeouts,
    /// Without it, only requests that no endpoint has processed, or idempotent ones without a response, are repeated.
    pub retry: Option<Retry>,
    pub affinity: Option<Affinity>,
    /// Whether a body without a length is read to its end before an HTTP/1 backend gets it, with its length. Servers
    /// that follow CGI, such as WSGI's, take a chunked body for an empty one. Without a [`Filter::BodyLimit`], a large
    /// body is streamed all the same.
    pub buffers_requests: bool,
    /// Overrides [`super::Settings::has_access_log`].
    pub has_access_log: Option<bool>,
    /// Whether it is for ACME challenges, whose requests skip [`super::Site::script`].
    pub is_challenge: bool,
}

/// The object that a route comes from, for metrics, the access log, and each namespace's share of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Source {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// An Ingress's host and path, or a rule's name or index.
    pub rule: String,
}

/// It is compared with the request's path in the form of [`crate::path::canonical`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PathMatch {
    #[default]
    Any,
    Exact(Vec<u8>),
    /// Whole segments, without the last slash.
    Prefix(Vec<u8>),
    /// Any path that starts so. It covers a prefix also for servers that end a segment at `;` or `\`.
    Start(Vec<u8>),
    /// See [`crate::pattern`]. It has its anchors and flags in it.
    Pattern(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Condition {
    Method(String),
    Header(String, TextMatch),
    Query(String, TextMatch),
    Cookie(String, TextMatch),
    /// The path matches this too.
    Path(PathMatch),
    /// The path does not start so.
    NotStart(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TextMatch {
    Exact(String),
    Pattern(String),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// A key of [`super::Config::backends`]. Without one, the reference is invalid, and its share gets 500.
    pub backend: Option<String>,
    pub weight: u32,
    /// They run after the route's.
    pub filters: Vec<Filter>,
}

/// Each one that passes gives 504, or ends a response that has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeouts {
    /// From the request's head to the response's end, with all attempts.
    pub request: Option<Duration>,
    /// The same for one attempt.
    pub attempt: Option<Duration>,
    pub connect: Option<Duration>,
    /// How long the backend may send nothing, or both sides of a WebSocket.
    pub read: Option<Duration>,
    /// How long the backend may accept nothing.
    pub send: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// After the first attempt.
    pub attempts: u32,
    pub codes: Vec<u16>,
    pub on_timeout: bool,
    pub includes_non_idempotent: bool,
    pub backoff: Duration,
}

/// Keeps a client at one target and endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Affinity {
    Cookie {
        name: String,
        /// What follows the value in `Set-Cookie`, such as `; Path=/; HttpOnly`. TLS adds `Secure`.
        attributes: String,
        max_age: Option<Duration>,
        expires: Option<Duration>,
    },
    Hash(Template),
}

/// Text with parts of the request in it. Each part is escaped as its place requires.
pub type Template = Vec<Piece>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Piece {
    Text(String),
    /// A group of the last pattern that a rewrite or a script has tried, or else of the route's path.
    Capture(u8),
    Scheme,
    /// Without the port.
    Host,
    /// With the port, as the client sent it.
    Authority,
    /// After the rewrites of scripts.
    Path,
    /// Without the question mark, and after the rewrites of scripts.
    Query,
    /// `?` if there is a query.
    QueryMark,
    /// Path and query as the client sent them.
    RequestUri,
    /// The same, escaped as a value in a query.
    EscapedRequestUri,
    Method,
    ClientAddress,
    /// The request's `X-Request-ID`, or else a random one.
    RequestId,
    Header(String),
    Cookie(String),
    QueryValue(String),
    /// The user name in the request's basic authentication.
    User,
    /// The client's certificate in PEM, escaped as a value in a query.
    ClientCertificate,
    /// That certificate's subject.
    ClientSubject,
}
