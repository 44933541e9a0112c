use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::*;
use crate::{
    api::User,
    budget,
    loopback::informer::{Encoded, InformerCache, Objects},
    testing::FakeView,
};

struct Fixture {
    memory: Arc<FakeView>,
    admission: Admission,
}

impl Fixture {
    fn new(objects: &[(&str, Object)]) -> Self {
        let memory = FakeView::new();
        memory.put("namespaces", json!({"metadata": {"name": "a"}, "status": {"phase": "Active"}}));
        memory.put("serviceaccounts", json!({"metadata": {"namespace": "a", "name": "default"}}));
        for (resource, object) in objects {
            memory.put(resource, object.clone());
        }
        let authorizer = Arc::new(Authorizer::new(memory.clone()));
        let admission = Admission::new(&Config::default(), memory.clone(), authorizer).unwrap();
        Self { memory, admission }
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        self.admission.mutate(attributes, false).await?;
        self.admission.validate(attributes).await
    }

    /// Returns the admitted object, or the rejection message.
    async fn create(&self, resource: &str, object: Object) -> Result<Object, String> {
        let mut attributes = create(resource, object);
        self.admit(&mut attributes).await.map_err(|status| status.message)?;
        Ok(attributes.object)
    }

    async fn update(&self, resource: &str, old: Object, object: Object) -> Result<Object, String> {
        let mut attributes = create(resource, object);
        attributes.operation = Operation::Update;
        attributes.old_object = Some(Arc::new(old));
        self.admit(&mut attributes).await.map_err(|status| status.message)?;
        Ok(attributes.object)
    }
}

fn create(resource: &str, object: Object) -> Attributes {
    let groups = vec!["system:masters".to_owned()];
    let user = Arc::new(User { name: "alice".to_owned(), groups, ..User::default() });
    Attributes { user, ..Attributes::creating(resource, object) }
}

fn pod(spec: Value) -> Object {
    let mut pod = json!({"metadata": {"namespace": "a", "name": "web"}, "spec": {"containers": [{"name": "c"}]}});
    for (field, value) in spec.as_object().unwrap() {
        pod["spec"][field] = value.clone();
    }
    pod
}

#[tokio::test]
async fn a_pod_gets_the_default_token_priority_and_tolerations() {
    let pod = Fixture::new(&[]).create("pods", pod(json!({}))).await.unwrap();
    let spec = &pod["spec"];
    let volume = spec["volumes"][0]["name"].as_str().unwrap();
    assert!(volume.starts_with("kube-api-access-") && volume.len() == 21, "{volume}");
    assert_eq!(
        spec["containers"][0]["volumeMounts"],
        json!([{"name": volume, "readOnly": true, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}])
    );
    assert_eq!(spec["volumes"][0]["projected"]["sources"].as_array().unwrap().len(), 3);
    assert_eq!((&spec["serviceAccountName"], &spec["serviceAccount"]), (&json!("default"), &json!("default")));
    assert_eq!((&spec["priority"], &spec["preemptionPolicy"]), (&json!(0), &json!("PreemptLowerPriority")));
    assert_eq!(spec["tolerations"][1]["key"], "node.kubernetes.io/unreachable");
}

#[tokio::test]
async fn objects_that_a_pod_references_must_exist() {
    let fixture = Fixture::new(&[(
        "priorityclasses.scheduling.k8s.io",
        json!({"metadata": {"name": "high"}, "value": 1000, "preemptionPolicy": "Never"}),
    )]);
    for (spec, message) in [
        (
            json!({"serviceAccountName": "other"}),
            r#"pods "web" is forbidden: error looking up service account a/other: serviceaccount "other" not found"#,
        ),
        (json!({"priorityClassName": "low"}), r#"pods "web" is forbidden: no PriorityClass with name low was found"#),
        (
            json!({"runtimeClassName": "none"}),
            r#"pods "web" is forbidden: pod rejected: RuntimeClass "none" not found"#,
        ),
    ] {
        assert_eq!(fixture.create("pods", pod(spec)).await.unwrap_err(), message);
    }
    let pod = fixture.create("pods", pod(json!({"priorityClassName": "high"}))).await.unwrap();
    assert_eq!((&pod["spec"]["priority"], &pod["spec"]["preemptionPolicy"]), (&json!(1000), &json!("Never")));
}

#[tokio::test]
async fn namespace_lifecycle_rejects_creates_and_protects_system_namespaces() {
    let fixture =
        Fixture::new(&[("namespaces", json!({"metadata": {"name": "old"}, "status": {"phase": "Terminating"}}))]);
    let object = |namespace: &str| json!({"metadata": {"namespace": namespace, "name": "x"}});
    let rejected = fixture.admit(&mut create("configmaps", object("old"))).await.unwrap_err();
    assert_eq!(
        rejected.message,
        r#"configmaps "x" is forbidden: unable to create new content in namespace old because it is being terminated"#
    );
    assert_eq!(rejected.details["causes"][0]["reason"], "NamespaceTerminating");
    assert_eq!(fixture.create("configmaps", object("none")).await.unwrap_err(), r#"namespaces "none" not found"#);
    let mut orphan = create("configmaps", object("none"));
    orphan.operation = Operation::Update;
    fixture.admit(&mut orphan).await.unwrap();
    let mut delete = create("namespaces", json!({"metadata": {"name": "default"}}));
    delete.operation = Operation::Delete;
    assert_eq!(
        fixture.admit(&mut delete).await.unwrap_err().message,
        r#"namespaces "default" is forbidden: this namespace may not be deleted"#
    );
}

#[tokio::test]
async fn limit_ranger_applies_defaults_and_enforces_bounds() {
    let range = json!({"metadata": {"namespace": "a", "name": "range"}, "spec": {"limits": [{"type": "Container",
        "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}, "min": {"cpu": "50m"}}]}});
    let fixture = Fixture::new(&[("limitranges", range)]);
    let made = fixture.create("pods", pod(json!({}))).await.unwrap();
    assert_eq!(
        made["spec"]["containers"][0]["resources"],
        json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "100m"}})
    );
    assert_eq!(
        made.annotation("kubernetes.io/limit-ranger"),
        Some("LimitRanger plugin set: cpu request for container c; cpu limit for container c")
    );
    let large =
        pod(json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": "2"}, "requests": {"cpu": "1m"}}}]}));
    assert_eq!(
        fixture.create("pods", large).await.unwrap_err(),
        "pods \"web\" is forbidden: [minimum cpu usage per Container is 50m, but request is 1m, maximum cpu usage per \
         Container is 1, but limit is 2]"
    );
}

fn quota(hard: Value, used: Value) -> Object {
    json!({"metadata": {"namespace": "a", "name": "q"}, "status": {"hard": hard, "used": used}})
}

#[tokio::test]
async fn concurrent_creates_cannot_exceed_a_quota() {
    let fixture = Fixture::new(&[(
        "resourcequotas",
        quota(json!({"pods": "3", "requests.cpu": "1"}), json!({"pods": "0", "requests.cpu": "0"})),
    )]);
    let small = || pod(json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "100m"}}}]}));
    let results = futures::future::join_all((0..8).map(|_| fixture.create("pods", small()))).await;
    let rejected: Vec<&String> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(rejected.len(), 5);
    assert_eq!(
        rejected[0],
        r#"pods "web" is forbidden: exceeded quota: q, requested: pods=1, used: pods=3, limited: pods=3"#
    );
    let quota = fixture.memory.get("", "resourcequotas", "a", "q").await.unwrap();
    assert_eq!(quota["status"]["used"], json!({"pods": "3", "requests.cpu": "300m"}));
    assert_eq!(
        fixture.create("pods", pod(json!({}))).await.unwrap_err(),
        r#"pods "web" is forbidden: failed quota: q: must specify requests.cpu for: c"#
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_request_that_waits_for_a_thread_does_not_hold_up_the_quota() {
    let fixture = Arc::new(Fixture::new(&[("resourcequotas", quota(json!({"pods": "9"}), json!({"pods": "0"})))]));
    fixture.create("pods", pod(json!({}))).await.unwrap();
    let pool = Arc::new(budget::Pool::new(2, 1 << 30));
    let budget = budget::Budget::new(&pool, pool.id(()), budget::Purpose::Write);
    let own = fixture.clone();
    let creating = budget.run(Box::pin(async move { own.create("pods", pod(json!({}))).await }), || {});
    let mut waiting = Box::pin(futures::future::maybe_done(creating));
    let _ = futures::poll!(&mut waiting);
    let other = tokio::time::timeout(std::time::Duration::from_secs(60), fixture.create("pods", pod(json!({}))));
    other.await.unwrap().unwrap();
    waiting.await;
    assert_eq!(fixture.memory.get("", "resourcequotas", "a", "q").await.unwrap()["status"]["used"]["pods"], "3");
}

#[tokio::test]
async fn quotas_count_objects_and_respect_scopes() {
    let mut scoped = quota(json!({"pods": "0"}), json!({"pods": "0"}));
    scoped["spec"] = json!({"scopes": ["NotBestEffort"]});
    let mut counted = quota(json!({"count/configmaps": "1"}), json!({"count/configmaps": "0"}));
    counted["metadata"]["name"] = "objects".into();
    let fixture = Fixture::new(&[("resourcequotas", scoped), ("resourcequotas", counted)]);
    fixture.create("pods", pod(json!({}))).await.unwrap();
    let larger = pod(json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}));
    assert!(fixture.create("pods", larger).await.unwrap_err().contains("exceeded quota: q"));
    let map = json!({"metadata": {"namespace": "a", "name": "m"}});
    fixture.create("configmaps", map.clone()).await.unwrap();
    assert!(fixture.create("configmaps", map).await.unwrap_err().contains("exceeded quota: objects"));
}

#[tokio::test]
async fn pod_security_allows_a_sysctl_from_the_version_that_made_it_safe() {
    for (version, is_allowed) in [("v1.36", false), ("v1.37", true), ("latest", true)] {
        let labels = json!({
            "pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/enforce-version": version,
        });
        let fixture = Fixture::new(&[("namespaces", json!({"metadata": {"name": "a", "labels": labels}}))]);
        for name in ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
            let spec = json!({"securityContext": {"sysctls": [{"name": name, "value": "0"}]}});
            assert_eq!(fixture.create("pods", pod(spec)).await.is_ok(), is_allowed, "{name} in {version}");
        }
    }
}

#[tokio::test]
async fn pod_security_follows_the_namespace_labels() {
    let labels =
        json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "restricted"});
    let fixture = Fixture::new(&[("namespaces", json!({"metadata": {"name": "a", "labels": labels}}))]);
    assert_eq!(
        fixture.create("pods", pod(json!({"hostNetwork": true}))).await.unwrap_err(),
        r#"pods "web" is forbidden: violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)"#
    );
    let mut attributes = create("pods", pod(json!({})));
    fixture.admit(&mut attributes).await.unwrap();
    assert!(attributes.warnings[0].starts_with(r#"would violate PodSecurity "restricted:latest": allowPrivilege"#));
    assert_eq!(attributes.annotations["pod-security.kubernetes.io/enforce-policy"], "baseline:latest");

    let template =
        json!({"metadata": {"namespace": "a", "name": "d"}, "spec": {"template": pod(json!({"hostPID": true}))}});
    let mut attributes = create("deployments.apps", template);
    fixture.admit(&mut attributes).await.unwrap();
    assert!(attributes.warnings[0].contains("host namespaces (hostPID=true)"));
}

#[tokio::test]
async fn claims_and_ingresses_get_the_default_class() {
    let class = |name: &str, time: &str, annotation: &str| {
        json!({"metadata": {"name": name, "creationTimestamp": time, "annotations": {annotation: "true"}},
            "allowVolumeExpansion": true})
    };
    let storage = "storageclass.kubernetes.io/is-default-class";
    let fixture = Fixture::new(&[
        ("storageclasses.storage.k8s.io", class("old", "2026-01-01T00:00:00Z", storage)),
        ("storageclasses.storage.k8s.io", class("new", "2026-01-02T00:00:00Z", storage)),
        ("ingressclasses.networking.k8s.io", class("web", "", "ingressclass.kubernetes.io/is-default-class")),
    ]);
    let object = |spec: Value| json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec});
    let claim = fixture.create("persistentvolumeclaims", object(json!({}))).await.unwrap();
    assert_eq!(claim["spec"]["storageClassName"], "new");
    assert_eq!(claim["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let ingress = fixture.create("ingresses.networking.k8s.io", object(json!({}))).await.unwrap();
    assert_eq!(ingress["spec"]["ingressClassName"], "web");

    let sized = |size: &str, phase: &str| {
        let spec = json!({"storageClassName": "new", "resources": {"requests": {"storage": size}}});
        json!({"metadata": {"namespace": "a", "name": "x"}, "spec": spec, "status": {"phase": phase}})
    };
    let grow = |phase: &'static str| {
        let old = sized("1Gi", phase);
        let new = sized("2Gi", phase);
        fixture.update("persistentvolumeclaims", old, new)
    };
    assert!(grow("Bound").await.is_ok());
    assert!(grow("Pending").await.unwrap_err().ends_with("Only bound persistent volume claims can be expanded"));
}

#[tokio::test]
async fn a_node_may_write_only_its_own_objects() {
    let other = json!({"metadata": {"namespace": "a", "name": "web", "uid": "1"}, "spec": {"nodeName": "n2"}});
    let fixture = Fixture::new(&[("pods", other.clone()), ("nodes", json!({"metadata": {"name": "n1"}}))]);
    let node = Arc::new(User {
        name: "system:node:n1".to_owned(),
        groups: vec!["system:nodes".to_owned()],
        ..User::default()
    });
    let rejected = async |mut attributes: Attributes| {
        attributes.user = node.clone();
        fixture.admit(&mut attributes).await.map_or_else(|status| status.message, |()| String::new())
    };
    let mut status = create("pods", other.clone());
    (status.operation, status.subresource) = (Operation::Update, "status".to_owned());
    status.old_object = Some(Arc::new(other));
    assert!(rejected(status).await.contains("can only update pod status for pods with spec.nodeName set to itself"));
    assert!(rejected(create("pods", pod(json!({})))).await.contains("can only create mirror pods"));
    assert!(
        rejected(create("nodes", json!({"metadata": {"name": "n2"}}))).await.contains("not allowed to modify node")
    );
    let labelled = |key: &str| create("nodes", json!({"metadata": {"name": "n1", "labels": {key: "x"}}}));
    assert_eq!(rejected(labelled("topology.kubernetes.io/zone")).await, "");
    assert!(rejected(labelled("node-restriction.kubernetes.io/x")).await.contains("not allowed to set the following"));
    let lease = json!({"metadata": {"namespace": "a", "name": "n1"}});
    assert!(rejected(create("leases.coordination.k8s.io", lease)).await.contains("kube-node-lease"));
}

#[tokio::test]
async fn a_node_may_not_change_protected_fields_nor_send_them_with_another_type() {
    let fixture = Fixture::new(&[]);
    let groups = vec!["system:nodes".to_owned()];
    let user = Arc::new(User { name: "system:node:n1".to_owned(), groups, ..User::default() });
    let old = json!({"metadata": {"namespace": "a", "name": "n1"}, "spec": {"nodeName": "n1"}});
    for (resource, path, value, message) in [
        ("pods/status", "status.phase", json!("Running"), ""),
        ("pods/status", "metadata.labels", json!({"a": "b"}), "cannot update labels"),
        ("pods/status", "metadata.labels", json!("a"), "cannot be decoded"),
        ("pods/status", "status.resourceClaimStatuses", json!([{"name": "a"}]), "resource claim stat"),
        ("pods/status", "status.extendedResourceClaimStatus", json!({}), "extended resource claim"),
        ("nodes/", "spec.unschedulable", json!(true), ""),
        ("nodes/", "spec.taints", json!([{"key": "a"}]), "modify taints"),
        ("nodes/", "spec.taints", json!({"key": "a"}), "cannot be decoded"),
        ("nodes/", "spec.podCIDRs", json!(["10.0.0.0/8"]), "podCIDRs"),
        ("nodes/", "spec.configSource", json!({}), "configSource"),
        ("nodes/", "metadata.ownerReferences", json!([{"name": "a"}]), "modify ownerReferences"),
        ("persistentvolumeclaims/status", "status.capacity", json!({"storage": "1"}), ""),
        ("persistentvolumeclaims/status", "status.phase", json!("Lost"), "fields other than"),
    ] {
        let (resource, subresource) = resource.split_once('/').unwrap();
        let mut attributes =
            Attributes { user: user.clone(), operation: Operation::Update, ..create(resource, old.clone()) };
        (attributes.subresource, attributes.old_object) = (subresource.to_owned(), Some(Arc::new(old.clone())));
        crate::api::paths::put(&mut attributes.object, path, value);
        match fixture.admission.mutate(&mut attributes, false).await {
            Ok(()) => assert_eq!(message, "", "{path}"),
            Err(status) => assert!(!message.is_empty() && status.message.contains(message), "{path}: {status}"),
        }
    }
}

#[tokio::test]
async fn pod_security_rejects_a_pod_that_it_cannot_decode() {
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let fixture = Fixture::new(&[("namespaces", json!({"metadata": {"name": "a", "labels": labels}}))]);
    fixture.create("pods", pod(json!({"hostPID": false}))).await.unwrap();
    let message = fixture.create("pods", pod(json!({"hostPID": "true"}))).await.unwrap_err();
    assert!(message.contains("cannot be decoded"), "{message}");
}

#[tokio::test]
async fn a_client_csr_for_system_masters_is_rejected() {
    let fixture = Fixture::new(&[]);
    let request = |group: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, group);
        let key = rcgen::KeyPair::generate().unwrap();
        let pem = params.serialize_request(&key).unwrap().pem().unwrap();
        json!({"metadata": {"name": "x"}, "spec":
            {"signerName": "kubernetes.io/kube-apiserver-client", "request": BASE64_STANDARD.encode(pem)}})
    };
    let resource = "certificatesigningrequests.certificates.k8s.io";
    fixture.create(resource, request("developers")).await.unwrap();
    assert_eq!(
        fixture.create(resource, request("system:masters")).await.unwrap_err(),
        "certificatesigningrequests.certificates.k8s.io \"x\" is forbidden: use of kubernetes.io/kube-apiserver-client \
         signer with system:masters group is not allowed"
    );
}

#[tokio::test]
async fn optional_plugins_work_when_they_are_turned_on() {
    let annotations = json!({"scheduler.alpha.kubernetes.io/node-selector": "pool=a"});
    let memory = FakeView::new();
    memory.put("namespaces", json!({"metadata": {"name": "a", "annotations": annotations}}));
    memory.put("serviceaccounts", json!({"metadata": {"namespace": "a", "name": "default"}}));
    let plugins = ["AlwaysPullImages", "PodNodeSelector", "DenyServiceExternalIPs", "NamespaceAutoProvision"];
    let config = Config { plugins: plugins.map(|name| (name.to_owned(), true)).to_vec(), ..Config::default() };
    let authorizer = Arc::new(Authorizer::new(memory.clone()));
    let fixture = Fixture { admission: Admission::new(&config, memory.clone(), authorizer).unwrap(), memory };
    let made = fixture.create("pods", pod(json!({}))).await.unwrap();
    assert_eq!(made["spec"]["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(made["spec"]["nodeSelector"], json!({"pool": "a"}));
    let mut mutated = create("pods", made);
    mutated.object["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    let refusal = fixture.admission.validate(&mut mutated).await.unwrap_err();
    assert!(refusal.message.contains("spec.containers[0].imagePullPolicy"));
    fixture.update("pods", mutated.object.clone(), mutated.object).await.unwrap();
    let service = json!({"metadata": {"namespace": "a", "name": "s"}, "spec": {"externalIPs": ["192.0.2.1"]}});
    assert!(fixture.create("services", service).await.unwrap_err().contains("Use of external IPs is denied"));
    fixture.create("configmaps", json!({"metadata": {"namespace": "new", "name": "m"}})).await.unwrap();
    assert!(fixture.memory.get("", "namespaces", "", "new").await.is_ok());
}

#[tokio::test]
async fn a_write_is_refused_if_its_quota_cannot_be_read_after_a_conflict() {
    let fixture = Fixture::new(&[("resourcequotas", quota(json!({"pods": "3"}), json!({"pods": "0"})))]);
    fixture.memory.touch_silently("resourcequotas", "a", "q");
    *fixture.memory.broken.lock() = Some("resourcequotas");
    assert!(fixture.create("pods", pod(json!({}))).await.unwrap_err().contains("the store is away"));
    *fixture.memory.broken.lock() = None;
    fixture.create("pods", pod(json!({}))).await.unwrap();
}

#[tokio::test]
async fn an_encoded_object_is_not_kept_decoded_and_reads_back_equal() {
    let view = FakeView::new();
    let secrets = vec![json!({"name": "\"\u{0}"}); 5000];
    let account = json!({"metadata": {"namespace": "a", "name": "b"}, "secrets": secrets});
    let stored = view.put("serviceaccounts", account);
    let owners = Arc::strong_count(&stored);
    let cache: Objects<Encoded> = InformerCache::new(&*view, "", "serviceaccounts");
    assert_eq!(cache.get("a", "b").await.unwrap().decode().await, stored);
    assert_eq!(Arc::strong_count(&stored), owners);
}

#[tokio::test]
async fn a_limit_may_be_exactly_the_largest_multiple_of_its_request() {
    let limits = json!([{"type": "Container", "maxLimitRequestRatio": {"cpu": "3"}}]);
    let range = json!({"metadata": {"namespace": "a", "name": "r"}, "spec": {"limits": limits}});
    let fixture = Fixture::new(&[("limitranges", range)]);
    for request in 1..=100 {
        for (limit, is_admitted) in [(3 * request, true), (3 * request + 1, false)] {
            let resources = json!({"requests": {"cpu": format!("{request}m")}, "limits": {"cpu": format!("{limit}m")}});
            let pod = pod(json!({"containers": [{"name": "c", "resources": resources}]}));
            assert_eq!(fixture.create("pods", pod).await.is_ok(), is_admitted, "{resources}");
        }
    }
}
