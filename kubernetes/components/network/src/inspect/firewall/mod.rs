//! Predicts whether the host's firewall drops a packet, by following the packet through the rules. None is sent.
//!
//! A rule may have a match that is not understood here, or that needs a field which the packet leaves open. Then both
//! outcomes are followed. A packet counts as dropped only if every path drops it, so a report is never a guess.

mod iptables;
mod nftables;

use std::{collections::BTreeSet, net::IpAddr, ops::Not};

pub use crate::firewall::Openings;
use crate::{
    Error,
    kernel::{CONNECTION_MARK, Family, exec, iptables::Iptables, ruleset},
};

/// nftables allows 16 nested jumps.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Input,
    Forward,
    Output,
}

/// A packet after destination NAT. A field that is `None` may have any value.
#[derive(Clone, Debug)]
pub struct Packet {
    pub hook: Hook,
    pub family: Family,
    pub source: Option<IpAddr>,
    pub destination: Option<IpAddr>,
    /// The interface on which it arrives.
    pub input: Option<String>,
    /// The interface on which it leaves.
    pub output: Option<String>,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    pub source_port: u16,
    pub port: u16,
    /// Whether it belongs to an established connection.
    pub is_reply: bool,
    /// Whether the service proxy has translated its destination and marked its connection.
    pub is_for_service: bool,
}

impl Packet {
    fn state(&self) -> &'static str {
        if self.is_reply { "established" } else { "new" }
    }

    fn connection_mark(&self) -> u64 {
        if self.is_for_service { CONNECTION_MARK.into() } else { 0 }
    }
}

/// The program with which a table's rules are changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manager {
    Ufw,
    Firewalld,
    /// With the name of the program, such as `iptables-legacy`.
    Iptables(&'static str),
    Nftables {
        family: &'static str,
        table: String,
    },
}

/// Where a packet is dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub manager: Manager,
    /// The base chain.
    pub chain: String,
    /// The rule that drops or rejects. Without one, it is the chain's policy.
    pub rule: Option<String>,
}

/// Whether a rule matches a packet. A conjunction is the minimum, and a disjunction the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    Maybe,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

impl From<Option<bool>> for Match {
    fn from(matches: Option<bool>) -> Self {
        matches.map_or(Self::Maybe, Self::from)
    }
}

impl Not for Match {
    type Output = Self;

    fn not(self) -> Self {
        match self {
            Self::No => Self::Yes,
            Self::Maybe => Self::Maybe,
            Self::Yes => Self::No,
        }
    }
}

enum Verdict {
    Accept,
    /// With a description of the rule.
    Drop(String),
    Return,
    Jump(String),
    Goto(String),
}

trait Table: Send + Sync {
    fn manager(&self) -> Manager;

    /// The base chains that see the packet, each with whether its policy drops.
    fn base_chains(&self, packet: &Packet) -> Vec<(String, bool)>;

    /// The chain's rules that have a verdict, in order.
    fn rules(&self, chain: &str, packet: &Packet) -> Vec<(Match, Verdict)>;
}

/// The ways in which a packet can leave a chain.
#[derive(Default)]
struct Exits {
    accepts: bool,
    returns: bool,
    dropped_by: Option<String>,
}

fn follow(table: &dyn Table, chain: &str, packet: &Packet, depth: usize) -> Exits {
    let mut exits = Exits { accepts: depth > DEPTH_MAX, ..Exits::default() };
    for (matches, verdict) in table.rules(chain, packet) {
        if matches == Match::No || exits.accepts {
            continue;
        }
        let is_jump = matches!(verdict, Verdict::Jump(_));
        let inner = match verdict {
            Verdict::Accept => Exits { accepts: true, ..Exits::default() },
            Verdict::Drop(rule) => Exits { dropped_by: Some(rule), ..Exits::default() },
            Verdict::Return => Exits { returns: true, ..Exits::default() },
            Verdict::Jump(target) | Verdict::Goto(target) => follow(table, &target, packet, depth + 1),
        };
        exits.accepts |= inner.accepts;
        exits.returns |= inner.returns && !is_jump;
        exits.dropped_by = inner.dropped_by.or(exits.dropped_by);
        if matches == Match::Yes && !(is_jump && inner.returns) {
            return exits;
        }
    }
    Exits { returns: true, ..exits }
}

/// The filter rules of other programs, in nftables and in both backends of iptables.
pub struct Firewall(Vec<Box<dyn Table>>);

impl Firewall {
    /// With `openings`, iptables' rules are taken as they are once Rudder has added its chains, whether it runs or not.
    pub async fn read(openings: Option<&Openings>) -> Result<Self, Error> {
        let chains = ruleset::base_chains().await?;
        let filters = chains.iter().filter(|chain| chain.filters && !chain.table.starts_with("rudder-"));
        let mut unread: BTreeSet<(&str, &str)> = filters.map(|chain| (chain.family, &*chain.table)).collect();
        let mut tables: Vec<Box<dyn Table>> = Vec::new();
        for backend in Iptables::all().filter(|backend| backend.has("filter", &chains)) {
            match backend.list("filter").await {
                Ok(listing) => tables.push(Box::new(iptables::Listing::new(backend, &listing, openings))),
                Err(error) if backend.legacy => return Err(error),
                // `nft` reads the table too. Rudder cannot open one that iptables fails on.
                Err(_) => continue,
            }
            if !backend.legacy {
                unread.remove(&(backend.family.name(), "filter"));
            }
        }
        for (family, name) in unread {
            let json = exec::run("nft", &["--json", "list", "table", family, name], "").await?;
            tables.push(Box::new(nftables::Listing::new(family, name, &json)?));
        }
        Ok(Self(tables))
    }

    pub fn managers(&self) -> impl Iterator<Item = Manager> {
        self.0.iter().map(|table| table.manager())
    }

    /// The base chains that are sure to drop the packet. An accept in one does not keep another from dropping.
    pub fn blocks(&self, packet: &Packet) -> Vec<Block> {
        let mut blocks = Vec::new();
        for table in &self.0 {
            for (chain, policy_drops) in table.base_chains(packet) {
                let exits = follow(&**table, &chain, packet, 0);
                if !exits.accepts && (!exits.returns || policy_drops) {
                    let rule = exits.dropped_by.filter(|_| !exits.returns);
                    blocks.push(Block { manager: table.manager(), chain, rule });
                }
            }
        }
        blocks
    }
}

/// Whether an interface has this name, which may end in the wildcard.
fn is_interface(name: &str, pattern: &str, wildcard: char) -> bool {
    pattern.strip_suffix(wildcard).map_or(name == pattern, |prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests;
