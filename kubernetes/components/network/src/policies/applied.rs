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
    sources::Sources,
};
use crate::{
    Error,
    kernel::{
        Commands, Family, Field, Hook, Rule, Table,
        command::{SetType, Values},
        conntrack::{self, Flow},
        element::Transaction,
        links,
    },
    pod_network::{BRIDGE, LINKS, bridge},
};

const FULL_SYNC_EVERY: Duration = Duration::from_secs(3600);

/// The rules that the kernel has.
pub struct AppliedRules {
    options: Options,
    table: Table,
    sources: Sources,
    /// Empty while there is no policy.
    planners: BTreeMap<Family, Planner>,
    /// When the table is next replaced as a whole, which deletes unused chains.
    next_full_sync: Instant,
    /// The interface index of the pods' bridge when its packet filter options were set.
    filtered_bridge: Option<u32>,
}

impl AppliedRules {
    pub fn new(options: Options) -> Self {
        Self {
            options,
            table: Table::protected(TABLE),
            sources: Sources::default(),
            planners: BTreeMap::new(),
            next_full_sync: Instant::now(),
            filtered_bridge: None,
        }
    }

    /// Whether `sync` has work although the cluster is unchanged.
    pub async fn is_stale(&mut self) -> bool {
        self.needs_full_sync().await || !self.sources.is_intact().await
    }

    async fn needs_full_sync(&mut self) -> bool {
        self.next_full_sync <= Instant::now() || !self.table.is_intact().await
    }

    /// Applies the cluster's changes. After a failure they are not lost, because the next sync starts from nothing.
    /// `request` is the gate's, which changes when a pod is about to start.
    pub async fn sync(&mut self, cluster: &mut Cluster, request: u64) -> Result<(), Error> {
        let changes = cluster.take_changes();
        let mut planners = std::mem::take(&mut self.planners);
        if self.needs_full_sync().await {
            self.next_full_sync = Instant::now() + FULL_SYNC_EVERY;
            self.filtered_bridge = None;
            planners.clear();
        }
        if !cluster.has_policies() {
            self.sources.remove().await?;
            return self.table.ensure(&Commands::default()).await;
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
        self.sources.sync(request).await
    }

    /// The old table holds until the new one replaces it in one transaction, and established connections pass both.
    async fn replace_table(&mut self, cluster: &Cluster) -> Result<BTreeMap<Family, Planner>, Error> {
        // The runtime may start pods from the old CNI file after a reboot, before `br_netfilter` has been loaded.
        if let Err(error) = bridge::load_netfilter().await {
            debug!(%error, "no packet filter for bridges; the pod network then uses no bridge");
        }
        let mut transaction = Transaction::default();
        let mut planners = BTreeMap::new();
        let everything = cluster.everything();
        for family in Family::available() {
            let mut planner = Planner::new(family, self.options.clone());
            empty_sets(family, &mut transaction.commands);
            planner.plan(cluster, &everything, &mut transaction);
            base_chains(family, &mut transaction.commands);
            planners.insert(family, planner);
        }
        self.table.replace(&transaction.commands, || transaction.added.iter().cloned()).await.map(|()| planners)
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

fn empty_sets(family: Family, commands: &mut Commands) {
    for name in [LOCAL_PODS, PROXIES] {
        commands.add_set(family, name, SetType::new(&[Field::Source], Values::None));
    }
    for direction in Direction::ALL {
        commands.add_set(family, direction.name(), SetType::new(&[Field::Source], Values::Verdicts));
    }
}

/// Both ends must allow a connection. Each direction has its own base chain, so that an `accept` ends only that
/// direction's check. Egress is checked first, and both are checked after DNAT has replaced a Service's address.
fn base_chains(family: Family, commands: &mut Commands) {
    /// Router solicitations, and neighbor solicitations and advertisements. IPv6 does not work without them.
    const NEIGHBOR_DISCOVERY: [u8; 3] = [133, 135, 136];
    let rule = || Rule::new(family);
    let mut first = vec![rule().established().accept()];
    first.extend((family == Family::V6).then(|| rule().icmpv6(&NEIGHBOR_DISCOVERY).accept()));
    // No policy could select an unknown address: a link-local one, or that of a pod that is not known yet or was
    // deleted by force.
    let unknown = |interface, side| rule().interface(interface, BRIDGE).in_set(&[side], LOCAL_PODS).negated();
    let from =
        [unknown(Field::Input, Field::Source).drop(), rule().dispatch(&[Field::Source], Direction::Egress.name())];
    let to = [
        unknown(Field::Output, Field::Destination).goto(UNKNOWN_DESTINATION),
        rule().dispatch(&[Field::Destination], Direction::Ingress.name()),
    ];
    let chains = [
        ("egress-forward", Hook::Forward.filter(-2), &from),
        ("egress-input", Hook::Input.filter(-2), &from),
        ("ingress-forward", Hook::Forward.filter(-1), &to),
    ];
    for (name, attachment, rules) in chains {
        commands.base_chain(family, name, attachment, [&first[..], rules].concat());
    }
    // A pod with a routed link may use only the addresses that are routed to it. `sources` does that for the bridge.
    let forged = rule().interface(Field::Input, LINKS).without_reverse_path().drop();
    commands.base_chain(family, "routed-sources", Hook::Prerouting.filter(-300), [forged]);
}
