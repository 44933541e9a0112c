//! Checks before a start. Each error names the flag or the package that fixes it.

use std::{
    env, io,
    net::{IpAddr, Ipv4Addr, TcpListener},
    path::Path,
};

use anyhow::{Context as _, bail, ensure};
use host::{address, families::HasFamily as _, name};
use ipnet::IpNet;

use crate::{
    options::{self, NodeOptions},
    ranges::Ranges,
};

/// Checks that the programs that a node runs are installed.
pub fn programs(options: &NodeOptions) -> anyhow::Result<()> {
    let mut needed = vec![("ip", "iproute2")];
    if options.container_runtime_endpoint.is_none() && !Path::new(options::CONTAINERD_SOCKET).exists() {
        needed.push(("containerd", "containerd"));
    }
    let path = env::var_os("PATH").unwrap_or_default();
    for (program, package) in needed {
        let is_installed = env::split_paths(&path).any(|directory| directory.join(program).is_file());
        ensure!(is_installed, "{program} is not in PATH: Debian has it in the package {package}");
    }
    Ok(())
}

/// Checks that nothing listens on the port. `setting` is what the error calls it.
pub fn port_is_free(setting: &str, port: u16) -> anyhow::Result<()> {
    match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            bail!("{setting} {port} is in use: stop the cluster or program that listens there")
        }
        bound => bound.map(drop).with_context(|| format!("{setting} {port}")),
    }
}

pub fn tls_names(names: &[String]) -> anyhow::Result<()> {
    for name in names.iter().filter(|name| !name.is_empty()) {
        let host = name.strip_prefix("*.").unwrap_or(name).trim_end_matches('.');
        let is_valid = name.parse::<IpAddr>().is_ok() || name::is_dns_name(&host.replace('_', "x"));
        ensure!(is_valid, "--tls-san {name:?} is neither a DNS name nor an IP address");
    }
    Ok(())
}

/// Checks the ranges by themselves and against each other.
pub fn ranges(ranges: &Ranges) -> anyhow::Result<()> {
    let Ranges { cluster_cidr, service_cidr, cluster_domain } = ranges;
    for (flag, range) in with_flag_names(ranges) {
        if let Some(special) = special_ranges().find(|special| overlap(special, &range)) {
            bail!("{flag} {range} overlaps the reserved range {special}");
        }
    }
    let mismatch =
        || format!("--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr} are of different IP families");
    ensure!(cluster_cidr.len() == service_cidr.len(), mismatch());
    for pods in cluster_cidr.iter() {
        let services = service_cidr.of(pods.family()).with_context(mismatch)?;
        ensure!(!overlap(pods, &services), "--cluster-cidr {pods} and --service-cidr {services} overlap");
        let per_node = node_prefix(pods);
        ensure!(pods.prefix_len() <= per_node, "--cluster-cidr {pods} is too small: each node needs a /{per_node}");
        ensure!(
            services.addr().is_ipv4() || services.prefix_len() >= 64,
            "--service-cidr {services} is too large: at most a /64"
        );
    }
    ranges.dns_addresses()?;
    ensure!(
        name::is_dns_name(cluster_domain.trim_end_matches('.')),
        "--cluster-domain {cluster_domain:?} is not a DNS name"
    );
    Ok(())
}

fn node_prefix(pods: &IpNet) -> u8 {
    if pods.addr().is_ipv4() { 24 } else { 64 }
}

/// Checks an address that was given as `--node-ip`.
pub fn node_ip(address: IpAddr, ranges: &Ranges) -> anyhow::Result<()> {
    ensure!(
        !special_ranges().any(|special| special.contains(&address)),
        "--node-ip {address} cannot be reached from pods and other nodes"
    );
    ensure!(
        ranges.cluster_cidr.of(address.family()).is_some(),
        "--node-ip {address} and --cluster-cidr {} are of different IP families",
        ranges.cluster_cidr
    );
    for (flag, range) in with_flag_names(ranges) {
        ensure!(!range.contains(&address), "--node-ip {address} is inside {flag} {range}");
    }
    ensure!(
        address::is_local(address, &network::floating::held())?,
        "--node-ip {address} is not an address of this machine"
    );
    Ok(())
}

/// Checks the ranges against the machine's own addresses. A conflict is an error for a new cluster. An existing one
/// gets a warning, since a laptop that visits such a network must still start.
pub fn host_networks(ranges: &Ranges, is_new: bool) -> anyhow::Result<()> {
    for pods in ranges.cluster_cidr.iter().filter(|pods| is_new && pods.prefix_len() == node_prefix(pods)) {
        tracing::warn!("--cluster-cidr {pods} has room for only one node, and cannot be changed later");
    }
    for interface in if_addrs::get_if_addrs()?.iter().filter(|interface| !is_the_clusters(&interface.name)) {
        for (flag, range) in with_flag_names(ranges).filter(|(_, range)| range.contains(&interface.ip())) {
            let conflict = format!("{flag} {range} contains {}, the address of {}", interface.ip(), interface.name);
            ensure!(!is_new, "{conflict}: choose another range");
            tracing::warn!("{conflict}");
        }
    }
    Ok(())
}

/// Whether an interface of this name may have addresses of the cluster's ranges.
pub fn is_the_clusters(name: &str) -> bool {
    name == "lo" || ["cni", "flannel", "rudder-wg", "veth"].iter().any(|ours| name.starts_with(ours))
}

pub fn with_flag_names(ranges: &Ranges) -> impl Iterator<Item = (&'static str, IpNet)> {
    let pods = ranges.cluster_cidr.iter().map(|range| ("--cluster-cidr", *range));
    pods.chain(ranges.service_cidr.iter().map(|range| ("--service-cidr", *range)))
}

/// Unspecified, loopback, link-local and multicast addresses.
fn special_ranges() -> impl Iterator<Item = IpNet> {
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "::/64", "fe80::/10", "ff00::/8"]
        .into_iter()
        .map(|range| range.parse().expect("a valid literal"))
}

pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges_of(pods: &str, services: &str, domain: &str) -> Ranges {
        Ranges {
            cluster_cidr: pods.parse().unwrap(),
            service_cidr: services.parse().unwrap(),
            cluster_domain: domain.into(),
        }
    }

    #[test]
    fn impossible_ranges_are_refused_by_their_flag() {
        for (pods, services, domain, expected) in [
            ("10.244.0.0/16", "10.244.8.0/24", "a", "--service-cidr 10.244.8.0/24 overlap"),
            ("10.96.1.0/24", "10.96.0.0/16", "a", "--service-cidr 10.96.0.0/16 overlap"),
            ("10.244.0.0/25", "10.96.0.0/16", "a", "--cluster-cidr 10.244.0.0/25 is too small"),
            ("10.244.0.0/16", "10.96.0.0/29", "a", "--service-cidr 10.96.0.0/29 is too small"),
            ("10.244.0.0/16", "fd00::/108", "a", "different IP families"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16", "a", "different IP families"),
            ("10.244.0.0/16", "10.96.0.0/16,fd00::/108", "a", "different IP families"),
            ("10.244.0.0/16,fd01::/56", "fd01::/108,10.96.0.0/16", "a", "--service-cidr fd01::/108 overlap"),
            ("10.244.0.0/16,fd01::/80", "10.96.0.0/16,fd00::/108", "a", "--cluster-cidr fd01::/80 is too small"),
            ("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd00::/126", "a", "--service-cidr fd00::/126 is too small"),
            ("fd01::/56", "fd00::/56", "a", "--service-cidr fd00::/56 is too large"),
            ("127.1.0.0/16", "10.96.0.0/16", "a", "--cluster-cidr 127.1.0.0/16 overlaps"),
            ("10.244.0.0/16", "0.0.0.0/0", "a", "--service-cidr 0.0.0.0/0 overlaps"),
            ("10.244.0.0/16", "10.96.0.0/16", "a b", "--cluster-domain"),
        ] {
            let error = ranges(&ranges_of(pods, services, domain)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        ranges(&ranges_of("10.244.0.0/24", "10.96.0.0/28", "cluster.local")).unwrap();
        ranges(&ranges_of("fd01::/56", "fd00::/108", "cluster.local")).unwrap();
        ranges(&ranges_of("10.244.0.0/16,fd01::/56", "fd00::/108,10.96.0.0/16", "cluster.local")).unwrap();
    }

    #[test]
    fn impossible_node_addresses_are_refused() {
        let ranges = ranges_of("10.244.0.0/16", "10.96.0.0/16", "cluster.local");
        for (address, expected) in [
            ("127.0.0.1", "cannot be reached"),
            ("0.0.0.0", "cannot be reached"),
            ("fd00::1", "different IP families"),
            ("10.244.0.1", "is inside --cluster-cidr"),
            ("203.0.113.77", "not an address of this machine"),
        ] {
            let error = node_ip(address.parse().unwrap(), &ranges).unwrap_err().to_string();
            assert!(error.starts_with("--node-ip") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn certificate_names_are_hosts_or_addresses() {
        tls_names(&["api.example".into(), "*.example".into(), "fd00::1".into(), String::new()]).unwrap();
        assert!(tls_names(&["https://api.example:6443".into()]).unwrap_err().to_string().contains("--tls-san"));
    }
}
