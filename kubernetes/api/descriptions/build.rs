//! Compresses the descriptions of the Kubernetes types from the `k8s-openapi` crate.

use std::{collections::BTreeMap, env, fs::File, path::Path};

use flate2::{Compression, write::DeflateEncoder};
use k8s_openapi::schemars::SchemaGenerator;
use serde_json::Value;

macro_rules! kinds {
    ($($($module:ident)::+ { $($kind:ident)+ })+) => {
        /// Adds the schemas of all kinds and of the types that they reference.
        fn add_kinds(generator: &mut SchemaGenerator) {
            $({
                use k8s_openapi::$($module)::+ as module;
                $(generator.subschema_for::<module::$kind>();)+
            })+
        }
    };
}

kinds! {
    api::admissionregistration::v1 {
        MutatingAdmissionPolicy MutatingAdmissionPolicyBinding MutatingWebhookConfiguration
        ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration
    }
    api::admissionregistration::v1alpha1 { MutatingAdmissionPolicy MutatingAdmissionPolicyBinding }
    api::admissionregistration::v1beta1 { MutatingAdmissionPolicy MutatingAdmissionPolicyBinding }
    api::apiserverinternal::v1alpha1 { StorageVersion }
    api::apps::v1 { ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet }
    api::authentication::v1 { SelfSubjectReview TokenRequest TokenReview }
    api::authorization::v1 {
        LocalSubjectAccessReview SelfSubjectAccessReview SelfSubjectRulesReview SubjectAccessReview
    }
    api::autoscaling::v1 { HorizontalPodAutoscaler Scale }
    api::autoscaling::v2 { HorizontalPodAutoscaler }
    api::batch::v1 { CronJob Job }
    api::certificates::v1 { CertificateSigningRequest ClusterTrustBundle PodCertificateRequest }
    api::certificates::v1beta1 { ClusterTrustBundle PodCertificateRequest }
    api::coordination::v1 { Lease }
    api::coordination::v1alpha2 { LeaseCandidate }
    api::coordination::v1beta1 { LeaseCandidate }
    api::core::v1 {
        Binding ComponentStatus ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume
        PersistentVolumeClaim Pod PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount
    }
    api::discovery::v1 { EndpointSlice }
    api::events::v1 { Event }
    api::flowcontrol::v1 { FlowSchema PriorityLevelConfiguration }
    api::networking::v1 { IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR }
    api::node::v1 { RuntimeClass }
    api::policy::v1 { Eviction PodDisruptionBudget }
    api::rbac::v1 { ClusterRole ClusterRoleBinding Role RoleBinding }
    api::resource::v1 { DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate ResourceSlice }
    api::resource::v1alpha3 { DeviceTaintRule ResourcePoolStatusRequest }
    api::resource::v1beta1 { DeviceClass ResourceClaim ResourceClaimTemplate ResourceSlice }
    api::resource::v1beta2 { DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate ResourceSlice }
    api::scheduling::v1 { PriorityClass }
    api::scheduling::v1alpha3 { PodGroup Workload }
    api::scheduling::v1beta1 { PodGroup Workload }
    api::storage::v1 {
        CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass
    }
    api::storagemigration::v1 { StorageVersionMigration }
    api::storagemigration::v1beta1 { StorageVersionMigration }
    apiextensions_apiserver::pkg::apis::apiextensions::v1 { CustomResourceDefinition }
    apimachinery::pkg::apis::meta::v1 { APIResourceList DeleteOptions ListMeta Status }
    kube_aggregator::pkg::apis::apiregistration::v1 { APIService }
}

/// The descriptions in a schema by property name. The schema's own description has the key "".
fn descriptions(schema: &Value) -> BTreeMap<&str, &str> {
    let properties = schema["properties"].as_object().into_iter().flatten();
    let all = properties.map(|(name, property)| (name.as_str(), property)).chain([("", schema)]);
    all.filter_map(|(name, schema)| Some((name, schema["description"].as_str()?))).collect()
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let mut generator = SchemaGenerator::default();
    add_kinds(&mut generator);
    let schemas = generator.take_definitions(false);
    let descriptions: BTreeMap<&str, _> =
        schemas.iter().map(|(name, schema)| (name.as_str(), descriptions(schema))).collect();
    let directory = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    let file = File::create(Path::new(&directory).join("descriptions")).expect("OUT_DIR is writable");
    let mut compressed = DeflateEncoder::new(file, Compression::best());
    serde_json::to_writer(&mut compressed, &descriptions).expect("the descriptions are written");
    compressed.finish().expect("the descriptions are written");
}
