//! An nftables table of ours that knows whether another program has changed it.

use tracing::{debug, warn};

use super::{
    nft,
    ruleset::{Generation, fingerprint},
};
use crate::Error;

pub struct Table {
    name: &'static str,
    generation: Generation,
    /// `None` if the kernel's table may differ from what was written.
    written: Option<Written>,
    /// The argument of `ensure`, if that made the last write.
    definition: Option<String>,
}

struct Written {
    /// The last generation of the ruleset in which the table had this fingerprint.
    generation: Option<u32>,
    fingerprint: Option<u64>,
}

impl Table {
    pub fn new(name: &'static str) -> Self {
        Self { name, generation: Generation::default(), written: None, definition: None }
    }

    /// Applies commands that leave rules in the table. Check `is_intact` before commands that build on earlier ones.
    pub async fn apply(&mut self, commands: &str) -> Result<(), Error> {
        self.write(commands, true).await
    }

    /// Replaces the table by this definition, unless the kernel has it. An empty definition deletes the table.
    pub async fn ensure(&mut self, definition: &str) -> Result<(), Error> {
        if self.definition.as_deref() != Some(definition) || !self.is_intact().await {
            self.write(&(nft::delete_table(self.name) + definition), !definition.is_empty()).await?;
            self.definition = Some(definition.to_owned());
        }
        Ok(())
    }

    async fn write(&mut self, commands: &str, has_rules: bool) -> Result<(), Error> {
        (self.written, self.definition) = (None, None);
        nft::apply(commands).await?;
        let generation = self.generation.read();
        let fingerprint = fingerprint(self.name).await?;
        // A flush may have come between the write and the read.
        self.written = (fingerprint.is_some() == has_rules).then_some(Written { generation, fingerprint });
        Ok(())
    }

    /// Whether the table is as it was last written. Costs one netlink request while the ruleset does not change.
    pub async fn is_intact(&mut self) -> bool {
        let Some(written) = &mut self.written else { return false };
        let generation = self.generation.read();
        if generation.is_some() && generation == written.generation {
            return true;
        }
        match fingerprint(self.name).await {
            Ok(fingerprint) if fingerprint == written.fingerprint => written.generation = generation,
            Ok(_) => {
                warn!(table = self.name, "another program changed the nftables table, restoring it");
                self.written = None;
            }
            Err(error) => debug!(table = self.name, %error, "cannot check the nftables table, trying again"),
        }
        self.written.is_some()
    }
}
