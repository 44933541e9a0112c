//! The `proxy` subresource of nodes, pods and services.

use std::{net::IpAddr, sync::Arc};

use http::{HeaderValue, Method, Response, StatusCode, header};
use rand::seq::SliceRandom;
use schema::{Object, ObjectExt};
use serde_json::json;
use streams::forward;

use super::{
    kubelet::{Kubelet, authority, authorize_stream, backend_request, unreachable, upgraded},
    links::Links,
};
use crate::{
    api::{PeerAddress, Status},
    http::{
        body::{self, Body},
        resources::Request,
    },
    loopback::View,
    registry::loopback::LoopbackClient,
    transport::dial::{Connection, connect},
};

/// A proxy target in the form `[scheme:]name[:port]`: `https:web:8443`, `web:http`, `web`.
#[derive(Debug, PartialEq, Eq)]
struct ProxyTarget<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

fn parse_target(text: &str) -> Option<ProxyTarget<'_>> {
    let parts: Vec<&str> = text.split(':').collect();
    let (scheme, name, port) = match parts.as_slice() {
        [name] => ("", *name, ""),
        [name, port] => ("", *name, *port),
        [scheme, name, port] => (*scheme, *name, *port),
        _ => return None,
    };
    (!name.is_empty() && matches!(scheme, "" | "http" | "https")).then_some(ProxyTarget { scheme, name, port })
}

/// Whether an address may be proxied to. A forged pod or node address must not reach loopback or link-local services.
fn is_allowed(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

pub async fn serve(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    let context = request.context;
    let info = &request.context.target.info;
    // The kubelet sees this server's identity. It runs commands only for a POST or an upgrade, whatever the path.
    if request.resource.is("", "nodes") && context.parts.headers.contains_key(header::UPGRADE) {
        authorize_stream(request).await?;
    }
    let rest = &context.target.rest;
    let raw_path = context.parts.uri.path();
    if rest.is_empty() && matches!(context.parts.method, Method::GET | Method::HEAD) {
        // Redirect to a trailing slash, so that relative links in the response resolve below the proxy path.
        let query = context.parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut response = Response::new(body::full(""));
        *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        let place = HeaderValue::from_str(&format!("{raw_path}/{query}"));
        response.headers_mut().insert(header::LOCATION, place.map_err(|error| Status::bad_request(error.to_string()))?);
        return Ok(response);
    }
    let singular = &request.resource.singular;
    let invalid = || Status::bad_request(format!("invalid {singular} request {:?}", info.name));
    let name = parse_target(&info.name).ok_or_else(invalid)?;
    let options = request.options("CreateOptions", false)?;
    let kind = match singular.as_ref() {
        "node" => "NodeProxyOptions",
        "pod" => "PodProxyOptions",
        _ => "ServiceProxyOptions",
    };
    request.call(&options).connect(json!({"kind": kind, "apiVersion": "v1", "path": rest})).await?;
    let query = context.parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{}{query}", if rest.is_empty() { "/" } else { rest });
    let (connection, host) = if singular == "node" {
        let port = if name.port.is_empty() { None } else { Some(name.port.parse().map_err(|_| invalid())?) };
        dial_node(request, &name, port).await?
    } else {
        let (address, port) = match singular.as_ref() {
            "pod" => pod_address(request, &name).await?,
            _ => service_endpoint(request, &name).await?,
        };
        let tls = (name.scheme == "https").then_some(&request.server.insecure_tls);
        let address = address.to_string();
        let egress = &request.server.registry.config.egress;
        (connect(egress, (&address, port), tls, &address).await?, authority(&address, port))
    };
    let mut outgoing = backend_request(request, &path, &host, body)?;
    add_forwarding_headers(&mut outgoing, raw_path);
    let is_upgrade = outgoing.headers().contains_key(header::UPGRADE);
    let response = forward(outgoing, connection, None).await.map_err(|error| unreachable(&*error))?;
    if is_upgrade && context.header(header::CONNECTION).to_ascii_lowercase().contains("upgrade") {
        return upgraded(response);
    }
    let frontend = context.parts.uri.authority().map_or(context.header(header::HOST), |authority| authority.as_str());
    let prefix = raw_path.strip_suffix(rest.as_str()).unwrap_or(raw_path).trim_end_matches('/');
    Links { prefix, backend: &host, frontend }.rewrite(response).await.map_err(|error| unreachable(&*error))
}

/// Sets `X-Forwarded-Uri` and `X-Forwarded-For`.
fn add_forwarding_headers(outgoing: &mut http::Request<Body>, path: &str) {
    let peer = outgoing.extensions().get::<PeerAddress>().map(|peer| peer.0.to_string());
    let headers = outgoing.headers_mut();
    if let Ok(path) = HeaderValue::from_str(path) {
        headers.insert("x-forwarded-uri", path);
    }
    if let Some(Ok(peer)) = peer.as_deref().map(HeaderValue::from_str) {
        headers.append("x-forwarded-for", peer);
    }
}

/// Connects to a node. The kubelet client certificate is presented only on the kubelet's port: any other server on the
/// node, the API server included, would grant the caller that identity's permissions.
async fn dial_node(
    request: &Request<'_>,
    name: &ProxyTarget<'_>,
    port: Option<u16>,
) -> Result<(Connection, String), Status> {
    let kubelet = Kubelet::of(request.server, name.name).await?;
    let port = port.unwrap_or(kubelet.port);
    let found = tokio::net::lookup_host((kubelet.host.as_str(), port)).await;
    let addresses: Vec<IpAddr> =
        found.map_err(|error| Status::bad_request(error.to_string()))?.map(|at| at.ip()).collect();
    let mut connected = Err(Status::bad_request("address not allowed"));
    if addresses.iter().all(|address| is_allowed(*address)) {
        // The checked addresses are dialled, because the name could resolve differently a second time.
        for address in addresses.iter().map(IpAddr::to_string) {
            connected = if port == kubelet.port {
                kubelet.connect(request, &address).await
            } else {
                let tls = (name.scheme == "https").then_some(&request.server.insecure_tls);
                connect(&request.server.registry.config.egress, (&address, port), tls, &kubelet.host).await
            };
            if connected.is_ok() {
                break;
            }
        }
    }
    Ok((connected?, authority(&kubelet.host, port)))
}

async fn pod_address(request: &Request<'_>, name: &ProxyTarget<'_>) -> Result<(IpAddr, u16), Status> {
    let view = LoopbackClient(request.server.registry.clone());
    let pod = view.get("", "pods", request.namespace(), name.name).await?;
    let address: Option<IpAddr> = pod.text("/status/podIP").parse().ok();
    let address =
        address.filter(|address| is_allowed(*address)).ok_or_else(|| Status::bad_request("address not allowed"))?;
    let port = if name.port.is_empty() {
        let first = pod.items("/spec/containers").iter().find_map(|container| container.int("/ports/0/containerPort"));
        first.and_then(|port| u16::try_from(port).ok()).unwrap_or(if name.scheme == "https" { 443 } else { 80 })
    } else {
        name.port
            .parse()
            .map_err(|_| Status::bad_request(format!("invalid pod request {:?}", request.context.target.info.name)))?
    };
    Ok((address, port))
}

async fn service_endpoint(request: &Request<'_>, name: &ProxyTarget<'_>) -> Result<(IpAddr, u16), Status> {
    let view = LoopbackClient(request.server.registry.clone());
    let unavailable = |why: String| Status::new(503, "ServiceUnavailable", why);
    let service = view.get("", "services", request.namespace(), name.name).await?;
    let mut port = name.port;
    if let Ok(number) = port.parse::<i64>() {
        let found = service.items("/spec/ports").iter().find(|item| item["port"] == number);
        let missing = || unavailable(format!("no service port {number} found for service {:?}", name.name));
        port = found.ok_or_else(missing)?.text("/name");
    }
    let mut slices = Vec::new();
    let mut keep_own = |slice: Arc<Object>| {
        if slice.label("kubernetes.io/service-name") == Some(name.name) {
            slices.push(slice);
        }
    };
    view.scan("discovery.k8s.io", "endpointslices", request.namespace(), &mut keep_own).await?;
    for (endpoint, number) in ready_endpoints(&service, &slices, port) {
        // Users can write EndpointSlices, so only an address of the referenced pod is trusted.
        let namespace = endpoint.text("/targetRef/namespace");
        let pod = endpoint.text("/targetRef/name");
        if pod.is_empty() || namespace != request.namespace() {
            continue;
        }
        let Ok(pod) = view.get("", "pods", namespace, pod).await else { continue };
        let address = endpoint.text("/addresses/0");
        if pod.items("/status/podIPs").iter().any(|own| own["ip"] == address)
            && let Ok(address) = address.parse()
            && is_allowed(address)
        {
            return Ok((address, number));
        }
    }
    Err(unavailable(format!("no endpoints available for service {:?}", request.context.target.info.name)))
}

/// The ready endpoints with the number of the named port, in random order. Those of the Service's primary IP family
/// come first.
fn ready_endpoints<'a>(service: &Object, slices: &'a [Arc<Object>], port: &str) -> Vec<(&'a Object, u16)> {
    let mut primary = Vec::new();
    let mut others = Vec::new();
    for slice in slices {
        let named = slice.items("/ports").iter().find(|item| item.text("/name") == port);
        let Some(number) = named.and_then(|item| u16::try_from(item.int("/port")?).ok()) else { continue };
        let ready = slice.items("/endpoints").iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let is_primary = slice.text("/addressType") == service.text("/spec/ipFamilies/0");
        let endpoints = if is_primary { &mut primary } else { &mut others };
        endpoints.extend(ready.map(|endpoint| (endpoint, number)));
    }
    primary.shuffle(&mut rand::rng());
    others.shuffle(&mut rand::rng());
    primary.append(&mut others);
    primary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_split_into_scheme_name_and_port() {
        assert_eq!(parse_target("https:a:1"), Some(ProxyTarget { scheme: "https", name: "a", port: "1" }));
        assert_eq!(parse_target("a:http"), Some(ProxyTarget { scheme: "", name: "a", port: "http" }));
        assert_eq!([parse_target("ftp:a:1"), parse_target(":1"), parse_target("a:b:c:d")], [None, None, None]);
    }

    #[test]
    fn loopback_and_link_local_addresses_are_rejected() {
        for (address, allowed) in [
            ("10.0.0.1", true),
            ("127.0.0.1", false),
            ("169.254.1.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
        ] {
            assert_eq!(is_allowed(address.parse().unwrap()), allowed, "{address}");
        }
    }

    #[test]
    fn endpoints_of_the_primary_family_come_first() {
        let slice = |family: &str, port: u16| {
            Arc::new(json!({"addressType": family, "ports": [{"port": port}], "endpoints": [{}]}))
        };
        let slices = [slice("IPv4", 4), slice("IPv6", 6)];
        let service = json!({"spec": {"ipFamilies": ["IPv6", "IPv4"]}});
        let ports: Vec<u16> = ready_endpoints(&service, &slices, "").into_iter().map(|(_, port)| port).collect();
        assert_eq!(ports, [6, 4]);
    }
}
