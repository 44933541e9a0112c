//! One request: its site and route, the filters, and the response. `attempts` takes it to the backend.

mod affinity;
mod attempts;
mod hops;
mod scripts;
mod subrequest;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, net::SocketAddr, sync::Arc};

use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, SERVER},
    request::Parts,
};
use hyper::{
    body::{Body as _, Incoming},
    upgrade::OnUpgrade,
};

pub use self::subrequest::ask;
use self::{affinity::Destination, attempts::Attempts, scripts::Outcome};
use super::{
    backend::Backend,
    body::{Content, Upload, compress},
    connection::Connection,
    filters::{Exchange, Notes, Reply},
    headers,
    record::Record,
    stream,
    table::{Site, Table, Target},
};
use crate::{
    config::{PathMatch, Tls},
    path,
};

/// What decides the protocol in which a backend gets a request.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Plain,
    Grpc,
    Upgrade,
}

impl Kind {
    fn uses_http2(self, backend: &Backend) -> bool {
        self == Self::Grpc || (self == Self::Plain && backend.is_http2())
    }
}

/// The protocol that a request of [`Kind::Upgrade`] asks for, in its extensions.
#[derive(Clone)]
struct Offer(HeaderValue);

fn bad_gateway(cause: &str) -> Reply {
    Reply::error(StatusCode::BAD_GATEWAY, cause)
}

pub async fn respond(
    request: Request<Incoming>,
    connection: &Arc<Connection>,
    record: &mut Record,
) -> Response<Content> {
    let (head, body) = request.into_parts();
    let is_grpc = headers::is_grpc(&head);
    let is_head = head.method == Method::HEAD;
    let own = move |reply: Reply| {
        let status = reply.status;
        let mut response =
            reply.into_response(is_grpc).map(|text| Content::Text((!is_head && !text.is_empty()).then_some(text)));
        response.extensions_mut().insert(status);
        response
    };
    let mut response = forward(head, body, connection, record, own).await.unwrap_or_else(own);
    // gRPC's errors have the status 200, which would hide them from the log and the metrics.
    record.status = response.extensions().get().copied().unwrap_or(response.status()).as_u16();
    response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("rudder"));
    response
}

/// Fails if the request gets no route. `own` turns a route's reply into a response.
async fn forward(
    mut head: Parts,
    body: Incoming,
    connection: &Arc<Connection>,
    record: &mut Record,
    own: impl Fn(Reply) -> Response<Content>,
) -> Result<Response<Content>, Reply> {
    if head.method == Method::CONNECT {
        return Err(Reply::error(StatusCode::METHOD_NOT_ALLOWED, "this is not a forward proxy"));
    }
    if headers::has_unknown_coding(&head.headers) {
        return Err(Reply::error(StatusCode::NOT_IMPLEMENTED, "the only transfer coding is chunked"));
    }
    hops::read(&mut head)?;
    // After an early switch, a backend would read the rest of a body as the new protocol.
    let upgrade = head.extensions.remove::<OnUpgrade>().filter(|_| body.is_end_stream());
    let upgrade = upgrade.and_then(|upgrade| Some((upgrade, headers::upgrade(&head.headers)?)));
    let kind = match &upgrade {
        Some((_, protocol)) => {
            head.extensions.insert(Offer(protocol.clone()));
            Kind::Upgrade
        }
        None if headers::is_grpc(&head) => Kind::Grpc,
        None => Kind::Plain,
    };
    let expects_continue = head.headers.contains_key(EXPECT);
    let authority = headers::authority(&head, connection).map_err(Reply::bad_request)?;
    let target = head.uri.path_and_query().cloned().ok_or_else(|| Reply::bad_request("the request has no path"))?;
    let path = path::without_single_dots(target.path());
    let path = path::canonical(&path).map_err(Reply::bad_request)?;
    // The table is let go at once, since a slow request would keep all of an outdated one in memory.
    let (route, outcome, client, compresses) = {
        let table = connection.proxy.table();
        let site = site(&table, &authority, head.version, connection)?;
        let route = match site {
            Some(site) => scripts::select(&table, site, &path, &head)?,
            None => None,
        };
        // Load balancers that were set up for ingress-nginx check this path, without a site's name.
        let is_unnamed = || site.is_none_or(|site| table.is_for_any_host(site));
        let has_no_rule = || route.is_none_or(|route| route.config.path == PathMatch::Any);
        if *path == *b"/healthz" && has_no_rule() && connection.frontend.gateway == 0 && is_unnamed() {
            return Err(Reply::empty(StatusCode::OK));
        }
        // As in nginx, scripts see the headers that the client has sent.
        let scripted = site.and_then(|site| Some((site, scripts::first(site, route)?, head.clone())));
        let client = headers::rewrite(&mut head.headers, &authority, connection, &table);
        record.client = client;
        let (route, outcome) = match scripted {
            Some((site, first, sent)) => {
                let exchange = Exchange {
                    connection,
                    route: first,
                    client,
                    is_https: connection.is_tls || headers::is_https(&head.headers),
                    is_subrequest: false,
                    authority: &authority,
                    target: &target,
                    path: Cow::Borrowed(&path),
                    body_size: None,
                    head: sent,
                    notes: Notes::default(),
                };
                let (route, outcome) = scripts::follow(&table, site, first, exchange)?;
                (route.cloned(), outcome)
            }
            None => (route.cloned(), Outcome::default()),
        };
        (route, outcome, client, table.settings.compresses)
    };
    let route = route.ok_or_else(|| Reply::error(StatusCode::NOT_FOUND, "no route has this host and path"))?;
    record.set_route(&route.counters, route.config.has_access_log);
    head.headers.insert(HOST, authority.clone());

    let body_size = body.size_hint().exact();
    let upload = Upload::new(body, connection, head.version == Version::HTTP_2, kind == Kind::Grpc);
    let mut exchange = Exchange {
        connection,
        route: &route,
        client,
        is_https: connection.is_tls || headers::is_https(&head.headers),
        is_subrequest: false,
        authority: &authority,
        target: &target,
        path: Cow::Borrowed(&path),
        body_size,
        head,
        notes: Notes::default(),
    };
    outcome.apply(&mut exchange)?;
    let handled = handle(&mut exchange, &upload, kind, &mut record.endpoint).await;
    if handled.is_err() {
        upload.discard(expects_continue);
    } else {
        upload.discard_after_attempt(expects_continue);
    }
    record.permits = std::mem::take(&mut exchange.notes.permits);
    let mut response = handled.and_then(|response| pass_on(response, upgrade, record, &exchange)).unwrap_or_else(own);
    exchange.finish(response.status(), response.headers_mut());
    Ok(if compresses { compress(&exchange.head, response) } else { response })
}

/// Returns the site for a request's host, unless the connection's handshake does not fit it.
fn site<'a>(
    table: &'a Table,
    authority: &HeaderValue,
    version: Version,
    connection: &Connection,
) -> Result<Option<&'a Site>, Reply> {
    const NO_TLS: &Tls = &Tls { certificates: Vec::new(), client_auth: None, listener: None };
    let host = headers::host(authority).ok_or_else(|| Reply::bad_request("the host is invalid"))?;
    // A connection may outlive its listener, whose port then requires TLS or is another Gateway's.
    if table.frontends.get(&connection.port).is_some_and(|frontend| *frontend != connection.frontend) {
        return Err(misdirected(version));
    }
    let site = table.site(connection.port, host).map(Arc::as_ref);
    if !connection.is_tls {
        return Ok(site);
    }
    let name = connection.server_name.as_deref();
    let first =
        if name == Some(host) { site } else { table.site(connection.port, name.unwrap_or_default()).map(Arc::as_ref) };
    let [wanted, given] = [site, first].map(|site| site.and_then(|site| site.tls.as_ref()).unwrap_or(NO_TLS));
    // The site may have asked for something else when the connection was opened.
    let asked = connection.client_certificate.as_ref().map(|verdict| &verdict.config);
    // Browsers reuse an HTTP/2 connection for all names in its certificate, which may not be this host's to use.
    let may_be_reused =
        version == Version::HTTP_2 && name.is_some() && given.listener.is_none() && !table.settings.shares_hosts;
    let is_misdirected = site.is_some_and(|site| site.stream.is_some() || wanted.listener != given.listener)
        || (wanted.client_auth.is_some() && wanted.client_auth.as_ref() != asked)
        || (site.is_some() && wanted.client_auth != given.client_auth)
        || (may_be_reused && !connection.proxy.keys.are_same(&wanted.certificates, &given.certificates));
    if is_misdirected { Err(misdirected(version)) } else { Ok(site) }
}

fn misdirected(version: Version) -> Reply {
    let reply = Reply::error(StatusCode::MISDIRECTED_REQUEST, "this connection is for another host");
    if version == Version::HTTP_2 { reply } else { reply.with(CONNECTION, HeaderValue::from_static("close")) }
}

/// Runs the filters, and sends the request to a target. `endpoint` gets the address of the last attempt.
async fn handle(
    exchange: &mut Exchange<'_>,
    upload: &Upload,
    kind: Kind,
    endpoint: &mut Option<SocketAddr>,
) -> Result<Response<Content>, Reply> {
    let route = exchange.route;
    let backends = &exchange.connection.proxy.backends;
    let deadline = attempts::after(route.config.timeouts.request);
    route.filters.run(exchange).await?;
    let invalid = || Reply::error(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend");
    let destination = Destination::choose(exchange)?.ok_or_else(invalid)?;
    let is_ready = |target: &&Target| {
        target.backend.as_ref().and_then(|name| backends.get(name)).is_some_and(|backend| !backend.has_only(&[]))
    };
    let target = match &route.standbys[..] {
        [] => destination.target,
        standbys => [destination.target].into_iter().chain(standbys).find(is_ready).unwrap_or(destination.target),
    };
    target.filters.run(exchange).await?;
    let name = target.backend.as_ref().ok_or_else(invalid)?;
    let missing = || Reply::error(StatusCode::SERVICE_UNAVAILABLE, "see the events of the route");
    let mut backend = backends.get(name).ok_or_else(missing)?;
    if let Some(bytes) = exchange.notes.body_limit {
        upload.limit(bytes);
    }
    // A call with HTTP/2 on both sides may wait for responses before it ends its body.
    if exchange.body_size.is_none() && route.config.buffers_requests && !kind.uses_http2(&backend) {
        // The box keeps the futures of all other requests small.
        let buffering = Box::pin(upload.buffer(&exchange.connection.proxy.spool, exchange.notes.body_limit));
        exchange.body_size = buffering.await?;
        if let Some(size) = exchange.body_size {
            exchange.head.headers.insert(CONTENT_LENGTH, size.into());
        }
        // A backend that was removed in the meantime has outdated endpoints.
        backend = backends.get(name).ok_or_else(missing)?;
    }
    hops::write(&mut exchange.head);
    subrequest::mirror(exchange, upload, kind);
    let attempts = Attempts {
        backend: &backend,
        choice: destination.choice,
        route: &route.config,
        deadline,
        kind,
        body_size: exchange.body_size,
    };
    let (response, endpoint_id) = attempts.run(&exchange.head, upload, endpoint).await?;
    destination.remember(endpoint_id, exchange);
    Ok(response)
}

/// Returns a copy of the head in the backend's protocol, which decides the framing and the place of the authority.
fn head_for(backend: &Backend, head: &Parts, kind: Kind, body_size: Option<u64>) -> Result<Parts, Reply> {
    let invalid = || Reply::bad_request("the request's target is invalid");
    let mut head = head.clone();
    let is_http2 = kind.uses_http2(backend);
    let path = head.uri.path_and_query().ok_or_else(invalid)?.clone();
    headers::set_framing(&mut head.headers, body_size, is_http2);
    if is_http2 {
        let authority = head.headers.remove(HOST).ok_or_else(invalid)?;
        let uri =
            Uri::builder().scheme(if backend.is_tls() { "https" } else { "http" }).authority(authority.as_bytes());
        (head.uri, head.version) = (uri.path_and_query(path).build().map_err(|_| invalid())?, Version::HTTP_2);
    } else {
        (head.uri, head.version) = (path.into(), Version::HTTP_11);
    }
    if let Some(Offer(protocol)) = head.extensions.remove().filter(|_| kind == Kind::Upgrade) {
        headers::add_upgrade(&mut head.headers, protocol);
    }
    Ok(head)
}

/// Turns the backend's response into the client's, and begins the protocol that both have agreed on.
fn pass_on(
    mut response: Response<Content>,
    upgrade: Option<(OnUpgrade, HeaderValue)>,
    record: &mut Record,
    exchange: &Exchange<'_>,
) -> Result<Response<Content>, Reply> {
    if headers::is_compressed_in_transfer(response.headers()) {
        return Err(bad_gateway("the backend used a transfer coding other than chunked"));
    }
    let upgrade = upgrade.and_then(|(client, offered)| {
        let confirmed = headers::upgrade(response.headers())?;
        confirmed.as_bytes().eq_ignore_ascii_case(offered.as_bytes()).then_some((client, confirmed))
    });
    headers::remove_hop_by_hop(response.headers_mut());
    headers::remove_repetitions(response.headers_mut());
    // A 204 has no body, and clients with HTTP/2 refuse one that announces any.
    if response.status() == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    // A backend with HTTP/1.0 must not end the client's connection.
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (client, protocol) =
            upgrade.ok_or_else(|| bad_gateway("the backend switched to a protocol that was not asked for"))?;
        headers::add_upgrade(response.headers_mut(), protocol);
        let backend = hyper::upgrade::on(&mut response);
        let permits = std::mem::take(&mut record.permits);
        let tunnel = stream::tunnel(client, backend, record.connection.clone(), exchange.route.config.timeouts.read);
        host::task::spawn(async move {
            let _permits = permits;
            tunnel.await;
        });
    }
    Ok(response)
}
