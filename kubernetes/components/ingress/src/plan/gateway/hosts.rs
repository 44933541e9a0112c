//! Hostnames of listeners and routes. A wildcard stands for one or more labels, and [`ANY_HOST`] for every name.

use crate::config::ANY_HOST;

fn covers(wide: &str, narrow: &str) -> bool {
    wide == ANY_HOST || wide == narrow || wide.strip_prefix('*').is_some_and(|domain| narrow.ends_with(domain))
}

/// The hosts that a listener and a route have in common, each once.
pub fn intersect<'a>(listener: &'a str, route: &'a [String]) -> Vec<&'a str> {
    let common = |name: &'a String| match covers(listener, name) {
        true => Some(name.as_str()),
        false => covers(name, listener).then_some(listener),
    };
    let mut hosts: Vec<_> = if route.is_empty() { vec![listener] } else { route.iter().filter_map(common).collect() };
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// The names that cover a host, without itself, the most specific first.
pub fn wider(host: &str) -> impl Iterator<Item = String> {
    let wildcards = host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..]));
    wildcards.chain([ANY_HOST.to_owned()]).filter(move |name| name != host)
}
