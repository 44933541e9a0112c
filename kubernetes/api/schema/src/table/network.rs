//! Cells of services, endpoints and ingresses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::cell::{Function, first, plain};
use crate::object::ObjectExt;

pub(super) fn function(name: &str) -> Option<Function> {
    Some(match name {
        "endpoints" => |context| endpoints(context.object).into(),
        "slice_ports" => |context| {
            let ports = context.object.items("/ports").iter().map(|port| {
                let shown = ["port", "name"].iter().find_map(|field| port.get(field).filter(|value| !value.is_null()));
                shown.map_or_else(|| "*".to_owned(), plain)
            });
            or_unset(first(ports.collect(), 3, ","))
        },
        "slice_endpoints" => |context| {
            let addresses = context.object.items("/endpoints").iter().flat_map(|endpoint| endpoint.items("/addresses"));
            or_unset(first(addresses.map(plain).collect(), 3, ","))
        },
        "service_address" => |context| service_address(context.object),
        "service_ports" => |context| {
            let ports = context.object.items("/spec/ports").iter().map(|port| {
                let number = port.int("/port").unwrap_or(0);
                let protocol = port.text("/protocol");
                match port.int("/nodePort").unwrap_or(0) {
                    0 => format!("{number}/{protocol}"),
                    node => format!("{number}:{node}/{protocol}"),
                }
            });
            or(ports.collect::<Vec<String>>().join(","), "<none>")
        },
        "balancer" => |context| balancer(context.object).join(",").into(),
        "ingress_ports" => |context| if context.object.items("/spec/tls").is_empty() { "80" } else { "80, 443" }.into(),
        "ingress_hosts" => |context| {
            let rules = context.object.items("/spec/rules");
            let hosts = rules.iter().take(3).map(|rule| rule.text("/host")).filter(|host| !host.is_empty());
            let hosts: Vec<&str> = hosts.collect();
            match (hosts.len(), rules.len()) {
                (0, _) => "*".into(),
                // Upstream counts the remaining rules only if three hosts are listed.
                (3, 4..) => format!("{} + {} more...", hosts.join(","), rules.len() - 3).into(),
                _ => hosts.join(",").into(),
            }
        },
        "class_parameters" => |context| {
            let Some(parameters) = context.object.pointer("/spec/parameters").filter(|value| value.is_object()) else {
                return "<none>".into();
            };
            let kind = parameters.text("/kind");
            let name = parameters.text("/name");
            match parameters.get("apiGroup").and_then(Value::as_str) {
                Some(group) => format!("{kind}.{group}/{name}").into(),
                None => format!("{kind}/{name}").into(),
            }
        },
        "parent" => |context| {
            let Some(parent) = context.object.pointer("/spec/parentRef").filter(|value| value.is_object()) else {
                return "<none>".into();
            };
            let kind = [parent.text("/resource"), parent.text("/group")].map(str::to_lowercase);
            let kind = if kind[1].is_empty() { kind[0].clone() } else { kind.join(".") };
            let parts = [kind.as_str(), parent.text("/namespace"), parent.text("/name")];
            parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<&str>>().join("/").into()
        },
        _ => return None,
    })
}

fn or(text: String, other: &str) -> Value {
    if text.is_empty() { other.into() } else { text.into() }
}

fn or_unset(text: String) -> Value {
    or(text, "<unset>")
}

fn endpoints(object: &Value) -> String {
    let subsets = object.items("/subsets");
    if subsets.is_empty() {
        return "<none>".to_owned();
    }
    let mut all = Vec::new();
    for subset in subsets {
        let addresses = || subset.items("/addresses").iter().map(|address| address.text("/ip"));
        let ports = subset.items("/ports");
        if ports.is_empty() {
            all.extend(addresses().map(str::to_owned));
        }
        for port in ports {
            let port = port.int("/port").unwrap_or(0);
            all.extend(
                addresses().map(|ip| if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }),
            );
        }
    }
    first(all, 3, ",")
}

/// Returns the sorted ingress addresses from the load balancer status.
fn balancer(object: &Value) -> Vec<String> {
    let given = object.items("/status/loadBalancer/ingress").iter();
    let given = given
        .map(|ingress| if ingress.text("/ip").is_empty() { ingress.text("/hostname") } else { ingress.text("/ip") });
    let given: BTreeSet<&str> = given.filter(|address| !address.is_empty()).collect();
    given.into_iter().map(str::to_owned).collect()
}

fn service_address(service: &Value) -> Value {
    let own = service.items("/spec/externalIPs").iter().map(plain);
    match service.text("/spec/type") {
        "ClusterIP" | "NodePort" => or(own.collect::<Vec<String>>().join(","), "<none>"),
        "LoadBalancer" => {
            let all = balancer(service).into_iter().chain(own);
            or(all.collect::<Vec<String>>().join(","), "<pending>")
        }
        "ExternalName" => service["spec"]["externalName"].clone(),
        _ => "<unknown>".into(),
    }
}
