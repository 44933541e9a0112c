//! What one namespace may ask for. A route is copied for each of its matches, hosts and listeners, and node ports are few.

use std::collections::HashMap;

use serde_json::Value;

use super::Fault;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Limit {
    Listeners,
    Ports,
    RouteBytes,
    /// The record of the hosts' owners must fit into a ConfigMap.
    HostBytes,
}

#[derive(Default)]
pub struct Usage<'a>(HashMap<(&'a str, Limit), usize>);

impl<'a> Usage<'a> {
    /// Counts the amount if it fits.
    pub fn take(&mut self, namespace: &'a str, limit: Limit, amount: usize) -> Result<(), Fault> {
        let (most, what) = match limit {
            Limit::Listeners => (2000, "2000 listeners"),
            Limit::Ports => (200, "200 ports in the Services of its Gateways"),
            Limit::RouteBytes => (64 << 20, "64 MiB of compiled routes"),
            Limit::HostBytes => (256 << 10, "256 KiB of hostnames on ports 80 and 443 of the nodes"),
        };
        let used = self.0.entry((namespace, limit)).or_default();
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
        let (text, matches) = (rule.to_string(), rule["matches"].as_array().map_or(1, Vec::len).max(1));
        let patterns = text.matches("RegularExpression").count() + matches * text.matches("://*").count();
        matches * (512 + text.len()) + patterns * (16 << 10)
    };
    512 + spec["rules"].as_array().into_iter().flatten().map(of_rule).sum::<usize>()
}
