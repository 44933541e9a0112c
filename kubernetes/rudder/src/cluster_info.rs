//! The public ConfigMap `cluster-info`, which joining nodes read. It has kubeadm's content and the cluster's ranges.

use anyhow::Context as _;
use api_client::{Client, Patch, resource::CONFIG_MAPS};
use schema::Object;
use serde_json::json;

use crate::{kubeconfig, ranges::Ranges};

pub const NAMESPACE: &str = "kube-public";
pub const NAME: &str = "cluster-info";
/// The key that Rudder adds to kubeadm's.
const RANGES: &str = "rudder";

/// Creates or updates the ConfigMap, unless it is current.
pub async fn publish(client: &Client, server: &str, authority: &str, ranges: &Ranges) -> anyhow::Result<()> {
    let data = json!({
        "kubeconfig": kubeconfig::anonymous(server, authority),
        RANGES: ranges.to_string(),
    });
    match client.get(&CONFIG_MAPS, NAMESPACE, NAME).await {
        Err(error) if error.is_not_found() => {
            let info = json!({
                "kind": "ConfigMap", "apiVersion": "v1", "metadata": {"namespace": NAMESPACE, "name": NAME}, "data": data,
            });
            client.create(&CONFIG_MAPS, &info).await?;
        }
        found => {
            let found = found?;
            // A merge patch keeps the bootstrap signer's signatures.
            if ["kubeconfig", RANGES].iter().any(|entry| found["data"][*entry] != data[*entry]) {
                client.patch(&CONFIG_MAPS, NAMESPACE, NAME, &Patch::Merge(json!({"data": data}))).await?;
            }
        }
    }
    Ok(())
}

pub async fn read(client: &Client) -> anyhow::Result<Ranges> {
    ranges(&client.get(&CONFIG_MAPS, NAMESPACE, NAME).await?)
}

pub fn ranges(info: &Object) -> anyhow::Result<Ranges> {
    let text = info["data"][RANGES].as_str();
    let text = text.with_context(|| format!("the cluster does not say its ranges in {NAMESPACE}/{NAME}"))?;
    text.parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_ranges_are_read_back() {
        let ranges = Ranges {
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            cluster_domain: "cluster.local".into(),
        };
        assert_eq!(ranges.dns().unwrap().to_string(), "10.96.0.10");
        let info = json!({"data": {RANGES: ranges.to_string()}});
        assert_eq!(super::ranges(&info).unwrap(), ranges);
        let error = super::ranges(&json!({"data": {}})).unwrap_err().to_string();
        assert!(error.contains("kube-public/cluster-info"), "{error}");
    }
}
