//! A worker's credentials and the server that they are for: obtained with a token, then kept in the data directory.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Trust};
use api_types::{
    ApiObject as _,
    core::{self, NodeConditionType},
};
use cluster_config::{
    cluster_info,
    data_dir::{DataDir, removal::remove_if_empty},
    options::JoinOptions,
    ranges::Ranges,
};
use credentials::{certificates, kubeconfig};
use host::{files, name};
use schema::ObjectExt as _;
use terminal::progress::Step;
use time::OffsetDateTime;

use super::{
    claim::claim,
    discovery, retry,
    token::{Access, Token},
};
use crate::{node::Node, wireguard};

/// The kubelet's links to its current certificates.
const CLIENT_LINK: &str = "kubelet-client-current.pem";
const SERVER_LINK: &str = "kubelet-server-current.pem";

pub struct Membership {
    pub name: String,
    pub server: String,
    /// The cluster's certificate authority (PEM).
    pub authority: String,
    pub ranges: Ranges,
    /// The bootstrap token, if the node has yet to request its certificate.
    token: Option<String>,
    /// The uid of the Node that had the name when the token was checked.
    known_node: Option<String>,
}

/// The membership that an earlier `rudder join` has saved.
struct Saved {
    membership: Membership,
    /// The node's client certificate (PEM).
    certificate: String,
    is_expired: bool,
}

/// The place of the authority with this fingerprint among `authorities`.
fn position(fingerprint: &str, authorities: &str) -> Option<usize> {
    let known = certificates::pem_blocks(authorities);
    known.iter().position(|pem| certificates::pem_fingerprint(pem).is_ok_and(|found| found == fingerprint))
}

/// A chosen token also fits a cluster that was created again, and a boot must not end this node's pods for that.
fn check_stays(token: &Token, is_boot: bool, fingerprint: &str, authorities: &str) -> anyhow::Result<()> {
    ensure!(
        !is_boot || !matches!(token, Token::Chosen(_)) || position(fingerprint, authorities).is_some(),
        "this node's certificate has expired, and the cluster has another certificate authority than the one that it \
         has joined. To move it there, type `rudder join`, or run `rudder reset`"
    );
    Ok(())
}

/// Whether a token for the authority with this fingerprint is needed to get a certificate that the cluster accepts.
fn needs_token(fingerprint: &str, authorities: &str, certificate: &str) -> bool {
    let known = certificates::pem_blocks(authorities);
    match position(fingerprint, authorities) {
        None => true,
        // A rotation may have ended before this node renewed its certificate.
        Some(0) => known.len() > 1 && !certificates::is_signed_by(certificate, authorities),
        // The token of the first join, during a rotation.
        Some(_) => false,
    }
}

impl Membership {
    /// Combines the command line with the saved membership. This changes no file, so a mistake leaves a running
    /// worker alone.
    pub async fn plan(options: &JoinOptions, data_dir: &DataDir) -> anyhow::Result<Self> {
        let servers = discovery::server_urls(&options.server)?;
        let token = options.token.as_deref().filter(|token| !token.is_empty()).map(Token::for_worker).transpose()?;
        let given_name =
            options.cluster.node.node_name.as_deref().map(|name| name::node_name(Some(name))).transpose()?;
        let contacting = || Step::begin(&format!("Contacting {}", servers.join(", ")));
        let Some(Saved { membership, certificate, is_expired }) = saved(data_dir)? else {
            let token = token.context("--token is missing: `rudder token` on a server prints it")?;
            let name = name::node_name(given_name.as_deref())?;
            let _step = contacting();
            let enroll = || async { Self::enroll(token.verify_any(&servers).await?, name.clone(), true).await };
            return retry::until_answered(enroll).await;
        };
        if let Some(name) = given_name.filter(|name| *name != membership.name) {
            bail!("--node-name {name}: this machine has joined as {}; `rudder reset` takes it out", membership.name);
        }
        let fingerprint = certificates::pem_fingerprint(&membership.authority)?;
        let is_needed = |fingerprint: &str| is_expired || needs_token(fingerprint, &membership.authority, &certificate);
        let may_be_needed = |token: &Token| match token {
            Token::Printed { authority, .. } => is_needed(authority),
            // At a boot, it only replaces an expired certificate: see `check_stays`.
            Token::Chosen(_) => is_expired || !options.is_boot(),
        };
        if let Some(token) = token.filter(may_be_needed) {
            let _step = contacting();
            let enroll = || async {
                let access = token.verify_any(&servers).await?;
                let offered = certificates::pem_fingerprint(&access.authority)?;
                if !is_needed(&offered) {
                    return Ok(None);
                }
                check_stays(&token, options.is_boot(), &offered, &membership.authority)?;
                Self::enroll(access, membership.name.clone(), false).await.map(Some)
            };
            // A node with a valid certificate starts without a server.
            let enrolled = if is_expired { retry::until_answered(enroll).await } else { enroll().await };
            match enrolled.transpose() {
                None => {}
                // A token from before `rudder replace-authority` may still be in a unit or in the environment.
                Some(Err(error)) if !is_expired => tracing::warn!("--token is not used: {error:#}"),
                Some(enrolled) => return enrolled,
            }
        }
        ensure!(!is_expired, "this node's certificate has expired: join again with a new --token from `rudder token`");
        if servers.contains(&membership.server) {
            return Ok(membership);
        }
        let fingerprint = &fingerprint;
        let moved = retry::first_success(&servers, |server| async move {
            discovery::authority(server, fingerprint).await.map(|_| server.to_owned())
        });
        let server = moved.await.with_context(|| format!("this node stays with {}", membership.server))?;
        Ok(Self { server, ..membership })
    }

    async fn enroll(access: Access, name: String, is_new: bool) -> anyhow::Result<Self> {
        let Access { server, authority, credential } = access;
        let trust = Trust { authorities: Some(authority.clone().into()), ..Trust::default() };
        let client =
            Client::connect(&server, &trust, Some(api_client::Token::Fixed(credential.clone())))?.with_retries();
        let ranges = match cluster_info::read(&client).await {
            Err(error) if retry::is_unanswered(&error) => return Err(error),
            ranges => ranges.context("the cluster does not take the token: `rudder token` prints a new one")?,
        };
        if is_new {
            wireguard::check_can_join(&client).await?;
        }
        let known_node = match client.api::<core::Node>().get("", &name).await {
            Ok(node) if is_new && node.status.conditions.is_true(NodeConditionType::Ready) => bail!(
                "the cluster has a Ready node named {name}: give another --node-name. If this machine takes its \
                 place, repeat the command when that node is NotReady, about a minute after it has stopped"
            ),
            Ok(node) => {
                tracing::warn!(
                    "the cluster has a node named {name}, so an administrator must approve this machine's request: \
                     `kubectl get csr`, then `kubectl certificate approve NAME`"
                );
                Some(node.uid().to_owned())
            }
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        Ok(Self { name, server, authority, ranges, token: Some(credential), known_node })
    }

    /// Whether this replaces a membership under another authority.
    pub fn changes_authority(&self, data_dir: &DataDir) -> bool {
        self.token.is_some()
            && data_dir.is_worker()
            && read(&data_dir.authority()).is_ok_and(|old| old != self.authority)
    }

    /// Writes the files, and waits for the node's certificate if it needs one. An earlier membership stays intact until
    /// the new certificate is issued. The caller removes `join.conf`, which has the token.
    pub async fn establish(&self, data_dir: &DataDir, node: &Node) -> anyhow::Result<()> {
        let node_conf = data_dir.node_conf();
        if let Some(token) = &self.token {
            let _step = Step::begin("Requesting the node's certificate");
            let next = node_conf.with_extension("next");
            files::remove(&next)?;
            files::write(&data_dir.join_conf(), &kubeconfig::with_token(&self.server, &self.authority, token), 0o600)?;
            let kubeconfig = Some(next.clone());
            let bootstrap_kubeconfig = Some(data_dir.join_conf());
            let options = kubelet::Options { kubeconfig, bootstrap_kubeconfig, ..self.kubelet(data_dir, node) };
            let client = kubelet::connect(&options).await?;
            let claim_name = || claim(&client, &self.name, self.known_node.as_deref());
            if !data_dir.is_worker() && !retry::until_answered(claim_name).await? {
                // The certificate would let this machine act as the other one.
                let link = data_dir.pki().join(CLIENT_LINK);
                [link.canonicalize()?, link, next].iter().try_for_each(|file| files::remove(file))?;
                remove_if_empty(&data_dir.pki());
                bail!("another machine has just joined as {}: give another --node-name", self.name);
            }
            files::remove(&data_dir.pki().join(SERVER_LINK))?;
            files::write(&data_dir.authority(), &self.authority, 0o644)?;
            files::write(&data_dir.ranges(), &self.ranges.to_string(), 0o644)?;
            files::write(&node_conf, &read(&next)?, 0o600)?;
            files::remove(&next)?;
        }
        self.update_locations(data_dir)?;
        kubelet::convert_client_key(&self.kubelet(data_dir, node));
        Ok(())
    }

    /// Follows a new address of the server, and a move of the data directory: the kubelet writes absolute paths.
    fn update_locations(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        let links = [CLIENT_LINK, SERVER_LINK].map(|name| data_dir.pki().join(name));
        for link in &links {
            if let Some(target) = moved_target(link) {
                atomic_file::replace_link(link, &target).with_context(|| link.display().to_string())?;
            }
        }
        let saved = parse(&data_dir.node_conf())?;
        let mut config = saved.clone();
        if let Some(server) = config.pointer_mut("/clusters/0/cluster/server") {
            *server = self.server.as_str().into();
        }
        for field in ["/users/0/user/client-certificate", "/users/0/user/client-key"] {
            if let Some(path) = config.pointer_mut(field).filter(|_| saved.text(field).ends_with(CLIENT_LINK)) {
                *path = links[0].to_string_lossy().into();
            }
        }
        if config != saved {
            files::write(&data_dir.node_conf(), &config.to_string(), 0o600)?;
        }
        Ok(())
    }

    /// The node's kubelet settings with its credentials.
    pub fn kubelet(&self, data_dir: &DataDir, node: &Node) -> kubelet::Options {
        kubelet::Options {
            kubeconfig: Some(data_dir.node_conf()),
            cert_dir: data_dir.pki(),
            server_bootstrap: true,
            // A rotation changes the file while the node runs.
            client_ca: Some(read(&data_dir.authority()).unwrap_or_else(|_| self.authority.clone()).into()),
            ..node.kubelet.clone()
        }
    }
}

/// The file beside `link`, if the link still leads to the directory from which both were moved or copied.
fn moved_target(link: &Path) -> Option<PathBuf> {
    let target = fs::read_link(link).ok()?;
    let beside = link.with_file_name(target.file_name()?);
    (beside != target && beside != link && beside.exists()).then_some(beside)
}

fn saved(data_dir: &DataDir) -> anyhow::Result<Option<Saved>> {
    let link = data_dir.pki().join(CLIENT_LINK);
    let certificate = files::read_if_exists(&moved_target(&link).unwrap_or(link))?.unwrap_or_default();
    let user = certificates::subject(&certificate).map(|subject| subject.common_name);
    let Some(name) = user.as_deref().and_then(|user| user.strip_prefix("system:node:")) else { return Ok(None) };
    if !data_dir.node_conf().exists() {
        return Ok(None);
    }
    let membership = Membership {
        name: name.to_owned(),
        server: parse(&data_dir.node_conf())?.text("/clusters/0/cluster/server").to_owned(),
        authority: read(&data_dir.authority())?,
        ranges: read(&data_dir.ranges())?.parse().with_context(|| data_dir.ranges().display().to_string())?,
        token: None,
        known_node: None,
    };
    let is_expired = certificates::validity(&certificate).is_ok_and(|(_, until)| until < OffsetDateTime::now_utc());
    Ok(Some(Saved { membership, certificate, is_expired }))
}

fn read(path: &Path) -> anyhow::Result<String> {
    files::read_if_exists(path)?.with_context(|| format!("{} is missing", path.display()))
}

fn parse(path: &Path) -> anyhow::Result<serde_json::Value> {
    kubeconfig::parse(&read(path)?).with_context(|| format!("{} is not a kubeconfig", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use credentials::certificates::{Authority, Subject};

    #[test]
    fn a_chosen_token_moves_no_node_to_another_authority_at_a_boot() {
        let directory = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| Authority::open(directory.path(), name, name).unwrap());
        let token = Token::for_worker("c40e97d15b3a826f0d7c419be65f2a83719e04cd58b6a3f2e1907d4c6ab85f30").unwrap();
        let joins = |offered: &Authority, is_boot| {
            let fingerprint = certificates::pem_fingerprint(offered.certificate()).unwrap();
            check_stays(&token, is_boot, &fingerprint, own.certificate()).is_ok()
        };
        assert!(joins(&own, true) && joins(&other, false));
        assert!(!joins(&other, true));
    }

    #[test]
    fn during_a_rotation_only_a_node_that_was_left_behind_uses_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| Authority::open(directory.path(), name, name).unwrap());
        let needs = |token: &Authority, known: &str, signer: &Authority| {
            let identity = signer.issue(&Subject { user: "system:node:a", ..Subject::default() }).unwrap();
            let fingerprint = certificates::pem_fingerprint(token.certificate()).unwrap();
            needs_token(&fingerprint, known, str::from_utf8(&identity.certificates).unwrap())
        };
        let both = [new.certificate(), old.certificate()].concat();
        assert!(needs(&new, old.certificate(), &old) && needs(&new, &both, &old));
        assert!(!needs(&old, &both, &old) && !needs(&old, &both, &new) && !needs(&new, &both, &new));
        assert!(!needs(&old, old.certificate(), &new));
    }
}
