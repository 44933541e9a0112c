//! Writes the policies' rules to the kernel, as a difference from what it has.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    Options, TABLE,
    cluster::Cluster,
    plan::{LOCAL_PODS, Planner, UNKNOWN_DESTINATION},
    proxy::PROXIES,
    rules::Direction,
};
use crate::{
    Error,
    kernel::{
        Family, Table,
        conntrack::{self, Flow},
        element::Transaction,
        links, nft,
    },
    pod_network::{BRIDGE, bridge},
};

const FULL_SYNC_EVERY: Duration = Duration::from_secs(3600);

/// The rules that the kernel has.
pub struct AppliedRules {
    options: Options,
    table: Table,
    /// Empty while there is no policy.
    planners: BTreeMap<Family, Planner>,
    /// When the table is next replaced as a whole, which deletes unused chains.
    next_full_sync: Instant,
    /// The interface index of the pods' bridge when its packet filter options were set.
    filtered_bridge: Option<u32>,
}

impl AppliedRules {
    pub fn new(options: Options) -> Self {
        let table = Table::new(TABLE);
        Self { options, table, planners: BTreeMap::new(), next_full_sync: Instant::now(), filtered_bridge: None }
    }

    pub async fn needs_full_sync(&mut self) -> bool {
        self.next_full_sync <= Instant::now() || !self.table.is_intact().await
    }

    /// Applies the cluster's changes. After a failure they are not lost, because the next sync starts from nothing.
    pub async fn sync(&mut self, cluster: &mut Cluster) -> Result<(), Error> {
        let changes = cluster.take_changes();
        let mut planners = std::mem::take(&mut self.planners);
        if self.needs_full_sync().await {
            self.next_full_sync = Instant::now() + FULL_SYNC_EVERY;
            self.filtered_bridge = None;
            planners.clear();
        }
        if !cluster.has_policies() {
            return self.table.ensure("").await;
        }
        let mut transaction = Transaction::default();
        planners.values_mut().for_each(|planner| planner.plan(cluster, &changes, &mut transaction));
        if planners.is_empty()
            || planners.values().any(Planner::has_many_unused)
            || !self.table.update(&transaction).await?
        {
            planners = self.replace_table(cluster).await?;
        }
        self.planners = planners;
        // Pods have IPv6 link-local addresses in an IPv4 cluster too. The CNI plugin creates the bridge with the first
        // sandbox, which is before that pod waits at the gate.
        let index = links::index(BRIDGE);
        if index.is_some() && index != self.filtered_bridge {
            bridge::filter().await?;
            self.filtered_bridge = index;
        }
        Ok(())
    }

    /// The old table holds until the new one replaces it in one transaction, and established connections pass both.
    async fn replace_table(&mut self, cluster: &Cluster) -> Result<BTreeMap<Family, Planner>, Error> {
        // The runtime may start pods from the old CNI file after a reboot, before `br_netfilter` has been loaded.
        if let Err(error) = bridge::load_netfilter().await {
            debug!(%error, "no packet filter for bridges; the pod network then uses no bridge");
        }
        let mut transaction = Transaction { commands: nft::delete_table(TABLE), ..Transaction::default() };
        let mut planners = BTreeMap::new();
        let everything = cluster.everything();
        for family in Family::available() {
            let mut planner = Planner::new(family, self.options.clone());
            transaction.commands += &empty_table(family);
            planner.plan(cluster, &everything, &mut transaction);
            transaction.commands += &base_chains(family);
            planners.insert(family, planner);
        }
        self.table.rewrite(&transaction).await.map(|()| planners)
    }

    /// An isolated pod must not inherit the connections of the pod that had its address before.
    pub async fn delete_connections(&self, addresses: &[IpAddr]) {
        for (family, planner) in &self.planners {
            let [ingress, egress]: [Vec<IpAddr>; 2] = Direction::ALL
                .map(|direction| addresses.iter().copied().filter(|it| planner.isolates(*it, direction)).collect());
            if ingress.is_empty() && egress.is_empty() {
                continue;
            }
            let is_stale =
                move |flow: &Flow| egress.contains(&flow.source.ip()) || ingress.contains(&flow.responder.ip());
            if let Err(error) = conntrack::delete_flows(*family, None, is_stale).await {
                warn!(%error, ?addresses, "a new pod may continue connections of an earlier pod");
            }
        }
    }
}

fn empty_table(family: Family) -> String {
    let ip = family.name();
    let address = family.address_type();
    let map =
        |direction: Direction| format!("add map {ip} {TABLE} {} {{ type {address} : verdict; }}\n", direction.name());
    let set = |name: &str| format!("add set {ip} {TABLE} {name} {{ type {address}; }}\n");
    format!("add table {ip} {TABLE}\n") + &[LOCAL_PODS, PROXIES].map(set).concat() + &Direction::ALL.map(map).concat()
}

/// Both ends must allow a connection. Each direction has its own base chain, so that an `accept` ends only that
/// direction's check. Egress is checked first, and both are checked after DNAT has replaced a Service's address.
fn base_chains(family: Family) -> String {
    let ip = family.name();
    let established = "ct state established,related accept".to_owned();
    // No policy could select an unknown address: a link-local or forged one, or that of a pod that is not known yet
    // or was deleted by force.
    let from = [format!("iifname \"{BRIDGE}\" {ip} saddr != @{LOCAL_PODS} drop"), format!("{ip} saddr vmap @egress")];
    let to = [
        format!("oifname \"{BRIDGE}\" {ip} daddr != @{LOCAL_PODS} goto {UNKNOWN_DESTINATION}"),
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
