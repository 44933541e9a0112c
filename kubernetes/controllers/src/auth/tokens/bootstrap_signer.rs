//! Signs the public ConfigMap `cluster-info` with each bootstrap token, so that a joining node can verify it
//! (`bootstrap/bootstrapsigner.go`).

use api_client::{Delta, Key, Selection};
use api_types::core::{ConfigMap, Secret};
use time::OffsetDateTime;

use super::secret::{bootstrap_tokens, expiration, is_bootstrap_token, text};
use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

pub struct BootstrapSigner;

impl Controller for BootstrapSigner {
    fn watches(&self) -> Vec<Watch> {
        let cluster_info = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"));
        vec![
            Watch::new(|_: &Delta<ConfigMap>, _: &View| vec![Key::new(NAMESPACE, NAME)]).with_selection(cluster_info),
            Watch::new(|_: &Delta<Secret>, _: &View| vec![Key::new(NAMESPACE, NAME)])
                .with_selection(bootstrap_tokens()),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(info) = view.by_key::<ConfigMap>(key) else { return Ok(Plan::none()) };
        let Some(kubeconfig) = info.data.get("kubeconfig") else { return Ok(Plan::none()) };
        let mut next = (*info).clone();
        next.data.retain(|name, _| !name.starts_with(SIGNATURE_PREFIX));
        for secret in view.list::<Secret>("").iter().filter(|secret| is_bootstrap_token(secret)) {
            if let (Some(id), Some(token)) = (text(secret, "token-id"), text(secret, "token-secret"))
                && text(secret, "usage-bootstrap-signing") == Some("true")
                && expiration(secret).is_none_or(|expiration| expiration > now)
            {
                next.data.insert(format!("{SIGNATURE_PREFIX}{id}"), jwt::sign_detached(kubeconfig, id, token));
            }
        }
        Ok(if next.data == info.data { Plan::none() } else { Write::update(next).into() })
    }
}
