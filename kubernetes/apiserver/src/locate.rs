//! Where a service of the cluster is reached, for webhooks and aggregated servers.

use std::net::IpAddr;

use rand::seq::IndexedRandom;
use schema::ObjectExt;

use crate::{Status, View};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    ClusterIp,
    /// Works on a machine without a service proxy, too.
    Endpoint,
}

/// Host and port, or a condition's reason and message.
pub async fn locate(
    view: &dyn View,
    namespace: &str,
    name: &str,
    port: u16,
    route: Route,
) -> Result<(String, u16), (&'static str, String)> {
    let missing = |status: Status| match status.code {
        404 => ("ServiceNotFound", format!("service/{name} in {namespace:?} is not present")),
        _ => ("ServiceAccessError", format!("service/{name} in {namespace:?} cannot be checked due to: {status}")),
    };
    let found = view.get("", "services", namespace, name).await.map_err(missing)?;
    if found["spec"]["type"] == "ExternalName" {
        return Ok((found.text("/spec/externalName").to_owned(), port));
    }
    if route == Route::ClusterIp {
        let none = |_| ("ServiceAccessError", format!("service {name:?} in namespace {namespace:?} has no cluster IP"));
        return Ok((found.text("/spec/clusterIP").parse::<IpAddr>().map_err(none)?.to_string(), port));
    }
    let port_name = found.items("/spec/ports").iter().find(|item| item["port"] == port).map(|item| item.text("/name"));
    let no_port = || ("ServicePortError", format!("service/{name} in {namespace:?} is not listening on port {port}"));
    let port_name = port_name.ok_or_else(no_port)?;
    let none = |_| ("EndpointsNotFound", format!("cannot find endpoints for service/{name} in {namespace:?}"));
    let endpoints = view.get("", "endpoints", namespace, name).await.map_err(none)?;
    let mut places: Vec<(&str, u16)> = Vec::new();
    for subset in endpoints.items("/subsets") {
        let ports = subset.items("/ports").iter().find(|item| item.text("/name") == port_name);
        if let Some(port) = ports.and_then(|item| item.int("/port")).and_then(|port| u16::try_from(port).ok()) {
            places.extend(subset.items("/addresses").iter().map(|address| (address.text("/ip"), port)));
        }
    }
    let (address, port) = *places.choose(&mut rand::rng()).ok_or_else(|| {
        (
            "MissingEndpoints",
            format!("endpoints for service/{name} in {namespace:?} have no addresses with port name {port_name:?}"),
        )
    })?;
    Ok((address.to_owned(), port))
}
