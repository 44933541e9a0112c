//! A worker follows the cluster's keys: it takes over the announced authorities, and renews its certificates.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api_client::{Client, Informer, Selection};
use api_types::core::ConfigMap;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use cluster_config::{cluster_info, data_dir::DataDir};
use credentials::{
    certificates::{self, pem_blocks},
    kubeconfig,
};
use host::files;

use super::{ANNOUNCEMENT, Announcement};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub struct Worker {
    data_dir: DataDir,
    /// The generation for which the kubelet was restarted to renew the pods' tokens.
    tokens_renewed_for: u64,
}

impl Worker {
    pub fn new(data_dir: DataDir) -> Self {
        Self { data_dir, tokens_renewed_for: 0 }
    }

    /// Returns when the node's components have to restart, with a new client and with the authorities on disk.
    pub async fn changed(&mut self, client: &Client, kubelet: &kubelet::Options) {
        let selection = Selection::all().namespace(cluster_info::NAMESPACE);
        let info = Informer::<ConfigMap>::start(
            client.clone(),
            selection.fields(format!("metadata.name={}", cluster_info::NAME)),
        );
        let mut changes = info.subscribe();
        info.synced().await;
        let announced = || {
            let info = info.get(cluster_info::NAMESPACE, cluster_info::NAME)?;
            serde_json::from_str::<Announcement>(info.data.get_str(ANNOUNCEMENT)?).ok()
        };
        loop {
            let announcement = announced();
            let replaced = async {
                while announced() == announcement {
                    changes.recv().await;
                }
            };
            let followed = async {
                match &announcement {
                    Some(announcement) if self.follow(announcement, client, kubelet).await => {}
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                () = replaced => {}
                () = followed => return,
            }
        }
    }

    /// Tries until it succeeds. Returns whether a restart is needed.
    async fn follow(&mut self, announcement: &Announcement, client: &Client, kubelet: &kubelet::Options) -> bool {
        let mut last_logged = String::new();
        let tracker = host::failures::Tracker::new("keys of the node");
        loop {
            match self.try_follow(announcement, client, kubelet).await.map_err(|error| format!("{error:#}")) {
                Ok(needs_restart) => return needs_restart,
                Err(message) if message != last_logged => {
                    tracing::warn!("following the cluster's keys: {message}; trying again");
                    tracker.failed(&message);
                    last_logged = message;
                }
                Err(_) => {}
            }
            // Nothing announces that a server or the disk works again.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_follow(
        &mut self,
        announcement: &Announcement,
        client: &Client,
        kubelet: &kubelet::Options,
    ) -> anyhow::Result<bool> {
        let known = files::read_if_exists(&self.data_dir.authority())?.unwrap_or_default();
        let bundle = vouched_for(announcement, &known)?;
        // The bundle comes first: the server that answers after a crash may have only the new authority.
        self.save(&bundle)?;
        let is_current = || {
            ["client", "server"].into_iter().all(|purpose| {
                let file = files::read_if_exists(&kubelet.cert_dir.join(format!("kubelet-{purpose}-current.pem")));
                file.ok().flatten().is_some_and(|certificate| certificates::is_signed_by(&certificate, &bundle))
            })
        };
        if !is_current() {
            kubelet::renew_certificates(client, kubelet).await?;
            ensure!(is_current(), "the new certificates are from the old CA");
            return Ok(true);
        }
        if kubelet.client_ca.as_deref() != Some(bundle.as_bytes()) {
            return Ok(true);
        }
        if self.tokens_renewed_for != announcement.generation
            && announcement.pod_with_old_token(client, kubelet).await?.is_some()
        {
            self.tokens_renewed_for = announcement.generation;
            return Ok(true);
        }
        announcement.acknowledge(client, kubelet).await.map(|()| false)
    }

    fn save(&self, bundle: &str) -> anyhow::Result<()> {
        let path = self.data_dir.node_conf();
        let config = files::read_if_exists(&path)?.and_then(|text| kubeconfig::parse(&text));
        let mut config = config.with_context(|| format!("{} is not a kubeconfig", path.display()))?;
        if kubeconfig::authority(&config).as_deref() != Some(bundle) {
            let field = config.pointer_mut("/clusters/0/cluster/certificate-authority-data");
            *field.with_context(|| format!("{} has no CA", path.display()))? = BASE64_STANDARD.encode(bundle).into();
            files::write(&path, &config.to_string(), 0o600)?;
        }
        if files::read_if_exists(&self.data_dir.authority())?.as_deref() != Some(bundle) {
            files::write(&self.data_dir.authority(), bundle, 0o644)?;
        }
        Ok(())
    }
}

/// Returns the announced authorities that the `known` ones lead to. The permission to write a ConfigMap must not be
/// enough to become a client that kubelets trust.
fn vouched_for(announcement: &Announcement, known: &str) -> anyhow::Result<String> {
    let mut trusted = pem_blocks(known);
    for cross in pem_blocks(&announcement.cross).into_iter().rev() {
        let is_authority =
            certificates::der(&cross).is_ok_and(|der| certificates::parse(&der).is_ok_and(|c| c.is_ca()));
        if is_authority && trusted.iter().any(|issuer| certificates::is_signed_by(&cross, issuer)) {
            trusted.push(cross);
        }
    }
    // A self-signed certificate that a trusted key has signed is that key's own.
    let is_trusted = |root: &String| {
        certificates::is_signed_by(root, root) && trusted.iter().any(|key| certificates::is_signed_by(root, key))
            || trusted.contains(root)
    };
    let announced = pem_blocks(&announcement.authorities);
    ensure!(announced.first().is_some_and(is_trusted), "the announced CA is not a successor of this node's");
    Ok(announced.into_iter().filter(is_trusted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use credentials::{
        certificates::Keys,
        generation::KeyGeneration,
        key_files::{KeyFiles, Target},
        phases,
    };

    #[test]
    fn only_successors_of_the_known_authority_are_taken_over() {
        let directory = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let pki = directory.path();
        let [first, foreign] =
            [pki, other.path()].map(|pki| Keys::open(pki).unwrap().authority.certificate().to_owned());
        for _ in 0..8 {
            phases::advance(&KeyFiles::read(pki).unwrap(), Target::Authority).unwrap().install(pki).unwrap();
        }
        let announced = Announcement::of(&KeyGeneration::open(pki).unwrap()).unwrap().unwrap();
        let third = announced.authorities.clone();
        assert_eq!(vouched_for(&announced, &first).unwrap(), third);
        assert!(vouched_for(&announced, &foreign).is_err());
        let with = |authorities: String| Announcement { authorities, ..announced.clone() };
        assert_eq!(vouched_for(&with(third.clone() + &foreign), &first).unwrap(), third);
        assert!(vouched_for(&with(first), &third).is_err(), "a restored store announces the old authority");
    }
}
