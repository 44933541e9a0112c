//! Real connections. The API server opens them, through the subresource `proxy`, so they need the caller's permission.

use std::{sync::Arc, time::Duration};

use api_client::{Client, Error, Resource};
use api_types::{
    ApiObject,
    core::{Node, Pod},
    networking::NetworkPolicy,
};
use futures::future::join_all;
use http::Request;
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

async fn ask(client: &Client, path: String, limit: Duration) -> Answer {
    match tokio::time::timeout(limit, get(client, &path)).await {
        Ok(Ok(())) => Answer::Accepted,
        Ok(Err(error)) => classify(&error),
        Err(_) => Answer::Lost(format!("no answer within {limit:?}")),
    }
}

/// Reads only as much of the answer as tells whose it is.
async fn get(client: &Client, path: &str) -> Result<(), Error> {
    let request = Request::get(path).body(api_client::body(Vec::<u8>::new()));
    let response = client.send(request.map_err(|error| Error::Transport(error.into()))?).await?;
    let code = response.status();
    if code.is_success() {
        return Ok(());
    }
    let mut body = response.into_body();
    let mut bytes = Vec::<u8>::new();
    while bytes.len() < ANSWER_BYTES_MAX {
        let Some(frame) = body.frame().await else { break };
        if let Ok(data) = frame.map_err(Error::Transport)?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    let status = serde_json::from_slice::<Value>(&bytes).ok().filter(|answer| answer["kind"] == "Status");
    let status = status.unwrap_or_else(|| json!({"message": String::from_utf8_lossy(&bytes).trim()}));
    Err(Error::from_status(code.as_u16(), status))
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
    format!("{}:{port}/proxy{}", Resource::of::<Pod>().path(pod.namespace(), pod.name()), text::TRIAL_PATH)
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

/// Finds whether packets get to a pod and back, without a connection to its program.
pub async fn path(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let Answer::Lost(why) = port(reader, pod, CLOSED_PORT).await else { return None };
    Some(unreachable(&pod.spec.node_name, pod, &why))
}

/// Finds whether a node reaches some of these pods. The chain of the finding is that node.
pub async fn from_node(reader: &mut Reader<'_>, node: &str, pods: &[Arc<Pod>]) -> Vec<Finding> {
    let mut targets = Targets::new();
    let mut tried = 0;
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
    ready.retain(|node| crate::overview::is_ready(node));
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
    let mut findings = Vec::<Finding>::new();
    let mut without_pod = Vec::new();
    let mut sources = Vec::<String>::new();
    let mut targets = Targets::new();
    for (node, kubelet, answers) in join_all(attempts).await {
        match kubelet {
            Answer::NotTried(why) => reader.not_tried(format!("connections to kubelets ({why})")),
            Answer::Accepted => sources.push(node.name().to_owned()),
            Answer::Refused => findings.push(no_kubelet(node, "connection refused")),
            Answer::Lost(why) => findings.push(no_kubelet(node, &why)),
        }
        let mut lost = None;
        let mut untried = None;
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
}
