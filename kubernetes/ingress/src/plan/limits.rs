//! What one namespace may ask for. Broad paths are copied into each host, so without limits one Ingress could exhaust
//! the memory of all servers.

use std::{collections::HashMap, sync::Arc};

use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressRule},
};

use super::{Plan, owners::SHARED_WITH};

const LIMITS: [(usize, &str); 3] =
    [(2000, "hosts in rules and TLS entries"), (5000, "paths"), (100, "paths without a host or with a wildcard")];
const MAX_PATH_LENGTH: usize = 512;
/// The annotations are read again for each host.
const MAX_ANNOTATIONS: usize = 500;
const MAX_SHARED_WITH_LENGTH: usize = 8192;

/// Returns the Ingresses that fit, in their order.
pub(super) fn admit(ingresses: &[Arc<Ingress>], plan: &mut Plan) -> Vec<Arc<Ingress>> {
    let mut used: HashMap<&str, [usize; 3]> = HashMap::new();
    let mut admitted = Vec::new();
    for ingress in ingresses {
        let (used, own) = (used.entry(ingress.namespace()).or_default(), usage(ingress));
        let total: [usize; 3] = std::array::from_fn(|index| used[index] + own[index]);
        let mut paths = ingress.spec.rules.iter().filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
        if let Some((_, (limit, what))) = total.iter().zip(LIMITS).find(|(total, (limit, _))| *total > limit) {
            plan.warn(ingress, "LimitExceeded", format!("it is not served: a namespace may have {limit} {what}"));
        } else if paths.any(|path| path.path.len() > MAX_PATH_LENGTH) {
            plan.warn(ingress, "LimitExceeded", format!("it is not served: a path may have {MAX_PATH_LENGTH} bytes"));
        } else if ingress.metadata.annotations.len() > MAX_ANNOTATIONS {
            plan.warn(ingress, "LimitExceeded", format!("it is not served: it may have {MAX_ANNOTATIONS} annotations"));
        } else if ingress.annotation(SHARED_WITH).is_some_and(|guests| guests.len() > MAX_SHARED_WITH_LENGTH) {
            let message = format!("it is not served: {SHARED_WITH} may have {MAX_SHARED_WITH_LENGTH} bytes");
            plan.warn(ingress, "LimitExceeded", message);
        } else {
            *used = total;
            admitted.push(ingress.clone());
        }
    }
    admitted
}

fn usage(ingress: &Ingress) -> [usize; 3] {
    let rules = &ingress.spec.rules;
    let in_tls =
        ingress.spec.tls.iter().map(|tls| if tls.hosts.is_empty() { rules.len().max(1) } else { tls.hosts.len() });
    let paths = |rule: &IngressRule| rule.http.as_ref().map_or(0, |http| http.paths.len());
    let broad = rules.iter().filter(|rule| rule.host.is_empty() || rule.host.starts_with('*'));
    [rules.len() + in_tls.sum::<usize>(), rules.iter().map(paths).sum(), broad.map(paths).sum()]
}
