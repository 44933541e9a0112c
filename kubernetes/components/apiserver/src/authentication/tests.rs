use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::Request;
use jwt::Signer;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::CertificateDer;
use schema::ObjectExt;
use serde_json::{Value, json};

use super::*;
use crate::{
    config::{FrontProxy as FrontProxyConfig, ServiceAccounts, TokenWebhook},
    testing::{FakeView, MockServer},
};

const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: Vec<u8>,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem().into_bytes();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a client certificate that is valid until `year`.
    fn issue(&self, name: &str, group: &str, year: i32) -> PeerCertificates {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate: CertificateDer<'static> = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        PeerCertificates(Arc::new([certificate]))
    }
}

fn request(peer: Option<&PeerCertificates>, headers: &[(&str, &str)]) -> Parts {
    let mut request = Request::get("/api");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut parts = request.body(()).unwrap().into_parts().0;
    parts.extensions.extend(
        peer.map(|peer| {
            let mut extensions = http::Extensions::new();
            extensions.insert(peer.clone());
            extensions
        })
        .unwrap_or_default(),
    );
    parts
}

async fn code(authenticator: &Authenticator, parts: &Parts) -> u16 {
    authenticator.authenticate(parts).await.map_or_else(|status| status.code, |_| 200)
}

#[tokio::test]
async fn a_client_certificate_gives_the_user_and_groups() {
    let own = Authority::new("own");
    let other = Authority::new("other");
    let config = Config { client_ca: Some(own.pem.clone()), ..Config::default() };
    let authenticator = Authenticator::new(&config, FakeView::new()).unwrap();

    let peer = own.issue("alice", "developers", 2099);
    for _ in 0..2 {
        let user = authenticator.authenticate(&request(Some(&peer), &[])).await.unwrap();
        assert_eq!(
            (user.name.as_str(), user.groups.join(" ")),
            ("alice", "developers system:authenticated".to_owned())
        );
    }
    assert_eq!(code(&authenticator, &request(Some(&other.issue("alice", "developers", 2099)), &[])).await, 401);
    assert_eq!(code(&authenticator, &request(Some(&own.issue("alice", "developers", 2001)), &[])).await, 401);
    let anonymous = authenticator.authenticate(&request(None, &[])).await.unwrap();
    assert_eq!((anonymous.name.as_str(), anonymous.groups.join(" ")), (ANONYMOUS, UNAUTHENTICATED.to_owned()));
    assert_eq!(code(&authenticator, &request(None, &[("authorization", "Bearer wrong")])).await, 401);
}

#[tokio::test]
async fn identity_headers_are_trusted_only_from_the_front_proxy() {
    let clients = Authority::new("clients");
    let proxies = Authority::new("proxies");
    let config = Config {
        client_ca: Some(clients.pem.clone()),
        front_proxy: Some(FrontProxyConfig {
            group_headers: vec!["X-Team".to_owned()],
            ..FrontProxyConfig::usual(proxies.pem.clone(), "proxy")
        }),
        ..Config::default()
    };
    let authenticator = Authenticator::new(&config, FakeView::new()).unwrap();
    let headers = [
        ("X-Remote-User", "bob"),
        ("X-Team", "a"),
        ("X-Remote-Group", "not-configured"),
        ("X-Remote-Extra-Example.org%2fTeam", "x"),
    ];
    let user = authenticator.authenticate(&request(Some(&proxies.issue("proxy", "", 2099)), &headers)).await.unwrap();
    assert_eq!((user.name.as_str(), user.groups.join(" ")), ("bob", "a system:authenticated".to_owned()));
    assert_eq!(user.extra["example.org/team"], ["x"]);
    assert_eq!(code(&authenticator, &request(Some(&proxies.issue("other", "", 2099)), &headers)).await, 401);
    let own = authenticator.authenticate(&request(Some(&clients.issue("alice", "", 2099)), &headers)).await.unwrap();
    assert_eq!(own.name, "alice");
    let mut forwarded = request(None, &headers).headers;
    authenticator.remove_credentials(&mut forwarded);
    assert_eq!(forwarded.keys().collect::<Vec<_>>(), ["x-remote-group"]);
}

fn with_accounts() -> (Authenticator, Arc<FakeView>, Vec<u8>) {
    let key = KeyPair::generate().unwrap().serialize_pem().into_bytes();
    let accounts =
        ServiceAccounts { issuers: vec![ISSUER.to_owned()], signing_key: key.clone(), ..ServiceAccounts::default() };
    let memory = FakeView::new();
    memory.put("serviceaccounts", json!({"metadata": {"namespace": "a", "name": "default", "uid": "1"}}));
    let config = Config { service_accounts: Some(accounts), ..Config::default() };
    (Authenticator::new(&config, memory.clone()).unwrap(), memory, key)
}

fn payload(token: &str) -> Value {
    jwt::Token::parse(token).unwrap().claims
}

#[tokio::test]
async fn a_bound_token_is_invalidated_with_its_pod() {
    let (authenticator, memory, _) = with_accounts();
    let pod = json!({"metadata": {"namespace": "a", "name": "web", "uid": "2"},
        "spec": {"serviceAccountName": "default", "nodeName": "n1"}});
    memory.put("pods", pod);
    memory.put("nodes", json!({"metadata": {"name": "n1", "uid": "3"}}));
    let wanted = json!({"spec": {"expirationSeconds": 3607,
        "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "2"}}});
    let response = authenticator.token("a", "default", wanted.clone()).await.unwrap();
    let token = response.text("/status/token");
    let claims = payload(token);
    assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), 365 * 86_400);
    assert_eq!(claims["kubernetes.io"]["warnafter"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), 3607);
    let until = schema::time::parse(response.text("/status/expirationTimestamp")).unwrap();
    assert!((until - schema::time::now()) < Duration::from_secs(3608));

    let header = format!("Bearer {token}");
    let user = authenticator.authenticate(&request(None, &[("authorization", &header)])).await.unwrap();
    assert_eq!(user.name, "system:serviceaccount:a:default");
    assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:a", AUTHENTICATED]);
    assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["web"]);
    assert_eq!(user.extra["authentication.kubernetes.io/node-uid"], ["3"]);

    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let response = authenticator.review(&user, "tokenreviews", review.clone()).await.unwrap();
    assert_eq!(
        (&response["status"]["authenticated"], &response["status"]["audiences"]),
        (&json!(true), &json!([ISSUER]))
    );
    memory.remove("pods", "a", "web");
    let response = authenticator.review(&user, "tokenreviews", review).await.unwrap();
    assert_eq!(
        response["status"],
        json!({"user": {}, "error": "[invalid bearer token, service account token has been invalidated]"})
    );
    assert_eq!(authenticator.token("a", "default", wanted).await.unwrap_err().message, r#"pods "web" not found"#);
}

#[tokio::test]
async fn token_requests_are_validated() {
    let (authenticator, memory, _) = with_accounts();
    memory.put("pods", json!({"metadata": {"namespace": "a", "name": "web"}, "spec": {"serviceAccountName": "x"}}));
    let bound = |version: &str, kind: &str| json!({"spec": {"boundObjectRef": {"apiVersion": version, "kind": kind, "name": "web"}}});
    let cases = [
        (
            json!({"spec": {"expirationSeconds": 599}}),
            "TokenRequest.authentication.k8s.io \"\" is invalid: spec.expirationSeconds: Invalid value: 599: may not \
             specify a duration less than 10 minutes",
        ),
        (bound("apps/v1", "Deployment"), "cannot bind token to object of type apps/v1, Kind=Deployment"),
        (
            bound("v1", "Pod"),
            "cannot bind token for serviceaccount \"default\" to pod running with different serviceaccount name.",
        ),
    ];
    for (wanted, message) in cases {
        assert_eq!(authenticator.token("a", "default", wanted).await.unwrap_err().message, message);
    }
}

#[tokio::test]
async fn a_legacy_token_is_valid_while_its_secret_contains_it() {
    let (authenticator, memory, key) = with_accounts();
    let claims = json!({
        "iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:a:default",
        "kubernetes.io/serviceaccount/namespace": "a", "kubernetes.io/serviceaccount/secret.name": "token",
        "kubernetes.io/serviceaccount/service-account.name": "default",
        "kubernetes.io/serviceaccount/service-account.uid": "1",
    });
    let token = Signer::from_pem(&key).unwrap().sign(&claims).unwrap();
    let metadata = json!({"namespace": "a", "name": "token"});
    memory.put("secrets", json!({"metadata": metadata, "data": {"token": BASE64_STANDARD.encode(&token)}}));
    let (user, _) = authenticator.tokens.review(&token, &[ISSUER.to_owned()]).await.unwrap();
    assert_eq!(user.name, "system:serviceaccount:a:default");
    let secret = memory.get("", "secrets", "a", "token").await.unwrap();
    assert!(secret.label("kubernetes.io/legacy-token-last-used").is_some());
    memory.put("secrets", json!({"metadata": metadata, "data": {"token": BASE64_STANDARD.encode("another")}}));
    let error = authenticator.tokens.review(&token, &[ISSUER.to_owned()]).await.unwrap_err();
    assert_eq!(error, Failure::Invalid("[invalid bearer token, Token does not match server's copy]".to_owned()));
}

#[test]
fn issuer_discovery_serves_the_configuration_and_keys() {
    let (authenticator, _, _) = with_accounts();
    let issuer = authenticator.document("/.well-known/openid-configuration").unwrap().text.into_bytes();
    let issuer: Value = serde_json::from_slice(&issuer).unwrap();
    assert_eq!((issuer.text("/issuer"), &issuer["id_token_signing_alg_values_supported"]), (ISSUER, &json!(["ES256"])));
    let found = authenticator.document("/openid/v1/jwks").unwrap();
    let kind = found.media_type;
    let keys = found.text.into_bytes();
    assert_eq!(kind, "application/jwk-set+json");
    assert_eq!(serde_json::from_slice::<Value>(&keys).unwrap().items("/keys").len(), 1);
}

#[tokio::test]
async fn oidc_claims_are_mapped_to_a_user() {
    let signer = Arc::new(Signer::from_pem(KeyPair::generate().unwrap().serialize_pem().as_bytes()).unwrap());
    let key = signer.public.to_jwk();
    let url = Arc::new(std::sync::OnceLock::<String>::new());
    let own = url.clone();
    let server = MockServer::start(move |path, _| match path {
        "/keys" => json!({"keys": [key]}),
        _ => json!({"issuer": own.get(), "jwks_uri": format!("{}/keys", own.get().unwrap())}),
    })
    .await;
    url.set(server.url()).unwrap();
    let issuer = json!({
        "issuer": {"url": server.url(), "audiences": ["cluster"]},
        "claimMappings": {"username": {"claim": "email", "prefix": "oidc:"}, "groups": {"claim": "roles", "prefix": ""}},
    });
    let config = Config { jwt_issuers: vec![issuer], ..Config::default() };
    let authenticator = Authenticator::new(&config, FakeView::new()).unwrap();
    let now = schema::time::now().unix_timestamp();
    let authenticate = async |changes: Value| {
        let mut claims = json!({"iss": server.url(), "aud": "cluster", "exp": now + 60, "email": "a@example.org",
            "roles": ["dev"]});
        for (name, value) in changes.as_object().unwrap() {
            claims[name] = value.clone();
        }
        let header = format!("Bearer {}", signer.sign(&claims).unwrap());
        authenticator.authenticate(&request(None, &[("authorization", &header)])).await
    };
    let (user, concurrent) = tokio::try_join!(authenticate(json!({})), authenticate(json!({}))).unwrap();
    assert_eq!(user.name, concurrent.name);
    assert_eq!(
        (user.name.as_str(), user.groups.join(" ")),
        ("oidc:a@example.org", "dev system:authenticated".to_owned())
    );
    assert_eq!(authenticate(json!({"roles": null, "nbf": now + 30})).await.unwrap().groups, ["system:authenticated"]);
    for wrong in
        [json!({"aud": "other"}), json!({"nbf": now + 200}), json!({"exp": now - 1}), json!({"email_verified": false})]
    {
        assert_eq!(authenticate(wrong).await.unwrap_err().code, 401);
    }
    assert_eq!(server.requests.lock().len(), 2, "discovery and keys are fetched once");

    // The mock speaks plain HTTP, so an issuer at its address with HTTPS cannot be reached.
    let mistyped = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [{
        "issuer": {"url": server.url().replace("http:", "https:"), "audiences": ["cluster"]},
        "claimMappings": {"username": {"claim": "email", "prefix": ""}},
    }]});
    let refused = authenticator.reload(mistyped.to_string().as_bytes()).await;
    assert!(matches!(refused, Err(ConfigError::IssuerDiscovery { .. })), "{refused:?}");
    assert_eq!(authenticate(json!({"email": "b@example.org"})).await.unwrap().name, "oidc:b@example.org");
}

#[tokio::test]
async fn a_reload_that_changes_anonymous_access_is_refused() {
    let authenticator = Authenticator::new(&Config::default(), FakeView::new()).unwrap();
    let mut file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"});
    authenticator.reload(file.to_string().as_bytes()).await.unwrap();
    file["anonymous"] = json!({"enabled": false});
    let refused = authenticator.reload(file.to_string().as_bytes()).await;
    assert!(matches!(refused, Err(ConfigError::AnonymousChanged)), "{refused:?}");
}

#[tokio::test]
async fn a_webhook_authenticates_tokens() {
    let server = MockServer::start(|_, review| match review.text("/spec/token") {
        "good" => json!({"status": {"authenticated": true, "user": {"username": "alice", "groups": ["a"]}}}),
        _ => json!({"status": {"authenticated": false}}),
    })
    .await;
    let config = Config {
        token_webhook: Some(TokenWebhook {
            peer: crate::transport::Peer { url: server.url(), ..Default::default() },
            version: "v1".to_owned(),
            kept_for: Duration::from_secs(60),
        }),
        token_file: Some("known,bob,1".to_owned()),
        ..Config::default()
    };
    let authenticator = Authenticator::new(&config, FakeView::new()).unwrap();
    let authenticate = async |token: &str| {
        let header = format!("Bearer {token}");
        let response = authenticator.authenticate(&request(None, &[("authorization", &header)])).await;
        response.map_or_else(|status| status.message, |user| user.name.clone())
    };
    assert_eq!(
        [authenticate("good").await, authenticate("bad").await, authenticate("known").await],
        ["alice", "Unauthorized", "bob"]
    );
    assert!(authenticator.tokens.review("good", &["another-service".to_owned()]).await.is_err());
}

#[tokio::test]
async fn a_failing_store_does_not_make_a_token_invalid() {
    let (authenticator, memory, _) = with_accounts();
    let response = authenticator.token("a", "default", json!({"spec": {}})).await.unwrap();
    let token = response.text("/status/token");
    let bearer = |token: &str| request(None, &[("authorization", &format!("Bearer {token}"))]);
    let review = async || {
        let response = authenticator.review(&User::default(), "tokenreviews", json!({"spec": {"token": token}})).await;
        response.map(|response| response.flag("/status/authenticated")).map_err(|status| status.code)
    };
    *memory.broken.lock() = Some("secrets");
    assert_eq!(code(&authenticator, &bearer("abcdef.0123456789abcdef")).await, 503);
    *memory.broken.lock() = Some("serviceaccounts");
    assert_eq!((code(&authenticator, &bearer(token)).await, review().await), (503, Err(503)));

    // Once service accounts are in the informer cache, the store is not needed. A deletion still invalidates the token.
    authenticator.start().await.unwrap();
    let until = async |expected| {
        let waiting = async {
            while review().await != Ok(expected) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.unwrap();
    };
    until(true).await;
    *memory.broken.lock() = None;
    memory.remove("serviceaccounts", "a", "default");
    until(false).await;
}

#[tokio::test]
async fn a_front_proxy_never_runs_a_users_request_as_itself() {
    let authority = Authority::new("both");
    let front_proxy = Some(FrontProxyConfig::usual(authority.pem.clone(), "proxy"));
    let config = Config { client_ca: Some(authority.pem.clone()), front_proxy, ..Config::default() };
    let authenticator = Authenticator::new(&config, FakeView::new()).unwrap();
    let proxy = authority.issue("proxy", "system:masters", 2999);
    let mut parts = request(Some(&proxy), &[("x-remote-user", "jörg"), ("x-remote-extra-city", "Köln")]);
    let user = authenticator.authenticate(&parts).await.unwrap();
    assert_eq!((user.name.as_str(), user.extra["city"][0].as_str()), ("jörg", "Köln"));
    parts.headers.insert("x-remote-user", http::HeaderValue::from_bytes(b"j\xf6rg").unwrap());
    assert_eq!(code(&authenticator, &parts).await, 401);
}
