//! A node's part in rotations. The servers announce their keys in `cluster-info`; a node renews what depends on them,
//! and acknowledges with an annotation.

pub mod worker;

use std::{fs, path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::{Client, Patch, Selection};
use api_types::{
    ApiObject as _,
    core::{Node, Pod, PodPhase},
};
use credentials::{
    certificates::Subject,
    generation::{Credentials, KeyGeneration},
};
use host::supervisor::restarting;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio_util::sync::CancellationToken;

/// The key in `cluster-info`.
pub const ANNOUNCEMENT: &str = "rudder-keys";
const ANNOTATION: &str = "rudder.io/keys-generation";
/// The kubelet has no event for a renewed token.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Everything in it is public.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Announcement {
    pub generation: u64,
    /// The trusted authorities (PEM). The first one signs.
    pub authorities: String,
    /// The certificates (PEM) with which each authority has signed its successor, newest first.
    pub cross: String,
    /// The `kid` of service account tokens.
    pub token_key: String,
}

impl Announcement {
    /// Returns `None` while there is nothing for nodes to do, or while servers may still sign with different keys.
    pub fn of(current: &KeyGeneration) -> anyhow::Result<Option<Self>> {
        let KeyGeneration { keys, state, .. } = current;
        if state.node_generation == 0 || state.rotation.is_some() && state.node_generation != state.generation {
            return Ok(None);
        }
        Ok(Some(Self {
            generation: state.node_generation,
            authorities: keys.authority.certificate().to_owned(),
            cross: keys.authority.cross_certificates().to_owned(),
            token_key: key_id(&keys.service_accounts)?,
        }))
    }

    /// Waits until the tokens of the node's pods are signed with the announced key, then annotates the Node.
    pub async fn acknowledge(&self, client: &Client, kubelet: &kubelet::Options) -> anyhow::Result<()> {
        let node = loop {
            match client.api::<Node>().get("", &kubelet.node_name).await {
                // A new node has yet to register.
                Err(error) if error.is_not_found() => tokio::time::sleep(CHECK_INTERVAL).await,
                found => break found?,
            }
        };
        if has(&node, self.generation) {
            return Ok(());
        }
        let mut checks = 0;
        while let Some(pod) = self.pod_with_old_token(client, kubelet).await? {
            checks += 1;
            if checks == 30 {
                tracing::warn!(pod, "the pod still has a token of the old service account key");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: self.generation.to_string()}}}));
        client.api::<Node>().patch("", &kubelet.node_name, &patch).await?;
        Ok(())
    }

    pub(crate) async fn pod_with_old_token(
        &self,
        client: &Client,
        kubelet: &kubelet::Options,
    ) -> anyhow::Result<Option<String>> {
        let own = Selection::all().fields(format!("spec.nodeName={}", kubelet.node_name));
        let is_old = |token: String| token_key_id(token.as_bytes()).is_some_and(|id| id != self.token_key);
        let found = client.api::<Pod>().list(&own).await?.into_iter().find(|pod| {
            let has_ended = pod.is_deleted() || matches!(pod.status.phase, PodPhase::Succeeded | PodPhase::Failed);
            !has_ended && tokens(pod, &kubelet.root_dir).into_iter().any(is_old)
        });
        Ok(found.map(|pod| format!("{}/{}", pod.namespace(), pod.name())))
    }
}

/// Runs a kubelet. That of a server gets its certificates from the server's keys, and restarts to renew them and the
/// pods' tokens; containers keep running.
pub(crate) async fn run_kubelet<F: Future<Output = Result<(), kubelet::Error>>>(
    credentials: Option<Credentials>,
    options: kubelet::Options,
    stop: CancellationToken,
    run: impl Fn(kubelet::Options, CancellationToken) -> F,
) -> anyhow::Result<()> {
    let Some(credentials) = credentials else { return Ok(run(options, stop).await?) };
    let start = |current: Arc<KeyGeneration>, stop| {
        let running = with_certificates(&options, &current).map(|options| run(options, stop));
        async move { Ok(running?.await?) }
    };
    restarting(credentials, |current| current.state.node_generation, stop, start).await
}

fn with_certificates(options: &kubelet::Options, current: &KeyGeneration) -> anyhow::Result<kubelet::Options> {
    let authority = &current.keys.authority;
    let name = &options.node_name;
    let hosts: Vec<String> =
        [name.clone()].into_iter().chain(options.node_ips.iter().map(ToString::to_string)).collect();
    let identity =
        authority.issue(&Subject { user: &format!("system:node:{name}"), groups: &["system:nodes"], hosts: &hosts })?;
    Ok(kubelet::Options {
        server_identity: Some((identity.certificates, identity.key)),
        client_ca: Some(authority.certificate().into()),
        ..options.clone()
    })
}

/// Whether the node has acknowledged this generation.
pub fn has(node: &Node, generation: u64) -> bool {
    node.annotation(ANNOTATION).and_then(|text| text.parse().ok()).unwrap_or(0) >= generation
}

/// The service account tokens that the kubelet has written for a pod.
fn tokens(pod: &Pod, kubelet_root: &Path) -> Vec<String> {
    let volumes = kubelet_root.join("pods").join(pod.uid()).join("volumes/kubernetes.io~projected");
    let mut tokens = Vec::new();
    for volume in &pod.spec.volumes {
        let sources = volume.projected.iter().flat_map(|projected| &projected.sources);
        for token in sources.filter_map(|source| source.service_account_token.as_ref()) {
            tokens.extend(fs::read_to_string(volumes.join(volume.name.as_str()).join(token.path.as_str())));
        }
    }
    tokens
}

/// The `kid` of the tokens that a private key (PEM) signs.
pub fn key_id(key: &str) -> anyhow::Result<String> {
    Ok(jwt::Signer::from_pem(key.as_bytes()).context("the service account key")?.public.id)
}

pub fn token_key_id(token: &[u8]) -> Option<String> {
    let token = jwt::Token::parse(str::from_utf8(token).ok()?.trim_end())?;
    Some(token.key_id).filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests {
    use credentials::certificates::Keys;

    use super::*;

    #[test]
    fn a_token_has_the_id_of_its_key() {
        let pki = tempfile::tempdir().unwrap();
        let key = Keys::open(pki.path()).unwrap().service_accounts;
        let token = jwt::Signer::from_pem(key.as_bytes()).unwrap().sign(&json!({})).unwrap();
        for token in [format!("{token}\n"), token] {
            assert_eq!(token_key_id(token.as_bytes()), Some(key_id(&key).unwrap()));
        }
        // The header and the claims of this one are `{}`.
        assert_eq!(token_key_id(b"e30.e30."), None);
        assert_eq!(token_key_id(b""), None);
    }
}
