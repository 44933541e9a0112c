use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    settings::field_mut,
    table::{Kind, Row, Support, rows},
    *,
};
use crate::spec::memory_qos::MemoryQos;

const HEAD: &str = "kind: KubeletConfiguration\napiVersion: kubelet.config.k8s.io/v1beta1\n";

fn read(text: &str, arguments: &[&str]) -> Result<Options, BadOption> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.yaml");
    fs::write(&path, format!("{HEAD}{text}")).unwrap();
    let arguments = arguments.iter().map(|argument| (*argument).to_owned());
    Options::from_flags(&Flags::read(&FLAGS, arguments.chain([format!("--config={}", path.display())]))?)
}

#[test]
fn the_table_has_every_upstream_field_and_flag() {
    let lines = include_str!("upstream.txt").lines().filter(|line| !line.starts_with('#'));
    let upstream: BTreeSet<String> = lines.flat_map(str::split_whitespace).map(str::to_owned).collect();
    let ours = rows().flat_map(|row| [row.field.to_owned(), format!("--{}", row.flag)]);
    let ours: BTreeSet<String> = ours.filter(|name| name != "-" && name != "---").collect();
    assert_eq!(upstream.symmetric_difference(&ours).collect::<Vec<_>>(), Vec::<&String>::new());
}

/// A valid value that is neither the default nor the fixed one.
fn other_value(row: Row) -> Value {
    match (if row.field == "-" { row.flag } else { row.field }, row.kind) {
        ("address" | "healthzBindAddress" | "node-ip", _) => json!("10.1.2.3"),
        ("authorization.mode", _) => json!("AlwaysAllow"),
        ("authentication.x509.clientCAFile" | "tlsCertFile" | "tlsPrivateKeyFile", _) => json!("/proc/version"),
        ("cgroupDriver", _) => json!("systemd"),
        ("cloud-provider", _) => json!("external"),
        ("clusterDNS", _) => json!(["10.1.2.3"]),
        ("containerLogMaxSize", _) => json!("1Mi"),
        ("enforceNodeAllocatable", _) => json!(["none"]),
        ("evictionHard" | "evictionSoft" | "evictionMinimumReclaim", _) => json!({"memory.available": "1Gi"}),
        ("evictionSoftGracePeriod", _) => json!({"memory.available": "9s"}),
        ("memorySwap.swapBehavior", _) => json!("LimitedSwap"),
        ("registerWithTaints", _) => json!([{"key": "a", "effect": "NoSchedule"}]),
        ("reservedSystemCPUs", _) => json!("0-1"),
        ("rotateCertificates", _) => json!("other"),
        ("serializeImagePulls", _) => json!(false),
        ("shutdownGracePeriodByPodPriority", _) => json!([{"priority": 1, "shutdownGracePeriodSeconds": 2}]),
        ("tlsCipherSuites", _) => json!(["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]),
        ("tlsCurvePreferences", _) => json!([23]),
        ("tlsMinVersion", _) => json!("VersionTLS13"),
        (_, Kind::Bool) if row.fixed == "false" && row.default == "true" => json!("other"),
        (_, Kind::Bool) => json!(row.default != "true"),
        (_, Kind::Int | Kind::Number) => json!(82),
        (_, Kind::Duration) => json!("7s"),
        (_, Kind::List) => json!(["a"]),
        (_, Kind::Map | Kind::Any) => json!({"cpu": "1"}),
        _ => json!("other"),
    }
}

#[test]
fn every_setting_takes_effect_or_is_named() {
    // These are not fields of `Options`: the tests of reading, and those of pods, cover them.
    let elsewhere = [
        "config",
        "config-dir",
        "featureGates",
        "imagePullCredentialsVerificationPolicy",
        "memoryReservationPolicy",
        "memoryThrottlingFactor",
        "mergeDefaultEvictionSettings",
        "preloadedImagesVerificationAllowlist",
    ];
    let is_of_manager = |name: &str| name.contains("Manager") || name == "reservedMemory";
    let effect = |settings: &Settings| {
        Options::of(settings).map(|options| format!("{:?}", Options { document: Value::Null, ..options }))
    };
    for row in rows() {
        let name = if row.field == "-" { row.flag } else { row.field };
        let mut settings = Settings::default();
        // Some settings are valid only together with others.
        settings.document["evictionSoftGracePeriod"] = json!({"memory.available": "1s"});
        match name {
            "tlsCertFile" | "tlsPrivateKeyFile" => {
                settings.document["tlsCertFile"] = "/proc/filesystems".into();
                settings.document["tlsPrivateKeyFile"] = "/proc/filesystems".into();
            }
            "evictionSoftGracePeriod" => settings.document["evictionSoft"] = json!({"memory.available": "1Gi"}),
            "shutdownGracePeriodCriticalPods" => settings.document["shutdownGracePeriod"] = "1m".into(),
            _ => {}
        }
        let before = effect(&settings).unwrap();
        // The accessors read these from the document, and have tests of their own.
        let accessed = [
            "enableSystemLog",
            "httpCheckFrequency",
            "image-credential-",
            "imageMaximumGCAge",
            "staticPodURL",
            "volumePluginDir",
        ];
        if accessed.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        match row.field {
            "-" => drop(settings.flags.insert(row.flag, other_value(row))),
            field => *field_mut(&mut settings.document, field) = other_value(row),
        }
        match row.support {
            Support::Used if is_of_manager(name) => {}
            Support::Used if elsewhere.contains(&name) => {}
            Support::Used => assert_ne!(effect(&settings).unwrap(), before, "{name} has no effect"),
            Support::Refused => assert!(effect(&settings).unwrap_err().to_string().contains(name), "{name}"),
            Support::Ignored => assert!(Options::of(&settings).unwrap().warnings.concat().contains(name), "{name}"),
        }
    }
}

#[test]
fn kubeadm_defaults_start_without_a_warning() {
    let text = "
authentication: {anonymous: {enabled: false}, webhook: {cacheTTL: 0s, enabled: true}, x509: {clientCAFile: /proc/version}}
authorization: {mode: Webhook, webhook: {cacheAuthorizedTTL: 0s, cacheUnauthorizedTTL: 0s}}
cgroupDriver: systemd
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
containerRuntimeEndpoint: ''
cpuManagerReconcilePeriod: 0s
crashLoopBackOff: {}
evictionPressureTransitionPeriod: 0s
fileCheckFrequency: 0s
healthzBindAddress: 127.0.0.1
healthzPort: 10248
httpCheckFrequency: 0s
imageMaximumGCAge: 0s
imageMinimumGCAge: 0s
logging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}, text: {infoBufferSize: '0'}}, verbosity: 0}
memorySwap: {}
nodeStatusReportFrequency: 0s
nodeStatusUpdateFrequency: 0s
resolvConf: /run/systemd/resolve/resolv.conf
rotateCertificates: true
runtimeRequestTimeout: 0s
shutdownGracePeriod: 0s
shutdownGracePeriodCriticalPods: 0s
staticPodPath: /etc/kubernetes/manifests
streamingConnectionIdleTimeout: 0s
syncFrequency: 0s
volumeStatsAggPeriod: 0s
";
    let options = read(text, &[]).unwrap();
    assert_eq!(options.warnings, Vec::<String>::new());
    assert_eq!(options.runtime_endpoint, "unix:///run/containerd/containerd.sock");
    let seconds = [options.token_ttl, options.image_age, options.pressure.shown, options.status_report_interval];
    assert_eq!(seconds.map(|time| time.as_secs()), [120, 120, 300, 300]);
    assert!(options.fail_swap_on && options.resolv_conf_given);
}

#[test]
fn bad_values_are_refused_by_name() {
    for (text, name) in [
        ("cgroupDriver: other", "cgroupDriver"),
        ("clusterDNS: [nowhere]", "clusterDNS"),
        ("crashLoopBackOff: {maxContainerRestartPeriod: 0s}", "maxContainerRestartPeriod"),
        ("enforceNodeAllocatable: [pods, system-reserved]", "enforceNodeAllocatable"),
        ("defaultPodSysctls: {net.ipv4.ip_forward: '1'}", "defaultPodSysctls"),
        ("featureGates: {QOSReserved: true}", "QOSReserved"),
        ("featureGates: {MemoryQoS: false}\nmemoryReservationPolicy: TieredReservation", "MemoryQoS"),
        ("memoryReservationPolicy: HardReservation", "memoryReservationPolicy"),
        ("memoryThrottlingFactor: 0", "memoryThrottlingFactor"),
        ("memoryThrottlingFactor: 1.1", "memoryThrottlingFactor"),
        ("imagePullCredentialsVerificationPolicy: Sometimes", "imagePullCredentialsVerificationPolicy"),
        ("imageMaximumGCAge: 1m", "imageMaximumGCAge"),
        ("staticPodURL: /etc/pods", "staticPodURL"),
        ("staticPodURL: http://a.example\nstaticPodURLHeader: {a: b}", "staticPodURLHeader"),
        ("kubeReserved: {cpus: '1'}", "kubeReserved"),
        ("memorySwap: {swapBehavior: UnlimitedSwap}", "swapBehavior"),
        ("oomScoreAdj: -1001", "oomScoreAdj"),
        ("reservedSystemCPUs: 3-1", "reservedSystemCPUs"),
        ("serializeImagePulls: true\nmaxParallelImagePulls: 2", "maxParallelImagePulls"),
        ("tlsCipherSuites: [TLS_TYPO]", "tlsCipherSuites"),
        ("tlsCurvePreferences: [25]", "tlsCurvePreferences"),
        ("tlsMinVersion: '1.3'", "tlsMinVersion"),
    ] {
        let error = read(text, &[]).unwrap_err().to_string();
        assert!(error.contains(name), "{text}: {error}");
    }
    for flag in [
        "--node-ip=10.0.0.1,10.0.0.2",
        "--node-labels=node-role.kubernetes.io/worker=",
        "--cloud-provider=aws",
        "--read-only-port=10255",
    ] {
        let error = read("", &[flag]).unwrap_err().to_string();
        assert!(error.contains(flag.split('=').next().unwrap()), "{flag}: {error}");
    }
    read("", &["--read-only-port=0", "--node-labels=a=b,node.kubernetes.io/c=d,topology.kubernetes.io/zone=e"])
        .unwrap();
}

#[test]
fn the_gate_of_serving_certificates_may_be_off_while_none_is_requested() {
    let off = "featureGates: {RotateKubeletServerCertificate: false}";
    read(off, &[]).unwrap();
    let error = read(off, &["--rotate-server-certificates=true"]).unwrap_err().to_string();
    assert!(error.contains("RotateKubeletServerCertificate"), "{error}");
}

#[test]
fn the_gates_that_became_default_take_both_values() {
    for gate in ["HugepageAwareEviction", "KubeletInUserNamespace", "MemoryQoS", "PodsAPI", "SELinuxMount"] {
        assert!(Options::default().is_enabled(gate), "{gate}");
        for is_on in [false, true] {
            let options = read("", &[&format!("--feature-gates={gate}={is_on}")]).unwrap();
            assert_eq!(options.is_enabled(gate), is_on, "{gate}");
            assert_eq!(options.warnings, Vec::<String>::new());
        }
    }
}

#[test]
fn dropped_flags_are_ignored_with_a_warning() {
    let options = read("", &["--containerd=/run/c.sock", "--storage-driver-password=hidden"]).unwrap();
    assert_eq!(options.warnings[0], "--containerd has no effect in this kubelet");
    assert_eq!(options.flag_values()["storage-driver-password"], "CLASSIFIED");
}

#[test]
fn memory_qos_does_nothing_until_it_is_configured() {
    let settings = |text| read(text, &[]).unwrap().memory_qos();
    assert_eq!(settings(""), MemoryQos::default());
    assert_eq!(settings("memoryThrottlingFactor: 1").throttling_factor, Some(1.0));
    assert!(settings("memoryReservationPolicy: TieredReservation").reserves_requests);
    assert_eq!(settings("memoryThrottlingFactor: 0.8\nfeatureGates: {MemoryQoS: false}"), MemoryQos::default());
}

#[test]
fn files_are_combined_as_upstream_does() {
    let directory = tempfile::tempdir().unwrap();
    let more = "kubeReserved: {memory: 1Ki}\nstaticPodPath: manifests\n";
    fs::write(directory.path().join("more.conf"), format!("{HEAD}{more}")).unwrap();
    let text = "kubeReserved: {cpu: 100m}\nmergeDefaultEvictionSettings: true\nevictionHard: {memory.available: 1Gi}\n\
                maxParallelImagePulls: 3\n";
    let options = read(text, &[&format!("--config-dir={}", directory.path().display())]).unwrap();
    assert_eq!((options.reserved.cpu, options.reserved.memory, options.pulls), (100, 1024, 3));
    assert_eq!(options.manifest_dir, Some(directory.path().join("manifests")));
    let hard = &options.document["evictionHard"];
    assert_eq!((&hard["memory.available"], &hard["nodefs.available"]), (&json!("1Gi"), &json!("10%")));
}

#[test]
fn configz_shows_the_effective_configuration() {
    let text = "kubeAPIQPS: 7\nfeatureGates: {Other: true}\ntlsMinVersion: VersionTLS10\nmaxPods: 9\ntlsCipherSuites: \
                [TLS_RSA_WITH_AES_128_CBC_SHA, TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305]";
    let options = Options { cluster_domain: "own.example".into(), ..read(text, &[]).unwrap() };
    assert_eq!(options.warnings.len(), 2);
    let shown = options.effective_config();
    assert_eq!((shown.get("kubeAPIQPS"), &shown["featureGates"]), (None, &json!({})));
    assert_eq!((shown.text("/clusterDomain"), shown.text("/tlsMinVersion")), ("own.example", "VersionTLS12"));
    assert_eq!((shown.int("/maxPods"), &shown["enableProfilingHandler"]), (Some(9), &json!(false)));
    let mut suites = texts(&shown, "/tlsCipherSuites");
    suites.retain(|name| name.contains("_WITH_"));
    assert_eq!(suites, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
}

#[test]
fn settings_without_a_field_come_from_the_document() {
    let defaults = Options::default();
    assert!(defaults.system_log_handler() && !defaults.system_log_query() && defaults.image_max_age().is_none());
    let flags =
        ["--manifest-url=https://a.example/p", "--manifest-url-header=a:hidden", "--manifest-url-header=a:2,b:3"];
    let options =
        read("enableSystemLogHandler: false\nenableSystemLogQuery: true\nimageMaximumGCAge: 1h", &flags).unwrap();
    assert!(!options.system_log_handler() && options.system_log_query());
    assert_eq!(options.image_max_age(), Some(Duration::from_secs(3600)));
    assert_eq!(options.manifest_url().unwrap().headers.len(), 3);
    assert!(!options.effective_config().to_string().contains("hidden"));
    let plugins = |flag| read("maxPods: 9", &[flag]).unwrap().volume_plugin_dir();
    assert_eq!(plugins("--volume-plugin-dir=/a").as_os_str(), "/a");
    assert!(plugins("--volume-plugin-dir=").starts_with("/usr/libexec/kubernetes"));
}

#[test]
fn flagz_shows_the_values_in_force_without_credentials() {
    let flags = ["--manifest-url=https://me:hidden@a.example", "--register-with-taints=a=b:NoSchedule", "--v=2"];
    let text = "maxPods: 9\nclusterDNS: [10.0.0.1, 10.0.0.2]\nevictionHard: {memory.available: 1Gi}\n\
                staticPodURLHeader: {a: [hidden]}\nfeatureGates: {ComponentStatusz: false}";
    let options = Options { root_dir: "/own".into(), ..read(text, &flags).unwrap() };
    assert!(options.is_enabled("ComponentFlagz") && !options.is_enabled("ComponentStatusz"));
    let shown = options.flag_values();
    for (flag, value) in [
        ("cluster-dns", "[10.0.0.1,10.0.0.2]"),
        ("eviction-hard", "memory.available<1Gi"),
        ("feature-gates", "ComponentStatusz=false"),
        ("manifest-url", "CLASSIFIED"),
        ("manifest-url-header", "CLASSIFIED"),
        ("max-pods", "9"),
        ("register-with-taints", "a=b:NoSchedule"),
        ("root-dir", "/own"),
        ("runonce", "false"),
        ("v", "2"),
    ] {
        assert_eq!(shown[flag], value);
    }
    assert_eq!(shown.len(), FLAGS.len());
    assert!(options.effective_config().get(flag_values::KEY).is_none());
}
