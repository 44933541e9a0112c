//! What is known of one request or stream. When it is dropped, it goes to the metrics and the access log.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use http::{
    HeaderValue, Method, Request, Uri, Version,
    header::{HOST, USER_AGENT},
};

use super::{
    access_log::Line,
    budget::{Charge, Use},
    connection::Connection,
    filters::Permit,
    metrics::Counters,
};

/// nginx's status for a request whose client left before the response.
const CLIENT_LEFT: u16 = 499;

pub struct Record {
    pub connection: Arc<Connection>,
    /// The connection's client, unless a trusted proxy names another.
    pub client: IpAddr,
    /// The endpoint of the last attempt.
    pub endpoint: Option<SocketAddr>,
    pub status: u16,
    /// The bytes of the response's body.
    pub sent: u64,
    /// What the route's limits count until the response ends.
    pub permits: Vec<Permit>,
    head: Option<Head>,
    route: Option<Arc<Counters>>,
    is_logged: bool,
    began: Instant,
    _charge: Charge,
}

struct Head {
    method: Method,
    uri: Uri,
    version: Version,
    host: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
}

impl Record {
    pub fn of_request<B>(request: &Request<B>, connection: Arc<Connection>) -> Self {
        let header = |name| request.headers().get(name).cloned();
        let method = request.method().clone();
        let uri = request.uri().clone();
        let version = request.version();
        // HTTP/2 compresses heads, so the socket's reads do not show their size.
        let size = request.headers().values().map(HeaderValue::len).sum();
        Self::new(
            Some(Head { method, uri, version, host: header(HOST), user_agent: header(USER_AGENT) }),
            size,
            connection,
        )
    }

    pub fn of_stream(connection: Arc<Connection>) -> Self {
        Self::new(None, 0, connection)
    }

    fn new(head: Option<Head>, head_size: usize, connection: Arc<Connection>) -> Self {
        Self {
            client: connection.client,
            endpoint: None,
            status: CLIENT_LEFT,
            sent: 0,
            permits: Vec::new(),
            head,
            route: None,
            is_logged: connection.proxy.log.is_default.load(Relaxed),
            began: Instant::now(),
            _charge: connection.account.charge(Use::Request, head_size),
            connection,
        }
    }

    /// Names the route that has matched. From now on the connection counts for that route's namespace.
    pub fn set_route(&mut self, route: &Arc<Counters>, has_access_log: Option<bool>) {
        self.connection.account.set_group(route.group);
        self.is_logged = has_access_log.unwrap_or(self.is_logged);
        self.route = Some(route.clone());
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let duration = self.began.elapsed();
        let route = self.route.as_deref().unwrap_or_else(|| Counters::unrouted());
        route.count(self.status, self.sent, duration);
        if !self.is_logged {
            return;
        }
        let head = self.head.as_ref();
        let host = head.and_then(|head| head.uri.host().or_else(|| head.host.as_ref()?.to_str().ok()));
        self.connection.proxy.log.write(&Line {
            time: jiff::Timestamp::now().to_string(),
            client: self.client,
            port: self.connection.frontend.public_port,
            host: host.or(self.connection.server_name.as_deref()),
            method: head.map(|head| head.method.as_str()),
            path: head.map(|head| head.uri.path()),
            protocol: match head.map(|head| head.version) {
                None => "TCP",
                Some(Version::HTTP_2) => "HTTP/2",
                Some(Version::HTTP_10) => "HTTP/1.0",
                Some(_) => "HTTP/1.1",
            },
            status: self.status,
            bytes: self.sent,
            seconds: duration.as_micros() as f64 / 1e6,
            route: self.route.as_ref().map(|route| &route.source),
            endpoint: self.endpoint,
            user_agent: head.and_then(|head| head.user_agent.as_ref()?.to_str().ok()),
        });
    }
}
