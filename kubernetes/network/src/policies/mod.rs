//! NetworkPolicies for the pods of this node, in a table of their own, so they hold with any service proxy.
//!
//! Connections that are there when a policy comes go on. The node itself always reaches its pods. While any policy
//! exists, the pods' bridge carries only the addresses of known pods.

mod gate;
mod plan;
mod ruleset;

use futures::future::BoxFuture;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use api_client::{Caches, Change, resource};
use schema::ObjectExt;
use tokio::{sync::mpsc::UnboundedReceiver, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

pub use self::gate::Gate;
pub(crate) use self::plan::pod_address;
use self::{
    plan::{Cluster, UNKNOWN_DESTINATION, plan},
    ruleset::Ruleset,
};
use crate::{
    Error,
    kernel::{self, Family, Table, conntrack, links},
    pod_network::{BRIDGE, bridge},
    retry::Retry,
};

pub const TABLE: &str = "rudder-policies";
const WHOLE_EVERY: Duration = Duration::from_secs(3600);
/// Changes that come so close together are one.
const TOGETHER: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Options {
    pub node: String,
    /// The cluster's name server. Policies see it as a pod in `kube-system` with the label `k8s-app=kube-dns`.
    pub dns: Vec<IpAddr>,
}

impl Options {
    pub fn new(node: impl Into<String>) -> Self {
        Self { node: node.into(), dns: Vec::new() }
    }
}

/// Enforces until `stop`; what is enforced then stays. A new pod has no network until its status shows its address.
pub fn policies(
    caches: Arc<Caches>,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    gated(caches, options, Gate::default(), stop)
}

/// Like [`policies`], with a kubelet that waits at the gate before it starts a container. A pod then has its rules, and
/// its network, from its first packet.
pub fn gated(
    caches: Arc<Caches>,
    options: Options,
    gate: Gate,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        stop.run_until_cancelled(enforce(&caches, &options, &gate)).await;
        Ok(())
    })
}

async fn enforce(caches: &Caches, options: &Options, gate: &Gate) {
    let policies = caches.of(&resource::NETWORK_POLICIES);
    let mut changes = vec![policies.subscribe()];
    policies.synced().await;
    // Most clusters have no policy: then nobody needs to know all pods.
    let mut selected = None;
    let mut applied =
        Applied { table: Table::new(TABLE), rulesets: BTreeMap::new(), whole: Instant::now(), filtered_bridge: None };
    let (mut checks, mut retry) = (kernel::checks(), Retry::default());
    loop {
        if selected.is_none() && !policies.list("").is_empty() {
            info!("enforcing network policies");
            let (pods, namespaces) = (caches.of(&resource::POD_NETWORKS), caches.of(&resource::NAMESPACES));
            changes.extend([pods.subscribe(), namespaces.subscribe()]);
            tokio::join!(pods.synced(), namespaces.synced());
            selected = Some((pods, namespaces));
        }
        changes.iter_mut().for_each(|changes| while changes.try_recv().is_ok() {});
        let (pods, namespaces) = selected.as_ref().map(|(pods, all)| (pods.list(""), all.list(""))).unwrap_or_default();
        let claims = gate.claims(&pods);
        // Read after the claims, so that a waiting pod gets every policy that was known when it asked.
        let cluster = Cluster {
            node: options.node.clone(),
            dns: options.dns.clone(),
            policies: policies.list(""),
            pods,
            claimed: claims.pods,
            namespaces: namespaces.into_iter().map(|namespace| (namespace.name().to_owned(), namespace)).collect(),
        };
        if selected.is_none() && !cluster.policies.is_empty() {
            continue;
        }
        let is_enforced = retry.run("network policies are not enforced", applied.sync(&cluster)).await.is_some();
        drop(cluster);
        if is_enforced {
            applied.forget_connections(&claims.new).await;
            gate.open(claims.request);
        }
        loop {
            tokio::select! {
                () = gate.requested() => break,
                () = any_change(&mut changes) => {
                    let _ = tokio::time::timeout(TOGETHER, gate.requested()).await;
                    break;
                }
                _ = checks.tick() => if !is_enforced || applied.is_due().await { break },
            }
        }
    }
}

async fn any_change(changes: &mut [UnboundedReceiver<Change>]) {
    futures::future::select_all(changes.iter_mut().map(|changes| Box::pin(changes.recv()))).await;
}

/// What the kernel has.
struct Applied {
    table: Table,
    /// Empty while there is no policy.
    rulesets: BTreeMap<Family, Ruleset>,
    /// When the table is written anew, which drops unused chains.
    whole: Instant,
    /// The interface index of the pods' bridge when its packet filter options were set.
    filtered_bridge: Option<u32>,
}

impl Applied {
    async fn is_due(&mut self) -> bool {
        self.whole <= Instant::now() || !self.table.is_intact().await
    }

    async fn sync(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let anew = self.is_due().await;
        if anew {
            self.whole = Instant::now() + WHOLE_EVERY;
            self.filtered_bridge = None;
        }
        if cluster.policies.is_empty() {
            self.rulesets.clear();
            return self.table.ensure("").await;
        }
        // After a reboot the runtime starts pods from the old CNI file, possibly before the pod network has loaded it.
        if (anew || self.rulesets.is_empty())
            && let Err(error) = bridge::load_netfilter().await
        {
            debug!(%error, "no packet filter for bridges; the pod network then uses no bridge");
        }
        let next: BTreeMap<Family, Ruleset> =
            Family::available().map(|family| (family, plan(cluster, family))).collect();
        let commands: String = next
            .iter()
            .map(|(family, next)| match self.rulesets.get(family) {
                Some(now) if !anew => now.diff(next, *family, TABLE),
                _ => next.create(*family, TABLE, &base(*family)),
            })
            .collect();
        if !commands.is_empty() {
            self.table.apply(&commands).await?;
        }
        self.rulesets = next;
        // Pods have IPv6 link-local addresses in an IPv4 cluster too. The CNI plugin creates the bridge with the first
        // sandbox, which is before that pod asks at the gate.
        let index = links::index(BRIDGE);
        if index.is_some() && index != self.filtered_bridge {
            bridge::filter().await?;
            self.filtered_bridge = index;
        }
        Ok(())
    }

    /// An isolated pod must not inherit the connections of the pod that had its address before.
    async fn forget_connections(&self, addresses: &[IpAddr]) {
        for address in addresses {
            let (family, address) = (Family::of(*address), address.to_string());
            let Some(ruleset) = self.rulesets.get(&family) else { continue };
            for (direction, end) in [("egress", "--orig-src"), ("ingress", "--reply-src")] {
                if ruleset.sets[direction].elements.contains_key(&address)
                    && let Err(error) = conntrack::delete(&[end, &address]).await
                {
                    warn!(%error, address, "a new pod may continue connections of an earlier pod");
                }
            }
        }
    }
}

/// Both ends must allow a connection. In a chain of its own for each, `accept` is the word of one end only. Egress comes
/// first; both after services' addresses became endpoints'.
fn base(family: Family) -> String {
    let ip = family.name();
    let known = "ct state established,related accept".to_owned();
    // No policy could select an unknown address: a link-local or forged one, or that of a pod that is not known yet or
    // was deleted by force.
    let from = [format!("iifname \"{BRIDGE}\" {ip} saddr != @pods drop"), format!("{ip} saddr vmap @egress")];
    let to = [
        format!("oifname \"{BRIDGE}\" {ip} daddr != @pods goto {UNKNOWN_DESTINATION}"),
        format!("{ip} daddr vmap @ingress"),
    ];
    // Neighbours find each other by these.
    let neighbours = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit } accept".to_owned();
    let first: Vec<String> = if family == Family::V6 { vec![known, neighbours] } else { vec![known] };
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
