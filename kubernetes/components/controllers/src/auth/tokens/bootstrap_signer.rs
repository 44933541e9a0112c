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
                && secret.metadata.name.strip_prefix("bootstrap-token-") == Some(id)
                && !token.is_empty()
                && text(secret, "usage-bootstrap-signing") == Some("true")
                && expiration(secret).is_none_or(|expiration| expiration > now)
            {
                next.data.insert(format!("{SIGNATURE_PREFIX}{id}"), jwt::sign_detached(kubeconfig, id, token));
            }
        }
        Ok(if next.data == info.data { Plan::none() } else { Write::update(next).into() })
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_well_formed_token_signs() {
        let signs = |field: &str, value: &str| {
            let info = json!({"metadata": {"namespace": NAMESPACE, "name": NAME}, "data": {"kubeconfig": "text"}});
            let metadata = json!({"namespace": "kube-system", "name": "bootstrap-token-abcdef"});
            let secret = json!({"metadata": metadata, "type": "bootstrap.kubernetes.io/token"});
            let mut secret = Secret::from_json(&secret).unwrap();
            secret.data.insert("token-id", "abcdef");
            secret.data.insert("token-secret", "0123456789abcdef");
            secret.data.insert("usage-bootstrap-signing", "true");
            secret.data.insert(field, value);
            let view = View::fixed().with(ConfigMap::from_json(&info).unwrap()).with(secret);
            let now = OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap();
            !BootstrapSigner.plan(&Key::new(NAMESPACE, NAME), &view, now).unwrap().steps.is_empty()
        };
        assert!(signs("expiration", ""));
        for (field, value) in [("expiration", "24h"), ("token-id", "abcdef\n"), ("token-secret", "")] {
            assert!(!signs(field, value), "{field}");
        }
    }
}
