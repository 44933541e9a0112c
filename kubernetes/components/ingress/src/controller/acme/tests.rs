//! Rounds of orders against pebble, with an API server and a node that are mocks. Everything is on loopback.

#![cfg_attr(not(feature = "system-tests"), allow(dead_code, unused_imports, reason = "the tests with pebble use them"))]

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::Ipv4Addr,
    process::Stdio,
    sync::atomic::{AtomicUsize, Ordering},
    time::SystemTime,
};

use api_client::BoxError;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use http_client::Proxies;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    process::{Child, Command},
};

use super::*;
use crate::{
    certificate::{self, Checked},
    config::Pem,
    plan::acme::challenge_path,
};

/// The objects of `kube-system`, by name.
type Objects = Arc<Mutex<BTreeMap<String, Value>>>;

fn api_server(objects: &Objects) -> Client {
    logging_api_server(objects).0
}

/// Also returns all writes as watch events. Lists and watches are those of the certificates.
fn logging_api_server(objects: &Objects) -> (Client, watch::Receiver<Vec<Value>>) {
    let objects = objects.clone();
    let (log, writes) = watch::channel(Vec::new());
    let service = tower::service_fn(move |request: Request<api_client::Body>| {
        let objects = objects.clone();
        let log = log.clone();
        async move {
            let (head, body) = request.into_parts();
            let mut sent: Value = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
            if let Some(query) = head.uri.query().filter(|query| query.contains("labelSelector")) {
                return Ok(Response::new(certificates(query, &objects, log.subscribe())));
            }
            let name = sent["metadata"]["name"].as_str().or(head.uri.path().rsplit('/').next()).unwrap().to_owned();
            let record = |type_: &str, object: &mut Value| {
                object["metadata"]["resourceVersion"] = (log.borrow().len() + 1).to_string().into();
                log.send_modify(|log| log.push(json!({"type": type_, "object": object})));
            };
            let mut objects = objects.lock();
            match (head.method, objects.get_mut(&name)) {
                (Method::POST, None) | (Method::PUT, Some(_)) => {
                    record("MODIFIED", &mut sent);
                    objects.insert(name.clone(), sent);
                }
                (Method::PATCH, Some(object)) => {
                    sent["data"].as_object().unwrap().iter().for_each(|(key, it)| object["data"][key] = it.clone());
                }
                (Method::DELETE, Some(_)) => record("DELETED", &mut objects.remove(&name).unwrap()),
                (method, _) => assert_ne!(method, Method::POST),
            }
            let missing = json!({"kind": "Status", "code": 404, "reason": "NotFound"});
            let (status, body) = objects.get(&name).map_or((404, &missing), |object| (200, object));
            Ok::<_, BoxError>(Response::builder().status(status).body(api_client::body(body.to_string()))?)
        }
    });
    (Client::over(api_client::Service::new(service)), writes)
}

/// The response to a list or a watch.
fn certificates(query: &str, objects: &Objects, log: watch::Receiver<Vec<Value>>) -> api_client::Body {
    let is_certificate = |object: &Value| object["metadata"]["labels"][store::LABEL].is_string();
    if !query.contains("watch=true") {
        let items: Vec<Value> = objects.lock().values().filter(|it| is_certificate(it)).cloned().collect();
        let list = json!({"metadata": {"resourceVersion": log.borrow().len().to_string()}, "items": items});
        return api_client::body(list.to_string());
    }
    let seen: usize = query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion=")).unwrap().parse().unwrap();
    let frames = futures::stream::unfold((log, seen), move |(mut log, seen)| async move {
        let next = |log: &Vec<Value>| (seen..log.len()).find(|at| is_certificate(&log[*at]["object"]));
        let all = log.wait_for(|log| next(log).is_some()).await.ok()?.clone();
        let at = next(&all)?;
        Some((Ok(hyper::body::Frame::data(Bytes::from(format!("{}\n", all[at])))), (log, at + 1)))
    });
    http_body_util::StreamBody::new(frames).boxed_unsync()
}

/// Serves HTTP, with TLS if there is a certificate. Returns the port.
async fn serve(
    pem: Option<&Pem>,
    respond: impl Fn(Request<Incoming>) -> Response<Full<Bytes>> + Clone + Send + Sync + 'static,
) -> u16 {
    let acceptor = pem.map(|pem| {
        let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(pem.load().unwrap()));
        let builder = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let config = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        tokio_rustls::TlsAcceptor::from(Arc::new(config.with_cert_resolver(resolver)))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = respond.clone();
            let acceptor = acceptor.clone();
            let service = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(respond(request))));
            tokio::spawn(async move {
                let http = http1::Builder::new();
                match acceptor {
                    Some(tls) => {
                        http.serve_connection(TokioIo::new(tls.accept(stream).await.ok()?), service).await.ok()
                    }
                    None => http.serve_connection(TokioIo::new(stream), service).await.ok(),
                }
            });
        }
    });
    port
}

fn text(status: u16, body: &str) -> Response<Full<Bytes>> {
    Response::builder().status(status).body(body.to_owned().into()).unwrap()
}

/// A node that answers the stored challenges, each from its third request on, as if it lagged. It counts the requests
/// of the authority, and gives it a wrong answer for `elsewhere.example.com`.
async fn node(objects: &Objects) -> (u16, Arc<AtomicUsize>) {
    let objects = objects.clone();
    let validations = Arc::new(AtomicUsize::new(0));
    let counter = validations.clone();
    let requests = Arc::new(Mutex::new(HashMap::<String, u32>::new()));
    let respond = move |request: Request<Incoming>| {
        let is_authority = !request.headers()["user-agent"].as_bytes().starts_with(b"rudder/");
        counter.fetch_add(is_authority.into(), Ordering::Relaxed);
        let is_elsewhere = is_authority && request.headers()["host"].as_bytes().starts_with(b"elsewhere.");
        let count = *requests.lock().entry(request.uri().path().into()).and_modify(|count| *count += 1).or_insert(1);
        let stored = objects.lock()[CHALLENGES]["data"].clone();
        let mut answers = stored.as_object().into_iter().flatten().filter_map(|(_, answer)| answer.as_str());
        match answers.find(|answer| challenge_path(answer).unwrap() == request.uri().path()) {
            Some(answer) if count >= 3 && !is_elsewhere => text(200, answer),
            _ => text(404, ""),
        }
    };
    (serve(None, respond).await, validations)
}

/// pebble, with a name server that resolves every name to 127.0.0.1.
struct Pebble {
    authority: Authority,
    _processes: [Child; 2],
    _files: tempfile::TempDir,
}

async fn pebble(http_port: u16) -> Pebble {
    let files = tempfile::tempdir().unwrap();
    let pem = certificate::self_signed("127.0.0.1").unwrap();
    let [api, dns, management] = [(); 3].map(|()| format!("127.0.0.1:{}", launch::free_port()));
    let config =
        json!({"pebble": {"listenAddress": api, "certificate": "crt", "privateKey": "key", "httpPort": http_port}});
    for (name, content) in [("crt", &pem.chain), ("key", &pem.key), ("config", &config.to_string())] {
        std::fs::write(files.path().join(name), content).unwrap();
    }
    let start = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&files).stdout(Stdio::null()).kill_on_drop(true);
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "100")]);
        command.spawn().expect("script/setup --test installs pebble")
    };
    let off = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="];
    let mut processes = [
        start("pebble-challtestsrv", &[&["-dns01", &dns, "-management", &management], &off[..]].concat()),
        start("pebble", &["-config", "config", "-dnsserver", &dns]),
    ];
    for (process, address) in processes.iter_mut().zip([&dns, &api]) {
        while TcpStream::connect(address).await.is_err() {
            assert_eq!(process.try_wait().unwrap(), None);
            // Both programs log their addresses before they listen.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Pebble { authority: authority(&api, pem), _processes: processes, _files: files }
}

fn authority(address: &str, pem: Pem) -> Authority {
    let directory = format!("https://{address}/dir");
    let email = "admin@example.com".into();
    Authority { directory, email, ca: Some(pem.chain), domains: Vec::new() }
}

fn job(authority: &Authority) -> Job {
    Job { authority: authority.clone(), wanted: Vec::new(), nodes: vec![(Ipv4Addr::LOCALHOST.into(), true)] }
}

#[cfg(feature = "system-tests")]
#[tokio::test]
async fn pebble_issues_and_renews_and_a_failed_name_waits() {
    let objects = Objects::default();
    let client = api_server(&objects);
    let (port, validations) = node(&objects).await;
    let pebble = pebble(port).await;
    let job = job(&pebble.authority);
    let directory = &pebble.authority.directory;
    let wanted = |namespace, host| Wanted::new(namespace, host, Default::default(), port);
    let good = wanted("a", "web.example.com");
    let bad = wanted("b", "elsewhere.example.com");

    let first = round::run(&client, &job, &[&good, &bad]).await.unwrap().outcomes;
    let issued = first[0].1.as_ref().unwrap();
    assert!(certificate::covers(Checked::new(issued).leaf.as_ref().unwrap(), "web.example.com"));
    let (start, end) = store::validity(issued).unwrap();
    assert!((store::renewal_time(issued, directory) - (start + (end - start) * 2 / 3)).abs() <= 1);
    assert_eq!(store::renewal_time(issued, "https://127.0.0.1/another"), 0);
    let (cause, until) = first[1].1.as_ref().unwrap_err();
    assert!(cause.contains("404") && cause.contains("elsewhere.example.com"), "{cause}");
    assert!(!objects.lock().contains_key(&bad.name));
    assert!(objects.lock()[CHALLENGES]["data"].as_object().is_none_or(|data| data.is_empty()));

    // A round keeps nothing in memory, so this is also what another server does.
    let is_account = |name: &String| name.starts_with("rudder-acme-account-");
    let accounts = || objects.lock().clone().into_iter().filter(|(name, _)| is_account(name)).collect::<Vec<_>>();
    let account = accounts();
    let second = round::run(&client, &job, &[&good, &bad]).await.unwrap().outcomes;
    assert_eq!(second.len(), 1);
    assert!(second[0].1.as_ref().unwrap().data.get("tls.key") != issued.data.get("tls.key"));
    assert_eq!((account.len(), &account), (1, &accounts()));
    assert_eq!(round::run(&client, &job, &[&bad]).await.unwrap().waiting[0].1, Some(*until));

    // The authority would reuse the authorization, but another namespace must pass a challenge of its own.
    let other = wanted("c", "web.example.com");
    let before = validations.load(Ordering::Relaxed);
    assert!(round::run(&client, &job, &[&other]).await.unwrap().outcomes[0].1.is_ok());
    assert!(validations.load(Ordering::Relaxed) > before);

    // Deleting the backoff ends the wait.
    objects.lock().remove(store::BACKOFF);
    assert_eq!(round::run(&client, &job, &[&bad]).await.unwrap().outcomes.len(), 1);
}

#[cfg(feature = "system-tests")]
#[tokio::test]
async fn an_interrupted_order_does_not_prove_the_name_for_another_namespace() {
    let objects = Objects::default();
    let client = api_server(&objects);
    let (port, validations) = node(&objects).await;
    let pebble = pebble(port).await;
    let job = job(&pebble.authority);
    let [owner, other] = ["a", "b"].map(|namespace| Wanted::new(namespace, "a.example.com", Default::default(), port));
    let transport = transport::Transport::new(&job.authority, Proxies::default()).unwrap();
    let registration = order::register(&client, &job.authority, &transport).await.unwrap();
    store::clear_challenges(&client).await.unwrap();
    let account = registration.account(&job.authority, &transport).await.unwrap();
    let mut interrupted = order::place(&account, &owner.host).await.unwrap();
    order::validate(&client, &mut interrupted, &owner, &job.addresses(&owner)).await.unwrap();

    let before = validations.load(Ordering::Relaxed);
    round::run(&client, &job, &[&other]).await.unwrap().outcomes.remove(0).1.unwrap();
    assert!(validations.load(Ordering::Relaxed) > before);
}

#[cfg(feature = "system-tests")]
#[tokio::test]
async fn the_issuer_orders_what_is_missing_or_old_and_deletes_only_what_is_unused_and_expired() {
    let objects = Objects::default();
    let (client, mut writes) = logging_api_server(&objects);
    let (port, _) = node(&objects).await;
    let pebble = pebble(port).await;
    let [missing, old, fresh, unused, expired] = ["missing", "old", "fresh", "unused", "expired"]
        .map(|name| Wanted::new("a", &format!("{name}.example.com"), Default::default(), port));
    // The days since the start of its validity, of 90.
    for (wanted, age) in [(&old, 61), (&fresh, 59), (&unused, 89), (&expired, 91)] {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_before = (SystemTime::now() - Duration::from_secs(age * 86_400)).into();
        params.not_after = params.not_before + Duration::from_secs(90 * 86_400);
        let pem = Pem { chain: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() };
        store::write_certificate(&client, wanted, &pebble.authority.directory, &pem).await.unwrap();
    }
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "conditions": [{"type": "Ready", "status": "True"}],
    });
    let metadata = json!({"labels": {crate::objects::NODE_LABEL: ""}, "annotations": {NODE_STATE: SERVING}});
    let mut plan = Plan::default();
    plan.acme.authority = Some(pebble.authority.clone());
    plan.acme.wanted = [missing.clone(), old.clone(), fresh].map(|it| (it.name.clone(), it)).into();

    let mut issuer = Issuer::new(&client);
    issuer.update(&plan, &[crate::plan::fixture::decode(&json!({"metadata": metadata, "status": status}))]);
    let reasons = |log: &[Value]| log.iter().filter_map(|it| it["object"].get("reason").cloned()).collect::<Vec<_>>();
    let log = writes.wait_for(|log| reasons(log).len() >= 2).await.unwrap().clone();
    assert_eq!(reasons(&log), ["CertificateIssued"; 2]);
    let host =
        |event: &Value| event["object"]["metadata"]["annotations"]["rudder.io/acme-host"].as_str().map(String::from);
    let mut changed: Vec<_> = log[4..].iter().filter_map(|it| Some((host(it)?, it["type"] == "DELETED"))).collect();
    changed.sort();
    assert_eq!(changed, [(expired.host, true), (missing.host, false), (old.host, false)]);
}

/// An authority that answers requests for the path with this status and a `Retry-After` of two hours.
async fn refusing(path: &'static str, status: u16) -> (Authority, Arc<AtomicUsize>) {
    let pem = certificate::self_signed("127.0.0.1").unwrap();
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let respond = move |request: Request<Incoming>| {
        counter.fetch_add(1, Ordering::Relaxed);
        let url = |path: &str| format!("https://{}/{path}", request.headers()["host"].to_str().unwrap());
        let response = Response::builder().header("replay-nonce", "n").header("location", url("account"));
        let (response, body) = if request.uri().path() == path {
            (response.status(status).header("retry-after", "7200"), json!({"detail": "too many"}))
        } else {
            let nonce = url("nonce");
            let account = url("account");
            let order = url("order");
            (response, json!({"status": "valid", "newNonce": nonce, "newAccount": account, "newOrder": order}))
        };
        response.body(body.to_string().into()).unwrap()
    };
    let port = serve(Some(&pem), respond).await;
    (authority(&format!("127.0.0.1:{port}"), pem), requests)
}

#[tokio::test]
async fn retry_after_holds_up_the_name_or_all_that_the_authority_refuses() {
    let [one, other] = ["a", "b"].map(|namespace| Wanted::new(namespace, "example.com", Default::default(), 1));
    for (path, status, concerns_all) in [("/order", 429, false), ("/order", 503, true), ("/account", 429, true)] {
        let client = api_server(&Objects::default());
        let (authority, requests) = refusing(path, status).await;
        let job = job(&authority);
        let start = now();
        let (cause, until) = round::run(&client, &job, &[&one]).await.unwrap().outcomes.remove(0).1.unwrap_err();
        assert!(cause.contains("too many") && (start..=now()).contains(&(until - 7200)), "{cause} {until}");
        let before = requests.load(Ordering::Relaxed);
        assert_eq!(round::run(&client, &job, &[&one]).await.unwrap().waiting[0].1, Some(until));
        assert_eq!(requests.load(Ordering::Relaxed), before);
        assert_eq!(round::run(&client, &job, &[&other]).await.unwrap().outcomes.is_empty(), concerns_all);
    }
}

#[tokio::test]
async fn an_untrusted_authority_or_unreadable_state_causes_no_request() {
    let objects = Objects::default();
    let (authority, requests) = refusing("/order", 429).await;
    let client = api_server(&objects);
    let wanted = Wanted::new("a", "example.com", Default::default(), 1);
    let untrusted = Authority { ca: Some(certificate::self_signed("127.0.0.1").unwrap().chain), ..authority.clone() };
    let (cause, _) = round::run(&client, &job(&untrusted), &[&wanted]).await.unwrap().outcomes.remove(0).1.unwrap_err();
    assert!(cause.contains("invalid peer certificate"), "{cause}");

    objects.lock().get_mut(store::BACKOFF).unwrap()["data"]["state"] = "{".into();
    assert!(matches!(round::run(&client, &job(&authority), &[&wanted]).await, Err(Failure::Unreadable { .. })));
    assert_eq!(requests.load(Ordering::Relaxed), 0);
    objects.lock().remove(store::BACKOFF);
    round::run(&client, &job(&authority), &[&wanted]).await.unwrap();
    assert!(requests.load(Ordering::Relaxed) > 0);
}

#[tokio::test]
async fn an_error_page_is_reported_by_its_status() {
    let pem = certificate::self_signed("127.0.0.1").unwrap();
    let port = serve(Some(&pem), |_| text(502, "<html>")).await;
    let job = job(&authority(&format!("127.0.0.1:{port}"), pem));
    let client = api_server(&Objects::default());
    let wanted = Wanted::new("a", "example.com", Default::default(), 1);
    let (cause, _) = round::run(&client, &job, &[&wanted]).await.unwrap().outcomes.remove(0).1.unwrap_err();
    assert!(cause.ends_with("/dir responds with 502 Bad Gateway"), "{cause}");
}

#[tokio::test]
async fn only_an_authority_that_is_not_on_loopback_is_reached_through_the_proxy() {
    let client = api_server(&Objects::default());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = seen.clone();
    let refuse = move |request: Request<Incoming>| {
        log.lock().push(format!(
            "{} {} {:?}",
            request.method(),
            request.uri(),
            request.headers()["proxy-authorization"]
        ));
        text(403, "")
    };
    let proxy = format!("http://a:b@127.0.0.1:{}", serve(None, refuse).await);
    let proxies = Proxies::from_variables(|name| (name == "HTTPS_PROXY").then(|| proxy.clone()));
    let (near, _) = refusing("/order", 429).await;
    let far = Authority { directory: "https://authority.invalid/dir".into(), ..near.clone() };
    for (authority, is_reached) in [(near, true), (far, false)] {
        let transport = transport::Transport::new(&authority, proxies.clone()).unwrap();
        assert_eq!(order::register(&client, &authority, &transport).await.is_ok(), is_reached);
    }
    assert_eq!(*seen.lock(), [r#"CONNECT authority.invalid:443 "Basic YTpi""#]);
}

#[tokio::test]
async fn a_lost_node_is_passed_over_but_not_one_with_a_wrong_answer() {
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let right = at(serve(None, |_| text(200, "t.k")).await);
    let wrong = at(serve(None, |_| text(200, "page")).await);
    // It is bound but does not listen, so it refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(at(0)).unwrap();
    let lost = socket.local_addr().unwrap();
    let check = async |nodes: &[_]| transport::await_answers(nodes, "example.com", "t.k", Duration::ZERO).await;
    check(&[right, lost]).await.unwrap();
    assert!(matches!(check(&[right, wrong]).await, Err(Failure::WrongAnswer(node)) if node == wrong));
    assert!(matches!(check(&[lost]).await, Err(Failure::NoAnswer)));
}
