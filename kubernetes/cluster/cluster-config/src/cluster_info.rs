//! The public ConfigMap `cluster-info`, which joining nodes read. It has kubeadm's content and the cluster's ranges.

use anyhow::Context as _;
use api_client::{Client, Patch};
use api_types::{Json as _, Map, Str, core::ConfigMap, meta::ObjectMeta};
use credentials::kubeconfig;
use serde_json::json;

use crate::ranges::Ranges;

pub const NAMESPACE: &str = "kube-public";
pub const NAME: &str = "cluster-info";
/// The key that Rudder adds to kubeadm's.
const RANGES: &str = "rudder";

/// Creates or updates the ConfigMap, unless it is current. `settings` are further keys that a new one gets.
pub async fn publish(
    client: &Client,
    server: &str,
    authority: &str,
    ranges: &Ranges,
    settings: Vec<(&str, String)>,
) -> anyhow::Result<()> {
    let mut data =
        Map::<Str>::from([("kubeconfig", kubeconfig::anonymous(server, authority)), (RANGES, ranges.to_string())]);
    match client.api::<ConfigMap>().get(NAMESPACE, NAME).await {
        Err(error) if error.is_not_found() => {
            for (key, value) in settings {
                data.insert(key, value);
            }
            let info = ConfigMap { metadata: ObjectMeta::named(NAMESPACE, NAME), data, ..ConfigMap::default() };
            client.api().create(&info).await?;
        }
        existing => {
            if !existing?.data.contains_all(&data) {
                // A merge patch keeps the bootstrap signer's signatures.
                let patch = Patch::Merge(json!({"data": data.to_json()}));
                client.api::<ConfigMap>().patch(NAMESPACE, NAME, &patch).await?;
            }
        }
    }
    Ok(())
}

pub async fn read(client: &Client) -> anyhow::Result<Ranges> {
    ranges(&client.api().get(NAMESPACE, NAME).await?)
}

pub fn ranges(info: &ConfigMap) -> anyhow::Result<Ranges> {
    let text = info.data.get_str(RANGES);
    text.with_context(|| format!("the cluster does not say its ranges in {NAMESPACE}/{NAME}"))?.parse()
}

/// Returns the certificate authority (PEM) that the cluster announces.
pub fn authority(info: &ConfigMap) -> Option<String> {
    kubeconfig::authority(&kubeconfig::parse(info.data.get_str("kubeconfig")?)?)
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
        let info = ConfigMap { data: [(RANGES, ranges.to_string())].into(), ..ConfigMap::default() };
        assert_eq!(super::ranges(&info).unwrap(), ranges);
        let error = super::ranges(&ConfigMap::default()).unwrap_err().to_string();
        assert!(error.contains("kube-public/cluster-info"), "{error}");
    }
}
