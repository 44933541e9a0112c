//! The backends of the Gateway API's routes. A route's conditions say that they exist, but not that they have endpoints.

use std::collections::BTreeSet;

use api_types::core::Service;
use schema::{Object, ObjectExt as _};

use super::service;
use crate::{
    Finding, ObjectRef,
    explanation::through,
    reader::{Lookup, Reader},
};

/// The chains start at a Service.
pub async fn backends(reader: &mut Reader<'_>, route: &Object) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (namespace, name, number) in services(route) {
        reader.checked("the endpoints of its backends");
        let Lookup::Found(service) = reader.get::<Service>(namespace, name).await else { continue };
        let port = service.spec.ports.iter().find(|port| Some(i64::from(port.port)) == number);
        if port.is_some() && service.spec.external_name.is_empty() {
            findings.extend(through(&ObjectRef::of(&*service), service::as_backend(reader, &service, port).await));
        }
    }
    findings
}

/// The namespace, name and port of each Service that gets traffic.
fn services(route: &Object) -> BTreeSet<(&str, &str, Option<i64>)> {
    let mut services = BTreeSet::new();
    for backend in route.items("/spec/rules").iter().flat_map(|rule| rule.items("/backendRefs")) {
        let is_service = backend.text("/group").is_empty() && matches!(backend.text("/kind"), "" | "Service");
        if is_service && backend.int("/weight") != Some(0) {
            let namespace = backend["namespace"].as_str().unwrap_or(route.namespace());
            services.insert((namespace, backend.text("/name"), backend.int("/port")));
        }
    }
    services
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_services_that_get_traffic_count() {
        let backends = json!([
            {"name": "web", "port": 80}, {"name": "api", "namespace": "b", "kind": "Service", "port": 81},
            {"name": "canary", "port": 80, "weight": 0}, {"name": "files", "kind": "Bucket"},
        ]);
        let route = json!({"metadata": {"namespace": "a"}, "spec": {"rules": [{"backendRefs": backends}]}});
        assert_eq!(services(&route), [("a", "web", Some(80)), ("b", "api", Some(81))].into());
    }
}
