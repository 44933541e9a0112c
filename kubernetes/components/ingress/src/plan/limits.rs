//! What one namespace may ask for. Broad paths are copied into each host, so without limits one Ingress could exhaust
//! the memory of all servers.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressRule},
};

use super::{
    Plan, gateway,
    ingress::{BUDGET, aliases, patterns, restricted_starts},
    owners::SHARED_WITH,
};
use crate::{
    PORTS,
    config::{ANY_HOST, Filter, PathMatch, Route, Site, SiteKey, Source, wildcard_of},
    pattern,
};

const LIMITS: [(usize, &str); 3] =
    [(10_000, "hosts in rules and TLS entries"), (5000, "paths"), (100, "paths without a host or with a wildcard")];
/// Hosts times broad paths.
const MAX_COPIES: usize = 200_000;
const MAX_PATH_LENGTH: usize = 512;
/// For the different patterns of a namespace, each at its largest.
const MAX_PATTERN_BYTES: usize = 64 << 20;
/// The annotations are read again for each host.
const MAX_ANNOTATIONS: usize = 500;
const MAX_SHARED_WITH_LENGTH: usize = 8192;
/// With more starts of paths, a guard takes all requests.
const MAX_STARTS: usize = 32;
const MAX_START_LENGTH: usize = 32;

/// What a namespace's Ingresses and routes count against its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// In the order of [`LIMITS`].
    counts: [usize; 3],
    pattern_bytes: usize,
    /// Against [`BUDGET`].
    pub filter_bytes: usize,
    /// The Ingresses that are over a limit. They count for nothing else.
    refused: usize,
    /// What its routes ask for, whether they get it or not.
    pub routes: gateway::Demand,
}

impl Usage {
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, usize::saturating_add)
    }

    pub fn minus(self, other: Self) -> Self {
        self.combine(other, usize::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(usize, usize) -> usize) -> Self {
        Self {
            counts: std::array::from_fn(|index| operation(self.counts[index], other.counts[index])),
            pattern_bytes: operation(self.pattern_bytes, other.pattern_bytes),
            filter_bytes: operation(self.filter_bytes, other.filter_bytes),
            refused: operation(self.refused, other.refused),
            routes: std::array::from_fn(|index| operation(self.routes[index], other.routes[index])),
        }
    }

    /// Whether no limit has had an effect on a plan with this usage.
    pub fn fits(&self) -> bool {
        self.refused == 0 && self.filter_bytes <= BUDGET && self.excess().is_none() && gateway::fits(self.routes)
    }

    /// Says which of the limits that refuse Ingresses it is over.
    fn excess(&self) -> Option<String> {
        let counts = self.counts;
        if let Some((_, (limit, what))) = counts.iter().zip(LIMITS).find(|(count, (limit, _))| *count > limit) {
            Some(format!("a namespace may have {limit} {what}"))
        } else if counts[0] * counts[2] > MAX_COPIES {
            Some(format!("a namespace's hosts times its paths without a host or with a wildcard may be {MAX_COPIES}"))
        } else if self.pattern_bytes > MAX_PATTERN_BYTES {
            Some(format!("a namespace's patterns may take {} MiB, which is about 1,900", MAX_PATTERN_BYTES >> 20))
        } else {
            None
        }
    }
}

/// Returns the Ingresses that fit and those that do not, in their order.
pub(super) fn admit(ingresses: &[Arc<Ingress>], plan: &mut Plan) -> (Vec<Arc<Ingress>>, Vec<Arc<Ingress>>) {
    let mut compiled: HashMap<&str, HashSet<Cow<'_, str>>> = HashMap::new();
    let mut admitted = Vec::new();
    let mut refused = Vec::new();
    for ingress in ingresses {
        let used = plan.usage.entry(ingress.namespace().to_owned()).or_default();
        let mut paths = ingress.spec.rules.iter().filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
        let known = compiled.entry(ingress.namespace()).or_default();
        let new: HashSet<_> = patterns(ingress).filter(|text| !known.contains(text)).collect();
        let pattern_bytes = new.iter().map(|text| pattern::max_size(text)).sum();
        let total = used.plus(Usage { counts: counts(ingress), pattern_bytes, ..Usage::default() });
        let cause = if let Some(cause) = total.excess() {
            cause
        } else if paths.any(|path| path.path.len() > MAX_PATH_LENGTH) {
            format!("a path may have {MAX_PATH_LENGTH} bytes")
        } else if ingress.metadata.annotations.len() > MAX_ANNOTATIONS {
            format!("it may have {MAX_ANNOTATIONS} annotations")
        } else if ingress.annotation(SHARED_WITH).is_some_and(|guests| guests.len() > MAX_SHARED_WITH_LENGTH) {
            format!("{SHARED_WITH} may have {MAX_SHARED_WITH_LENGTH} bytes")
        } else {
            *used = total;
            known.extend(new);
            admitted.push(ingress.clone());
            continue;
        };
        used.refused += 1;
        plan.warn(&**ingress, "LimitExceeded", format!("it is not served: {cause}"));
        refused.push(ingress.clone());
    }
    (admitted, refused)
}

fn counts(ingress: &Ingress) -> [usize; 3] {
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
pub(super) fn guard(admitted: &[Arc<Ingress>], refused: &[Arc<Ingress>], plan: &mut Plan) {
    if refused.is_empty() {
        return;
    }
    let sites = &mut plan.config.sites;
    let names = BTreeSet::from_iter(sites.keys().filter(|key| key.port == PORTS[0]).map(|key| key.host.clone()));
    let mut aliases_of: HashMap<&str, BTreeSet<String>> = HashMap::new();
    for (alias, host) in admitted.iter().flat_map(|ingress| aliases(ingress)) {
        aliases_of.entry(host).or_default().insert(alias);
    }
    let with_aliases = |host: &String| {
        Vec::from_iter([host].into_iter().chain(aliases_of.get(&**host).into_iter().flatten()).cloned())
    };
    // The sites that inherit the paths of each broad host.
    let mut heirs: HashMap<String, BTreeSet<String>> = HashMap::new();
    for name in &names {
        for broad in wildcard_of(name).into_iter().chain([ANY_HOST.to_owned()]).filter(|broad| broad != name) {
            heirs.entry(broad).or_default().extend(with_aliases(name));
        }
    }

    let mut guards: BTreeMap<(&str, String, Before), (&Ingress, BTreeSet<&str>)> = BTreeMap::new();
    for ingress in refused {
        for (host, starts) in restricted_starts(ingress) {
            let site = [Some(host.clone()), wildcard_of(&host)].into_iter().flatten().find(|it| names.contains(it));
            let routes = (site.unwrap_or_else(|| ANY_HOST.to_owned()), Before::Routes);
            let defaults = heirs.contains_key(&host).then_some((host, Before::Defaults));
            for (host, before) in defaults.into_iter().chain([routes]) {
                // A prefix also stands for itself without the last slash.
                let starts =
                    starts.iter().map(|start| start[..start.len().min(MAX_START_LENGTH)].trim_end_matches('/'));
                let key = (ingress.namespace(), host, before);
                guards.entry(key).or_insert_with(|| (ingress, BTreeSet::new())).1.extend(starts);
            }
        }
    }
    for ((namespace, host, before), (ingress, starts)) in guards.into_iter().filter(|(_, (_, it))| !it.is_empty()) {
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
        let heirs = heirs.get(&host).into_iter().flatten();
        // The site of unknown hosts may lack a namespace's routes on port 443, though named hosts inherit them there.
        let plain = sites.get(&SiteKey { port: PORTS[0], host: host.clone() });
        let sources = plain.into_iter().flat_map(|site| &site.routes).map(|route| &route.source);
        let own: BTreeSet<Source> = sources.filter(|source| source.namespace == namespace).cloned().collect();
        for port in PORTS {
            if before == Before::Defaults {
                let is_default = |route: &Route| route.path == PathMatch::Any && !route.targets.is_empty();
                insert_guard(&guard, port, heirs.clone(), is_default, sites);
                continue;
            }
            if !own.is_empty() {
                insert_guard(&guard, port, heirs.clone(), |route| own.contains(&route.source), sites);
            }
            insert_guard(&guard, port, &with_aliases(&host), |_| true, sites);
        }
    }
}

/// What a guard precedes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Before {
    /// The routes of its site and that site's aliases, and their copies in the hosts below a broad one.
    Routes,
    /// The default backends of the hosts below a broad one, which come after its paths.
    Defaults,
}

/// Puts the guard before the first of its namespace's routes that `is_behind` chooses in each site.
fn insert_guard<'a>(
    guard: &Route,
    port: u16,
    hosts: impl IntoIterator<Item = &'a String>,
    is_behind: impl Fn(&Route) -> bool,
    sites: &mut BTreeMap<SiteKey, Site>,
) {
    let is_behind = |route: &Route| route.source.namespace == guard.source.namespace && is_behind(route);
    for host in hosts {
        if let Some(site) = sites.get_mut(&SiteKey { port, host: host.clone() })
            && let Some(first) = site.routes.iter().position(is_behind)
        {
            site.routes.insert(first, guard.clone());
        }
    }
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
        assert_eq!(plan.record(), "old.test owner\n");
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
    fn a_guard_covers_aliases_and_all_of_a_host_with_client_certificates() {
        let long = format!("/{}", "x".repeat(MAX_PATH_LENGTH));
        let alias = "nginx.ingress.kubernetes.io/server-alias";
        let restricted = json!({"nginx.ingress.kubernetes.io/auth-tls-secret": "site/ca", alias: "c.test"});
        let ingresses = vec![
            ingress("site", "open", "a.test", &["/"], json!({alias: "b.test"})),
            ingress("site", "own", "c.test", &["/"], json!({})),
            ingress("site", "admin", "a.test", &[&long], restricted),
        ];
        let plan = Cluster { ingresses, ..Cluster::default() }.plan();
        for host in ["a.test", "b.test", "c.test"] {
            let first = &plan.config.sites[&SiteKey { port: 443, host: host.into() }].routes[0];
            let PathMatch::Pattern(text) = &first.path else { panic!("{host}: {first:?}") };
            assert_eq!(pattern::Pattern::new(text).unwrap().is_match(b"/other"), Ok(true), "{host}");
        }
    }

    #[test]
    fn only_different_patterns_count_against_a_namespace() {
        let of = |namespace: &str, index: usize| {
            let regex = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
            let annotations = if namespace == "literal" { json!({}) } else { regex };
            ingress(namespace, "web", "a.test", &[&format!("/{index}/(.*)")], annotations)
        };
        let ingresses: Vec<_> =
            (0..2100).flat_map(|index| [of("many", index), of("same", 0), of("literal", index)]).collect();
        let (_, refused) = admit(&ingresses, &mut Plan::default());
        assert!((1..200).contains(&refused.len()) && refused.iter().all(|it| it.namespace() == "many"));
    }
}
