use std::fs;

use schema::{Object, ObjectExt};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::{
    admission::Admission,
    api::Attributes,
    authorization::Authorizer,
    config::Config,
    testing::{FakeView, MockServer},
};

const VERSION: &str = "admissionregistration.k8s.io/v1";
const POLICIES: &str = "ValidatingAdmissionPolicy";
const WEBHOOKS: &str = "ValidatingAdmissionWebhook";
const ADMISSION_OBJECTS: &str = "validatingadmissionpolicies.admissionregistration.k8s.io";

fn everything() -> Object {
    json!([{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}])
}

fn policy(message: &str) -> Object {
    let validations = json!([{"expression": "false", "message": message}]);
    let spec = json!({"matchConstraints": {"resourceRules": everything()}, "validations": validations});
    json!({"apiVersion": VERSION, "kind": POLICIES, "metadata": {"name": "p.static.k8s.io"}, "spec": spec})
}

fn binding() -> Object {
    json!({
        "apiVersion": VERSION, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "p.static.k8s.io"},
        "spec": {"policyName": "p.static.k8s.io", "validationActions": ["Deny"]},
    })
}

fn webhook(kind: &str, client: Object) -> Object {
    let hook = json!({
        "name": "a.b.example", "clientConfig": client, "rules": everything(), "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    let kind = format!("{kind}WebhookConfiguration");
    json!({"apiVersion": VERSION, "kind": kind, "metadata": {"name": "w.static.k8s.io"}, "webhooks": [hook]})
}

fn joined(objects: &[Object]) -> String {
    Vec::from_iter(objects.iter().map(Object::to_string)).join("\n---\n")
}

fn changed(mut object: Object, pointer: &str, field: &str, value: Object) -> Object {
    object.pointer_mut(pointer).unwrap()[field] = value;
    object
}

struct Fixture {
    root: TempDir,
    view: Arc<FakeView>,
    config: Config,
}

impl Fixture {
    fn new(plugin: &str, file: impl AsRef<[u8]>) -> Fixture {
        let root = tempfile::tempdir().unwrap();
        let version = "apiserver.config.k8s.io/v1";
        let kind = if plugin.ends_with("Webhook") { "WebhookAdmission" } else { plugin };
        let directory = root.path().join("manifests");
        let settings =
            json!({"apiVersion": version, "kind": format!("{kind}Configuration"), "staticManifestsDir": directory});
        let plugins = json!([{"name": plugin, "configuration": settings}]);
        let path = root.path().join("admission.json");
        let all = json!({"apiVersion": version, "kind": "AdmissionConfiguration", "plugins": plugins});
        fs::write(&path, all.to_string()).unwrap();
        fs::create_dir(directory).unwrap();
        let config = Config { admission_file: Some(path), ..Config::default() };
        let fixture = Fixture { root, view: FakeView::new(), config };
        fs::write(fixture.path("a.yaml"), file).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("manifests").join(name)
    }

    fn start(&self) -> Result<Admission, String> {
        Admission::new(&self.config, self.view.clone(), Arc::new(Authorizer::new(self.view.clone())))
            .map_err(|error| error.to_string())
    }
}

/// The created object, or the message of its rejection.
async fn create(admission: &Admission, resource: &str) -> Result<Object, String> {
    let object = json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": "a"}});
    let mut attributes = Attributes::creating(resource, object);
    admission.mutate(&mut attributes, false).await.map_err(|status| status.message)?;
    admission.validate(&mut attributes).await.map_err(|status| status.message)?;
    Ok(attributes.object)
}

async fn assert_denies(admission: &Admission, resource: &str, why: &str) {
    let message = create(admission, resource).await.unwrap_err();
    assert!(message.contains(why), "{message}");
}

#[tokio::test]
async fn a_static_policy_comes_first_and_guards_admission_objects_but_not_reviews() {
    let fixture = Fixture::new(POLICIES, joined(&[policy("static"), binding()]));
    fixture.view.put(ADMISSION_OBJECTS, changed(policy("stored"), "/metadata", "name", "a".into()));
    let stored = changed(binding(), "/spec", "policyName", "a".into());
    fixture.view.put("validatingadmissionpolicybindings.admissionregistration.k8s.io", stored);
    let admission = fixture.start().unwrap();
    assert_denies(&admission, "things", "denied request: static").await;
    assert_denies(&admission, ADMISSION_OBJECTS, "denied request: static").await;
    create(&admission, "tokenreviews.authentication.k8s.io").await.unwrap();
}

#[tokio::test]
async fn a_binding_in_the_api_does_not_bind_a_static_policy() {
    let fixture = Fixture::new(POLICIES, joined(&[policy("static")]));
    fixture.view.put("validatingadmissionpolicybindings.admissionregistration.k8s.io", binding());
    create(&fixture.start().unwrap(), "things").await.unwrap();
}

#[tokio::test]
async fn a_static_policy_mutates() {
    let patch = json!({"expression": "[JSONPatch{op: 'add', path: '/metadata/labels', value: {'a': 'b'}}]"});
    let mut policy = changed(policy(""), "", "kind", "MutatingAdmissionPolicy".into());
    policy["spec"] = json!({
        "matchConstraints": {"resourceRules": everything()}, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": patch}],
    });
    let mut binding = changed(binding(), "", "kind", "MutatingAdmissionPolicyBinding".into());
    binding["spec"] = json!({"policyName": policy.name()});
    let fixture = Fixture::new("MutatingAdmissionPolicy", joined(&[policy, binding]));
    assert_eq!(create(&fixture.start().unwrap(), "things").await.unwrap().label("a"), Some("b"));
}

#[tokio::test]
async fn a_static_webhook_guards_admission_objects_and_sees_reviews_only_without_the_gate() {
    // The server speaks no TLS, so each call fails and names the webhook.
    let server = MockServer::start(|_, _| json!({})).await;
    let client = json!({"url": format!("https://{}", server.address)});
    let failure = r#"failed calling webhook "a.b.example""#;
    for kind in ["Mutating", "Validating"] {
        let mut fixture = Fixture::new(&format!("{kind}AdmissionWebhook"), joined(&[webhook(kind, client.clone())]));
        let admission = fixture.start().unwrap();
        assert_eq!(admission.has_mutating_webhooks(), kind == "Mutating");
        assert_denies(&admission, "things", failure).await;
        assert_denies(&admission, ADMISSION_OBJECTS, failure).await;
        create(&admission, "subjectaccessreviews.authorization.k8s.io").await.unwrap();
        fixture.config.features = vec![("ExcludeAdmissionWebhookVirtualResources".to_owned(), false)];
        assert_denies(&fixture.start().unwrap(), "subjectaccessreviews.authorization.k8s.io", failure).await;
    }
}

#[tokio::test]
async fn files_work_as_people_save_them() {
    let yaml = |object: &Object| {
        let of = crate::api::type_of(object).unwrap();
        schema::codec::encode_yaml(object, &of)
    };
    let text = format!("# Comment\n\n---\n{}--- # Comment\n\n---\n{}---", yaml(&policy("saved")), yaml(&binding()));
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [binding(), policy("saved")]});
    let item = json!({"metadata": binding()["metadata"], "spec": binding()["spec"]});
    let typed = json!({"apiVersion": VERSION, "kind": "ValidatingAdmissionPolicyBindingList", "items": [item]});
    for file in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        text.replace("--- #", "---#").into_bytes(),
        text.into_bytes(),
        format!("{list:#}").replace("  ", "\t").into_bytes(),
        joined(&[policy("saved"), typed]).into_bytes(),
    ] {
        let fixture = Fixture::new(POLICIES, file);
        fs::rename(fixture.path("a.yaml"), fixture.path("target")).unwrap();
        std::os::unix::fs::symlink("target", fixture.path("link.YML")).unwrap();
        fs::write(fixture.path("empty.json"), "").unwrap();
        fs::write(fixture.path("a.yaml~"), "{").unwrap();
        fs::create_dir(fixture.path("old.yaml")).unwrap();
        assert_denies(&fixture.start().unwrap(), "things", "denied request: saved").await;
    }
}

#[tokio::test]
async fn an_invalid_directory_stops_the_start_and_names_the_cause() {
    let spec = |field: &str, value: Object| joined(&[changed(policy("a"), "/spec", field, value)]);
    let service = json!({"service": {"namespace": "a", "name": "b"}});
    let reference = json!({"name": "a", "parameterNotFoundAction": "Deny"});
    let beta = "admissionregistration.k8s.io/v1beta1";
    for (plugin, file, why) in [
        (POLICIES, "a: [".to_owned(), "a.yaml: "),
        (POLICIES, "a\0".to_owned(), "not text in UTF-8"),
        (POLICIES, "kind: List\nitem: []".to_owned(), "a list may have only"),
        (POLICIES, spec("validation", json!([])), r#"unknown field "spec.validation""#),
        (POLICIES, spec("failurePolicy", "Maybe".into()), "spec.failurePolicy: Unsupported value"),
        (POLICIES, spec("validations", json!([{"expression": "1 +"}])), "spec.validations[0].expression"),
        (POLICIES, spec("paramKind", json!({"apiVersion": "v1", "kind": "Secret"})), "spec.paramKind is not"),
        (POLICIES, joined(&[changed(binding(), "/spec", "paramRef", reference)]), "spec.paramRef is not"),
        (POLICIES, joined(&[changed(policy("a"), "/metadata", "name", "p".into())]), "the name must end with"),
        (POLICIES, joined(&[changed(policy("a"), "", "apiVersion", beta.into())]), "may contain only"),
        (POLICIES, joined(&[policy("a"), policy("b")]), "duplicate name"),
        (POLICIES, joined(&[binding()]), "does not exist in the manifest directory"),
        (WEBHOOKS, joined(&[policy("a")]), "may contain only ValidatingWebhookConfiguration"),
        (WEBHOOKS, joined(&[webhook("Validating", service)]), "clientConfig.service is not"),
    ] {
        let error = Fixture::new(plugin, file).start().err().expect(why);
        assert!(error.contains(why), "{error}");
    }
    let mut fixture = Fixture::new(POLICIES, "");
    fs::remove_dir_all(fixture.path("")).unwrap();
    assert!(fixture.start().err().unwrap().contains("manifests: No such file"));
    fixture.config.features = vec![(GATE.to_owned(), false)];
    assert!(fixture.start().err().unwrap().contains(GATE));
}

#[tokio::test(start_paused = true)]
async fn a_change_is_reloaded_unless_it_is_invalid_or_unreadable() {
    let fixture = Fixture::new(POLICIES, joined(&[policy("first"), binding()]));
    let admission = Arc::new(fixture.start().unwrap());
    let followed = admission.clone();
    tokio::spawn(async move { followed.follow("reloading").await });
    // The paused clock does not advance during a reload.
    let poll = || tokio::time::sleep(POLL_INTERVAL * 3);
    fs::write(fixture.path("a.yaml"), joined(&[policy("second"), binding()])).unwrap();
    poll().await;
    assert_denies(&admission, "things", "denied request: second").await;
    fs::write(fixture.path("b.yaml"), "a: [").unwrap();
    poll().await;
    assert_denies(&admission, "things", "denied request: second").await;
    fs::remove_dir_all(fixture.path("")).unwrap();
    poll().await;
    assert_denies(&admission, "things", "denied request: second").await;
    fs::create_dir(fixture.path("")).unwrap();
    poll().await;
    create(&admission, "things").await.unwrap();

    let page = crate::metrics::Metrics::default().text();
    let labels = format!(r#"apiserver_id_hash="{}",plugin="{POLICIES}""#, files::sha256(b"reloading"));
    for (status, count) in [("success", 3), ("failure", 2)] {
        assert!(page.contains(&format!("reloads_total{{{labels},status=\"{status}\"}} {count}\n")), "{status}");
    }
}
