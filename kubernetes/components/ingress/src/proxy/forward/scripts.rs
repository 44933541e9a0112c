//! Follows a request through the scripts of its site and its routes, until one route has it.
//!
//! As in nginx, the site's script runs once. Then the path selects a route, whose script may rewrite the path, which
//! then selects a route again. Only the last route's filters run, so a rewritten path meets its own restrictions.

use std::sync::Arc;

use http::{StatusCode, request::Parts, uri::PathAndQuery};

use crate::{
    pattern::Allowance,
    proxy::{
        filters::{Exchange, Next, Reply},
        table::{Route, Site, Table},
    },
};

/// nginx gives up on a request when its routes' scripts have sent it on more often.
const MAX_NEW_ROUTES: usize = 10;

/// What the scripts have made of a request.
#[derive(Default)]
pub struct Outcome {
    rewritten: Option<PathAndQuery>,
    reply: Option<Reply>,
}

impl Outcome {
    /// Prepares the exchange in which the last route's filters run.
    pub fn apply(self, exchange: &mut Exchange<'_>) -> Result<(), Reply> {
        exchange.notes.scripted_reply = self.reply.map(Box::new);
        self.rewritten.map_or(Ok(()), |target| exchange.rewrite(target))
    }
}

/// Returns the route for a path, unless some backends would read that path as a more restricted one.
pub fn select<'a>(
    table: &'a Table,
    site: &'a Site,
    path: &[u8],
    head: &Parts,
) -> Result<Option<&'a Arc<Route>>, Reply> {
    match table.route(site, path, head)? {
        Some(route) if table.evades(site, path, head, route)? => {
            Err(Reply::bad_request("some servers read this path as a restricted one"))
        }
        route => Ok(route),
    }
}

/// Returns the route whose script runs first, given the one that the client's path has selected.
pub fn first<'a>(site: &'a Site, selected: Option<&'a Arc<Route>>) -> Option<&'a Arc<Route>> {
    let is_challenge = selected.is_some_and(|route| route.config.is_challenge);
    site.script.as_ref().filter(|_| !is_challenge).or(selected.filter(|route| route.filters.script().is_some()))
}

/// Returns the route that has the request in the end. `exchange` serves only the scripts, so it has a copy of the head.
pub fn follow<'a>(
    table: &'a Table,
    site: &'a Site,
    first: &'a Arc<Route>,
    mut exchange: Exchange<'a>,
) -> Result<(Option<&'a Arc<Route>>, Outcome), Reply> {
    let mut allowance = Allowance::default();
    let mut route = first;
    let mut new_routes = 0;
    while let Some(script) = route.filters.script() {
        exchange.enter(route)?;
        let is_of_site = site.script.as_ref().is_some_and(|script| Arc::ptr_eq(script, route));
        match script.run(&mut exchange, &mut allowance) {
            Err(reply) => {
                return Ok((Some(route), Outcome { rewritten: exchange.notes.rewritten, reply: Some(reply) }));
            }
            Ok(_) if is_of_site => {}
            Ok(Next::SameRoute) => break,
            Ok(Next::NewRoute) if new_routes < MAX_NEW_ROUTES => new_routes += 1,
            Ok(Next::NewRoute) => {
                return Err(Reply::error(StatusCode::INTERNAL_SERVER_ERROR, "the site's rewrites form a cycle"));
            }
        }
        let Some(next) = select(table, site, &exchange.path, &exchange.head)? else {
            return Ok((None, Outcome::default()));
        };
        // The site's script and authentication servers judge the client's path, so a guest could get past them.
        let is_foreign = next.config.source.namespace != route.config.source.namespace;
        if is_foreign && !is_of_site && !table.settings.shares_hosts {
            return Err(Reply::error(StatusCode::INTERNAL_SERVER_ERROR, "a rewrite leads to another namespace's path"));
        }
        route = next;
    }
    Ok((Some(route), Outcome { rewritten: exchange.notes.rewritten, reply: None }))
}
