//! The flags that set the controllers' periods, rates and thresholds.

use std::time::Duration;

use controllers::Tuning;
use flags::{Flags, TypedFlag};

/// The API allows no more endpoints in one EndpointSlice.
const ENDPOINTS_MAX: usize = 1000;

flags::declare! {
    pub const FLAGS = {
        /// Never detaches a volume that an unready node may still have mounted, unless the node has the taint
        /// node.kubernetes.io/out-of-service.
        DISABLE_FORCE_DETACH: bool = "disable-force-detach-on-timeout", default "false";
        /// Provisions a volume for a claim that matches none.
        DYNAMIC_PROVISIONING: bool = "enable-dynamic-provisioning", default "true";
        /// How long after a pod's start its CPU usage counts only if the pod is ready.
        CPU_INITIALIZATION_PERIOD: Duration = "horizontal-pod-autoscaler-cpu-initialization-period", default "5m";
        /// The stabilization window for scaling down, for autoscalers that do not set their own.
        DOWNSCALE_STABILIZATION: Duration = "horizontal-pod-autoscaler-downscale-stabilization", default "5m";
        /// How long after a pod's start a change of its readiness counts as its initial readiness.
        INITIAL_READINESS_DELAY: Duration = "horizontal-pod-autoscaler-initial-readiness-delay", default "30s";
        /// How often each autoscaler reads its metrics.
        AUTOSCALER_SYNC_PERIOD: Duration = "horizontal-pod-autoscaler-sync-period", default "15s";
        /// By what fraction a metric may miss its target without scaling, for autoscalers that do not set their own
        /// tolerance.
        TOLERANCE: f64 = "horizontal-pod-autoscaler-tolerance", default "0.1";
        /// The number of nodes up to which an unhealthy zone has no evictions at all.
        LARGE_CLUSTER_SIZE: usize = "large-cluster-size-threshold", default "50";
        /// How long an auto-generated service account token may be unused before it is invalidated.
        TOKEN_CLEAN_UP_PERIOD: Duration = "legacy-service-account-token-clean-up-period", default "8760h";
        /// The most endpoints that are put into one EndpointSlice, up to 1000.
        ENDPOINTS_PER_SLICE: usize = "max-endpoints-per-slice", default "100";
        /// The most addresses of an Endpoints subset that are mirrored to an EndpointSlice, up to 1000.
        ENDPOINTS_PER_SUBSET: usize = "mirroring-max-endpoints-per-subset", default "1000";
        /// From how many failed nodes of a zone the pods are evicted each second. 0 turns this off.
        EVICTION_RATE: f64 = "node-eviction-rate", default "0.1";
        /// How often each node's heartbeat is checked.
        MONITOR_PERIOD: Duration = "node-monitor-period", default "5s";
        /// Replaces --node-eviction-rate in an unhealthy zone.
        SECONDARY_EVICTION_RATE: f64 = "secondary-node-eviction-rate", default "0.01";
        /// The fraction of unready nodes that makes a zone unhealthy, if they are at least three.
        UNHEALTHY_ZONE_THRESHOLD: f64 = "unhealthy-zone-threshold", default "0.55";
    }
}

pub fn tuning(flags: &Flags) -> Result<Tuning, flags::Error> {
    Ok(Tuning {
        autoscaler_sync_period: period(flags, AUTOSCALER_SYNC_PERIOD)?,
        autoscaler_tolerance: flags.get(TOLERANCE)?,
        autoscaler_downscale_stabilization: flags.get(DOWNSCALE_STABILIZATION)?,
        autoscaler_cpu_initialization_period: flags.get(CPU_INITIALIZATION_PERIOD)?,
        autoscaler_initial_readiness_delay: flags.get(INITIAL_READINESS_DELAY)?,
        node_monitor_period: period(flags, MONITOR_PERIOD)?,
        node_eviction_rate: flags.get(EVICTION_RATE)?,
        secondary_node_eviction_rate: flags.get(SECONDARY_EVICTION_RATE)?,
        large_cluster_size_threshold: flags.get(LARGE_CLUSTER_SIZE)?,
        unhealthy_zone_threshold: flags.get(UNHEALTHY_ZONE_THRESHOLD)?,
        max_endpoints_per_slice: endpoint_count(flags, ENDPOINTS_PER_SLICE)?,
        mirroring_max_endpoints_per_subset: endpoint_count(flags, ENDPOINTS_PER_SUBSET)?,
        legacy_token_clean_up_period: period(flags, TOKEN_CLEAN_UP_PERIOD)?,
        force_detach_on_timeout: !flags.get(DISABLE_FORCE_DETACH)?,
        dynamic_provisioning: flags.get(DYNAMIC_PROVISIONING)?,
        ..Tuning::default()
    })
}

/// Reads a duration that must not be zero.
pub fn period(flags: &Flags, flag: TypedFlag<Duration>) -> Result<Duration, flags::Error> {
    match flags.get(flag)? {
        Duration::ZERO => Err(flag.invalid("0", "it must be greater than zero")),
        period => Ok(period),
    }
}

fn endpoint_count(flags: &Flags, flag: TypedFlag<usize>) -> Result<usize, flags::Error> {
    match flags.get(flag)? {
        count @ 1..=ENDPOINTS_MAX => Ok(count),
        count => Err(flag.invalid(&count.to_string(), &format!("it must be between 1 and {ENDPOINTS_MAX}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuning_from(arguments: &[&str]) -> Result<Tuning, flags::Error> {
        tuning(&Flags::parse(FLAGS, arguments.iter().map(|text| (*text).to_owned()))?)
    }

    #[test]
    fn the_declared_defaults_are_the_librarys() {
        assert_eq!(tuning_from(&[]).unwrap(), Tuning::default());
    }

    #[test]
    fn each_flag_sets_its_own_field() {
        for (flag, field) in [
            ("--disable-force-detach-on-timeout", "force_detach_on_timeout: false"),
            ("--enable-dynamic-provisioning=false", "dynamic_provisioning: false"),
            ("--horizontal-pod-autoscaler-cpu-initialization-period=0", "cpu_initialization_period: 0ns"),
            ("--horizontal-pod-autoscaler-downscale-stabilization=1m0s", "downscale_stabilization: 60s"),
            ("--horizontal-pod-autoscaler-initial-readiness-delay=7s", "initial_readiness_delay: 7s"),
            ("--horizontal-pod-autoscaler-sync-period=7s", "autoscaler_sync_period: 7s"),
            ("--horizontal-pod-autoscaler-tolerance=0.7", "autoscaler_tolerance: 0.7"),
            ("--large-cluster-size-threshold=7", "large_cluster_size_threshold: 7"),
            ("--legacy-service-account-token-clean-up-period=7s", "legacy_token_clean_up_period: 7s"),
            ("--max-endpoints-per-slice=7", "max_endpoints_per_slice: 7"),
            ("--mirroring-max-endpoints-per-subset=7", "max_endpoints_per_subset: 7"),
            ("--node-eviction-rate=0.7", " node_eviction_rate: 0.7"),
            ("--node-monitor-period=7s", "node_monitor_period: 7s"),
            ("--secondary-node-eviction-rate=0.7", "secondary_node_eviction_rate: 0.7"),
            ("--unhealthy-zone-threshold=0.7", "unhealthy_zone_threshold: 0.7"),
        ] {
            assert!(format!("{:?}", tuning_from(&[flag]).unwrap()).contains(field), "{flag}");
        }
    }

    #[test]
    fn values_that_cannot_work_are_refused_by_name() {
        for (name, value) in [
            ("--horizontal-pod-autoscaler-sync-period", "0"),
            ("--horizontal-pod-autoscaler-tolerance", "10%"),
            ("--max-endpoints-per-slice", "0"),
            ("--mirroring-max-endpoints-per-subset", "1001"),
            ("--node-monitor-period", "0s"),
        ] {
            let error = tuning_from(&[&format!("{name}={value}")]).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}
