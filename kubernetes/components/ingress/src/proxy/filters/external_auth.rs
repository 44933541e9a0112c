//! Asks a server whether a request may pass, as nginx's `auth_request` does.

use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, HOST, SET_COOKIE, WWW_AUTHENTICATE},
};

use super::{
    Effect, Exchange, Reply,
    changes::{HeaderChanges, is_writable},
    rewrite,
};
use crate::{config, proxy::forward};

pub struct ExternalAuth {
    config: config::ExternalAuth,
    method: Method,
    request_headers: HeaderChanges,
    pub response_headers: Vec<HeaderName>,
}

impl ExternalAuth {
    pub fn new(config: &config::ExternalAuth) -> Option<Self> {
        let request_headers = config::HeaderChanges { set: config.request_headers.clone(), ..Default::default() };
        let mut response_headers: Vec<HeaderName> =
            config.response_headers.iter().map(|name| name.parse().ok()).collect::<Option<_>>()?;
        response_headers.retain(is_writable);
        Some(Self {
            method: config
                .method
                .as_deref()
                .unwrap_or("GET")
                .parse()
                .ok()
                .filter(|method| method != Method::CONNECT)?,
            request_headers: HeaderChanges::new(&request_headers)?,
            response_headers,
            config: config.clone(),
        })
    }

    /// Returns the headers that the server has for the backend.
    pub async fn check(&self, exchange: &mut Exchange<'_>) -> Result<Vec<(HeaderName, HeaderValue)>, Reply> {
        let failed = |cause| Reply::error(StatusCode::INTERNAL_SERVER_ERROR, cause);
        if exchange.is_subrequest {
            return Err(failed("the authentication server needs authentication itself"));
        }
        let mut head = exchange.head.clone();
        (head.method, head.uri) =
            (self.method.clone(), rewrite::checked(exchange.url(&self.config.path_and_query)?)?.into());
        head.headers.remove(CONTENT_LENGTH);
        self.request_headers.apply(self.request_headers.values(exchange)?, &mut head.headers);
        head.headers.insert(HOST, exchange.host_value(&self.config.host)?);
        let answer = forward::ask(exchange, &self.config.server, head).await;
        let answer = answer.ok_or_else(|| failed("the authentication server gave no answer"))?;

        let sign_in = self.config.sign_in.as_ref().filter(|_| answer.status == StatusCode::UNAUTHORIZED);
        let is_for_errors = self.config.always_sets_cookie;
        let cookies = answer.headers.get_all(SET_COOKIE).iter().cloned();
        exchange.notes.effects.extend(cookies.map(|cookie| Effect::SetCookie { cookie, is_for_errors }));
        let copies = |names: &[HeaderName]| {
            let values = |name: &HeaderName| answer.headers.get_all(name).into_iter().cloned();
            names.iter().flat_map(|name| values(name).map(|value| (name.clone(), value))).collect()
        };
        match (answer.status, sign_in) {
            (status, _) if status.is_success() => Ok(copies(&self.response_headers)),
            (_, Some(location)) => Err(Reply::redirect(StatusCode::FOUND, exchange.url(location)?)),
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => Err(Reply {
                headers: copies(&[WWW_AUTHENTICATE]),
                ..Reply::error(status, "the authentication server has refused the request")
            }),
            _ => Err(failed("the authentication server has failed")),
        }
    }
}
