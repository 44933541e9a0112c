//! Finds the object that `KIND/NAME` means, as kubectl does, and its key in the store.

use anyhow::{Context as _, bail, ensure};
use api_client::Resource;
use backup::stored::{built_in, group_version};
use clap::Args;
use schema::{Object, ObjectExt as _};

use super::past::Past;

pub const DEFINITIONS: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";

#[derive(Debug, Args)]
#[group(skip)]
pub struct Selection {
    /// The object as kubectl names it: deploy/web, namespace shop, widgets.example.com/first.
    #[arg(value_name = "KIND/NAME", required = true, num_args = 1..=2)]
    object: Vec<String>,

    /// The object's namespace.
    #[arg(long, short, default_value = "default")]
    namespace: String,
}

pub struct Target {
    pub key: String,
    /// None for an object outside of namespaces.
    pub namespace: Option<String>,
    /// For messages.
    pub shown: String,
}

impl Selection {
    /// `namespace` is empty for an object outside of namespaces.
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        let namespace = if namespace.is_empty() { "default" } else { namespace };
        Self { object: vec![kind.to_owned(), name.to_owned()], namespace: namespace.to_owned() }
    }

    pub async fn resolve(&self, past: &Past) -> anyhow::Result<Target> {
        let text = self.object.join("/");
        let parts = text.split_once('/').filter(|(kind, name)| !kind.is_empty() && is_segment(name));
        let (kind, name) = parts.with_context(|| format!("{text:?} is not KIND/NAME, as in deployment/web"))?;
        ensure!(is_segment(&self.namespace), "--namespace {:?} is not a namespace's name", self.namespace);
        let kind = kind.to_ascii_lowercase();
        let (prefix, is_namespaced) = match built_in_prefix(&kind) {
            Some(found) => found,
            None => {
                let definition = definition(&kind, past).await?;
                (custom_prefix(&definition), definition.text("/spec/scope") == "Namespaced")
            }
        };
        let namespace = is_namespaced.then(|| self.namespace.clone());
        Ok(match &namespace {
            Some(scope) => Target {
                key: format!("{prefix}{scope}/{name}"),
                shown: format!("{text} in the namespace {scope}"),
                namespace,
            },
            None => Target { key: format!("{prefix}{name}"), shown: text.clone(), namespace },
        })
    }
}

fn is_segment(name: &str) -> bool {
    !name.is_empty() && !name.contains('/')
}

/// Whether `kind` is one of the names, alone or followed by `.GROUP` or `.VERSION.GROUP`.
fn is_named<'a>(kind: &str, mut names: impl Iterator<Item = &'a str>, group: &str) -> bool {
    let (name, rest) = kind.split_once('.').unwrap_or((kind, group));
    let is_versioned = rest.split_once('.').is_some_and(|(version, rest)| version.starts_with('v') && rest == group);
    (rest == group || is_versioned) && names.any(|known| known.eq_ignore_ascii_case(name))
}

fn built_in_prefix(kind: &str) -> Option<(String, bool)> {
    schema::resources().iter().find_map(|info| {
        let names = [info.plural, info.singular, info.kind].into_iter().chain(info.short_names.iter().copied());
        let stored = info.stored.as_ref().filter(|_| is_named(kind, names, info.group))?;
        Some((format!("/registry/{}", stored.prefix), info.namespaced))
    })
}

/// The key prefix of the objects of a CustomResourceDefinition.
pub fn custom_prefix(definition: &Object) -> String {
    format!("/registry/{}/{}/", definition.text("/spec/group"), definition.text("/spec/names/plural"))
}

async fn definition(kind: &str, past: &Past) -> anyhow::Result<Object> {
    let mut found = past.definitions().await?;
    found.retain(|definition| {
        let names =
            ["/spec/names/plural", "/spec/names/singular", "/spec/names/kind"].map(|name| definition.text(name));
        let short = definition.items("/spec/names/shortNames").iter().filter_map(Object::as_str);
        is_named(kind, names.into_iter().chain(short), definition.text("/spec/group"))
    });
    if found.len() > 1 {
        bail!("{kind} may be any of {}", found.iter().map(Object::name).collect::<Vec<_>>().join(", "));
    }
    if found.is_empty() && kind.contains('.') {
        let key = format!("{DEFINITIONS}{kind}");
        if let Some(value) = past.versions(&key).await?.into_iter().rev().find_map(|version| version.value) {
            return past.decode(&key, &value).await;
        }
    }
    found.pop().with_context(|| format!("the cluster has no kind {kind:?}; name a deleted custom one as PLURAL.GROUP"))
}

/// The definition of a custom object, or of the owner in a reference.
pub fn definition_of<'a>(typed: &Object, definitions: &'a [Object]) -> Option<&'a Object> {
    let group = group_version(typed).0;
    let kind = typed.text("/kind");
    definitions.iter().find(|found| found.text("/spec/group") == group && found.text("/spec/names/kind") == kind)
}

/// The resource of an object or an owner reference. It has another version if theirs is no longer served.
pub fn resource(typed: &Object, definitions: &[Object]) -> Option<Resource> {
    let (group, version) = group_version(typed);
    let kind = typed.text("/kind");
    let custom = || {
        let found = definition_of(typed, definitions)?;
        let served = found.items("/spec/versions").iter().filter(|listed| listed.flag("/served"));
        let best = served.max_by_key(|listed| (listed["name"] == version, listed.flag("/storage")));
        let version = best.map_or(version, |listed| listed.text("/name"));
        Some((version, found.text("/spec/names/plural"), found.text("/spec/scope") == "Namespaced"))
    };
    let (version, plural, namespaced) =
        built_in(typed).map(|info| (version, info.plural, info.namespaced)).or_else(custom)?;
    let [group, version, plural, kind] = [group, version, plural, kind].map(|text| text.to_owned().into());
    Some(Resource { group, version, plural, kind, namespaced })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_kinds_have_kubectls_names() {
        for kind in ["deploy", "deployment", "deployments.apps", "deployments.v1.apps"] {
            assert_eq!(built_in_prefix(kind), Some(("/registry/deployments/".into(), true)), "{kind}");
        }
        assert_eq!(built_in_prefix("svc"), Some(("/registry/services/specs/".into(), true)));
        assert_eq!(built_in_prefix("no"), Some(("/registry/minions/".into(), false)));
        assert_eq!(built_in_prefix("crd"), Some((DEFINITIONS.into(), false)));
        assert_eq!(built_in_prefix("deployments.example.com"), None);
    }
}
