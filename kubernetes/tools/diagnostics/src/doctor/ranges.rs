//! The pod and Service ranges against the machine's addresses and routes.

use cluster_config::{
    built_ins::BuiltIn,
    preflight::{self, overlap},
};
use ipnet::IpNet;
use network::inspect::{self, Route};

use super::{Outcome, setup::Setup, wait};
use crate::findings::{Finding, Severity, some_of};

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let Some(ranges) = &setup.ranges else { return Ok(Outcome::skipped("the cluster's ranges are not known")) };
    let is_new = setup.machine.is_none() && setup.servers.is_empty();
    let mut routes = wait(inspect::foreign_routes())?;
    // VPNs replace the default route by its two halves.
    routes.retain(|route| route.destination.prefix_len() > 1 && !preflight::is_the_clusters(&route.device));
    let move_it = "the cluster's ranges cannot be changed, so remove that network or move it to other addresses";
    let mut findings = Vec::new();
    let has_own_network = setup.runs(BuiltIn::PodNetwork) && !setup.runtime.has_foreign_network();
    for (flag, range) in preflight::with_flag_names(ranges) {
        let is_for_pods = ranges.cluster_cidr.contains(&range);
        let is_inside = |route: &Route| range.contains(&route.destination);
        // Another pod network has routes of its own in the pod range.
        let is_expected = |route: &Route| is_for_pods && !has_own_network && is_inside(route);
        let conflicts: Vec<&Route> =
            routes.iter().filter(|route| overlap(&range, &route.destination) && !is_expected(route)).collect();
        if conflicts.is_empty() {
            continue;
        }
        let is_fatal = conflicts.iter().any(|route| is_inside(route) && (is_for_pods || route.is_connected));
        let described: Vec<String> = conflicts.iter().map(|route| describe(route)).collect();
        let effect = if is_fatal { "traffic goes to the wrong one" } else { "it hides machines of that network" };
        let message = format!("{flag} {range} overlaps the route to {}: {effect}", some_of(&described));
        let taken: Vec<IpNet> = routes.iter().map(|route| route.destination).chain(ranges.both()).collect();
        let cure = match free_range(range, &taken, is_for_pods) {
            _ if !is_new && !is_fatal => format!("narrow that route, and use no address of {range} on that network"),
            _ if !is_new => move_it.to_owned(),
            Some(free) => format!("choose another range before the first start, such as {flag} {free}"),
            None => "choose another range before the first start".to_owned(),
        };
        findings.push(Finding::new(Severity::error_if(is_fatal), message, cure));
    }
    if let Err(error) = preflight::host_networks(ranges, true)
        && has_own_network
        && Severity::of(&findings) < Severity::Error
    {
        let conflict = error.to_string().trim_end_matches(": choose another range").to_owned();
        findings.push(Finding::error(conflict, if is_new { "choose another range" } else { move_it }));
    }
    Ok(Outcome::new(format!("pods {}, Services {}", ranges.cluster_cidr, ranges.service_cidr), findings))
}

fn describe(Route { destination, device, .. }: &Route) -> String {
    if device.is_empty() { destination.to_string() } else { format!("{destination} on {device}") }
}

/// A private range of the same size. Pods and Services get theirs from different blocks, so the two never overlap.
fn free_range(like: IpNet, taken: &[IpNet], is_for_pods: bool) -> Option<IpNet> {
    let blocks = match is_for_pods {
        true => ["10.192.0.0/10", "172.24.0.0/14", "fd00:11::/32"],
        false => ["10.128.0.0/10", "172.28.0.0/14", "fd00:12::/32"],
    };
    let blocks = blocks.iter().filter_map(|block| block.parse::<IpNet>().ok());
    let blocks = blocks.filter(|block| block.addr().is_ipv4() == like.addr().is_ipv4());
    let mut candidates = blocks.filter_map(|block| block.subnets(like.prefix_len()).ok()).flat_map(|all| all.take(64));
    candidates.find(|candidate| taken.iter().all(|other| !overlap(candidate, other)))
}
