//! The service resolver: finds the address of a Service for webhooks and aggregated API servers.

use std::{net::IpAddr, sync::Arc};

use rand::seq::IndexedRandom;
use schema::ObjectExt;
use serde_json::Value;

use crate::{api::Status, config::Route, loopback::View};

/// Resolves a Service port to a host and port. The error is the reason and message for an APIService condition.
pub async fn resolve_service(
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
    let mut addresses = from_endpoints(view, (namespace, name), port_name).await;
    if addresses.is_empty() {
        addresses = from_endpoint_slices(view, (namespace, name), port_name).await?;
    }
    let why =
        || format!("endpointslices for service/{name} in {namespace:?} have no addresses with port name {port_name:?}");
    addresses.choose(&mut rand::rng()).cloned().ok_or_else(|| ("MissingEndpoints", why()))
}

fn port_named(holder: &Value, name: &str) -> Option<u16> {
    holder.items("/ports").iter().find(|item| item.text("/name") == name)?.int("/port")?.try_into().ok()
}

/// Reads the Endpoints object. Most Services have one, and it takes a get instead of a list.
async fn from_endpoints(view: &dyn View, (namespace, name): (&str, &str), port_name: &str) -> Vec<(String, u16)> {
    let endpoints = view.get("", "endpoints", namespace, name).await.unwrap_or_default();
    let subsets =
        endpoints.items("/subsets").iter().filter_map(|subset| Some((subset, port_named(subset, port_name)?)));
    let addresses = subsets.flat_map(|(subset, port)| {
        subset.items("/addresses").iter().map(move |one| (one.text("/ip").to_owned(), port))
    });
    addresses.collect()
}

async fn from_endpoint_slices(
    view: &dyn View,
    (namespace, name): (&str, &str),
    port_name: &str,
) -> Result<Vec<(String, u16)>, (&'static str, String)> {
    let access_error = |status| {
        ("EndpointsAccessError", format!("service/{name} in {namespace:?} cannot be checked due to: {status}"))
    };
    let mut slices = Vec::new();
    let mut keep_own = |slice: Arc<Value>| {
        if slice.label("kubernetes.io/service-name") == Some(name) {
            slices.push(slice);
        }
    };
    view.scan("discovery.k8s.io", "endpointslices", namespace, &mut keep_own).await.map_err(access_error)?;
    if slices.is_empty() {
        return Err(("EndpointsNotFound", format!("cannot find endpointslices for service/{name} in {namespace:?}")));
    }
    let mut addresses = Vec::new();
    for (slice, port) in slices.iter().filter_map(|slice| Some((slice, port_named(slice, port_name)?))) {
        let ready = slice.items("/endpoints").iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
        addresses.extend(ready.map(|endpoint| (endpoint.text("/addresses/0").to_owned(), port)));
    }
    Ok(addresses)
}
