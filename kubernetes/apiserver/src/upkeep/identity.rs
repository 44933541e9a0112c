//! A lease says that this server is there: `kube-system/apiserver-<hash>`.

use std::time::Duration;

use schema::{ObjectExt, time};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::ensure;
use crate::{Status, View, inside::Inside, registry::Registry, write::metadata::new_uid};

pub const RENEW: Duration = Duration::from_secs(10);
pub const SWEEP: Duration = Duration::from_secs(SECONDS as u64);
const SECONDS: i64 = 3600;
const LABEL: &str = "apiserver.kubernetes.io/identity";

pub struct Identity {
    /// The same after each start on this machine.
    name: String,
    host: String,
    /// Another one after each start.
    holder: String,
}

impl Identity {
    pub fn new(registry: &Registry) -> Identity {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
        let seed = format!("{host}/{:?}", registry.config.listen);
        let hash: String = Sha256::digest(seed).iter().take(13).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("apiserver-{hash}");
        Identity { holder: format!("{name}_{}", new_uid()), name, host }
    }

    pub async fn renew(&self, inside: &Inside) -> Result<(), Status> {
        let now = time::format_micro(time::now());
        let wanted = json!({
            "kind": "Lease", "apiVersion": "coordination.k8s.io/v1",
            "metadata": {"namespace": "kube-system", "name": self.name, "labels": {
                LABEL: "kube-apiserver", "kubernetes.io/hostname": self.host,
            }},
            "spec": {"holderIdentity": self.holder, "leaseDurationSeconds": SECONDS, "acquireTime": now, "renewTime": now},
        });
        ensure(inside, ("coordination.k8s.io", "leases"), wanted, |lease, wanted| {
            if lease["spec"]["holderIdentity"] == wanted["spec"]["holderIdentity"] {
                lease["spec"]["renewTime"] = wanted["spec"]["renewTime"].clone();
            } else {
                lease["spec"] = wanted["spec"].clone();
            }
        })
        .await
    }
}

/// Removes the leases of servers that are gone.
pub async fn sweep(inside: &Inside) -> Result<(), Status> {
    let catalog = inside.0.catalog();
    let Some(resource) = catalog.preferred("coordination.k8s.io", "leases") else { return Ok(()) };
    for lease in inside.list("coordination.k8s.io", "leases", "kube-system").await? {
        let seconds = lease.int("/spec/leaseDurationSeconds").unwrap_or(0);
        let end = time::parse(lease.text("/spec/renewTime")).map(|renewed| renewed.unix_timestamp() + seconds);
        if lease.label(LABEL) == Some("kube-apiserver") && end.is_none_or(|end| end < time::now().unix_timestamp()) {
            inside.delete(resource, lease.namespace(), lease.name()).await?;
        }
    }
    Ok(())
}
