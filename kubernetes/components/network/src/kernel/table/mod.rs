//! An nftables table of ours that knows whether another program has changed it.

use std::{io::ErrorKind, sync::Arc};

use host::failures::Tracker;
use socket2::Socket;
use tracing::{debug, warn};

use super::{
    Commands, Family,
    batch::Batch,
    command::TableFamily,
    element::{Element, Transaction},
    generation::{self, Generation},
    netlink,
    ruleset::{Fingerprint, fingerprint},
};
use crate::Error;

pub struct Table {
    name: &'static str,
    families: Vec<TableFamily>,
    /// The name of a copy of the table that this process owns.
    owned_copy: Option<String>,
    /// It stays open, because it owns that copy, and because closing waits until the kernel has freed deleted elements.
    socket: Option<Arc<Socket>>,
    generation: Generation,
    /// `None` if the kernel's table may differ from what was written.
    written: Option<Written>,
    /// The argument of `ensure`, if that made the last write.
    definition: Option<Commands>,
    tracker: Tracker,
}

struct Written {
    /// The last generation of the ruleset in which the table had this fingerprint.
    generation: Option<u32>,
    fingerprint: Fingerprint,
}

/// Deletes a table in both IP families, whether it exists or not.
pub async fn delete_table(name: &'static str) -> Result<(), Error> {
    Table::new(name).ensure(&Commands::default()).await
}

impl Table {
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            families: Family::available().map(TableFamily::Ip).collect(),
            owned_copy: None,
            socket: None,
            generation: Generation::default(),
            written: None,
            definition: None,
            tracker: Tracker::for_network_readiness(),
        }
    }

    /// A table whose rules must hold at every moment, because they keep traffic out.
    ///
    /// A reload of the host's firewall flushes all tables but those that a running process owns, and an owned table
    /// ends with its process. So the rules are written twice: one table outlasts this process, the other a flush.
    pub fn protected(name: &'static str) -> Self {
        Self { owned_copy: Some(format!("{name}-owned")), ..Self::new(name) }
    }

    /// A table without which the node stays Ready. A failure to write it is one of this `part`.
    pub fn dispensable(name: &'static str, part: &'static str) -> Self {
        Self { tracker: Tracker::new(part), ..Self::new(name) }
    }

    /// Makes it a table of the bridge family instead.
    pub fn for_bridges(self) -> Self {
        Self { families: vec![TableFamily::Bridge], ..self }
    }

    /// Replaces the table by this definition, unless the kernel has it. An empty definition deletes the table.
    pub async fn ensure(&mut self, definition: &Commands) -> Result<(), Error> {
        if self.definition.as_ref() != Some(definition) || !self.is_intact().await {
            self.replace(definition, std::iter::empty).await?;
            self.definition = Some(definition.clone());
        }
        Ok(())
    }

    /// Replaces the whole table in one transaction.
    pub async fn replace<I>(&mut self, commands: &Commands, elements: impl Fn() -> I) -> Result<(), Error>
    where
        I: Iterator<Item = Element>,
    {
        self.create(true, commands, elements).await
    }

    /// Like [`Self::replace`], but the chains and sets that the commands do not write or flush stay as they are.
    pub async fn rewrite<I>(&mut self, commands: &Commands, elements: impl Fn() -> I) -> Result<(), Error>
    where
        I: Iterator<Item = Element>,
    {
        self.create(false, commands, elements).await
    }

    async fn create<I>(&mut self, deletes: bool, commands: &Commands, elements: impl Fn() -> I) -> Result<(), Error>
    where
        I: Iterator<Item = Element>,
    {
        self.written = None;
        self.definition = None;
        let created = async {
            let socket = self.socket().await?;
            let mut batch = Batch::new(self.name);
            let mut expected = Fingerprint::default();
            for (name, is_owned) in self.names() {
                batch.select(&name);
                self.families.iter().filter(|_| deletes).for_each(|family| batch.delete_table(*family, is_owned));
                commands.families().into_iter().for_each(|family| batch.add_table(family, is_owned));
                batch.run(commands);
                for element in elements() {
                    batch.add(&element);
                    if !is_owned {
                        expected.add(&element);
                    }
                    tokio::task::consume_budget().await;
                }
            }
            generation::commit(socket, batch).await?;
            self.read_back(!commands.is_empty(), expected).await
        };
        let result = created.await;
        // A table that could not be deleted keeps no traffic from flowing.
        let failure = result.as_ref().err().filter(|_| !commands.is_empty());
        self.tracker.set(Vec::from_iter(failure.map(ToString::to_string)));
        result
    }

    /// Applies a transaction that builds on earlier ones. Returns false if the table must be replaced instead.
    pub async fn update(&mut self, transaction: &Transaction) -> Result<bool, Error> {
        if transaction.is_empty() {
            return Ok(self.written.is_some());
        }
        // Commands succeed on a table that another program has damaged, and would leave it so until the next check.
        if !transaction.commands.is_empty() && !self.is_intact().await {
            return Ok(false);
        }
        let Some(mut written) = self.written.take() else { return Ok(false) };
        self.definition = None;
        let socket = self.socket().await?;
        let mut batch = Batch::new(self.name);
        for (name, _) in self.names() {
            batch.select(&name);
            batch.run(&transaction.commands);
            transaction.removed.iter().for_each(|element| batch.delete(element));
            transaction.added.iter().for_each(|element| batch.add(element));
        }
        // Adding a set that exists, or flushing an empty one, may be no transaction to the kernel.
        let has_elements = !transaction.removed.is_empty() || !transaction.added.is_empty();
        let committed = match has_elements || transaction.commands.chains().next().is_some() {
            true => generation::commit_counted(socket, batch).await,
            false => generation::commit(socket, batch).await,
        };
        if let Err(error) = committed {
            debug!(%error, "replacing the nftables table");
            return Ok(false);
        }
        written.fingerprint.follow(self.name, transaction).await?;
        // A flush may have come between the write and the read.
        self.written = written.fingerprint.has_rules().then_some(written);
        Ok(true)
    }

    /// The name of each copy of the table, and whether it is owned.
    fn names(&self) -> Vec<(String, bool)> {
        let copy = self.owned_copy.iter().map(|name| (name.clone(), true));
        copy.chain([(self.name.to_owned(), false)]).collect()
    }

    async fn socket(&mut self) -> Result<Arc<Socket>, Error> {
        if let Some(socket) = &self.socket {
            return Ok(socket.clone());
        }
        let socket = Arc::new(netlink::open(libc::NETLINK_NETFILTER).map_err(Error::Netlink)?);
        if let Some(name) = &self.owned_copy {
            let mut probe = Batch::new(name);
            probe.delete_table(Family::V4.into(), true);
            match generation::commit(socket.clone(), probe).await {
                Err(Error::Nftables { source, .. })
                    if matches!(source.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) =>
                {
                    warn!(table = self.name, "before Linux 5.13, a flush of the ruleset suspends these rules briefly");
                    self.owned_copy = None;
                }
                other => other?,
            }
        }
        Ok(self.socket.insert(socket).clone())
    }

    /// Records the table's state after a write. `expected` has the digests of the sets that are too large to read.
    async fn read_back(&mut self, has_rules: bool, expected: Fingerprint) -> Result<(), Error> {
        let generation = self.generation.read().await;
        let mut fingerprint = fingerprint(self.name, self.families.clone()).await?;
        fingerprint.take_large_sets(expected);
        // A flush may have come between the write and the read.
        self.written = (fingerprint.has_rules() == has_rules).then_some(Written { generation, fingerprint });
        Ok(())
    }

    /// Whether the table is as it was last written. Costs one netlink request while there are only our updates.
    pub async fn is_intact(&mut self) -> bool {
        let Some(written) = &mut self.written else { return false };
        let generation = self.generation.read().await;
        if generation.is_some() && generation == written.generation {
            return true;
        }
        match fingerprint(self.name, self.families.clone()).await {
            Ok(fingerprint) if fingerprint.matches(&written.fingerprint) => written.generation = generation,
            Ok(_) => {
                warn!(table = self.name, "another program changed the nftables table, restoring it");
                self.written = None;
            }
            Err(error) => debug!(table = self.name, %error, "cannot check the nftables table, trying again"),
        }
        self.written.is_some()
    }
}

#[cfg(all(test, feature = "system-tests"))]
mod tests;
