use std::sync::Arc;

use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value, json};

use super::*;
use crate::{admission::Admission, api::User, authorization::Authorizer, config::Config, testing::FakeView};

/// Each resource with the pointer to its pod or template.
const KINDS: [(&str, &str); 10] = [
    ("pods", ""),
    ("podtemplates", "/template"),
    ("replicationcontrollers", "/spec/template"),
    ("controllerrevisions.apps", "/data/spec/template"),
    ("daemonsets.apps", "/spec/template"),
    ("deployments.apps", "/spec/template"),
    ("replicasets.apps", "/spec/template"),
    ("statefulsets.apps", "/spec/template"),
    ("cronjobs.batch", "/spec/jobTemplate/spec/template"),
    ("jobs.batch", "/spec/template"),
];
const HOOK: &str = "pre.hook.backup.velero.io/command";

struct Fixture {
    view: Arc<FakeView>,
    admission: Admission,
}

impl Fixture {
    /// `configuration` has the fields of a `PodSecurityConfiguration`.
    fn new(labels: &Value, configuration: &Value) -> Self {
        let view = FakeView::new();
        view.put("namespaces", namespace(labels));
        // `owner` has no binding outside the namespace, and authorization has passed when admission runs.
        for (user, verb, resource) in [
            ("admin", "*", "*"),
            ("operator", "create", "deployments"),
            ("provisioner", "create", "persistentvolumes"),
            ("labeler", "patch", "namespaces"),
            ("reloader", "patch", "deployments"),
            ("debugger", "create", "pods/exec"),
            ("viewer", "get", "*"),
        ] {
            let rules = json!([{"apiGroups": ["*"], "resources": [resource], "verbs": [verb]}]);
            view.put("clusterroles.rbac.authorization.k8s.io", json!({"metadata": {"name": user}, "rules": rules}));
            view.put("clusterrolebindings.rbac.authorization.k8s.io", binding(user, user, ""));
        }
        view.put("rolebindings.rbac.authorization.k8s.io", binding("owner", "admin", "a"));

        let mut configuration = configuration.clone();
        configuration["apiVersion"] = "pod-security.admission.config.k8s.io/v1".into();
        configuration["kind"] = "PodSecurityConfiguration".into();
        let plugins = json!([{"name": "PodSecurity", "configuration": configuration}]);
        let all =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, all.to_string()).unwrap();
        let plugins = [("PodSecurityByAuthor", true), ("ServiceAccount", false), ("RuntimeClass", false)];
        let config = Config {
            plugins: plugins.map(|(name, is_enabled)| (name.to_owned(), is_enabled)).into(),
            admission_file: Some(file.path().to_owned()),
            ..Config::default()
        };
        let admission = Admission::new(&config, view.clone(), Arc::new(Authorizer::new(view.clone()))).unwrap();
        Self { view, admission }
    }

    fn unlabeled() -> Self {
        Self::new(&json!({}), &json!({}))
    }

    /// Returns the rejection's message.
    async fn refusal(&self, user: &str, attributes: &Attributes) -> Option<String> {
        let user = Arc::new(User { name: user.to_owned(), ..User::default() });
        let result = self.admission.validate(&mut Attributes { user, ..attributes.clone() }).await;
        result.err().map(|status| status.message)
    }

    async fn allows(&self, user: &str, attributes: &Attributes) -> bool {
        self.refusal(user, attributes).await.is_none()
    }
}

fn binding(user: &str, role: &str, namespace: &str) -> Object {
    json!({
        "metadata": {"name": user, "namespace": namespace},
        "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": "User", "name": user}],
    })
}

fn namespace(labels: &Value) -> Object {
    json!({"metadata": {"name": "a", "labels": labels}})
}

fn enforcing(level: &str) -> Value {
    if level.is_empty() { json!({}) } else { json!({ENFORCE_LABEL: level}) }
}

fn set(object: &mut Object, pointer: &str, value: Value) {
    *pointer.split('/').skip(1).fold(object, |object, key| &mut object[key]) = value;
}

/// An object that has `pod` at `pointer`.
fn containing(pointer: &str, pod: &Object) -> Object {
    let mut object = json!({});
    set(&mut object, pointer, pod.clone());
    object["metadata"]["namespace"] = "a".into();
    object["metadata"]["name"] = "web".into();
    object
}

fn host_pid_pod(image: &str) -> Object {
    containing("/spec", &json!({"hostPID": true, "containers": [{"name": "c", "image": image}]}))
}

fn update(resource: &str, old: Object, new: Object) -> Attributes {
    Attributes { operation: Operation::Update, old_object: Some(Arc::new(old)), ..Attributes::creating(resource, new) }
}

fn on_subresource(operation: Operation, subresource: &str, object: Object) -> Attributes {
    Attributes { operation, subresource: subresource.to_owned(), ..Attributes::creating("pods", object) }
}

/// What the generated cases know about a pod. The expected result follows from this alone.
#[derive(Clone, Debug, PartialEq)]
struct Model {
    /// A pointer into the pod, and a value there that reaches the node.
    escape: Option<(&'static str, Value)>,
    image: u8,
    hook: u8,
    /// Goes into labels, annotations, finalizers and replicas.
    harmless: u8,
}

impl Model {
    fn random(rng: &mut StdRng) -> Self {
        let container = |context: Value| json!([{"name": "i", "image": "i", "securityContext": context}]);
        let escapes = [
            ("/spec/hostPID", json!(true)),
            ("/spec/hostNetwork", json!(true)),
            ("/spec/volumes", json!([{"name": "v", "hostPath": {"path": "/"}}])),
            ("/spec/volumes", json!([{"name": "v", "fc": {"wwids": ["1"]}}])),
            ("/spec/volumes", json!([{"name": "v", "iscsi": {"targetPortal": "p", "iqn": "q", "lun": 0}}])),
            ("/spec/initContainers", container(json!({"privileged": true}))),
            ("/spec/ephemeralContainers", container(json!({"capabilities": {"add": ["SYS_ADMIN"]}}))),
        ];
        let escape = escapes.choose(rng).filter(|_| rng.random_bool(0.7)).cloned();
        Self { escape, image: rng.random_range(0..2), hook: rng.random_range(0..3), harmless: rng.random() }
    }

    /// Keeps each part with a probability that makes harmless updates common.
    fn changed(&self, rng: &mut StdRng) -> Self {
        let other = Self::random(rng);
        let mut pick = || if rng.random_bool(0.7) { self } else { &other };
        Self { escape: pick().escape.clone(), image: pick().image, hook: pick().hook, harmless: other.harmless }
    }

    fn object(&self, pointer: &str) -> Object {
        let harmless = self.harmless.to_string();
        let mut pod = json!({
            "metadata": {"labels": {"a": harmless}, "annotations": {"kubectl.kubernetes.io/restartedAt": harmless}},
            "spec": {"containers": [{"name": "c", "image": self.image.to_string()}]},
        });
        if self.hook > 0 {
            pod["metadata"]["annotations"][HOOK] = self.hook.to_string().into();
        }
        if let Some((at, value)) = &self.escape {
            set(&mut pod, at, value.clone());
        }
        let mut object = containing(pointer, &pod);
        object["metadata"]["finalizers"] = json!([harmless]);
        if pointer == "/spec/template" {
            object["spec"]["replicas"] = self.harmless.into();
        }
        object
    }
}

#[tokio::test]
async fn only_a_trusted_author_chooses_what_runs_with_access_to_the_node() {
    let warned =
        json!({"pod-security.kubernetes.io/warn": "privileged", "pod-security.kubernetes.io/audit": "baseline"});
    let none = json!({});
    // Each namespace, and whether it is restricted.
    let fixtures = [
        (Fixture::unlabeled(), true),
        (Fixture::new(&warned, &none), true),
        (Fixture::new(&none, &json!({"defaults": {"warn": "restricted"}, "exemptions": {"namespaces": ["b"]}})), true),
        (Fixture::new(&enforcing("privileged"), &none), false),
        (Fixture::new(&none, &json!({"defaults": {"enforce": "privileged"}})), false),
        (Fixture::new(&none, &json!({"exemptions": {"namespaces": ["a"]}})), false),
    ];
    let users = [
        ("owner", false),
        ("viewer", false),
        ("admin", true),
        ("operator", true),
        ("provisioner", true),
        ("labeler", true),
    ];
    let mut refusals = 0;
    for seed in 0..5000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (fixture, is_restricted) = fixtures.choose(rng).unwrap();
        let (user, is_trusted) = users.choose(rng).unwrap();
        let (resource, pointer) = KINDS.choose(rng).unwrap();
        let new = Model::random(rng);
        let old = rng.random_bool(0.7).then(|| new.changed(rng));
        let mut attributes = match &old {
            Some(old) => update(resource, old.object(pointer), new.object(pointer)),
            None => Attributes::creating(resource, new.object(pointer)),
        };
        attributes.dry_run = rng.random();
        // Validation keeps the security settings of a pod from changing, but not those of a template.
        let runs_the_same = old.as_ref().is_some_and(|old| Model { harmless: new.harmless, ..old.clone() } == new);
        if pointer.is_empty() && old.as_ref().is_some_and(|old| old.escape != new.escape) {
            continue;
        }
        let is_refused = *is_restricted && !is_trusted && new.escape.is_some() && !runs_the_same;
        let refusal = fixture.refusal(user, &attributes).await;
        assert_eq!(
            refusal.is_some(),
            is_refused,
            "seed {seed}: {user} writes {resource}: {old:?} to {new:?}: {refusal:?}"
        );
        refusals += usize::from(is_refused);
    }
    assert!(refusals > 300, "{refusals}");
}

#[test]
fn every_built_in_resource_with_a_pod_spec_is_checked() {
    fn pod_specs(shape: &schema::Shape, pointer: &str, found: &mut Vec<String>) {
        let schema::Shape::Struct(of) = shape else { return };
        if of.field("ephemeralContainers").is_some() {
            return found.push(pointer.to_owned());
        }
        for name in ["spec", "template", "jobTemplate"] {
            if let Some(field) = of.field(name) {
                pod_specs(&field.shape, &format!("{pointer}/{name}"), found);
            }
        }
    }
    let mut count = 0;
    for resource in schema::resources() {
        let mut found = Vec::new();
        pod_specs(&schema::Shape::Struct(resource.schema.clone()), "", &mut found);
        let checked = template_pointer((resource.group, resource.plural)).map(|pointer| format!("{pointer}/spec"));
        for pointer in found {
            assert_eq!(checked, Some(pointer), "{}", resource.plural);
            count += 1;
        }
    }
    assert!(count >= 9, "{count}");
}

#[tokio::test]
async fn the_refusal_names_the_violation_and_the_cure() {
    let refusal = Fixture::unlabeled().refusal("owner", &Attributes::creating("pods", host_pid_pod("a"))).await;
    assert_eq!(
        refusal.unwrap(),
        "pods \"web\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true). User \
         \"owner\" may not use these settings, because they can give root on a node and the user lacks this permission \
         in kube-system. Remove the settings, or ask an administrator to do this or to run: kubectl label --overwrite \
         namespace a pod-security.kubernetes.io/enforce=privileged"
    );
}

#[tokio::test]
async fn permission_for_the_same_request_in_kube_system_is_enough() {
    let fixture = Fixture::unlabeled();
    let deployment = |image: &str| containing("/spec/template", &host_pid_pod(image));
    assert!(fixture.allows("reloader", &update("deployments.apps", deployment("a"), deployment("b"))).await);
    assert!(!fixture.allows("reloader", &Attributes::creating("deployments.apps", deployment("a"))).await);
}

#[tokio::test]
async fn exempt_users_and_runtime_classes_are_not_restricted() {
    let exemptions = json!({"exemptions": {"usernames": ["viewer"], "runtimeClasses": ["sandbox"]}});
    let fixture = Fixture::new(&json!({}), &exemptions);
    let mut pod = Attributes::creating("pods", host_pid_pod("a"));
    assert!(fixture.allows("viewer", &pod).await);
    assert!(!fixture.allows("owner", &pod).await);
    pod.object["spec"]["runtimeClassName"] = "sandbox".into();
    assert!(fixture.allows("owner", &pod).await);
}

#[tokio::test]
async fn a_template_cannot_turn_apparmor_off_with_an_annotation() {
    let old = containing("/spec/template", &host_pid_pod("a"));
    let mut new = old.clone();
    new["spec"]["template"]["metadata"]["annotations"] =
        json!({"container.apparmor.security.beta.kubernetes.io/c": "unconfined"});
    assert!(!Fixture::unlabeled().allows("owner", &update("deployments.apps", old, new)).await);
}

#[tokio::test]
async fn commands_in_a_privileged_pod_need_a_trusted_user() {
    let plain = containing("/spec", &json!({"containers": [{"name": "c"}]}));
    let mut mirror = plain.clone();
    mirror["metadata"]["annotations"] = json!({MIRROR_ANNOTATION: "1"});
    let mut hooked = plain.clone();
    hooked["metadata"]["annotations"] = json!({HOOK: "id"});
    let connect = |subresource: &str| on_subresource(Operation::Connect, subresource, plain.clone());
    for (level, pod, is_allowed) in [
        ("", &plain, true),
        ("", &mirror, false),
        ("", &host_pid_pod("a"), false),
        ("baseline", &host_pid_pod("a"), false),
        ("privileged", &host_pid_pod("a"), true),
    ] {
        let fixture = Fixture::new(&enforcing(level), &json!({}));
        fixture.view.put("pods", pod.clone());
        for request in
            [connect("exec"), connect("attach"), on_subresource(Operation::Create, "binding", hooked.clone())]
        {
            assert_eq!(fixture.allows("owner", &request).await, is_allowed, "{level} {} {pod}", request.subresource);
            assert!(fixture.allows("admin", &request).await);
        }
        assert!(fixture.allows("debugger", &connect("exec")).await);
        assert!(fixture.allows("owner", &connect("portforward")).await);
        assert!(fixture.allows("owner", &on_subresource(Operation::Create, "binding", plain.clone())).await);
    }
}

#[tokio::test]
async fn subresources_add_no_code_to_a_privileged_pod() {
    let fixture = Fixture::unlabeled();
    for (subresource, pointer, value, is_allowed) in [
        ("ephemeralcontainers", "/spec/ephemeralContainers", json!([{"name": "debug", "image": "i"}]), false),
        ("status", "/metadata/annotations", json!({HOOK: "id"}), false),
        ("status", "/metadata/annotations", json!({"note": "a"}), true),
        ("", "/spec/activeDeadlineSeconds", json!(5), true),
    ] {
        let mut attributes = update("pods", host_pid_pod("a"), host_pid_pod("a"));
        subresource.clone_into(&mut attributes.subresource);
        set(&mut attributes.object, pointer, value);
        assert_eq!(fixture.allows("owner", &attributes).await, is_allowed, "{subresource} {pointer}");
    }
}

#[tokio::test]
async fn with_a_label_a_template_is_refused_only_for_what_baseline_misses() {
    let fixture = Fixture::new(&enforcing("baseline"), &json!({}));
    let deployment = |pod: &Object| Attributes::creating("deployments.apps", containing("/spec/template", pod));
    assert!(fixture.allows("owner", &deployment(&host_pid_pod("a"))).await);
    let disk = containing("/spec/volumes", &json!([{"name": "v", "fc": {"wwids": ["1"]}}]));
    assert!(!fixture.allows("owner", &deployment(&disk)).await);
    assert!(!fixture.allows("owner", &Attributes::creating("pods", disk)).await);
}

#[tokio::test]
async fn the_owner_of_a_namespace_cannot_lift_the_restriction() {
    let fixture = Fixture::unlabeled();
    for (from, to, is_allowed) in [
        ("", "privileged", false),
        ("baseline", "privileged", false),
        ("restricted", "", false),
        ("", "restricted", true),
        ("restricted", "baseline", true),
        ("privileged", "privileged", true),
        ("privileged", "", true),
    ] {
        for subresource in ["", "status", "finalize"] {
            let mut attributes = update("namespaces", namespace(&enforcing(from)), namespace(&enforcing(to)));
            subresource.clone_into(&mut attributes.subresource);
            assert_eq!(fixture.allows("owner", &attributes).await, is_allowed, "{from} to {to}");
            assert!(fixture.allows("labeler", &attributes).await);
        }
    }
}
