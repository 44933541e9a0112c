//! Resources of DRBD 8.4, each with one device, synchronous writes, and the fencing policy `resource-and-stonith`.
//!
//! A primary that loses its peer suspends its I/O, and a secondary without its peer cannot be promoted. Only
//! [`State::go_alone`] overrides that, so its caller decides which copy may go on.
//!
//! | file | job |
//! |---|---|
//! | `module` | loads the kernel module |
//! | [`metadata`] | creates and reads the metadata |
//! | `state` | parses the state of resources |

pub mod metadata;
mod module;
mod state;

use std::{
    io,
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

pub use self::{
    module::{check, is_loaded},
    state::{DiskState, Link, State, is_about_link, subject},
};
use crate::{
    loop_device,
    program::{run, system_command},
};

/// The lowest device number that is given. Resources that people configure have lower ones.
const FIRST_MINOR: u32 = 21000;
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);
const DISK_OPTIONS: [&str; 5] = [
    "--on-io-error=detach",
    // A write outside the activity log costs a write of the metadata. This log covers 24 GiB.
    "--al-extents=6007",
    "--c-max-rate=1G",
    "--c-min-rate=20M",
    "--c-fill-target=4M",
];
const NETWORK_OPTIONS: [&str; 10] = [
    "--protocol=C",
    // A silent peer is given up after 3 s, and one whose disk hangs after 8 s.
    "--ping-int=1",
    "--ping-timeout=20",
    "--timeout=40",
    "--ko-count=2",
    "--connect-int=3",
    "--cram-hmac-alg=sha256",
    "--verify-alg=crc32c",
    "--max-buffers=8000",
    "--max-epoch-size=8000",
];

/// How a resource reaches its peer. It is not `Debug`, because of the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Connection {
    pub own: SocketAddr,
    pub peer: SocketAddr,
    /// At most 63 letters and digits.
    pub secret: String,
}

impl Connection {
    fn addresses(&self) -> [String; 2] {
        [self.own, self.peer].map(|address| format!("{}:{address}", if address.is_ipv4() { "ipv4" } else { "ipv6" }))
    }

    /// Takes the output of `drbdsetup show`.
    fn parse(shown: &str) -> Option<Self> {
        let last_word = |section: &str, key: &str| {
            let line = shown.split_once(section)?.1.lines().find(|line| line.trim_start().starts_with(key))?;
            Some(line.split_whitespace().next_back()?.trim_matches([';', '"']))
        };
        Some(Self {
            own: last_word("_this_host", "address")?.parse().ok()?,
            peer: last_word("_remote_host", "address")?.parse().ok()?,
            secret: last_word("net {", "shared-secret")?.to_owned(),
        })
    }
}

fn drbdsetup(arguments: &[&str]) -> io::Result<String> {
    let failed = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", arguments[0]));
    run(system_command("drbdsetup").args(arguments)).map_err(failed)
}

/// All resources of the machine.
pub fn list() -> io::Result<Vec<State>> {
    if !is_loaded() {
        return Ok(Vec::new());
    }
    Ok(state::parse(&drbdsetup(&["events2", "--now", "--statistics", "all"])?))
}

/// A program that prints a line whenever a resource changes: see [`subject`]. The module must be loaded.
pub fn events() -> Command {
    let mut command = system_command("drbdsetup");
    command.args(["events2", "all"]);
    command
}

/// Creates a resource with a device, but without a disk or a peer. It completes one that was left halfway.
pub fn create(name: &str) -> io::Result<()> {
    static CHOOSING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _choosing = CHOOSING.lock();
    module::load()?;
    let all = list()?;
    drbdsetup(&["new-resource", name])?;
    let is_free = |minor: &u32| all.iter().all(|state| state.minor != Some(*minor));
    let minor = (FIRST_MINOR..).find(is_free).expect("there are more numbers than resources");
    drbdsetup(&["new-minor", name, &minor.to_string(), "0"]).map(drop)
}

impl State {
    fn on_device(&self, action: &str, options: &[&str]) -> io::Result<()> {
        let minor = self.minor.ok_or_else(|| io::Error::other(format!("{} has no device", self.name)))?;
        drbdsetup(&[&[action, &minor.to_string()], options].concat()).map(drop)
    }

    fn refreshed(&self) -> io::Result<Self> {
        let found = list()?.into_iter().find(|state| state.name == self.name);
        found.ok_or_else(|| io::Error::other(format!("{} has vanished", self.name)))
    }

    /// Gives a secondary its disk. [`Self::require_fencing`] must follow, also if this process ends first.
    ///
    /// With fencing, DRBD would attach the disk as only consistent. Forcing such a disk to be primary overwrites the id
    /// that its bitmap refers to, after which the peer's data counts as unrelated.
    pub fn attach(&self, image: &Path, metadata: &Path) -> io::Result<()> {
        metadata::apply_activity_log(metadata)?;
        loop_device::with_device(image, |image| {
            loop_device::with_device(metadata, |metadata| {
                let devices = [image, metadata].map(Path::to_string_lossy);
                self.on_device(
                    "attach",
                    &[&[&*devices[0], &*devices[1], "flexible", "--fencing=dont-care"], &DISK_OPTIONS[..]].concat(),
                )
            })
        })
    }

    pub fn require_fencing(&self) -> io::Result<()> {
        self.on_device("disk-options", &["--fencing=resource-and-stonith"])
    }

    /// The peer that the resource has or looks for.
    pub fn connection(&self) -> io::Result<Option<Connection>> {
        Ok(Connection::parse(&drbdsetup(&["show", &self.name])?))
    }

    pub fn connect(&self, connection: &Connection) -> io::Result<()> {
        let [own, peer] = connection.addresses();
        let secret = format!("--shared-secret={}", connection.secret);
        drbdsetup(&[&["connect", &self.name, &own, &peer, &secret], &NETWORK_OPTIONS[..]].concat()).map(drop)
    }

    /// Drops the connection without telling the peer, and stops looking for it.
    pub fn disconnect(&self) -> io::Result<()> {
        let Some([own, peer]) = self.connection()?.as_ref().map(Connection::addresses) else { return Ok(()) };
        drbdsetup(&["disconnect", &own, &peer, "--force"]).map(drop)
    }

    /// Fails unless the peer is connected and secondary, or is known to be outdated.
    pub fn promote(&self) -> io::Result<()> {
        self.on_device("primary", &[])
    }

    /// Fails while the device is open.
    pub fn demote(&self) -> io::Result<()> {
        self.on_device("secondary", &[])
    }

    /// Makes the device a primary that acknowledges writes without its peer, which must never be promoted from now on.
    /// The device is left without a connection.
    pub fn go_alone(&self) -> io::Result<()> {
        // Without a peer the state cannot change between the check and the command, which would accept any disk.
        self.disconnect()?;
        let state = self.refreshed()?;
        if state.disk != DiskState::UpToDate {
            return Err(io::Error::other(format!("the copy is {:?}", state.disk)));
        }
        if state.is_primary { self.on_device("resume-io", &[]) } else { self.on_device("primary", &["--force"]) }
    }

    /// Records in the metadata that the peer has newer data.
    pub fn outdate(&self) -> io::Result<()> {
        self.on_device("outdate", &[])
    }

    /// Gives up the disk as if it had failed.
    pub fn detach(&self) -> io::Result<()> {
        self.on_device("detach", &["--force"])
    }

    /// Makes all further I/O of a primary fail, and ends what is suspended. A write that had reached the disk still
    /// succeeds, so the writers must have been killed.
    pub fn abandon(&self) -> io::Result<()> {
        self.disconnect()?;
        if self.refreshed()?.disk != DiskState::Diskless {
            self.detach()?;
        }
        // A disk that is still failing would get a new id from `resume-io`, and the copies would count as diverged.
        let deadline = Instant::now() + DETACH_TIMEOUT;
        while !drbdsetup(&["events2", "--now", &self.name])?.contains(" disk:Diskless") {
            if Instant::now() > deadline {
                return Err(io::Error::other("the disk is still attached"));
            }
            // Poll, because a forced detach returns at once.
            std::thread::sleep(Duration::from_millis(20));
        }
        self.on_device("resume-io", &[])
    }

    /// Begins to compare the copies. What differs is marked, and is copied at the next resync.
    pub fn compare(&self) -> io::Result<()> {
        self.on_device("verify", &["--start=0"])
    }

    /// Follows the size of both files, which have been extended with zeros. A connected peer must do the same.
    pub fn grow(&self, image: &Path, metadata: &Path) -> io::Result<()> {
        loop_device::resize(metadata)?;
        loop_device::resize(image)?;
        // The secondary's command resizes both. On the primary it would hang for good if the peer had just died.
        if self.is_primary && self.link.is_connected() {
            return Ok(());
        }
        let alone: &[&str] = if self.link.is_connected() { &[] } else { &["--assume-peer-has-space"] };
        self.on_device("resize", &[&["--assume-clean"], alone].concat())
    }

    /// Removes the resource and its loop devices. It fails while the device is open.
    pub fn remove(&self) -> io::Result<()> {
        drbdsetup(&["down", &self.name]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_read_in_both_families() {
        for (family, own, peer) in [("ipv4", "10.0.0.2:21000", "10.0.0.3:21000"), ("ipv6", "[fd::2]:7", "[fd::3]:7")] {
            let shown = format!(
                "resource r {{\n net {{\n  shared-secret \t\"abc\";\n }}\n _remote_host {{\n  address\t{family} {peer};\n }}\n \
                 _this_host {{\n  address\t{family} {own};\n  volume 0 {{\n  }}\n }}\n}}"
            );
            let expected = Connection { own: own.parse().unwrap(), peer: peer.parse().unwrap(), secret: "abc".into() };
            assert!(Connection::parse(&shown) == Some(expected.clone()));
            assert_eq!(expected.addresses(), [format!("{family}:{own}"), format!("{family}:{peer}")]);
        }
        assert!(Connection::parse("resource r {\n _this_host {\n  volume 0 {\n  }\n }\n}").is_none());
    }
}
