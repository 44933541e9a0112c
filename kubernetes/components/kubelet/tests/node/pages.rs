//! The pages for diagnosis and monitoring.

use std::fs;

use http::Method;
use schema::ObjectExt;

use super::Kubelet;

/// The kubelet runs one pod, and nothing has requested `/healthz` yet.
pub async fn the_kubelet_describes_itself(kubelet: &Kubelet) {
    let get = async |path: &str| kubelet.text(Method::GET, path).await;
    let has = async |path: &str, wanted: &str| {
        let (code, text) = get(path).await;
        assert!(code == 200 && text.contains(wanted), "{path}: {code} {text}");
    };
    has("/statusz", &format!("Emulation version: {}\n", schema::version::RELEASE)).await;
    has("/flagz", "\nhostname-override=test\n").await;

    has("/healthz?verbose", "[+]syncloop ok\n[+]pleg ok\n[+]device-plugin ok\nhealthz check passed\n").await;
    fs::remove_file("/var/lib/kubelet/device-plugins/kubelet.sock").unwrap();
    let (code, text) = get("/healthz").await;
    assert!(code == 500 && text.contains("[-]device-plugin failed"), "{code} {text}");
    assert_eq!(get("/healthz?exclude=device-plugin").await, (200, "ok".into()));
    assert_eq!([get("/healthz/syncloop").await.0, get("/healthz/device-plugin").await.0], [200, 500]);
    has("/metrics/slis", "kubernetes_healthcheck{name=\"device-plugin\",type=\"healthz\"} 0\n").await;
    has("/metrics/slis", "kubernetes_healthchecks_total{name=\"ping\",status=\"success\",type=\"healthz\"} 3\n").await;

    let summary = kubelet.document("/stats/summary").await.unwrap();
    assert_eq!(summary.text("/node/systemContainers/0/name"), "pods");
    assert!(summary.int("/node/systemContainers/0/memory/workingSetBytes") > Some(0));
    let brief = kubelet.document("/stats/summary?only_cpu_and_memory=true").await.unwrap();
    assert!(brief.pointer("/pods/0/memory/workingSetBytes").is_some(), "{brief}");
    for path in ["/node/fs", "/node/runtime/imageFs", "/pods/0/ephemeral-storage"] {
        assert!(summary.pointer(path).is_some() && brief.pointer(path).is_none(), "{path}");
    }
    let has_pressure = fs::read("/proc/pressure/io").is_ok();
    assert_eq!(summary.int("/node/io/psi/some/total").is_some(), has_pressure);
    let series = "container_pressure_cpu_waiting_seconds_total{container=\"\",id=\"/\"";
    let page = get("/metrics/cadvisor").await.1;
    assert_eq!(page.contains(series), has_pressure);
    for (label, names) in [
        ("container=\"c\"", &["spec_cpu_shares", "cpu_user_seconds_total", "fs_usage_bytes", "fs_limit_bytes"][..]),
        ("id=\"/\"", &["fs_usage_bytes", "fs_limit_bytes", "network_receive_bytes_total"]),
    ] {
        for name in names.iter().map(|name| format!("container_{name}{{")) {
            assert!(page.lines().any(|line| line.starts_with(&name) && line.contains(label)), "{name}{label}");
        }
    }
}
