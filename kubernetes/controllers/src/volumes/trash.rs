//! The trash: a released local-path volume keeps its data for a while, so that a deleted claim can be brought back.
//!
//! ```text
//! claim deleted ──> TRASHED_UNTIL ──> time is up, or disk pressure ──> AWAITS_REMOVAL ──> deleted ──> remover
//! ```
//!
//! The volume keeps its `claimRef` with the uid, so no other claim can bind to it. It leaves the trash when that uid
//! is removed or its policy becomes Retain. The deletion has the resource version as a precondition, so it cannot
//! overtake either change.

use std::time::Duration;

use api_client::{DeleteOptions, Delta, Key, Patch};
use api_types::{
    ApiObject, Str,
    core::{Node, NodeConditionType, PersistentVolume, PersistentVolumePhase},
};
use serde_json::json;
use time::OffsetDateTime;
use tokio::time::Instant;

use super::{local_path, remover, with_phase};
use crate::{
    objects::status::until,
    runner::{Controller, Event, Plan, Planned, View, Watch, Write},
};

/// The longest wait for a volume whose time seems to be up when this process first sees it, as after a start with a
/// wrong date.
const CLOCK_GRACE: Duration = Duration::from_secs(3600);
/// The longest time between two looks at the wall clock.
const CHECK_PERIOD: Duration = Duration::from_secs(3600);
/// The node annotation which tells the kubelet that disk space can be freed without an eviction.
const HAS_TRASH: &str = "rudder.io/has-trash";

/// The settings of the volume controllers.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct VolumeOptions {
    /// How long a local-path volume keeps its data after its claim is deleted. Zero turns the trash off.
    pub trash_retention: Duration,
}

impl Default for VolumeOptions {
    fn default() -> Self {
        Self { trash_retention: Duration::from_secs(24 * 3600) }
    }
}

/// A volume's time in the trash on the wall clock and on the monotonic one. Both must be up, so that a wall clock that
/// jumps empties no trash.
#[derive(Clone, Copy)]
pub struct Countdown {
    until: OffsetDateTime,
    ends: Instant,
}

impl Countdown {
    /// Continues the countdown of the last plan, or starts one. `None` if the volume has no valid time.
    pub fn of(volume: &PersistentVolume, retention: Duration, view: &View, now: OffsetDateTime) -> Option<Self> {
        let time = schema::time::parse(volume.annotation(local_path::TRASHED_UNTIL)?)?;
        let running = view.state::<Self>().copied().filter(|running| running.until == time);
        // A wall clock that is years behind must not keep the data for years after it is corrected.
        let left = until(time, now).unwrap_or(CLOCK_GRACE).min(retention);
        Some(running.unwrap_or(Self { until: time, ends: Instant::now() + left }))
    }

    fn left(self, now: OffsetDateTime) -> Option<Duration> {
        let monotonic = self.ends.checked_duration_since(Instant::now()).filter(|left| !left.is_zero());
        until(self.until, now).max(monotonic)
    }
}

/// Puts a released volume into the trash, or keeps it there. `None` if its data is to be removed.
pub fn keep(
    volume: &PersistentVolume,
    countdown: Option<Countdown>,
    retention: Duration,
    view: &View,
    now: OffsetDateTime,
) -> Option<Plan> {
    // Data that a remover has been at is not worth keeping, and must not be brought back as if it were whole.
    if volume.is_deleted() || remover::find(volume.name(), view).is_some() || remover::has_failed(volume) {
        return None;
    }
    let Some(countdown) = countdown else {
        let is_wanted = !retention.is_zero() && !local_path::is_ephemeral(volume);
        return is_wanted.then(|| put(volume, retention, now).into());
    };
    let node = view.get::<Node>("", local_path::node_name(volume));
    if volume.annotation(local_path::AWAITS_REMOVAL).is_some() || node.is_some_and(|node| has_disk_pressure(&node)) {
        return None;
    }
    let mut plan = Plan::none();
    plan.requeue_after(countdown.left(now)?.min(CHECK_PERIOD));
    if !remover::is_removable(volume) {
        plan.write(Write::update_status(with_phase(volume, PersistentVolumePhase::Released, "")));
    }
    Some(plan)
}

fn put(volume: &PersistentVolume, retention: Duration, now: OffsetDateTime) -> Write {
    let time = schema::time::format(now.saturating_add(retention.try_into().unwrap_or(time::Duration::MAX)));
    let message = format!("The claim is deleted. Its data is kept until {time}, or until the node lacks disk space");
    let mut trashed = without_annotations(volume);
    trashed.metadata.annotations.insert(local_path::TRASHED_UNTIL, time);
    Write::update(trashed).on_success(Event::normal(volume, "VolumeTrashed", message))
}

/// The next write that takes a volume out of the trash for the removal of its data.
pub fn empty(volume: &PersistentVolume) -> Write {
    if volume.annotation(local_path::AWAITS_REMOVAL).is_none() {
        let mut volume = volume.clone();
        volume.metadata.annotations.insert(local_path::AWAITS_REMOVAL, "true");
        return Write::update(volume);
    }
    let resource_version = Some(volume.resource_version().to_owned());
    Write::delete_with(volume, DeleteOptions { resource_version, ..DeleteOptions::default() })
}

/// Removes the annotations from a volume that has been rescued. They would shorten its next time in the trash.
pub fn forget(volume: &PersistentVolume) -> Option<Write> {
    let keys = [local_path::TRASHED_UNTIL, local_path::AWAITS_REMOVAL];
    let is_annotated = keys.iter().any(|key| volume.annotation(key).is_some());
    (is_annotated && !volume.is_deleted()).then(|| Write::update(without_annotations(volume)))
}

fn without_annotations(volume: &PersistentVolume) -> PersistentVolume {
    let mut volume = volume.clone();
    volume.metadata.annotations.remove(local_path::TRASHED_UNTIL);
    volume.metadata.annotations.remove(local_path::AWAITS_REMOVAL);
    volume
}

pub fn has_disk_pressure(node: &Node) -> bool {
    node.status.conditions.is_true(NodeConditionType::DiskPressure)
}

/// Annotates each node that has volumes in the trash or being removed. A kubelet may not read those volumes, and the
/// binder may not write to nodes.
pub struct NodeTrash;

impl Controller for NodeTrash {
    fn watches(&self) -> Vec<Watch> {
        let volumes = Watch::new(|delta: &Delta<PersistentVolume>, _: &View| {
            delta.states().flat_map(removable_by_node).map(|node| Key::new("", node)).collect()
        });
        vec![Watch::each::<Node>(), volumes]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let Some(node) = view.by_key::<Node>(key) else { return Ok(Plan::none()) };
        let wanted = (view.count_by_index(removable_by_node, node.name()) > 0).then_some("true");
        if node.annotation(HAS_TRASH) == wanted {
            return Ok(Plan::none());
        }
        Ok(Write::patch(&*node, Patch::Merge(json!({"metadata": {"annotations": {HAS_TRASH: wanted}}}))).into())
    }
}

#[inline(never)]
fn removable_by_node(volume: &PersistentVolume) -> Vec<Str> {
    if remover::is_removable(volume) { vec![local_path::node_name(volume).into()] } else { Vec::new() }
}
