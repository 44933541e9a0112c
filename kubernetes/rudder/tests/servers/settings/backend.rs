//! One HTTPS server that stands in for an issuer, webhooks, a kubelet and an aggregated API server. Only the proxies
//! know its address.

use std::{sync::Arc, time::SystemTime};

use http::{Request, Response};
use hyper::body::Bytes;
use parking_lot::Mutex;
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::peers::{https, jwt::Key};

pub const ADDRESS: &str = "127.0.0.1:9443";
pub const ISSUER: &str = "https://issuer.example";
pub const THINGS: &str = "/apis/a.example/v1/things";

pub struct Backend {
    pub authority: String,
    /// The specs of the ImageReviews that were received.
    pub image_reviews: Arc<Mutex<Vec<Value>>>,
}

pub async fn start(issuer: &Arc<Key>) -> Backend {
    let image_reviews: Arc<Mutex<Vec<Value>>> = Arc::default();
    let issuer = issuer.clone();
    let reviews = image_reviews.clone();
    let names = ["issuer.example", "images.example", "hook.example", "a.default.svc"];
    let authority = https::start(ADDRESS, &names, move |request| {
        let (code, text) = respond(&request, &issuer, &reviews);
        Response::builder().status(code).header("content-type", "application/json").body(text).expect("a response")
    });
    Backend { authority: authority.await, image_reviews }
}

/// Returns a token with these claims in addition to the default ones.
pub fn token(key: &Key, extra: Value) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs();
    let mut claims = json!({"iss": ISSUER, "aud": "cluster", "exp": now + 3600, "sub": "s"});
    claims.as_object_mut().expect("an object").extend(extra.as_object().cloned().into_iter().flatten());
    key.token(&json!({"alg": "ES256", "kid": "1"}), &claims)
}

fn respond(request: &Request<Bytes>, issuer: &Key, image_reviews: &Mutex<Vec<Value>>) -> (u16, String) {
    let mut sent: Value = serde_json::from_slice(request.body()).unwrap_or_default();
    let has_access = request.headers().get("authorization").is_some_and(|value| value == "Bearer access");
    let response = match request.uri().path() {
        "/.well-known/openid-configuration" | "/keys" => issuer.document(ISSUER),
        "/groups" if has_access => return (200, token(issuer, json!({"groups": ["far"]}))),
        "/groups/forged" => return (200, token(&Key::generate(), json!({"groups": ["far"]}))),
        "/groups/expired" => return (200, token(issuer, json!({"groups": ["far"], "exp": 1}))),
        "/groups/for-others" => return (200, token(issuer, json!({"groups": ["far"], "aud": "other"}))),
        "/groups/none" => return (200, token(issuer, json!({}))),
        "/images" => {
            image_reviews.lock().push(sent["spec"].clone());
            sent["status"] = match sent.text("/spec/containers/0/image") {
                "unanswered" => return (400, String::new()),
                "bad" => json!({"allowed": false, "reason": "it is bad"}),
                "worse" => json!({"allowed": false}),
                _ => json!({"allowed": true, "auditAnnotations": {"seen": "yes"}}),
            };
            sent
        }
        "/refuse" => {
            sent["response"] = json!({"uid": sent["request"]["uid"], "allowed": false, "status": {"message": "no"}});
            sent
        }
        "/echo" => sent,
        "/apis/a.example/v1" => {
            json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "a.example/v1", "resources": []})
        }
        "/openapi/v2" => json!({
            "swagger": "2.0", "info": {"title": "a", "version": "1"},
            "paths": {THINGS: {"get": {"responses": {
                "200": {"description": "OK", "schema": {"$ref": "#/definitions/a.Thing"}},
            }}}},
            "definitions": {"a.Thing": {"type": "object"}, "a.Unused": {"type": "object"}},
        }),
        _ => return (404, String::new()),
    };
    (200, response.to_string())
}
