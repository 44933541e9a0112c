//! Which claims on a short disk are stopped, as pure functions.
//!
//! Stopping a claim's pods frees none of its space, so the rule does not wait for the disk to recover. It limits what
//! is taken: **no claim runs that has taken more, beyond its request, than the disk has left.** All its excess counts
//! against the claim that is furthest over. For the others only what they have added since the disk ran short counts,
//! so they go on if they are not the ones that fill it.
//!
//! Requests may add up to more than the disk. So a claim within its request is stopped too, as a last resort, if it is
//! the one that takes the very end of the disk.

use std::path::Path;

use schema::{Format, Quantity};

use crate::{
    disk::Disk,
    options::eviction::Amount,
    volume::ledger::{Claim, Resource, Space, Stop},
};

/// The threshold of a disk to which the kubelet's own do not apply.
const SEPARATE_THRESHOLD: Amount = Amount::Fraction(0.05);
/// A share of a small disk is too little for the store and for pods to start. It keeps this, or an eighth.
const FLOOR_MIN: Space = Space { bytes: 256 << 20, inodes: 16_384 };
/// It is less than what a start frees of a server's reserve, so that a claim which takes that is noticed.
const SLACK_MAX: i64 = 8 << 20;

/// The state of a disk. It is short while less than `floor` is available.
#[derive(Clone, Copy, Debug)]
pub struct Level {
    pub capacity: Space,
    pub available: Space,
    pub floor: Space,
}

impl Level {
    /// `thresholds` are those for eviction, if the disk is the kubelet's.
    pub fn new(disk: Disk, thresholds: Option<&[(Resource, Amount)]>) -> Self {
        let capacity = Space { bytes: disk.capacity, inodes: disk.inodes };
        let separate = Resource::ALL.map(|resource| (resource, SEPARATE_THRESHOLD));
        let floor = Space::from_fn(|resource| {
            let all = capacity.of(resource);
            // Some file systems have no inode limit.
            let own = thresholds.unwrap_or(&separate).iter().filter(|(of, _)| *of == resource && all > 0);
            own.map(|(_, least)| least.of(all)).fold(FLOOR_MIN.of(resource).min(all / 8), i64::max)
        });
        Self { capacity, available: Space { bytes: disk.available, inodes: disk.inodes_free }, floor }
    }

    pub fn is_short(&self, resource: Resource) -> bool {
        self.available.of(resource) < self.floor.of(resource)
    }

    /// What must be available for stopped claims to run again. At the floor itself they would be stopped again at once.
    pub fn recovery(&self, resource: Resource) -> i64 {
        self.floor.of(resource).saturating_add(self.floor.of(resource) / 8)
    }

    pub fn has_recovered(&self, resource: Resource) -> bool {
        self.available.of(resource) >= self.recovery(resource)
    }

    /// An amount that is too small to matter on this disk.
    pub fn trifle(&self, resource: Resource) -> i64 {
        self.floor.of(resource) / 16
    }

    /// The growth that stops no claim within its request, and that needs no new measurement.
    pub fn slack(&self, resource: Resource) -> i64 {
        self.trifle(resource).min(SLACK_MAX)
    }

    /// A claim requests the same share of the disk's inodes as of its bytes.
    fn request(&self, claim: &Claim, resource: Resource) -> i64 {
        let share = i128::from(claim.request) * i128::from(self.capacity.of(resource));
        i64::try_from(share / i128::from(self.capacity.bytes.max(1))).unwrap_or(i64::MAX)
    }

    /// How far the claim is over its request. `None` if it has not been measured.
    pub fn excess(&self, claim: &Claim, resource: Resource) -> Option<i64> {
        Some(claim.usage?.current.of(resource) - self.request(claim, resource))
    }
}

/// Stops and releases the claims of one disk.
pub fn apply(level: &Level, claims: &mut [&mut Claim]) {
    for claim in claims.iter_mut() {
        let holds = |stop: &Stop| {
            let is_cured = stop.is_over_request && level.excess(claim, stop.resource).is_some_and(|excess| excess <= 0);
            !is_cured && !level.has_recovered(stop.resource)
        };
        let is_released = claim.stop.as_ref().is_some_and(|stop| !holds(stop));
        if is_released {
            claim.stop = None;
            // What it took before must not count against a request that was raised.
            claim.usage.iter_mut().for_each(|usage| usage.baseline = usage.current);
        }
    }
    for resource in Resource::ALL.into_iter().filter(|resource| level.is_short(*resource)) {
        let available = level.available.of(resource);
        let furthest = claims.iter().filter_map(|claim| level.excess(claim, resource)).max();
        for claim in claims.iter_mut().filter(|claim| claim.stop.is_none()) {
            let Some((usage, excess)) = claim.usage.zip(level.excess(claim, resource)) else { continue };
            let growth = usage.current.of(resource) - usage.baseline.of(resource);
            let taken = if Some(excess) == furthest { excess } else { excess.min(growth) };
            let is_over_request = taken > available;
            let takes_the_end =
                available < level.floor.of(resource) / 4 && growth > available.max(level.slack(resource));
            if is_over_request || takes_the_end {
                let message = format!("{}, so the claim's pods are stopped", describe(level, claim, resource));
                claim.stop = Some(Stop { resource, is_over_request: excess > 0, message });
            }
        }
    }
}

fn amount(resource: Resource, value: i64) -> String {
    match resource {
        Resource::Bytes if value >= 1 << 20 => Quantity::new(value >> 20 << 20, Format::Binary).to_string(),
        Resource::Bytes => value.to_string(),
        Resource::Inodes => format!("{value} inodes"),
    }
}

fn describe_disk(level: &Level, claim: &Claim, resource: Resource) -> String {
    let root = claim.directory.parent().unwrap_or(Path::new("/")).display();
    format!("the disk of {root} has less than {} free", amount(resource, level.recovery(resource)))
}

/// Describes a short disk on which no claim is stopped. It names the `furthest` claim only if that exceeds its request.
pub fn describe_shortage(level: &Level, furthest: &Claim, resource: Resource) -> String {
    if level.excess(furthest, resource).is_none_or(|excess| excess > 0) {
        return describe(level, furthest, resource);
    }
    let disk = describe_disk(level, furthest, resource);
    format!("{disk}, though no claim exceeds its request; `rudder volume list` shows directories that no claim uses")
}

/// Names the disk and the claim.
fn describe(level: &Level, claim: &Claim, resource: Resource) -> String {
    let amount = |value: i64| amount(resource, value);
    let name = format!("{}/{}", claim.namespace, claim.name);
    let used = claim.usage.map_or("an unknown amount".into(), |usage| amount(usage.current.of(resource)));
    let request = Quantity::new(claim.request, Format::Binary);
    let share = match resource {
        Resource::Bytes => String::new(),
        Resource::Inodes => format!(", whose share is {}", amount(level.request(claim, resource))),
    };
    format!("{}; the claim {name} uses {used} and requests {request}{share}", describe_disk(level, claim, resource))
}

#[cfg(test)]
mod tests;
