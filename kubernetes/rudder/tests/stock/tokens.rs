//! The two API servers in turn with one OIDC issuer: both make the same user of each token, or refuse it.

use std::{convert::Infallible, fs, path::Path, sync::Arc, time::SystemTime};

use api_client::Client;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use http::{Method, Request, Response};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _},
};
use rustls::ServerConfig;
use schema::ObjectExt as _;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::programs::{self, OURS, Program, stock};

const ISSUER: &str = "https://127.0.0.1:9443";
const FILE: &str = "/run/authentication.json";

pub async fn run() {
    programs::prepare();
    let key = new_key();
    let authority = start_issuer(&key).await;
    let tokens = tokens(&key);
    for mappings in mappings() {
        let mut issuer = mappings.clone();
        issuer["issuer"] = json!({
            "url": ISSUER, "audiences": ["cluster", "other"], "audienceMatchPolicy": "MatchAny",
            "certificateAuthority": authority,
        });
        let file =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [issuer]});
        fs::write(FILE, file.to_string()).expect("a disk in memory");
        let (theirs, ours) = (users(&stock("kube-apiserver"), &tokens).await, users(Path::new(OURS), &tokens).await);
        let differing = tokens.iter().zip(theirs.iter().zip(&ours)).filter(|(_, (theirs, ours))| theirs != ours);
        let faults: Vec<String> =
            differing.map(|((name, _), (theirs, ours))| format!("{name}: {ours} instead of {theirs}")).collect();
        assert!(faults.is_empty(), "{mappings}:\n{}", faults.join("\n"));
        let taken = theirs.iter().filter(|user| !user.is_null()).count();
        println!("{taken} of {} tokens are taken, as the same users", tokens.len());
    }
}

/// By claims, and by expressions.
fn mappings() -> [Value; 2] {
    [
        json!({
            "claimMappings": {
                "username": {"claim": "email", "prefix": "oidc:"}, "groups": {"claim": "groups", "prefix": "g:"},
                "uid": {"claim": "sub"},
            },
            "claimValidationRules": [{"claim": "tenant", "requiredValue": "a"}],
        }),
        json!({
            "claimMappings": {
                "username": {"expression": "claims.sub"}, "groups": {"expression": "claims.?groups.orValue([])"},
                "extra": [{"key": "example.com/tenant", "valueExpression": "claims.?tenant.orValue('')"}],
            },
            "claimValidationRules": [{"expression": "claims.?tenant.orValue('') != 'b'", "message": "not b"}],
            "userValidationRules": [{"expression": "!user.username.startsWith('system:')", "message": "reserved"}],
        }),
    ]
}

/// With what is special about each. The first is an ordinary one.
fn tokens(key: &EcdsaKeyPair) -> Vec<(String, String)> {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is later").as_secs();
    let usual = json!({
        "iss": ISSUER, "aud": "cluster", "exp": now + 3600, "sub": "s", "email": "a@example.com", "groups": ["x", "y"],
        "tenant": "a",
    });
    let header = json!({"alg": "ES256", "kid": "1"});
    let mut all = vec![("usual".to_owned(), signed(&header, &usual, key))];
    for (claim, values) in [
        ("iss", json!([format!("{ISSUER}/"), null])),
        ("aud", json!(["other", "third", ["third", "cluster"], [], 7, null])),
        ("exp", json!([now - 60, (now + 3600).to_string(), now as f64 + 3600.5, null])),
        ("nbf", json!([now - 60, now + 3000, (now + 3000).to_string(), "soon", null])),
        ("iat", json!([now + 3000, "soon", null])),
        ("sub", json!(["system:admin", "", 7, null])),
        ("email", json!(["", 7, null])),
        ("email_verified", json!([true, false, "true", null])),
        ("groups", json!(["x", "", [], [""], ["x", 7], 7, {}, ["system:masters"], null])),
        ("tenant", json!(["b", "", 7, null])),
        ("jti", json!(["j", "", 7])),
    ] {
        for value in values.items("") {
            let mut claims = usual.clone();
            claims[claim] = value.clone();
            all.push((format!("{claim} {value}"), signed(&header, &claims, key)));
        }
        let mut claims = usual.clone();
        claims.as_object_mut().expect("an object").remove(claim);
        all.push((format!("no {claim}"), signed(&header, &claims, key)));
    }
    for header in [json!({"alg": "ES256"}), json!({"alg": "ES256", "kid": "2"}), json!({"alg": "none", "kid": "1"})] {
        all.push((header.to_string(), signed(&header, &usual, key)));
    }
    all.push(("another key".to_owned(), signed(&header, &usual, &new_key())));
    all
}

/// Null for a token that is refused.
async fn users(program: &Path, tokens: &[(String, String)]) -> Vec<Value> {
    let server = Program::start("kube-apiserver", program, &[&format!("--authentication-config={FILE}")]);
    let client = programs::ready().await;
    // The issuer's keys are fetched beside the start.
    programs::until("an ordinary token is taken", async || !user(&client, &tokens[0].1).await.is_null()).await;
    let mut users = Vec::new();
    for (_, token) in tokens {
        users.push(user(&client, token).await);
    }
    server.stop();
    users
}

async fn user(client: &Client, token: &str) -> Value {
    let review = json!({"spec": {"token": token}});
    let answer = client.ask(Method::POST, "/apis/authentication.k8s.io/v1/tokenreviews", Some(&review)).await;
    let status = &answer.expect("a review is answered")["status"];
    if status.flag("/authenticated") { status["user"].clone() } else { Value::Null }
}

fn new_key() -> EcdsaKeyPair {
    let made = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).expect("random numbers");
    EcdsaKeyPair::from_pkcs8(&ES256, made.as_ref(), &SystemRandom::new()).expect("it was just made")
}

fn signed(header: &Value, claims: &Value, key: &EcdsaKeyPair) -> String {
    let text = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    let signature = key.sign(&SystemRandom::new(), text.as_bytes()).expect("random numbers");
    format!("{text}.{}", BASE64.encode(signature))
}

/// Returns its certificate.
async fn start_issuer(key: &EcdsaKeyPair) -> String {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let secret = own.signing_key.serialize_der().try_into().expect("a key");
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], secret);
    let tls = TlsAcceptor::from(Arc::new(config.expect("they fit")));
    // After the byte that says that the point is not compressed.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let public = json!({"kty": "EC", "crv": "P-256", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y)});
    // One document serves as that of discovery and that of the keys.
    let document = json!({"issuer": ISSUER, "jwks_uri": format!("{ISSUER}/keys"), "keys": [public]}).to_string();
    let service = service_fn(move |_: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(Response::new(document.clone())))
    });
    let listener = TcpListener::bind(ISSUER.trim_start_matches("https://")).await.expect("the machine is ours");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = tls.accept(stream).await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        }
    });
    own.cert.pem()
}
