//! What workers that run a proxy may read: Ingresses, the Gateway API's objects, and copies of the Secrets and
//! ConfigMaps that those use. They get no access to any Secret outside the namespace of the copies, and other workers
//! get nothing.

use std::collections::BTreeMap;

use api_client::{Client, Error, Informer, Key, Selection};
use api_types::{
    ApiObject as _, BuiltIn,
    core::{ConfigMap, Namespace, Node, Secret, SecretType},
    meta::ObjectMeta,
    rbac::{ClusterRole, ClusterRoleBinding, Role, RoleBinding},
};
use serde_json::{Value, json};

use super::{apply, delete};
use crate::{
    objects::{COPIES, OWN_CONFIG_MAPS, Used, copy_name, data_copy_name, is_chosen, is_server},
    plan::gateway::{GROUP, Kind},
};

const COPY_OF: &str = "rudder.io/copy-of";
const NAME: &str = "rudder:ingress-nodes";
const RBAC: &str = "rbac.authorization.k8s.io";

/// The names of the workers that run a proxy.
pub fn chosen(nodes: &Informer<Node>) -> Vec<String> {
    let nodes = nodes.list("");
    nodes.iter().filter(|node| is_chosen(node) && !is_server(node)).map(|node| node.name().to_owned()).collect()
}

async fn exists<K: BuiltIn>(client: &Client, name: &str) -> Result<bool, Error> {
    match client.api::<K>().get("", name).await {
        Err(error) if error.is_not_found() => Ok(false),
        result => result.map(|_| true),
    }
}

pub async fn grant(client: &Client, workers: &[String]) -> Result<(), Error> {
    // The ClusterRole is the first to come and the last to go, so it tells whether the rest is ours.
    let is_granted = exists::<ClusterRole>(client, NAME).await?;
    if !is_granted && workers.is_empty() {
        return Ok(());
    }
    if !is_granted && exists::<Namespace>(client, COPIES).await? {
        return Err(Error::Config(format!(
            "workers get no certificates while someone else has the namespace {COPIES}"
        )));
    }
    if workers.is_empty() {
        delete::<RoleBinding>(client, COPIES, NAME).await?;
        delete::<ClusterRoleBinding>(client, "", NAME).await?;
        delete::<Namespace>(client, "", COPIES).await?;
        return delete::<ClusterRole>(client, "", NAME).await;
    }
    let rule = |group: &str, resources: &[&str], names: &[&str]| json!({"verbs": ["list", "watch"], "apiGroups": [group], "resources": resources, "resourceNames": names});
    let user = |node: &String| json!({"apiGroup": RBAC, "kind": "User", "name": format!("system:node:{node}")});
    let subjects: Vec<Value> = workers.iter().map(user).collect();
    let binding = |kind: &str| json!({"roleRef": {"apiGroup": RBAC, "kind": kind, "name": NAME}, "subjects": subjects});
    let rules = [
        rule("networking.k8s.io", &["ingresses", "ingressclasses"], &[]),
        rule("", &["configmaps"], &OWN_CONFIG_MAPS),
        rule("", &["namespaces"], &[]),
        rule(GROUP, &Kind::ALL.map(Kind::plural), &[]),
        rule("apiextensions.k8s.io", &["customresourcedefinitions"], &[]),
    ];
    apply::<ClusterRole>(client, "", NAME, json!({"rules": rules})).await?;
    apply::<Namespace>(client, "", COPIES, json!({})).await?;
    apply::<Role>(client, COPIES, NAME, json!({"rules": [rule("", &["secrets", "configmaps"], &[])]})).await?;
    apply::<RoleBinding>(client, COPIES, NAME, binding(Role::KIND)).await?;
    apply::<ClusterRoleBinding>(client, "", NAME, binding(ClusterRole::KIND)).await
}

/// The caches of the copies.
pub struct Copies {
    secrets: Informer<Secret>,
    config_maps: Informer<ConfigMap>,
    workers: Vec<String>,
}

impl Copies {
    pub async fn new(client: &Client, workers: Vec<String>) -> Self {
        let all = || Selection::all().namespace(COPIES);
        let copies = Self {
            secrets: Informer::start(client.clone(), all()),
            config_maps: Informer::start(client.clone(), all()),
            workers,
        };
        tokio::join!(copies.secrets.synced(), copies.config_maps.synced());
        copies
    }

    /// Makes the copies equal to what a plan uses. One that is rejected does not hold up the rest.
    pub async fn write(&self, client: &Client, used: Used) -> Result<(), Error> {
        let (secrets, config_maps) = copies_of(used);
        let secrets = write(client, &self.secrets, secrets, |a, b| a.data == b.data).await;
        let is_same = |a: &ConfigMap, b: &ConfigMap| (&a.data, &a.binary_data) == (&b.data, &b.binary_data);
        let written = secrets.and(write(client, &self.config_maps, config_maps, is_same).await);
        // Someone may have deleted the namespace, and its Role with it. The error makes the controller try again.
        if written.as_ref().is_err_and(Error::is_not_found) {
            grant(client, &self.workers).await?;
        }
        written
    }
}

fn copies_of(used: Used) -> (Vec<Secret>, Vec<ConfigMap>) {
    let metadata = |name: fn(&Key) -> String, key: &Key| {
        let mut metadata = ObjectMeta::named(COPIES, &name(key));
        metadata.annotations.insert(COPY_OF, key.to_string());
        metadata
    };
    let certificates = used.certificates.iter().map(|(key, checked)| Secret {
        metadata: metadata(copy_name, key),
        type_: SecretType::TLS,
        data: [("tls.crt", checked.pem.chain.as_str()), ("tls.key", checked.pem.key.as_str())].into(),
        ..Secret::default()
    });
    let secrets = used.secrets.iter().map(|secret| {
        let mut data = secret.data.clone();
        // A Secret that is read for its `ca.crt` often has the authority's key too.
        data.remove("tls.key");
        Secret { metadata: metadata(data_copy_name, &Key::from_object(&**secret)), data, ..Secret::default() }
    });
    let config_maps = used.config_maps.iter().map(|map| ConfigMap {
        metadata: metadata(data_copy_name, &Key::from_object(&**map)),
        data: map.data.clone(),
        binary_data: map.binary_data.clone(),
        ..ConfigMap::default()
    });
    (certificates.chain(secrets).collect(), config_maps.collect())
}

async fn write<K: BuiltIn>(
    client: &Client,
    cache: &Informer<K>,
    wanted: Vec<K>,
    is_same: impl Fn(&K, &K) -> bool,
) -> Result<(), Error> {
    let wanted: BTreeMap<&str, &K> = wanted.iter().map(|copy| (copy.name(), copy)).collect();
    let mut results = Vec::new();
    for (name, copy) in &wanted {
        let written = match cache.get(COPIES, name) {
            Some(existing) if is_same(&existing, copy) => continue,
            Some(_) => client.api().update(*copy).await,
            None => client.api().create(*copy).await,
        };
        if let Ok(written) = &written {
            cache.reached(written.resource_version()).await;
        }
        results.push(written.map(drop));
    }
    // Every namespace also has the ConfigMap `kube-root-ca.crt`.
    for copy in cache.list(COPIES) {
        if copy.annotation(COPY_OF).is_some() && !wanted.contains_key(copy.name()) {
            results.push(delete::<K>(client, COPIES, copy.name()).await);
        }
    }
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_namespace_of_the_copies_comes_back_after_its_deletion() {
        let (sender, applied) = std::sync::mpsc::channel();
        let client = Client::over(api_client::Service::new(tower::service_fn(move |request: http::Request<_>| {
            if request.method() == http::Method::PATCH {
                sender.send(request.uri().path().to_owned()).unwrap();
            }
            let (code, body) = if request.method() == http::Method::POST {
                (
                    http::StatusCode::NOT_FOUND,
                    json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404}),
                )
            } else {
                (http::StatusCode::OK, json!({"metadata": {"resourceVersion": "1"}, "items": []}))
            };
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            async move {
                if is_watch {
                    std::future::pending::<()>().await;
                }
                let mut response = http::Response::new(api_client::body(body.to_string()));
                *response.status_mut() = code;
                Ok::<_, api_client::BoxError>(response)
            }
        })));
        let copies = Copies::new(&client, vec!["w".to_owned()]).await;
        let map = ConfigMap { metadata: ObjectMeta::named("a", "ca"), ..ConfigMap::default() };
        let used = Used { config_maps: vec![map.into()], ..Used::default() };
        assert!(copies.write(&client, used).await.unwrap_err().is_not_found());
        assert!(applied.try_iter().any(|path| path == format!("/api/v1/namespaces/{COPIES}")));
    }

    #[test]
    fn a_copy_has_neither_an_authoritys_key_nor_the_originals_annotations() {
        let mut secret = Secret {
            metadata: ObjectMeta::named("a", "ca"),
            type_: SecretType::TLS,
            data: [("ca.crt", "public"), ("tls.key", "private")].into(),
            ..Secret::default()
        };
        secret.metadata.annotations.insert("kubectl.kubernetes.io/last-applied-configuration", "private");
        let (copies, _) = copies_of(Used { secrets: vec![secret.into()], ..Used::default() });
        assert_eq!(copies[0].data, [("ca.crt", "public")].into());
        assert_eq!((copies[0].metadata.annotations.len(), copies[0].annotation(COPY_OF)), (1, Some("a/ca")));
    }
}
