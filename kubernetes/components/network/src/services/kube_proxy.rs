//! Removes the rules of a kube-proxy that this proxy replaces. They would keep sending traffic to old endpoints.

use crate::{
    Error,
    kernel::{delete_table, exec, iptables, links},
};

/// `KUBE-FIREWALL` is shared with the kubelet, so it stays, as do the kubelet's own chains.
const CHAINS: [&str; 13] = [
    "KUBE-SERVICES",
    "KUBE-EXTERNAL-SERVICES",
    "KUBE-NODEPORTS",
    "KUBE-POSTROUTING",
    "KUBE-MARK-MASQ",
    "KUBE-FORWARD",
    "KUBE-PROXY-FIREWALL",
    "KUBE-PROXY-CANARY",
    "KUBE-SOURCE-RANGES-FIREWALL",
    "KUBE-NODE-PORT",
    "KUBE-LOAD-BALANCER",
    "KUBE-IPVS-FILTER",
    "KUBE-IPVS-OUT-FILTER",
];
const CHAIN_PREFIXES: [&str; 6] = ["KUBE-SVC-", "KUBE-SVL-", "KUBE-EXT-", "KUBE-FW-", "KUBE-SEP-", "KUBE-XLB-"];
/// This interface holds the Services' addresses in IPVS mode.
const IPVS_INTERFACE: &str = "kube-ipvs0";

/// Removes kube-proxy's rules of all modes.
pub async fn remove_kube_proxy() -> Result<(), Error> {
    delete_table("kube-proxy").await?;
    if links::named(&links::all().await?, IPVS_INTERFACE).is_some() {
        exec::run("ip", &["link", "delete", IPVS_INTERFACE], "").await?;
    }
    let is_proxy_chain =
        |chain: &str| CHAINS.contains(&chain) || CHAIN_PREFIXES.iter().any(|prefix| chain.starts_with(prefix));
    iptables::remove_chains(&["nat", "filter", "mangle"], is_proxy_chain).await
}
