//! Resolves a binding's `paramRef` to parameter objects.

use std::sync::Arc;

use schema::{LabelSelector, Object, ObjectExt, SelectorError, codec::footprint};

use super::{
    super::cluster::Cluster,
    policy::{Binding, Policy},
};
use crate::api::{Attributes, Status};

/// The memory of the objects that a selector has chosen, and that are kept until they are evaluated.
const KEPT_FOOTPRINT_MAX: usize = 512 << 10;

/// One parameter object.
pub enum Param {
    Kept(Arc<Object>),
    /// It is read again for its evaluation, because a selector may choose more than fits into memory.
    Named {
        group: String,
        resource: String,
        namespace: String,
        name: String,
    },
}

impl Param {
    /// The object in the version that the policy's `paramKind` names.
    pub async fn load(&self, cluster: &Cluster, policy: &Policy) -> Result<Arc<Object>, Status> {
        let object = self.read(cluster).await?;
        match (&policy.param_kind, object["apiVersion"].as_str()) {
            (Some((wanted, _)), Some(preferred)) if wanted != preferred => {
                cluster.view.convert(Object::clone(&object), wanted).await.map(Arc::new)
            }
            _ => Ok(object),
        }
    }

    /// Fails if the object has been deleted since: skipping it could also skip its successor.
    async fn read(&self, cluster: &Cluster) -> Result<Arc<Object>, Status> {
        match self {
            Param::Kept(object) => Ok(object.clone()),
            Param::Named { group, resource, namespace, name } => {
                let why = "this parameter of an admission policy was deleted during the request; please try again";
                let found = cluster.get(group, resource, namespace, name).await?;
                found.ok_or_else(|| Status::conflict(group, resource, name, why))
            }
        }
    }
}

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
) -> Result<Vec<Param>, ParamError> {
    let reference = &binding.params;
    let Some((api_version, kind)) = policy.param_kind.as_ref().filter(|_| reference.is_object()) else {
        return Ok(vec![Param::Kept(Arc::new(Object::Null))]);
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
    let params: Vec<Param> = match (name, selector) {
        ("", None) => return Err(ParamError::NoNameOrSelector),
        ("", Some(selector)) => {
            let selector = LabelSelector::from_object(selector)?;
            let mut selected = Vec::new();
            let mut total = 0;
            let mut select = |object: Arc<Object>| {
                if !selector.matches(&object) {
                    return;
                }
                if total <= KEPT_FOOTPRINT_MAX {
                    total += footprint::of_json(object.to_string().as_bytes());
                }
                selected.push(if total <= KEPT_FOOTPRINT_MAX {
                    Param::Kept(object)
                } else {
                    let [group, resource, namespace, name] =
                        [group, resource.as_str(), namespace, object.name()].map(str::to_owned);
                    Param::Named { group, resource, namespace, name }
                });
            };
            cluster.view.scan(group, &resource, namespace, &mut select).await?;
            selected
        }
        (_, Some(_)) => return Err(ParamError::NameAndSelector),
        (name, None) => {
            let found = cluster.get(group, &resource, namespace, name).await;
            found?.into_iter().map(Param::Kept).collect()
        }
    };
    if params.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
        return Err(ParamError::NotFound);
    }
    Ok(params)
}
