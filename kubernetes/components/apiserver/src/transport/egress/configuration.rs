//! `EgressSelectorConfiguration`: the proxy for each egress type.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use http::Uri;
use http_client::host_and_port;
use serde::Deserialize;

use super::{Egress, Proxy, Tunnel, error::ConfigError};
use crate::{
    config_file::{parse, read},
    transport::{
        Identity,
        dial::{Trust, client_config},
        grpc_socket,
    },
};

const VERSIONS: [&str; 4] = [
    "apiserver.k8s.io/v1beta1",
    "apiserver.k8s.io/v1alpha1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Configuration {
    egress_selections: Vec<Selection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    name: String,
    connection: Connection,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Connection {
    proxy_protocol: Protocol,
    transport: Option<Transport>,
}

#[derive(Deserialize)]
enum Protocol {
    Direct,
    #[serde(rename = "HTTPConnect")]
    HttpConnect,
    #[serde(rename = "GRPC")]
    Grpc,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transport {
    tcp: Option<Tcp>,
    uds: Option<Uds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Uds {
    uds_name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Tcp {
    url: String,
    tls_config: Option<Tls>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Tls {
    ca_bundle: Option<PathBuf>,
    client_key: PathBuf,
    client_cert: PathBuf,
    tls_server_name: Option<String>,
}

impl Egress {
    pub fn read(path: &Path) -> Result<Egress, ConfigError> {
        Egress::parse(&read(path)?)
            .map_err(|error| ConfigError::InFile { path: path.to_owned(), source: Box::new(error) })
    }

    fn parse(text: &[u8]) -> Result<Egress, ConfigError> {
        let all: Configuration = parse(text, "EgressSelectorConfiguration", &VERSIONS)?;
        let mut egress = Egress::default();
        let mut seen = Vec::new();
        for Selection { name, connection } in all.egress_selections {
            let name = name.to_lowercase();
            let failed = |error| ConfigError::InSelection { name: name.clone(), source: Box::new(error) };
            if seen.contains(&name) {
                return Err(failed(ConfigError::Duplicate));
            }
            let proxy = connection.proxy().map_err(failed)?.map(Arc::new);
            match name.as_str() {
                "cluster" => egress.cluster = proxy,
                "controlplane" => egress.control_plane = proxy,
                "etcd" if proxy.is_none() => {}
                "etcd" => return Err(failed(ConfigError::ProxyForStore)),
                _ => return Err(failed(ConfigError::UnknownName)),
            }
            seen.push(name);
        }
        Ok(egress)
    }
}

impl Connection {
    fn proxy(self) -> Result<Option<Proxy>, ConfigError> {
        let Transport { tcp, uds } = self.transport.unwrap_or_default();
        match (self.proxy_protocol, tcp, uds) {
            (Protocol::Direct, None, None) => Ok(None),
            (Protocol::Direct, ..) => Err(ConfigError::DirectWithTransport),
            (Protocol::Grpc, _, Some(uds)) => Ok(Some(Proxy::Grpc(uds.uds_name))),
            (Protocol::Grpc, ..) => Err(ConfigError::GrpcWithoutUds),
            (Protocol::HttpConnect, Some(tcp), None) => Ok(Some(Proxy::HttpConnect(tcp.tunnel()?))),
            (Protocol::HttpConnect, None, Some(uds)) => {
                Ok(Some(Proxy::HttpConnect(Tunnel::Socket(grpc_socket::address(&uds.uds_name)))))
            }
            (Protocol::HttpConnect, ..) => Err(ConfigError::TransportCount),
        }
    }
}

impl Tcp {
    fn tunnel(self) -> Result<Tunnel, ConfigError> {
        let url: Uri = self.url.parse().map_err(ConfigError::Url)?;
        let tls = match (url.scheme_str(), self.tls_config) {
            (Some("http"), None) => None,
            (Some("https"), Some(tls)) => {
                let identity = Identity { certificates: read(&tls.client_cert)?, key: read(&tls.client_key)? };
                let authorities = tls.ca_bundle.as_deref().map(read).transpose()?;
                let config =
                    client_config(authorities.as_deref().map_or(Trust::System, Trust::CaBundle), Some(&identity))?;
                Some((Arc::new(config), tls.tls_server_name.unwrap_or_else(|| host_and_port(&url).0.to_owned())))
            }
            _ => return Err(ConfigError::SchemeAndTls),
        };
        Ok(Tunnel::Tcp { url, tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_selections_are_rejected_with_a_reason() {
        let socket = "transport: {uds: {udsName: /run/a}}";
        let bad_url = "transport: {tcp: {url: 'http://user:secret@proxy .test'}}";
        for (selections, fault) in [
            (format!("{{name: etcd, connection: {{proxyProtocol: GRPC, {socket}}}}}"), "only be reached directly"),
            (format!("{{name: cluster, connection: {{proxyProtocol: Direct, {socket}}}}}"), "must be absent"),
            ("{name: cluster, connection: {proxyProtocol: GRPC}}".to_owned(), "UDS must be set"),
            ("{name: cluster, connection: {proxyProtocol: SOCKS}}".to_owned(), "unknown variant `SOCKS`"),
            (
                format!("{{name: cluster, connection: {{proxyProtocol: HTTPConnect, {bad_url}}}}}"),
                "invalid proxy server url",
            ),
            ("{name: master, connection: {proxyProtocol: Direct}}".to_owned(), "supported values"),
            ("{name: Etcd, connection: {proxyProtocol: Direct}},".repeat(2), "\"etcd\": Duplicate value"),
        ] {
            let text = format!(
                "apiVersion: {}\nkind: EgressSelectorConfiguration\negressSelections: [{selections}]",
                VERSIONS[0]
            );
            let message = Egress::parse(text.as_bytes()).err().unwrap().to_string();
            assert!(message.contains(fault) && !message.contains("secret"), "{message}");
        }
    }
}
