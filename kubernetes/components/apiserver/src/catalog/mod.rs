//! The resources being served: the enabled built-in resources, and custom resources.

pub mod custom;
mod lazy;
pub mod priorities;

use std::{collections::HashMap, sync::Arc};

use schema::{
    Deletion, Generation, ResourceInfo,
    types::{Text, TypeRef},
};

pub use self::lazy::Lazy;
use self::{custom::Custom, priorities::rank};
use crate::config::Config;

/// One version of a built-in or custom resource. The core group is `""`.
#[derive(Debug)]
pub struct Resource {
    pub group: Text,
    pub version: Text,
    pub plural: Text,
    pub singular: Text,
    pub kind: Text,
    pub list_kind: Text,
    pub namespaced: bool,
    pub short_names: Vec<Text>,
    pub categories: Vec<Text>,
    pub verbs: Vec<Text>,
    pub subresources: Vec<Subresource>,
    pub schema: Arc<Lazy<TypeRef>>,
    /// `None` for virtual resources, which are not stored.
    pub stored: Option<Stored>,
    /// Whether a PUT creates a missing object (upstream's `AllowCreateOnUpdate`).
    pub creates_on_update: bool,
    /// Whether an update may omit `resourceVersion` (upstream's `AllowUnconditionalUpdate`).
    pub unconditional_update: bool,
    pub generation: Generation,
    pub deletion: Deletion,
    pub delete_returns_object: bool,
    /// The default propagation policy: `Background`, `Orphan`, or `""` if garbage collection is unsupported.
    pub propagation: Text,
    pub field_selectors: Vec<Text>,
    /// The reset fields, such as `status`: a create clears them, and an update of the main resource keeps them.
    pub resets: Vec<Text>,
    pub storage_hash: Text,
    /// The deprecation warning for this version, or empty.
    pub deprecation: Text,
    /// The entry in `schema`'s resource table; `None` for custom resources.
    pub built_in: Option<&'static ResourceInfo>,
    /// `None` for built-in resources.
    pub custom: Option<Custom>,
    /// The leading bytes of a stored value that is already in this version and needs no conversion.
    pub head: Box<[u8]>,
}

/// The storage version and key prefix of a resource.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The stored `apiVersion`. `schema` is its type.
    pub api_version: Text,
    pub schema: Arc<Lazy<TypeRef>>,
    /// The key prefix, such as `/registry/pods/`.
    pub prefix: Arc<str>,
}

#[derive(Debug, Clone)]
pub struct Subresource {
    pub name: Text,
    /// The group, version and kind are those of the request and response bodies.
    pub group: Text,
    pub version: Text,
    pub kind: Text,
    pub verbs: Vec<Text>,
    /// The reset fields, which a write to this subresource cannot change: `spec`, `metadata.labels`.
    pub keeps: Vec<Text>,
}

impl Resource {
    fn built_in(info: &'static ResourceInfo, prefix: &str) -> Resource {
        let texts = |from: &[&'static str]| from.iter().map(|text| Text::Borrowed(text)).collect::<Vec<Text>>();
        let or = |text: &'static str, other: &'static str| Text::Borrowed(if text.is_empty() { other } else { text });
        let subresource = |sub: &'static schema::Subresource| Subresource {
            name: sub.name.into(),
            // The table's group is meaningful only together with a version, because "" is also the core group.
            group: if sub.version.is_empty() { info.group.into() } else { sub.group.into() },
            version: or(sub.version, info.version),
            kind: sub.kind.into(),
            verbs: texts(&sub.verbs),
            keeps: texts(&sub.keeps),
        };
        Resource {
            group: info.group.into(),
            version: info.version.into(),
            plural: info.plural.into(),
            singular: info.singular.into(),
            kind: info.kind.into(),
            list_kind: format!("{}List", info.kind).into(),
            namespaced: info.namespaced,
            short_names: texts(&info.short_names),
            categories: texts(&info.categories),
            verbs: texts(&info.verbs),
            subresources: info.subresources.iter().map(subresource).collect(),
            schema: Lazy::new(0, || info.schema.clone()),
            stored: info.stored.as_ref().map(|stored| Stored {
                api_version: api_version(stored.group, stored.version).into(),
                schema: Lazy::new(0, move || stored_type(info, stored)),
                prefix: format!("{prefix}/{}", stored.prefix).into(),
            }),
            creates_on_update: info.creates_on_update,
            unconditional_update: info.unconditional_update,
            generation: info.generation.clone(),
            deletion: info.deletion,
            delete_returns_object: info.delete_returns_object,
            propagation: info.propagation.into(),
            field_selectors: texts(&info.field_selectors),
            resets: texts(&info.resets),
            storage_hash: info.storage_hash.into(),
            deprecation: match (info.group, info.plural) {
                ("", "componentstatuses") => "v1 ComponentStatus is deprecated in v1.19+".into(),
                ("", "endpoints") => {
                    "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice".into()
                }
                _ => "".into(),
            },
            built_in: Some(info),
            custom: None,
            head: head(info.kind, &info.api_version()),
        }
    }

    /// `apps/v1`, or `v1`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    pub fn is(&self, group: &str, plural: &str) -> bool {
        self.group == group && self.plural == plural
    }

    pub(crate) fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|known| known == verb)
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// The key prefix of all objects, or of one namespace. Empty for virtual resources.
    pub fn prefix(&self, namespace: &str) -> String {
        let prefix = self.stored.as_ref().map_or("", |stored| &stored.prefix);
        if self.namespaced && !namespace.is_empty() { format!("{prefix}{namespace}/") } else { prefix.to_owned() }
    }

    pub fn key(&self, namespace: &str, name: &str) -> String {
        self.prefix(namespace) + name
    }
}

/// The type of the storage version.
fn stored_type(info: &ResourceInfo, stored: &schema::Stored) -> TypeRef {
    let group = if stored.group.is_empty() { "core" } else { stored.group };
    let name = format!("{group}/{}.{}", stored.version, info.kind);
    schema::builtin(&name).unwrap_or_else(|| info.schema.clone())
}

pub fn head(kind: &str, api_version: &str) -> Box<[u8]> {
    format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",").into_bytes().into()
}

pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// A snapshot of the served resources.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The resources in discovery order.
    resources: Vec<Arc<Resource>>,
    /// The resources with one plural, of all groups and versions.
    by_plural: HashMap<Text, Vec<Arc<Resource>>>,
    by_kind: HashMap<Text, Vec<Arc<Resource>>>,
}

impl Catalog {
    /// Builds the catalog of the enabled built-in resources.
    pub fn new(config: &Config) -> Catalog {
        let prefix = format!("/{}", config.store_prefix.trim_matches('/'));
        let served = schema::resources().iter().filter(|info| is_served(info, config));
        let build = |info: &'static ResourceInfo| {
            let mut resource = Resource::built_in(info, &prefix);
            if resource.is("autoscaling", "horizontalpodautoscalers") && config.feature("HPAGeneration") == Some(false)
            {
                resource.generation = Generation::None;
            }
            Arc::new(resource)
        };
        served.map(build).collect()
    }

    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.by_plural.get(plural)?.iter().find(|resource| resource.group == group && resource.version == version)
    }

    /// The served versions of a kind.
    pub fn of_kind(&self, group: &str, kind: &str) -> impl Iterator<Item = &Arc<Resource>> {
        self.by_kind.get(kind).into_iter().flatten().filter(move |resource| resource.group == group)
    }

    /// Finds a resource in its group's preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        let versions = self.by_plural.get(plural)?.iter().filter(|resource| resource.group == group);
        versions.min_by_key(|resource| std::cmp::Reverse(priority(&resource.version)))
    }

    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// Groups with their versions, the preferred one first.
    pub fn groups(&self) -> Vec<(Text, Vec<Text>)> {
        let mut groups: Vec<(Text, Vec<Text>)> = Vec::new();
        for resource in &self.resources {
            let at = groups.iter().position(|(group, _)| *group == resource.group).unwrap_or_else(|| {
                groups.push((resource.group.clone(), Vec::new()));
                groups.len() - 1
            });
            if !groups[at].1.contains(&resource.version) {
                groups[at].1.push(resource.version.clone());
            }
        }
        for (_, versions) in &mut groups {
            versions.sort_by_key(|version| std::cmp::Reverse(priority(version)));
        }
        groups.sort_by(|(a, _), (b, _)| rank(a).cmp(&rank(b)));
        groups
    }
}

impl FromIterator<Arc<Resource>> for Catalog {
    fn from_iter<I: IntoIterator<Item = Arc<Resource>>>(resources: I) -> Catalog {
        let mut catalog = Catalog::default();
        for resource in resources {
            if catalog.find(&resource.group, &resource.version, &resource.plural).is_none() {
                catalog.by_plural.entry(resource.plural.clone()).or_default().push(resource.clone());
                catalog.by_kind.entry(resource.kind.clone()).or_default().push(resource.clone());
                catalog.resources.push(resource);
            }
        }
        catalog
    }
}

/// Orders versions as Kubernetes does: `v2`, `v1`, `v2beta1`, `v1beta2`, `v1alpha1`; others last.
pub fn priority(version: &str) -> (u8, u32, u32) {
    let read = || {
        let rest = version.strip_prefix('v')?;
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let major = rest[..digits].parse().ok()?;
        match &rest[digits..] {
            "" => Some((3, major, 0)),
            rest => match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
                (Some(minor), _) => Some((2, major, minor.parse().ok()?)),
                (_, Some(minor)) => Some((1, major, minor.parse().ok()?)),
                _ => None,
            },
        }
    };
    read().unwrap_or((0, 0, 0))
}

fn is_served(info: &ResourceInfo, config: &Config) -> bool {
    let has_feature = info.feature_gate.is_empty() || config.has_feature(info.feature_gate);
    // The most specific setting wins: `api/all=false,apps/v1=true`.
    let class = match priority(info.version).0 {
        3 => "api/ga",
        2 => "api/beta",
        _ => "api/alpha",
    };
    let version = info.api_version();
    let setting = |name: &str| config.versions.iter().rev().find(|(known, _)| known == name).map(|(_, on)| *on);
    let is_enabled = setting(&format!("{version}/{}", info.plural)).or_else(|| setting(&version));
    let is_enabled = is_enabled.or_else(|| setting(class)).or_else(|| setting("api/all"));
    has_feature && is_enabled.unwrap_or_else(|| !info.is_optional || is_needed_for_gangs(info, config))
}

/// The scheduler and the controllers read PodGroups as `v1alpha2`, so a newer version turns that one on too.
fn is_needed_for_gangs(info: &ResourceInfo, config: &Config) -> bool {
    let mut newer = schema::resource_versions(info.group, info.plural).filter(|other| other.version != info.version);
    (info.version, info.plural) == ("v1alpha2", "podgroups") && newer.any(|other| is_served(other, config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_turn_versions_on_and_off() {
        let catalog = Catalog::new(&Config::default());
        assert!(catalog.find("apps", "v1", "deployments").is_some());
        assert!(catalog.find("resource.k8s.io", "v1beta1", "deviceclasses").is_none());
        assert_eq!(catalog.preferred("autoscaling", "horizontalpodautoscalers").unwrap().version, "v2");
        let versions = vec![
            ("resource.k8s.io/v1beta1".to_owned(), true),
            ("apps/v1".to_owned(), false),
            ("apps/v1/daemonsets".to_owned(), true),
        ];
        let catalog = Catalog::new(&Config { versions, ..Config::default() });
        assert!(catalog.find("apps", "v1", "deployments").is_none());
        assert!(catalog.find("apps", "v1", "daemonsets").is_some());
        assert!(catalog.find("resource.k8s.io", "v1beta1", "deviceclasses").is_some());
    }

    #[test]
    fn keys_match_upstream() {
        let catalog = Catalog::new(&Config::default());
        let key = |group, plural| catalog.preferred(group, plural).unwrap().key("a", "b");
        assert_eq!(key("", "services"), "/registry/services/specs/a/b");
        assert_eq!(key("", "nodes"), "/registry/minions/b");
    }
}
