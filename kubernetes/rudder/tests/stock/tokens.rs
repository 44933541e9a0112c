//! Upstream's API server and Rudder's use one OIDC issuer. Both must map each token to the same user, or reject it.

use std::{fs, path::Path, time::SystemTime};

use api_client::Client;
use http::{Method, Response};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::peers::{https, jwt::Key};

use crate::programs::{self, Program, rudder, upstream};

const ISSUER: &str = "https://127.0.0.1:9443";
const FILE: &str = "/run/authentication.json";

pub async fn run() {
    programs::prepare();
    let key = Key::generate();
    let address = ISSUER.trim_start_matches("https://");
    let document = key.document(ISSUER).to_string();
    let authority = https::start(address, &["127.0.0.1"], move |_| Response::new(document.clone())).await;
    let tokens = tokens(&key);
    for mappings in mappings() {
        let mut issuer = mappings.clone();
        issuer["issuer"] = json!({
            "url": ISSUER, "audiences": ["cluster", "other"], "audienceMatchPolicy": "MatchAny",
            "certificateAuthority": authority,
        });
        let file =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [issuer]});
        fs::write(FILE, file.to_string()).expect("the test machine's tmpfs is writable");
        let theirs = users(&upstream("kube-apiserver"), &tokens).await;
        let ours = users(&rudder(), &tokens).await;
        let differing = tokens.iter().zip(theirs.iter().zip(&ours)).filter(|(_, (theirs, ours))| theirs != ours);
        let failures: Vec<String> =
            differing.map(|((name, _), (theirs, ours))| format!("{name}: {ours} instead of {theirs}")).collect();
        assert!(failures.is_empty(), "{mappings}:\n{}", failures.join("\n"));
        let accepted = theirs.iter().filter(|user| !user.is_null()).count();
        println!("{accepted} of {} tokens are accepted, as the same users", tokens.len());
    }
}

/// One mapping uses claims, the other CEL expressions.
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

/// Returns tokens, each with a description. The first is an ordinary valid one.
fn tokens(key: &Key) -> Vec<(String, String)> {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs();
    let usual = json!({
        "iss": ISSUER, "aud": "cluster", "exp": now + 3600, "sub": "s", "email": "a@example.com", "groups": ["x", "y"],
        "tenant": "a",
    });
    let header = json!({"alg": "ES256", "kid": "1"});
    let mut all = vec![("usual".to_owned(), key.token(&header, &usual))];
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
            all.push((format!("{claim} {value}"), key.token(&header, &claims)));
        }
        let mut claims = usual.clone();
        claims.as_object_mut().expect("an object").remove(claim);
        all.push((format!("no {claim}"), key.token(&header, &claims)));
    }
    for header in [json!({"alg": "ES256"}), json!({"alg": "ES256", "kid": "2"}), json!({"alg": "none", "kid": "1"})] {
        all.push((header.to_string(), key.token(&header, &usual)));
    }
    all.push(("another key".to_owned(), Key::generate().token(&header, &usual)));
    all
}

/// Returns the user of each token, or null if it is rejected.
async fn users(program: &Path, tokens: &[(String, String)]) -> Vec<Value> {
    let server = Program::start("kube-apiserver", program, &[&format!("--authentication-config={FILE}")]);
    let client = programs::ready().await;
    // The issuer's keys are fetched in the background.
    programs::until("an ordinary token is accepted", async || !user(&client, &tokens[0].1).await.is_null()).await;
    let mut users = Vec::new();
    for (_, token) in tokens {
        users.push(user(&client, token).await);
    }
    server.stop();
    users
}

async fn user(client: &Client, token: &str) -> Value {
    let review = json!({"spec": {"token": token}});
    let response = client.ask(Method::POST, "/apis/authentication.k8s.io/v1/tokenreviews", Some(&review)).await;
    let status = &response.expect("the review succeeds")["status"];
    if status.flag("/authenticated") { status["user"].clone() } else { Value::Null }
}
