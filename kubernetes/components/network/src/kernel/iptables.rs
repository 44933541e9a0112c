//! Reads and writes iptables tables in both backends. A machine can use both at once, and a packet must pass both.

use std::fs;

use super::{Family, exec, ruleset::BaseChain};
use crate::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Iptables {
    pub family: Family,
    pub legacy: bool,
}

impl Iptables {
    pub fn all() -> impl Iterator<Item = Self> {
        Family::ALL.into_iter().flat_map(|family| [false, true].map(|legacy| Self { family, legacy }))
    }

    /// The names of the programs that list and that restore tables.
    pub fn programs(self) -> (&'static str, &'static str) {
        match (self.family, self.legacy) {
            (Family::V4, false) => ("iptables-nft", "iptables-nft-restore"),
            (Family::V4, true) => ("iptables-legacy", "iptables-legacy-restore"),
            (Family::V6, false) => ("ip6tables-nft", "ip6tables-nft-restore"),
            (Family::V6, true) => ("ip6tables-legacy", "ip6tables-legacy-restore"),
        }
    }

    /// Whether the table is in use. Listing one that is not would load it.
    pub fn has(self, table: &str, chains: &[BaseChain]) -> bool {
        if self.legacy {
            let names = fs::read_to_string(format!("/proc/thread-self/net/{}_tables_names", self.family.name()));
            return names.is_ok_and(|names| names.lines().any(|name| name == table));
        }
        // A table of the same name that was written with `nft` has other chain names.
        let built_in = |name: &str| matches!(name, "PREROUTING" | "INPUT" | "FORWARD" | "OUTPUT" | "POSTROUTING");
        chains.iter().any(|chain| chain.family == self.family.name() && chain.table == table && built_in(&chain.name))
    }

    /// Lists the table as the commands that would create it.
    pub async fn list(self, table: &str) -> Result<String, Error> {
        exec::run(self.programs().0, &["-w", "5", "-t", table, "-S"], "").await
    }

    /// Applies the commands as one transaction, and leaves the rest of the table as it is.
    pub async fn apply(self, table: &str, commands: &str) -> Result<(), Error> {
        let input = format!("*{table}\n{commands}COMMIT\n");
        exec::run(self.programs().1, &["-w", "5", "--noflush"], &input).await.map(drop)
    }
}

/// The commands that delete the selected chains of a listing, and the jumps to them.
pub fn delete_chains(listing: &str, selected: impl Fn(&str) -> bool) -> String {
    let mut flush = String::new();
    let mut jumps = String::new();
    let mut delete = String::new();
    for line in listing.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["-N", chain] if selected(chain) => {
                flush += &format!(":{chain} - [0:0]\n");
                delete += &format!("-X {chain}\n");
            }
            ["-A", chain, .., "-j" | "-g", target] if !selected(chain) && selected(target) => {
                jumps += &format!("-D{}\n", &line[2..]);
            }
            _ => {}
        }
    }
    flush + &jumps + &delete
}

/// Deletes the selected chains from these tables, in each family and backend that has them.
pub async fn remove_chains(tables: &[&str], selected: impl Fn(&str) -> bool) -> Result<(), Error> {
    let chains = super::ruleset::base_chains().await?;
    for iptables in Iptables::all() {
        for table in tables.iter().filter(|table| iptables.has(table, &chains)) {
            let commands = match iptables.list(table).await {
                Ok(listing) => delete_chains(&listing, &selected),
                // iptables has made no chains if it is not installed, or in a table that only `nft` can read.
                // It reports the latter only on its standard error: the exit status is that of any failure.
                Err(Error::Program { .. }) => continue,
                Err(Error::Refused { message, .. }) if message.contains("incompatible") => continue,
                Err(error) => return Err(error),
            };
            if !commands.is_empty() {
                iptables.apply(table, &commands).await?;
            }
        }
    }
    Ok(())
}
