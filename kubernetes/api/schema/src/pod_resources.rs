//! A pod's total requests and limits (`component-helpers/resource`), and its QoS class.
//!
//! The rules are written over the [`PodResources`] trait, so that the API server's JSON pods ([`JsonPod`]) and the typed
//! pods of the other components get the same results.

mod json;
mod qos;

use std::collections::BTreeMap;

pub use json::{JsonPod, quantity};
pub use qos::{QosClass, compute_qos_class};

use crate::Quantity;

/// Quantities by resource name. The names are borrowed from the pod.
pub type ResourceList<'a> = BTreeMap<&'a str, Quantity>;

/// Selects the requests or the limits of a `ResourceRequirements`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Requests,
    Limits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerType {
    Regular,
    /// An init container that runs to completion.
    Init,
    /// An init container with `restartPolicy: Always`.
    Sidecar,
}

/// A container with its requests or its limits.
#[derive(Debug)]
pub struct ContainerResources<'a> {
    pub name: &'a str,
    pub container_type: ContainerType,
    pub resources: ResourceList<'a>,
}

/// The resources that the kubelet reports for a container or a pod.
#[derive(Debug)]
pub struct StatusResources<'a> {
    /// The requests or the limits in the status's `resources`.
    pub actuated: ResourceList<'a>,
    /// The status's `allocatedResources`.
    pub allocated: ResourceList<'a>,
}

/// The parts of a pod that determine its resources.
pub trait PodResources {
    /// The regular containers, then the init containers in the order of the spec.
    fn containers(&self, side: Side) -> impl Iterator<Item = ContainerResources<'_>>;
    /// `spec.resources`, or `None` if that field is unset.
    fn pod_level(&self, side: Side) -> Option<ResourceList<'_>>;
    /// `spec.overhead`.
    fn overhead(&self) -> ResourceList<'_>;
    /// The status of a regular or init container, or `None` if it has no `resources`.
    fn container_status(&self, name: &str, side: Side) -> Option<StatusResources<'_>>;
    /// The pod-level status, or `None` if `status.resources` is unset.
    fn pod_level_status(&self, side: Side) -> Option<StatusResources<'_>>;
    /// Whether the `PodResizePending` condition has the reason `Infeasible`.
    fn is_resize_infeasible(&self) -> bool;
}

/// Options for [`total`]. The default counts the spec, including pod-level resources and overhead.
#[derive(Debug, Clone, Copy, Default)]
pub struct PodResourcesOptions<'a> {
    /// Also count the resources in the container statuses, which differ from the spec during an in-place resize.
    pub use_status_resources: bool,
    /// With `use_status_resources`, do the same for pod-level resources. Upstream calls this option
    /// `InPlacePodLevelResourcesVerticalScalingEnabled`.
    pub use_pod_level_status_resources: bool,
    pub exclude_overhead: bool,
    pub skip_pod_level_resources: bool,
    /// Requests to assume for a container that does not set them. An explicit zero is kept.
    pub non_missing_container_requests: &'a [(&'a str, Quantity)],
}

/// Whether `spec.resources` may contain this resource.
pub fn is_supported_pod_level_resource(name: &str) -> bool {
    name == "cpu" || name == "memory" || name.starts_with("hugepages-")
}

/// Upstream's `PodRequests` and `PodLimits`. A pod-level value replaces the containers' aggregate for that resource.
pub fn total<'a>(pod: &'a impl PodResources, side: Side, options: &PodResourcesOptions<'a>) -> ResourceList<'a> {
    let mut total = aggregate_containers(pod, side, options);
    if !options.skip_pod_level_resources
        && let Some(spec) = pod.pod_level(side)
    {
        let use_status = options.use_status_resources && options.use_pod_level_status_resources;
        let status = if use_status { pod.pod_level_status(side) } else { None };
        let effective = effective(pod, side, spec.clone(), status);
        for name in spec.into_keys().filter(|name| is_supported_pod_level_resource(name)) {
            total.insert(name, effective.get(name).copied().unwrap_or_default());
        }
    }
    if !options.exclude_overhead {
        let mut overhead = pod.overhead();
        if side == Side::Limits {
            // A missing or zero limit means unlimited, and overhead must not turn that into a limit.
            overhead.retain(|name, _| total.get(name).is_some_and(|limit| !limit.is_zero()));
        }
        add(&mut total, &overhead);
    }
    total
}

/// The steps of an in-place resize, at each of which a container may have other resources.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Desired,
    Allocated,
    Actuated,
}

/// Upstream's `AggregateContainerRequests` and `AggregateContainerLimits`: the most that the containers need at once.
///
/// During a resize the containers are summed for each stage, and the largest sum counts. A resize that moves resources
/// from one container to another therefore needs no more room.
pub(crate) fn aggregate_containers<'a>(
    pod: &'a impl PodResources,
    side: Side,
    options: &PodResourcesOptions<'a>,
) -> ResourceList<'a> {
    if !options.use_status_resources {
        return aggregate(pod.containers(side), side, options);
    }
    let at_stage = |stage: Stage| {
        let containers = pod.containers(side).map(move |container| ContainerResources {
            resources: resources_at(pod, container.name, container.resources, side, stage),
            ..container
        });
        aggregate(containers, side, options)
    };
    // An infeasible resize will not be applied.
    let mut largest = if pod.is_resize_infeasible() { ResourceList::new() } else { at_stage(Stage::Desired) };
    max(&mut largest, &at_stage(Stage::Actuated));
    if side == Side::Requests {
        max(&mut largest, &at_stage(Stage::Allocated));
    }
    largest
}

/// A container's resources at one stage. What its status does not report is taken from the stage before.
fn resources_at<'a>(
    pod: &'a impl PodResources,
    name: &str,
    desired: ResourceList<'a>,
    side: Side,
    stage: Stage,
) -> ResourceList<'a> {
    if stage == Stage::Desired {
        return desired;
    }
    match pod.container_status(name, side) {
        Some(status) if stage == Stage::Actuated && !status.actuated.is_empty() => status.actuated,
        Some(status) if side == Side::Requests && !status.allocated.is_empty() => status.allocated,
        Some(_) if pod.is_resize_infeasible() => ResourceList::new(),
        _ => desired,
    }
}

/// Regular containers and sidecars run together. Before that, each init container runs alongside the sidecars that
/// precede it.
fn aggregate<'a>(
    containers: impl Iterator<Item = ContainerResources<'a>>,
    side: Side,
    options: &PodResourcesOptions<'a>,
) -> ResourceList<'a> {
    let mut running = ResourceList::new();
    let mut sidecars = ResourceList::new();
    let mut init_peak = ResourceList::new();
    for ContainerResources { container_type, mut resources, .. } in containers {
        if side == Side::Requests {
            for (resource, assumed) in options.non_missing_container_requests {
                resources.entry(resource).or_insert(*assumed);
            }
        }
        match container_type {
            ContainerType::Regular => add(&mut running, &resources),
            ContainerType::Sidecar => {
                add(&mut running, &resources);
                add(&mut sidecars, &resources);
            }
            ContainerType::Init => {
                // For a resource that this container does not use, `running` has at least the sidecars' sum.
                for (name, own) in &mut resources {
                    if let Some(of_sidecars) = sidecars.get(name) {
                        *own += *of_sidecars;
                    }
                }
                max(&mut init_peak, &resources);
            }
        }
    }
    max(&mut running, &init_peak);
    running
}

/// During a resize any of the desired, actuated and allocated values may be in use, so the largest counts. An
/// infeasible resize will not be applied, so its desired values are ignored.
fn effective<'a>(
    pod: &impl PodResources,
    side: Side,
    spec: ResourceList<'a>,
    status: Option<StatusResources<'a>>,
) -> ResourceList<'a> {
    let Some(status) = status else { return spec };
    let mut effective = if pod.is_resize_infeasible() { ResourceList::new() } else { spec };
    max(&mut effective, &status.actuated);
    if side == Side::Requests {
        max(&mut effective, &status.allocated);
    }
    effective
}

fn add<'a>(list: &mut ResourceList<'a>, other: &ResourceList<'a>) {
    for (name, quantity) in other {
        list.entry(name).and_modify(|sum| *sum += *quantity).or_insert(*quantity);
    }
}

/// On a tie `list` keeps its quantity, and with it the format in which the result is printed.
fn max<'a>(list: &mut ResourceList<'a>, other: &ResourceList<'a>) {
    for (name, quantity) in other {
        let largest = list.entry(name).or_insert(*quantity);
        if quantity > largest {
            *largest = *quantity;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn printed(pod: &Value, side: Side, options: PodResourcesOptions<'_>) -> String {
        let pod = JsonPod::new(pod);
        let items = total(&pod, side, &options).into_iter().map(|(name, quantity)| format!("{name}={quantity}"));
        items.collect::<Vec<_>>().join(",")
    }

    fn cpu(request: &str) -> Value {
        json!({"requests": {"cpu": request}})
    }

    fn with_status() -> PodResourcesOptions<'static> {
        PodResourcesOptions { use_status_resources: true, ..Default::default() }
    }

    #[test]
    fn init_containers_run_alongside_earlier_sidecars() {
        let mut pod = json!({"spec": {
            "initContainers": [
                {"name": "a", "resources": cpu("700m")},
                {"name": "b", "resources": cpu("100m"), "restartPolicy": "Always"},
                {"name": "c", "resources": {"requests": {"cpu": "650m", "memory": "1Mi"}}},
            ],
            "containers": [{"name": "d", "resources": cpu("200m")}, {"name": "e"}],
        }});
        assert_eq!(printed(&pod, Side::Requests, Default::default()), "cpu=750m,memory=1Mi");
        pod["spec"]["containers"][1]["resources"] = cpu("500m");
        assert_eq!(printed(&pod, Side::Requests, Default::default()), "cpu=800m,memory=1Mi");
    }

    #[test]
    fn overhead_is_added_to_all_requests_but_only_to_nonzero_limits() {
        let pod = json!({"spec": {
            "containers": [{"resources": {"limits": {"cpu": "1", "memory": "0"}}}],
            "overhead": {"cpu": "10m", "memory": "1Mi", "ephemeral-storage": "1Gi"},
        }});
        assert_eq!(printed(&pod, Side::Requests, Default::default()), "cpu=10m,ephemeral-storage=1Gi,memory=1Mi");
        assert_eq!(printed(&pod, Side::Limits, Default::default()), "cpu=1010m,memory=0");
        let options = PodResourcesOptions { exclude_overhead: true, ..Default::default() };
        assert_eq!(printed(&pod, Side::Limits, options), "cpu=1,memory=0");
    }

    #[test]
    fn supported_pod_level_resources_replace_the_aggregate() {
        let pod = json!({
            "spec": {
                "resources": {"requests": {"cpu": "1", "example.com/gpu": "9"}},
                "containers": [{"resources": {"requests": {"cpu": "100m", "example.com/gpu": "2"}}}],
            },
            "status": {"resources": cpu("3")},
        });
        assert_eq!(printed(&pod, Side::Requests, with_status()), "cpu=1,example.com/gpu=2");
        let options = PodResourcesOptions { use_pod_level_status_resources: true, ..with_status() };
        assert_eq!(printed(&pod, Side::Requests, options), "cpu=3,example.com/gpu=2");
        let options = PodResourcesOptions { skip_pod_level_resources: true, ..options };
        assert_eq!(printed(&pod, Side::Requests, options), "cpu=100m,example.com/gpu=2");
    }

    #[test]
    fn a_resize_counts_the_largest_value_unless_it_is_infeasible() {
        let both = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
        let mut pod = json!({
            "spec": {"containers": [{"name": "a", "resources": both("1")}]},
            "status": {"containerStatuses": [{"name": "a", "resources": both("2"), "allocatedResources": {"cpu": "3"}}]},
        });
        let totals = |pod: &Value| [Side::Requests, Side::Limits].map(|side| printed(pod, side, with_status()));
        assert_eq!(printed(&pod, Side::Requests, Default::default()), "cpu=1");
        assert_eq!(totals(&pod), ["cpu=3", "cpu=2"]);
        pod["spec"]["containers"][0]["resources"] = both("9");
        assert_eq!(totals(&pod), ["cpu=9", "cpu=9"]);
        pod["status"]["conditions"] = json!([{"type": "PodResizePending", "reason": "Infeasible"}]);
        assert_eq!(totals(&pod), ["cpu=3", "cpu=2"]);
    }

    #[test]
    fn a_resize_that_moves_resources_between_containers_needs_no_more_room() {
        let status = |name: &str, request: &str| json!({"name": name, "resources": cpu(request), "allocatedResources": {"cpu": request}});
        let pod = json!({
            "spec": {"containers": [{"name": "a", "resources": cpu("1")}, {"name": "b", "resources": cpu("3")}]},
            "status": {"containerStatuses": [status("a", "3"), status("b", "1")]},
        });
        assert_eq!(printed(&pod, Side::Requests, with_status()), "cpu=4");
    }

    #[test]
    fn the_status_of_an_init_container_counts() {
        let pod = json!({
            "spec": {"initContainers": [{"name": "a", "resources": cpu("1")}]},
            "status": {"initContainerStatuses": [{"name": "a", "resources": cpu("2")}]},
        });
        assert_eq!(printed(&pod, Side::Requests, with_status()), "cpu=2");
    }

    #[test]
    fn assumed_requests_apply_only_where_a_container_has_none() {
        let pod = json!({
            "spec": {"containers": [{"name": "a"}, {"name": "b", "resources": cpu("0")}, {"name": "c"}]},
            "status": {"containerStatuses": [{"name": "c", "resources": cpu("500m")}]},
        });
        let assumed = [("cpu", Quantity::milli(100))];
        let options = PodResourcesOptions { non_missing_container_requests: &assumed, ..with_status() };
        assert_eq!(printed(&pod, Side::Requests, options), "cpu=600m");
        assert_eq!(printed(&pod, Side::Limits, options), "");
    }
}
