//! The ConfigMap `kube-system/extension-apiserver-authentication`, from which aggregated API servers learn the client
//! CA and the front proxy configuration.

use std::sync::Arc;

use schema::{Object, time};
use serde_json::json;
use x509_parser::pem::Pem;

use crate::{api::Status, config::Config, loopback::View};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";

/// Merges two PEM bundles, dropping duplicate and expired certificates. The stored bundle is kept because other API
/// servers may use older or newer CAs.
fn combine(own: &[u8], known: &str) -> String {
    let now = time::now().unix_timestamp();
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    for block in Pem::iter_from_buffer(own).chain(Pem::iter_from_buffer(known.as_bytes())).flatten() {
        let is_valid = block.parse_x509().is_ok_and(|parsed| parsed.validity().not_after.timestamp() > now - 300);
        if is_valid && !blocks.contains(&block.contents) {
            blocks.push(block.contents);
        }
    }
    blocks.iter().map(|block| encode(block)).collect()
}

fn encode(certificate: &[u8]) -> String {
    use base64::{Engine, prelude::BASE64_STANDARD};
    let text = BASE64_STANDARD.encode(certificate);
    let lines = text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).expect("Base64 is plain text"));
    let lines: Vec<&str> = lines.collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

fn data(config: &Config, known: &Object) -> Object {
    let known = |key: &str| known["data"][key].as_str().unwrap_or("");
    let mut data = json!({});
    if let Some(authority) = &config.client_ca {
        data["client-ca-file"] = combine(authority, known("client-ca-file")).into();
    }
    if let Some(proxy) = &config.front_proxy {
        data["requestheader-client-ca-file"] = combine(&proxy.ca, known("requestheader-client-ca-file")).into();
        for (key, values) in [
            ("requestheader-allowed-names", json!(proxy.allowed_names)),
            ("requestheader-username-headers", json!(proxy.user_headers)),
            ("requestheader-group-headers", json!(proxy.group_headers)),
            ("requestheader-extra-headers-prefix", json!(proxy.extra_prefixes)),
        ] {
            data[key] = values.to_string().into();
        }
        if !proxy.uid_headers.is_empty() {
            data["requestheader-uid-headers"] = json!(proxy.uid_headers).to_string().into();
        }
    }
    data
}

pub async fn ensure(config: &Config, view: &dyn View) -> Result<(), Status> {
    loop {
        match write(config, view).await {
            // Another API server has written the object meanwhile, without this server's CAs.
            Err(status) if status.is_conflict() || status.is_already_exists() => {}
            written => return written.map(drop),
        }
    }
}

async fn write(config: &Config, view: &dyn View) -> Result<Arc<Object>, Status> {
    match view.get("", "configmaps", NAMESPACE, NAME).await {
        Ok(existing) => {
            let mut object = (*existing).clone();
            object["data"] = data(config, &existing);
            view.update("", "configmaps", "", object).await
        }
        Err(status) if status.is_not_found() => {
            let metadata = json!({"namespace": NAMESPACE, "name": NAME});
            let object = json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data(config, &Object::Null),
            });
            view.create("", "configmaps", object).await
        }
        Err(status) => Err(status),
    }
}
