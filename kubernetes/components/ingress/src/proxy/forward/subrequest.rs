//! Requests that the proxy makes beside the client's: questions to authentication servers, and mirrored copies.

use std::{borrow::Cow, future::poll_fn, pin::Pin, time::Duration};

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header::HOST, request::Parts, response, uri::PathAndQuery};
use hyper::body::Body as _;
use tokio::time::timeout;

use super::{
    Kind,
    attempts::Attempts,
    handle, head_for, hops,
    scripts::{self, Outcome},
};
use crate::{
    PORTS,
    config::{AuthServer, Route, Timeouts},
    path,
    proxy::{
        backend::Choice,
        body::{Content, Upload},
        filters::{Exchange, Notes},
        headers, table,
    },
};

/// nginx's default.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a head that has a `Host` header, without a body. The future is boxed since it runs filters, which call this.
pub fn ask<'a>(
    asking: &'a Exchange<'_>,
    server: &'a AuthServer,
    mut head: Parts,
) -> BoxFuture<'a, Option<response::Parts>> {
    let answer = async move {
        match server {
            AuthServer::Own { is_tls, others } => ask_own_route(asking, *is_tls, others, head).await,
            AuthServer::Backend(name) => {
                hops::write(&mut head);
                let attempts = Attempts {
                    backend: &*asking.connection.proxy.backends.get(name)?,
                    choice: Choice::Client(asking.client),
                    route: &Route::default(),
                    deadline: None,
                    kind: Kind::Plain,
                    body_size: Some(0),
                };
                Some(attempts.run(&head, &Upload::default(), &mut None).await.ok()?.0)
            }
        }
    };
    // A server that stops causes no event.
    Box::pin(async { Some(timeout(ANSWER_TIMEOUT, answer).await.ok()??.into_parts().0) })
}

async fn ask_own_route(
    asking: &Exchange<'_>,
    is_tls: bool,
    others: &[String],
    head: Parts,
) -> Option<Response<Content>> {
    let authority = head.headers.get(HOST)?.clone();
    let target = head.uri.path_and_query()?.clone();
    let path = path::canonical(target.path()).ok()?;
    let (route, outcome, shares_hosts) = {
        let table = asking.connection.proxy.table();
        let site = table.site(PORTS[usize::from(is_tls)], headers::host(&authority)?)?;
        // No handshake has taken place for this site.
        if site.tls.as_ref().is_some_and(|tls| tls.client_auth.as_ref().is_some_and(|auth| auth.is_required)) {
            return None;
        }
        let selected = table.route(site, &path, &head).ok()?;
        let (route, outcome) = match scripts::first(site, selected) {
            Some(first) => {
                let exchange = own_exchange(asking, first, is_tls, (&authority, &target, &path), head.clone());
                let (route, outcome) = scripts::follow(&table, site, first, exchange).ok()?;
                (route?.clone(), outcome)
            }
            None => (selected?.clone(), Outcome::default()),
        };
        (route, outcome, table.settings.shares_hosts)
    };
    // Any namespace may have a route without a host, or a host of its own that inherits the asking route.
    let namespace = &route.config.source.namespace;
    if !shares_hosts && *namespace != asking.route.config.source.namespace && !others.contains(namespace) {
        return None;
    }
    let mut exchange = own_exchange(asking, &route, is_tls, (&authority, &target, &path), head);
    outcome.apply(&mut exchange).ok()?;
    let mut response = match handle(&mut exchange, &Upload::default(), Kind::Plain, &mut None).await {
        Ok(response) => response,
        // Only a server can let a request pass, not a filter's own answer to a preflight or a challenge.
        Err(reply) if reply.status.is_success() => return None,
        Err(reply) => reply.into_response(false).map(|_| Content::Text(None)),
    };
    exchange.finish(response.status(), response.headers_mut());
    Some(response)
}

fn own_exchange<'a>(
    asking: &Exchange<'a>,
    route: &'a table::Route,
    is_https: bool,
    (authority, target, path): (&'a HeaderValue, &'a PathAndQuery, &'a [u8]),
    head: Parts,
) -> Exchange<'a> {
    Exchange {
        connection: asking.connection,
        route,
        client: asking.client,
        is_https,
        is_subrequest: true,
        authority,
        target,
        path: Cow::Borrowed(path),
        body_size: Some(0),
        head,
        notes: Notes::default(),
    }
}

/// Starts the copies that the filters have asked for. Nothing that happens to them reaches the client.
pub fn mirror(exchange: &mut Exchange<'_>, upload: &Upload, kind: Kind) {
    for (name, permit) in
        exchange.notes.mirrors.drain(..).filter(|_| kind != Kind::Upgrade && hops::may_multiply(&exchange.head))
    {
        let Some(backend) = exchange.connection.proxy.backends.get(name) else { continue };
        let Some(endpoint) = backend.choose(Choice::Client(exchange.client), &[]) else { continue };
        let Ok(head) = head_for(&backend, &exchange.head, kind, exchange.body_size) else { continue };
        let request = Request::from_parts(head, upload.mirror());
        let copy = async move {
            let _permit = permit;
            let Ok(response) = endpoint.send(request, &Timeouts::default()).await else { return };
            // The connection can be used again only after the whole response.
            let mut body = response.into_body();
            while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
        };
        // A mirror that stops causes no event.
        host::task::spawn(timeout(MIRROR_TIMEOUT, copy));
    }
}
