//! What one namespace may ask for. A route is copied for each of its matches, hosts and listeners, and node ports are few.

use std::collections::HashMap;

use serde_json::Value;

use super::Fault;
use crate::plan::Plan;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Limit {
    Listeners,
    Ports,
    RouteBytes,
    /// Also a route that attaches to nothing is compared with each listener of its parents.
    Comparisons,
    AuthorityBytes,
    /// The record of the hosts' owners must fit into a ConfigMap.
    HostBytes,
}

/// The limits that a namespace's routes share.
const OF_ROUTES: [Limit; 3] = [Limit::RouteBytes, Limit::Comparisons, Limit::HostBytes];

/// Amounts in the order of [`OF_ROUTES`].
pub type Demand = [usize; 3];

pub fn fits(demand: Demand) -> bool {
    OF_ROUTES.into_iter().zip(demand).all(|(limit, amount)| limit.take(&mut 0, amount).is_ok())
}

#[derive(Default)]
pub struct Usage<'a> {
    granted: HashMap<(&'a str, Limit), usize>,
    demands: HashMap<&'a str, Demand>,
}

impl<'a> Usage<'a> {
    /// Counts the amount if it fits.
    pub fn take(&mut self, namespace: &'a str, limit: Limit, amount: usize) -> Result<(), Fault> {
        if let Some(index) = OF_ROUTES.iter().position(|other| *other == limit) {
            self.demands.entry(namespace).or_default()[index] += amount;
        }
        limit.take(self.granted.entry((namespace, limit)).or_default(), amount)
    }

    pub fn report(self, plan: &mut Plan) {
        for (namespace, demand) in self.demands {
            plan.usage.entry(namespace.to_owned()).or_default().routes = demand;
        }
    }
}

impl Limit {
    pub fn take(self, used: &mut usize, amount: usize) -> Result<(), Fault> {
        let (most, what) = match self {
            Self::Listeners => (2000, "2000 listeners"),
            Self::Ports => (200, "200 ports in the Services of its Gateways"),
            Self::RouteBytes => (64 << 20, "64 MiB of compiled routes"),
            Self::Comparisons => (2_000_000, "2 million pairs of a route's hostname and a listener of its parents"),
            Self::AuthorityBytes => (32 << 20, "32 MiB of CA certificates in use"),
            Self::HostBytes => (256 << 10, "256 KiB of hostnames on ports 80 and 443 of the nodes"),
        };
        if amount > most - *used {
            return Err(Fault::new("LimitExceeded", format!("a namespace may have {what}")));
        }
        *used += amount;
        Ok(())
    }
}

/// Estimates the memory that a route's rules take for one host.
pub fn bytes_of(spec: &Value) -> usize {
    let of_rule = |rule: &Value| {
        let text = rule.to_string();
        let matches = rule["matches"].as_array().map_or(1, Vec::len).max(1);
        let patterns = text.matches("RegularExpression").count() + matches * text.matches("://*").count();
        matches * (512 + text.len()) + patterns * (16 << 10)
    };
    512 + spec["rules"].as_array().into_iter().flatten().map(of_rule).sum::<usize>()
}
