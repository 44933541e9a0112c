//! Writes the policies' rules to the kernel, as a difference from what it has.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    TABLE,
    plan::{Snapshot, UNKNOWN_DESTINATION, plan},
    ruleset::Ruleset,
};
use crate::{
    Error,
    kernel::{Family, Table, conntrack, links},
    pod_network::{BRIDGE, bridge},
};

const FULL_SYNC_EVERY: Duration = Duration::from_secs(3600);

/// The rules that the kernel has.
pub struct AppliedRules {
    table: Table,
    /// Empty while there is no policy.
    rulesets: BTreeMap<Family, Ruleset>,
    /// When the table is next replaced as a whole, which deletes unused chains.
    next_full_sync: Instant,
    /// The interface index of the pods' bridge when its packet filter options were set.
    filtered_bridge: Option<u32>,
}

impl AppliedRules {
    pub fn new() -> Self {
        let table = Table::new(TABLE);
        Self { table, rulesets: BTreeMap::new(), next_full_sync: Instant::now(), filtered_bridge: None }
    }

    pub async fn needs_full_sync(&mut self) -> bool {
        self.next_full_sync <= Instant::now() || !self.table.is_intact().await
    }

    pub async fn sync(&mut self, snapshot: &Snapshot) -> Result<(), Error> {
        let is_full_sync = self.needs_full_sync().await;
        if is_full_sync {
            self.next_full_sync = Instant::now() + FULL_SYNC_EVERY;
            self.filtered_bridge = None;
        }
        if snapshot.policies.is_empty() {
            self.rulesets.clear();
            return self.table.ensure("").await;
        }
        // The runtime may start pods from the old CNI file after a reboot, before `br_netfilter` has been loaded.
        if (is_full_sync || self.rulesets.is_empty())
            && let Err(error) = bridge::load_netfilter().await
        {
            debug!(%error, "no packet filter for bridges; the pod network then uses no bridge");
        }
        let next: BTreeMap<Family, Ruleset> =
            Family::available().map(|family| (family, plan(snapshot, family))).collect();
        let commands: String = next
            .iter()
            .map(|(family, next)| match self.rulesets.get(family) {
                Some(current) if !is_full_sync => current.diff(next, *family, TABLE),
                _ => next.create(*family, TABLE, &base_chains(*family)),
            })
            .collect();
        if !commands.is_empty() {
            self.table.apply(&commands).await?;
        }
        self.rulesets = next;
        // Pods have IPv6 link-local addresses in an IPv4 cluster too. The CNI plugin creates the bridge with the first
        // sandbox, which is before that pod waits at the gate.
        let index = links::index(BRIDGE);
        if index.is_some() && index != self.filtered_bridge {
            bridge::filter().await?;
            self.filtered_bridge = index;
        }
        Ok(())
    }

    /// An isolated pod must not inherit the connections of the pod that had its address before.
    pub async fn delete_connections(&self, addresses: &[IpAddr]) {
        for address in addresses {
            let (family, address) = (Family::of(*address), address.to_string());
            let Some(ruleset) = self.rulesets.get(&family) else { continue };
            for (direction, end) in [("egress", "--orig-src"), ("ingress", "--reply-src")] {
                if ruleset.sets[direction].elements.contains_key(&address)
                    && let Err(error) = delete_if_any(&[end, &address]).await
                {
                    warn!(%error, address, "a new pod may continue connections of an earlier pod");
                }
            }
        }
    }
}

/// A new pod's address rarely has connections, and a listing then costs one process where a deletion costs two.
async fn delete_if_any(filter: &[&str]) -> Result<(), Error> {
    if conntrack::exists(filter).await? { conntrack::delete(filter).await } else { Ok(()) }
}

/// Both ends must allow a connection. Each direction has its own base chain, so that an `accept` ends only that
/// direction's check. Egress is checked first, and both are checked after DNAT has replaced a Service's address.
fn base_chains(family: Family) -> String {
    let ip = family.name();
    let established = "ct state established,related accept".to_owned();
    // No policy could select an unknown address: a link-local or forged one, or that of a pod that is not known yet
    // or was deleted by force.
    let from = [format!("iifname \"{BRIDGE}\" {ip} saddr != @pods drop"), format!("{ip} saddr vmap @egress")];
    let to = [
        format!("oifname \"{BRIDGE}\" {ip} daddr != @pods goto {UNKNOWN_DESTINATION}"),
        format!("{ip} daddr vmap @ingress"),
    ];
    // IPv6 does not work without neighbor discovery.
    let neighbor_discovery =
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit } accept".to_owned();
    let first: Vec<String> =
        if family == Family::V6 { vec![established, neighbor_discovery] } else { vec![established] };
    let chains = [
        ("egress-forward", "forward", -2, &from),
        ("egress-input", "input", -2, &from),
        ("ingress-forward", "forward", -1, &to),
    ];
    let mut text = String::new();
    for (name, hook, priority, rules) in chains {
        text += &format!("add chain {ip} {TABLE} {name} {{ type filter hook {hook} priority {priority}; }}\n");
        for rule in first.iter().chain(rules) {
            text += &format!("add rule {ip} {TABLE} {name} {rule}\n");
        }
    }
    text
}
