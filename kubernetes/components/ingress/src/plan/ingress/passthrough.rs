//! The last word on `ssl-passthrough`. It reads a site's finished routes, so a restriction counts wherever it is from.

use std::{collections::HashSet, sync::Arc};

use api_types::{ApiObject as _, networking::Ingress};

use super::{
    annotations::{INVALID, NGINX},
    nginx::access::has_all_addresses,
};
use crate::{
    config::{Filter, PathMatch, Route, Site, Stream},
    plan::Plan,
};

pub const BYPASSES: &str = "would bypass a restriction of the host";

/// Leaves each site that has both a stream and routes with one of them. It must run after all guards are in place, and
/// before Gateways add their sites.
pub fn settle_passthrough(ingresses: &[Arc<Ingress>], plan: &mut Plan) {
    let mut withdrawn = HashSet::new();
    for site in plan.config.sites.values_mut() {
        let Some(stream) = site.stream.take() else { continue };
        if bypasses(&stream, site) {
            withdrawn.insert((stream.source.namespace, stream.source.name));
        } else {
            *site = Site { stream: Some(stream), ..Site::default() };
        }
    }
    if withdrawn.is_empty() {
        return;
    }
    for ingress in ingresses {
        if withdrawn.contains(&(ingress.namespace().to_owned(), ingress.name().to_owned())) {
            warn(ingress, BYPASSES, plan);
        }
    }
}

pub fn warn(ingress: &Ingress, cause: &str, plan: &mut Plan) {
    plan.warn(ingress, INVALID, format!("{NGINX}ssl-passthrough {cause}, so it has no effect"));
}

/// Whether a request can reach a route with a restriction that the stream lacks.
fn bypasses(stream: &Stream, site: &Site) -> bool {
    let reachable = site.routes.split_inclusive(takes_all).next().unwrap_or_default();
    let mut filters = site.script.as_deref().into_iter().chain(reachable).flat_map(|route| &route.filters);
    filters.any(|filter| filter.restricts() && !admits_all(filter) && !stream.filters.contains(filter))
}

fn takes_all(route: &Route) -> bool {
    let is_root = matches!(&route.path, PathMatch::Prefix(prefix) if prefix.is_empty());
    route.conditions.is_empty() && (is_root || route.path == PathMatch::Any)
}

/// cert-manager's solvers have such a list.
fn admits_all(filter: &Filter) -> bool {
    matches!(filter, Filter::Addresses { allow: Some(allow), deny } if deny.is_empty() && has_all_addresses(allow))
}
