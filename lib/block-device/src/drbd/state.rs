//! The state of resources, from the output of `drbdsetup events2`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// What DRBD knows about one copy of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskState {
    /// It is not attached, or has failed.
    #[default]
    Diskless,
    /// A resync has begun to overwrite it, and has not finished.
    Inconsistent,
    /// It is whole, but its metadata says that the peer has newer data.
    Outdated,
    /// Nothing is known against it. Without a connection, the peer may have newer data all the same.
    UpToDate,
    /// The peer is out of reach.
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Link {
    /// It has no peer, or has given up connecting to it.
    #[default]
    StandAlone,
    Connecting,
    /// The copies are connected, and no resync or comparison is under way.
    Established,
    Syncing,
    Comparing,
}

impl Link {
    pub fn is_connected(self) -> bool {
        !matches!(self, Self::StandAlone | Self::Connecting)
    }
}

/// A resource with at most one device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub name: String,
    pub minor: Option<u32>,
    pub is_primary: bool,
    /// Whether its I/O waits because it has lost its peer.
    pub is_suspended: bool,
    pub disk: DiskState,
    pub link: Link,
    pub is_peer_primary: bool,
    pub peer_disk: DiskState,
    pub bytes: u64,
    /// The bytes in which the copies are known to differ.
    pub differing_bytes: u64,
}

impl State {
    pub fn device(&self) -> Option<PathBuf> {
        self.minor.map(|minor| format!("/dev/drbd{minor}").into())
    }
}

/// The name of the resource that a line of `drbdsetup events2` is about.
pub fn subject(line: &str) -> Option<&str> {
    field(line, "name")
}

/// Whether a line of `drbdsetup events2` says that a connection may have been lost.
pub fn is_about_link(line: &str) -> bool {
    field(line, "connection").is_some()
}

fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix(':'))
}

fn disk_state(word: &str) -> DiskState {
    match word {
        "Inconsistent" => DiskState::Inconsistent,
        "Outdated" => DiskState::Outdated,
        "UpToDate" => DiskState::UpToDate,
        "DUnknown" | "Consistent" => DiskState::Unknown,
        _ => DiskState::Diskless,
    }
}

pub(super) fn parse(text: &str) -> Vec<State> {
    let mut all: Vec<State> = Vec::new();
    for line in text.lines() {
        let Some(name) = subject(line) else { continue };
        let kind = line.split(' ').nth(1).unwrap_or_default();
        if kind == "resource" {
            all.push(State { name: name.to_owned(), peer_disk: DiskState::Unknown, ..State::default() });
        }
        let Some(state) = all.iter_mut().find(|state| state.name == name) else { continue };
        let text = |name| field(line, name).unwrap_or_default();
        let kibibytes = |name| text(name).parse::<u64>().unwrap_or(0) * 1024;
        match kind {
            "resource" => {
                state.is_primary = text("role") == "Primary";
                state.is_suspended = text("suspended") != "no";
            }
            "connection" => {
                state.is_peer_primary = text("role") == "Primary";
                state.link = if text("connection") == "StandAlone" { Link::StandAlone } else { Link::Connecting };
            }
            "device" => {
                state.minor = text("minor").parse().ok();
                state.disk = disk_state(text("disk"));
                state.bytes = kibibytes("size");
            }
            "peer-device" => {
                state.peer_disk = disk_state(text("peer-disk"));
                state.differing_bytes = kibibytes("out-of-sync");
                state.link = match text("replication") {
                    "Off" => state.link,
                    "Established" => Link::Established,
                    "VerifyS" | "VerifyT" => Link::Comparing,
                    _ => Link::Syncing,
                };
            }
            _ => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_several_resources_are_told_apart() {
        let text = "\
exists resource name:a role:Primary suspended:fencing write-ordering:flush
exists resource name:b role:Secondary suspended:no write-ordering:flush
exists resource name:c role:Secondary suspended:no write-ordering:flush
exists connection name:a peer-node-id:0 conn-name:peer connection:Connecting role:Unknown congested:no
exists connection name:b peer-node-id:0 conn-name:peer connection:Connected role:Primary congested:no
exists connection name:c peer-node-id:0 connection:StandAlone role:Unknown congested:no
exists device name:a volume:0 minor:7 disk:UpToDate size:2048 read:0 al-suspended:no blocked:no
exists device name:b volume:0 minor:8 disk:Inconsistent size:4096 read:0 al-suspended:no blocked:no
exists peer-device name:a conn-name:peer volume:0 replication:Off peer-disk:DUnknown resync-suspended:no out-of-sync:0
exists peer-device name:b conn-name:peer volume:0 replication:SyncTarget peer-disk:UpToDate out-of-sync:1024
exists -";
        let named = |name: &str| State { name: name.into(), peer_disk: DiskState::Unknown, ..State::default() };
        let suspended = State {
            minor: Some(7),
            is_primary: true,
            is_suspended: true,
            disk: DiskState::UpToDate,
            link: Link::Connecting,
            bytes: 2 << 20,
            ..named("a")
        };
        let syncing = State {
            minor: Some(8),
            disk: DiskState::Inconsistent,
            link: Link::Syncing,
            is_peer_primary: true,
            peer_disk: DiskState::UpToDate,
            bytes: 4 << 20,
            differing_bytes: 1 << 20,
            ..named("b")
        };
        assert_eq!(parse(text), [suspended, syncing, named("c")]);
    }
}
