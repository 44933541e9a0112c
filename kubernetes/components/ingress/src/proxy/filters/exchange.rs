//! A request on its way through the filters, and what they have noted for its response.

use std::{borrow::Cow, net::IpAddr};

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header::SET_COOKIE, request::Parts, uri::PathAndQuery};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    Permit, Reply,
    changes::{self, HeaderChanges},
    cors::Cors,
};
use crate::{
    config::Piece,
    path,
    pattern::{Allowance, Groups, Pattern},
    proxy::{body::UploadFault, connection::Connection, headers, table::Route},
};

pub struct Exchange<'a> {
    pub connection: &'a Connection,
    pub route: &'a Route,
    /// The connection's peer, or the client that a trusted proxy names.
    pub client: IpAddr,
    /// Whether the client has used TLS, with us or with a trusted proxy.
    pub is_https: bool,
    /// Whether it is a question to an authentication server, which must not lead to another.
    pub is_subrequest: bool,
    /// As the client sent it.
    pub authority: &'a HeaderValue,
    /// As the client sent it.
    pub target: &'a PathAndQuery,
    /// The canonical form of the target's path, or of the one that a script has put in its place.
    pub path: Cow<'a, [u8]>,
    /// The length of the body, if the client has stated it.
    pub body_size: Option<u64>,
    /// What the backend gets.
    pub head: Parts,
    pub notes: Notes<'a>,
}

#[derive(Default)]
pub struct Notes<'a> {
    pub body_limit: Option<u64>,
    /// Backends, each with its share of the namespace's copies in progress.
    pub mirrors: Vec<(&'a str, OwnedSemaphorePermit)>,
    /// They must last until the response ends.
    pub permits: Vec<Permit>,
    pub effects: Vec<Effect<'a>>,
    /// The path and query that scripts have made of the client's.
    pub rewritten: Option<PathAndQuery>,
    pub scripted_reply: Option<Box<Reply>>,
    pub(super) captures: Option<Box<Captures>>,
}

/// The groups of the last pattern that was tried. They are empty if it has not matched.
pub(super) struct Captures {
    /// The part of the request that `subject` is. A group is escaped as that part is.
    pub source: Piece,
    pub subject: Vec<u8>,
    pub groups: Groups,
}

/// A change to the response, whether that is the backend's or the proxy's own.
pub enum Effect<'a> {
    Headers(&'a HeaderChanges, Vec<(HeaderName, HeaderValue)>),
    Cors { cors: &'a Cors, origin: Option<HeaderValue>, is_preflight: bool },
    Location { from: Vec<u8>, to: Vec<u8> },
    CookieAttribute { attribute: &'a str, from: &'a str, to: &'a str },
    SetCookie { cookie: HeaderValue, is_for_errors: bool },
}

impl<'a> Exchange<'a> {
    /// Goes on with a route. If its path is a pattern, that one's groups replace the earlier ones.
    pub fn enter(&mut self, route: &'a Route) -> Result<(), Reply> {
        self.route = route;
        if let Some(groups) = route.groups(&self.path)? {
            self.notes.captures = Some(Captures { source: Piece::Path, subject: self.path.to_vec(), groups }.into());
        }
        Ok(())
    }

    /// Returns whether the pattern matches that part of the request, and keeps its groups.
    pub(super) fn capture(
        &mut self,
        pattern: &Pattern,
        part: &Piece,
        allowance: &mut Allowance,
    ) -> Result<bool, Reply> {
        let subject = self.part(part)?.into_owned();
        let matching = || pattern.groups(&subject);
        let groups = if pattern.backtracks() { allowance.spend(matching) } else { matching() }?;
        let matches = groups.is_some();
        let groups = groups.unwrap_or_default();
        self.notes.captures = Some(Captures { source: part.clone(), subject, groups }.into());
        Ok(matches)
    }

    /// The client's target after the rewrites of scripts.
    pub(super) fn current_target(&self) -> &PathAndQuery {
        self.notes.rewritten.as_ref().unwrap_or(self.target)
    }

    /// Replaces the path and query for all that follows, the backend included.
    pub fn rewrite(&mut self, target: PathAndQuery) -> Result<(), Reply> {
        self.path = path::canonical(target.path()).map_err(Reply::bad_request)?.into_owned().into();
        self.head.uri = target.clone().into();
        self.notes.rewritten = Some(target);
        Ok(())
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    pub fn host(&self) -> &str {
        headers::host(self.authority).unwrap_or_default()
    }

    pub(super) fn limit_body(&mut self, bytes: u64) -> Result<(), Reply> {
        self.notes.body_limit = Some(self.notes.body_limit.map_or(bytes, |limit| limit.min(bytes)));
        if self.body_size > Some(bytes) { Err(UploadFault::TooLarge.into()) } else { Ok(()) }
    }

    /// Applies the effects in the order of their filters.
    pub fn finish(&mut self, status: StatusCode, headers: &mut HeaderMap) {
        let mut cookies = Vec::new();
        for effect in self.notes.effects.drain(..) {
            match effect {
                Effect::Headers(changes, _) if changes.skips_errors && status.as_u16() >= 400 => {}
                Effect::Headers(changes, values) => changes.apply(values, headers),
                Effect::Cors { cors, origin, is_preflight } => cors.finish(origin, is_preflight, &self.head, headers),
                Effect::Location { from, to } => changes::rewrite_location(headers, &from, &to),
                Effect::CookieAttribute { attribute, from, to } => {
                    changes::rewrite_cookies(headers, attribute, from, to)
                }
                Effect::SetCookie { cookie, is_for_errors } if is_for_errors || status.as_u16() < 400 => {
                    cookies.push(cookie)
                }
                Effect::SetCookie { .. } => {}
            }
        }
        // These come last, since the rules for cookies are meant for the backend's.
        for cookie in cookies {
            headers.append(SET_COOKIE, cookie);
        }
    }
}
