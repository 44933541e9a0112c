//! What a kubelet is told at its start.

mod settings;

use std::{collections::BTreeMap, fs, net::IpAddr, path::PathBuf, time::Duration};

use flags::Flags;
use schema::{Object, ObjectExt};

use crate::{
    pod::resources::{self, Amounts},
    pressure::Thresholds,
};
pub use settings::{FLAGS, Settings};

#[derive(Debug, thiserror::Error)]
pub enum BadOption {
    #[error("{0}")]
    Flag(#[from] flags::Error),
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: String },
    #[error("invalid configuration: {0}")]
    Value(String),
}

#[derive(Clone, Debug)]
pub struct Options {
    pub node_name: String,
    /// One of each family at most; the first is the node's main address.
    pub node_ips: Vec<IpAddr>,
    /// For the one who makes the client.
    pub kubeconfig: Option<PathBuf>,
    /// With which the first certificate is asked for, if there is no kubeconfig yet.
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Certificates that the cluster has issued.
    pub cert_dir: PathBuf,
    /// `unix://` and the path of the runtime's socket.
    pub runtime_endpoint: String,
    /// How cgroups are named if the runtime cannot say.
    pub systemd_cgroups: bool,
    /// Volumes and files of pods.
    pub root_dir: PathBuf,
    /// Logs of pods.
    pub pod_logs_dir: PathBuf,
    /// One link for each container's log, as log collectors want them.
    pub container_logs_dir: PathBuf,
    /// Bytes after which a container's log begins anew, and how many files it has at most.
    pub log_size: u64,
    pub log_files: usize,
    /// Manifests of static pods: a folder or one file.
    pub manifest_dir: Option<PathBuf>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Awaited before a container is created.
    pub network_gate: Option<crate::NetworkGate>,
    /// What pods inherit. None: no name resolution but the cluster's.
    pub resolv_conf: Option<PathBuf>,
    /// Certificate chain and key in PEM. None: made at the start, signed by nobody else.
    pub server_identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether the cluster is asked for that certificate.
    pub server_bootstrap: bool,
    /// Who signs client certificates, in PEM. None: only tokens count.
    pub client_ca: Option<Vec<u8>>,
    /// Whether the API server is asked about tokens, and about rights. Without the latter everyone known may do everything.
    pub token_review: bool,
    pub access_review: bool,
    /// Whether those who do not say who they are are let through to the question of rights.
    pub anonymous: bool,
    /// Where the server listens; none for port 0.
    pub address: IpAddr,
    pub port: u16,
    /// `/healthz`, mostly on loopback; none for port 0.
    pub healthz_address: IpAddr,
    pub healthz_port: u16,
    pub max_pods: u32,
    /// Processes of one pod; none: as many as the machine allows.
    pub max_pod_processes: Option<i64>,
    /// Containers without a seccomp profile get the runtime's, instead of none.
    pub seccomp_default: bool,
    /// Kernel settings that pods may change beside the safe ones. A `*` at the end stands for all that begin so.
    pub unsafe_sysctls: Vec<String>,
    /// Whether the node registers itself.
    pub register: bool,
    /// Further labels of a node that registers for the first time.
    pub node_labels: BTreeMap<String, String>,
    /// Taints of a node that registers for the first time, as in its spec.
    pub node_taints: Vec<Object>,
    pub provider_id: String,
    /// Kept from pods for the system and the cluster's own parts.
    pub reserved: Amounts,
    pub pressure: Thresholds,
    /// Per cent of the disk: where images begin to be removed, and where that ends.
    pub image_removal: (u8, u8),
    /// Images that were used in this time stay.
    pub image_age: Duration,
    /// How many images are pulled at once.
    pub pulls: usize,
    pub restart_longest: Duration,
    /// What pods get when the node shuts down, and how much of it is for critical pods alone. Zero: nothing is done.
    pub shutdown_grace: (Duration, Duration),
    /// All settings as `/configz` shows them.
    pub document: Object,
}

impl Default for Options {
    fn default() -> Self {
        Self::of(&Settings::default()).expect("the table's own defaults")
    }
}

impl Options {
    /// The stock kubelet's flags and its `KubeletConfiguration` file. What is true without a file is what is true with an
    /// empty one.
    pub fn from_flags(flags: &Flags) -> Result<Self, BadOption> {
        let mut options = Self::of(&Settings::read(flags)?)?;
        if options.node_name.is_empty() {
            let name = fs::read_to_string("/proc/sys/kernel/hostname");
            let name = name.map_err(|error| BadOption::File {
                path: "/proc/sys/kernel/hostname".into(),
                why: error.to_string(),
            })?;
            options.node_name = name.trim().to_lowercase();
        }
        Ok(options)
    }

    fn of(settings: &Settings) -> Result<Self, BadOption> {
        let document = &settings.document;
        let path = |text: &str| (!text.is_empty()).then(|| PathBuf::from(text));
        let file = |pointer: &str| -> Result<Option<Vec<u8>>, BadOption> {
            let Some(path) = path(document.text(pointer)) else { return Ok(None) };
            fs::read(&path).map(Some).map_err(|error| BadOption::File { path, why: error.to_string() })
        };
        let number = |pointer: &str| document.int(pointer).unwrap_or(0);
        let wrong = |pointer: &str| BadOption::Value(format!("{} is out of range", &pointer[1..]));
        let port = |pointer: &str| u16::try_from(number(pointer)).map_err(|_| wrong(pointer));
        let percent = |pointer: &str| {
            u8::try_from(number(pointer)).ok().filter(|percent| *percent <= 100).ok_or_else(|| wrong(pointer))
        };
        let address = |pointer: &str| document.text(pointer).parse().map_err(|_| wrong(pointer));
        let addresses = |texts: Vec<&str>| {
            let parsed = texts.iter().map(|text| text.trim().parse::<IpAddr>());
            parsed.collect::<Result<Vec<_>, _>>().map_err(|error| BadOption::Value(error.to_string()))
        };
        let identity = match (file("/tlsCertFile")?, file("/tlsPrivateKeyFile")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return Err(BadOption::Value("tlsCertFile and tlsPrivateKeyFile belong together".into())),
        };
        let access_review = match document.text("/authorization/mode") {
            "Webhook" => true,
            "AlwaysAllow" => false,
            mode => return Err(BadOption::Value(format!("unknown authorization mode {mode}"))),
        };
        let node_ips = settings.flag("node-ip").split(',').filter(|text| !text.is_empty()).collect();
        let labels = settings.flags.get("node-labels").and_then(Object::as_object).into_iter().flatten();
        let pulls = match (document.flag("/serializeImagePulls"), document.int("/maxParallelImagePulls")) {
            (false, limit) => limit.unwrap_or(i64::from(u16::MAX)),
            (true, _) => 1,
        };
        let total = settings.duration("/shutdownGracePeriod");
        let critical = settings.duration("/shutdownGracePeriodCriticalPods");
        if critical > total {
            return Err(BadOption::Value("shutdownGracePeriodCriticalPods must be <= shutdownGracePeriod".into()));
        }
        Ok(Self {
            node_name: settings.flag("hostname-override").to_lowercase(),
            node_ips: addresses(node_ips)?,
            kubeconfig: path(settings.flag("kubeconfig")),
            bootstrap_kubeconfig: path(settings.flag("bootstrap-kubeconfig")),
            cert_dir: settings.flag("cert-dir").into(),
            runtime_endpoint: document.text("/containerRuntimeEndpoint").to_owned(),
            systemd_cgroups: document.text("/cgroupDriver") == "systemd",
            root_dir: settings.flag("root-dir").into(),
            pod_logs_dir: document.text("/podLogsDir").into(),
            container_logs_dir: "/var/log/containers".into(),
            log_size: resources::parse("", document.text("/containerLogMaxSize"))
                .and_then(|size| u64::try_from(size).ok())
                .ok_or_else(|| wrong("/containerLogMaxSize"))?,
            log_files: usize::try_from(number("/containerLogMaxFiles"))
                .ok()
                .filter(|files| *files > 1)
                .ok_or_else(|| wrong("/containerLogMaxFiles"))?,
            manifest_dir: path(document.text("/staticPodPath")),
            cluster_dns: addresses(document.items("/clusterDNS").iter().filter_map(Object::as_str).collect())?,
            network_gate: None,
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
            max_pods: u32::try_from(number("/maxPods")).map_err(|_| wrong("/maxPods"))?,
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
            pressure: Thresholds::of(settings).map_err(BadOption::Value)?,
            image_removal: (percent("/imageGCHighThresholdPercent")?, percent("/imageGCLowThresholdPercent")?),
            image_age: settings.duration("/imageMinimumGCAge"),
            pulls: usize::try_from(pulls)
                .ok()
                .filter(|pulls| *pulls > 0)
                .ok_or_else(|| wrong("/maxParallelImagePulls"))?,
            restart_longest: settings.duration("/crashLoopBackOff/maxContainerRestartPeriod"),
            shutdown_grace: (total, critical),
            document: document.clone(),
        })
    }
}

fn texts(document: &Object, pointer: &str) -> Vec<String> {
    document.items(pointer).iter().filter_map(|text| Some(text.as_str()?.to_owned())).collect()
}

fn reserved(document: &Object) -> Result<Amounts, BadOption> {
    let sum = |resource: &str| {
        let amounts = ["kubeReserved", "systemReserved"].into_iter().map(|list| {
            let Some(text) = document[list][resource].as_str() else { return Ok(0) };
            resources::parse(resource, text).ok_or_else(|| BadOption::Value(format!("{list}: {resource}={text}")))
        });
        amounts.sum::<Result<i64, _>>()
    };
    Ok(Amounts { cpu: sum("cpu")?, memory: sum("memory")?, storage: sum("ephemeral-storage")? })
}
