//! Requests and responses pass through the proxy, and through nginx with the settings of ingress-nginx. The backend and
//! the client must see the same, except where `traffic.txt` lists a difference.
//!
//! Some faults need a certain client or connection, so the [`Setup`] varies as well as the messages.
//! `RUDDER_TEST_NGINX_EXCHANGES` sets the number of random combinations.

mod backend;
mod client;
mod message;

use std::{collections::HashMap, env};

use self::backend::{Ending, MockBackend, Script};
use super::{against_nginx::Nginx, *};
use crate::{
    config::{BackendTls, Trust},
    plan::settings::Settings,
};

/// The sections of `traffic.txt` from this one on make the response.
const STATUS_LINE: usize = 3;
const RESPONSE_HEADERS: usize = 4;
const RESPONSE_BODY: usize = 5;

/// What the backend and the client have seen, or else `cut` or the status with which a message was refused.
type Observed = Result<Vec<String>, String>;

#[derive(Clone, Copy)]
struct Part<'a> {
    text: &'a str,
    for_nginx: &'a str,
    difference: &'a str,
}

impl<'a> Part<'a> {
    fn parse(line: &'a str) -> Self {
        let (texts, difference) = line.split_once(" => ").unwrap_or((line, ""));
        let (text, for_nginx) = texts.split_once(" == ").unwrap_or((texts, texts));
        Self { text, for_nginx, difference }
    }
}

fn sections() -> Vec<Vec<Part<'static>>> {
    let is_part = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let sections = include_str!("traffic.txt").split("\n[").skip(1);
    sections.map(|section| section.lines().skip(1).filter(is_part).map(Part::parse).collect()).collect()
}

fn expand(text: &str) -> Vec<u8> {
    if let Some((before, rest)) = text.split_once('{') {
        let (count, rest) = rest.split_once('*').unwrap();
        let (repeated, after) = rest.split_once('}').unwrap();
        return [expand(before), expand(repeated).repeat(count.parse().unwrap()), expand(after)].concat();
    }
    percent_encoding::percent_decode_str(&text.replace('%', "%25").replace('~', "%").replace('|', "\r\n")).collect()
}

/// Up to 200 header lines, with any text, spaces and line ends. They fit nginx's buffer.
fn random_headers(random: &mut Random) -> String {
    let count = 1 + random.below(200);
    let mut text = String::new();
    for _ in 0..count {
        text += random.word("Set-Cookie Link Vary X-A x-b X_C 0");
        text += random.word(": :~20 :~20~20 :~09");
        for _ in 0..random.below(1 + 400 / count) {
            let byte = 0x20 + random.below(0xE0);
            text += &format!("~{:02X}", if byte == 0x7F { 0x09 } else { byte });
        }
        text += random.word("| | | ~0A ~20| ~0D|");
    }
    text + "X-Last: 1"
}

/// How the messages travel.
#[derive(Clone, Copy, Debug)]
struct Setup {
    /// The client uses HTTP/2 if its request can be written in that.
    prefers_http2: bool,
    backend_has_tls: bool,
    ending: Ending,
}

const USUAL: Setup = Setup { prefers_http2: false, backend_has_tls: false, ending: Ending::Close };

impl Setup {
    /// Each way in which a backend can send a response with this body, which `is_whole` or cut.
    fn all_for(body: &Part<'_>, is_whole: bool) -> Vec<Self> {
        let framing = body.for_nginx.to_lowercase();
        let ends_itself = is_whole && (framing.contains("content-length") || framing.contains("chunked"));
        let mut endings = vec![Ending::Close, Ending::CloseAfterPieces, Ending::WithoutCloseNotify];
        endings.extend(ends_itself.then_some(Ending::KeepAlive));
        // A reset discards what the kernel has not sent yet.
        endings.extend((ends_itself && expand(body.text).len() < 1000).then_some(Ending::Reset));
        let with = |ending| [false, true].map(|backend_has_tls| Self { backend_has_tls, ending, ..USUAL });
        let is_possible = |setup: &Self| setup.backend_has_tls || setup.ending != Ending::WithoutCloseNotify;
        endings.into_iter().flat_map(with).filter(is_possible).collect()
    }
}

fn request(parts: &[&str]) -> Vec<u8> {
    expand(&[parts[0], "X-Request-ID: 1|Connection: close", parts[1], parts[2]].join("|"))
}

async fn observe(proxy: SocketAddr, backend: &MockBackend, parts: &[&str], setup: Setup) -> Observed {
    let own = if setup.ending == Ending::KeepAlive { "X-Backend: 1" } else { "X-Backend: 1|Connection: close" };
    let response = expand(&[parts[STATUS_LINE], own, parts[RESPONSE_HEADERS], parts[RESPONSE_BODY]].join("|"));
    backend.prepare(Script { response, ending: setup.ending });
    let request = request(parts);
    let response = match client::as_http2(&request).filter(|_| setup.prefers_http2) {
        Some(request) => client::send_http2(proxy, request).await,
        None => client::send_http1(proxy, &request).await,
    };
    let response = response.ok_or("cut")?;
    let request = response.header("x-backend").and(backend.received()).ok_or(response.status())?;
    let facts = [request.request_facts(), response.response_facts()].concat();
    // HTTP/2 has no capitals in the names of headers.
    let fold = |fact: String| match fact.split_once(": ") {
        Some((name, value)) if setup.prefers_http2 => format!("{}: {value}", name.to_lowercase()),
        _ => fact,
    };
    Ok(facts.into_iter().map(fold).collect())
}

fn difference(nginx: &Observed, own: &Observed) -> String {
    let only = |sign: char, these: &[String], others: &[String]| {
        Vec::from_iter(these.iter().filter(|it| !others.contains(it)).map(|it| format!("{sign}{:.60}", it.trim())))
    };
    let verdicts = [nginx, own].map(|seen| vec![seen.clone().err().unwrap_or_else(|| "passed".into())]);
    let (nginx, own) = nginx.as_ref().ok().zip(own.as_ref().ok()).unwrap_or((&verdicts[0], &verdicts[1]));
    [only('-', nginx, own), only('+', own, nginx)].concat().join(" ")
}

fn server(listen: &str, backend: &str) -> String {
    let headers = "Host $http_host, Upgrade $http_upgrade, Connection $connection_upgrade, Proxy '', \
        X-Real-IP $remote_addr, X-Forwarded-For $remote_addr, X-Original-Forwarded-For $http_x_forwarded_for, \
        X-Forwarded-Host $http_host, X-Original-Forwarded-Host $http_x_forwarded_host, X-Forwarded-Port 80, \
        X-Forwarded-Proto $scheme, X-Forwarded-Scheme $scheme, X-Scheme $scheme";
    let headers: String = headers.split(", ").flat_map(|header| ["proxy_set_header ", header, ";"]).collect();
    // Bodies stay in memory, since the worker's user may not be able to write a file.
    format!(
        "map $http_upgrade $connection_upgrade {{ default upgrade; '' ''; }}
        server {{ listen {listen}; client_body_buffer_size 1m; location / {{
            {headers} proxy_http_version 1.1; proxy_buffering off; proxy_buffer_size 4k; proxy_redirect off;
            proxy_pass {backend};
        }} }}"
    )
}

/// Returns the address of a proxy for `a.test`.
async fn start_proxy(backend: SocketAddr, has_tls: bool) -> SocketAddr {
    let mut plan = planned(&[chart(&["a.test / Prefix"], &[])], "");
    for name in plan.backends.keys() {
        let tls = has_tls.then(|| BackendTls { trust: Trust::Unverified, ..BackendTls::default() });
        plan.config.backends.insert(name.clone(), Backend { endpoints: vec![backend], tls, ..Backend::default() });
    }
    let proxy = Proxy::new("/nonexistent/access.log".into(), Workers::of_test()).unwrap();
    proxy.update(Update::complete(&plan.config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(proxy.accept(listener.into(), 80));
    address
}

struct Comparison {
    backend: MockBackend,
    /// By whether the client uses HTTP/2, and whether the backend has TLS.
    peers: HashMap<(bool, bool), (Nginx, SocketAddr)>,
    unlisted: Vec<String>,
}

impl Comparison {
    async fn start() -> Self {
        let backend = MockBackend::start().await;
        let mut peers = HashMap::new();
        for (has_tls, scheme) in [(false, "http"), (true, "https")] {
            let proxy = start_proxy(backend.address, has_tls).await;
            let url = format!("{scheme}://{}", backend.address);
            for (is_http2, protocol) in [(false, ""), (true, "http2")] {
                let nginx = Nginx::start(|address| server(&format!("{address} {protocol}"), &url));
                peers.insert((is_http2, has_tls), (nginx, proxy));
            }
        }
        Self { backend, peers, unlisted: Vec::new() }
    }

    /// Returns whether nginx has passed the messages on.
    async fn compare(&mut self, parts: &[Part<'_>], setup: Setup) -> bool {
        let texts = Vec::from_iter(parts.iter().map(|part| part.text));
        let for_nginx = Vec::from_iter(parts.iter().map(|part| part.for_nginx));
        let is_http2 = setup.prefers_http2 && client::as_http2(&request(&texts)).is_some();
        let (nginx, proxy) = &self.peers[&(is_http2, setup.backend_has_tls)];
        let expected = observe(nginx.address, &self.backend, &for_nginx, setup).await;
        let found = difference(&expected, &observe(*proxy, &self.backend, &texts, setup).await);
        if found != parts.iter().map(|part| part.difference).collect::<String>() {
            let texts = Vec::from_iter(texts.iter().map(|text| format!("{text:.80}")));
            self.unlisted.push(format!("{texts:?} with {setup:?} => {found}"));
        }
        expected.is_ok()
    }
}

#[tokio::test]
async fn backends_and_clients_see_what_they_see_with_nginx() {
    let sections = sections();
    for part in sections[STATUS_LINE..].iter().flatten() {
        assert!(!part.difference.starts_with("-passed"), "a backend that works with nginx fails: {}", part.text);
    }
    let mut comparison = Comparison::start().await;
    let mut passing = vec![Vec::new(); sections.len()];
    for (index, section) in sections.iter().enumerate() {
        for part in section {
            let mut parts = Vec::from_iter(sections.iter().map(|section| section[0]));
            parts[index] = *part;
            let has_passed = comparison.compare(&parts, USUAL).await;
            if !part.difference.is_empty() {
                continue;
            }
            passing[index].extend(has_passed.then_some(*part));
            if index >= STATUS_LINE {
                comparison.compare(&parts, Setup { prefers_http2: true, ..USUAL }).await;
            }
            if index == RESPONSE_BODY {
                for setup in Setup::all_for(part, has_passed) {
                    comparison.compare(&parts, setup).await;
                }
            }
        }
    }

    let count = env::var("RUDDER_TEST_NGINX_EXCHANGES").map_or(200, |count| count.parse().unwrap());
    let mut random = Random(70);
    for _ in 0..count {
        let headers = random_headers(&mut random);
        let mut parts = Vec::from_iter(passing.iter().map(|parts| parts[random.below(parts.len())]));
        if random.below(4) == 0 {
            parts[RESPONSE_HEADERS] = Part::parse(&headers);
        }
        let setups = Setup::all_for(&parts[RESPONSE_BODY], true);
        let setup = Setup { prefers_http2: random.below(2) == 0, ..setups[random.below(setups.len())] };
        // A request in HTTP/1.0 has no chunks.
        if !(parts[0].text.contains("HTTP/1.0") && parts[2].text.contains("Transfer-")) {
            comparison.compare(&parts, setup).await;
        }
    }
    let unlisted = comparison.unlisted;
    assert!(unlisted.is_empty(), "{} differ:\n{}", unlisted.len(), unlisted[..unlisted.len().min(40)].join("\n"));
}

#[tokio::test]
async fn responses_are_compressed_as_by_nginx() {
    let backend = MockBackend::start().await;
    let web = backend.address;
    let mut cluster = cluster(&[chart(&["a.test / Prefix"], &[])]);
    cluster.settings = Settings::parse(Some(&decode(&json!({"data": {"compression": "true"}}))), None);
    let proxy = Running::with(cluster.plan(), [("web".into(), web)].into()).await;
    let gzip = "gzip on; gzip_min_length 256; gzip_types application/json; gzip_proxied any; gzip_vary on;";
    let nginx = Nginx::start(|address| server(&address.to_string(), &format!("http://{web}")) + gzip);
    let mut random = Random(70);
    let noise = (0..200_000).fold("|".to_owned(), |text, _| text + &format!("~{:02X}", random.below(256)));
    let usual = [
        "GET / HTTP/1.1|Host: a.test",
        "Accept-Encoding: br, gzip",
        "|",
        "HTTP/1.1 200 OK|ETag: \"a\"|Accept-Ranges: bytes",
        "Content-Type: text/html; charset=utf-8",
        "Content-Length: 300||{300*a}",
    ];
    for (index, part, is_compressed) in [
        (1, "Accept-Encoding: GZIP;q=0.5", true),
        (1, "Accept-Encoding: gzip;q=0", false),
        (1, "Accept: */*", false),
        (3, "HTTP/1.1 206 Partial Content", false),
        (3, "HTTP/1.1 404 Not Found|ETag: W/\"a\"", true),
        (4, "Content-Type: application/json", true),
        (4, "Content-Type: text/event-stream", false),
        (4, "Content-Type: text/html|Content-Encoding: br", false),
        (5, "Content-Length: 1||a", false),
        (5, "Transfer-Encoding: chunked||0||", true),
        (5, "Transfer-Encoding: chunked||{50*5|hello|}0||", true),
        (5, &noise, true),
    ] {
        let mut parts = usual;
        parts[index] = part;
        let seen = observe(proxy.address, &backend, &parts, USUAL).await;
        assert_eq!(difference(&observe(nginx.address, &backend, &parts, USUAL).await, &seen), "", "{part:.60}");
        assert_eq!(seen.unwrap().contains(&"Content-Encoding: gzip".into()), is_compressed, "{part:.60}");
    }
}
