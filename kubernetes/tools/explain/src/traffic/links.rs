//! The pod network between two nodes. The kubelet of one connects to a closed port of pods on the other.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{Client, Resource};
use api_types::core::{Node, Pod};
use futures::future::join_all;
use http::Method;

use super::probe::Answer;
use crate::{Finding, ObjectRef, reader::Reader, text};

/// The number of other nodes that each node tries, so that the connections do not grow with the square of the nodes.
const PEERS_MAX: usize = 16;
/// The kubelet itself waits for 4 s.
const TIMEOUT: Duration = Duration::from_secs(10);
pub const NEXT_STEP: &str = "Run `rudder doctor` on both nodes. If their network drops packets with pods' addresses, \
                             as most clouds do, start Rudder with --vxlan, and allow 8472/UDP between the nodes.";

/// By node, one or two pods that are known to answer.
pub type Targets = BTreeMap<String, Vec<Arc<Pod>>>;

/// Returns the answer that the node gets from each address, or why it has not tried.
pub async fn from_node(client: &Client, node: &str, addresses: Vec<String>) -> Result<Vec<Answer>, String> {
    let pairs: Vec<(&str, String)> = addresses.into_iter().map(|address| ("address", address)).collect();
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let path = format!("{}/proxy/reach?{query}", Resource::of::<Node>().path("", node));
    let bytes = match tokio::time::timeout(TIMEOUT, client.request_bytes(Method::GET, &path, None)).await {
        Ok(Ok(bytes)) => bytes,
        Ok(Err(error)) if error.code() == Some(403) => return Err("forbidden for this user".into()),
        Ok(Err(error)) if matches!(error.code(), Some(404 | 405)) => return Err("a kubelet does not offer it".into()),
        Ok(Err(error)) => return Err(error.to_string()),
        Err(_) => return Err(format!("a kubelet has not answered within {TIMEOUT:?}")),
    };
    let results: Vec<String> = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
    let answer = |result: String| match result.as_str() {
        "open" => Answer::Accepted,
        "refused" => Answer::Refused,
        _ => Answer::Lost(result),
    };
    Ok(results.into_iter().map(answer).collect())
}

/// Tries the targets from each source node, all at once. The chains start at the sources.
pub async fn findings(reader: &mut Reader<'_>, sources: &[String], targets: &Targets) -> Vec<Finding> {
    let mut attempts = Vec::new();
    for source in sources {
        let mut peers = peers(source, targets);
        if peers.len() > PEERS_MAX {
            reader.not_tried(format!("the pod network from each node to more than {PEERS_MAX} others"));
            peers.truncate(PEERS_MAX);
        }
        if !peers.is_empty() {
            attempts.push(try_peers(reader.client, source, peers.concat()));
        }
    }
    let mut findings = Vec::new();
    let mut tried = 0;
    for outcome in join_all(attempts).await {
        match outcome {
            Ok(finding) => {
                tried += 1;
                findings.extend(finding);
            }
            Err(why) => reader.not_tried(format!("the pod network between nodes ({why})")),
        }
    }
    if tried > 0 {
        reader.checked(format!("connections from {} to pods of other nodes", text::count(tried, "node")));
    }
    findings
}

/// The pods of the other nodes, beginning with those whose names follow the source's, so that each node is tried.
fn peers(source: &str, targets: &Targets) -> Vec<Vec<Arc<Pod>>> {
    let after = targets.iter().filter(|(node, _)| node.as_str() > source);
    let before = targets.iter().filter(|(node, _)| node.as_str() < source);
    after.chain(before).map(|(_, pods)| pods.clone()).collect()
}

async fn try_peers(client: &Client, source: &str, pods: Vec<Arc<Pod>>) -> Result<Option<Finding>, String> {
    let addresses: Vec<String> = pods.iter().map(|pod| pod.status.pod_ip.as_str().to_owned()).collect();
    let answers = from_node(client, source, addresses).await?;
    Ok(finding(source, &pods, &answers))
}

/// A link is down if none of the other node's pods answers.
fn finding(source: &str, pods: &[Arc<Pod>], answers: &[Answer]) -> Option<Finding> {
    let mut lost: BTreeMap<&str, String> = BTreeMap::new();
    let mut reached: Vec<&str> = Vec::new();
    for (pod, answer) in pods.iter().zip(answers) {
        let node = pod.spec.node_name.as_str();
        if let Answer::Lost(why) = answer {
            let this = ObjectRef::of(&**pod);
            let address = pod.status.pod_ip.as_str();
            lost.insert(node, format!("A connection to {this} at {address}: {why}"));
        } else {
            reached.push(node);
        }
    }
    lost.retain(|node, _| !reached.contains(node));
    let detail = lost.values().next()?.clone();
    let others = text::list(lost.keys());
    let cause = format!("The node {source} does not reach pods on {others}: the pod network between them is down.");
    Some(Finding::new("PodNetwork", cause, NEXT_STEP).with([detail]).at(ObjectRef::named::<Node>("", source)))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    fn pod_on(node: &str) -> Arc<Pod> {
        Arc::new(Pod::from_json(&json!({"spec": {"nodeName": node}})).unwrap())
    }

    #[test]
    fn each_node_begins_with_the_one_after_it() {
        let targets: Targets = ["a", "b", "c"].into_iter().map(|node| (node.to_owned(), vec![pod_on(node)])).collect();
        for (source, expected) in [("a", "bc"), ("b", "ca"), ("bb", "cab")] {
            let order: String = peers(source, &targets).iter().map(|pods| pods[0].spec.node_name.as_str()).collect();
            assert_eq!(order, expected);
        }
    }

    #[test]
    fn one_pod_that_answers_proves_the_link() {
        let pods = ["b", "b", "c"].map(pod_on);
        let lost = || Answer::Lost("no route".into());
        assert!(finding("a", &pods, &[lost(), Answer::Refused, Answer::Accepted]).is_none());
        let found = finding("a", &pods, &[Answer::Refused, lost(), lost()]).unwrap();
        assert!(found.cause.starts_with("The node a does not reach pods on c:"), "{}", found.cause);
    }
}
