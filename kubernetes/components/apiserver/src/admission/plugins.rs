//! The set of enabled plugins. The names are those of `--enable-admission-plugins`.

use super::error::ConfigError;

/// The admission plugins, in upstream's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plugin {
    AlwaysAdmit,
    NamespaceAutoProvision,
    NamespaceLifecycle,
    NamespaceExists,
    LimitPodHardAntiAffinityTopology,
    LimitRanger,
    ServiceAccount,
    NodeRestriction,
    TaintNodesByCondition,
    AlwaysPullImages,
    ImagePolicyWebhook,
    PodSecurity,
    PodSecurityByAuthor,
    PodNodeSelector,
    Priority,
    DefaultTolerationSeconds,
    PodTolerationRestriction,
    EventRateLimit,
    ExtendedResourceToleration,
    DefaultStorageClass,
    StorageObjectInUseProtection,
    OwnerReferencesPermissionEnforcement,
    PersistentVolumeClaimResize,
    RuntimeClass,
    CertificateApproval,
    CertificateSigning,
    ClusterTrustBundleAttest,
    CertificateSubjectRestriction,
    DefaultIngressClass,
    DenyServiceExternalIPs,
    PodTopologyLabels,
    PodGroupWorkloadExists,
    NodeDeclaredFeatureValidator,
    PodResizeValidator,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
    ResourceQuota,
    AlwaysDeny,
}

use Plugin as P;

/// Each plugin, its name, and whether it is enabled by default.
const ALL: [(Plugin, &str, bool); 40] = [
    (P::AlwaysAdmit, "AlwaysAdmit", false),
    (P::NamespaceAutoProvision, "NamespaceAutoProvision", false),
    (P::NamespaceLifecycle, "NamespaceLifecycle", true),
    (P::NamespaceExists, "NamespaceExists", false),
    (P::LimitPodHardAntiAffinityTopology, "LimitPodHardAntiAffinityTopology", false),
    (P::LimitRanger, "LimitRanger", true),
    (P::ServiceAccount, "ServiceAccount", true),
    (P::NodeRestriction, "NodeRestriction", false),
    (P::TaintNodesByCondition, "TaintNodesByCondition", true),
    (P::AlwaysPullImages, "AlwaysPullImages", false),
    (P::ImagePolicyWebhook, "ImagePolicyWebhook", false),
    (P::PodSecurity, "PodSecurity", true),
    (P::PodSecurityByAuthor, "PodSecurityByAuthor", false),
    (P::PodNodeSelector, "PodNodeSelector", false),
    (P::Priority, "Priority", true),
    (P::DefaultTolerationSeconds, "DefaultTolerationSeconds", true),
    (P::PodTolerationRestriction, "PodTolerationRestriction", false),
    (P::EventRateLimit, "EventRateLimit", false),
    (P::ExtendedResourceToleration, "ExtendedResourceToleration", false),
    (P::DefaultStorageClass, "DefaultStorageClass", true),
    (P::StorageObjectInUseProtection, "StorageObjectInUseProtection", true),
    (P::OwnerReferencesPermissionEnforcement, "OwnerReferencesPermissionEnforcement", false),
    (P::PersistentVolumeClaimResize, "PersistentVolumeClaimResize", true),
    (P::RuntimeClass, "RuntimeClass", true),
    (P::CertificateApproval, "CertificateApproval", true),
    (P::CertificateSigning, "CertificateSigning", true),
    (P::ClusterTrustBundleAttest, "ClusterTrustBundleAttest", true),
    (P::CertificateSubjectRestriction, "CertificateSubjectRestriction", true),
    (P::DefaultIngressClass, "DefaultIngressClass", true),
    (P::DenyServiceExternalIPs, "DenyServiceExternalIPs", false),
    (P::PodTopologyLabels, "PodTopologyLabels", true),
    (P::PodGroupWorkloadExists, "PodGroupWorkloadExists", true),
    (P::NodeDeclaredFeatureValidator, "NodeDeclaredFeatureValidator", true),
    (P::PodResizeValidator, "PodResizeValidator", true),
    (P::MutatingAdmissionPolicy, "MutatingAdmissionPolicy", true),
    (P::MutatingAdmissionWebhook, "MutatingAdmissionWebhook", true),
    (P::ValidatingAdmissionPolicy, "ValidatingAdmissionPolicy", true),
    (P::ValidatingAdmissionWebhook, "ValidatingAdmissionWebhook", true),
    (P::ResourceQuota, "ResourceQuota", true),
    (P::AlwaysDeny, "AlwaysDeny", false),
];

/// Plugins that do nothing in upstream's default configuration either. Their names are accepted and ignored.
const IGNORED: [&str; 2] = ["JobValidation", "PodGroupProtection"];

/// A set of plugins, one bit each.
#[derive(Debug, Clone, Copy)]
pub struct Plugins(u64);

impl Plugins {
    /// The default plugins, with the given ones enabled or disabled by name.
    pub fn new(wanted: &[(String, bool)]) -> Result<Self, ConfigError> {
        let mut plugins = Self(0);
        ALL.iter().filter(|(_, _, is_enabled)| *is_enabled).for_each(|(plugin, ..)| plugins.set(*plugin, true));
        for (name, is_enabled) in wanted {
            match ALL.iter().find(|(_, known, _)| known == name) {
                Some((plugin, ..)) => plugins.set(*plugin, *is_enabled),
                None if IGNORED.contains(&name.as_str()) || !is_enabled => {}
                None => return Err(ConfigError::UnknownPlugin(name.clone())),
            }
        }
        Ok(plugins)
    }

    pub fn set(&mut self, plugin: Plugin, is_enabled: bool) {
        let bit = 1 << plugin as u32;
        if is_enabled { self.0 |= bit } else { self.0 &= !bit }
    }

    pub fn has(self, plugin: Plugin) -> bool {
        self.0 & (1 << plugin as u32) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_enabled_and_disabled_by_name() {
        for (at, (plugin, ..)) in ALL.iter().enumerate() {
            assert_eq!(*plugin as usize, at, "the table has the order of the type");
        }
        let set = |name: &str, is_enabled: bool| Plugins::new(&[(name.to_owned(), is_enabled)]);
        assert!(set("AlwaysPullImages", true).unwrap().has(P::AlwaysPullImages));
        assert!(!set("PodSecurity", false).unwrap().has(P::PodSecurity));
        assert!(set("PodSecurity", false).unwrap().has(P::LimitRanger));
        assert_eq!(set("Other", true).unwrap_err().to_string(), r#"admission plugin "Other" is unknown"#);
    }
}
