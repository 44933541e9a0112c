//! The Node authorizer: a kubelet may read what its pods reference and write its own state.

mod references;
mod volumes;

use std::{sync::Arc, time::Duration};

use api_types::{
    Json, Str,
    core::{PersistentVolume, Pod},
    resource::ResourceSlice,
    storage::VolumeAttachment,
};
use futures::future::select;
use schema::ObjectExt;
use tokio::time::{Instant, timeout_at};

use self::{
    references::{Kind, References},
    volumes::Volumes,
};
use super::{Action, Decision, rbac::Rule};
use crate::{
    api::{
        User,
        typed::{self, PodCertificateRequestSpec},
    },
    loopback::{View, informer::InformerCache},
};

/// How long to wait for the informer cache to see a pod that was just bound to the node.
const CACHE_WAIT: Duration = Duration::from_millis(250);
const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The node name, possibly empty, if the user is a node.
pub fn node_name(user: &User) -> Option<&str> {
    let name = user.name.strip_prefix("system:node:")?;
    user.groups.iter().any(|group| group == "system:nodes").then_some(name)
}

pub struct Nodes {
    view: Arc<dyn View>,
    references: InformerCache<References>,
    volumes: InformerCache<Volumes>,
    /// The rules of the `system:node` ClusterRole. They apply to all other resources.
    rules: Vec<Rule>,
}

impl Nodes {
    pub fn new(view: Arc<dyn View>) -> Self {
        let role = super::rbac::default_policy::node_role();
        Self {
            references: InformerCache::new(&*view, "", "pods"),
            volumes: InformerCache::new(&*view, "", "persistentvolumes"),
            rules: role.items("/rules").iter().map(Rule::parse).collect(),
            view,
        }
    }

    /// Has no opinion on users that are not nodes.
    pub async fn authorize(&self, user: &User, action: &Action<'_>) -> Decision {
        let Some(node) = node_name(user) else { return Decision::no_opinion("") };
        if node.is_empty() {
            return Decision::no_opinion(format!("unknown node for user {:?}", user.name));
        }
        let request = Request { nodes: self, node, action };
        match request.decide().await {
            Ok(()) => Decision::allow(""),
            Err(why) => Decision::no_opinion(why),
        }
    }
}

struct Request<'a> {
    nodes: &'a Nodes,
    node: &'a str,
    action: &'a Action<'a>,
}

type CheckResult = Result<(), String>;

fn no_opinion_because(why: &str) -> CheckResult {
    Err(why.to_owned())
}

impl Request<'_> {
    async fn decide(&self) -> CheckResult {
        let verb = self.action.verb;
        let subresource = self.action.subresource;
        match (self.action.group, self.action.resource) {
            ("", "secrets") => self.read(Kind::Secret).await,
            ("", "configmaps") => self.read(Kind::ConfigMap).await,
            ("", "persistentvolumeclaims") if subresource == "status" => match verb {
                "update" | "patch" => self.related(Kind::Claim).await,
                _ => no_opinion_because("can only get/update/patch this type"),
            },
            ("", "persistentvolumeclaims") => self.get_only(self.related(Kind::Claim)).await,
            ("", "persistentvolumes") => self.get_only(self.volume()).await,
            ("resource.k8s.io", "resourceclaims") => self.get_only(self.related(Kind::ResourceClaim)).await,
            ("storage.k8s.io", "volumeattachments") => {
                self.get_only(self.require_node_name(|it: VolumeAttachment| Some(it.spec.node_name))).await
            }
            ("", "serviceaccounts") => self.service_account().await,
            ("coordination.k8s.io", "leases") => self.lease(),
            ("storage.k8s.io", "csinodes") => self.csi_node(),
            ("resource.k8s.io", "resourceslices") => self.resource_slice().await,
            ("", "nodes") => self.node(),
            ("", "pods") => self.pod().await,
            ("certificates.k8s.io", "podcertificaterequests") => self.pod_certificate().await,
            _ if self.nodes.rules.iter().any(|rule| rule.allows(self.action)) => Ok(()),
            _ => no_opinion_because(""),
        }
    }

    async fn get_only(&self, then: impl Future<Output = CheckResult>) -> CheckResult {
        match (self.action.verb, self.action.subresource) {
            ("get", "") => then.await,
            ("get", _) => no_opinion_because("cannot get subresource"),
            _ => no_opinion_because("can only get individual resources of this type"),
        }
    }

    async fn read(&self, kind: Kind) -> CheckResult {
        if !["get", "list", "watch"].contains(&self.action.verb) {
            return no_opinion_because("can only read resources of this type");
        }
        if !self.action.subresource.is_empty() {
            return no_opinion_because("cannot read subresource");
        }
        if self.action.namespace.is_empty() {
            return no_opinion_because("can only read namespaced object of this type");
        }
        self.related(kind).await
    }

    fn unrelated(&self) -> CheckResult {
        Err(format!("no relationship found between node '{}' and this object", self.node))
    }

    /// Whether a pod on the node references the object. The kubelet may see a new pod before this server's informer
    /// cache does, so a miss waits briefly.
    async fn related(&self, kind: Kind) -> CheckResult {
        let namespace = self.action.namespace;
        let name = self.action.name;
        if name.is_empty() {
            return no_opinion_because("No Object name found");
        }
        let references = &self.nodes.references;
        references.synced().await;
        self.nodes.volumes.synced().await;
        let until = Instant::now() + CACHE_WAIT;
        loop {
            let change = select(Box::pin(references.changed()), Box::pin(self.nodes.volumes.changed()));
            if references.read().has(self.node, kind, namespace, name) {
                return Ok(());
            }
            if kind == Kind::Secret && self.is_volume_secret(name) {
                return Ok(());
            }
            if timeout_at(until, change).await.is_err() {
                return self.unrelated();
            }
        }
    }

    /// Reads some fields of the requested object. `None` if it is missing or cannot be decoded.
    async fn requested<T: Json + Default>(&self, pointers: &[&str]) -> Option<T> {
        let Action { group, resource, namespace, name, .. } = *self.action;
        typed::fields(&*self.nodes.view.get(group, resource, namespace, name).await.ok()?, pointers).ok()
    }

    /// Whether a PersistentVolume that the node's pods use references the Secret, which may be in any namespace.
    fn is_volume_secret(&self, secret: &str) -> bool {
        let volumes = self.nodes.volumes.read();
        let references = self.nodes.references.read();
        references.of_kind(self.node, Kind::Claim).any(|claim| volumes.needs(claim, (self.action.namespace, secret)))
    }

    /// A node may read a PersistentVolume if one of its pods uses the bound claim.
    async fn volume(&self) -> CheckResult {
        let volume = self.requested::<PersistentVolume>(&["/spec/claimRef"]).await;
        let Some(claim) = volume.and_then(|volume| volume.spec.claim_ref) else { return self.unrelated() };
        let namespace = claim.namespace.as_str();
        let name = claim.name.as_str();
        let action = Action { namespace, name, ..*self.action };
        Request { action: &action, ..*self }.related_claim().await
    }

    async fn related_claim(&self) -> CheckResult {
        self.related(Kind::Claim).await
    }

    /// Allows access to an object whose `spec.nodeName`, which `node_name` reads, is this node.
    async fn require_node_name<T: Json + Default>(&self, node_name: fn(T) -> Option<Str>) -> CheckResult {
        match self.requested(&["/spec/nodeName"]).await.and_then(node_name) {
            Some(name) if name == self.node => Ok(()),
            _ => self.unrelated(),
        }
    }

    async fn service_account(&self) -> CheckResult {
        match (self.action.verb, self.action.subresource) {
            ("get", "") => self.read(Kind::ServiceAccount).await,
            ("create", "token") if !self.action.name.is_empty() => self.related(Kind::ServiceAccount).await,
            ("create", other) if !self.action.name.is_empty() && other != "token" => {
                no_opinion_because("can only create token subresource of serviceaccount")
            }
            _ => no_opinion_because("can only create tokens for individual service accounts"),
        }
    }

    fn lease(&self) -> CheckResult {
        let verb = self.action.verb;
        if !["get", "create", "update", "patch", "delete"].contains(&verb) {
            return no_opinion_because("can only get, create, update, patch, or delete a node lease");
        }
        if self.action.namespace != LEASE_NAMESPACE {
            return Err(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"));
        }
        if verb != "create" && self.action.name != self.node {
            return no_opinion_because("can only access node lease with the same name as the requesting node");
        }
        Ok(())
    }

    fn csi_node(&self) -> CheckResult {
        let verb = self.action.verb;
        if !["get", "create", "update", "patch", "delete"].contains(&verb) {
            return no_opinion_because("can only get, create, update, patch, or delete a CSINode");
        }
        if !self.action.subresource.is_empty() {
            return no_opinion_because("cannot authorize CSINode subresources");
        }
        if verb != "create" && self.action.name != self.node {
            return no_opinion_because("can only access CSINode with the same name as the requesting node");
        }
        Ok(())
    }

    /// Whether the field selector requires `field` to equal the node's name.
    fn selects_node(&self, field: &str) -> bool {
        self.action.field_terms().any(|term| term == (field, true, self.node))
    }

    async fn resource_slice(&self) -> CheckResult {
        if !self.action.subresource.is_empty() {
            return no_opinion_because("cannot authorize ResourceSlice subresources");
        }
        match self.action.verb {
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => {
                self.require_node_name(|it: ResourceSlice| it.spec.node_name).await
            }
            "watch" | "list" | "deletecollection" if self.selects_node("spec.nodeName") => Ok(()),
            "watch" | "list" | "deletecollection" => {
                no_opinion_because("can only list/watch/deletecollection resourceslices with nodeName field selector")
            }
            _ => no_opinion_because(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, \
                 delete, deletecollection",
            ),
        }
    }

    async fn pod_certificate(&self) -> CheckResult {
        if !self.action.subresource.is_empty() {
            return no_opinion_because("nodes may not access the status subresource of PodCertificateRequests");
        }
        match self.action.verb {
            "create" => Ok(()),
            "get" => {
                let Action { group, resource, namespace, name, .. } = *self.action;
                let request = self.nodes.view.get(group, resource, namespace, name).await.ok();
                match request.and_then(|request| PodCertificateRequestSpec::of(&request).ok()) {
                    Some(spec) if spec.node_name == self.node => Ok(()),
                    _ => self.unrelated(),
                }
            }
            "list" | "watch" if self.selects_node("spec.nodeName") => Ok(()),
            "list" | "watch" => {
                no_opinion_because("can only list/watch podcertificaterequests with nodeName field selector")
            }
            verb => Err(format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn node(&self) -> CheckResult {
        let node = self.node;
        let name = self.action.name;
        match (self.action.subresource, self.action.verb) {
            ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
            ("", "get" | "list" | "watch") if name == node => Ok(()),
            ("", "get" | "list" | "watch") => match name {
                "" => Err(format!("node '{node}' cannot read all nodes, only its own Node object")),
                _ => Err(format!("node '{node}' cannot read '{name}', only its own Node object")),
            },
            _ => no_opinion_because(""),
        }
    }

    async fn pod(&self) -> CheckResult {
        match (self.action.subresource, self.action.verb) {
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Ok(()),
            ("", "list" | "watch") if self.selects_node("spec.nodeName") => Ok(()),
            ("", "list" | "watch") if self.action.name.is_empty() => {
                no_opinion_because("can only list/watch pods with spec.nodeName field selector")
            }
            ("", "get" | "list" | "watch") => {
                self.nodes.references.synced().await;
                let namespace = self.action.namespace;
                let name = self.action.name;
                let is_known = self.nodes.references.read().has_pod(self.node, namespace, name);
                if is_known { Ok(()) } else { self.require_node_name(|pod: Pod| Some(pod.spec.node_name)).await }
            }
            _ => no_opinion_because(""),
        }
    }
}
