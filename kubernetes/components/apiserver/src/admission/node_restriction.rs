//! The NodeRestriction plugin: a kubelet may write only the objects of its own node and the status of its own pods,
//! so that a compromised node cannot affect others.

use std::collections::BTreeSet;

use api_types::{
    ApiObject, BuiltIn, Json, Str,
    authentication::TokenRequest,
    certificates::CertificateSigningRequest,
    core::{Node, PersistentVolumeClaim, Pod, PodSpec, ServiceAccount, Volume, VolumeProjection},
    meta::PartialObjectMetadata,
    resource::ResourceSlice,
};

use super::{cluster::Cluster, token_audience};
use crate::{
    api::{Attributes, Operation, Status, aggregate, pod_references, typed::PodCertificateRequestSpec},
    authorization::{Action, Authorizer, node::node_name},
};

const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
const LEASE_NAMESPACE: &str = "kube-node-lease";
const CERTIFICATES: &str = "certificates.k8s.io";

pub async fn check(cluster: &Cluster, authorizer: &Authorizer, attributes: &Attributes) -> Result<(), Status> {
    let Some(node) = node_name(&attributes.user) else { return Ok(()) };
    if attributes.operation == Operation::Connect {
        return Ok(());
    }
    let request = Request { cluster, authorizer, attributes, node };
    if node.is_empty() {
        return request.forbid(format!("could not determine node from user {:?}", attributes.user.name));
    }
    match (attributes.group.as_str(), attributes.resource.as_str(), attributes.subresource.as_str()) {
        ("", "pods", "") => request.pod().await,
        ("", "pods", "status") => request.pod_status(),
        ("", "pods", "eviction") => request.eviction().await,
        ("", "pods", other) => {
            request.forbid(format!("unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"))
        }
        ("", "nodes", _) => request.node(),
        ("", "persistentvolumeclaims", "status") => request.claim_status(),
        ("", "persistentvolumeclaims", _) => request.forbid("may only update PVC status"),
        ("", "serviceaccounts", "token") if attributes.is_create() => request.token().await,
        ("coordination.k8s.io", "leases", _) => {
            if attributes.namespace != LEASE_NAMESPACE {
                return request.forbid(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"));
            }
            request.require_node_name("node lease")
        }
        ("storage.k8s.io", "csinodes", _) => request.require_node_name("CSINode"),
        ("resource.k8s.io", "resourceslices", _) => request.resource_slice(),
        (CERTIFICATES, "podcertificaterequests", _) => request.pod_certificate().await,
        (CERTIFICATES, "certificatesigningrequests", _) if attributes.is_create() => request.certificate(),
        _ => Ok(()),
    }
}

struct Request<'a> {
    cluster: &'a Cluster,
    authorizer: &'a Authorizer,
    attributes: &'a Attributes,
    node: &'a str,
}

impl Request<'_> {
    fn forbid(&self, why: impl AsRef<str>) -> Result<(), Status> {
        Err(self.attributes.forbidden(why.as_ref()))
    }

    /// Decodes some fields of the request's object.
    fn object<T: Json + Default>(&self, pointers: &[&str]) -> Result<T, Status> {
        self.attributes.decode(&self.attributes.object, pointers)
    }

    /// Decodes some fields of the stored object. On a create, all have their defaults.
    fn old<T: Json + Default>(&self, pointers: &[&str]) -> Result<T, Status> {
        self.attributes
            .old_object
            .as_ref()
            .map_or_else(|| Ok(T::default()), |old| self.attributes.decode(old, pointers))
    }

    /// Reads some fields of another object. `None` if it does not exist.
    async fn find<T: BuiltIn + Default>(&self, name: &str, pointers: &[&str]) -> Result<Option<T>, Status> {
        let namespace = if T::NAMESPACED { &self.attributes.namespace } else { "" };
        let found = self.cluster.get(T::GROUP, T::PLURAL, namespace, name).await?;
        found.map(|object| self.attributes.decode(&object, pointers)).transpose()
    }

    async fn uid_of<T: BuiltIn + Default>(&self, name: &str) -> Result<Str, Status> {
        let found = self.find::<T>(name, &["/metadata/uid"]).await?;
        Ok(found.ok_or_else(|| Status::not_found(T::GROUP, T::PLURAL, name))?.metadata().uid.clone())
    }

    fn name_in_body(&self) -> Result<Str, Status> {
        Ok(self.object::<PartialObjectMetadata>(&["/metadata/name"])?.metadata.name)
    }

    fn require_node_name(&self, what: &str) -> Result<(), Status> {
        let name = if self.attributes.is_create() { &self.name_in_body()? } else { self.attributes.name.as_str() };
        if name == self.node {
            return Ok(());
        }
        self.forbid(format!("can only access {what} with the same name as the requesting node"))
    }

    /// Reads the fields of a pod that the checks need.
    async fn existing_pod(&self, name: &str) -> Result<Pod, Status> {
        const FIELDS: &[&str] = &[
            "/metadata/name",
            "/metadata/namespace",
            "/metadata/uid",
            "/metadata/annotations",
            "/spec/nodeName",
            "/spec/serviceAccountName",
            "/spec/volumes",
        ];
        let pod = self.cluster.view.get_fields("pods", &self.attributes.namespace, name, FIELDS).await?;
        self.attributes.decode(&pod, FIELDS)
    }

    async fn pod(&self) -> Result<(), Status> {
        let node = self.node;
        match self.attributes.operation {
            Operation::Create => {}
            Operation::Delete => {
                let existing = self.existing_pod(&self.attributes.name).await?;
                if existing.spec.node_name == node {
                    return Ok(());
                }
                return self.forbid(format!("node {node:?} can only delete pods with spec.nodeName set to itself"));
            }
            other => {
                let operation = other.as_str();
                return self.forbid(format!(
                    "unexpected operation {operation:?}, node {node:?} can only create and delete mirror pods"
                ));
            }
        }
        let pod: Pod = self.object(&["/metadata/annotations", "/metadata/ownerReferences", "/spec"])?;
        if pod.annotation(MIRROR_ANNOTATION).is_none() {
            let why = format!(
                "pod does not have {MIRROR_ANNOTATION:?} annotation, node {node:?} can only create mirror pods"
            );
            return self.forbid(why);
        }
        if pod.spec.node_name != node {
            return self.forbid(format!("node {node:?} can only create pods with spec.nodeName set to itself"));
        }
        let only = |what: &str| format!("node {node:?} can only create pods with {what} owner reference set to itself");
        let owner = match &pod.metadata.owner_references[..] {
            [owner] => owner,
            [] => return self.forbid(only("an")),
            _ => return self.forbid(only("a single")),
        };
        if owner.api_version != "v1" || owner.kind != "Node" || owner.name != node {
            return self.forbid(only("an"));
        }
        if owner.controller != Some(true) {
            return self.forbid(only("a controller"));
        }
        if owner.block_owner_deletion == Some(true) {
            return self.forbid(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
        }
        let uid = self.uid_of::<Node>(node).await?;
        if owner.uid != uid {
            return self.forbid(format!("node {node} UID mismatch: expected {} got {uid}", owner.uid));
        }
        match api_reference(&pod.spec) {
            Some(what) => self.forbid(format!("node {node:?} can not create pods that reference {what}")),
            None => Ok(()),
        }
    }

    fn pod_status(&self) -> Result<(), Status> {
        const FIELDS: &[&str] = &[
            "/metadata/labels",
            "/spec/nodeName",
            "/status/resourceClaimStatuses",
            "/status/extendedResourceClaimStatus",
        ];
        if !self.attributes.is_update() {
            return self.forbid(format!("unexpected operation {:?}", self.attributes.operation.as_str()));
        }
        let node = self.node;
        let pod = self.object::<Pod>(FIELDS)?;
        let old = self.old::<Pod>(FIELDS)?;
        if old.spec.node_name != node {
            let why = format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself");
            return self.forbid(why);
        }
        if pod.labels() != old.labels() {
            return self.forbid(format!("node {node:?} cannot update labels through pod status"));
        }
        if pod.status.resource_claim_statuses != old.status.resource_claim_statuses {
            return self.forbid(format!("node {node:?} cannot update resource claim statues"));
        }
        if pod.status.extended_resource_claim_status != old.status.extended_resource_claim_status {
            return self.forbid(format!("node {node:?} cannot update extended resource claim status"));
        }
        Ok(())
    }

    async fn eviction(&self) -> Result<(), Status> {
        if !self.attributes.is_create() {
            return self.forbid(format!("unexpected operation {}", self.attributes.operation.as_str()));
        }
        let name = match self.attributes.name.as_str() {
            "" => self.name_in_body()?,
            name => name.into(),
        };
        if name.is_empty() {
            return self.forbid("could not determine pod from request data");
        }
        if self.existing_pod(&name).await?.spec.node_name == self.node {
            return Ok(());
        }
        self.forbid(format!("node {} can only evict pods with spec.nodeName set to itself", self.node))
    }

    fn claim_status(&self) -> Result<(), Status> {
        if !self.attributes.is_update() {
            return self.forbid(format!("unexpected operation {:?}", self.attributes.operation.as_str()));
        }
        // Decoding drops `managedFields`.
        let rest = |mut claim: PersistentVolumeClaim| {
            let status = &mut claim.status;
            (claim.metadata.resource_version, status.capacity, status.conditions) = Default::default();
            (status.allocated_resources, status.allocated_resource_statuses) = Default::default();
            claim
        };
        if rest(self.object(&[""])?) == rest(self.old(&[""])?) {
            return Ok(());
        }
        self.forbid(format!(
            "node {:?} is not allowed to update fields other than status.quantity and status.conditions",
            self.node
        ))
    }

    fn node(&self) -> Result<(), Status> {
        const FIELDS: &[&str] = &["/metadata/labels", "/metadata/ownerReferences", "/spec"];
        let node = self.node;
        if self.attributes.name != node {
            let other = &self.attributes.name;
            return self.forbid(format!("node {node:?} is not allowed to modify node {other:?}"));
        }
        let is_create = self.attributes.is_create();
        if !is_create && !self.attributes.is_update() {
            return Ok(());
        }
        let object = self.object::<Node>(FIELDS)?;
        let old = self.old::<Node>(FIELDS)?;
        if object.spec.config_source.is_some() && object.spec.config_source != old.spec.config_source {
            let what = if is_create { "create pods with a" } else { "update configSource to a new" };
            return self.forbid(format!("node {node:?} is not allowed to {what} non-nil configSource"));
        }
        // Upstream lets a node set its pod CIDRs. We do not, because all other nodes route these ranges to it.
        let has_same_ranges = object.spec.pod_cidr == old.spec.pod_cidr && object.spec.pod_cidrs == old.spec.pod_cidrs;
        // A status update ignores the spec in its body.
        if self.attributes.subresource.is_empty() && !has_same_ranges {
            return self.forbid(format!("node {node:?} is not allowed to set or modify podCIDRs"));
        }
        if !is_create && object.spec.taints != old.spec.taints {
            return self.forbid(format!("node {node:?} is not allowed to modify taints"));
        }
        // By deleting an owner, a node could have its Node garbage collected and register again without taints.
        if object.metadata.owner_references != old.metadata.owner_references {
            let verb = if is_create { "set" } else { "modify" };
            return self.forbid(format!("node {node:?} is not allowed to {verb} ownerReferences"));
        }
        let labels = object.labels();
        let old_labels = old.labels();
        let changed = labels.keys().chain(old_labels.keys()).filter(|key| labels.get(key) != old_labels.get(key));
        let forbidden: BTreeSet<&str> = changed.map(Str::as_str).filter(|key| !is_kubelet_label(key)).collect();
        if forbidden.is_empty() {
            return Ok(());
        }
        let forbidden = forbidden.into_iter().collect::<Vec<&str>>().join(", ");
        match is_create {
            true => self.forbid(format!("node {node:?} is not allowed to set the following labels: {forbidden}")),
            false => self.forbid(format!("is not allowed to modify labels: {forbidden}")),
        }
    }

    /// A node may request tokens only for its own pods, and for audiences that their volumes reference or that it is
    /// authorized for.
    async fn token(&self) -> Result<(), Status> {
        let TokenRequest { spec, .. } = self.object(&["/spec"])?;
        let bound =
            spec.bound_object_ref.filter(|it| it.api_version == "v1" && it.kind == "Pod" && !it.name.is_empty());
        let Some(bound) = bound else { return self.forbid("node requested token not bound to a pod") };
        let uid = bound.uid.as_str();
        if uid.is_empty() {
            return self.forbid("node requested token with a pod binding without a uid");
        }
        let pod = self.existing_pod(&bound.name).await?;
        if pod.uid() != uid {
            return self.forbid(format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
                 been deleted and then recreated"
            ));
        }
        if pod.spec.node_name != self.node {
            return self.forbid("node requested token bound to a pod scheduled on a different node");
        }
        let audience = match &spec.audiences[..] {
            [] => "",
            [audience] => audience.as_str(),
            _ => return self.forbid("node may only request 0 or 1 audiences"),
        };
        match token_audience::is_referenced(self.cluster, &pod, audience).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(errors) => {
                return self.forbid(format!("error validating audience {audience:?}: {}", aggregate(&errors)));
            }
        }
        let action = Action {
            verb: "request-serviceaccounts-token-audience",
            version: "v1",
            resource: audience,
            namespace: &self.attributes.namespace,
            name: &self.attributes.name,
            ..Action::default()
        };
        if self.authorizer.authorize(&self.attributes.user, &action).await.allowed {
            return Ok(());
        }
        self.forbid(format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
            self.attributes.user.name
        ))
    }

    fn resource_slice(&self) -> Result<(), Status> {
        let (slice, verb): (ResourceSlice, _) = match self.attributes.operation {
            Operation::Create => (self.object(&["/spec/nodeName"])?, "create"),
            Operation::Delete => (self.old(&["/spec/nodeName"])?, "delete"),
            _ => return Ok(()),
        };
        if slice.spec.node_name.as_deref() == Some(self.node) {
            return Ok(());
        }
        self.forbid(format!("can only {verb} ResourceSlice with the same NodeName as the requesting node"))
    }

    async fn pod_certificate(&self) -> Result<(), Status> {
        let namespace = &self.attributes.namespace;
        if !self.attributes.is_create() || !self.attributes.subresource.is_empty() {
            return self.forbid(format!("unexpected operation {}", self.attributes.operation.as_str()));
        }
        let spec = match PodCertificateRequestSpec::of(&self.attributes.object) {
            Ok(spec) => spec,
            Err(error) => return self.forbid(format!("an object cannot be decoded: {error}")),
        };
        if spec.node_name != self.node {
            return self.forbid(format!(
                "PodCertificateRequest.Spec.NodeName={:?}, which is not the requesting node {:?}",
                spec.node_name, self.node
            ));
        }
        let pod = self.existing_pod(&spec.pod_name).await?;
        let name = format!("{namespace}/{}", pod.name());
        if pod.spec.node_name != self.node {
            return self.forbid(format!(
                "pod {name:?} is not running on node {:?} named in the PodCertificateRequest",
                self.node
            ));
        }
        if pod.annotation(MIRROR_ANNOTATION).is_some() {
            return self.forbid(format!("pod {name:?} is a mirror pod"));
        }
        let account = pod.spec.service_account_name.as_str();
        if spec.service_account_name != account {
            return self.forbid(format!(
                "PodCertificateRequest for pod {name:?} contains serviceAccountName ({:?}) that differs from running pod \
                 ({account:?})",
                spec.service_account_name
            ));
        }
        for (what, given, running) in [
            ("node", &spec.node_uid, self.uid_of::<Node>(self.node).await?),
            ("pod", &spec.pod_uid, pod.metadata.uid.clone()),
            ("service account", &spec.service_account_uid, self.uid_of::<ServiceAccount>(account).await?),
        ] {
            if given != running.as_str() {
                return self.forbid(format!(
                    "PodCertificateRequest for pod {name:?} names {what} UID {given:?}, which differs from the running \
                     {what} ({running:?})"
                ));
            }
        }
        self.pod_certificate_signer(&pod, &spec.signer_name).await
    }

    /// A node may use only the signers that the pod's volumes name, unless it has a permission for another one.
    async fn pod_certificate_signer(&self, pod: &Pod, signer: &str) -> Result<(), Status> {
        let mut sources = pod_references::projections(&pod.spec).filter_map(|it| it.pod_certificate.as_ref());
        if sources.any(|source| source.signer_name == signer) {
            return Ok(());
        }
        let action = Action {
            verb: "request-serviceaccounts-podcertificate-signer",
            group: CERTIFICATES,
            version: &self.attributes.version,
            // In RBAC, a slash would start a subresource.
            resource: &signer.replace('/', ":"),
            namespace: &self.attributes.namespace,
            name: &pod.spec.service_account_name,
            ..Action::default()
        };
        if self.authorizer.authorize(&self.attributes.user, &action).await.allowed {
            return Ok(());
        }
        let name = format!("{}/{}", self.attributes.namespace, pod.name());
        self.forbid(format!("pod {name:?} does not mount a podCertificate projected volume for signer {signer:?}"))
    }

    /// A CSR for a kubelet signer must have the node's own name as its common name.
    fn certificate(&self) -> Result<(), Status> {
        let CertificateSigningRequest { spec, .. } = self.object(&["/spec"])?;
        let signers = ["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"];
        if !signers.contains(&spec.signer_name.as_str()) {
            return Ok(());
        }
        match pki::Request::from_pem(&spec.request).map(|request| request.subject) {
            Err(error) => self.forbid(format!("unable to parse csr: {error}")),
            Ok(subject) if subject.common_name.strip_prefix("system:node:") == Some(self.node) => Ok(()),
            Ok(_) => self.forbid(format!("can only create a node CSR with CN=system:node:{}", self.node)),
        }
    }
}

const KUBELET_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];

/// Whether a kubelet may set this label. Under `kubernetes.io` and `k8s.io`, only kubelet labels are allowed.
fn is_kubelet_label(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let is_in = |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if is_in("node-restriction.kubernetes.io") {
        return false;
    }
    let is_system = is_in("kubernetes.io") || is_in("k8s.io");
    !is_system || KUBELET_LABELS.contains(&key) || is_in("kubelet.kubernetes.io") || is_in("node.kubernetes.io")
}

/// The first API resource that the pod references, if any.
fn api_reference(spec: &PodSpec) -> Option<&'static str> {
    first([
        (!spec.service_account_name.is_empty(), "serviceaccounts"),
        (pod_references::secrets(spec).next().is_some(), "secrets"),
        (pod_references::config_maps(spec).next().is_some(), "configmaps"),
        (!spec.resource_claims.is_empty(), "resourceclaims"),
    ])
    .or_else(|| spec.volumes.iter().find_map(volume_reference))
}

fn volume_reference(volume: &Volume) -> Option<&'static str> {
    first([
        (volume.config_map.is_some(), "configmaps (via configmap volumes)"),
        (volume.secret.is_some(), "secrets (via secret volumes)"),
        (volume.csi.is_some(), "csidrivers (via CSI volumes)"),
        (volume.glusterfs.is_some(), "endpoints (via glusterFS volumes)"),
        (volume.persistent_volume_claim.is_some(), "persistentvolumeclaims"),
        (volume.ephemeral.is_some(), "persistentvolumeclaims (via ephemeral volumes)"),
        (volume.azure_file.is_some(), "secrets (via azureFile volumes)"),
        (!volume.unknown_fields.is_empty(), "a volume of an unknown type"),
    ])
    .or_else(|| volume.projected.as_ref()?.sources.iter().find_map(projection_reference))
}

fn projection_reference(source: &VolumeProjection) -> Option<&'static str> {
    first([
        (source.config_map.is_some(), "configmaps (via projected volumes)"),
        (source.secret.is_some(), "secrets (via projected volumes)"),
        (source.service_account_token.is_some(), "serviceaccounts (via projected volumes)"),
        (source.cluster_trust_bundle.is_some(), "clustertrustbundles"),
        (source.pod_certificate.is_some(), "podcertificates"),
        (source.downward_api.is_none(), "an unknown source of a projected volume"),
    ])
}

fn first<const N: usize>(references: [(bool, &'static str); N]) -> Option<&'static str> {
    references.into_iter().find_map(|(is_set, what)| is_set.then_some(what))
}
