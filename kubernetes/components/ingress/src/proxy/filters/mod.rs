//! The filters of routes and targets, compiled. Each changes the request, notes something for its response, or ends it
//! with a [`Reply`].

mod access;
mod basic_auth;
mod changes;
mod client_certificate;
mod cors;
mod exchange;
mod external_auth;
mod limit;
pub mod password;
mod reply;
mod rewrite;
mod script;
mod template;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use http::{StatusCode, header::HOST};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::{
    access::Access,
    basic_auth::Passwords,
    changes::HeaderChanges,
    cors::Cors,
    limit::{Counts, Limit},
    rewrite::{PathRewrite, Redirect},
};
pub use self::{
    access::admits,
    exchange::{Effect, Exchange, Notes},
    limit::Permit,
    reply::Reply,
    script::{Next, Script},
};
use crate::{
    config::{self, Source, Template},
    pattern::{Pattern, TooCostly},
};

/// How many password hashes are computed at once.
const PASSWORD_THREADS: usize = 2;
/// The mirrored requests in progress for each namespace. Further requests are not mirrored.
const MAX_MIRRORS: usize = 128;

pub struct Filters {
    all: Vec<Filter>,
    script: Option<Box<Script>>,
}

enum Filter {
    Respond(StatusCode, Bytes),
    RequireHttps(StatusCode),
    Redirect(Box<Redirect>),
    RedirectTo(StatusCode, Template),
    Access(Access),
    Limit(Box<Limit>),
    BodyLimit(u64),
    Cors(Box<Cors>),
    ScriptedReply,
    RewriteHost(Template),
    RewritePath(PathRewrite),
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    RewriteLocation { from: Template, to: Template },
    RewriteCookie { attribute: String, from: String, to: String },
    Mirror { backend: String, numerator: u64, denominator: u64, turns: Turns, room: Arc<Semaphore> },
}

impl Filters {
    /// An invalid filter closes the route, since it may be a restriction.
    pub fn new(filters: &[config::Filter], source: &Source, shared: &Shared) -> Self {
        Self::compile(filters, &source.namespace, shared).unwrap_or_else(Self::closed)
    }

    fn compile(filters: &[config::Filter], namespace: &str, shared: &Shared) -> Option<Self> {
        let mut compiled = Self { all: Vec::with_capacity(filters.len()), script: None };
        for filter in filters {
            if let config::Filter::Script(script) = filter {
                compiled.script = Some(Script::new(script)?.into());
            }
            compiled.all.push(Filter::new(filter, namespace, shared)?);
        }
        Some(compiled)
    }

    /// It must have run before [`Self::run`].
    pub fn script(&self) -> Option<&Script> {
        self.script.as_deref()
    }

    pub fn closed() -> Self {
        let Reply { status, body, .. } = Reply::error(StatusCode::SERVICE_UNAVAILABLE, "the route is invalid");
        Self { all: vec![Filter::Respond(status, body)], script: None }
    }

    pub async fn run<'a>(&'a self, exchange: &mut Exchange<'a>) -> Result<(), Reply> {
        for filter in &self.all {
            match filter {
                // The box keeps the future small for all other requests.
                Filter::Access(access) => Box::pin(access.run(exchange)).await?,
                _ => filter.run(exchange)?,
            }
        }
        Ok(())
    }
}

impl Filter {
    fn new(config: &config::Filter, namespace: &str, shared: &Shared) -> Option<Self> {
        use config::Filter as Config;
        let final_status =
            |status: &u16| StatusCode::from_u16(*status).ok().filter(|status| !status.is_informational());
        Some(match config {
            Config::Respond { status, body } => Self::Respond(final_status(status)?, body.clone().into()),
            Config::RequireHttps { status } => Self::RequireHttps(final_status(status)?),
            Config::Redirect(redirect) => Self::Redirect(Redirect::new(redirect)?.into()),
            Config::RedirectTo { status, location } => Self::RedirectTo(final_status(status)?, location.clone()),
            Config::Addresses { .. }
            | Config::AddressRules(_)
            | Config::ClientCertificate(_)
            | Config::BasicAuth { .. }
            | Config::ExternalAuth(_)
            | Config::AnyOf(_) => Self::Access(Access::new(config, namespace, shared)?),
            Config::Limit(limit) => Self::Limit(Limit::new(limit, shared.of(namespace).counts)?.into()),
            Config::BodyLimit(bytes) => Self::BodyLimit(*bytes),
            Config::Cors(cors) => Self::Cors(Cors::new(cors)?.into()),
            Config::Script(_) => Self::ScriptedReply,
            Config::RewriteHost(host) => Self::RewriteHost(host.clone()),
            Config::RewritePath(rewrite) => Self::RewritePath(PathRewrite::new(rewrite)?),
            Config::RequestHeaders(changes) => Self::RequestHeaders(HeaderChanges::new(changes)?),
            Config::ResponseHeaders(changes) => Self::ResponseHeaders(HeaderChanges::new(changes)?),
            Config::RewriteLocation { from, to } => Self::RewriteLocation { from: from.clone(), to: to.clone() },
            Config::RewriteCookie { attribute, from, to } => {
                Self::RewriteCookie { attribute: attribute.clone(), from: from.clone(), to: to.clone() }
            }
            Config::Mirror { backend, numerator, denominator } => Self::Mirror {
                backend: backend.clone(),
                numerator: (*numerator).into(),
                denominator: (*denominator).into(),
                turns: Turns::default(),
                room: shared.of(namespace).mirrors,
            },
        })
    }

    fn run<'a>(&'a self, exchange: &mut Exchange<'a>) -> Result<(), Reply> {
        match self {
            Self::Respond(status, body) => return Err(Reply { body: body.clone(), ..Reply::empty(*status) }),
            Self::RequireHttps(_) if exchange.is_https => {}
            Self::RequireHttps(status) => {
                return Err(Reply::redirect(*status, format!("https://{}{}", exchange.host(), exchange.target).into()));
            }
            Self::Redirect(redirect) => return Err(redirect.reply(exchange)?),
            Self::RedirectTo(status, location) => return Err(Reply::redirect(*status, exchange.url(location)?)),
            Self::Access(_) => unreachable!("access checks are awaited"),
            Self::Limit(limit) => exchange.notes.permits.extend(limit.admit(exchange.client, Instant::now())?),
            Self::BodyLimit(bytes) => exchange.limit_body(*bytes)?,
            Self::Cors(cors) => cors.run(exchange)?,
            Self::ScriptedReply => return exchange.notes.scripted_reply.take().map_or(Ok(()), |reply| Err(*reply)),
            Self::RewriteHost(host) => drop(exchange.head.headers.insert(HOST, exchange.host_value(host)?)),
            Self::RewritePath(rewrite) => exchange.head.uri = rewrite.apply(exchange)?.into(),
            Self::RequestHeaders(changes) => changes.apply(changes.values(exchange)?, &mut exchange.head.headers),
            Self::ResponseHeaders(changes) => {
                exchange.notes.effects.push(Effect::Headers(changes, changes.values(exchange)?))
            }
            Self::RewriteLocation { from, to } => {
                exchange.notes.effects.push(Effect::Location { from: exchange.text(from)?, to: exchange.url(to)? });
            }
            Self::RewriteCookie { attribute, from, to } => {
                exchange.notes.effects.push(Effect::CookieAttribute { attribute, from, to });
            }
            Self::Mirror { backend, numerator, denominator, turns, room } => {
                if Turns::scale(turns.next(), *denominator) < *numerator {
                    exchange.notes.mirrors.extend(room.clone().try_acquire_owned().map(|permit| (&**backend, permit)));
                }
            }
        }
        Ok(())
    }
}

/// What a namespace's filters share. It outlasts updates.
#[derive(Clone)]
pub struct Shared {
    namespaces: Arc<Mutex<HashMap<String, Namespace>>>,
    password_threads: Arc<Semaphore>,
}

#[derive(Clone)]
struct Namespace {
    counts: Arc<Mutex<Counts>>,
    passwords: Arc<Passwords>,
    mirrors: Arc<Semaphore>,
}

impl Default for Shared {
    fn default() -> Self {
        Self { namespaces: Arc::default(), password_threads: Arc::new(Semaphore::new(PASSWORD_THREADS)) }
    }
}

impl Shared {
    fn of(&self, namespace: &str) -> Namespace {
        let new = || Namespace {
            counts: Arc::default(),
            passwords: Passwords::new(self.password_threads.clone()).into(),
            mirrors: Arc::new(Semaphore::new(MAX_MIRRORS)),
        };
        self.namespaces.lock().entry(namespace.to_owned()).or_insert_with(new).clone()
    }

    pub(crate) fn forget_unused(&self) {
        self.namespaces.lock().retain(|_, it| {
            [Arc::strong_count(&it.counts), Arc::strong_count(&it.passwords), Arc::strong_count(&it.mirrors)] != [1; 3]
        });
    }
}

pub enum TextMatch {
    Exact(String),
    Pattern(Pattern),
}

impl TextMatch {
    pub fn new(config: &config::TextMatch) -> Option<Self> {
        match config {
            config::TextMatch::Exact(text) => Some(Self::Exact(text.clone())),
            config::TextMatch::Pattern(text) => Pattern::new(text).ok().map(Self::Pattern),
        }
    }

    pub fn holds(&self, subject: &[u8]) -> Result<bool, TooCostly> {
        match self {
            Self::Exact(text) => Ok(text.as_bytes() == subject),
            Self::Pattern(pattern) => pattern.is_match(subject),
        }
    }
}

/// Multiples of the golden ratio. Any run of them is spread evenly, so that shares hold for few requests too.
pub struct Turns(AtomicU64);

impl Default for Turns {
    /// The start is random, so that the first request after each update does not go the same way.
    fn default() -> Self {
        Self(AtomicU64::new(rand::random()))
    }
}

impl Turns {
    pub fn next(&self) -> u64 {
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed)
    }

    /// Maps a turn or a hash to a number below `end`.
    pub fn scale(turn: u64, end: u64) -> u64 {
        ((u128::from(turn) * u128::from(end)) >> 64) as u64
    }
}
