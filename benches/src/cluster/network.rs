//! A network namespace for each of several servers, on one bridge with the load. They all use the same ports.

use std::{net::Ipv4Addr, path::Path, process::Command};

use anyhow::ensure;

/// A server's name is also that of its namespace and of its directory.
pub const SERVER_NAMES: [&str; 5] = ["server-1", "server-2", "server-3", "server-4", "server-5"];
const LOAD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 89, 0, 254);
/// Where a server keeps locks and marks outside its data directory.
const PRIVATE_DIRECTORIES: &str = "/run /etc/cni /var/lib/kubelet";

pub fn address(server: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 89, 0, server as u8 + 1)
}

/// Must be called on the test machine, with which all of it ends.
pub fn create(servers: usize) -> anyhow::Result<()> {
    let mut script = format!(
        "ip link add servers type bridge; ip address add {LOAD_ADDRESS}/24 dev servers; ip link set servers up"
    );
    for (server, name) in SERVER_NAMES[..servers].iter().enumerate() {
        let address = address(server);
        script += &format!(
            "
            ip netns add {name}
            ip link add {name} type veth peer name eth0 netns {name}
            ip link set {name} master servers up
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} route add default dev eth0"
        );
    }
    let status = Command::new("sh").args(["-ec", &script]).status()?;
    ensure!(status.success(), "set up the servers' network: {status}");
    Ok(())
}

/// A command that runs in the namespace of the server `name`. Its process becomes `binary`, and so can be measured.
pub fn command(name: &str, binary: &Path) -> Command {
    let script = format!(r#"for path in {PRIVATE_DIRECTORIES}; do mount -t tmpfs tmpfs $path; done; exec "$0" "$@""#);
    let mut command = Command::new("ip");
    command.args(["netns", "exec", name, "sh", "-ec", &script]).arg(binary);
    command
}
