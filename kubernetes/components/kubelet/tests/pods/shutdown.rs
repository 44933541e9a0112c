//! Graceful node shutdown, with scripts in place of logind's clients.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use kubelet::Options;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Api, create, devices::GPU, outcome, pod, until};

const DIRECTORY: &str = "/run/logind-mock";
const BUSCTL: &str = r#"
[ "$1" = get-property ] && exec echo t 30000000
until [ -e "${0%/*}/shutdown" ]; do sleep 0.1; done
echo '{"member": "PrepareForShutdown", "payload": {"data": [true]}}'
exec sleep 1000
"#;

/// It must be called before any thread starts.
pub fn mock_logind() {
    fs::create_dir(DIRECTORY).unwrap();
    for (name, script) in [("busctl", BUSCTL), ("systemctl", ""), ("systemd-inhibit", "exec sleep 1000")] {
        let path = Path::new(DIRECTORY).join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    // SAFETY: the process has only this thread.
    unsafe { env::set_var("PATH", format!("{DIRECTORY}:{}", env::var("PATH").unwrap())) };
}

/// The kubelet's checkpoint has the resource from the cases with devices, and its plugin is gone.
pub async fn running_and_waiting_pods_are_ended(options: Options) {
    let api = &Api::start();
    let stop = CancellationToken::new();
    let options = Options { shutdown_grace: (Duration::from_secs(60), Duration::ZERO), ..options };
    let running = tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone()));
    until("the short delay is reported", async || api.has_event("test", "ShutdownDelayTooShort")).await;
    let exiting = json!({"name": "c", "command": ["sh", "-c", "exit 0"]});
    create(api, "long-done", json!({"restartPolicy": "Never", "containers": [exiting]}));
    pod(api, "long-done", |pod| pod["status"]["phase"] == "Succeeded").await;
    create(api, "interrupted", json!({}));
    create(api, "too-late", json!({"containers": [{"name": "c", "resources": {"limits": {GPU: "1"}}}]}));
    assert_eq!(outcome(api, "interrupted").await, "Running");
    until("the pod waits for the plugin", async || api.has_event("too-late", "AdmissionPostponed")).await;

    fs::write(Path::new(DIRECTORY).join("shutdown"), "").unwrap();
    assert_eq!(outcome(api, "too-late").await, "NodeShutdown");
    let stopped = pod(api, "interrupted", |pod| pod["status"]["phase"] == "Failed").await;
    assert_eq!(stopped["status"]["reason"], "Terminated");
    let finished = api.get("pods", "long-done").unwrap().to_string();
    assert!(!finished.contains("DisruptionTarget"), "{finished}");
    stop.cancel();
    running.await.unwrap().unwrap();
}
