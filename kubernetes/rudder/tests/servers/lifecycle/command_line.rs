//! The conventions of the command line: versions, the need for root, completions, and kubeconfigs for people.

use api_client::{Client, resource::NODES};
use http::Method;
use schema::ObjectExt as _;
use serde_json::json;
use testkit::until;
use time::{Duration, OffsetDateTime};

use super::commands::{must, refused, run};

/// Runs the program through a descriptor, because other users may not enter the build directory.
fn as_nobody(arguments: &str) -> (bool, String) {
    run(&format!("timeout 60 setpriv --reuid=65534 --regid=65534 --clear-groups /proc/self/fd/3 {arguments} 3<$RUDDER"))
}

pub fn the_first_line_says_when_root_is_needed() {
    must("install -m 600 /dev/null /run/private.yaml");
    for arguments in [
        "",
        "--config /run/private.yaml",
        "reboot --config /run/private.yaml",
        "join https://10.88.0.1:6443",
        "token",
        "token list",
        "member list",
        "leave",
        "reset",
        "replace-authority",
        "certificates",
        "rotate status",
        "encrypt-secrets",
        "kubeconfig --user alice",
        "backup list",
        "restore",
        "history deploy/web",
        "kubelet",
        "proxy",
    ] {
        let (succeeded, printed) = as_nobody(arguments);
        assert!(!succeeded && printed.starts_with("rudder: this command needs root"), "{arguments}: {printed}");
    }
    for arguments in ["-h", "kubelet --help", "version", "check-config", "completion fish --config /run/private.yaml"] {
        let (succeeded, printed) = as_nobody(arguments);
        assert!(succeeded, "{arguments}: {printed}");
    }
}

pub fn bash_completes_commands_and_flags() {
    must("$RUDDER completion bash >/run/completion");
    for (line, expected) in [
        ("rudder rep", "replace-authority"),
        ("rudder member rec", "recover"),
        ("rudder check-config --tls", "--tls-san"),
        ("rudder kubelet --max-po", "--max-pods"),
    ] {
        let script = format!(
            ". /run/completion; COMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             _rudder rudder ${{COMP_WORDS[-1]}} ${{COMP_WORDS[-2]}}; echo ${{COMPREPLY[@]}}"
        );
        assert_eq!(must(&format!("bash -c '{script}'")), expected, "{line}");
    }
}

pub async fn the_version_is_the_same_everywhere(client: &Client) {
    let served = client.ask(Method::GET, "/version", None).await.unwrap();
    let version = served.text("/gitVersion");
    assert!(version.starts_with(&format!("v{}.{}.", served.text("/major"), served.text("/minor"))), "{served}");
    assert_eq!(client.get(&NODES, "", "machine").await.unwrap().text("/status/nodeInfo/kubeletVersion"), version);
    for flag in ["version", "--version"] {
        let commit = option_env!("PINTLE_COMMIT").map(|commit| format!("+{commit}")).unwrap_or_default();
        let expected = format!("rudder {}{commit} (Kubernetes {version})", env!("CARGO_PKG_VERSION"));
        assert_eq!(must(&format!("$RUDDER {flag}")), expected);
    }
    for component in ["apiserver", "controller-manager", "scheduler", "kubelet", "proxy"] {
        assert_eq!(must(&format!("$RUDDER {component} --version")), format!("Kubernetes {version}"));
    }
    for path in ["/openapi/v2", "/openapi/v3/apis/coordination.k8s.io/v1"] {
        assert_eq!(client.ask(Method::GET, path, None).await.unwrap().text("/info/version"), version, "{path}");
    }
    let metrics = client.request_bytes(Method::GET, "/metrics", None).await.unwrap();
    let build = str::from_utf8(&metrics).unwrap().lines().find(|line| line.starts_with("kubernetes_build_info"));
    assert!(build.unwrap().contains(&format!("git_version=\"{version}\"")), "{build:?}");
}

pub async fn a_users_kubeconfig_has_only_what_is_bound(admin: &Client) {
    refused("kubeconfig --user alice --group system:masters", "is reserved");
    refused("kubeconfig --user alice --server http://10.88.0.1", "expected https://");
    refused("kubeconfig --user alice --data-dir /run/none", "is not a server");
    let printed = must("umask 0; $RUDDER kubeconfig --user alice --group a --group b --ttl 2d >/run/alice.conf");
    assert!(printed.contains("kubectl create rolebinding edit-alice --clusterrole=edit --user=alice"), "{printed}");
    must("$RUDDER kubeconfig --user bob --server https://cluster.example:443 -o /run/bob.conf");
    refused("kubeconfig --user bob -o /run/bob.conf", "File exists");
    assert_eq!(must("stat -c %a /run/alice.conf /run/bob.conf"), "600\n600");
    let read = |path: &str| api_client::Kubeconfig::read(path.as_ref()).unwrap();
    assert_eq!(read("/run/bob.conf").server, "https://cluster.example:443");

    let config: serde_json::Value = serde_json::from_str(&must("cat /run/alice.conf")).unwrap();
    let pem = must(&format!("echo {} | base64 -d", config.text("/users/0/user/client-certificate-data")));
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
    let left = pem.parse_x509().unwrap().validity().not_after.to_datetime() - OffsetDateTime::now_utc();
    assert!(Duration::hours(47) < left && left <= Duration::hours(48), "{left}");

    let alice = Client::from_kubeconfig("/run/alice.conf".as_ref()).unwrap();
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let me = alice.ask(Method::POST, "/apis/authentication.k8s.io/v1/selfsubjectreviews", Some(&review)).await.unwrap();
    assert_eq!(me.text("/status/userInfo/username"), "alice");
    assert_eq!(me["status"]["userInfo"]["groups"], json!(["a", "b", "system:authenticated"]));

    let pods = async || alice.ask(Method::GET, "/api/v1/namespaces/default/pods", None).await;
    assert_eq!(pods().await.unwrap_err().code(), Some(403));
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "edit-alice"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "alice"}],
    });
    admin.ask(Method::POST, bindings, Some(&binding)).await.unwrap();
    until("the binding grants access", async || pods().await.is_ok()).await;
    admin.ask(Method::DELETE, &format!("{bindings}/edit-alice"), None).await.unwrap();
    until("the access has ended", async || pods().await.is_err_and(|error| error.code() == Some(403))).await;
}
