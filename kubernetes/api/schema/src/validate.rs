//! Validation of API objects.
//!
//! A [`Change`] is a write to a built-in resource. Its errors have upstream's field paths, reasons, messages and order,
//! because clients and users match on them.

mod admission_registration;
mod api_registration;
mod at;
mod authorization;
mod autoscaling;
mod batch;
mod certificates;
mod config;
mod coordination;
mod crd;
mod custom;
mod devices;
mod diff;
mod disruption_budget;
mod event;
mod flow_control;
pub mod formats;
mod internal;
mod ip;
mod meta;
mod networking;
mod node;
mod pod;
mod pod_certificate;
mod pod_group;
mod priority_class;
mod pv;
mod pvc;
pub mod qos;
mod quota;
mod resources;
#[cfg(test)]
mod rule_tests;
mod runtime_class;
mod schedule;
mod service;
mod signer;
mod storage;
mod storage_migration;
#[cfg(test)]
mod tests;
mod warnings;
mod workloads;

use at::{At, Report};
pub(crate) use crd::is_structural;
pub use crd::{api_approval_condition, non_structural_message, schema_field_path};
pub use custom::{CustomType, OldItems, blocks_expressions, finalizer_warnings};
pub use ip::{parse as parse_ip, parse_cidr};

use crate::{Cause, Object, ResourceInfo, Shape};

/// An object that is about to be stored, after defaulting and with all server-generated metadata.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub resource: &'a ResourceInfo,
    /// The subresource, such as `status`, or `""` for the object itself.
    pub subresource: &'a str,
    pub new: &'a Object,
    /// The stored object, or `None` on create.
    pub old: Option<&'a Object>,
}

/// Validates a Service's cluster IPs and IP families before the missing ones are allocated.
pub fn cluster_ips(service: &Object, old: Option<&Object>) -> Vec<Cause> {
    let report = Report::default();
    service::cluster_ips(report.root(service), old);
    report.take()
}

/// Validates the labels and annotations of an object of any kind.
pub fn labels_and_annotations(object: &Object) -> Vec<Cause> {
    let report = Report::default();
    let metadata = report.root(object).at("metadata");
    meta::labels(metadata.at("labels"));
    meta::annotations(metadata.at("annotations"));
    report.take()
}

/// Runs the create validation and, on update, the update validation after it.
fn create_then_update<'a>(new: At<'a>, old: Option<At<'a>>, check: fn(At<'a>, Option<At<'a>>)) {
    check(new, None);
    if old.is_some() {
        check(new, old);
    }
}

impl Change<'_> {
    /// Returns all validation errors. The write is rejected if there are any.
    pub fn validate(&self) -> Vec<Cause> {
        let shape = self.shape();
        let report = Report::default();
        let new = report.typed_root(self.new, shape.as_ref());
        let old = self.old.map(|old| report.typed_root(old, shape.as_ref()));
        match old {
            // On update, the generic metadata validation runs before that of the resource.
            Some(old) if !self.is_other_kind() => {
                self.generic_metadata(new);
                meta::generic_update(new.at("metadata"), old.at("metadata"));
                self.by_group(new, Some(old));
            }
            _ => {
                self.by_group(new, old);
                // On create, the generic metadata validation runs only if that of the resource found no errors.
                if new.count() == 0 && !self.is_other_kind() && self.resource.stored.is_some() {
                    self.generic_metadata(new);
                }
            }
        }
        report.take()
    }

    /// The type of the objects, if it is that of the resource. Errors of CRDs have the paths of another version.
    fn shape(&self) -> Option<Shape> {
        (!self.is_other_kind() && self.resource.plural != "customresourcedefinitions")
            .then(|| Shape::Struct(self.resource.schema.clone()))
    }

    fn generic_metadata(&self, new: At<'_>) {
        meta::generic_create(new.at("metadata"), self.resource.namespaced, formats::path_segment);
    }

    /// Whether the subresource has a different kind than its resource, such as `Scale`.
    fn is_other_kind(&self) -> bool {
        let subresource = self.resource.subresource(self.subresource);
        subresource.is_some_and(|subresource| subresource.kind != self.resource.kind)
    }

    fn by_group<'a>(&self, new: At<'a>, old: Option<At<'a>>) {
        match self.resource.group {
            "" => self.core(new, old),
            "apps" | "batch" | "autoscaling" | "policy" => self.workloads(new, old),
            _ => self.other_groups(new, old),
        }
    }

    fn core<'a>(&self, new: At<'a>, old: Option<At<'a>>) {
        match (self.resource.plural, self.subresource, old) {
            ("pods", "", None) => pod::create(new),
            ("pods", "", Some(old)) => pod::update(new, old),
            ("pods", "status", Some(old)) => pod::status_update(new, old),
            ("pods", "ephemeralcontainers", Some(old)) => pod::ephemeral_containers_update(new, old),
            ("pods", "resize", Some(old)) => pod::resize(new, old),
            ("pods", "binding", _) | ("bindings", ..) => node::binding(new),
            ("podtemplates", "", _) => {
                self.metadata(new, old);
                pod::template(new.at("template"), old.map(|old| old.at("template").value));
            }
            ("services", "", None) => service::create(new),
            ("services", "", Some(old)) => service::update(new, old),
            ("services", "status", Some(old)) => service::status_update(new, old),
            ("endpoints", "", _) => service::endpoints(new, old),
            ("configmaps", "", None) => config::config_map(new),
            ("configmaps", "", Some(old)) => config::config_map_update(new, old),
            ("secrets", "", None) => config::secret(new),
            ("secrets", "", Some(old)) => config::secret_update(new, old),
            ("serviceaccounts", "token", _) => authorization::token_request(new),
            ("persistentvolumeclaims", "", None) => pvc::create(new),
            ("persistentvolumeclaims", "", Some(old)) => pvc::update(new, old),
            ("persistentvolumeclaims", "status", Some(old)) => pvc::status_update(new, old),
            ("persistentvolumes", "", None) => pv::create(new),
            ("persistentvolumes", "", Some(old)) => pv::update(new, old),
            ("persistentvolumes", "status", Some(old)) => pv::status_update(new, old),
            ("replicationcontrollers", "", _) => workloads::replication_controller(new, old),
            ("replicationcontrollers", "status", Some(old)) => workloads::replica_set_status(new, old),
            ("resourcequotas", "", None) => quota::quota(new),
            ("resourcequotas", "", Some(old)) => quota::quota_update(new, old),
            ("resourcequotas", "status", Some(old)) => quota::quota_status_update(new, old),
            ("limitranges", "", _) => quota::limit_range(new),
            ("nodes", "", None) => node::create(new),
            ("nodes", "", Some(old)) => {
                node::create(new);
                node::update(new, old);
            }
            ("nodes", "status", Some(old)) => node::update(new, old),
            ("namespaces", "", None) => node::namespace(new),
            ("namespaces", "", Some(old)) => {
                node::namespace(new);
                meta::update(new.at("metadata"), old.at("metadata"));
            }
            ("namespaces", "status", Some(old)) => node::namespace_status_update(new, old),
            ("namespaces", "finalize", Some(old)) => node::namespace_finalize(new, old),
            ("events", ..) => event::event(new, old, false),
            (_, "scale", _) => autoscaling::scale(new),
            _ => self.metadata(new, old),
        }
    }

    fn workloads<'a>(&self, new: At<'a>, old: Option<At<'a>>) {
        match (self.resource.plural, self.subresource, old) {
            (_, "scale", _) => autoscaling::scale(new),
            ("deployments", "", _) => workloads::deployment(new, old),
            ("deployments", "status", Some(old)) => workloads::deployment_status(new, old),
            ("replicasets", "", _) => workloads::replica_set(new, old),
            ("replicasets", "status", Some(old)) => workloads::replica_set_status(new, old),
            ("statefulsets", "", _) => workloads::stateful_set(new, old),
            ("statefulsets", "status", Some(old)) => workloads::stateful_set_status(new, old),
            ("daemonsets", "", _) => workloads::daemon_set(new, old),
            ("daemonsets", "status", Some(old)) => workloads::daemon_set_status(new, old),
            ("controllerrevisions", "", _) => workloads::controller_revision(new, old),
            ("jobs", "", None) => batch::job(new),
            ("jobs", "", Some(old)) => {
                batch::job(new);
                batch::job_update(new, old);
            }
            ("jobs", "status", Some(old)) => batch::job_status(new, old),
            ("cronjobs", "", _) => batch::cron_job(new, old),
            ("cronjobs", "status", _) => {}
            ("horizontalpodautoscalers", "", _) => autoscaling::autoscaler(new, old),
            ("horizontalpodautoscalers", "status", Some(old)) => autoscaling::autoscaler_status(new, old),
            ("poddisruptionbudgets", "", _) => disruption_budget::disruption_budget(new, old),
            ("poddisruptionbudgets", "status", Some(_)) => disruption_budget::disruption_budget_status(new),
            _ => self.metadata(new, old),
        }
    }

    fn other_groups<'a>(&self, new: At<'a>, old: Option<At<'a>>) {
        let is_namespaced = self.resource.namespaced;
        match (self.resource.plural, self.subresource, old) {
            ("networkpolicies", "", _) => networking::network_policy(new, old),
            ("ingresses", "", _) => networking::ingress(new, old),
            ("ingresses", "status", Some(old)) => networking::ingress_status(new, old),
            ("ingressclasses", "", _) => networking::ingress_class(new, old),
            ("ipaddresses", "", _) => create_then_update(new, old, networking::ip_address),
            ("servicecidrs", "", _) => networking::service_cidr(new, old),
            ("endpointslices", "", _) => networking::endpoint_slice(new, old),
            ("roles" | "clusterroles", "", _) => authorization::role(new, old, is_namespaced),
            ("rolebindings" | "clusterrolebindings", "", _) => authorization::binding(new, old, is_namespaced),
            ("subjectaccessreviews", ..) => authorization::review(new, false, false),
            ("selfsubjectaccessreviews", ..) => authorization::review(new, true, false),
            ("localsubjectaccessreviews", ..) => authorization::review(new, false, true),
            ("selfsubjectrulesreviews" | "selfsubjectreviews" | "tokenreviews", ..) => {}
            ("storageclasses", "", _) => create_then_update(new, old, storage::class),
            ("volumeattributesclasses", "", _) => storage::attributes_class(new, old),
            ("volumeattachments", "" | "status", _) => storage::attachment(new, old),
            ("csinodes", "", _) => storage::csi_node(new, old),
            ("csidrivers", "", _) => storage::csi_driver(new, old),
            ("csistoragecapacities", "", _) => create_then_update(new, old, storage::capacity),
            ("priorityclasses", "", _) => priority_class::priority_class(new, old),
            ("podgroups", "", _) if self.resource.version != "v1alpha2" => pod_group::pod_group(new, old),
            ("podgroups", "status", Some(old)) if self.resource.version != "v1alpha2" => pod_group::status(new, old),
            ("workloads", "", _) if self.resource.version != "v1alpha2" => pod_group::workload(new, old),
            ("runtimeclasses", "", _) => create_then_update(new, old, runtime_class::runtime_class),
            ("leases", "", _) => coordination::lease(new, old),
            ("events", ..) => event::event(new, old, true),
            _ => self.control_plane(new, old),
        }
    }

    /// Validates the resources that configure the API server, and those of the remaining groups.
    fn control_plane<'a>(&self, new: At<'a>, old: Option<At<'a>>) {
        match (self.resource.plural, self.subresource, old) {
            ("validatingwebhookconfigurations", ..) => admission_registration::webhooks(new, old, false),
            ("mutatingwebhookconfigurations", ..) => admission_registration::webhooks(new, old, true),
            ("validatingadmissionpolicies", "", _) => admission_registration::admission_policy(new, false),
            ("mutatingadmissionpolicies", "", _) => admission_registration::admission_policy(new, true),
            ("validatingadmissionpolicybindings", ..) => admission_registration::policy_binding(new, false),
            ("mutatingadmissionpolicybindings", ..) => admission_registration::policy_binding(new, true),
            ("validatingadmissionpolicies", "status", _) => admission_registration::policy_status(new.at("status")),
            ("flowschemas", "", _) => flow_control::flow_schema(new),
            ("prioritylevelconfigurations", "", _) => flow_control::priority_level(new),
            ("flowschemas" | "prioritylevelconfigurations", "status", _) => flow_control::conditions(new),
            ("apiservices", "", _) => api_registration::api_service(new),
            ("apiservices", "status", _) => api_registration::api_service_status(new),
            ("customresourcedefinitions", "status", Some(old)) => crd::status(new, old),
            ("customresourcedefinitions", ..) => crd::definition(new, old),
            ("certificatesigningrequests", part, _) => certificates::signing_request(new, old, part),
            ("clustertrustbundles", ..) => certificates::trust_bundle(new, old),
            ("podcertificaterequests", "", None) => pod_certificate::create(new),
            ("podcertificaterequests", "", Some(old)) => pod_certificate::update(new, old),
            ("podcertificaterequests", "status", Some(old)) => pod_certificate::status_update(new, old),
            ("deviceclasses", "", _) => devices::class(new, old),
            ("resourceclaims", "", _) => devices::claim(new, old),
            ("resourceclaims", "status", Some(old)) => devices::claim_status(new, old),
            ("resourceclaimtemplates", "", _) => create_then_update(new, old, devices::claim_template),
            ("resourceslices", "", _) => devices::slice(new, old),
            ("devicetaintrules", "", _) => devices::taint_rule(new, old),
            ("devicetaintrules", "status", Some(old)) => devices::taint_rule_status(new, old),
            ("leasecandidates", ..) => coordination::lease_candidate(new, old),
            ("storageversionmigrations", "", _) => storage_migration::storage_migration(new, old),
            ("storageversionmigrations", "status", Some(old)) => storage_migration::status(new, old),
            _ => self.metadata(new, old),
        }
    }

    /// Validates only `ObjectMeta`, for resources without rules of their own.
    fn metadata(&self, new: At<'_>, old: Option<At<'_>>) {
        match old {
            Some(old) => meta::update(new.at("metadata"), old.at("metadata")),
            None => meta::create(new.at("metadata"), self.resource.namespaced, formats::dns_subdomain),
        }
    }
}
