//! Changes of an nftables table's chains and sets.

use std::{collections::BTreeSet, sync::Arc};

use super::{Family, Field, Protocol, Rule};

/// A table's name stands for one table in each of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TableFamily {
    Ip(Family),
    /// It sees the frames of bridges' ports.
    Bridge,
}

impl TableFamily {
    pub const ALL: [Self; 3] = [Self::Ip(Family::V4), Self::Ip(Family::V6), Self::Bridge];

    /// The family's number in netfilter's netlink messages.
    pub fn number(self) -> u8 {
        match self {
            Self::Ip(family) => family.number(),
            Self::Bridge => libc::NFPROTO_BRIDGE as u8,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Ip(family) => family.name(),
            Self::Bridge => "bridge",
        }
    }
}

impl From<Family> for TableFamily {
    fn from(family: Family) -> Self {
        Self::Ip(family)
    }
}

/// The hooks, with netfilter's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

impl Hook {
    pub fn filter(self, priority: i32) -> Attachment {
        Attachment { kind: "filter", hook: self, priority }
    }

    pub fn nat(self, priority: i32) -> Attachment {
        Attachment { kind: "nat", hook: self, priority }
    }
}

/// Where a base chain gets its packets. Its policy is to accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub kind: &'static str,
    pub hook: Hook,
    pub priority: i32,
}

/// The type of a named set or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetType {
    pub key: &'static [Field],
    pub values: Values,
    /// The protocol of the ports, if the key has a number and no protocol. `nft` needs it to list the set.
    pub protocol: Option<Protocol>,
    /// The most elements of a set that packets fill. Its elements expire.
    pub capacity: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    None,
    Verdicts,
    /// An address and a port.
    Endpoints,
}

impl SetType {
    pub const fn new(key: &'static [Field], values: Values) -> Self {
        Self { key, values, protocol: None, capacity: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a set unless it exists with this type.
    AddSet(SetType),
    FlushSet,
    /// Creates a chain or replaces its rules.
    WriteChain(Option<Attachment>, Arc<[Rule]>),
    /// Deletes a chain, whether it exists or not.
    DeleteChain,
}

/// Commands in their order, each with its table's family and the name of its set or chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands(pub Vec<(TableFamily, Arc<str>, Command)>);

impl Commands {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn families(&self) -> BTreeSet<TableFamily> {
        self.0.iter().map(|(family, ..)| *family).collect()
    }

    /// The chains that are written or deleted.
    pub(crate) fn chains(&self) -> impl Iterator<Item = (TableFamily, &str)> {
        let of_chains = self.0.iter().filter(|(.., it)| matches!(it, Command::WriteChain(..) | Command::DeleteChain));
        of_chains.map(|(family, name, _)| (*family, &**name))
    }

    pub fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    pub(crate) fn add_set(&mut self, family: Family, name: &str, kind: SetType) {
        self.0.push((family.into(), name.into(), Command::AddSet(kind)));
    }

    pub(crate) fn flush_set(&mut self, family: Family, name: &str) {
        self.0.push((family.into(), name.into(), Command::FlushSet));
    }

    pub fn chain(&mut self, family: Family, name: &str, rules: impl Into<Arc<[Rule]>>) {
        self.0.push((family.into(), name.into(), Command::WriteChain(None, rules.into())));
    }

    pub(crate) fn base_chain(
        &mut self,
        family: impl Into<TableFamily>,
        name: &str,
        attachment: Attachment,
        rules: impl Into<Arc<[Rule]>>,
    ) {
        self.0.push((family.into(), name.into(), Command::WriteChain(Some(attachment), rules.into())));
    }

    pub(crate) fn delete_chain(&mut self, family: Family, name: &str) {
        self.0.push((family.into(), name.into(), Command::DeleteChain));
    }
}
