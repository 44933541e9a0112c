//! The `kubernetes` Service, through which pods reach the API, and its endpoints: the servers that `presence` finds.

use std::{net::IpAddr, time::Duration};

use schema::ObjectExt;
use serde_json::{Value, json};

use super::ensure;
use crate::{
    api::Status,
    registry::{loopback::LoopbackClient, strategies::service::Range},
};

pub const RECONCILE_INTERVAL: Duration = Duration::from_secs(10);

/// Creates or updates the `kubernetes` Service and the default ServiceCIDR.
pub async fn write_service(loopback: &LoopbackClient, port: u16) -> Result<(), Status> {
    let ranges = &loopback.0.config.service_ranges;
    let parsed = ranges.iter().map(|text| Range::parse(text).ok_or(text)).collect::<Result<Vec<Range>, _>>();
    let parsed = parsed.map_err(|text| Status::internal(&format!("{text:?} is no range of service addresses")))?;
    let Some(first) = parsed.first() else { return Ok(()) };
    let name = "kubernetes";
    let cidr = json!({
        "kind": "ServiceCIDR", "apiVersion": "networking.k8s.io/v1", "metadata": {"name": name}, "spec": {"cidrs": ranges},
    });
    ensure(loopback, ("networking.k8s.io", "servicecidrs"), cidr, |found, desired| {
        // The only allowed change is from single-stack to dual-stack.
        if matches!((found.items("/spec/cidrs"), desired.items("/spec/cidrs")), ([was], [is, _]) if was == is) {
            found["spec"] = desired["spec"].clone();
        }
    })
    .await?;
    let address = first.at(0).to_string();
    let mut service = json!({
        "kind": "Service", "apiVersion": "v1",
        "metadata": {
            "namespace": "default", "name": name, "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": address, "clusterIPs": [address], "sessionAffinity": "None",
            "ipFamilyPolicy": "SingleStack", "ipFamilies": [first.family()],
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    });
    if let Some(port) = loopback.0.config.own_node_port {
        service["spec"]["type"] = "NodePort".into();
        service["spec"]["ports"][0]["nodePort"] = port.into();
    }
    ensure(loopback, ("", "services"), service, |service, desired| {
        service["spec"]["type"] = desired["spec"]["type"].clone();
        service["spec"]["ports"] = desired["spec"]["ports"].clone();
    })
    .await
}

/// An API server's advertised address and port.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint {
    pub address: IpAddr,
    pub port: u16,
}

impl Endpoint {
    /// Writes the Endpoints and the EndpointSlice.
    pub async fn reconcile(&self, loopback: &LoopbackClient, addresses: &[IpAddr]) -> Result<(), Status> {
        // The last server's address stays in the endpoints: the next server will most likely use it.
        if addresses.is_empty() {
            return Ok(());
        }
        let ports = json!([{"name": "https", "port": self.port, "protocol": "TCP"}]);
        let subset_addresses: Vec<Value> = addresses.iter().map(|address| json!({"ip": address})).collect();
        let endpoints = json!({
            "kind": "Endpoints", "apiVersion": "v1",
            "metadata": {
                "namespace": "default", "name": "kubernetes", "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
            },
            "subsets": [{"addresses": subset_addresses, "ports": ports}],
        });
        ensure(loopback, ("", "endpoints"), endpoints, |object, desired| {
            object["subsets"] = desired["subsets"].clone();
        })
        .await?;
        let items: Vec<Value> =
            addresses.iter().map(|address| json!({"addresses": [address], "conditions": {"ready": true}})).collect();
        let slice = json!({
            "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1",
            "metadata": {
                "namespace": "default", "name": "kubernetes", "labels": {"kubernetes.io/service-name": "kubernetes"},
            },
            "addressType": if self.address.is_ipv6() { "IPv6" } else { "IPv4" },
            "endpoints": items, "ports": ports,
        });
        ensure(loopback, ("discovery.k8s.io", "endpointslices"), slice, |object, desired| {
            object["endpoints"] = desired["endpoints"].clone();
            object["ports"] = desired["ports"].clone();
        })
        .await
    }
}
