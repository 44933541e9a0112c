//! The way from a component to the server, where a test injects faults and counts requests.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use api_client::{Body, BoxError, Client, Service, Token, body};
use bytes::BytesMut;
use futures::{future::BoxFuture, stream};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use tower::ServiceExt as _;

use crate::{Api, TOKEN};

#[derive(Default)]
pub(crate) struct Link {
    is_down: bool,
    /// A plural whose watches get no events beyond a revision.
    frozen: (&'static str, i64),
    /// A plural whose lists and watches fail, and their status code.
    refused: Option<(&'static str, u16)>,
    token_life: Option<Duration>,
    /// Each request's method and path, and the status unless the server was down.
    requests: Vec<(Method, String, Option<StatusCode>)>,
    /// The plural of each watch that is open.
    watches: Vec<Weak<str>>,
}

impl Api {
    pub fn client(&self) -> Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move {
                let method = request.method().clone();
                let path = request.uri().path().to_owned();
                let response = api.forward(request).await;
                api.record(|link| link.requests.push((method, path, response.as_ref().ok().map(Response::status))));
                response
            }
        });
        Client::over(Service::new(service)).with_token(Token::Fixed(TOKEN.into()))
    }

    /// While the server is down, requests fail and watches end.
    pub fn set_down(&self, is_down: bool) {
        self.link.send_modify(|link| link.is_down = is_down);
    }

    /// Holds back the watch events of one plural, until another is named. `""` is none.
    pub fn freeze(&self, plural: &'static str) {
        self.link.send_modify(|link| link.frozen = (plural, 0));
    }

    /// Like [`Api::freeze`], but the changes so far are still delivered.
    pub fn freeze_from_now(&self, plural: &'static str) {
        let revision = self.store.store.lock().revision;
        self.link.send_modify(|link| link.frozen = (plural, revision));
    }

    pub fn refuse(&self, plural_and_code: Option<(&'static str, u16)>) {
        self.link.send_modify(|link| link.refused = plural_and_code);
    }

    /// Makes tokens seem to expire after `life`. The server issues none for less than ten minutes.
    pub fn shorten_tokens(&self, life: Duration) {
        self.link.send_modify(|link| link.token_life = Some(life));
    }

    /// The status of each finished request whose path ends with `end`; `None` if the server was down.
    pub fn requests(&self, method: Method, end: &str) -> Vec<Option<StatusCode>> {
        let link = self.link.borrow();
        link.requests.iter().filter(|it| it.0 == method && it.1.ends_with(end)).map(|it| it.2).collect()
    }

    pub fn open_watches(&self, plural: &str) -> usize {
        self.link.borrow().watches.iter().filter(|watch| watch.upgrade().is_some_and(|of| *of == *plural)).count()
    }

    /// Changes the link without waking the watches.
    fn record(&self, change: impl FnOnce(&mut Link)) {
        self.link.send_if_modified(|link| {
            change(link);
            false
        });
    }

    async fn forward(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let last: Arc<str> = request.uri().path().rsplit('/').next().unwrap_or("").into();
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let Link { is_down, refused, token_life, .. } = *self.link.borrow();
        if is_down {
            return Err("connection refused".into());
        }
        if let Some((_, code)) = refused.filter(|(plural, _)| request.method() == Method::GET && **plural == *last) {
            let status = json!({"kind": "Status", "code": code});
            return Ok(Response::builder().status(code).body(body(status.to_string()))?);
        }
        let response: BoxFuture<'static, _> = Box::pin(self.service.clone().oneshot(request));
        let response = self.runtime.spawn(response).await??;
        match token_life {
            // A component repeats what is invalid, and the test would only time out.
            _ if matches!(response.status().as_u16(), 400 | 403 | 422) => {
                let (head, status) = response.into_parts();
                let status = status.collect().await?.to_bytes();
                eprintln!("the API server refused a request: {}", String::from_utf8_lossy(&status));
                Ok(Response::from_parts(head, body(status)))
            }
            _ if !response.status().is_success() => Ok(response),
            _ if is_watch => Ok(response.map(|events| self.pass_events(last, events))),
            Some(life) if *last == *"token" => {
                let mut token: Object = serde_json::from_slice(&response.collect().await?.to_bytes())?;
                token["status"]["expirationTimestamp"] = schema::time::format(schema::time::now() + life).into();
                Ok(Response::new(body(token.to_string())))
            }
            _ => Ok(response),
        }
    }

    fn pass_events(&self, plural: Arc<str>, events: Body) -> Body {
        self.record(|link| link.watches.push(Arc::downgrade(&plural)));
        let start = (plural, events, BytesMut::new(), self.link.subscribe());
        let frames = stream::unfold(start, |(plural, mut events, mut held, mut link)| async move {
            loop {
                let length = link.borrow_and_update().passes(&plural, &held)?;
                if length > 0 {
                    return Some((Ok(Frame::data(held.split_to(length).freeze())), (plural, events, held, link)));
                }
                tokio::select! {
                    frame = events.frame() => held.extend_from_slice(frame?.ok()?.data_ref()?),
                    changed = link.changed() => changed.ok()?,
                }
            }
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

impl Link {
    /// How many bytes of a watch's events are delivered. `None` ends the watch.
    fn passes(&self, plural: &str, events: &[u8]) -> Option<usize> {
        let revision = |line: &[u8]| {
            let event: Object = serde_json::from_slice(line).ok()?;
            event.text("/object/metadata/resourceVersion").parse::<i64>().ok()
        };
        let passes = |line: &&[u8]| self.frozen.0 != plural || revision(line) <= Some(self.frozen.1);
        let lines = events.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        (!self.is_down).then(|| lines.take_while(passes).map(<[u8]>::len).sum())
    }
}
