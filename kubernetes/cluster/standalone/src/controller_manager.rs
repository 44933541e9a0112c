//! `rudder controller-manager`: converts kube-controller-manager's flags to [`controllers::Options`].

mod features;
mod leader_election;
mod tuning;
mod unsupported;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, bail, ensure};
use api_client::Client;
use controllers::{NodeOptions, Options, Tuning};
use flags::{Declaration, Flags, TypedFlag};
use tokio_util::sync::CancellationToken;

use self::tuning::period;
pub use self::unsupported::reject;
use crate::{
    connection, health_server, logging,
    serving::{self, FileFlag, read_file},
};

/// The feature gate of Workloads and PodGroups.
pub const WORKLOAD_GATE: &str = "GenericWorkload";

flags::declare! {
    const FLAGS = {
        /// Gives each node a pod range from --cluster-cidr.
        ALLOCATE_NODE_CIDRS: bool = "allocate-node-cidrs", default "false";
        /// The address ranges of pods, one for each IP family.
        CLUSTER_CIDR: Vec<String> = "cluster-cidr";
        /// The CA (PEM) that signs approved CertificateSigningRequests.
        SIGNING_CERT_FILE: Option<PathBuf> = "cluster-signing-cert-file";
        /// The longest lifetime of a signed certificate.
        SIGNING_DURATION: Duration = "cluster-signing-duration", default "8760h";
        /// The private key for --cluster-signing-cert-file.
        SIGNING_KEY_FILE: Option<PathBuf> = "cluster-signing-key-file";
        /// The controllers to run: NAME turns one on, -NAME turns it off, and * stands for the default set, which runs
        /// without this flag.
        CONTROLLERS: Vec<String> = "controllers";
        /// Runs the garbage collector.
        GARBAGE_COLLECTOR: bool = "enable-garbage-collector", default "true";
        /// The kubeconfig for the API server. Required.
        KUBECONFIG: Option<PathBuf> = "kubeconfig";
        /// The prefix length of a node's pod range in a single-stack cluster. By default 24 for IPv4 and 64 for IPv6.
        MASK_SIZE: Option<u8> = "node-cidr-mask-size";
        /// The prefix length of a node's IPv4 pod range. By default 24.
        MASK_SIZE_IPV4: Option<u8> = "node-cidr-mask-size-ipv4";
        /// The prefix length of a node's IPv6 pod range. By default 64.
        MASK_SIZE_IPV6: Option<u8> = "node-cidr-mask-size-ipv6";
        /// How long a node may miss its heartbeats before it is marked unreachable.
        MONITOR_GRACE_PERIOD: Duration = "node-monitor-grace-period", default "50s";
        /// How long a new node may take to report its first status.
        STARTUP_GRACE_PERIOD: Duration = "node-startup-grace-period", default "1m";
        /// The CA (PEM) that pods get for verifying the API server.
        ROOT_CA_FILE: Option<PathBuf> = "root-ca-file";
        /// The HTTPS port for health checks and metrics. 0 turns the server off.
        SECURE_PORT: u16 = "secure-port", default "10257";
        /// The private key (PEM) that signs the tokens in service account token Secrets.
        SERVICE_ACCOUNT_KEY_FILE: Option<PathBuf> = "service-account-private-key-file";
        /// The address ranges of Services. No node gets a pod range that overlaps them.
        SERVICE_RANGES: Vec<String> = "service-cluster-ip-range";
        /// The number of terminated pods above which the oldest are deleted. 0 or less keeps them all.
        POD_GC_THRESHOLD: i64 = "terminated-pod-gc-threshold", default "12500";
        /// Runs each controller with its own service account.
        SERVICE_ACCOUNT_CREDENTIALS: bool = "use-service-account-credentials", default "false";
    }
}

pub fn declarations() -> Vec<Declaration> {
    let unsupported = unsupported::declarations();
    [
        FLAGS,
        connection::FLAGS,
        features::FLAGS,
        leader_election::FLAGS,
        logging::FLAGS,
        serving::FLAGS,
        tuning::FLAGS,
        &unsupported,
    ]
    .concat()
}

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    reject(&flags)?;
    let kubeconfig = flags.get(KUBECONFIG)?;
    let master = flags.get(connection::MASTER)?;
    let client = connection::connect(kubeconfig.as_deref(), master.as_deref(), "kube-controller-manager")?;
    let mut options = options(&flags, client.clone())?;
    options.check().map_err(name_the_flag)?;
    options.tuning = tuning(&flags, &[])?;
    health_server::start(&flags, flags.get(SECURE_PORT)?, client, [].into(), stop.clone()).await?;
    Ok(controllers::run(options, stop).await?)
}

fn options(flags: &Flags, client: Client) -> anyhow::Result<Options> {
    let read_text = |flag: FileFlag| -> anyhow::Result<Option<String>> {
        read_file(flags, flag)?.map(|bytes| String::from_utf8(bytes).context(flag)).transpose()
    };
    let manager = client.clone();
    let mut options = if flags.get(SERVICE_ACCOUNT_CREDENTIALS)? {
        let anonymous = client.anonymous()?;
        Options::new(client, move |account| controllers::account_client(manager.clone(), anonymous.clone(), account))
    } else {
        Options::new(client, move |_| manager.clone())
    };
    tune(flags, &mut options)?;
    leader_election::apply(flags, &mut options)?;
    options.cluster_cidrs = flags.get(CLUSTER_CIDR)?;
    options.allocate_node_cidrs = flags.get(ALLOCATE_NODE_CIDRS)?;
    options.root_ca = read_text(ROOT_CA_FILE)?;
    options.service_account_key = read_text(SERVICE_ACCOUNT_KEY_FILE)?;
    options.signer = match (read_text(SIGNING_CERT_FILE)?, read_text(SIGNING_KEY_FILE)?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => bail!("{SIGNING_CERT_FILE} and {SIGNING_KEY_FILE} must be specified together"),
    };
    options.certificates.service_cidrs = flags.get(SERVICE_RANGES)?;
    Ok(options)
}

/// Applies the flags that `--controller-manager-arg` takes too.
pub fn tune(flags: &Flags, options: &mut Options) -> anyhow::Result<()> {
    // An empty `--controllers=` turns all controllers off, so `*` cannot be the declared default.
    if flags.has(CONTROLLERS) {
        options.controllers = flags.get(CONTROLLERS)?;
    }
    if !flags.get(GARBAGE_COLLECTOR)? {
        options.controllers.insert(0, "-garbage-collector-controller".into());
    }
    let is_on = |state: &str| go_strconv::parse_bool(state) == Some(true);
    if flags.get(unsupported::FEATURE_GATES)?.iter().any(|(gate, state)| gate == WORKLOAD_GATE && is_on(state)) {
        enable_pod_groups(options);
    }
    for (gate, _) in flags.get(unsupported::FEATURE_GATES)?.iter().filter(|(_, state)| !is_on(state)) {
        turn_off(gate, options);
    }
    options.nodes = node_options(flags)?;
    options.certificates.signing_duration = flags.get(SIGNING_DURATION)?;
    Ok(())
}

/// The controllers' periods, rates and features. `shared_gates` are `Name=true` or `Name=false`, and apply unless the
/// flags name the same gate.
pub fn tuning(flags: &Flags, shared_gates: &[String]) -> Result<Tuning, flags::Error> {
    let mut tuning = tuning::tuning(flags)?;
    let own = flags.get(unsupported::FEATURE_GATES)?;
    let shared = shared_gates.iter().filter_map(|gate| gate.split_once('='));
    let gates = shared.chain(own.iter().map(|(gate, state)| (gate.as_str(), state.as_str())));
    features::switch(&mut tuning, flags, gates)?;
    Ok(tuning)
}

/// The controller that runs only while this feature gate is on.
fn gated_controller(gate: &str) -> Option<&'static str> {
    match gate.trim_start_matches("kube:") {
        "ClusterTrustBundle" => Some("kube-apiserver-serving-clustertrustbundle-publisher-controller"),
        "PodCertificateRequest" => Some("podcertificaterequest-cleaner-controller"),
        _ => None,
    }
}

/// Disables the controller of a feature gate that is off, if it has one.
pub fn turn_off(gate: &str, options: &mut Options) {
    if let Some(controller) = gated_controller(gate) {
        options.controllers.insert(0, format!("-{controller}"));
    }
}

/// Adds the controller of PodGroups to the default set.
pub fn enable_pod_groups(options: &mut Options) {
    if options.controllers.iter().any(|name| name == "*") {
        options.controllers.push("podgroup-protection-controller".into());
    }
}

fn node_options(flags: &Flags) -> anyhow::Result<NodeOptions> {
    // As upstream, 0 means the default.
    let mask = |flag: TypedFlag<Option<u8>>| flags.get(flag).map(|size| size.filter(|size| *size != 0));
    let any = mask(MASK_SIZE)?;
    let v4 = mask(MASK_SIZE_IPV4)?;
    let v6 = mask(MASK_SIZE_IPV6)?;
    ensure!(
        any.is_none() || v4.or(v6).is_none() && flags.get(CLUSTER_CIDR)?.len() < 2,
        "{MASK_SIZE} cannot be used with two {CLUSTER_CIDR} ranges, or with {MASK_SIZE_IPV4} or -ipv6"
    );
    let defaults = NodeOptions::default();
    Ok(NodeOptions {
        cidr_mask_size_ipv4: any.or(v4).unwrap_or(defaults.cidr_mask_size_ipv4),
        cidr_mask_size_ipv6: any.or(v6).unwrap_or(defaults.cidr_mask_size_ipv6),
        service_cidrs: flags.get(SERVICE_RANGES)?,
        monitor_grace_period: period(flags, MONITOR_GRACE_PERIOD)?,
        startup_grace_period: period(flags, STARTUP_GRACE_PERIOD)?,
        terminated_pod_threshold: usize::try_from(flags.get(POD_GC_THRESHOLD)?).ok().filter(|threshold| *threshold > 0),
    })
}

/// Prefixes an error of the library with the flag that caused it.
fn name_the_flag(error: controllers::Error) -> anyhow::Error {
    use controllers::{CidrError, Error};
    let flag = match &error {
        Error::UnknownController(_) => CONTROLLERS.to_string(),
        Error::ServiceAccountKey(_) => SERVICE_ACCOUNT_KEY_FILE.to_string(),
        Error::Signer(_) => format!("{SIGNING_CERT_FILE} and {SIGNING_KEY_FILE}"),
        Error::Cidr(CidrError::MaskSize { .. }) => MASK_SIZE.to_string(),
        Error::Cidr(CidrError::ServiceRange(_)) => SERVICE_RANGES.to_string(),
        Error::Cidr(_) => CLUSTER_CIDR.to_string(),
        _ => return error.into(),
    };
    anyhow::anyhow!("{flag}: {error}")
}

#[cfg(test)]
mod tests {
    use api_client::{BoxError, Service};

    use super::*;

    fn offline_client() -> Client {
        Client::over(Service::new(tower::service_fn(|_| async { Err(BoxError::from("no request is expected")) })))
    }

    fn options_from(arguments: &[&str]) -> Options {
        let flags = Flags::parse(&declarations(), arguments.iter().map(|text| (*text).to_owned())).unwrap();
        options(&flags, offline_client()).unwrap()
    }

    #[tokio::test]
    async fn the_declared_defaults_are_the_librarys() {
        let library = Options::new(offline_client(), |_| offline_client());
        let [declared, library] = [options_from(&[]), library].map(|options| {
            let Options { lease, lease_timings, nodes, certificates, controllers, .. } = options;
            format!("{lease:?} {lease_timings:?} {nodes:?} {certificates:?} {controllers:?}")
        });
        assert_eq!(declared, library);
    }

    fn features_from(arguments: &str, shared_gate: &str) -> Result<[bool; 4], flags::Error> {
        let flags = Flags::parse(&declarations(), arguments.split_whitespace().map(str::to_owned))?;
        reject(&flags)?;
        let tuning = tuning(&flags, &[shared_gate.to_owned()])?;
        Ok([
            tuning.autoscaler_scale_to_zero,
            tuning.stateful_set_max_unavailable,
            tuning.claim_unused_condition,
            tuning.storage_version_migration,
        ])
    }

    #[test]
    fn gates_and_the_emulated_version_switch_features() {
        for (arguments, shared_gate, expected) in [
            ("--emulated-version=1.37 --min-compatibility-version=1.36", "", [true; 4]),
            ("--concurrent-disruption-syncs=2 --concurrent-service-syncs=2", "", [true; 4]),
            ("--controller-shutdown-timeout=5s", "", [true; 4]),
            ("--emulated-version=kube=1.36 --min-compatibility-version=1.35", "", [false; 4]),
            ("--emulated-version=1.36 --feature-gates=kube:HPAScaleToZero=true", "", [true, false, false, false]),
            ("--feature-gates=MaxUnavailableStatefulSet=false", "", [true, false, true, true]),
            ("", "PersistentVolumeClaimUnusedSinceTime=false", [true, true, false, true]),
            ("--feature-gates=StorageVersionMigrator=false", "StorageVersionMigrator=true", [true, true, true, false]),
        ] {
            assert_eq!(features_from(arguments, shared_gate).unwrap(), expected, "{arguments} {shared_gate}");
        }
    }

    #[test]
    fn what_rudder_lacks_is_refused_by_name() {
        for flag in [
            "--emulated-version=1.35",
            "--emulated-version=1.38",
            "--min-compatibility-version=1.34",
            "--feature-gates=StatefulSetRecreateStrategy=true",
        ] {
            let error = features_from(flag, "").unwrap_err().to_string();
            assert!(error.contains(flag.split('=').next().unwrap()), "{error}");
        }
    }

    #[tokio::test]
    async fn an_empty_list_of_controllers_runs_none() {
        assert!(options_from(&["--controllers="]).controllers.is_empty());
    }
}
