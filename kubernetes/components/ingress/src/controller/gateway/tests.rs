use std::time::Duration;

use api_client::Cache;
use serde_json::json;

use super::{service::Address, *};
use crate::plan::{
    fixture::decode,
    gateway::tests::{cluster, gateway, listener, object, put, route},
};

fn conditions(entry: &Value) -> String {
    let text = |it: &Value| ["type", "status", "reason"].map(|name| it[name].as_str().unwrap()).join(":");
    Vec::from_iter(entry["conditions"].as_array().unwrap().iter().map(text)).join(" ")
}

#[test]
fn a_routes_status_keeps_other_entries_in_place_and_settles() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    route(&mut cluster, "a/r", "a/g", &[]);
    let (_, desired) = status::route(cluster.plan().gateway.routes.values().next().unwrap());
    let other = json!({"controllerName": "example.org/other", "parentRef": {"name": "x"}, "future": 1});
    let mut stored = object("a/r", json!({"parentRefs": [{"name": "g"}]}));
    stored["status"] = json!({"parents": [{"controllerName": CONTROLLER, "parentRef": {"name": "gone"}}, other]});
    let merge = |stored: &Value, desired, now| status::merge(Kind::HttpRoute, stored, desired, now);

    stored["status"] = merge(&stored, Some(&desired), "1").unwrap();
    assert_eq!(stored["status"]["parents"][0], other);
    assert_eq!(conditions(&stored["status"]["parents"][1]), "Accepted:True:Accepted ResolvedRefs:True:ResolvedRefs");
    stored["status"]["parents"].as_array_mut().unwrap().reverse();
    assert_eq!(merge(&stored, Some(&desired), "2"), None);
    assert_eq!(merge(&stored, None, "2"), Some(json!({"parents": [other]})));
    stored["metadata"]["generation"] = 2.into();
    assert_eq!(merge(&stored, Some(&desired), "2"), None);
}

#[test]
fn a_listener_set_loses_conflicts_to_its_gateway_and_earlier_sets() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "a.test"), listener("UDP", 53, "")]);
    let first = vec![listener("HTTP", 80, "b.test"), listener("TCP", 80, "")];
    for (name, listeners) in [("a/1", first.clone()), ("a/2", vec![listener("HTTP", 80, "b.test")]), ("b/3", first)] {
        put(
            &mut cluster,
            Kind::ListenerSet,
            name,
            json!({"parentRef": {"namespace": "a", "name": "g"}, "listeners": listeners}),
        );
    }
    let entries = status::gateway(&cluster.plan().gateway.gateways[0], &Address::default());
    let written = entries.iter().map(|((kind, key), desired)| {
        let mut stored = object(&key.to_string(), json!({}));
        stored["status"] = status::merge(*kind, &stored, Some(desired), "1").unwrap();
        assert_eq!(status::merge(*kind, &stored, Some(desired), "2"), None);
        assert_eq!(status::merge(*kind, &stored, None, "2"), Some(json!({})), "it is no longer ours");
        let mut foreign = stored.clone();
        foreign["status"]["conditions"][0]["message"] = "another controller's".into();
        assert_eq!(status::merge(*kind, &foreign, None, "2"), None);
        stored["status"].take()
    });
    let [first, second, foreign, gateway] = &Vec::from_iter(written)[..] else { panic!("expected four statuses") };
    assert_eq!(conditions(first), "Accepted:True:ListenersNotValid Programmed:True:Programmed");
    assert!(
        conditions(&first["listeners"][1])
            .starts_with("Accepted:False:ProtocolConflict Programmed:False:ProtocolConflict")
    );
    assert_eq!(conditions(second), "Accepted:False:ListenersNotValid Programmed:False:ListenersNotValid");
    assert!(conditions(&second["listeners"][0]).ends_with("Conflicted:True:HostnameConflict"));
    assert_eq!(conditions(foreign), "Accepted:False:NotAllowed Programmed:False:NotAllowed");
    assert_eq!(gateway["attachedListenerSets"], 1);
    assert!(conditions(&gateway["listeners"][1]).starts_with("Accepted:False:UnsupportedProtocol"));
}

#[test]
fn a_gateway_is_programmed_once_it_has_its_address_and_a_node_listens() {
    let mut cluster = cluster();
    let spec = json!({"gatewayClassName": "rudder", "addresses": [{"value": "10.0.0.9"}], "listeners": [listener("HTTP", 80, "")]});
    put(&mut cluster, Kind::Gateway, "a/g", spec);
    let outcome = cluster.plan().gateway.gateways.remove(0);
    let mut json = service::service(&outcome);
    (json["spec"]["ports"][0]["nodePort"], json["spec"]["ipFamilies"]) = (30001.into(), json!(["IPv4"]));
    for (address, open, fault) in [
        ("10.0.0.8", "30001", Some("AddressNotUsable")),
        ("10.0.0.9", "80", Some("Pending")),
        ("10.0.0.9", "80,30001", None),
    ] {
        json["status"] = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
        let service: Arc<Service> = decode(&json);
        let nodes = [decode(&json!({
            "metadata": {"name": "n", "labels": {crate::objects::NODE_LABEL: ""}, "annotations": {crate::objects::NODE_PORTS: open}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }))];
        assert!(owns(outcome.gateway(), &service));
        assert_eq!(service::address(&outcome, Ok(Some(&service)), &nodes).fault.map(|it| it.reason), fault);
        let slice = service::slices(&outcome, &service, &nodes).remove(0);
        assert_eq!(slice["ports"][0]["port"], 30001);
        assert_eq!(slice["endpoints"][0]["addresses"][0] == "10.0.0.1", open != "80");
    }

    // Velero restores objects without their owner references.
    json["metadata"]["ownerReferences"] = json!([]);
    assert!(owns(outcome.gateway(), &decode(&json)));
    for (field, value) in
        [("labels", json!({})), ("name", json!("other")), ("ownerReferences", json!([{"uid": "other"}]))]
    {
        let mut foreign = json.clone();
        foreign["metadata"][field] = value;
        assert!(!owns(outcome.gateway(), &decode(&foreign)), "{field}");
    }
}

#[tokio::test]
async fn the_status_of_the_route_that_changed_last_is_written_first() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    let items = (0..100).map(|index| {
        route(&mut cluster, &format!("a/{index}"), "a/g", &[]);
        let mut item = object(&format!("a/{index}"), json!({"parentRefs": [{"name": "g"}]}));
        item["metadata"]["resourceVersion"] = if index == 42 { "999".into() } else { (index + 1).to_string().into() };
        item
    });
    let list = json!({"metadata": {"resourceVersion": "999"}, "items": Vec::from_iter(items)}).to_string();
    let (sender, mut written) = tokio::sync::mpsc::unbounded_channel();
    let client = Client::over(api_client::Service::new(tower::service_fn(move |request: http::Request<_>| {
        let list = list.clone();
        let sender = sender.clone();
        async move {
            if request.method() == http::Method::PUT {
                sender.send(request.uri().path().to_owned())?;
            } else if request.uri().query().is_some_and(|query| query.contains("watch=")) {
                std::future::pending::<()>().await;
            }
            Ok::<_, api_client::BoxError>(http::Response::new(api_client::body(list)))
        }
    })));
    let resource = Kind::HttpRoute.resource("v1");
    let cache = Arc::new(Cache::start(client.clone(), resource.clone(), Selection::all()));
    let statuses = cluster.plan().gateway.routes.values().map(status::route).collect();
    let mut writer = Writer::new(client);
    let paths = async {
        cache.synced().await;
        writer.publish(vec![(Kind::HttpRoute, resource, cache)], Vec::new(), statuses);
        let mut paths = Vec::new();
        while paths.len() < 100 {
            paths.extend(written.recv().await);
        }
        paths
    };
    // The limit only turns a hang into a failure.
    let mut paths = tokio::time::timeout(Duration::from_secs(60), paths).await.unwrap();
    assert!(paths[..8].contains(&format!("/apis/{GROUP}/v1/namespaces/a/httproutes/42/status")));
    paths.sort();
    paths.dedup();
    assert_eq!(paths.len(), 100);
}

#[test]
fn the_features_are_sorted_and_fit_into_the_status() {
    let features = Vec::from_iter(class::FEATURES.split_whitespace());
    assert!(features.is_sorted() && features.len() <= 64);
}

#[test]
fn a_class_is_accepted_with_any_release_and_says_whether_that_is_supported() {
    let class = cluster().gateways.classes.into_values().next().unwrap();
    let yes = "True:SupportedVersion";
    let no = "False:UnsupportedVersion";
    for (release, expected) in [("v1.6.1", yes), ("v1.5.0", no), ("v1.60.0", no), ("unknown", no)] {
        let ((kind, _), desired) = status::class(&class, &["v1.6.0".to_owned(), release.to_owned()].into());
        let status = status::merge(kind, &object("rudder", json!({})), Some(&desired), "1").unwrap();
        assert_eq!(conditions(&status), format!("Accepted:True:Accepted SupportedVersion:{expected}"));
    }
}

#[tokio::test]
async fn only_the_gateways_services_go_with_their_definition() {
    for definitions in [vec![], vec![json!({"metadata": {"name": "unserved"}})]] {
        let expected = if definitions.is_empty() { vec!["/api/v1/namespaces/a/services/ours"] } else { vec![] };
        let services = [("ours", MANAGER), ("theirs", "other")].map(|(name, manager)| {
            let labels = json!({SERVICE_MANAGER: manager});
            let owners = json!([{"kind": "Gateway"}]);
            json!({"metadata": {"namespace": "a", "name": name, "labels": labels, "ownerReferences": owners}})
        });
        let (sender, deleted) = std::sync::mpsc::channel();
        let client = Client::over(api_client::Service::new(tower::service_fn(move |request: http::Request<_>| {
            let path = request.uri().path();
            if request.method() == http::Method::DELETE {
                sender.send(path.to_owned()).unwrap();
            }
            let items = match path.rsplit('/').next() {
                Some("services") => &services[..],
                Some("customresourcedefinitions") => &definitions[..],
                _ => &[],
            };
            let list = json!({"metadata": {"resourceVersion": "1"}, "items": items}).to_string();
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            async move {
                if is_watch {
                    std::future::pending::<()>().await;
                }
                Ok::<_, api_client::BoxError>(http::Response::new(api_client::body(list)))
            }
        })));
        let mut writer = Writer::new(client.clone());
        writer.own = Some(tokio::join!(Watched::new(client.informer()), Watched::new(client.informer())));
        let cluster = Cluster { caches: Vec::new(), objects: &Objects::default(), nodes: &[], published: &[] };
        writer.sync(cluster, &Outcome::default(), None).await.unwrap();
        assert_eq!(Vec::from_iter(deleted.try_iter()), expected);
    }
}

#[tokio::test]
async fn the_slices_of_a_service_are_written_although_its_change_is_rejected() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 8080, "")]);
    let outcome = cluster.plan().gateway.gateways.remove(0);
    let mut stored = service::service(&outcome);
    (stored["spec"]["ports"][0]["nodePort"], stored["spec"]["ipFamilies"]) = (30001.into(), json!(["IPv4"]));
    let (sender, patched) = std::sync::mpsc::channel();
    let client = Client::over(api_client::Service::new(tower::service_fn(move |request: http::Request<_>| {
        let path = request.uri().path();
        if request.method() == http::Method::PATCH {
            sender.send(path.rsplit('/').next().unwrap().to_owned()).unwrap();
        }
        let (code, body) = if path.ends_with("/services/g-gateway") {
            let status = json!({"kind": "Status", "status": "Failure", "reason": "Invalid", "code": 422});
            (http::StatusCode::UNPROCESSABLE_ENTITY, status)
        } else {
            let items = Vec::from_iter(path.ends_with("/services").then_some(&stored));
            (http::StatusCode::OK, json!({"metadata": {"resourceVersion": "1"}, "items": items}))
        };
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
        async move {
            if is_watch {
                std::future::pending::<()>().await;
            }
            let mut response = http::Response::new(api_client::body(body.to_string()));
            *response.status_mut() = code;
            Ok::<_, api_client::BoxError>(response)
        }
    })));
    let mut writer = Writer::new(client.clone());
    writer.own = Some(tokio::join!(Watched::new(client.informer()), Watched::new(client.informer())));
    assert!(writer.write_service(&outcome, &[], &mut Applied::new()).await.is_err());
    assert_eq!(Vec::from_iter(patched.try_iter()), ["g-gateway", "g-gateway-ipv4"]);
}
