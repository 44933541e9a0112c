//! The depth-first search for devices that satisfy all requests together. It keeps its own stack, because a pod may
//! request any number of devices.

use std::{
    collections::{HashMap, HashSet},
    ptr,
};

use api_types::{
    Str,
    resource::{DeviceAttribute, DeviceConstraint, ResourceClaim},
};
use schema::Quantity;

use super::{
    AllocationError, NodeDevice, RESULTS_MAX,
    requests::{Alternative, Candidate, Request},
};
use crate::cache::{Devices, Pool, consumed_counters};

/// Checking this many of a claim's constraints, or of the request names in them, costs as much as a step.
const CONSTRAINT_ITEMS_PER_STEP: usize = 8;

/// A device that was chosen for a request.
pub struct Pick<'a> {
    pub claim: usize,
    pub request: &'a Alternative<'a>,
    pub candidate: &'a Candidate<'a>,
    cursor: Cursor,
}

/// A position in the search.
#[derive(Clone, Copy, Default)]
struct Cursor {
    request: usize,
    alternative: usize,
    /// The number of devices that the alternative has so far.
    found: usize,
    /// Candidates are picked in ascending order, so that no set of devices is tried twice.
    candidate: usize,
}

struct Search<'a> {
    claims: &'a [&'a ResourceClaim],
    /// What the allocated devices leave of each pool's counters.
    counters: HashMap<*const Pool, HashMap<(Str, Str), Quantity>>,
    picks: Vec<Pick<'a>>,
}

/// Returns the first solution in the order of the requests, or `None` if there is none. `steps` is counted down.
pub fn run<'a>(
    cache: &Devices,
    claims: &'a [&'a ResourceClaim],
    requests: &'a [Request<'a>],
    devices: &[NodeDevice<'_>],
    steps: &mut usize,
) -> Result<Option<Vec<Pick<'a>>>, AllocationError> {
    if has_too_few_devices(requests) {
        return Ok(None);
    }
    let mut search = Search { claims, counters: HashMap::new(), picks: Vec::new() };
    for found in devices.iter().filter(|found| !found.device.consumes_counters.is_empty()) {
        search.counters.entry(ptr::from_ref(found.pool)).or_insert_with(|| free_counters(cache, found.pool));
    }
    let mut cursor = Cursor::default();
    while let Some(request) = requests.get(cursor.request) {
        let alternative = request.alternatives.get(cursor.alternative);
        let pick = alternative.map(|alternative| search.next_pick(request.claim, alternative, cursor, steps));
        cursor = match pick.transpose()? {
            Some(Some(pick)) => {
                let next = if cursor.found + 1 == pick.request.count {
                    Cursor { request: cursor.request + 1, ..Cursor::default() }
                } else {
                    Cursor { found: cursor.found + 1, candidate: pick.cursor.candidate + 1, ..cursor }
                };
                search.picks.push(pick);
                next
            }
            Some(None) if cursor.found == 0 => Cursor { alternative: cursor.alternative + 1, candidate: 0, ..cursor },
            _ => match search.picks.pop() {
                Some(last) => Cursor { candidate: last.cursor.candidate + 1, ..last.cursor },
                None => return Ok(None),
            },
        };
    }
    Ok(Some(search.picks))
}

/// Recognizes the common failure for which the search would try every permutation: the requests that need devices to
/// themselves need more than they can choose from together.
fn has_too_few_devices(requests: &[Request<'_>]) -> bool {
    let mut needed = 0usize;
    let mut devices = HashSet::new();
    for request in requests {
        let candidates = request.alternatives.iter().flat_map(|alternative| &alternative.candidates);
        let Ok(candidates) = candidates.map(Result::as_ref).collect::<Result<Vec<_>, _>>() else { return false };
        if !request.alternatives.iter().any(|alternative| alternative.has_admin_access)
            && !candidates.iter().any(|candidate| candidate.device.is_shareable())
        {
            needed = needed.saturating_add(request.alternatives.iter().map(|own| own.count).min().unwrap_or(0));
            devices.extend(candidates.iter().map(|candidate| ptr::from_ref(candidate.device)));
        }
    }
    needed > devices.len()
}

/// Devices on other nodes may draw on the same counters.
fn free_counters(cache: &Devices, pool: &Pool) -> HashMap<(Str, Str), Quantity> {
    let mut free = pool.counters.clone();
    let allocated = pool.devices().filter(|(slice, device)| cache.uses(slice, device).next().is_some());
    for (counter, amount) in allocated.flat_map(|(_, device)| consumed_counters(device)) {
        *free.entry(counter).or_default() -= amount;
    }
    free
}

impl<'a> Search<'a> {
    /// The first candidate from the cursor on that fits with the picks so far, and leaves enough candidates after it.
    fn next_pick(
        &self,
        claim: usize,
        request: &'a Alternative<'a>,
        cursor: Cursor,
        steps: &mut usize,
    ) -> Result<Option<Pick<'a>>, AllocationError> {
        let missing = request.count - cursor.found;
        let mut spend = |cost: usize| {
            *steps = steps.saturating_sub(cost);
            if *steps == 0 { Err(AllocationError::StepLimit) } else { Ok(()) }
        };
        spend(1)?;
        if missing > RESULTS_MAX - self.picks_of(claim).count() {
            return Ok(None);
        }
        let constraints = &self.claims[claim].spec.devices.constraints;
        let items: usize = constraints.iter().map(|constraint| 1 + constraint.requests.len()).sum();
        for (index, candidate) in request.candidates.iter().enumerate().skip(cursor.candidate) {
            let candidate = candidate.as_ref().map_err(AllocationError::clone)?;
            if request.candidates.len() - index < missing {
                continue;
            }
            spend((1 + self.picks.len()) * (1 + items / CONSTRAINT_ITEMS_PER_STEP))?;
            let pick = Pick { claim, request, candidate, cursor: Cursor { candidate: index, ..cursor } };
            if self.is_free(&pick) && constraints.iter().all(|constraint| self.satisfies(&pick, constraint)) {
                return Ok(Some(pick));
            }
        }
        Ok(None)
    }

    /// The claim's picks are the last ones.
    fn picks_of(&self, claim: usize) -> impl Iterator<Item = &Pick<'a>> {
        self.picks.iter().rev().take_while(move |pick| pick.claim == claim)
    }

    fn is_free(&self, pick: &Pick<'_>) -> bool {
        let found = pick.candidate.device;
        let is_same =
            |other: &&Pick<'_>| ptr::eq(other.candidate.device.device, found.device) && other.is_in(found.pool);
        if !found.is_shareable() && self.picks_of(pick.claim).any(|other| is_same(&other)) {
            return false;
        }
        if pick.request.has_admin_access {
            return true;
        }
        let users: Vec<_> = self.consuming_picks().filter(is_same).collect();
        let has_capacity = pick.candidate.consumed.iter().all(|(name, amount)| {
            let picked: Quantity = users.iter().map(|user| user.candidate.consumed.amount(name)).sum();
            let total = found.device.capacity.get(name).map(|capacity| *capacity.value).unwrap_or_default();
            found.consumed.amount(name) + picked + **amount <= total
        });
        // A shared device takes its counters once.
        let has_counters = || found.is_in_use || !users.is_empty() || self.has_counters_for(found);
        (found.is_shareable() || users.is_empty()) && has_capacity && has_counters()
    }

    fn consuming_picks(&self) -> impl Iterator<Item = &Pick<'a>> {
        self.picks.iter().filter(|pick| !pick.request.has_admin_access)
    }

    fn has_counters_for(&self, found: &NodeDevice<'_>) -> bool {
        let Some(free) = self.counters.get(&ptr::from_ref(found.pool)) else { return true };
        let mut needed: HashMap<_, _> = consumed_counters(found.device).collect();
        let mut seen = HashSet::new();
        for other in self.consuming_picks().filter(|other| other.is_in(found.pool)).map(|other| other.candidate.device)
        {
            if !other.is_in_use && seen.insert(&other.device.name) {
                for (counter, amount) in consumed_counters(other.device) {
                    needed.entry(counter).and_modify(|sum| *sum += amount);
                }
            }
        }
        needed.iter().all(|(counter, amount)| free.get(counter).is_some_and(|free| amount <= free))
    }

    fn satisfies(&self, pick: &Pick<'_>, constraint: &DeviceConstraint) -> bool {
        if !pick.request.is_among(&constraint.requests) {
            return true;
        }
        // A constraint of a type that this version does not know is never satisfied.
        let Some(name) = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref()) else {
            return false;
        };
        let Some(value) = attribute(pick.candidate.device, name) else { return false };
        let mut others = self.picks_of(pick.claim).filter(|other| other.request.is_among(&constraint.requests));
        others.all(|other| {
            (attribute(other.candidate.device, name) == Some(value)) == constraint.match_attribute.is_some()
        })
    }
}

impl Pick<'_> {
    fn is_in(&self, pool: &Pool) -> bool {
        ptr::eq(self.candidate.device.pool, pool)
    }
}

/// A device may leave out its driver's domain.
fn attribute<'a>(found: &NodeDevice<'a>, name: &str) -> Option<&'a DeviceAttribute> {
    let short = || name.split_once('/').filter(|(domain, _)| found.slice.spec.driver == *domain);
    found.device.attributes.get(name).or_else(|| found.device.attributes.get(short()?.1))
}
