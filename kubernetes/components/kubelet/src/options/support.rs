//! Which settings take effect. The `support` column of `settings.tsv` has one of these for each:
//!
//! | | when it is not at its default |
//! |---|---|
//! | `used` | it takes effect |
//! | `refused` | the kubelet does not start: ignoring it would change what pods get or who has access |
//! | `ignored` | a warning names it: it tunes something that this kubelet does not have |
//!
//! `fixed` is the value that describes what this kubelet does anyway. It is accepted without a warning.

use serde_json::{Value, json};

use super::{
    BadOption, Options, credential_providers, flag_values,
    settings::{Settings, field_mut},
    table::{Kind, Row, Support, rows},
};

/// Feature gates that decide what pods get or who has access, with the only state that this kubelet has.
const GATES: [(&str, bool); 21] = [
    ("AllAlpha", false),
    ("AllowDNSOnlyNodeCSR", false),
    ("ContainerRestartRules", true),
    ("EnvFiles", true),
    ("GracefulNodeShutdown", true),
    ("GracefulNodeShutdownBasedOnPodPriority", true),
    ("HostnameOverride", true),
    ("ImageVolume", true),
    ("InPlacePodVerticalScaling", true),
    ("KubeletEnsureSecretPulledImages", true),
    ("KubeletFineGrainedAuthz", true),
    ("PodLevelResourceManagers", false),
    ("PodLevelResources", true),
    ("PreventStaticPodAPIReferences", true),
    ("QOSReserved", false),
    ("RecursiveReadOnlyMounts", true),
    ("ReduceDefaultCrashLoopBackOffDecay", false),
    ("RotateKubeletServerCertificate", true),
    ("SupplementalGroupsPolicy", true),
    ("UserNamespacesHostNetworkSupport", false),
    ("UserNamespacesSupport", true),
];

/// Feature gates that are on by default and can be turned off.
const SWITCHES: &[&str] = &[
    "ClusterTrustBundleProjection",
    "ComponentFlagz",
    "ComponentStatusz",
    "ContainerCheckpoint",
    "HugepageAwareEviction",
    "KubeletInUserNamespace",
    "MemoryQoS",
    "PodCertificateRequest",
    "PodsAPI",
    "SELinuxMount",
];

/// Refuses unsupported settings, and returns warnings about those without effect.
pub fn check(settings: &Settings) -> Result<Vec<String>, BadOption> {
    let mut refused = Vec::new();
    let mut ignored = Vec::new();
    for row in rows().filter(|row| row.support != Support::Used) {
        if settings.value(row).is_some_and(|value| !is_harmless(row, value)) {
            if row.support == Support::Ignored { &mut ignored } else { &mut refused }.push(name(row));
        }
    }
    for (gate, state) in settings.document["featureGates"].as_object().into_iter().flatten() {
        let name = format!("{gate}={state} in featureGates");
        match GATES.iter().find(|(known, _)| known == gate) {
            Some((_, fixed)) if state == fixed => {}
            // This gate only permits `serverTLSBootstrap`.
            Some(_) if gate == "RotateKubeletServerCertificate" && settings.document["serverTLSBootstrap"] != true => {}
            Some(_) => refused.push(name),
            None if SWITCHES.contains(&gate.as_str()) => {}
            None => ignored.push(name),
        }
    }
    if !refused.is_empty() {
        return Err(BadOption::Unsupported(refused));
    }
    let ignored = ignored.into_iter().map(|name| format!("{name} has no effect in this kubelet"));
    Ok(settings.warnings.iter().cloned().chain(ignored).collect())
}

fn is_harmless(row: Row, value: &Value) -> bool {
    let time = |value: &Value| value.as_str().and_then(flags::duration);
    let equals = |cell| {
        row.cell(cell)
            .is_some_and(|known| if row.kind == Kind::Duration { time(&known) == time(value) } else { known == *value })
    };
    let is_unset = match value {
        // `cpu: "0"` in a map is a setting.
        Value::Object(map) if row.kind == Kind::Map => map.is_empty(),
        _ => row.kind.is_zero(value),
    };
    equals(row.default) || equals(row.fixed) || (row.default == "-" && is_unset)
}

/// Names the setting without its value, which may be a credential.
fn name(row: Row) -> String {
    match (row.field, row.flag) {
        ("-", flag) => format!("--{flag}"),
        (field, "-") => field.to_owned(),
        (field, flag) => format!("{field} (--{flag})"),
    }
}

impl Options {
    /// Whether one of [`SWITCHES`] is on.
    pub(crate) fn is_enabled(&self, gate: &str) -> bool {
        self.document["featureGates"][gate].as_bool().unwrap_or(true)
    }

    /// The effective configuration, as `/configz` shows it.
    pub(crate) fn effective_config(&self) -> Value {
        let mut config = self.document.clone();
        for row in rows().filter(|row| row.support != Support::Used && row.field != "-") {
            let default = row.cell(row.default).filter(|_| row.support == Support::Refused);
            *field_mut(&mut config, row.field) = row.cell(row.fixed).or(default).unwrap_or_default();
        }
        if let Some(gates) = config["featureGates"].as_object_mut() {
            gates.retain(|gate, _| GATES.iter().any(|(known, _)| known == gate) || SWITCHES.contains(&gate.as_str()));
        }
        // The runtime, the machine, or a program that embeds the kubelet may have changed these.
        let actual = [
            ("address", json!(self.address)),
            ("authentication.anonymous.enabled", json!(self.anonymous)),
            ("authentication.webhook.enabled", json!(self.token_review)),
            ("authorization.mode", json!(if self.access_review { "Webhook" } else { "AlwaysAllow" })),
            ("cgroupDriver", json!(if self.systemd_cgroups { "systemd" } else { "cgroupfs" })),
            ("clusterDNS", json!(self.cluster_dns)),
            ("clusterDomain", json!(self.cluster_domain)),
            ("containerRuntimeEndpoint", json!(self.runtime_endpoint)),
            ("enableDebuggingHandlers", json!(self.debugging_handlers)),
            ("failSwapOn", json!(self.fail_swap_on)),
            ("healthzBindAddress", json!(self.healthz_address)),
            ("healthzPort", json!(self.healthz_port)),
            ("maxPods", json!(self.max_pods)),
            ("nodeStatusReportFrequency", json!(format!("{}s", self.status_report_interval.as_secs()))),
            ("podLogsDir", json!(self.pod_logs_dir.to_string_lossy())),
            ("port", json!(self.port)),
            ("registerNode", json!(self.register)),
            ("resolvConf", json!(self.resolv_conf.as_ref().map(|path| path.to_string_lossy()).unwrap_or_default())),
            ("serializeImagePulls", json!(self.pulls == 1)),
            ("serverTLSBootstrap", json!(self.server_bootstrap && self.server_identity.is_none())),
            ("staticPodPath", json!(self.manifest_dir.as_ref().map(|path| path.to_string_lossy()))),
            ("tlsCipherSuites", json!(self.tls.cipher_suites())),
            ("tlsMinVersion", json!(if self.tls.only_tls13 { "VersionTLS13" } else { "VersionTLS12" })),
        ];
        for (field, value) in actual {
            *field_mut(&mut config, field) = value;
        }
        if let Some(fields) = config.as_object_mut() {
            // The flags are not part of the configuration, and the others may hold credentials.
            let hidden = [flag_values::KEY, credential_providers::KEY, "staticPodURL", "staticPodURLHeader"];
            fields.retain(|field, value| !value.is_null() && !hidden.contains(&field.as_str()));
        }
        config
    }
}
