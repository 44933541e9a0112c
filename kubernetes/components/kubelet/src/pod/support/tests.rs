//! Every field of PodSpec, by type: handled by the kubelet, left to another component, or refused.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::{spec::fixture, volume};

#[derive(Clone, Copy, Debug)]
enum Support {
    /// The kubelet acts on the field. If it is an object, its own fields are listed too.
    Handled,
    /// Another component acts on the field and on all within it.
    Other(&'static str),
    /// Returns the error that a pod gets when it uses the field.
    Refused(fn(&str) -> Option<String>),
}
use Support::{Handled, Other, Refused};

const FIELDS: &[(&str, Support, &str)] = &[
    ("PodSpec", Handled, "volumes initContainers containers ephemeralContainers restartPolicy activeDeadlineSeconds"),
    ("PodSpec", Handled, "terminationGracePeriodSeconds dnsPolicy dnsConfig nodeSelector nodeName serviceAccountName"),
    ("PodSpec", Handled, "hostNetwork hostPID hostIPC hostUsers shareProcessNamespace securityContext os resources"),
    ("PodSpec", Handled, "imagePullSecrets hostname hostnameOverride subdomain setHostnameAsFQDN hostAliases overhead"),
    ("PodSpec", Handled, "priority priorityClassName readinessGates runtimeClassName enableServiceLinks"),
    ("PodSpec", Other("API server"), "serviceAccount automountServiceAccountToken schedulingGroup"),
    // Admission checks required node affinity and NoExecute taints again.
    ("PodSpec", Other("scheduler"), "affinity tolerations"),
    ("PodSpec", Other("scheduler"), "schedulerName preemptionPolicy topologySpreadConstraints schedulingGates"),
    ("PodSpec", Handled, "resourceClaims"),
    ("PodSpec", Other("controllers"), "evictionResponders"),
    ("PodResourceClaim", Handled, "name resourceClaimName resourceClaimTemplateName"),
    ("PodOS", Handled, "name"),
    ("PodReadinessGate", Handled, "conditionType"),
    ("HostAlias", Handled, "ip hostnames"),
    ("PodDNSConfig", Handled, "nameservers searches options"),
    ("PodDNSConfigOption", Handled, "name value"),
    ("LocalObjectReference", Handled, "name"),
    ("Container", Handled, "name image imagePullPolicy command args workingDir ports env envFrom stdin stdinOnce tty"),
    ("Container", Handled, "resources resizePolicy restartPolicy restartPolicyRules volumeMounts securityContext"),
    ("Container", Handled, "livenessProbe readinessProbe startupProbe lifecycle"),
    ("Container", Handled, "terminationMessagePath terminationMessagePolicy"),
    ("Container", Handled, "volumeDevices"),
    ("VolumeDevice", Handled, "name devicePath"),
    ("EphemeralContainer", Handled, "targetContainerName"),
    ("ContainerPort", Handled, "name hostPort containerPort protocol hostIP"),
    ("ContainerResizePolicy", Handled, "resourceName restartPolicy"),
    ("ContainerRestartRule", Handled, "action exitCodes"),
    ("ContainerRestartRuleOnExitCodes", Handled, "operator values"),
    ("ResourceRequirements", Handled, "limits requests claims"),
    ("ResourceClaim", Handled, "name request"),
    ("EnvFromSource", Handled, "prefix configMapRef secretRef"),
    ("ConfigMapEnvSource", Handled, "name optional"),
    ("SecretEnvSource", Handled, "name optional"),
    ("EnvVar", Handled, "name value valueFrom"),
    ("EnvVarSource", Handled, "fieldRef resourceFieldRef configMapKeyRef secretKeyRef fileKeyRef"),
    ("ObjectFieldSelector", Handled, "fieldPath"),
    ("ObjectFieldSelector", Other("API server"), "apiVersion"),
    ("ResourceFieldSelector", Handled, "containerName resource divisor"),
    ("ConfigMapKeySelector", Handled, "name key optional"),
    ("SecretKeySelector", Handled, "name key optional"),
    ("FileKeySelector", Handled, "volumeName path key optional"),
    ("Probe", Handled, "exec httpGet tcpSocket grpc initialDelaySeconds timeoutSeconds periodSeconds"),
    ("Probe", Handled, "successThreshold failureThreshold terminationGracePeriodSeconds"),
    ("ExecAction", Handled, "command"),
    ("HTTPGetAction", Handled, "path port host scheme httpHeaders"),
    ("HTTPHeader", Handled, "name value"),
    ("TCPSocketAction", Handled, "port host"),
    ("GRPCAction", Handled, "port service"),
    ("SleepAction", Handled, "seconds"),
    // stopSignal, recursiveReadOnly, supplementalGroupsPolicy and hostUsers are refused if the runtime lacks them.
    ("Lifecycle", Handled, "postStart preStop stopSignal"),
    ("LifecycleHandler", Handled, "exec httpGet sleep"),
    ("LifecycleHandler", Refused(in_hook), "tcpSocket"),
    ("PodSecurityContext", Handled, "runAsUser runAsGroup runAsNonRoot supplementalGroups supplementalGroupsPolicy"),
    (
        "PodSecurityContext",
        Handled,
        "fsGroup fsGroupChangePolicy sysctls seLinuxOptions seccompProfile appArmorProfile",
    ),
    ("PodSecurityContext", Handled, "seLinuxChangePolicy"),
    ("PodSecurityContext", Other("Windows nodes"), "windowsOptions"),
    ("SecurityContext", Handled, "capabilities privileged allowPrivilegeEscalation readOnlyRootFilesystem procMount"),
    ("SecurityContext", Handled, "runAsUser runAsGroup runAsNonRoot seLinuxOptions seccompProfile appArmorProfile"),
    ("SecurityContext", Other("Windows nodes"), "windowsOptions"),
    ("Capabilities", Handled, "add drop"),
    ("SELinuxOptions", Handled, "user role type level"),
    ("SeccompProfile", Handled, "type localhostProfile"),
    ("AppArmorProfile", Handled, "type localhostProfile"),
    ("Sysctl", Handled, "name value"),
    ("VolumeMount", Handled, "name readOnly recursiveReadOnly mountPath subPath subPathExpr mountPropagation"),
    ("Volume", Handled, "name hostPath emptyDir secret configMap downwardAPI projected nfs image"),
    ("Volume", Handled, "persistentVolumeClaim ephemeral csi flexVolume"),
    ("Volume", Refused(in_volume), "gitRepo glusterfs rbd cephfs cinder flocker quobyte"),
    ("Volume", Refused(in_volume), "gcePersistentDisk awsElasticBlockStore azureFile azureDisk vsphereVolume"),
    ("Volume", Refused(in_volume), "photonPersistentDisk portworxVolume scaleIO storageos"),
    ("FlexVolumeSource", Handled, "driver fsType secretRef readOnly options"),
    ("HostPathVolumeSource", Handled, "path type"),
    ("EmptyDirVolumeSource", Handled, "medium sizeLimit"),
    ("SecretVolumeSource", Handled, "secretName items defaultMode optional"),
    ("ConfigMapVolumeSource", Handled, "name items defaultMode optional"),
    ("KeyToPath", Handled, "key path mode"),
    ("DownwardAPIVolumeSource", Handled, "items defaultMode"),
    ("DownwardAPIVolumeFile", Handled, "path fieldRef resourceFieldRef mode"),
    ("CSIVolumeSource", Handled, "driver readOnly fsType volumeAttributes nodePublishSecretRef"),
    ("Volume", Handled, "iscsi fc"),
    ("ISCSIVolumeSource", Handled, "targetPortal portals iqn lun iscsiInterface initiatorName fsType readOnly"),
    ("ISCSIVolumeSource", Handled, "chapAuthDiscovery chapAuthSession secretRef"),
    ("FCVolumeSource", Handled, "targetWWNs lun wwids fsType readOnly"),
    ("NFSVolumeSource", Handled, "server path readOnly"),
    ("ImageVolumeSource", Handled, "reference pullPolicy"),
    ("PersistentVolumeClaimVolumeSource", Handled, "claimName readOnly"),
    ("EphemeralVolumeSource", Other("controllers"), "volumeClaimTemplate"),
    ("ProjectedVolumeSource", Handled, "sources defaultMode"),
    ("VolumeProjection", Handled, "secret configMap downwardAPI serviceAccountToken"),
    ("VolumeProjection", Handled, "clusterTrustBundle podCertificate"),
    ("ClusterTrustBundleProjection", Handled, "name signerName labelSelector optional path"),
    ("LabelSelector", Handled, "matchLabels matchExpressions"),
    ("LabelSelectorRequirement", Handled, "key operator values"),
    ("PodCertificateProjection", Handled, "signerName keyType maxExpirationSeconds userAnnotations"),
    ("PodCertificateProjection", Handled, "credentialBundlePath keyPath certificateChainPath"),
    ("SecretProjection", Handled, "name items optional"),
    ("ConfigMapProjection", Handled, "name items optional"),
    ("DownwardAPIProjection", Handled, "items"),
    ("ServiceAccountTokenProjection", Handled, "audience expirationSeconds path"),
];

/// The alpha fields that are refused: the type, the field, and the paths of that type in a pod's spec. A `*` is a list.
const ALPHA: &[(&str, &str, &str)] = &[
    ("VolumeMount", "bindMountOptions", "containers/*/volumeMounts/*"),
    ("HTTPGetAction", "protocol", "containers/*/livenessProbe/httpGet containers/*/readinessProbe/httpGet"),
    ("HTTPGetAction", "protocol", "containers/*/lifecycle/postStart/httpGet containers/*/lifecycle/preStop/httpGet"),
    ("GRPCAction", "mode", "containers/*/startupProbe/grpc"),
    ("EmptyDirVolumeSource", "mode", "volumes/*/emptyDir"),
    ("ConfigMapVolumeSource", "defaultUser", "volumes/*/configMap"),
    ("SecretVolumeSource", "defaultUser", "volumes/*/secret"),
    ("DownwardAPIVolumeSource", "defaultUser", "volumes/*/downwardAPI"),
    ("ProjectedVolumeSource", "defaultUser", "volumes/*/projected"),
    ("KeyToPath", "user", "volumes/*/configMap/items/* volumes/*/projected/sources/*/configMap/items/*"),
    ("KeyToPath", "user", "volumes/*/secret/items/* volumes/*/projected/sources/*/secret/items/*"),
    ("DownwardAPIVolumeFile", "user", "volumes/*/downwardAPI/items/*"),
    ("DownwardAPIVolumeFile", "user", "volumes/*/projected/sources/*/downwardAPI/items/*"),
    ("ServiceAccountTokenProjection", "user", "volumes/*/projected/sources/*/serviceAccountToken"),
    ("ClusterTrustBundleProjection", "user", "volumes/*/projected/sources/*/clusterTrustBundle"),
    ("PodCertificateProjection", "user", "volumes/*/projected/sources/*/podCertificate"),
];

/// Checks the container of a pod that has `fields` at `path`. The container mounts the pod's volume.
fn with_fields(path: &str, fields: serde_json::Value) -> Result<(), Unsupported> {
    let mut spec =
        path.rsplit('/').fold(fields, |inner, key| if key == "*" { json!([inner]) } else { json!({key: inner}) });
    if spec.get("containers").is_none() {
        spec["containers"] = json!([{"volumeMounts": [{}]}]);
    }
    let pod: Pod = fixture(json!({"spec": spec}));
    check_container(&pod, &pod.spec.containers[0])
}

#[test]
fn alpha_fields_are_refused_unless_they_ask_for_nothing() {
    for (type_name, field, paths) in ALPHA {
        let value = match *type_name {
            "VolumeMount" => json!(["noexec"]),
            "HTTPGetAction" => json!("HTTP2"),
            "GRPCAction" => json!("TLS"),
            _ => json!(7),
        };
        for path in paths.split(' ') {
            assert_eq!(with_fields(path, json!({})), Ok(()), "{path}");
            let error = with_fields(path, json!({*field: value})).expect_err(path).to_string();
            assert!(error.contains(&format!("`{field}: {value}`")), "{path}: {error}");
        }
    }
    for (path, fields) in [
        ("containers/*/volumeMounts/*", json!({"bindMountOptions": []})),
        ("containers/*/livenessProbe/httpGet", json!({"protocol": "HTTP1"})),
        ("containers/*/livenessProbe/grpc", json!({"mode": "Plaintext"})),
        ("volumes/*/emptyDir", json!({"mode": 0o777})),
    ] {
        assert_eq!(with_fields(path, fields), Ok(()), "{path}");
    }
}

fn in_hook(field: &str) -> Option<String> {
    check_hook(&fixture(json!({field: {}}))).err().map(|error| error.to_string())
}

fn in_volume(field: &str) -> Option<String> {
    volume::check_source(&fixture(json!({"name": "v", field: {}}))).err().map(|error| error.to_string())
}

fn rows() -> impl Iterator<Item = (&'static str, &'static str, Support)> {
    FIELDS.iter().flat_map(|(kind, support, fields)| fields.split(' ').map(|field| (*kind, field, *support)))
}

#[test]
fn every_field_of_a_pod_spec_is_listed() {
    let mut open = vec![schema::builtin("core/v1.PodSpec").unwrap()];
    let mut found = BTreeSet::new();
    while let Some(kind) = open.pop() {
        for field in &kind.fields {
            let row = |kind: &str| rows().find(|row| row.0 == kind && row.1 == field.name);
            let name = kind.short_name();
            if ALPHA.iter().any(|alpha| alpha.0 == name && alpha.1 == field.name) {
                continue;
            }
            let row = row(name).or_else(|| row("Container").filter(|_| name == "EphemeralContainer"));
            let (listed, field_name, support) =
                row.unwrap_or_else(|| panic!("{name}.{} is neither handled nor refused", field.name));
            if found.insert((listed, field_name)) && matches!(support, Handled) {
                open.extend(field.shape.object().cloned());
            }
        }
    }
    for (kind, field, support) in rows() {
        let owner = if let Other(owner) = support { owner } else { "kubelet" };
        assert!(found.contains(&(kind, field)), "{kind}.{field} ({owner}) is not a field of PodSpec");
    }
}

#[test]
fn refused_fields_are_refused_by_name() {
    assert_eq!(check_container(&Pod::default(), &Container::default()), Ok(()));
    for (kind, field, support) in rows() {
        let Refused(error) = support else { continue };
        let error = error(field).unwrap_or_else(|| panic!("{kind}.{field} is accepted"));
        assert!(error.to_lowercase().contains(&field.to_lowercase()), "{kind}.{field}: {error}");
    }
}

#[test]
fn unknown_values_of_security_settings_are_refused() {
    let profile = |field: &str, type_: &str| json!({"securityContext": {field: {"type": type_}}});
    let policy = |value: &str| json!({"securityContext": {"supplementalGroupsPolicy": value}});
    let mount = |field: &str, value: &str| json!({"volumeMounts": [{"name": "v", field: value}]});
    let cases = |[type_, groups, propagation, recursive]: [&str; 4]| {
        [
            ("seccompProfile.type", profile("seccompProfile", type_), json!({})),
            ("seccompProfile.type", json!({}), profile("seccompProfile", type_)),
            ("appArmorProfile.type", profile("appArmorProfile", type_), json!({})),
            ("appArmorProfile.type", json!({}), profile("appArmorProfile", type_)),
            ("supplementalGroupsPolicy", policy(groups), json!({})),
            ("mountPropagation", json!({}), mount("mountPropagation", propagation)),
            ("recursiveReadOnly", json!({}), mount("recursiveReadOnly", recursive)),
        ]
    };
    let check = |spec, container| {
        check_container(&fixture(json!({"spec": spec})), &fixture(container)).map_err(|error| error.to_string())
    };
    for (field, spec, container) in cases(["Future"; 4]) {
        assert_eq!(check(spec, container), Err(format!("unsupported {field}: Future")));
    }
    for (field, spec, container) in cases(["Unconfined", "Merge", "None", "Disabled"]) {
        assert_eq!(check(spec, container), Ok(()), "{field}");
    }
}
