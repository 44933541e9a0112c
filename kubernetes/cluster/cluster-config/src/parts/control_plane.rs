//! `--controller-manager-arg` and `--scheduler-arg`.

use api_client::{BoxError, Client, Service};
use ipnet::IpNet;
use standalone::controller_manager;

use super::{arguments::Part, feature_gates};
use crate::options::ClusterOptions;

const CONTROLLER_MANAGER: Part = Part {
    key: "controller-manager-arg",
    owned: &[
        "allocate-node-cidrs",
        "bind-address",
        "cluster-cidr",
        "cluster-signing-cert-file",
        "cluster-signing-key-file",
        "kubeconfig",
        "leader-elect*",
        "master",
        "root-ca-file",
        "secure-port",
        "service-account-private-key-file",
        "service-cluster-ip-range",
        "tls-*",
        "use-service-account-credentials",
    ],
};

const SCHEDULER: Part = Part { key: "scheduler-arg", owned: &["kubeconfig", "leader-elect*", "master"] };

/// Applies the flags to options that Rudder has filled in.
pub fn tune_controllers(
    cluster: &ClusterOptions,
    options: controllers::Options,
) -> anyhow::Result<controllers::Options> {
    let declarations = controller_manager::declarations();
    let given = &cluster.parts.controller_manager_arg;
    // The check of `--feature-gates` reports its errors.
    let gates = feature_gates::read(&cluster.node.parts.feature_gates).unwrap_or_default();
    CONTROLLER_MANAGER.read(&declarations, &[], given, |flags| {
        controller_manager::reject(flags)?;
        let mut tuned = options.clone();
        controller_manager::tune(flags, &mut tuned)?;
        tuned.nodes.service_cidrs.clone_from(&options.nodes.service_cidrs);
        // The first item that names a controller decides, and `*` includes those that Rudder adds.
        if tuned.controllers.iter().any(|name| name == "*") {
            tuned.controllers.extend(options.controllers.iter().cloned());
        }
        if feature_gates::has_pod_groups(&cluster.node.parts.feature_gates) {
            controller_manager::enable_pod_groups(&mut tuned);
        }
        for gate in gates.iter().filter_map(|gate| gate.strip_suffix("=false")) {
            controller_manager::turn_off(gate, &mut tuned);
        }
        if !given.is_empty() {
            tuned.check()?;
        }
        tuned.tuning = controller_manager::tuning(flags, &gates)?;
        Ok(tuned)
    })
}

/// The size of the nodes' ranges is checked only if the pod range is known.
pub fn check_controllers(cluster: &ClusterOptions, cluster_cidr: &[IpNet]) -> anyhow::Result<()> {
    let client = Client::over(Service::new(tower::service_fn(|_| async { Err(BoxError::from("a check")) })));
    let mut options = controllers::Options::new(client.clone(), move |_| client.clone());
    options.cluster_cidrs.extend(cluster_cidr.iter().map(|range| range.trunc().to_string()));
    options.allocate_node_cidrs = !cluster_cidr.is_empty();
    tune_controllers(cluster, options).map(drop)
}

/// The scheduler's settings, without its identity.
pub fn scheduler_options(cluster: &ClusterOptions) -> anyhow::Result<scheduler::Options> {
    // The check of the node's settings reports the errors in these gates.
    let gates = feature_gates::read(&cluster.node.parts.feature_gates).unwrap_or_default();
    SCHEDULER.read(scheduler::FLAG_DECLARATIONS, &[], &cluster.parts.scheduler_arg, |flags| {
        let options = scheduler::Options::from_flags(flags, &gates)?;
        let defaults = scheduler::Options::default();
        if options.kubeconfig.is_some() || !options.elects_leader {
            tracing::warn!("the scheduler's clientConnection and leaderElection have no effect in Rudder");
        }
        Ok(scheduler::Options { lease: defaults.lease, lease_timings: defaults.lease_timings, ..options })
    })
}
