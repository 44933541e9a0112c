//! Reads and writes the kernel's network state, and notices when another program changes it.

pub mod addresses;
mod batch;
pub mod command;
pub mod conntrack;
pub mod element;
pub mod exec;
mod expression;
mod family;
mod field;
mod generation;
pub mod iptables;
pub mod links;
pub mod netlink;
pub mod rule;
pub mod ruleset;
pub mod socket;
pub mod sysctl;
mod table;
mod tickle;
pub mod wireguard;

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

pub use self::{
    batch::{push_address, push_field},
    command::{Commands, Hook},
    element::Protocol,
    family::Family,
    field::Field,
    generation::Generation,
    netlink::RouteEvents,
    rule::Rule,
    table::{Table, delete_table},
    tickle::tickle,
};

/// The bit of the connection mark by which the host firewall's rules recognize a connection to a Service.
pub const CONNECTION_MARK: u32 = 0x4000;
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Ticks when the kernel's state is due to be checked.
pub fn checks() -> Interval {
    let mut checks = tokio::time::interval_at(Instant::now() + CHECK_EVERY, CHECK_EVERY);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    checks
}
