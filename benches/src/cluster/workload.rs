//! The size of the cluster, and the objects that fill it.

use anyhow::ensure;
use clap::Args;
use serde_json::{Value, json};

use super::{control_plane::MAX_NODES, template};

pub const MAX_PODS_PER_NODE: u32 = 110;
pub const NAMESPACE_PREFIX: &str = "bench-";
const RBAC: &str = "rbac.authorization.k8s.io/v1";

/// The defaults give 5,000 nodes 150,000 pods and 10,000 Services.
#[derive(Args, Clone, Debug, Default)]
pub struct SizeOptions {
    /// With 0, the cluster stays empty.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(..=i64::from(MAX_NODES)))]
    nodes: u32,
    /// [default: 30 for each node]
    #[arg(long)]
    pods: Option<u32>,
    /// [default: one for 15 pods]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    deployments: Option<u32>,
    /// Each selects the pods of one Deployment. [default: one for each Deployment]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=60_000))]
    services: Option<u32>,
    /// [default: one for 100 nodes]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    namespaces: Option<u32>,
    /// One in this many Deployments uses ConfigMaps and a Secret of its own; 0: none. [default: 1, or 10 with
    /// --small-objects]
    #[arg(long)]
    volumes_every: Option<u32>,
    /// Pods with one small container, instead of pods of production size.
    #[arg(long)]
    small_objects: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub nodes: u32,
    pub pods: u32,
    pub deployments: u32,
    pub services: u32,
    pub namespaces: u32,
    volumes_every: u32,
    pub has_small_objects: bool,
}

/// The path of a collection, and an object to create in it.
pub type Creation = (String, Value);

impl SizeOptions {
    pub fn size(&self) -> anyhow::Result<Size> {
        let nodes = self.nodes;
        let pods = self.pods.unwrap_or(self.nodes * 30);
        let deployments = self.deployments.unwrap_or(pods.div_ceil(15));
        let services = self.services.unwrap_or(deployments);
        ensure!(pods <= nodes * MAX_PODS_PER_NODE, "--pods {pods}: a node takes at most {MAX_PODS_PER_NODE}");
        ensure!(deployments <= pods, "--deployments {deployments}: there are only {pods} pods");
        ensure!(services == 0 || deployments > 0, "--services {services}: there are no pods to select");
        let namespaces = self.namespaces.unwrap_or(nodes.div_ceil(100).max(1));
        let volumes_every = self.volumes_every.unwrap_or(if self.small_objects { 10 } else { 1 });
        Ok(Size {
            nodes,
            pods,
            deployments,
            services,
            namespaces,
            volumes_every,
            has_small_objects: self.small_objects,
        })
    }
}

pub fn namespace(name: &str) -> Creation {
    ("/api/v1/namespaces".into(), json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))
}

pub fn config_map(namespace: &str, name: &str) -> Creation {
    let data = json!({"settings": "x".repeat(200)});
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
    (format!("/api/v1/namespaces/{namespace}/configmaps"), object)
}

fn secret(namespace: &str, name: &str) -> Creation {
    let data = (0..template::SECRET_KEYS).map(|key| (format!("key-{key}"), template::digest())).collect::<Value>();
    let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
    (format!("/api/v1/namespaces/{namespace}/secrets"), object)
}

/// The Deployment selects its pods by `label`, whose value in the template is `name`.
pub fn deployment(namespace: &str, name: &str, replicas: u32, label: &str, template: Value) -> Creation {
    let object = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {label: name}}, "template": template},
    });
    (format!("/apis/apps/v1/namespaces/{namespace}/deployments"), object)
}

pub fn cluster_role(name: &str, rule: Value) -> Creation {
    let object = json!({"apiVersion": RBAC, "kind": "ClusterRole", "metadata": {"name": name}, "rules": [rule]});
    (format!("/apis/{RBAC}/clusterroles"), object)
}

/// Binds a ClusterRole to a group.
pub fn grant(role: &str, group: &str) -> Creation {
    let object = json!({
        "apiVersion": RBAC, "kind": "ClusterRoleBinding", "metadata": {"name": format!("bench:{role}")},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": group}],
    });
    (format!("/apis/{RBAC}/clusterrolebindings"), object)
}

impl Size {
    /// The namespace of the Deployment with this number.
    pub fn namespace(&self, number: u32) -> String {
        format!("{NAMESPACE_PREFIX}{}", number % self.namespaces)
    }

    fn replicas(&self, deployment: u32) -> u32 {
        self.pods / self.deployments + u32::from(deployment < self.pods % self.deployments)
    }

    /// The endpoints of all Services together.
    pub fn endpoints(&self) -> usize {
        (0..self.services).map(|service| self.replicas(service % self.deployments) as usize).sum()
    }

    fn has_volumes(&self, deployment: u32) -> bool {
        (deployment / self.namespaces).checked_rem(self.volumes_every) == Some(0)
    }

    pub fn volume_objects(&self) -> impl Iterator<Item = Creation> {
        (0..self.deployments).filter(|number| self.has_volumes(*number)).flat_map(|number| {
            let namespace = self.namespace(number);
            let name = format!("app-{number}");
            let maps = match self.has_small_objects {
                true => vec![config_map(&namespace, &name)],
                false => {
                    (0..template::CONFIG_MAPS).map(|map| config_map(&namespace, &format!("{name}-{map}"))).collect()
                }
            };
            maps.into_iter().chain([secret(&namespace, &name)])
        })
    }

    pub fn service(&self, number: u32) -> Creation {
        let deployment = number % self.deployments;
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("service-{number}")},
            "spec": {"selector": {"app": format!("app-{deployment}")}, "ports": [{"port": 80, "targetPort": "http"}]},
        });
        (format!("/api/v1/namespaces/{}/services", self.namespace(deployment)), service)
    }

    pub fn template(&self, deployment: u32) -> Value {
        let make = if self.has_small_objects { template::small } else { template::production };
        make(deployment, self.has_volumes(deployment))
    }

    pub fn deployment(&self, number: u32) -> Creation {
        deployment(
            &self.namespace(number),
            &format!("app-{number}"),
            self.replicas(number),
            "app",
            self.template(number),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_reach_upstreams_limits_at_5000_nodes() {
        let size = SizeOptions { nodes: 5000, small_objects: true, ..SizeOptions::default() }.size().unwrap();
        assert_eq!((size.pods, size.services, size.namespaces, size.endpoints()), (150_000, 10_000, 50, 150_000));
        assert_eq!(size.volume_objects().count(), 2000);
    }

    #[test]
    fn pods_are_of_production_size_by_default_and_find_their_objects() {
        let size = SizeOptions { nodes: 1, pods: Some(1), ..SizeOptions::default() }.size().unwrap();
        let template = size.template(0);
        assert!((5000..6000).contains(&template.to_string().len()), "{template}");
        let volumes = template["spec"]["volumes"].as_array().unwrap().iter().map(|volume| &volume["configMap"]);
        let key = &template["spec"]["containers"][0]["env"][25]["valueFrom"]["secretKeyRef"];
        let used: Vec<_> = volumes.chain([key]).map(|source| source["name"].clone()).collect();
        let made: Vec<_> = size.volume_objects().map(|(_, object)| object["metadata"]["name"].clone()).collect();
        assert_eq!((used.len(), &used), (5, &made));
    }

    #[test]
    fn every_pod_has_a_deployment_and_a_place() {
        let options = SizeOptions { nodes: 1, pods: Some(100), deployments: Some(7), ..SizeOptions::default() };
        let size = options.size().unwrap();
        assert_eq!((0..7).map(|number| size.replicas(number)).sum::<u32>(), 100);
        let error = SizeOptions { pods: Some(111), ..options }.size().unwrap_err();
        assert!(error.to_string().starts_with("--pods 111"), "{error}");
    }
}
