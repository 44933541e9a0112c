//! Events for external backends that are addresses which the proxy refuses. Where a name leads, only the proxy learns.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
};

use api_types::ApiObject as _;

use super::{Input, Plan, Subject};
use crate::{
    config::{AuthServer, Filter, Route, Target},
    proxy::is_allowed,
};

pub(super) fn warn(input: &Input<'_>, plan: &mut Plan) {
    let refused = plan.backends.iter().filter_map(|(name, wanted)| {
        let service = wanted.service_key().and_then(|key| input.lookup.service(key));
        let (host, _) = wanted.resolve(service.as_deref(), &[]).ok()?.external?;
        let address: IpAddr = if host == "localhost" {
            Ipv4Addr::LOCALHOST.into()
        } else {
            host.trim_matches(['[', ']']).parse().ok()?
        };
        (!is_allowed(address, &[], &input.settings.proxy.reach)).then_some((name.as_str(), address))
    });
    let refused: HashMap<_, _> = refused.collect();
    if refused.is_empty() {
        return;
    }
    let mut found = BTreeSet::new();
    for site in plan.config.sites.values() {
        let of_routes = site.routes.iter().flat_map(|route| backends(route).map(|name| (&route.source, name)));
        let of_stream = site.stream.iter().flat_map(|it| names(&it.targets).map(|name| (&it.source, name)));
        for (source, name) in of_routes.chain(of_stream) {
            found.extend(refused.get(name).map(|address| (&*source.kind, &*source.namespace, &*source.name, *address)));
        }
    }
    let ingresses = input.ingresses.iter().map(|it| (("Ingress", it.namespace(), it.name()), Subject::from(&**it)));
    let routes = plan.gateway.routes.values();
    let routes = routes.map(|(it, _)| ((it.kind.name(), &*it.key.namespace, &*it.key.name), it.subject()));
    let subjects: HashMap<_, _> = ingresses.chain(routes).collect();
    let found = found.into_iter().filter_map(|(kind, namespace, name, address)| {
        Some((subjects.get(&(kind, namespace, name))?.clone(), address))
    });
    for (subject, address) in Vec::from_iter(found) {
        let rule = "an external address must be public, or private and in the setting private-backends";
        plan.warn(subject, "InvalidBackend", format!("{address} is refused: {rule}"));
    }
}

fn names(targets: &[Target]) -> impl Iterator<Item = &str> {
    targets.iter().filter_map(|target| target.backend.as_deref())
}

fn backends(route: &Route) -> impl Iterator<Item = &str> {
    let of_filters = route.filters.iter().filter_map(|filter| match filter {
        Filter::ExternalAuth(auth) => match &auth.server {
            AuthServer::Backend(name) => Some(name.as_str()),
            AuthServer::Own { .. } => None,
        },
        Filter::Mirror { backend, .. } => Some(backend.as_str()),
        _ => None,
    });
    names(&route.targets).chain(names(&route.standbys)).chain(of_filters)
}

#[cfg(test)]
mod tests {
    use api_client::Key;
    use serde_json::json;

    use crate::plan::{
        fixture::decode,
        gateway::tests::{cluster, gateway, listener, object, route},
    };

    #[test]
    fn a_refused_address_gets_an_event_until_the_setting_allows_it() {
        let mut cluster = cluster();
        let service = json!({"spec": {"type": "ExternalName", "externalName": "10.9.0.1"}});
        cluster.services.insert(Key::new("a", "web"), decode(&service));
        gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "g.test")]);
        route(&mut cluster, "a/r", "a/g", &[]);
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        cluster
            .ingresses
            .push(decode(&object("a/i", json!({"rules": [{"host": "i.test", "http": {"paths": paths}}]}))));
        let problems = cluster.plan().problems;
        assert_eq!(Vec::from_iter(problems.iter().map(|it| &it.subject.uid)), ["a-r", "a-i"], "{problems:?}");
        assert!(problems.iter().all(|it| it.message.starts_with("10.9.0.1 is refused")));
        cluster.settings.proxy.reach.allowed.push("10.9.0.0/16".parse().unwrap());
        assert_eq!(cluster.plan().problems, []);
    }
}
