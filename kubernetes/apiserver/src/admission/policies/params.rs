//! Resolves a binding's `paramRef` to parameter objects.

use std::sync::Arc;

use schema::{LabelSelector, Object, ObjectExt, SelectorError};

use super::{
    super::cluster::Cluster,
    policy::{Binding, Policy},
};
use crate::api::{Attributes, Status};

/// Why a binding's parameters cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum ParamError {
    #[error("{}", .0.message)]
    Lookup(#[from] Status),
    #[error(transparent)]
    Selector(#[from] SelectorError),
    #[error("paramKind kind `{api_version}, Kind={kind}` not known")]
    UnknownKind { api_version: String, kind: String },
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    NamespaceForClusterScoped,
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    NoNamespace,
    #[error("one of name or selector must be provided")]
    NoNameOrSelector,
    #[error("paramRef.name and paramRef.selector are mutually exclusive")]
    NameAndSelector,
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    NotFound,
}

/// The policy is evaluated once for each returned object. A policy without parameters gets a single null.
pub async fn collect(
    cluster: &Cluster,
    attributes: &Attributes,
    policy: &Policy,
    binding: &Binding,
) -> Result<Vec<Arc<Object>>, ParamError> {
    let reference = &binding.params;
    let Some((api_version, kind)) = policy.param_kind.as_ref().filter(|_| reference.is_object()) else {
        return Ok(vec![Arc::new(Object::Null)]);
    };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = cluster.resource(group, version, kind).await?;
    let (resource, is_namespaced) =
        resource.ok_or_else(|| ParamError::UnknownKind { api_version: api_version.clone(), kind: kind.clone() })?;
    let namespace = match (is_namespaced, reference.text("/namespace"), attributes.namespace.as_str()) {
        (false, "", _) => "",
        (false, _, _) => {
            return Err(ParamError::NamespaceForClusterScoped);
        }
        (true, "", "") => {
            return Err(ParamError::NoNamespace);
        }
        (true, "", own) => own,
        (true, given, _) => given,
    };
    let name = reference.text("/name");
    let selector = reference.get("selector").filter(|selector| selector.is_object());
    let params: Vec<Arc<Object>> = match (name, selector) {
        ("", None) => return Err(ParamError::NoNameOrSelector),
        ("", Some(selector)) => {
            let selector = LabelSelector::from_object(selector)?;
            let mut selected = Vec::new();
            let mut select = |object: Arc<Object>| {
                if selector.matches(&object) {
                    selected.push(object);
                }
            };
            cluster.view.scan(group, &resource, namespace, &mut select).await?;
            selected
        }
        (_, Some(_)) => return Err(ParamError::NameAndSelector),
        (name, None) => {
            let found = cluster.get(group, &resource, namespace, name).await;
            found?.into_iter().collect()
        }
    };
    if params.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
        return Err(ParamError::NotFound);
    }
    Ok(params)
}
