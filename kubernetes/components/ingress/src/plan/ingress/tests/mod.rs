mod access;
#[cfg(feature = "system-tests")]
mod against_nginx;
mod closing;
mod evasion;
mod migration;
mod misspelt;
mod passthrough;
mod rules;
mod served;
mod sharing;
mod snippets;
#[cfg(feature = "system-tests")]
mod snippets_against_nginx;
#[cfg(feature = "system-tests")]
mod traffic;
mod upstream_cases;

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr};

use api_client::Key;
use api_types::core::Secret;
use bytes::Bytes;
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::*;
use crate::{
    certificate::self_signed,
    config::{Backend, Filter, PathMatch, Route, Site, SiteKey, Update},
    pattern::Pattern,
    plan::{
        fixture::{Cluster, decode},
        owners,
    },
    proxy::{Proxy, Workers},
};

/// The user `ann` with the password `password`.
const USERS: &str = "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n";

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn word(&mut self, words: &'static str) -> &'static str {
        words.split(' ').nth(self.below(words.split(' ').count())).unwrap()
    }
}

/// An Ingress named like its namespace. Each rule is `HOST PATH TYPE`, and then a Service unless it is `web`.
fn ingress(namespace: &str, rules: &[&str]) -> Value {
    let rule = |rule: &&str| {
        let words: Vec<_> = rule.split(' ').collect();
        let backend = json!({"service": {"name": words.get(3).unwrap_or(&"web"), "port": {"number": 80}}});
        json!({"host": words[0], "http": {"paths": [{"path": words[1], "pathType": words[2], "backend": backend}]}})
    };
    let rules: Vec<Value> = rules.iter().map(rule).collect();
    json!({"metadata": {"namespace": namespace, "name": namespace}, "spec": {"rules": rules}})
}

fn with_tls(mut ingress: Value, host: &str, secret: &str) -> Value {
    ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": secret}]);
    ingress
}

fn annotated(mut ingress: Value, key: &str, value: &str) -> Value {
    ingress["metadata"]["annotations"][key] = value.into();
    ingress
}

/// An Ingress of the class `nginx` in the namespace `site`. Each annotation is `NAME=VALUE`, without the prefix.
fn chart(rules: &[&str], annotations: &[&str]) -> Value {
    let mut ingress = ingress("site", rules);
    ingress["spec"]["ingressClassName"] = class::NGINX.into();
    let pairs = annotations.iter().map(|annotation| annotation.split_once('=').unwrap());
    pairs.fold(ingress, |ingress, (name, value)| annotated(ingress, &format!("{}{name}", annotations::NGINX), value))
}

/// Moves an Ingress to the built-in class, whose hosts inherit broader rules.
fn built_in(mut ingress: Value) -> Value {
    ingress["spec"]["ingressClassName"] = class::NAME.into();
    ingress
}

/// It is for `*.any.test`. `utf16` is saved as on Windows, and the names of some others say what is wrong.
fn secret(name: &str) -> Arc<Secret> {
    let mut pem = self_signed("*.any.test").unwrap();
    let utf16 = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().collect::<Vec<_>>();
    match name {
        "empty" => pem.chain.clear(),
        "mismatched" => pem.key = self_signed("other").unwrap().key,
        _ => {}
    }
    let encode = |text: &str| match name {
        "utf16" => utf16(text).into_iter().flat_map(u16::to_le_bytes).collect(),
        _ => text.as_bytes().to_vec(),
    };
    let users = match name {
        "empty" => String::new(),
        "huge" => (0..20_000).map(|index| format!("{index}{USERS}")).collect(),
        _ => USERS.into(),
    };
    let data = [("tls.crt", &pem.chain), ("tls.key", &pem.key), ("ca.crt", &pem.chain), ("auth", &users)];
    Arc::new(Secret { data: data.map(|(key, text)| (key, encode(text))).into(), ..Secret::default() })
}

fn planned(ingresses: &[Value], record: &str) -> Plan {
    Cluster { record: record.into(), ..cluster(ingresses) }.plan()
}

/// Each namespace has the Service `web`, and those of a few Secrets that the Ingresses mention.
fn cluster(ingresses: &[Value]) -> Cluster {
    let mut cluster = Cluster { ingresses: ingresses.iter().map(decode).collect(), ..Cluster::default() };
    let service = json!({"spec": {"ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}});
    for (ingress, text) in cluster.ingresses.iter().zip(ingresses.iter().map(Value::to_string)) {
        let key = |name| Key::new(ingress.namespace(), name);
        cluster.services.insert(key("web"), decode(&service));
        cluster.config_maps.insert(key("headers"), decode(&json!({"data": {"X-Frame-Options": "DENY"}})));
        for name in ["tls", "users", "huge", "utf16", "empty", "mismatched"] {
            if text.contains(&format!("{name}\"")) {
                cluster.secrets.entry(key(name)).or_insert_with(|| secret(name));
            }
        }
    }
    cluster
}

fn site<'a>(plan: &'a Plan, port: u16, host: &str) -> &'a Site {
    &plan.config.sites[&SiteKey { port, host: host.into() }]
}

fn certificate<'a>(plan: &'a Plan, host: &str) -> Option<&'a str> {
    site(plan, 443, host).tls.as_ref()?.certificates.first().map(String::as_str)
}

fn plain_route<'a>(plan: &'a Plan, host: &str, path: &str) -> Option<&'a Route> {
    let path = path.as_bytes();
    site(plan, 80, host).routes.iter().find(|route| match &route.path {
        PathMatch::Any => true,
        PathMatch::Exact(exact) => path == exact,
        PathMatch::Prefix(prefix) => path.strip_prefix(&prefix[..]).is_some_and(|rest| matches!(rest, [] | [b'/', ..])),
        PathMatch::Start(start) => path.starts_with(start),
        PathMatch::Pattern(pattern) => Pattern::new(pattern).unwrap().is_match(path).unwrap(),
    })
}

/// The namespace that gets the request, or the status code.
fn target<'a>(plan: &'a Plan, host: &str, path: &str) -> &'a str {
    plain_route(plan, host, path).map_or("404", |route| match route.filters[..] {
        [Filter::Respond { status: 503, .. }] => "503",
        _ => &route.source.namespace,
    })
}

fn problems(plan: &Plan) -> Vec<String> {
    plan.problems.iter().map(|problem| format!("{} {}", problem.subject.key.name, problem.reason)).collect()
}

/// A backend that returns its name, the request's target, and each request header with `got-` before its name. For
/// `/verify` it wants the cookie `session=1`.
async fn echo(name: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = hyper::service::service_fn(move |request: http::Request<_>| {
        let is_refused =
            request.uri() == "/verify" && request.headers().get("cookie").is_none_or(|it| it != "session=1");
        let mut response = http::Response::builder().status(if is_refused { 401 } else { 200 });
        for (name, value) in request.headers() {
            response = response.header(format!("got-{name}"), value);
        }
        let response = response.header("service", &name).header("target", request.uri().to_string());
        std::future::ready(Ok::<_, Infallible>(response.body(Empty::<Bytes>::new()).unwrap()))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    address
}

/// The proxy's port 80 for a plan, with an [`echo`] for each Service but `none`.
struct Running {
    address: SocketAddr,
    #[cfg_attr(not(feature = "system-tests"), allow(dead_code, reason = "the comparison with nginx reads it"))]
    services: BTreeMap<String, SocketAddr>,
    record: String,
}

impl Running {
    async fn new(ingresses: &[Value]) -> Self {
        Self::of(planned(ingresses, "")).await
    }

    async fn of(plan: Plan) -> Self {
        Self::with(plan, BTreeMap::new()).await
    }

    /// `services` are those that have a backend already.
    async fn with(mut plan: Plan, mut services: BTreeMap<String, SocketAddr>) -> Self {
        for (name, wanted) in &plan.backends {
            let service = wanted.service_key().unwrap().name.to_string();
            if !services.contains_key(&service) {
                services.insert(service.clone(), echo(service.clone()).await);
            }
            let endpoints = Vec::from_iter((service != "none").then(|| services[&service]));
            plan.config.backends.insert(name.clone(), Backend { endpoints, ..Backend::default() });
        }
        let proxy = Proxy::new("/nonexistent/access.log".into(), Workers::of_test()).unwrap();
        proxy.update(Update::complete(&plan.config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(proxy.accept(listener.into(), 80));
        Self { address, services, record: plan.record() }
    }

    async fn ask(&self, request: &str, headers: &[&str]) -> Answer {
        ask(TcpStream::connect(self.address).await.unwrap(), request, headers).await
    }
}

struct Answer(String);

/// `request` is a host and a target, with a method before them unless it is GET.
async fn ask(mut stream: TcpStream, request: &str, headers: &[&str]) -> Answer {
    let (method, url) = request.split_once(' ').unwrap_or(("GET", request));
    let (host, target) = url.split_at(url.find('/').unwrap());
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let head = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    Answer(response)
}

impl Answer {
    fn header(&self, name: &str) -> &str {
        let mut headers = self.0.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    /// The Service with the target that it got, or the status with any `Location`.
    fn outcome(&self) -> String {
        match &self.0[9..12] {
            "200" => format!("{} {}", self.header("service"), self.header("target")),
            status => format!("{status} {}", self.header("location")).trim_end().into(),
        }
    }
}
