//! What one namespace may ask for. Broad paths are copied into each host, so without limits one Ingress could exhaust
//! the memory of all servers.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressRule},
};

use super::{Plan, ingress::is_restricted, owners::SHARED_WITH};
use crate::{
    PORTS,
    config::{ANY_HOST, Filter, PathMatch, Route, Site, SiteKey, Source, wildcard_of},
};

const LIMITS: [(usize, &str); 3] =
    [(10_000, "hosts in rules and TLS entries"), (5000, "paths"), (100, "paths without a host or with a wildcard")];
/// Hosts times broad paths.
const MAX_COPIES: usize = 200_000;
const MAX_PATH_LENGTH: usize = 512;
/// The annotations are read again for each host.
const MAX_ANNOTATIONS: usize = 500;
const MAX_SHARED_WITH_LENGTH: usize = 8192;
/// With more starts of paths, a guard takes all requests.
const MAX_STARTS: usize = 32;
const MAX_START_LENGTH: usize = 32;

/// Returns the Ingresses that fit and those that do not, in their order.
pub(super) fn admit(ingresses: &[Arc<Ingress>], plan: &mut Plan) -> (Vec<Arc<Ingress>>, Vec<Arc<Ingress>>) {
    let mut used: HashMap<&str, [usize; 3]> = HashMap::new();
    let (mut admitted, mut refused) = (Vec::new(), Vec::new());
    for ingress in ingresses {
        let (used, own) = (used.entry(ingress.namespace()).or_default(), usage(ingress));
        let total: [usize; 3] = std::array::from_fn(|index| used[index] + own[index]);
        let mut paths = ingress.spec.rules.iter().filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
        let cause =
            if let Some((_, (limit, what))) = total.iter().zip(LIMITS).find(|(total, (limit, _))| *total > limit) {
                format!("a namespace may have {limit} {what}")
            } else if total[0] * total[2] > MAX_COPIES {
                format!("a namespace's hosts times its paths without a host or with a wildcard may be {MAX_COPIES}")
            } else if paths.any(|path| path.path.len() > MAX_PATH_LENGTH) {
                format!("a path may have {MAX_PATH_LENGTH} bytes")
            } else if ingress.metadata.annotations.len() > MAX_ANNOTATIONS {
                format!("it may have {MAX_ANNOTATIONS} annotations")
            } else if ingress.annotation(SHARED_WITH).is_some_and(|guests| guests.len() > MAX_SHARED_WITH_LENGTH) {
                format!("{SHARED_WITH} may have {MAX_SHARED_WITH_LENGTH} bytes")
            } else {
                *used = total;
                admitted.push(ingress.clone());
                continue;
            };
        plan.warn(&**ingress, "LimitExceeded", format!("it is not served: {cause}"));
        refused.push(ingress.clone());
    }
    (admitted, refused)
}

fn usage(ingress: &Ingress) -> [usize; 3] {
    let rules = &ingress.spec.rules;
    let in_tls =
        ingress.spec.tls.iter().map(|tls| if tls.hosts.is_empty() { rules.len().max(1) } else { tls.hosts.len() });
    let paths = |rule: &IngressRule| rule.http.as_ref().map_or(0, |http| http.paths.len());
    let broad = rules.iter().filter(|rule| rule.host.is_empty() || rule.host.starts_with('*'));
    [
        rules.len() + in_tls.sum::<usize>() + super::ingress::further_hosts(ingress).len(),
        rules.iter().map(paths).sum(),
        broad.map(paths).sum(),
    ]
}

/// Gives 503 to what the refused Ingresses restrict, where it would otherwise reach an open route of their namespace.
/// Only those routes can lead to the same Services. The paths of a host share one guard, so guards are bounded too.
pub(super) fn guard(refused: &[Arc<Ingress>], plan: &mut Plan) {
    let mut guards: BTreeMap<(&str, String), (&Ingress, BTreeSet<&str>)> = BTreeMap::new();
    for ingress in refused.iter().filter(|ingress| is_restricted(ingress)) {
        let everything = ingress.spec.default_backend.is_some().then_some("");
        let of_rules = ingress.spec.rules.iter().map(|rule| {
            let paths = rule.http.iter().flat_map(|http| &http.paths).map(|path| literal_start(&path.path));
            (rule.host.as_str(), paths.chain(everything).collect::<Vec<_>>())
        });
        for (host, starts) in of_rules {
            let has_site =
                |host: &String| plan.config.sites.contains_key(&SiteKey { port: PORTS[0], host: host.clone() });
            let site = [Some(host.to_owned()), wildcard_of(host)].into_iter().flatten().find(has_site);
            let key = (ingress.namespace(), site.unwrap_or_else(|| ANY_HOST.to_owned()));
            guards.entry(key).or_insert_with(|| (ingress, BTreeSet::new())).1.extend(starts);
        }
    }
    for ((namespace, host), (ingress, starts)) in guards.into_iter().filter(|(_, (_, starts))| !starts.is_empty()) {
        let path = match starts.len() {
            ..=MAX_STARTS => PathMatch::Pattern(format!("(?i)^(?:{})", Vec::from_iter(starts).join("|"))),
            _ => PathMatch::Any,
        };
        let source = Source {
            kind: "Ingress".into(),
            namespace: namespace.into(),
            name: ingress.name().into(),
            rule: host.clone(),
        };
        let filters = vec![Filter::Respond { status: 503, body: "Service Unavailable\n".into() }];
        let guard = Route { source, path, filters, ..Route::default() };
        for port in PORTS {
            insert_guard(&guard, &SiteKey { port, host: host.clone() }, &mut plan.config.sites);
        }
    }
}

/// Puts the guard before its namespace's routes in the site, and before their copies in the hosts below a broad one.
fn insert_guard(guard: &Route, key: &SiteKey, sites: &mut BTreeMap<SiteKey, Site>) {
    let sources = sites.get(key).into_iter().flat_map(|site| &site.routes).map(|route| &route.source);
    let open: BTreeSet<Source> = sources.filter(|source| source.namespace == guard.source.namespace).cloned().collect();
    let insert = |site: &mut Site| {
        if let Some(first) = site.routes.iter().position(|route| open.contains(&route.source)) {
            site.routes.insert(first, guard.clone());
        }
    };
    if !open.is_empty() && (key.host == ANY_HOST || key.host.starts_with('*')) {
        let is_below =
            |other: &SiteKey| other.port == key.port && other.host.ends_with(key.host.trim_start_matches('*'));
        sites.iter_mut().filter(|(other, _)| is_below(other)).for_each(|(_, site)| insert(site));
    } else if let Some(site) = sites.get_mut(key) {
        insert(site);
    }
}

/// A start of all that a path may stand for, as a prefix or as a pattern. It has no character that needs an escape.
fn literal_start(path: &str) -> &str {
    let (mut depth, has_quoting) = (0, path.contains(['\\', '[']));
    let is_alternative = |it: char| {
        depth += i32::from(it == '(') - i32::from(it == ')');
        it == '|' && (depth <= 0 || has_quoting)
    };
    if path.chars().any(is_alternative) {
        return "";
    }
    let end = path.find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it)).unwrap_or(path.len());
    // These make the character before them optional.
    let end = end.saturating_sub(usize::from(path[end..].starts_with(['?', '*', '{'])));
    // Requests are compared with their slashes merged, and a prefix also stands for itself without the last one.
    path[..end.min(MAX_START_LENGTH)].split("//").next().unwrap_or_default().trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::fixture::{Cluster, decode};

    fn ingress(namespace: &str, name: &str, host: &str, paths: &[&str], annotations: Value) -> Arc<Ingress> {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths =
            Vec::from_iter(paths.iter().map(|path| json!({"path": path, "pathType": "Prefix", "backend": backend})));
        let metadata = json!({"namespace": namespace, "name": name, "annotations": annotations});
        decode(&json!({"metadata": metadata, "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}}))
    }

    #[test]
    fn an_ingress_over_a_limit_keeps_its_recorded_host_and_gets_no_new_one() {
        let long = format!("/{}", "x".repeat(MAX_PATH_LENGTH));
        let ingresses = vec![
            ingress("owner", "old", "old.test", &[&long], json!({})),
            ingress("owner", "new", "new.test", &[&long], json!({})),
            ingress("thief", "thief", "old.test", &["/"], json!({})),
        ];
        let plan = Cluster { ingresses, record: "old.test owner\n".into(), ..Cluster::default() }.plan();
        assert_eq!(plan.record, "old.test owner\n");
        assert_eq!(plan.config.sites[&SiteKey { port: 80, host: "old.test".into() }].routes, []);
    }

    #[test]
    fn an_ingress_over_a_limit_still_closes_what_it_restricts() {
        let long = format!("/{}", "x".repeat(MAX_PATH_LENGTH));
        let restricted = json!({"nginx.ingress.kubernetes.io/auth-url": "https://auth.test/"});
        let ingresses = vec![
            ingress("site", "open", "a.test", &["/"], json!({})),
            ingress("site", "admin", "a.test", &["/admin/", &long], restricted.clone()),
            ingress("site", "unrestricted", "a.test", &["/other", &long], json!({})),
            ingress("stranger", "stranger", "a.test", &["/", &long], restricted),
        ];
        let plan = Cluster { ingresses, ..Cluster::default() }.plan();
        for port in PORTS {
            let routes = &plan.config.sites[&SiteKey { port, host: "a.test".into() }].routes;
            assert_eq!(Vec::from_iter(routes.iter().map(|route| &route.source.name)), ["admin", "open"]);
            assert_eq!(routes[0].path, PathMatch::Pattern(format!("(?i)^(?:/admin|{})", &long[..MAX_START_LENGTH])));
            assert!(matches!(routes[0].filters[..], [Filter::Respond { status: 503, .. }]));
        }
    }

    #[test]
    fn a_wildcards_guard_also_precedes_its_routes_in_other_hosts() {
        let long = format!("/{}", "x".repeat(MAX_PATH_LENGTH));
        let restricted = json!({"nginx.ingress.kubernetes.io/auth-url": "https://auth.test/"});
        let ingresses = vec![
            ingress("site", "open", "*.test", &["/"], json!({})),
            ingress("site", "own", "a.test", &["/own"], json!({})),
            ingress("site", "admin", "*.test", &["/admin", &long], restricted),
        ];
        let plan = Cluster { ingresses, ..Cluster::default() }.plan();
        let routes = &plan.config.sites[&SiteKey { port: 80, host: "a.test".into() }].routes;
        assert_eq!(Vec::from_iter(routes.iter().map(|route| &route.source.name)), ["own", "admin", "open"]);
    }

    #[test]
    fn all_5000_paths_may_share_a_host_and_a_change_sends_only_its_own() {
        let of_path = |index: usize, path: &str| ingress("site", &index.to_string(), "a.test", &[path], json!({}));
        let ingresses = (0..5000).map(|index| of_path(index, &format!("/{index}"))).collect();
        let mut cluster = Cluster { ingresses, ..Cluster::default() };
        let before = cluster.plan();
        cluster.ingresses[7] = of_path(7, "/longer-than-all-others");
        let update = crate::config::Update::between(&before.config, &cluster.plan().config);
        assert_eq!(before.served.len(), 5000);
        assert_eq!(Vec::from_iter(update.sites.iter().map(|(_, site)| site.as_ref().unwrap().routes.len())), [1, 1]);
    }

    #[test]
    fn many_hosts_leave_room_for_fewer_broad_paths() {
        let mut ingresses = vec![ingress("site", "host", "a.test", &["/"], json!({})); 2500];
        ingresses.extend([79, 1].map(|count| ingress("site", "broad", "", &vec!["/"; count], json!({}))));
        let (admitted, refused) = admit(&ingresses, &mut Plan::default());
        assert_eq!((admitted.len(), refused.len()), (2501, 1));
    }

    #[test]
    fn a_literal_start_covers_all_that_a_pattern_matches() {
        let paths = ["/admin(/|$)(.*)", "/api/v[0-9]+", "/files?", "/a|/b", "/a\\(|/b", "/a//b", "/a/", "/é"];
        assert_eq!(paths.map(literal_start), ["/admin", "/api/v", "/file", "", "", "/a", "/a", ""]);
    }
}
