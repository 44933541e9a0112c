//! The HTTP proxy of image pulls. containerd makes them, so its environment decides whether they use one.

use std::env;

use cluster_config::ranges::Ranges;
use tokio::net::UnixStream;

use super::environment::Environment;

const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
/// Go reads the first of these that is not empty.
pub(super) const NO_PROXY_VARIABLES: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// The `NO_PROXY` of a containerd that Rudder starts, if there is a proxy: the user's, and the cluster's own addresses
/// and names. No proxy can reach a registry in the cluster, or the API's Service, which CNI plugins call.
pub(crate) fn exemptions(ranges: &Ranges) -> Option<String> {
    with_cluster(own_variable, ranges)
}

/// Warns if Rudder has a proxy and the containerd at the other end of `socket` has none. A proxy's URL may have a
/// password, so it is not logged.
pub(super) fn warn_if_unused(socket: &UnixStream) {
    if has_proxy(own_variable) && Environment::of_peer(socket).is_some_and(|peer| !has_proxy(|name| peer.get(name))) {
        tracing::warn!(
            "image pulls do not use the HTTP proxy: containerd was started without HTTPS_PROXY or HTTP_PROXY. \
             See \"Pulling through an HTTP proxy\" in configuration.md"
        );
    }
}

fn own_variable(name: &str) -> Option<String> {
    env::var(name).ok()
}

fn has_proxy(variable: impl Fn(&str) -> Option<String>) -> bool {
    PROXY_VARIABLES.into_iter().filter_map(variable).any(|value| !value.is_empty())
}

fn with_cluster(variable: impl Fn(&str) -> Option<String>, ranges: &Ranges) -> Option<String> {
    let given = NO_PROXY_VARIABLES.into_iter().filter_map(&variable).find(|value| !value.is_empty());
    // Programs other than Go's accept `*` only as the whole value.
    if !has_proxy(variable) || given.as_deref() == Some("*") {
        return None;
    }
    let mut entries = Vec::from_iter(given);
    entries.extend(ranges.both().iter().map(ToString::to_string));
    entries.extend([".svc".to_owned(), format!(".{}", ranges.cluster_domain)]);
    Some(entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_is_added_to_the_users_exemptions() {
        let ranges = Ranges {
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            cluster_domain: "cluster.local".into(),
        };
        let cluster = "10.244.0.0/16,10.96.0.0/16,.svc,.cluster.local";
        for (block, expected) in [
            ("NO_PROXY=a\0HTTP_PROXY=\0HTTPS_PROXY_X=p\0", None),
            ("HTTPS_PROXY=p\0NO_PROXY=*\0", None),
            ("http_proxy=p\0", Some(cluster.to_owned())),
            ("HTTP_PROXY=p\0no_proxy=b\0NO_PROXY=a\0", Some(format!("a,{cluster}"))),
            ("HTTP_PROXY=p\0no_proxy=b\0NO_PROXY=\0", Some(format!("b,{cluster}"))),
        ] {
            assert_eq!(with_cluster(|name| Environment(block.into()).get(name), &ranges), expected, "{block:?}");
        }
    }
}
