//! The bridge `br0`, which connects machines with each other and with nothing else.
//!
//! The functions act on the calling thread's network. MAC addresses are fixed, so that the neighbours' ARP entries stay
//! valid across reboots.

use std::io;

use crate::{Machine, shell};

pub fn create() -> io::Result<()> {
    shell::execute("ip link add br0 address 02:00:00:00:00:fe type bridge; ip link set br0 up")
}

/// Gives the machine an `eth0`, which is down. Its other end is the bridge's port `port`.
pub fn connect(machine: &Machine, port: &str, number: u8) -> io::Result<()> {
    // The kernel removes the port of a killed machine only some time later.
    shell::execute(&format!(
        "ip link delete {port} 2>/dev/null || :
         ip link add name {port} type veth peer name eth0 address 02:00:00:00:00:{number:02x} netns {}
         ip link set {port} master br0 up",
        machine.init()
    ))
}
