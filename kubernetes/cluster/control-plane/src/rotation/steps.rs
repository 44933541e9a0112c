//! The steps of a rotation. The command publishes each phase and waits for the acknowledgements. All progress is in the
//! store, so the command continues after an interruption, on any server.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Patch, Selection};
use api_types::{
    ApiObject as _,
    core::{Node, Secret},
};
use client::{Delete, Put};
use cluster_config::data_dir::DataDir;
use credentials::{
    encryption::{self, Configuration},
    key_files::{KeyFiles, Phase, State, TOKEN_KEY, Target},
    phases,
};
use node_agent::keys;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::records::{ENDING, Records};
use crate::membership;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a wait lasts before the command says whom it waits for.
const QUIET_TIME: Duration = Duration::from_secs(5);

const WHAT_REMAINS: &str = "Earlier versions of the Secrets stay as they were written, in plain text or under an \
                            earlier key:\nin the store's files until their space is reused, and in history and \
                            backups until those expire.\nChange the passwords and keys in Secrets that must not be \
                            found there.";

pub struct Rotation {
    data_dir: DataDir,
    store: client::Client,
    timeout: Duration,
    force: bool,
    /// Those that `--force` has left behind. Later steps do not wait for them again.
    skipped: BTreeSet<String>,
}

impl Rotation {
    pub fn open(path: &Path, timeout: Duration, force: bool) -> anyhow::Result<Self> {
        let data_dir = DataDir::at(path);
        Ok(Self { store: membership::connect(&data_dir)?, data_dir, timeout, force, skipped: BTreeSet::new() })
    }

    /// Starts or continues a rotation. `grace` passes between the renewal of credentials and the revocation.
    pub async fn run(&mut self, target: Target, keep_old: bool, grace: Duration) -> anyhow::Result<()> {
        let mut has_begun = false;
        loop {
            let (records, files) = self.current().await?;
            if target == Target::EncryptionKey {
                refuse_own_encryption(&records)?;
            }
            match files.state.rotation {
                Some((other, _)) if other != target => {
                    bail!("another rotation is in progress: `rudder rotate {other}` finishes it")
                }
                None if has_begun => return self.finish(target, &files.state).await,
                // A new rotation would revoke the credentials that were handed out after the last one.
                None if records.ending == Some(target) => {
                    println!("Finishing the last rotation. Run the command again to start a new one.");
                    return self.finish(target, &files.state).await;
                }
                None => {}
                Some((_, phase)) => {
                    has_begun = true;
                    self.wait_for_servers().await?;
                    println!("{}", describe(phase));
                    if phase == Phase::Reissue {
                        if !self.reissue(target, &files, keep_old, grace).await? {
                            return Ok(());
                        }
                        self.store.put(Put::new(ENDING, serde_json::to_vec(&target)?)).await.context(ENDING)?;
                    }
                }
            }
            // The servers are read again, since one may have joined meanwhile.
            let records = Records::read(&self.store).await?;
            if records.current.state == files.state {
                has_begun |= records.publish(&self.store, &phases::advance(&files, target)?).await?;
            }
        }
    }

    /// Like a rotation of the encryption key, but a key that already encrypts is kept.
    pub async fn encrypt_secrets(&mut self) -> anyhow::Result<()> {
        let (records, files) = self.current().await?;
        refuse_own_encryption(&records)?;
        let is_unfinished = files.state.rotation.is_some() || records.ending == Some(Target::EncryptionKey);
        if is_unfinished || !Configuration::of(&files)?.encrypts() {
            return self.run(Target::EncryptionKey, false, Duration::ZERO).await;
        }
        self.rewrite_secrets().await?;
        println!("Secrets are encrypted at rest.\n{WHAT_REMAINS}");
        Ok(())
    }

    pub async fn status(&self) -> anyhow::Result<()> {
        let records = self.records().await?;
        let state = records.current.state;
        match state.rotation {
            Some((target, phase)) => {
                let phase = format!("{phase:?}").to_lowercase();
                println!("Rotation:    {target}, in the phase \"{phase}\"; `rudder rotate {target}` continues it");
            }
            None => match records.ending {
                Some(target) => println!("Rotation:    {target}, at its end; `rudder rotate {target}` finishes it"),
                None => println!("Rotation:    none in progress"),
            },
        }
        let mut waiting = self.lagging_servers().await?;
        waiting.extend(self.lagging_nodes(state.node_generation).await?);
        println!("Waiting for: {}", if waiting.is_empty() { "nobody".into() } else { waiting.join(", ") });
        for (key, count) in encryption::count_by_key(&self.store).await? {
            println!("Secrets:     {count} {key}");
        }
        Ok(())
    }

    async fn records(&self) -> anyhow::Result<Records> {
        let records = Records::read(&self.store).await;
        records.context("the store does not answer: rudder must run on this machine, and on a majority of the servers")
    }

    /// Waits until this machine has installed the published keys.
    async fn current(&self) -> anyhow::Result<(Records, KeyFiles)> {
        let deadline = Instant::now() + self.timeout.max(Duration::from_secs(60));
        loop {
            // The state is read first and written last, so the files are at least as new as it is.
            let files = KeyFiles::read(&self.data_dir.pki())?;
            let records = self.records().await?;
            ensure!(
                records.servers.iter().any(|server| !server.public_key.is_empty()),
                "the running rudder is an earlier release, or is still starting: restart it, or try again"
            );
            if files.state == records.current.state {
                return Ok((records, files));
            }
            ensure!(Instant::now() < deadline, "this server does not install the cluster's keys: see its log");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces what the old key has made. Returns whether the old key may be revoked now.
    async fn reissue(
        &mut self,
        target: Target,
        files: &KeyFiles,
        keep_old: bool,
        grace: Duration,
    ) -> anyhow::Result<bool> {
        if target == Target::EncryptionKey {
            return self.rewrite_secrets().await.map(|()| true);
        }
        let generation = files.state.node_generation;
        let consequence = match target {
            Target::Authority => "they would be locked out until they join again",
            _ => "their pods' tokens would stop working until they renew them",
        };
        self.wait(consequence, async |this| this.lagging_nodes(generation).await).await?;
        println!("The nodes have renewed their credentials.");
        if keep_old {
            println!("The old key is still accepted. `rudder rotate {target}` revokes it.");
            return Ok(false);
        }
        if target == Target::Authority {
            // Tokens name the old authority, and would turn an old credential into a new certificate.
            for prefix in ["/registry/secrets/kube-system/bootstrap-token-", membership::token::PREFIX] {
                self.store.delete(Delete::prefix(prefix)).await.context(prefix)?;
            }
            return Ok(true);
        }
        if !grace.is_zero() {
            println!("Waiting {} s for the programs in pods to read their new tokens.", grace.as_secs());
            sleep(grace).await;
        }
        let key = keys::key_id(files.get(TOKEN_KEY)?)?;
        self.wait("their tokens would stop working", async |this| this.replace_legacy_tokens(&key).await).await?;
        Ok(true)
    }

    async fn finish(&mut self, target: Target, state: &State) -> anyhow::Result<()> {
        self.wait_for_servers().await?;
        if target == Target::Authority {
            let lagging = async |this: &Self| this.lagging_nodes(state.node_generation).await;
            self.wait("they still accept the old CA", lagging).await?;
        }
        self.store.delete(Delete::key(ENDING)).await.context(ENDING)?;
        match target {
            Target::Authority => println!(
                "The old CA and all join tokens are revoked. Replace your copies of {}.",
                self.data_dir.admin_conf().display()
            ),
            Target::ServiceAccountKey => println!("The old service account key is revoked."),
            Target::EncryptionKey => println!("Secrets are encrypted at rest with the new key.\n{WHAT_REMAINS}"),
        }
        Ok(())
    }

    async fn rewrite_secrets(&self) -> anyhow::Result<()> {
        println!("Rewrote {} Secrets.", encryption::rewrite(&self.store, &self.data_dir.pki()).await?);
        Ok(())
    }

    /// Empties the token Secrets of another key, which the token controller fills again. Returns the unfinished ones.
    async fn replace_legacy_tokens(&self, key: &str) -> anyhow::Result<Vec<String>> {
        let client = self.admin()?;
        let legacy = Selection::all().fields("type=kubernetes.io/service-account-token");
        let mut unfinished = Vec::new();
        for secret in client.api::<Secret>().list(&legacy).await?.iter().filter(|secret| !secret.is_deleted()) {
            let name = format!("Secret {}/{}", secret.namespace(), secret.name());
            match secret.data.get("token").and_then(|token| keys::token_key_id(token)) {
                Some(id) if id == key => continue,
                Some(_) => {
                    let metadata = json!({"resourceVersion": secret.resource_version()});
                    let patch = Patch::Merge(json!({"metadata": metadata, "data": {"token": null}}));
                    // An immutable Secret stays in the list.
                    if client.api::<Secret>().patch(secret.namespace(), secret.name(), &patch).await.is_ok() {
                        println!("{name} gets a new token: replace its copies.");
                    }
                }
                None => {}
            }
            unfinished.push(name);
        }
        Ok(unfinished)
    }

    /// `admin.conf` changes during a rotation, so each use reads it again.
    fn admin(&self) -> anyhow::Result<Client> {
        Ok(Client::from_kubeconfig(&self.data_dir.admin_conf())?)
    }

    async fn lagging_servers(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.records().await?.lagging().map(|server| format!("server {}", server.name)).collect())
    }

    async fn lagging_nodes(&self, generation: u64) -> anyhow::Result<Vec<String>> {
        let nodes = self.admin()?.api::<Node>().list(&Selection::all()).await?;
        Ok(nodes
            .iter()
            .filter(|node| !keys::has(node, generation))
            .map(|node| format!("node {}", node.name()))
            .collect())
    }

    async fn wait_for_servers(&mut self) -> anyhow::Result<()> {
        let consequence = "a server that misses a new CA needs a copy of another server's pki directory";
        self.wait(consequence, async |this| this.lagging_servers().await).await
    }

    /// Waits until `lagging` names nobody.
    async fn wait(
        &mut self,
        consequence: &str,
        lagging: impl AsyncFn(&Self) -> anyhow::Result<Vec<String>>,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut has_said = false;
        loop {
            let is_late = began.elapsed() >= self.timeout;
            match lagging(self).await {
                Ok(mut names) => {
                    names.retain(|name| !self.skipped.contains(name));
                    let list = names.join(", ");
                    if names.is_empty() {
                        return Ok(());
                    } else if is_late && self.force {
                        println!("Continuing without {list}.");
                        self.skipped.extend(names);
                        return Ok(());
                    } else if is_late {
                        bail!(
                            "still waiting for {list}. The same command continues from here. --force goes on \
                             without them, but {consequence}"
                        );
                    } else if !has_said && began.elapsed() >= QUIET_TIME {
                        println!("Waiting for {list}.");
                        has_said = true;
                    }
                }
                Err(error) if is_late => return Err(error),
                // A server may be restarting, or the store may be electing a leader.
                Err(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn describe(phase: Phase) -> &'static str {
    match phase {
        Phase::Trust => "The servers accept the new key.",
        Phase::Use => "The servers use the new key.",
        Phase::Reissue => "Replacing what the old key has made.",
    }
}

fn refuse_own_encryption(records: &Records) -> anyhow::Result<()> {
    match records.servers.iter().find(|server| server.has_own_encryption) {
        Some(server) => bail!("{} has an encryption configuration of your own: change the keys there", server.name),
        None => Ok(()),
    }
}
