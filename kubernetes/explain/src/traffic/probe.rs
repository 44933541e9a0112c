//! Real connections. The API server opens them, through the subresource `proxy`, so they need the caller's permission.

use std::{sync::Arc, time::Duration};

use api_client::{Client, Error, Resource};
use api_types::{
    ApiObject,
    core::{Node, Pod},
    networking::NetworkPolicy,
};
use futures::future::join_all;
use http::{Request, header};
use http_body_util::BodyExt as _;
use network::policies::Direction;
use serde_json::{Value, json};

use super::links::{self, Targets};
use crate::{Finding, ObjectRef, reader::Reader, text};

/// A refusal takes one round trip. A program that is silent for longer may wait for another protocol.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for TCP to repeat a lost SYN twice.
const PATH_TIMEOUT: Duration = Duration::from_secs(5);
/// Nothing listens here, so the pod's kernel answers, and no program is disturbed.
const CLOSED_PORT: i32 = 1;
/// One pod may have a firewall of its own.
const PODS_PER_NODE: usize = 2;
/// The API server's own errors are shorter, and a pod's answer may never end.
const ANSWER_BYTES_MAX: usize = 8192;
const PAGE_BYTES_MAX: usize = 65536;
const NODES_MAX: usize = 100;
const PROXY_ERROR: &str = "error trying to reach service";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Accepted,
    Refused,
    /// No packet came back.
    Lost(String),
    /// The API server did not try, for this reason.
    NotTried(String),
}

/// What a program makes of a request in plain HTTP.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// Any answer that does not blame the protocol or the program, such as 404.
    Served,
    WantsTls,
    Unclear,
}

/// The beginning of an answer. Its body is never shown, since it may hold anything.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub code: u16,
    pub location: String,
    pub body: String,
}

impl Page {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.code)
    }

    pub fn is_redirect(&self) -> bool {
        (300..400).contains(&self.code)
    }

    fn error(&self) -> Option<Error> {
        if self.is_success() {
            return None;
        }
        let status = serde_json::from_str::<Value>(&self.body).ok().filter(|answer| answer["kind"] == "Status");
        Some(Error::from_status(self.code, status.unwrap_or_else(|| json!({"message": self.body.trim()}))))
    }

    /// Fails if the answer is the API server's own.
    fn of_program(self) -> Result<Self, Answer> {
        let Some(error) = self.error() else { return Ok(self) };
        match classify(&error) {
            Answer::Accepted if !error.to_string().starts_with(PROXY_ERROR) => Ok(self),
            other => Err(other),
        }
    }
}

async fn ask(client: &Client, path: String, limit: Duration) -> Answer {
    match tokio::time::timeout(limit, get(client, &path)).await {
        Ok(Ok(())) => Answer::Accepted,
        Ok(Err(error)) => classify(&error),
        Err(_) => Answer::Lost(format!("no answer within {limit:?}")),
    }
}

/// Reads only as much of the answer as tells whose it is.
async fn get(client: &Client, path: &str) -> Result<(), Error> {
    fetch(client, path, 0).await?.error().map_or(Ok(()), Err)
}

/// Reads about `page_bytes` of a successful answer. No redirect is followed.
async fn fetch(client: &Client, path: &str, page_bytes: usize) -> Result<Page, Error> {
    let request = Request::get(path).header(header::ACCEPT, "text/html, */*").body(api_client::body(Vec::<u8>::new()));
    let request = request.map_err(|error| Error::Transport(error.into()))?;
    let response = client.send(request).await?;
    let code = response.status();
    let location = response.headers().get(header::LOCATION).and_then(|it| it.to_str().ok()).unwrap_or("").to_owned();
    let wanted = if code.is_success() { page_bytes } else { ANSWER_BYTES_MAX };
    let (mut body, mut bytes) = (response.into_body(), Vec::<u8>::new());
    while bytes.len() < wanted {
        let Some(frame) = body.frame().await else { break };
        if let Ok(data) = frame.map_err(Error::Transport)?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    Ok(Page { code: code.as_u16(), location, body: String::from_utf8_lossy(&bytes).into_owned() })
}

fn classify(error: &Error) -> Answer {
    let message = error.to_string();
    let lowercase = message.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| lowercase.contains(word));
    let is_dial = message.starts_with(PROXY_ERROR) && has(&["dial tcp"]);
    match error.code() {
        _ if is_dial && has(&["connection refused"]) => Answer::Refused,
        _ if is_dial && has(&["no route", "unreachable", "timeout", "timed out"]) => Answer::Lost(message),
        _ if is_dial && has(&["403 forbidden"]) => Answer::NotTried("the API server's proxy refuses them".into()),
        _ if is_dial => Answer::NotTried(message),
        Some(400) if has(&["`rudder dev` are simulated"]) => Answer::NotTried("the nodes are simulated".into()),
        // The program has accepted the connection, and does not speak HTTP.
        _ if message.starts_with(PROXY_ERROR) => Answer::Accepted,
        Some(403) if error.reason() == "Forbidden" => Answer::NotTried("forbidden for this user".into()),
        // The API server's own errors have a reason, except those of flow control. The text may be the program's.
        Some(429) => Answer::NotTried("too many requests".into()),
        Some(_) if error.reason().is_empty() => Answer::Accepted,
        _ => Answer::NotTried(message),
    }
}

fn pod_path(pod: &Pod, port: i32) -> String {
    page_path(pod, port, text::TRIAL_PATH)
}

fn page_path(pod: &Pod, port: i32, path: &str) -> String {
    format!("{}:{port}/proxy{path}", Resource::of::<Pod>().path(pod.namespace(), pod.name()))
}

/// Connects to the closed port. Silence is the network's fault only if the pod refuses its own node: it may listen
/// there after all, or have a firewall.
async fn knock(client: &Client, pod: &Pod) -> Answer {
    let answer = ask(client, pod_path(pod, CLOSED_PORT), PATH_TIMEOUT).await;
    if !matches!(answer, Answer::Lost(_)) {
        return answer;
    }
    let own = links::from_node(client, &pod.spec.node_name, vec![pod.status.pod_ip.as_str().to_owned()]).await;
    match own.as_deref() {
        Ok([Answer::Accepted | Answer::Lost(_)]) => {
            Answer::NotTried(format!("a pod does not refuse port {CLOSED_PORT} even to its own node"))
        }
        _ => answer,
    }
}

/// Whether a policy may drop the API server's packets to the pod, so that silence proves nothing.
async fn may_be_isolated(reader: &mut Reader<'_>, pod: &Pod) -> bool {
    let policies = reader.list::<NetworkPolicy>(pod.namespace()).await;
    policies.is_none_or(|policies| policies.iter().any(|policy| Direction::Ingress.isolates(policy, pod)))
}

/// Connects to a TCP port of a pod.
pub async fn port(reader: &mut Reader<'_>, pod: &Pod, port: i32) -> Answer {
    let path = pod_path(pod, port);
    if let Some(answer) = reader.cached(&path) {
        return answer;
    }
    let mut answer = match reader.is_late() {
        true => Answer::NotTried("the time for them is used up".into()),
        false => ask(reader.client, path.clone(), PORT_TIMEOUT).await,
    };
    if matches!(answer, Answer::Lost(_)) {
        answer = if may_be_isolated(reader, pod).await {
            Answer::NotTried("a NetworkPolicy may keep the API server out".into())
        } else if pod.spec.host_network {
            Answer::NotTried("a node's firewall may keep the API server out".into())
        } else {
            match knock(reader.client, pod).await {
                Answer::Refused => Answer::Accepted,
                other => other,
            }
        };
    }
    match &answer {
        Answer::NotTried(why) => reader.not_tried(format!("connections to pods ({why})")),
        _ => reader.checked("connections from the API server to pods' ports"),
    }
    reader.remember(path, answer.clone());
    answer
}

/// Sends a request to a port that has accepted a connection, and judges the answer.
pub async fn reply(reader: &mut Reader<'_>, pod: &Pod, port: i32) -> Reply {
    if reader.is_late() {
        return Reply::Unclear;
    }
    let path = pod_path(pod, port);
    match tokio::time::timeout(PORT_TIMEOUT, get(reader.client, &path)).await {
        Ok(Ok(())) => Reply::Served,
        Ok(Err(error)) => judge(&error),
        Err(_) => Reply::Unclear,
    }
}

/// Asks the program on a port for a page, and records the outcome. The path must be safe as part of an API path.
pub async fn page(reader: &mut Reader<'_>, pod: &Pod, port: i32, path: &str) -> Result<Page, Answer> {
    let whole = page_path(pod, port, path);
    let outcome = if reader.is_late() {
        Err(Answer::NotTried("the time for it is used up".into()))
    } else if pod.spec.host_network {
        Err(Answer::NotTried("any program of the node may have that port".into()))
    } else {
        match tokio::time::timeout(PATH_TIMEOUT, fetch(reader.client, &whole, PAGE_BYTES_MAX)).await {
            Ok(Ok(page)) => page.of_program(),
            Ok(Err(error)) => Err(Answer::NotTried(error.to_string())),
            Err(_) => Err(Answer::Lost(format!("no answer within {PATH_TIMEOUT:?}"))),
        }
    };
    let what = format!("the page {path} on port {port}");
    match &outcome {
        Ok(page) => reader.checked(format!("{what} (status {})", page.code)),
        Err(Answer::Accepted) => reader.not_tried(format!("{what} (no answer in plain HTTP)")),
        Err(Answer::Refused) => reader.not_tried(format!("{what} (connection refused)")),
        Err(Answer::Lost(why) | Answer::NotTried(why)) => reader.not_tried(format!("{what} ({why})")),
    }
    outcome
}

/// Whether the program redirects the path to itself even if it is told, as by the proxy, that the client uses HTTPS.
pub async fn redirects_forever(client: &Client, pod: &Pod, port: i32, path: &str, page: &Page) -> bool {
    if !page.is_redirect() || !is_same_page(&page.location, pod.status.pod_ip.as_str(), port, path) {
        return false;
    }
    let request = Request::get(page_path(pod, port, path))
        .header(header::ACCEPT, "text/html, */*")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-scheme", "https")
        .header("x-forwarded-port", "443");
    let Ok(request) = request.body(api_client::body(Vec::<u8>::new())) else { return false };
    let Ok(Ok(response)) = tokio::time::timeout(PATH_TIMEOUT, client.send(request)).await else { return false };
    let headers = response.headers();
    // With a new cookie, a browser's next request is a different one.
    response.status().is_redirection()
        && !headers.contains_key(header::SET_COOKIE)
        && headers.get(header::LOCATION).is_some_and(|it| it.as_bytes() == page.location.as_bytes())
}

/// The API server replaces the scheme and the pod's address with its own path, unless the port differs. A redirect to
/// a name does not count: the request had the pod's address as its host, and the program may only correct that.
fn is_same_page(location: &str, address: &str, port: i32, path: &str) -> bool {
    location.ends_with(&format!(":{port}/proxy{path}"))
        || location.replace(['[', ']'], "") == format!("https://{address}{path}")
}

/// nginx, Apache, Tomcat and Go's server answer plain HTTP on a TLS port with 400, and say why. Others just hang up.
fn judge(error: &Error) -> Reply {
    let message = error.to_string().to_lowercase();
    let phrases = ["to https port", "to an https server", "ssl-enabled server port", "requires tls"];
    match error.code() {
        Some(400) if phrases.iter().any(|phrase| message.contains(*phrase)) => Reply::WantsTls,
        Some(300..=399 | 401..=499) => Reply::Served,
        _ => Reply::Unclear,
    }
}

/// Finds whether packets get to a pod and back, without a connection to its program.
pub async fn path(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let Answer::Lost(why) = port(reader, pod, CLOSED_PORT).await else { return None };
    Some(unreachable(&pod.spec.node_name, pod, &why))
}

/// Finds whether a node reaches some of these pods. The chain of the finding is that node.
pub async fn from_node(reader: &mut Reader<'_>, node: &str, pods: &[Arc<Pod>]) -> Vec<Finding> {
    let (mut targets, mut tried) = (Targets::new(), 0);
    for pod in pods {
        let fits = pod.spec.node_name != node && pod.is_ready() && !pod.is_deleted() && !pod.spec.host_network;
        if !fits || tried == PODS_PER_NODE {
            continue;
        }
        if may_be_isolated(reader, pod).await {
            reader.not_tried("the pod network between nodes (a NetworkPolicy may keep nodes out)");
            continue;
        }
        tried += 1;
        if matches!(port(reader, pod, CLOSED_PORT).await, Answer::Accepted | Answer::Refused) {
            targets.entry(pod.spec.node_name.to_string()).or_default().push(pod.clone());
        }
    }
    links::findings(reader, &[node.to_owned()], &targets).await
}

/// The finding for a node whose pods do not answer. Its chain is the node.
pub fn unreachable(node: &str, pod: &Pod, why: &str) -> Finding {
    let cause = format!("Pods on the node {node} do not answer the API server: the pod network between them is down.");
    let detail = format!("A connection to {} at {}: {why}", ObjectRef::of(pod), pod.status.pod_ip.as_str());
    Finding::new("PodNetwork", cause, links::NEXT_STEP).with([detail]).at(ObjectRef::named::<Node>("", node))
}

/// Connects to the kubelet and to pods of each ready node, all at once, and then has the nodes connect to each other's
/// pods. The chains start at the nodes.
pub async fn nodes(reader: &mut Reader<'_>, nodes: &[Arc<Node>]) -> Vec<Finding> {
    let mut ready: Vec<&Node> = nodes.iter().map(|node| &**node).collect();
    ready.retain(|node| crate::node::not_ready(node).is_none());
    if ready.len() > NODES_MAX {
        reader.not_tried(format!("connections to {}", text::count(ready.len() - NODES_MAX, "more node")));
        ready.truncate(NODES_MAX);
    }
    let pods = reader.list::<Pod>("").await.unwrap_or_default();
    let mut attempts = Vec::new();
    for node in ready {
        let mut chosen = Vec::new();
        for pod in &pods {
            let fits = pod.spec.node_name == node.name() && pod.is_ready() && !pod.is_deleted();
            if fits && chosen.len() < PODS_PER_NODE && !pod.spec.host_network && !may_be_isolated(reader, pod).await {
                chosen.push(pod.clone());
            }
        }
        attempts.push(try_node(reader.client, node, chosen));
    }
    let (mut findings, mut without_pod) = (Vec::<Finding>::new(), Vec::new());
    let (mut sources, mut targets) = (Vec::<String>::new(), Targets::new());
    for (node, kubelet, answers) in join_all(attempts).await {
        match kubelet {
            Answer::NotTried(why) => reader.not_tried(format!("connections to kubelets ({why})")),
            Answer::Accepted => sources.push(node.name().to_owned()),
            Answer::Refused => findings.push(no_kubelet(node, "connection refused")),
            Answer::Lost(why) => findings.push(no_kubelet(node, &why)),
        }
        let (mut lost, mut untried) = (None, None);
        for (pod, answer) in answers {
            match answer {
                Answer::Accepted | Answer::Refused => targets.entry(node.name().to_owned()).or_default().push(pod),
                Answer::Lost(why) => lost = Some(unreachable(node.name(), &pod, &why)),
                Answer::NotTried(why) => untried = Some(why),
            }
        }
        match (lost, untried) {
            _ if targets.contains_key(node.name()) => {}
            (Some(finding), _) => findings.push(finding),
            (None, Some(why)) => reader.not_tried(format!("the pod network ({why})")),
            (None, None) => without_pod.push(node.name()),
        }
    }
    for (number, what) in [(sources.len(), "the kubelet"), (targets.len(), "pods")] {
        if number > 0 {
            reader.checked(format!("connections from the API server to {what} of {}", text::count(number, "node")));
        }
    }
    if !without_pod.is_empty() {
        reader.not_tried(format!("the pod network of {} (no ready pod that is open to it)", text::list(without_pod)));
    }
    // A node that is cut off altogether has its finding already.
    sources.retain(|source| findings.iter().all(|finding| finding.chain[0].name != *source));
    findings.extend(links::findings(reader, &sources, &targets).await);
    findings
}

/// Returns the answers of the kubelet and of the pods.
async fn try_node<'a>(
    client: &Client,
    node: &'a Node,
    pods: Vec<Arc<Pod>>,
) -> (&'a Node, Answer, Vec<(Arc<Pod>, Answer)>) {
    let health = format!("{}/proxy/healthz", Resource::of::<Node>().path("", node.name()));
    let mut asked = Vec::new();
    for pod in &pods {
        asked.push(knock(client, pod));
    }
    let (kubelet, answers) = futures::future::join(ask(client, health, PATH_TIMEOUT), join_all(asked)).await;
    (node, kubelet, pods.into_iter().zip(answers).collect())
}

fn no_kubelet(node: &Node, why: &str) -> Finding {
    let cause = format!("The API server does not reach the kubelet of {}, so logs and exec fail.", node.name());
    let next = "Run `rudder doctor` on that node. Its firewall must accept 10250/TCP from the servers.";
    Finding::new("KubeletUnreachable", cause, next).with([why]).at(ObjectRef::of(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_wants_tls_is_recognized() {
        let reply = |code: u16, message: &str| judge(&Error::from_status(code, json!({"message": message})));
        assert_eq!(reply(400, "<center>The plain HTTP request was sent to HTTPS port</center>"), Reply::WantsTls);
        assert_eq!(reply(400, "Client sent an HTTP request to an HTTPS server."), Reply::WantsTls);
        assert_eq!([reply(404, "no page"), reply(302, "")], [Reply::Served, Reply::Served]);
        assert_eq!([reply(400, "unknown host"), reply(503, PROXY_ERROR)], [Reply::Unclear, Reply::Unclear]);
    }

    #[test]
    fn the_answers_of_the_api_server_and_of_the_program_are_told_apart() {
        let answer = |code: u16, reason: &str, message: &str| {
            classify(&Error::from_status(code, json!({"reason": reason, "message": message})))
        };
        let proxy = |end: &str| answer(503, "ServiceUnavailable", &format!("{PROXY_ERROR}: {end}"));
        assert_eq!(proxy("dial tcp 10.0.0.1:80: Connection refused (os error 111)"), Answer::Refused);
        assert!(matches!(proxy("dial tcp 10.0.0.1:80: No route to host (os error 113)"), Answer::Lost(_)));
        assert_eq!(proxy("invalid HTTP version parsed"), Answer::Accepted);
        let refused = proxy("dial tcp 10.0.0.1:80: proxy error while dialing 10.0.0.1:80: 403 Forbidden");
        assert_eq!(refused, Answer::NotTried("the API server's proxy refuses them".into()));
        assert_eq!([answer(403, "", "no login"), answer(404, "", "no page")], [Answer::Accepted, Answer::Accepted]);
        for (code, reason) in [(403, "Forbidden"), (404, "NotFound"), (429, "")] {
            assert!(matches!(answer(code, reason, "no"), Answer::NotTried(_)), "{code}");
        }
    }

    #[test]
    fn an_error_of_the_api_server_is_no_page() {
        let code = |code: u16, body: String| Page { code, body, ..Page::default() }.of_program().map(|it| it.code);
        let status =
            |reason: &str, text: &str| json!({"kind": "Status", "reason": reason, "message": text}).to_string();
        assert_eq!(code(502, "<h1>Bad Gateway</h1>".into()), Ok(502));
        assert_eq!(code(403, String::new()), Ok(403));
        let (closed, refused) = (format!("{PROXY_ERROR}: EOF"), format!("{PROXY_ERROR}: dial tcp: Connection refused"));
        assert_eq!(code(503, status("ServiceUnavailable", &closed)), Err(Answer::Accepted));
        assert_eq!(code(503, status("ServiceUnavailable", &refused)), Err(Answer::Refused));
        assert!(matches!(code(500, status("InternalError", "no")), Err(Answer::NotTried(_))));
        assert_eq!(code(429, "private".into()), Err(Answer::NotTried("too many requests".into())));
    }

    #[test]
    fn only_a_redirect_to_the_same_host_and_path_can_be_a_loop() {
        let is_same = |location: &str| is_same_page(location, "10.0.0.5", 80, "/");
        let proxy = "/api/v1/namespaces/a/pods/b:80/proxy";
        assert!(is_same(&format!("{proxy}/")) && is_same("https://10.0.0.5/"));
        assert!(is_same_page("https://[fd00::5]/shop/", "fd00::5", 8080, "/shop/"));
        assert!(!is_same(&format!("{proxy}/login")) && !is_same(&format!("{proxy}/?lang=en")));
        assert!(!is_same("https://shop.test/") && !is_same(""));
    }
}
