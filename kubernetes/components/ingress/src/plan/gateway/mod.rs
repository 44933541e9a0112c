//! Compiles Gateways and their routes into the route table.
//!
//! | step | modules |
//! |---|---|
//! | decode the objects | `types`, `objects` |
//! | accept listeners, and attach routes to them | `listeners`, `attach`, `hosts`, `limits` |
//! | make a site for each host of a listener | `sites`, `tls`, `service`, and for ports 80 and 443 of the nodes `shared`, `kept` |
//! | compile the routes into those sites | `rules`, `matches`, `filters`, `backends`, `references` |
//! | tell the controller | `outcome` |

mod attach;
mod backends;
mod filters;
mod hosts;
mod kept;
mod limits;
mod listeners;
mod matches;
mod objects;
mod outcome;
mod references;
mod rules;
mod service;
mod shared;
mod sites;
#[cfg(test)]
pub mod tests;
mod tls;
pub mod types;

pub use self::{
    attach::Attached,
    kept::{keep_hosts, listener_hosts},
    limits::{Demand, fits},
    objects::*,
    outcome::*,
    references::Bundles,
    rules::backends_of,
    service::*,
    shared::claims,
};
use self::{
    backends::{Backends, Via},
    rules::Compiled,
    shared::Shared,
    sites::Sites,
};
use super::{Input, Plan, owners::Owners};

pub fn add(input: &Input<'_>, attached: Attached<'_>, owners: &Owners, plan: &mut Plan) {
    kept::close_wildcards(owners, plan);
    if !input.gateways.is_used() {
        return;
    }
    let Attached { mut gateways, routes, usage } = attached;
    usage.report(plan);
    let mut sites = Sites::new(Shared::new(input, owners));
    let mut backends = Backends::new(input);
    let mut certificates = Vec::new();
    for (index, entry) in gateways.iter_mut().enumerate() {
        sites.add_gateway(input, index, entry, plan);
        certificates.push(sites::client_certificate(input, entry, plan));
    }
    for (route, attachments) in routes {
        let mut parents = Vec::new();
        let mut unattached = None;
        let mut repeated = None;
        for attach::Attachment { index, gateway, listeners } in attachments {
            let entry = &gateways[gateway];
            let client_certificate = &certificates[gateway];
            // With and without passthrough.
            let mut versions: [Option<Compiled>; 2] = [None, None];
            let mut conflict = None;
            let mut has_host = false;
            for (id @ (_, parent, listener), hosts) in listeners.iter().flatten() {
                let is_passthrough = entry.parents[*parent].listeners[*listener].spec.is_passthrough();
                let via = Via { gateway: &entry.gateway().key, client_certificate, is_passthrough };
                let compiled = versions[usize::from(is_passthrough)]
                    .get_or_insert_with(|| rules::compile(route, Some(via), &mut backends, plan));
                for host in hosts {
                    match sites.add_route(*id, host, compiled, plan) {
                        Ok(()) => has_host = true,
                        Err(message) => conflict = Some(Fault::new("HostConflict", message)),
                    }
                }
            }
            let compiled = match (versions.iter().flatten().next(), &listeners) {
                (Some(compiled), _) => compiled,
                // A rejected route counts against no limit, so its matches are not compiled.
                (None, Err(_)) => unattached.get_or_insert_with(|| rules::references(route, &mut backends, plan)),
                (None, Ok(_)) => repeated.get_or_insert_with(|| rules::compile(route, None, &mut backends, plan)),
            };
            let invalid = compiled.invalid.as_ref().map(|message| Fault::new("UnsupportedValue", message));
            let mut rejected = listeners.err();
            let mut dropped = None;
            for (fault, is_partial) in [(conflict, has_host), (invalid, compiled.has_valid_rule)] {
                let slot = if is_partial { &mut dropped } else { &mut rejected };
                *slot = slot.take().or(fault);
            }
            let is_notable = |it: &&Fault| matches!(it.reason, "UnsupportedValue" | "LimitExceeded");
            if let Some(fault) = rejected.iter().chain(&dropped).find(is_notable) {
                plan.warn(route.subject(), fault.reason, fault.message.clone());
            }
            let dropped = dropped.filter(|_| rejected.is_none());
            parents.push(ParentOutcome { index, rejected, unresolved: compiled.unresolved.clone(), dropped });
        }
        plan.gateway.routes.insert(route.id(), (route.clone(), parents));
    }
    sites.shared.warn_ingresses(input, plan);
    sites.finish(plan);
    plan.gateway.policies = backends.finish();
    let outcomes = gateways.into_iter().zip(certificates).map(|(entry, it)| sites::outcome(entry, it.err()));
    plan.gateway.gateways = outcomes.collect();
}
