//! Resolves a binding's `paramRef` to parameter objects.

use std::sync::Arc;

use schema::{LabelSelector, Object, ObjectExt};

use super::{
    super::cluster::Cluster,
    policy::{Binding, Policy},
};
use crate::api::Attributes;

/// The policy is evaluated once for each returned object. A policy without parameters gets a single null.
pub async fn collect(
    cluster: &Cluster,
    attributes: &Attributes,
    policy: &Policy,
    binding: &Binding,
) -> Result<Vec<Arc<Object>>, String> {
    let reference = &binding.params;
    let Some((api_version, kind)) = policy.param_kind.as_ref().filter(|_| reference.is_object()) else {
        return Ok(vec![Arc::new(Object::Null)]);
    };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = cluster.resource(group, version, kind).await.map_err(|status| status.message)?;
    let (resource, is_namespaced) =
        resource.ok_or_else(|| format!("paramKind kind `{api_version}, Kind={kind}` not known"))?;
    let namespace = match (is_namespaced, reference.text("/namespace"), attributes.namespace.as_str()) {
        (false, "", _) => "",
        (false, _, _) => {
            return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned());
        }
        (true, "", "") => {
            return Err(
                "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".to_owned()
            );
        }
        (true, "", own) => own,
        (true, given, _) => given,
    };
    let name = reference.text("/name");
    let selector = reference.get("selector").filter(|selector| selector.is_object());
    let params: Vec<Arc<Object>> = match (name, selector) {
        ("", None) => return Err("one of name or selector must be provided".to_owned()),
        ("", Some(selector)) => {
            let selector = LabelSelector::from_object(selector).map_err(|error| error.to_string())?;
            let all = cluster.view.list(group, &resource, namespace).await.map_err(|status| status.message)?;
            all.into_iter().filter(|object| selector.matches(object)).collect()
        }
        (_, Some(_)) => return Err("paramRef.name and paramRef.selector are mutually exclusive".to_owned()),
        (name, None) => {
            let found = cluster.get(group, &resource, namespace, name).await;
            found.map_err(|status| status.message)?.into_iter().collect()
        }
    };
    if params.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
    }
    Ok(params)
}
