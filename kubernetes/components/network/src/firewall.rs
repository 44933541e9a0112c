//! Openings for cluster traffic in a host firewall that drops by default, such as Docker's or ufw's.
//!
//! An `accept` in one nftables table does not keep another from dropping, so the openings must be in iptables' own
//! `filter` table. For the same reason they cannot override a NetworkPolicy.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use ipnet::IpNet;
use tokio::time::Instant;
use tracing::info;

use crate::{
    Error,
    kernel::{
        CONNECTION_MARK, Family, Generation,
        iptables::{self, Iptables},
        ruleset::{self, BaseChain},
    },
    replicas,
    retry::Warnings,
    routes::{VXLAN_PORT, WIREGUARD_PORT, wireguard},
};

const TABLE: &str = "filter";
const FORWARD: &str = "RUDDER-FORWARD";
const INPUT: &str = "RUDDER-INPUT";
const KUBELET_PORT: u16 = 10250;
/// The legacy backend has no change counter, so it is listed at this interval where it is in use.
const LEGACY_EVERY: Duration = Duration::from_secs(3);

/// The definition of cluster traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Openings {
    /// The pod CIDRs of this node.
    pub own_ranges: Vec<IpNet>,
    /// The pod CIDRs of the cluster, including this node's.
    pub cluster_ranges: Vec<IpNet>,
    pub service_ranges: Vec<IpNet>,
    /// The interfaces of this node's pods, as an iptables pattern. They are unknown with another pod network.
    pub pod_interface: Option<&'static str>,
    /// The addresses of the other nodes.
    pub peers: Vec<IpAddr>,
    pub tunnels: Vec<Family>,
    pub has_wireguard: bool,
    /// Docker's bridges. Only the default policy protects their containers' unpublished ports, also from pods.
    pub docker_bridges: Vec<String>,
}

impl Openings {
    /// Each built-in chain, with the name and the rules of the chain that opens it.
    pub(crate) fn chains(&self, family: Family) -> [(&'static str, &'static str, Vec<String>); 2] {
        [("FORWARD", FORWARD, self.forward(family)), ("INPUT", INPUT, self.input(family))]
    }

    fn peers(&self, family: Family) -> impl Iterator<Item = &IpAddr> {
        self.peers.iter().filter(move |peer| Family::of(**peer) == family)
    }

    /// The rules for both chains: they accept Service traffic, whatever its endpoint is, and responses of pods.
    fn common(&self, family: Family) -> Vec<String> {
        let mut rules = vec![format!("-m connmark --mark {CONNECTION_MARK:#x}/{CONNECTION_MARK:#x} -j ACCEPT")];
        for pods in family.ranges(&self.cluster_ranges) {
            rules.push(format!("-s {pods} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"));
        }
        rules
    }

    fn forward(&self, family: Family) -> Vec<String> {
        let mut rules = self.common(family);
        rules.extend(self.docker_bridges.iter().map(|bridge| format!("-o {bridge} -j RETURN")));
        let from_pods = self.pod_interface.map_or_else(String::new, |name| format!(" -i {name}"));
        for own in family.ranges(&self.own_ranges) {
            rules.push(format!("-s {own}{from_pods} -j ACCEPT"));
            // The state DNAT matches connections to host ports.
            rules.push(format!("-d {own} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT"));
            rules
                .extend(family.ranges(&self.cluster_ranges).iter().map(|pods| format!("-s {pods} -d {own} -j ACCEPT")));
            rules.extend(self.peers(family).map(|peer| format!("-s {peer} -d {own} -j ACCEPT")));
        }
        if let (Family::V6, Some(name)) = (family, self.pod_interface) {
            rules.push(format!("-i {name} -o {name} -p ipv6-icmp -j ACCEPT"));
        }
        rules
    }

    fn input(&self, family: Family) -> Vec<String> {
        let mut rules = self.common(family);
        for pods in family.ranges(&self.cluster_ranges) {
            for services in family.ranges(&self.service_ranges) {
                let dns = |protocol| format!("-s {pods} -d {services} -p {protocol} -m conntrack --ctorigdstport 53");
                rules.extend(["udp", "tcp"].map(|protocol| dns(protocol) + " -j ACCEPT"));
            }
            rules.push(format!("-s {pods} -p tcp --dport {KUBELET_PORT} -j ACCEPT"));
        }
        let volumes = format!("-p tcp --dport {}:{} -j ACCEPT", replicas::PORTS.start(), replicas::PORTS.end());
        for peer in self.peers(family) {
            rules.push(format!("-s {peer} -p tcp --dport {KUBELET_PORT} -j ACCEPT"));
            rules.push(format!("-s {peer} {volumes}"));
            if self.tunnels.contains(&family) {
                rules.push(format!("-s {peer} -p udp --dport {VXLAN_PORT} -j ACCEPT"));
            }
        }
        // WireGuard answers only those who have a node's key, and a node with several addresses may send from any.
        if self.has_wireguard {
            rules.push(format!("-p udp --dport {WIREGUARD_PORT} -j ACCEPT"));
            rules.push(format!("-i {} {volumes}", wireguard::NAME));
        }
        // IPv6 needs neighbor discovery.
        if let (Family::V6, Some(name)) = (family, self.pod_interface) {
            rules.push(format!("-i {name} -p ipv6-icmp -j ACCEPT"));
        }
        rules
    }
}

#[derive(Default)]
pub struct Firewall {
    generation: Generation,
    /// The openings, the ruleset's generation and the time of the last complete check.
    checked: Option<(Openings, Option<u32>, Instant)>,
    /// Our chains as each backend listed them after the last write. iptables normalizes rules, so the text that was
    /// written cannot be compared.
    listed: BTreeMap<Iptables, String>,
    warnings: Warnings,
}

impl Firewall {
    pub async fn sync(&mut self, openings: &Openings) -> Result<(), Error> {
        let generation = self.generation.read().await;
        let families: Vec<Family> =
            Family::available().filter(|it| !it.ranges(&openings.own_ranges).is_empty()).collect();
        let backends = || Iptables::all().filter(|iptables| families.contains(&iptables.family));
        match &self.checked {
            Some((before, seen, at)) if before == openings => {
                let legacy_is_due = at.elapsed() >= LEGACY_EVERY && backends().any(|it| it.has(TABLE, &[]));
                if *seen == generation && !legacy_is_due {
                    return Ok(());
                }
            }
            _ => self.listed.clear(),
        }
        self.checked = None;
        let chains = ruleset::base_chains().await?;
        let mut opened = Vec::new();
        let mut result = Ok(());
        for iptables in backends().filter(|iptables| iptables.has(TABLE, &chains)) {
            match self.open(iptables, openings).await {
                Ok(()) if !iptables.legacy => opened.push(iptables.family),
                Ok(()) => {}
                Err(error) => result = Err(error),
            }
        }
        self.warnings.set(closed_chain_warnings(&chains, &families, &opened));
        self.checked = result.is_ok().then(|| (openings.clone(), generation, Instant::now()));
        result
    }

    async fn open(&mut self, iptables: Iptables, openings: &Openings) -> Result<(), Error> {
        let listing = iptables.list(TABLE).await?;
        let unchanged = self.listed.get(&iptables) == Some(&own_lines(&listing));
        let mut commands = String::new();
        for (built_in, ours, rules) in openings.chains(iptables.family) {
            let jump = format!("-j {ours}");
            let present = rules_of(&listing, built_in);
            let jumps: Vec<usize> = (0..present.len()).filter(|at| present[*at] == jump).collect();
            let others: Vec<&str> = present.into_iter().filter(|rule| *rule != jump).collect();
            let policy_drops = listing.lines().any(|line| line == format!("-P {built_in} DROP"));
            let Some(position) = jump_position(&listing, &others, policy_drops) else {
                commands += &iptables::delete_chains(&listing, |chain| chain == ours);
                continue;
            };
            if unchanged && jumps == [position] {
                continue;
            }
            info!(program = iptables.programs().0, chain = built_in, "opening the firewall for cluster traffic");
            commands += &format!(":{ours} - [0:0]\n");
            commands.extend(rules.iter().map(|rule| format!("-A {ours} {rule}\n")));
            commands += &format!("-D {built_in} {jump}\n").repeat(jumps.len());
            commands += &if position == others.len() {
                format!("-A {built_in} {jump}\n")
            } else {
                format!("-I {built_in} {} {jump}\n", position + 1)
            };
        }
        if !commands.is_empty() {
            self.listed.remove(&iptables);
            iptables.apply(TABLE, &commands).await?;
            let listing = iptables.list(TABLE).await?;
            self.listed.insert(iptables, own_lines(&listing));
        }
        Ok(())
    }
}

pub fn rules_of<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");
    listing.lines().filter_map(|line| line.strip_prefix(&prefix)).collect()
}

fn own_lines(listing: &str) -> String {
    [FORWARD, INPUT].map(|chain| rules_of(listing, chain).join("\n")).join("\n\n")
}

/// Returns the position for the jump to our chain: after the administrator's specific rules, which keep their effect,
/// and before the default verdict. Returns `None` if the default is to accept.
pub fn jump_position(listing: &str, rules: &[&str], policy_drops: bool) -> Option<usize> {
    // ufw logs what is left as blocked, and then rejects it or leaves it to the policy.
    let is_ufw = |target: &str| target.starts_with("ufw") && target.contains("-after-logging-");
    let is_default = |at: &usize| {
        let is_last = at + 1 == rules.len();
        unconditional_target(rules[*at]).is_some_and(|target| is_ufw(target) || drops(listing, target, is_last))
    };
    (0..rules.len()).find(is_default).or(policy_drops.then_some(rules.len()))
}

fn unconditional_target(rule: &str) -> Option<&str> {
    let (matches, target) = rule.rsplit_once("-j ").or_else(|| rule.rsplit_once("-g "))?;
    let only_comment = matches.starts_with("-m comment ") && matches.matches("-m ").count() == 1;
    (matches.is_empty() || only_comment).then_some(target)
}

/// Whether the target is DROP, REJECT or a chain that ends in one. A chain that returns some packets to later rules,
/// such as a rate limit, is a specific rule and does not count. iptables refuses loops, so the recursion ends.
fn drops(listing: &str, target: &str, is_last: bool) -> bool {
    if target == "DROP" || target.split(' ').next() == Some("REJECT") {
        return true;
    }
    let rules = rules_of(listing, target);
    for (at, rule) in rules.iter().enumerate() {
        match unconditional_target(rule) {
            Some("ACCEPT" | "RETURN") => return false,
            Some(next) if drops(listing, next, is_last && at + 1 == rules.len()) => return true,
            None if !is_last && rule.ends_with("-j RETURN") => return false,
            _ => {}
        }
    }
    false
}

/// Warnings about the chains that may drop cluster traffic and have no openings.
fn closed_chain_warnings(chains: &[BaseChain], families: &[Family], opened: &[Family]) -> Vec<String> {
    let mut warnings = Vec::new();
    for chain in chains.iter().filter(|chain| chain.filters) {
        let BaseChain { family, table, name, .. } = chain;
        let among = |families: &[Family]| families.iter().any(|it| it.name() == *family);
        let is_open = among(opened) && table == TABLE && matches!(name.as_str(), "FORWARD" | "INPUT");
        // firewalld rejects by a last rule, not by the policy.
        let drops = chain.drops || table == "firewalld" && matches!(name.as_str(), "filter_FORWARD" | "filter_INPUT");
        if drops && !is_open && (*family == "inet" || among(families)) {
            warnings.push(format!(
                "the firewall's nftables chain \"{family} {table} {name}\" drops by default and cannot be opened: \
                 pods, Services and DNS may fail until it accepts the pod and Service ranges"
            ));
        }
    }
    warnings
}

pub async fn remove() -> Result<(), Error> {
    iptables::remove_chains(&[TABLE], |chain| chain == FORWARD || chain == INPUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openings_come_after_specific_rules_and_before_the_default_verdict() {
        let specific = "-d 192.0.2.1/32 -j DROP";
        assert_eq!(jump_position("", &[specific], false), None);
        assert_eq!(jump_position("", &["-j DOCKER-USER", specific], true), Some(2));
        assert_eq!(jump_position("", &[specific, "-j REJECT --reject-with icmp-host-prohibited"], false), Some(1));
        assert_eq!(jump_position("", &["-m comment --comment \"the rest\" -j DROP"], false), Some(0));
        let ufw = ["-j ufw-before-input", "-j ufw-after-input", "-j ufw-after-logging-input", "-j ufw-reject-input"];
        assert_eq!(jump_position("", &ufw, true), Some(2));
    }

    #[test]
    fn a_jump_to_a_chain_that_ends_in_a_drop_is_the_default_verdict() {
        let listing = [
            "-A LOGDROP -m limit --limit 5/min -j LOG",
            "-A LOGDROP -j DROP",
            "-A OUTER -p tcp -j ACCEPT",
            "-A OUTER -j LOGDROP",
            "-A LIMIT -m limit --limit 5/sec -j RETURN",
            "-A LIMIT -j REJECT --reject-with icmp-port-unreachable",
            "-A NESTED -j LIMIT",
            "-A OPEN -j RETURN",
            "-A OPEN -j DROP",
            "-A REJECTED -s 192.0.2.1/32 -j DROP",
        ]
        .join("\n");
        let specific = "-d 192.0.2.1/32 -j LOGDROP";
        for last in ["-j LOGDROP", "-g LOGDROP", "-j OUTER", "-j LIMIT", "-j NESTED"] {
            assert_eq!(jump_position(&listing, &[specific, last], false), Some(1), "{last}");
        }
        assert_eq!(jump_position(&listing, &["-j OUTER", specific], true), Some(0));
        assert_eq!(
            jump_position(&listing, &["-j LIMIT", "-j NESTED", "-j REJECTED", specific, "-j OPEN"], false),
            None
        );
    }

    #[test]
    fn a_drop_policy_that_cannot_be_opened_is_named() {
        let chain = |family, name: &str| BaseChain {
            family,
            table: "filter".into(),
            name: name.into(),
            filters: true,
            drops: true,
        };
        let chains = [chain("ip", "FORWARD"), chain("ip6", "FORWARD"), chain("inet", "forward")];
        let warnings = closed_chain_warnings(&chains, &[Family::V4], &[Family::V4]);
        assert!(matches!(&warnings[..], [only] if only.contains("\"inet filter forward\"")), "{warnings:?}");
        assert!(closed_chain_warnings(&chains, &[Family::V4], &[])[0].contains("\"ip filter FORWARD\""));
    }
}
