//! Requests and responses pass through the proxy, and through nginx with the settings of ingress-nginx. The backend and
//! the client must see the same, except where `traffic.txt` lists a difference.

use std::io::Read as _;

use parking_lot::Mutex;

use super::{against_nginx::Nginx, *};
use crate::plan::settings::Settings;

/// They concern one connection, or say who has answered and when.
const UNCOMPARED: [&str; 6] = ["connection", "content-length", "transfer-encoding", "date", "server", "x-rudder-hops"];

struct Part {
    text: &'static str,
    difference: &'static str,
}

fn sections() -> Vec<Vec<Part>> {
    let part = |line: &'static str| {
        let (text, difference) = line.split_once(" => ").unwrap_or((line, ""));
        (!line.is_empty() && !line.starts_with('#')).then_some(Part { text, difference })
    };
    let sections = include_str!("traffic.txt").split("\n[").skip(1);
    sections.map(|section| section.lines().skip(1).filter_map(part).collect()).collect()
}

fn expand(text: &str) -> Vec<u8> {
    if let Some((before, rest)) = text.split_once('{') {
        let (count, rest) = rest.split_once('*').unwrap();
        let (repeated, after) = rest.split_once('}').unwrap();
        return [expand(before), expand(repeated).repeat(count.parse().unwrap()), expand(after)].concat();
    }
    percent_encoding::percent_decode_str(&text.replace('%', "%25").replace('~', "%").replace('|', "\r\n")).collect()
}

fn split<'a>(data: &'a [u8], separator: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = data.windows(separator.len()).position(|it| it == separator.as_bytes())?;
    Some((&data[..at], &data[at + separator.len()..]))
}

struct Message {
    first_line: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Message {
    fn parse(data: &[u8]) -> Option<Self> {
        let (head, body) = split(data, "\r\n\r\n")?;
        let head: String = head.iter().copied().map(char::from).collect();
        let header = |line: &str| line.split_once(':').map(|(name, value)| (name.into(), value.trim().into()));
        let headers = head.lines().skip(1).map(header).collect::<Option<_>>()?;
        Some(Self { first_line: head.lines().next()?.into(), headers, body: body.into() })
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.as_str())
    }

    fn content(&self) -> Vec<u8> {
        if self.header("transfer-encoding").is_none() {
            return self.body.clone();
        }
        let mut content = Vec::new();
        let mut rest = &self.body[..];
        while let Some((size, after)) = split(rest, "\r\n") {
            let size = usize::from_str_radix(str::from_utf8(size).unwrap(), 16).unwrap();
            content.extend(&after[..size]);
            rest = &after[size + 2..];
        }
        content
    }

    /// Only the order of headers with the same name has a meaning.
    fn facts(&self, first_line: &str) -> Vec<String> {
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.headers.iter().filter(|it| !UNCOMPARED.contains(&&*it.0.to_lowercase())) {
            // The two spell the names of their own headers differently.
            headers.entry(name.replace("-IP", "-Ip")).or_default().push(&**value);
        }
        let headers = headers.iter().map(|(name, values)| format!("{name}: {}", values.join("|")));
        let mut content = self.content();
        if self.header("content-encoding") == Some("gzip") {
            flate2::read::GzDecoder::new(&std::mem::take(&mut content)[..]).read_to_end(&mut content).unwrap();
        }
        headers.chain([first_line.into(), format!("body {}", String::from_utf8_lossy(&content))]).collect()
    }
}

#[derive(Default)]
struct Script {
    response: Vec<u8>,
    received: Option<Message>,
}

async fn start_backend() -> (SocketAddr, Arc<Mutex<Script>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let script = Arc::<Mutex<Script>>::default();
    let address = listener.local_addr().unwrap();
    tokio::spawn(backend(listener, script.clone()));
    (address, script)
}

/// Like a WSGI server, it reads only a body that has a length.
async fn backend(listener: TcpListener, script: Arc<Mutex<Script>>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let is_whole = |it: &Message| it.body.len() >= it.header("content-length").map_or(0, |it| it.parse().unwrap());
        let mut data = Vec::new();
        while stream.read_buf(&mut data).await.is_ok_and(|count| count > 0) {
            if let Some(request) = Message::parse(&data).filter(is_whole) {
                script.lock().received = Some(request);
                let response = script.lock().response.clone();
                let _ = stream.write_all(&response).await;
                break;
            }
        }
    }
}

/// Returns what the backend and the client have seen, or the status with which the proxy has refused a message.
async fn observe(proxy: SocketAddr, script: &Mutex<Script>, parts: &[&str]) -> Result<Vec<String>, String> {
    let message = |parts: &[&str], own| expand(&[parts[0], own, "Connection: close", parts[1], parts[2]].join("|"));
    *script.lock() = Script { response: message(&parts[3..], "X-Backend: 1"), received: None };
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    let mut data = Vec::new();
    // A refusal may end with a reset.
    let _ = stream.write_all(&message(parts, "X-Request-ID: 1")).await;
    let _ = stream.read_to_end(&mut data).await;
    let response = Message::parse(data.strip_prefix(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&data));
    let response = response.ok_or("closed")?;
    let status = response.first_line.split_whitespace().nth(1).unwrap();
    let request = response.header("x-backend").and(script.lock().received.take()).ok_or(status)?;
    Ok([request.facts(&request.first_line), response.facts(status)].concat())
}

fn difference(nginx: &Result<Vec<String>, String>, own: &Result<Vec<String>, String>) -> String {
    let only = |sign: char, these: &[String], others: &[String]| {
        Vec::from_iter(these.iter().filter(|it| !others.contains(it)).map(|it| format!("{sign}{:.60}", it.trim())))
    };
    let verdicts = [nginx, own].map(|seen| vec![seen.clone().err().unwrap_or_else(|| "passed".into())]);
    let (nginx, own) = nginx.as_ref().ok().zip(own.as_ref().ok()).unwrap_or((&verdicts[0], &verdicts[1]));
    [only('-', nginx, own), only('+', own, nginx)].concat().join(" ")
}

fn server(address: SocketAddr, backend: SocketAddr) -> String {
    let headers = "Host $http_host, Upgrade $http_upgrade, Connection $connection_upgrade, Proxy '', \
        X-Real-IP $remote_addr, X-Forwarded-For $remote_addr, X-Original-Forwarded-For $http_x_forwarded_for, \
        X-Forwarded-Host $http_host, X-Original-Forwarded-Host $http_x_forwarded_host, X-Forwarded-Port 80, \
        X-Forwarded-Proto $scheme, X-Forwarded-Scheme $scheme, X-Scheme $scheme";
    let headers: String = headers.split(", ").flat_map(|header| ["proxy_set_header ", header, ";"]).collect();
    // Bodies stay in memory, since the worker's user may not be able to write a file.
    format!(
        "map $http_upgrade $connection_upgrade {{ default upgrade; '' ''; }}
        server {{ listen {address}; client_body_buffer_size 1m; location / {{
            {headers} proxy_http_version 1.1; proxy_buffering off; proxy_buffer_size 4k; proxy_redirect off;
            proxy_pass http://{backend};
        }} }}"
    )
}

#[tokio::test]
async fn backends_and_clients_see_what_they_see_with_nginx() {
    let (web, script) = start_backend().await;
    let proxy = Running::with(planned(&[chart(&["a.test / Prefix"], &[])], ""), [("web".into(), web)].into()).await;
    let nginx = Nginx::start(|address| server(address, web));
    let mut unlisted = Vec::new();
    // Returns whether the messages have passed through both alike.
    let mut compare = async |parts: &[&str], listed: &str| {
        let expected = observe(nginx.address, &script, parts).await;
        let found = difference(&expected, &observe(proxy.address, &script, parts).await);
        if found != listed {
            unlisted.push(format!("{parts:?} => {found}"));
        }
        expected.is_ok() && found.is_empty()
    };

    let sections = sections();
    let mut passing = vec![Vec::new(); sections.len()];
    for (index, section) in sections.iter().enumerate() {
        for part in section {
            let mut parts = Vec::from_iter(sections.iter().map(|section| section[0].text));
            parts[index] = part.text;
            if compare(&parts, part.difference).await {
                passing[index].push(part.text);
            }
        }
    }
    let mut random = Random(70);
    for _ in 0..500 {
        let parts = Vec::from_iter(passing.iter().map(|texts| texts[random.below(texts.len())]));
        // HTTP/1.0 has no chunks.
        if !parts.chunks(3).any(|message| message[0].contains("HTTP/1.0") && message[2].contains("Transfer-")) {
            compare(&parts, "").await;
        }
    }
    assert!(unlisted.is_empty(), "{}", unlisted.join("\n"));

    // The releases of nginx disagree about a repeated length.
    let repeated =
        ["HEAD / HTTP/1.1|Host: a.test", "A: 1", "|", "HTTP/1.1 200", "Content-Length: 5", "Content-Length: 5||"];
    observe(proxy.address, &script, &repeated).await.unwrap();
}

#[tokio::test]
async fn responses_are_compressed_as_by_nginx() {
    let (web, script) = start_backend().await;
    let mut cluster = cluster(&[chart(&["a.test / Prefix"], &[])]);
    cluster.settings = Settings::parse(Some(&decode(&json!({"data": {"compression": "true"}}))), None);
    let proxy = Running::with(cluster.plan(), [("web".into(), web)].into()).await;
    let gzip = "gzip on; gzip_min_length 256; gzip_types application/json; gzip_proxied any; gzip_vary on;";
    let nginx = Nginx::start(|address| server(address, web) + gzip);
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
        let seen = observe(proxy.address, &script, &parts).await;
        assert_eq!(difference(&observe(nginx.address, &script, &parts).await, &seen), "", "{part:.60}");
        assert_eq!(seen.unwrap().contains(&"Content-Encoding: gzip".into()), is_compressed, "{part:.60}");
    }
}
