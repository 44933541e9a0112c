//! The API server identity Lease: `kube-system/apiserver-<hash>`.

use std::time::Duration;

use schema::{ObjectExt, time};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::ensure;
use crate::{
    api::Status,
    loopback::View,
    registry::{Registry, loopback::LoopbackClient, metadata::new_uid},
};

/// Upstream renews every 10 s, which would be a third of an idle cluster's writes. The Lease lasts an hour.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(60);
pub const GC_INTERVAL: Duration = Duration::from_secs(LEASE_DURATION_SECONDS as u64);
const LEASE_DURATION_SECONDS: i64 = 3600;
const LABEL: &str = "apiserver.kubernetes.io/identity";

pub struct Identity {
    /// The Lease's name, which is stable across restarts on this host.
    pub name: String,
    host: String,
    /// The holder identity, which changes with each start.
    holder: String,
}

impl Identity {
    pub fn new(registry: &Registry) -> Identity {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
        // Machines may have the same host name, and all listen on the unspecified address.
        let seed = format!("{host}/{:?}/{:?}", registry.config.listen, registry.config.advertise);
        let hash = hex::encode(&Sha256::digest(seed)[..13]);
        let name = format!("apiserver-{hash}");
        Identity { holder: format!("{name}_{}", new_uid()), name, host }
    }

    pub async fn renew(&self, loopback: &LoopbackClient) -> Result<(), Status> {
        let now = time::format_micro(time::now());
        let desired = json!({
            "kind": "Lease", "apiVersion": "coordination.k8s.io/v1",
            "metadata": {"namespace": "kube-system", "name": self.name, "labels": {
                LABEL: "kube-apiserver", "kubernetes.io/hostname": self.host,
            }},
            "spec": {
                "holderIdentity": self.holder, "leaseDurationSeconds": LEASE_DURATION_SECONDS,
                "acquireTime": now, "renewTime": now,
            },
        });
        ensure(loopback, ("coordination.k8s.io", "leases"), desired, |lease, desired| {
            if lease["spec"]["holderIdentity"] == desired["spec"]["holderIdentity"] {
                lease["spec"]["renewTime"] = desired["spec"]["renewTime"].clone();
            } else {
                lease["spec"] = desired["spec"].clone();
            }
        })
        .await
    }
}

/// Deletes expired API server identity Leases.
pub async fn delete_expired(loopback: &LoopbackClient) -> Result<(), Status> {
    let catalog = loopback.0.catalog();
    let Some(resource) = catalog.preferred("coordination.k8s.io", "leases") else { return Ok(()) };
    for lease in loopback.list("coordination.k8s.io", "leases", "kube-system").await? {
        let seconds = lease.int("/spec/leaseDurationSeconds").unwrap_or(0);
        let end = time::parse(lease.text("/spec/renewTime")).map(|renewed| renewed.unix_timestamp() + seconds);
        if lease.label(LABEL) == Some("kube-apiserver") && end.is_none_or(|end| end < time::now().unix_timestamp()) {
            loopback.delete(resource, &lease).await?;
        }
    }
    Ok(())
}
