//! A second test machine, at the other end of the first machine's veth pair.

pub use crate::Machine;
use crate::{Cgroups, nested_files, shell};

pub const ADDRESS: &str = "10.88.0.2";

/// Must be called inside [`crate::run`], before any other process is started there. It ends with the first machine.
pub fn start() -> Machine {
    let cgroups = Cgroups::create("second").expect("failed to set up cgroups");
    let machine = Machine::boot("second", cgroups, &nested_files(), |boot| boot.env("ADDRESS", ADDRESS));
    let machine = machine.expect("the machine boots");
    shell::execute(&format!("ip link set outside netns {}", machine.init())).expect("the veth pair exists");
    machine.must(&format!(
        "ip link set outside name eth0 up; ip address add {ADDRESS}/24 dev eth0; ip route add default dev eth0"
    ));
    machine
}
