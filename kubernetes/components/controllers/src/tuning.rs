//! The periods, rates, thresholds and switches that kube-controller-manager's flags set.

use std::time::Duration;

/// The defaults are those of kube-controller-manager.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tuning {
    /// The time between two syncs of a HorizontalPodAutoscaler. It must not be zero.
    pub autoscaler_sync_period: Duration,
    /// By how much a usage ratio may differ from 1 without scaling, unless the autoscaler has its own tolerance.
    pub autoscaler_tolerance: f64,
    /// The stabilization window for scaling down, unless the autoscaler has its own.
    pub autoscaler_downscale_stabilization: Duration,
    /// During this time after its start, a pod's CPU usage counts only once the pod is ready.
    pub autoscaler_cpu_initialization_period: Duration,
    /// A pod whose readiness last changed within this time of its start has never been ready.
    pub autoscaler_initial_readiness_delay: Duration,
    /// The time between two checks of a node's heartbeat. It must not be zero.
    pub node_monitor_period: Duration,
    /// How many nodes of a zone get a `NoExecute` taint each second.
    pub node_eviction_rate: f64,
    /// The same in a partially disrupted zone.
    pub secondary_node_eviction_rate: f64,
    /// In a partially disrupted zone of up to this many nodes, evictions stop.
    pub large_cluster_size_threshold: usize,
    /// From this share of unready nodes on, a zone is partially disrupted.
    pub unhealthy_zone_threshold: f64,
    /// The gate `DRADeviceTaintRules`: whether DeviceTaintRules evict pods.
    pub device_taint_rules: bool,
    /// How many endpoints are put into one EndpointSlice. It must be between 1 and 1000.
    pub max_endpoints_per_slice: usize,
    /// How many addresses of an Endpoints subset are mirrored. It must be between 1 and 1000.
    pub mirroring_max_endpoints_per_subset: usize,
    /// An auto-generated token is invalidated after this time without use, and deleted after the same time again.
    pub legacy_token_clean_up_period: Duration,
    /// Whether volumes are detached from an unready node that does not report their unmount.
    pub force_detach_on_timeout: bool,
    /// Whether a claim without a matching volume gets a new one.
    pub dynamic_provisioning: bool,
    /// The gate `HPAScaleToZero`: whether an autoscaler scales up again what it has scaled to zero.
    pub autoscaler_scale_to_zero: bool,
    /// The gate `MaxUnavailableStatefulSet`: whether a StatefulSet may update several pods at a time.
    pub stateful_set_max_unavailable: bool,
    /// The gate `PersistentVolumeClaimUnusedSinceTime`: whether bound claims get the condition `Unused`.
    pub claim_unused_condition: bool,
    /// The gate `StorageVersionMigrator`: whether StorageVersionMigrations are carried out.
    pub storage_version_migration: bool,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            autoscaler_sync_period: Duration::from_secs(15),
            autoscaler_tolerance: 0.1,
            autoscaler_downscale_stabilization: Duration::from_secs(300),
            autoscaler_cpu_initialization_period: Duration::from_secs(300),
            autoscaler_initial_readiness_delay: Duration::from_secs(30),
            node_monitor_period: Duration::from_secs(5),
            node_eviction_rate: 0.1,
            secondary_node_eviction_rate: 0.01,
            large_cluster_size_threshold: 50,
            unhealthy_zone_threshold: 0.55,
            device_taint_rules: true,
            max_endpoints_per_slice: 100,
            mirroring_max_endpoints_per_subset: 1000,
            legacy_token_clean_up_period: Duration::from_secs(365 * 24 * 3600),
            force_detach_on_timeout: true,
            dynamic_provisioning: true,
            autoscaler_scale_to_zero: true,
            stateful_set_max_unavailable: true,
            claim_unused_condition: true,
            storage_version_migration: true,
        }
    }
}
