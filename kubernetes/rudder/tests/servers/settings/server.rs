//! The API server, its files and its flags.

use std::{fs, os::unix::process::CommandExt as _, path::Path, process::Command};

use api_client::{Client, Token, Trust, body};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use launch::Process;
use serde_json::{Value, json};
use testkit::{etcd, until};

use super::{backend, proxies, signer};

pub const AUDIT_LOG: &str = "/run/audit.log";

pub struct Server {
    client: Client,
    _process: Process,
}

/// Writes a file and returns its path.
fn file(name: &str, content: impl ToString) -> String {
    let path = format!("/run/{name}");
    fs::write(&path, content.to_string()).expect("the test machine's tmpfs is writable");
    path
}

/// Returns the flags that name files. `authority` is the certificate of the backend that the server calls.
fn files(authority: &str) -> [(&'static str, String); 5] {
    let selection = |name: &str, protocol: &str, socket: &str| {
        let transport = json!({"uds": {"udsName": socket}});
        json!({"name": name, "connection": {"proxyProtocol": protocol, "transport": transport}})
    };
    let egress = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
        "egressSelections": [
            selection("cluster", "GRPC", proxies::GRPC), selection("controlplane", "HTTPConnect", proxies::CONNECT),
        ],
    });
    let issuers = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [{
        "issuer": {"url": backend::ISSUER, "audiences": ["cluster"], "certificateAuthority": authority},
        "claimMappings": {"username": {"claim": "sub", "prefix": ""}, "groups": {"claim": "groups", "prefix": "g:"}},
    }]});
    let bundle = BASE64_STANDARD.encode(authority);
    let images = json!({"server": "https://images.example/images", "certificate-authority-data": bundle});
    let images = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "a", "clusters": [{"name": "a", "cluster": images}],
        "users": [{"name": "a", "user": {"token": "a"}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
    });
    let policy = json!({"kubeConfigFile": file("images.json", images), "retryBackoff": 1, "defaultAllow": true});
    let admission = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [
        {"name": "ImagePolicyWebhook", "configuration": {"imagePolicy": policy}},
    ]});
    let audit = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [
        {"level": "RequestResponse", "verbs": ["create"], "resources": [{"resources": ["secrets", "pods"]}]},
    ]});
    [
        ("admission-control-config-file", file("admission.json", admission)),
        ("audit-policy-file", file("audit.json", audit)),
        ("authentication-config", file("issuers.json", issuers)),
        ("egress-selector-config-file", file("egress.json", egress)),
        ("token-auth-file", file("tokens.csv", "admin,admin,1,system:masters")),
    ]
}

impl Server {
    pub async fn start(program: &Path, authority: &str, extra_flags: &[&str]) -> Server {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let certificate = file("own.crt", own.cert.pem());
        let key = file("own.key", own.signing_key.serialize_pem());
        let flags = [
            ("advertise-address", testkit::ADDRESS),
            ("audit-log-path", AUDIT_LOG),
            ("audit-log-truncate-enabled", "true"),
            ("audit-log-truncate-max-event-size", "8000"),
            ("authorization-mode", "RBAC"),
            ("cors-allowed-origins", r"//page\.example(:|$)"),
            ("disable-admission-plugins", "ServiceAccount"),
            ("disable-http2-serving", "true"),
            ("enable-admission-plugins", "ImagePolicyWebhook"),
            ("enable-aggregator-routing", "true"),
            ("etcd-servers", etcd::URL),
            ("kubernetes-service-node-port", "30443"),
            ("permit-port-sharing", "true"),
            ("service-account-issuer", "https://cluster.example"),
            ("service-account-signing-endpoint", signer::SOCKET),
            ("service-cluster-ip-range", "10.96.0.0/24"),
            ("tls-cert-file", &certificate),
            ("tls-curve-preferences", "23"),
            ("tls-private-key-file", &key),
        ];
        let mut command = Command::new(program);
        command
            .arg0("kube-apiserver")
            .env_clear()
            .env("HTTPS_PROXY", format!("http://{}", proxies::HTTPS_PROXY_ADDRESS));
        command.env("NO_PROXY", "192.0.2.0/24,.svc,hook.example");
        command.args(flags.map(|(name, value)| format!("--{name}={value}")));
        command.args(files(authority).map(|(name, path)| format!("--{name}={path}"))).args(extra_flags);
        let trust = Trust { authorities: Some(own.cert.pem().into()), identity: None };
        let client = Client::connect("https://127.0.0.1:6443", &trust, Some(Token::Fixed("admin".to_owned())));
        let client = client.expect("an address");
        let process = Process::spawn(command, None).expect("the path exists");
        let is_ready = async || {
            let request = Request::get("/readyz").body(body("")).expect("a request");
            client.send(request).await.is_ok_and(|response| response.status().is_success())
        };
        tokio::select! {
            () = until("the API server is ready", is_ready) => {}
            () = process.ended() => panic!("{}", process.log_tail()),
        }
        Server { client, _process: process }
    }

    /// A response body that is not JSON is returned as a string.
    pub async fn send(&self, request: http::request::Builder, sent: &Value) -> Response<Value> {
        let sent = if sent.is_null() { String::new() } else { sent.to_string() };
        let request = request.header("content-type", "application/json").header("accept", "*/*");
        let request = request.body(body(sent)).expect("a request");
        let (head, response) = self.client.send(request).await.expect("the server responds").into_parts();
        let bytes = response.collect().await.expect("the body is complete").to_bytes();
        Response::from_parts(
            head,
            serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()),
        )
    }

    pub async fn request_json(&self, method: Method, path: &str, sent: &Value) -> (u16, Value) {
        let response = self.send(Request::builder().method(method).uri(path), sent).await;
        (response.status().as_u16(), response.into_body())
    }

    pub async fn get(&self, path: &str) -> (u16, Value) {
        self.request_json(Method::GET, path, &Value::Null).await
    }

    pub async fn create(&self, path: &str, object: Value) -> Value {
        let (code, response) = self.request_json(Method::POST, path, &object).await;
        assert_eq!(code, 201, "{response}");
        response
    }
}
