//! The way into the kernel's packet filter: a batch of commands for `nft`, which takes all of it or nothing.

use std::{net::IpAddr, path::Path, process::Stdio};

use ipnet::IpNet;
use tokio::{io::AsyncWriteExt, process::Command};

use crate::Error;

/// An address family of its own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// As `nft` calls the family, and the header whose addresses it matches.
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }

    /// The type of its addresses in sets.
    pub fn address_type(self) -> &'static str {
        match self {
            Self::V4 => "ipv4_addr",
            Self::V6 => "ipv6_addr",
        }
    }

    pub fn multicast(self) -> &'static str {
        match self {
            Self::V4 => "224.0.0.0/4",
            Self::V6 => "ff00::/8",
        }
    }

    /// The option that selects the family in `ip`.
    pub fn ip_option(self) -> &'static str {
        match self {
            Self::V4 => "-4",
            Self::V6 => "-6",
        }
    }

    /// The families that this node's kernel supports.
    pub fn available() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|family| family.is_there())
    }

    /// The ranges of this family, merged so that none overlap.
    pub fn ranges(self, ranges: &[IpNet]) -> Vec<IpNet> {
        IpNet::aggregate(&ranges.iter().filter(|range| Self::of(range.addr()) == self).copied().collect())
    }

    /// Whether this node's kernel speaks it.
    pub fn is_there(self) -> bool {
        self == Self::V4 || Path::new("/proc/net/if_inet6").exists()
    }
}

/// The commands that delete a table in each family, whether it exists or not.
pub fn delete_table(name: &str) -> String {
    Family::available().map(Family::name).map(|ip| format!("table {ip} {name}\ndelete table {ip} {name}\n")).collect()
}

/// The elements of a set, without the braces.
pub fn list(elements: impl IntoIterator<Item = impl ToString>) -> String {
    elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", ")
}

/// Deletes the tracked connections that match. None matching is no error.
pub async fn delete_connections(filter: &[&str]) -> Result<(), Error> {
    match run("conntrack", &[&["-D"], filter].concat(), "").await {
        Err(Error::Refused { message, .. }) if message.contains("0 flow entries") => Ok(()),
        other => other.map(drop),
    }
}

/// Applies the commands as one transaction.
pub async fn apply(commands: &str) -> Result<(), Error> {
    run("nft", &["-f", "-"], commands).await.map(drop)
}

/// Runs a program of the node to its end, and gives its output.
pub async fn run(program: &'static str, arguments: &[&str], input: &str) -> Result<String, Error> {
    let failed = |source| Error::Program { program, source };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let feed = async {
        // A program that ends early says why by its exit, not by this pipe.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
    };
    let ((), output) = tokio::join!(feed, child.wait_with_output());
    let output = output.map_err(failed)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let message = match said.trim() {
        "" => output.status.to_string(),
        said => said.lines().take(6).collect::<Vec<_>>().join("; "),
    };
    Err(Error::Refused { program, message })
}
