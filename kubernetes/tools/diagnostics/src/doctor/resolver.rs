//! The name servers of the cluster's DNS and of pods. No query is sent.

use std::{fs, net::SocketAddr, path::Path};

use cluster_config::ranges::Ranges;
use network::inspect::{forwarding_servers, name_servers};

use super::{Outcome, ports, setup::Setup};
use crate::findings::Finding;

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let is_local = |server: &SocketAddr| server.ip().is_loopback() || server.ip().is_unspecified();
    let path = setup.kubelet.resolv_conf.as_deref().unwrap_or(Path::new("/etc/resolv.conf"));
    let own = forwarding_servers(&fs::read_to_string(path).unwrap_or_default());
    let file = path.display();
    let listeners = ports::listeners()?;
    let is_served = |server: &SocketAddr| listeners.iter().any(|it| it.protocol == "udp" && it.overlaps(*server));
    let no_names = "so no names outside the cluster are resolved";
    let mut findings = Vec::new();
    if own.is_empty() {
        let cure = "add a `nameserver` line. A network without DNS needs nothing";
        findings.push(Finding::warning(format!("{file} has no name server, {no_names}"), cure));
    } else if own.iter().all(|server| is_local(server) && !is_served(server)) {
        findings.push(Finding::error(
            format!("nothing listens on {}, which {file} names, {no_names}", own[0]),
            format!("start the local resolver, such as systemd-resolved, or put another server into {file}"),
        ));
    }
    let ranges = setup.ranges.as_ref().map_or_else(Vec::new, Ranges::both);
    if !own.is_empty() && own.iter().all(|server| ranges.iter().any(|range| range.contains(&server.ip()))) {
        findings.push(Finding::error(
            format!("the name server {} in {file} is inside the cluster's ranges", own[0].ip()),
            "name a server outside the cluster, or choose other ranges before the first start",
        ));
    }
    let give_file = "write reachable name servers into a file, and give it as --kubelet-arg resolv-conf=FILE";
    match kubelet::inspect::pod_resolv_conf(&setup.kubelet).map(|text| name_servers(&text.unwrap_or_default())) {
        Err(error) => findings.push(Finding::error(format!("pods cannot inherit {error}"), give_file)),
        Ok(servers) if !servers.is_empty() && servers.iter().all(is_local) => {
            let server = servers[0].ip();
            let message =
                format!("pods with dnsPolicy Default get the name server {server}, which is their own loopback");
            findings.push(Finding::warning(message, give_file));
        }
        Ok(_) => {}
    }
    let addresses: Vec<String> = own.iter().map(|server| server.ip().to_string()).collect();
    Ok(Outcome::new(format!("{} (no query was sent)", addresses.join(", ")), findings))
}
