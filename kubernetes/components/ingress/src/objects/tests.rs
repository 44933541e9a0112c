//! The informers against an API server in memory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{Body, BoxError, Service, body};
use futures::FutureExt as _;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{references::MAX_PER_NAMESPACE, *};
use crate::plan::gateway::{CONTROLLER, GROUP, Kind};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Lists are empty unless `documents` has their path. Watches never answer, nor do lists whose document is null.
#[derive(Clone, Default)]
struct Server {
    documents: Arc<Mutex<BTreeMap<String, Value>>>,
    paths: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn list(&self, path: &str, items: &[Value]) {
        self.documents.lock().insert(path.into(), json!({"metadata": {"resourceVersion": "1"}, "items": items}));
    }

    fn client(&self) -> Client {
        let server = self.clone();
        Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
            server.paths.lock().push(request.uri().path().to_owned());
            let document = server.documents.lock().get(request.uri().path()).cloned();
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            async move {
                if is_watch || document == Some(Value::Null) {
                    std::future::pending::<()>().await;
                }
                let document = document.unwrap_or(json!({"metadata": {"resourceVersion": "1"}, "items": []}));
                Ok::<_, BoxError>(Response::new(body(document.to_string())))
            }
        })))
    }

    async fn sources(&self, has_copies: bool) -> Sources {
        let client = self.client();
        Sources::new(&client, client.informer(), has_copies).await
    }
}

/// Returns whether the Secret exists, once that is known.
async fn has_secret(sources: &mut Sources, key: &Key) -> bool {
    let known = async {
        loop {
            match sources.with_lookup(|lookup| lookup.secret(key)) {
                Some(found) => return found.is_some(),
                None => sources.changed().await,
            }
        }
    };
    // The limit only ends a test that would hang.
    tokio::time::timeout(Duration::from_secs(60), known).await.unwrap()
}

#[tokio::test]
async fn a_secret_that_is_not_loaded_is_not_taken_for_missing() {
    let server = Server::default();
    server.list("/api/v1/namespaces/a/secrets", &[json!({"metadata": {"namespace": "a", "name": "users"}})]);
    let mut sources = server.sources(false).await;
    let key = Key::new("a", "users");
    assert!(sources.with_lookup(|lookup| lookup.secret(&key)).is_none());
    assert!(has_secret(&mut sources, &key).await);
    assert_eq!(sources.used().secrets.len(), 1);
    assert!(!has_secret(&mut sources, &Key::new("b", "users")).await);
    assert_eq!(sources.used().secrets.len(), 0);
}

#[tokio::test]
async fn a_certificate_that_begins_to_run_out_asks_for_a_new_plan() {
    let now = crate::certificate::now();
    // The last sixth of its life begins in three seconds.
    let mut secret = crate::plan::fixture::tls_secret("a.test", now + 3 - 5000..now + 3 + 1000);
    secret.metadata = api_types::meta::ObjectMeta::named("a", "tls");
    let server = Server::default();
    server.list("/api/v1/secrets", &[api_types::Json::to_json(&secret)]);
    let mut sources = server.sources(false).await;
    let key = Key::new("a", "tls");
    while !sources.with_lookup(|lookup| lookup.certificate(&key).unwrap().is_running_out()).unwrap() {
        // The limit only ends a test that would hang.
        tokio::time::timeout(Duration::from_secs(60), sources.changed()).await.unwrap();
    }
    assert!(crate::certificate::now() >= now + 3);
    assert!(sources.changed().now_or_never().is_none());
}

#[tokio::test]
async fn an_opaque_secret_is_a_key_pair_that_workers_get_as_a_certificate() {
    let server = Server::default();
    server.list("/api/v1/namespaces/a/secrets", &[json!({"metadata": {"namespace": "a", "name": "client"}})]);
    let mut sources = server.sources(false).await;
    let key = Key::new("a", "client");
    assert!(has_secret(&mut sources, &key).await);
    let found = sources.with_lookup(|lookup| [lookup.certificate(&key).is_some(), lookup.key_pair(&key).is_some()]);
    assert_eq!(found, Some([false, true]));
    assert_eq!(sources.used().certificates[0].0, key);
}

#[tokio::test]
async fn a_name_that_no_object_can_have_holds_up_no_plan() {
    let mut sources = Server::default().sources(false).await;
    for (namespace, name) in [("a", "x,type=y"), ("", "x"), ("a", ""), ("..", "x"), ("a", "x=y")] {
        assert_eq!(sources.with_lookup(|lookup| lookup.secret(&Key::new(namespace, name))), Some(None));
    }
}

#[tokio::test]
async fn a_namespace_with_too_many_references_leaves_the_others_theirs() {
    let server = Server::default();
    let secret = |namespace, name| json!({"metadata": {"namespace": namespace, "name": name}});
    server.list("/api/v1/namespaces/big/secrets", &[secret("big", "last")]);
    server.list("/api/v1/namespaces/small/secrets", &[secret("small", "last")]);
    let mut sources = server.sources(false).await;
    let plan = |lookup: &dyn plan::Lookup| {
        (0..MAX_PER_NAMESPACE).for_each(|index| drop(lookup.secret(&Key::new("big", index.to_string()))));
        ["big", "small"].map(|namespace| lookup.secret(&Key::new(namespace, "last")).is_some())
    };
    while sources.with_lookup(plan).is_none() {
        sources.changed().await;
    }
    assert_eq!(sources.with_lookup(plan), Some([false, true]));
}

#[tokio::test]
async fn a_worker_reads_only_copies_and_does_not_wait_for_ever() {
    let server = Server::default();
    let key = Key::new("a", "users");
    let copy = json!({"metadata": {"namespace": COPIES, "name": data_copy_name(&key)}});
    server.list(&format!("/api/v1/namespaces/{COPIES}/secrets"), &[copy]);
    let mut sources = server.sources(true).await;
    assert!(has_secret(&mut sources, &key).await);
    assert!(!has_secret(&mut sources, &Key::new("a", "missing")).await);
    assert!(server.paths.lock().iter().all(|path| !path.ends_with("secrets") || path.contains(COPIES)));
}

#[tokio::test]
async fn only_kinds_with_an_established_definition_are_watched() {
    let server = Server::default();
    let kinds = [("gatewayclasses", "v1", "True"), ("gateways", "v1beta1", "True"), ("httproutes", "v1", "False")];
    let definitions = kinds.map(|(plural, version, is_established)| {
        let name = format!("{plural}.{GROUP}");
        json!({
            "metadata": {"name": name, "resourceVersion": "1"},
            "spec": {"versions": [{"name": version, "served": true}, {"name": "v1alpha2", "served": true}]},
            "status": {"conditions": [{"type": "Established", "status": is_established}]},
        })
    });
    server.list(DEFINITIONS, &definitions);
    let class = json!({"metadata": {"name": "ours"}, "spec": {"controllerName": CONTROLLER}});
    let gateway = json!({"metadata": {"namespace": "a", "name": "b"}, "spec": {"gatewayClassName": "ours"}});
    server.list(&format!("/apis/{GROUP}/v1/gatewayclasses"), &[class]);
    server.list(&format!("/apis/{GROUP}/v1beta1/gateways"), &[gateway]);

    let mut gateways = Gateways::new(&server.client()).await;
    assert!(gateways.objects.is_used());
    assert_eq!(gateways.caches().len(), 2);
    assert!(gateways.changed().now_or_never().is_none());
    assert!(server.paths.lock().iter().all(|path| !path.ends_with("/httproutes")));
}

#[tokio::test]
async fn a_kind_whose_list_never_arrives_is_not_waited_for() {
    let server = Server::default();
    let definition = json!({
        "metadata": {"name": format!("tcproutes.{GROUP}"), "annotations": {format!("{GROUP}/bundle-version"): "v1.6.1"}},
        "spec": {"versions": [{"name": "v1", "served": true}]},
        "status": {"conditions": [{"type": "Established", "status": "True"}]},
    });
    server.list(DEFINITIONS, &[definition]);
    server.documents.lock().insert(format!("/apis/{GROUP}/v1/tcproutes"), Value::Null);
    let gateways = Gateways::with_timeout(&server.client(), Duration::ZERO).await;
    assert_eq!(gateways.objects.unloaded, [Kind::TcpRoute].into());
    assert_eq!(gateways.objects.releases, ["v1.6.1".to_owned()].into());
    assert!(gateways.caches().is_empty());
}

#[tokio::test]
async fn references_that_keep_changing_hold_up_plans_only_for_a_while() {
    let server = Server::default();
    server.documents.lock().insert("/api/v1/namespaces/a/secrets".into(), Value::Null);
    let mut sources = server.sources(false).await;
    let is_planned =
        |sources: &mut Sources, name| sources.with_lookup(|lookup| lookup.secret(&Key::new("a", name))).is_some();
    assert!(!is_planned(&mut sources, "at-start") && sources.loading_since.is_none());
    assert!(sources.with_lookup(|_| ()).is_some() && !is_planned(&mut sources, "first"));
    sources.loading_since = sources.loading_since.map(|since| since - sources::LOAD_TIMEOUT);
    assert!(!is_planned(&mut sources, "first") && is_planned(&mut sources, "second"));
}

#[tokio::test]
async fn namespaces_are_isolated_by_the_setting_or_else_in_an_upgraded_cluster() {
    let map = |name, data| json!({"metadata": {"namespace": "kube-system", "name": name}, "data": data});
    let new = json!({SHARED_KEY: "true"});
    let upgraded = json!({RECORD_KEY: ""});
    for (record, value, is_isolated) in [
        (&new, None, false),
        (&new, Some("true"), true),
        (&new, Some("no"), true),
        (&upgraded, None, true),
        (&upgraded, Some("false"), false),
    ] {
        let server = Server::default();
        let data = Value::from_iter(value.map(|it| (settings::ISOLATE, it)));
        server.list(
            "/api/v1/namespaces/kube-system/configmaps",
            &[map(RECORD, record.clone()), map(settings::NAME, data)],
        );
        let mut objects = Objects::new(&server.client(), &server.client()).await;
        let changes = objects.take_changes();
        let plan = server.sources(false).await.plan(&objects, changes).unwrap().written;
        assert_eq!(plan.config.settings.shares_hosts, !is_isolated, "{record} {value:?}");
    }
}

/// Returns the next change, once all that it needs is loaded.
async fn next_change(objects: &mut Objects, sources: &mut Sources) -> plan::parts::Change {
    loop {
        let changes = objects.take_changes();
        match sources.plan(objects, changes) {
            Some(change) => return change,
            // The limit only ends a test that would hang.
            None => tokio::time::timeout(Duration::from_secs(60), sources.changed()).await.unwrap(),
        }
    }
}

#[tokio::test]
async fn a_change_of_some_ingresses_keeps_what_the_others_use_and_drops_what_none_does() {
    let ingress = |number: usize| {
        let annotations = json!({"nginx.ingress.kubernetes.io/auth-tls-secret": format!("ca-{}", number / 10)});
        let metadata = json!({"namespace": "a", "name": format!("{number:02}"), "annotations": annotations});
        json!({"metadata": metadata, "spec": {"ingressClassName": "ours", "rules": [{"host": format!("h{number}.test")}]}})
    };
    let secret = |name| json!({"metadata": {"namespace": "a", "name": name}});
    let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": plan::ingress::class::CONTROLLER}});
    let server = Server::default();
    server.list("/apis/networking.k8s.io/v1/ingressclasses", &[class]);
    server.list("/apis/networking.k8s.io/v1/ingresses", &Vec::from_iter((0..22).map(ingress)));
    server.list("/api/v1/namespaces/a/secrets", &["ca-0", "ca-1", "ca-2", "ca-3", "ca-4"].map(secret));
    let mut objects = Objects::new(&server.client(), &server.client()).await;
    let mut sources = server.sources(false).await;
    assert!(next_change(&mut objects, &mut sources).await.is_complete);
    assert_eq!(sources.used().secrets.len(), 3);

    for (deleted, secrets) in [("20", 3), ("21", 2)] {
        objects.ingresses.set(Key::new("a", deleted), None);
        assert!(!next_change(&mut objects, &mut sources).await.is_complete);
        assert_eq!(sources.used().secrets.len(), secrets);
        assert_eq!(sources.has_used_changed, secrets == 2);
    }

    // The first draft is discarded, because its Secret is not loaded. It must not leave its watch behind.
    objects.ingresses.set(Key::new("a", "30"), Some(plan::fixture::decode(&ingress(30))));
    let changes = objects.take_changes();
    assert!(sources.plan(&objects, changes).is_none());
    objects.ingresses.set(Key::new("a", "30"), None);
    objects.ingresses.set(Key::new("a", "40"), Some(plan::fixture::decode(&ingress(40))));
    assert!(!next_change(&mut objects, &mut sources).await.is_complete);
    assert_eq!(Vec::from_iter(sources.used().secrets.iter().map(|it| it.name())), ["ca-0", "ca-1", "ca-4"]);
}
