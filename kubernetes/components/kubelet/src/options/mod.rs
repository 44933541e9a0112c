//! The kubelet's options, and their validation. `table` declares every flag and field of `KubeletConfiguration`,
//! `settings` reads them, and `support` rejects those that are not implemented.

#![allow(clippy::disallowed_methods, reason = "runs when the kubelet starts")]

mod accessors;
pub mod credential_providers;
pub mod eviction;
mod flag_values;
pub mod managers;
mod memory_qos;
mod settings;
mod support;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod verification;

use std::{collections::BTreeMap, fs, net::IpAddr, path::PathBuf, time::Duration};

use flags::Flags;
use schema::{Object, ObjectExt};

use crate::{
    network_gate::NetworkGate,
    spec::resources::{self, Amounts},
};
pub use accessors::ManifestUrl;
use eviction::Thresholds;
pub use settings::Settings;
pub use table::{FLAG_DECLARATIONS, FLAGS, config_fields};
pub use tls::Tls;
pub use verification::Verification;

const RESERVED: [&str; 2] = ["kubeReserved", "systemReserved"];
/// Upper limits of intervals, in seconds.
const DAY: u64 = 24 * 3600;
const YEAR: u64 = 365 * DAY;

#[derive(Debug, thiserror::Error)]
pub enum BadOption {
    #[error("{0}")]
    Flag(#[from] flags::Error),
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: String },
    #[error("invalid configuration: {0}")]
    Value(String),
    #[error("this kubelet does not support {}; remove it or set it to its default", .0.join(", "))]
    Unsupported(Vec<String>),
}

#[derive(Clone, Debug)]
pub struct Options {
    pub node_name: String,
    /// One of each family at most; the first is the node's main address.
    pub node_ips: Vec<IpAddr>,
    /// The kubeconfig from which [`crate::connect`] creates the client.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig with which the first certificate is requested, if `kubeconfig` does not exist yet.
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// The directory of the certificates that the cluster has issued.
    pub cert_dir: PathBuf,
    /// `unix://` and the path of the runtime's socket.
    pub runtime_endpoint: String,
    /// The cgroup driver to use if the runtime does not report one.
    pub systemd_cgroups: bool,
    /// The directory for the volumes and files of pods.
    pub root_dir: PathBuf,
    /// The directory for the logs of pods.
    pub pod_logs_dir: PathBuf,
    /// The directory with one link for each container's log, where log collectors look.
    pub container_logs_dir: PathBuf,
    /// The size in bytes at which a container's log is rotated, and the most files that it may have.
    pub log_size: u64,
    pub log_files: usize,
    /// The manifests of static pods: a directory or one file.
    pub manifest_dir: Option<PathBuf>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Awaited before a container is created.
    pub network_gate: Option<NetworkGate>,
    /// The metrics of the node's other components, served below `/metrics/`.
    pub metrics_pages: api_client::metrics::Pages,
    /// The resolv.conf that pods inherit. With `None`, they have only the cluster's DNS.
    pub resolv_conf: Option<PathBuf>,
    /// The serving certificate chain and key in PEM. With `None`, a self-signed one is generated at startup.
    pub server_identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether the serving certificate is requested from the cluster.
    pub server_bootstrap: bool,
    /// The CA of client certificates, in PEM. With `None`, only tokens are accepted.
    pub client_ca: Option<Vec<u8>>,
    /// Whether the API server reviews tokens, and access. Without the latter, every authenticated user may do
    /// everything.
    pub token_review: bool,
    pub access_review: bool,
    /// Whether requests without credentials go on to authorization as `system:anonymous`.
    pub anonymous: bool,
    /// The address of the server. Port 0 turns it off.
    pub address: IpAddr,
    pub port: u16,
    /// The address of `/healthz`, usually on loopback. Port 0 turns it off.
    pub healthz_address: IpAddr,
    pub healthz_port: u16,
    pub max_pods: u32,
    /// The PID limit of each pod. With `None`, only the machine's limit applies.
    pub max_pod_processes: Option<i64>,
    /// Whether containers without a seccomp profile get the runtime's default instead of none.
    pub seccomp_default: bool,
    /// The sysctls that pods may set besides the safe ones. A trailing `*` matches any suffix.
    pub unsafe_sysctls: Vec<String>,
    /// Whether the node registers itself.
    pub register: bool,
    /// Additional labels for the node's first registration.
    pub node_labels: BTreeMap<String, String>,
    /// The taints for the node's first registration, in the JSON form of `spec.taints`.
    pub node_taints: Vec<Object>,
    pub provider_id: String,
    /// The resources reserved for the system and for Kubernetes' own components.
    pub reserved: Amounts,
    /// The eviction thresholds.
    pub pressure: Thresholds,
    /// The high and low thresholds of image garbage collection, in percent of the disk.
    pub image_removal: (u8, u8),
    /// The minimum age of an image before it is garbage collected.
    pub image_age: Duration,
    /// The most images that are pulled in parallel.
    pub pulls: usize,
    /// The maximum backoff between restarts of a container.
    pub restart_longest: Duration,
    /// The grace period of a node shutdown, and the part of it for critical pods. Zero turns graceful shutdown off.
    pub shutdown_grace: (Duration, Duration),
    /// Replaces `shutdown_grace` if not empty: the grace period of the pods from each priority on, in ascending order.
    pub shutdown_by_priority: Vec<(i64, Duration)>,
    /// A separate socket for the runtime's image service.
    pub image_endpoint: Option<String>,
    /// False if `resolv_conf` is the default. Then a resolver on loopback is replaced by its upstream servers.
    pub resolv_conf_given: bool,
    pub tls: Tls,
    /// How long token reviews, granted access and denied access are cached.
    pub token_ttl: Duration,
    pub allowed_ttl: Duration,
    pub denied_ttl: Duration,
    /// Whether the server offers logs, exec, attach and port forwarding.
    pub debugging_handlers: bool,
    /// Whether CPU limits are enforced.
    pub cpu_quota: bool,
    /// Whether the OOM killer ends only the process that it chose, not its whole container.
    pub single_process_oom_kill: bool,
    /// Whether burstable containers may swap in proportion to their memory requests.
    pub limited_swap: bool,
    /// Whether the cgroup of all pods is limited to the capacity less what is reserved.
    pub enforce_allocatable: bool,
    /// The number of reserved PIDs.
    pub reserved_pids: i64,
    /// The most pods for each CPU. With zero, only `max_pods` applies.
    pub pods_per_core: u32,
    /// Whether a cloud controller manager initializes the Node and maintains its addresses.
    pub external_cloud: bool,
    /// The OOM score adjustment of this process.
    pub oom_score_adj: i32,
    /// Conditions of the machine under which the kubelet refuses to start.
    pub fail_swap_on: bool,
    pub fail_cgroup_v1: bool,
    pub protect_kernel_defaults: bool,
    pub lease_duration: Duration,
    /// How often the node's status is computed, and how often it is written although nothing has changed.
    pub status_interval: Duration,
    pub status_report_interval: Duration,
    /// How many images the node's status lists.
    pub status_images: usize,
    /// How often the sizes of logs and of volumes are measured.
    pub log_interval: Duration,
    pub volume_stats_interval: Duration,
    /// Warnings about settings without effect, which are logged at startup.
    pub warnings: Vec<String>,
    /// The settings as they were read. `/configz` shows those that are in force.
    pub document: Object,
}

impl Default for Options {
    fn default() -> Self {
        let options = Self::of(&Settings::default()).expect("the table's own defaults");
        // Only the kubelet's command line refuses swap by default, as upstream's does.
        Self { fail_swap_on: false, ..options }
    }
}

impl Options {
    /// Reads upstream's flags and its `KubeletConfiguration` file. Without a file, the defaults are those of an empty
    /// one.
    pub fn from_flags(flags: &Flags) -> Result<Self, BadOption> {
        Self::from_config(&Object::Null, flags)
    }

    /// Like [`Self::from_flags`], on top of the fields of a `KubeletConfiguration` that is not in a file.
    pub fn from_config(config: &Object, flags: &Flags) -> Result<Self, BadOption> {
        let mut options = Self::of(&Settings::with_config(config)?.with_flags(flags)?)?;
        if options.node_name.is_empty() {
            let name = fs::read_to_string("/proc/sys/kernel/hostname");
            let name = name.map_err(|error| BadOption::File {
                path: "/proc/sys/kernel/hostname".into(),
                why: error.to_string(),
            })?;
            options.node_name = name.trim().to_lowercase();
        }
        // The API server would reject every attempt to register.
        if let Some(key) = options.node_labels.keys().find(|key| !may_set_label(key)) {
            return Err(BadOption::Value(format!("--node-labels: a node may not give itself the label {key}")));
        }
        Ok(options)
    }

    fn of(settings: &Settings) -> Result<Self, BadOption> {
        let warnings = support::check(settings)?;
        let document = &settings.document;
        accessors::validate(document)?;
        verification::validate(document)?;
        memory_qos::validate(document)?;
        managers::ManagerOptions::of(document)?;
        let path = |text: &str| (!text.is_empty()).then(|| PathBuf::from(text));
        let file = |pointer: &str| -> Result<Option<Vec<u8>>, BadOption> {
            let Some(path) = path(document.text(pointer)) else { return Ok(None) };
            fs::read(&path).map(Some).map_err(|error| BadOption::File { path, why: error.to_string() })
        };
        let number = |pointer: &str| document.int(pointer).unwrap_or(0);
        let out_of_range = |pointer: &str| BadOption::Value(format!("{} is out of range", &pointer[1..]));
        let port = |pointer: &str| u16::try_from(number(pointer)).map_err(|_| out_of_range(pointer));
        let percent = |pointer: &str| {
            u8::try_from(number(pointer)).ok().filter(|percent| *percent <= 100).ok_or_else(|| out_of_range(pointer))
        };
        let address = |pointer: &str| document.text(pointer).parse().map_err(|_| out_of_range(pointer));
        let addresses = |name: &str, texts: Vec<&str>| {
            let parse = |text: &&str| {
                text.trim()
                    .parse::<IpAddr>()
                    .map_err(|_| BadOption::Value(format!("{name}: {text:?} is no IP address")))
            };
            texts.iter().map(parse).collect::<Result<Vec<_>, _>>()
        };
        let identity = match (file("/tlsCertFile")?, file("/tlsPrivateKeyFile")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return Err(BadOption::Value("tlsCertFile and tlsPrivateKeyFile belong together".into())),
        };
        let one_of = |pointer: &str, known: &[&str]| match document.text(pointer) {
            text if known.contains(&text) => Ok(text),
            text => {
                Err(BadOption::Value(format!("{} is {text:?}, not one of {known:?}", pointer[1..].replace('/', "."))))
            }
        };
        let interval = |pointer: &str, range: std::ops::RangeInclusive<u64>| {
            let time = settings.duration(pointer);
            if range.contains(&time.as_secs()) { Ok(time) } else { Err(out_of_range(pointer)) }
        };
        let access_review = one_of("/authorization/mode", &["Webhook", "AlwaysAllow"])? == "Webhook";
        let node_ips = settings.flag("node-ip").split(',').filter(|text| !text.is_empty()).collect();
        let node_ips = addresses("--node-ip", node_ips)?;
        if let [first, second, more @ ..] = node_ips.as_slice()
            && (first.is_ipv4() == second.is_ipv4() || !more.is_empty() || node_ips.iter().any(IpAddr::is_unspecified))
        {
            return Err(BadOption::Value("--node-ip takes one address, or one of each IP family".into()));
        }
        let image_removal = (percent("/imageGCHighThresholdPercent")?, percent("/imageGCLowThresholdPercent")?);
        if image_removal.1 > image_removal.0 {
            return Err(BadOption::Value("imageGCLowThresholdPercent is above imageGCHighThresholdPercent".into()));
        }
        let external_cloud = match settings.flag("cloud-provider") {
            "" => false,
            "external" => true,
            other => return Err(BadOption::Unsupported(vec![format!("--cloud-provider={other}")])),
        };
        let status_interval = interval("/nodeStatusUpdateFrequency", 1..=DAY)?;
        // If only the update frequency is set, each update is written, as it was before there were leases.
        let status_report_interval = if settings.given.contains("nodeStatusUpdateFrequency")
            && !settings.given.contains("nodeStatusReportFrequency")
        {
            status_interval
        } else {
            settings.duration("/nodeStatusReportFrequency")
        };
        let cert_dir = std::path::absolute(settings.flag("cert-dir"));
        let labels = settings.flags.get("node-labels").and_then(Object::as_object).into_iter().flatten();
        let pulls = match (document["serializeImagePulls"].as_bool(), document.int("/maxParallelImagePulls")) {
            (Some(true), Some(2..)) => {
                return Err(BadOption::Value("maxParallelImagePulls above 1 needs serializeImagePulls: false".into()));
            }
            (_, Some(limit)) => limit,
            (Some(false), None) => i64::from(u16::MAX),
            (_, None) => 1,
        };
        let total = settings.duration("/shutdownGracePeriod");
        let critical = settings.duration("/shutdownGracePeriodCriticalPods");
        if critical > total {
            return Err(BadOption::Value("shutdownGracePeriodCriticalPods must be <= shutdownGracePeriod".into()));
        }
        let mut with_flags = document.clone();
        with_flags[flag_values::KEY] = serde_json::json!(settings.flags);
        Ok(Self {
            node_name: settings.flag("hostname-override").to_lowercase(),
            node_ips,
            kubeconfig: path(settings.flag("kubeconfig")),
            bootstrap_kubeconfig: path(settings.flag("bootstrap-kubeconfig")),
            cert_dir: cert_dir.map_err(|error| BadOption::Value(format!("--cert-dir: {error}")))?,
            runtime_endpoint: document.text("/containerRuntimeEndpoint").to_owned(),
            systemd_cgroups: one_of("/cgroupDriver", &["cgroupfs", "systemd"])? == "systemd",
            root_dir: settings.flag("root-dir").into(),
            pod_logs_dir: document.text("/podLogsDir").into(),
            container_logs_dir: "/var/log/containers".into(),
            log_size: resources::parse("", document.text("/containerLogMaxSize"))
                .and_then(|size| u64::try_from(size).ok())
                .ok_or_else(|| out_of_range("/containerLogMaxSize"))?,
            log_files: usize::try_from(number("/containerLogMaxFiles"))
                .ok()
                .filter(|files| *files > 1)
                .ok_or_else(|| out_of_range("/containerLogMaxFiles"))?,
            manifest_dir: path(document.text("/staticPodPath")),
            network_gate: None,
            metrics_pages: api_client::metrics::Pages::default(),
            cluster_dns: addresses(
                "clusterDNS",
                document.items("/clusterDNS").iter().filter_map(Object::as_str).collect(),
            )?,
            cluster_domain: document.text("/clusterDomain").to_owned(),
            resolv_conf: path(document.text("/resolvConf")),
            server_identity: identity,
            server_bootstrap: document.flag("/serverTLSBootstrap"),
            client_ca: file("/authentication/x509/clientCAFile")?,
            token_review: document.flag("/authentication/webhook/enabled"),
            access_review,
            anonymous: document.flag("/authentication/anonymous/enabled"),
            address: address("/address")?,
            port: if document.flag("/enableServer") { port("/port")? } else { 0 },
            healthz_address: address("/healthzBindAddress")?,
            healthz_port: port("/healthzPort")?,
            max_pods: u32::try_from(number("/maxPods")).map_err(|_| out_of_range("/maxPods"))?,
            max_pod_processes: document.int("/podPidsLimit").filter(|limit| *limit > 0),
            seccomp_default: document.flag("/seccompDefault"),
            unsafe_sysctls: texts(document, "/allowedUnsafeSysctls"),
            register: document.flag("/registerNode"),
            node_labels: labels
                .map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()))
                .collect(),
            node_taints: document.items("/registerWithTaints").to_vec(),
            provider_id: document.text("/providerID").to_owned(),
            reserved: reserved(document)?,
            pressure: Thresholds::of(settings)?,
            image_removal,
            image_age: settings.duration("/imageMinimumGCAge"),
            pulls: usize::try_from(pulls)
                .ok()
                .filter(|pulls| *pulls > 0)
                .ok_or_else(|| out_of_range("/maxParallelImagePulls"))?,
            restart_longest: interval("/crashLoopBackOff/maxContainerRestartPeriod", 1..=300)?,
            shutdown_grace: (total, critical),
            shutdown_by_priority: shutdown_by_priority(document, total)?,
            image_endpoint: Some(document.text("/imageServiceEndpoint").to_owned()).filter(|text| !text.is_empty()),
            resolv_conf_given: settings.given.contains("resolvConf"),
            tls: Tls::of(document)?,
            token_ttl: interval("/authentication/webhook/cacheTTL", 0..=YEAR)?,
            allowed_ttl: interval("/authorization/webhook/cacheAuthorizedTTL", 0..=YEAR)?,
            denied_ttl: interval("/authorization/webhook/cacheUnauthorizedTTL", 0..=YEAR)?,
            debugging_handlers: document.flag("/enableDebuggingHandlers"),
            cpu_quota: document.flag("/cpuCFSQuota"),
            single_process_oom_kill: document.flag("/singleProcessOOMKill"),
            limited_swap: one_of("/memorySwap/swapBehavior", &["", "NoSwap", "LimitedSwap"])? == "LimitedSwap",
            enforce_allocatable: enforce_allocatable(document)?,
            reserved_pids: reserved_amount(document, "pid")?,
            pods_per_core: u32::try_from(number("/podsPerCore")).map_err(|_| out_of_range("/podsPerCore"))?,
            external_cloud,
            oom_score_adj: i32::try_from(number("/oomScoreAdj"))
                .ok()
                .filter(|score| (-1000..=1000).contains(score))
                .ok_or_else(|| out_of_range("/oomScoreAdj"))?,
            fail_swap_on: document.flag("/failSwapOn"),
            fail_cgroup_v1: document.flag("/failCgroupV1"),
            protect_kernel_defaults: document.flag("/protectKernelDefaults"),
            lease_duration: u32::try_from(number("/nodeLeaseDurationSeconds"))
                .map(|seconds| Duration::from_secs(seconds.into()))
                .map_err(|_| out_of_range("/nodeLeaseDurationSeconds"))?,
            status_interval,
            status_report_interval,
            status_images: match number("/nodeStatusMaxImages") {
                -1 => usize::MAX,
                count => usize::try_from(count).map_err(|_| out_of_range("/nodeStatusMaxImages"))?,
            },
            log_interval: interval("/containerLogMonitorInterval", 3..=DAY)?,
            volume_stats_interval: settings.duration("/volumeStatsAggPeriod"),
            warnings,
            document: credential_providers::add_to(with_flags, settings)?,
        })
    }
}

/// In Kubernetes' own label namespaces, a node may set only some labels.
fn may_set_label(key: &str) -> bool {
    let Some((namespace, name)) = key.split_once('/') else { return true };
    let within =
        |domain: &str| namespace.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    match (namespace, name) {
        ("kubernetes.io", "hostname" | "os" | "arch")
        | ("beta.kubernetes.io", "instance-type" | "os" | "arch")
        | ("topology.kubernetes.io" | "failure-domain.beta.kubernetes.io", "zone" | "region") => true,
        _ if within("kubelet.kubernetes.io") || within("node.kubernetes.io") => true,
        _ => !within("kubernetes.io") && !within("k8s.io"),
    }
}

fn texts(document: &Object, pointer: &str) -> Vec<String> {
    document.items(pointer).iter().filter_map(|text| Some(text.as_str()?.to_owned())).collect()
}

fn reserved(document: &Object) -> Result<Amounts, BadOption> {
    for list in RESERVED {
        let mut names = document[list].as_object().into_iter().flat_map(|map| map.keys());
        if let Some(name) = names.find(|name| !["cpu", "memory", "ephemeral-storage", "pid"].contains(&name.as_str())) {
            return Err(BadOption::Value(format!("{list}: {name} cannot be reserved")));
        }
    }
    let sum = |resource| reserved_amount(document, resource);
    let cpu = match document.text("/reservedSystemCPUs") {
        "" => sum("cpu")?,
        list => {
            1000 * count_cpus(list)
                .ok_or_else(|| BadOption::Value(format!("reservedSystemCPUs: {list:?} is no list such as 0-1,4")))?
        }
    };
    Ok(Amounts { cpu, memory: sum("memory")?, storage: sum("ephemeral-storage")? })
}

fn reserved_amount(document: &Object, resource: &str) -> Result<i64, BadOption> {
    let amounts = RESERVED.into_iter().map(|list| {
        let Some(text) = document[list][resource].as_str() else { return Ok(0) };
        let amount = resources::parse(resource, text).filter(|amount| (0..i64::MAX / 2).contains(amount));
        amount.ok_or_else(|| BadOption::Value(format!("{list}: {resource}={text}")))
    });
    amounts.sum()
}

fn count_cpus(list: &str) -> Option<i64> {
    crate::hardware::parse_list(list)?.len().try_into().ok()
}

fn enforce_allocatable(document: &Object) -> Result<bool, BadOption> {
    let levels = texts(document, "/enforceNodeAllocatable");
    match levels.iter().find(|level| !["pods", "none"].contains(&level.as_str())) {
        Some(level) => Err(BadOption::Unsupported(vec![format!("{level} in enforceNodeAllocatable")])),
        None => Ok(levels.iter().any(|level| level == "pods")),
    }
}

fn shutdown_by_priority(document: &Object, total: Duration) -> Result<Vec<(i64, Duration)>, BadOption> {
    let bad = |why: &str| BadOption::Value(format!("shutdownGracePeriodByPodPriority {why}"));
    let entries = match &document["shutdownGracePeriodByPodPriority"] {
        Object::Null => return Ok(Vec::new()),
        Object::Array(entries) if entries.is_empty() || total.is_zero() => entries,
        Object::Array(_) => return Err(bad("and shutdownGracePeriod exclude each other")),
        _ => return Err(bad("must be a list")),
    };
    let stages = entries.iter().map(|entry| {
        let seconds = u32::try_from(entry.int("/shutdownGracePeriodSeconds")?).ok()?;
        Some((entry.int("/priority").unwrap_or(0), Duration::from_secs(seconds.into())))
    });
    let mut stages: Vec<_> =
        stages.collect::<Option<_>>().ok_or_else(|| bad("needs shutdownGracePeriodSeconds in each entry"))?;
    stages.sort();
    Ok(stages)
}
