//! The discovery priorities of built-in groups and versions. Source: `pkg/controlplane/apiserver/aggregator.go` and
//! `cmd/kube-apiserver/app/aggregator.go`.

/// Each entry has a group, its priority, and its versions with their priorities.
const TABLE: [(&str, i64, &[(&str, i64)]); 22] = [
    ("", 18000, &[("v1", 1)]),
    ("apps", 17800, &[("v1", 15)]),
    ("events.k8s.io", 17750, &[("v1", 15)]),
    ("authentication.k8s.io", 17700, &[("v1", 15)]),
    ("authorization.k8s.io", 17600, &[("v1", 15)]),
    ("autoscaling", 17500, &[("v1", 15), ("v2", 30)]),
    ("batch", 17400, &[("v1", 15)]),
    ("certificates.k8s.io", 17300, &[("v1", 15), ("v1beta1", 9), ("v1alpha1", 1)]),
    ("networking.k8s.io", 17200, &[("v1", 15), ("v1beta1", 9)]),
    ("policy", 17100, &[("v1", 15)]),
    ("rbac.authorization.k8s.io", 17000, &[("v1", 15)]),
    ("storage.k8s.io", 16800, &[("v1", 15), ("v1beta1", 9)]),
    ("admissionregistration.k8s.io", 16700, &[("v1", 15), ("v1beta1", 12), ("v1alpha1", 9)]),
    ("apiextensions.k8s.io", 16700, &[("v1", 15)]),
    ("scheduling.k8s.io", 16600, &[("v1", 15), ("v1beta1", 12), ("v1alpha3", 3), ("v1alpha2", 2)]),
    ("coordination.k8s.io", 16500, &[("v1", 15), ("v1beta1", 13), ("v1alpha2", 12)]),
    ("node.k8s.io", 16300, &[("v1", 15)]),
    ("discovery.k8s.io", 16200, &[("v1", 15)]),
    ("resource.k8s.io", 16200, &[("v1", 21), ("v1beta2", 15), ("v1beta1", 9), ("v1alpha3", 1)]),
    ("flowcontrol.apiserver.k8s.io", 16100, &[("v1", 21)]),
    ("internal.apiserver.k8s.io", 16000, &[("v1alpha1", 9)]),
    ("storagemigration.k8s.io", 15800, &[("v1", 15), ("v1beta1", 9)]),
];

/// The group and version priorities of custom resources.
pub const CUSTOM: (i64, i64) = (1000, 100);

/// Returns the group and version priorities; `None` if the version is not built in.
pub fn of(group: &str, version: &str) -> Option<(i64, i64)> {
    let (_, priority, versions) = TABLE.iter().find(|(known, ..)| *known == group)?;
    let (_, of_version) = versions.iter().find(|(known, _)| *known == version)?;
    Some((*priority, *of_version))
}

/// The sort key of a group in discovery: higher priorities first, and `apiregistration.k8s.io` before all others.
pub fn rank(group: &str) -> (i64, &str) {
    let known = TABLE.iter().find(|(known, ..)| *known == group).map(|(_, priority, _)| *priority);
    let priority = if group == "apiregistration.k8s.io" { 20000 } else { known.unwrap_or(CUSTOM.0) };
    (-priority, group)
}
