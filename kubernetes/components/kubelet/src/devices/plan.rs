//! Chooses the devices, CPUs and memory of a pod. It does no I/O and changes nothing, so a pod gets all of them or
//! none, and no lock is held while a plugin is asked.

use std::collections::{BTreeMap, BTreeSet};

use api_types::{
    ApiObject,
    core::{Container, Pod},
};

use super::{
    Error, Managers,
    memory::{self, Block, MemoryMap},
    state::{Allocation, Assignment, DeviceSet, PodAllocation, State},
    topology::{Hint, Units},
};
use crate::{
    hardware::{CpuSet, NumaSet, huge_pages},
    options::managers::TopologyPolicy,
    spec::{self, Role, exclusive},
};

/// The arguments of `GetPreferredAllocation`.
#[derive(Clone, Debug, PartialEq)]
pub struct Question {
    pub resource: String,
    pub available: BTreeSet<String>,
    pub required: BTreeSet<String>,
    pub size: usize,
}

/// The questions that have been asked, each with the plugin's preferred devices.
pub type Answers = [(Question, Vec<String>)];

#[derive(Debug)]
pub enum Stop {
    /// The plan has to be repeated with the answer.
    Ask(Question),
    Refuse(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Refuse(error)
    }
}

/// Amounts by resource name: whole CPUs, bytes, or devices.
type Needs = BTreeMap<String, i64>;

/// Returns the pod's allocation with what its containers still lack, or only what the container `only` lacks.
pub fn plan(
    managers: &Managers,
    state: &State,
    pod: &Pod,
    only: Option<&str>,
    answers: &Answers,
) -> Result<PodAllocation, Stop> {
    let own = state.pods.get(pod.uid()).cloned().unwrap_or_default();
    let mut planner = Planner { managers, state, pod, answers, own };
    let mut containers = Vec::new();
    for (role, container) in spec::containers(pod).filter(|(_, one)| only.is_none_or(|only| one.name == only)) {
        planner.drop_lost_devices(&container.name)?;
        containers.push((role, container.name.as_str(), planner.needs(container)));
    }
    containers.retain(|(_, _, needs)| !needs.is_empty());
    let pod_scope = managers.topology.options.pod_scope && only.is_none();
    let of_pod = if pod_scope { planner.affinity(&peak(&containers), &Allocation::default())? } else { None };
    for (_, name, needs) in &containers {
        let reusable = planner.reusable(name);
        let affinity = if pod_scope { of_pod } else { planner.affinity(needs, &reusable)? };
        planner.allocate(name, needs, &reusable, affinity)?;
    }
    Ok(planner.own)
}

/// The most that the containers need at one time.
fn peak(containers: &[(Role, &str, Needs)]) -> Needs {
    let mut running = Needs::new();
    let mut peak = Needs::new();
    for (role, _, needs) in containers {
        for (resource, amount) in needs {
            let total = running.get(resource).unwrap_or(&0).saturating_add(*amount);
            if *role != Role::Init {
                running.insert(resource.clone(), total);
            }
            peak.entry(resource.clone()).and_modify(|peak| *peak = total.max(*peak)).or_insert(total);
        }
    }
    peak
}

/// Whether two containers of the pod can run at the same time.
fn run_together(pod: &Pod, one: &str, other: &str) -> bool {
    let first = spec::containers(pod).find(|(_, container)| container.name == one || container.name == other);
    first.is_some_and(|(role, _)| role != Role::Init)
}

fn is_memory(resource: &str) -> bool {
    resource == "memory" || resource.starts_with(huge_pages::PREFIX)
}

fn memory_request(needs: &Needs) -> memory::Request {
    needs.iter().filter(|(resource, _)| is_memory(resource)).map(|(name, size)| (name.clone(), *size)).collect()
}

fn count(amount: i64) -> usize {
    usize::try_from(amount).unwrap_or(usize::MAX)
}

fn device_needs(needs: &Needs) -> impl Iterator<Item = (&str, usize)> {
    let devices = needs.iter().filter(|(resource, _)| *resource != "cpu" && !is_memory(resource));
    devices.map(|(resource, amount)| (resource.as_str(), count(*amount)))
}

struct Planner<'a> {
    managers: &'a Managers,
    state: &'a State,
    pod: &'a Pod,
    answers: &'a Answers,
    /// The pod's allocation so far.
    own: PodAllocation,
}

impl Planner<'_> {
    /// A container whose devices did not come back after a reboot gets others.
    fn drop_lost_devices(&mut self, container: &str) -> Result<(), Error> {
        let Some(allocation) = self.own.get_mut(container) else { return Ok(()) };
        for (name, assignment) in allocation.devices.clone().iter().filter(|(_, assignment)| !assignment.confirmed) {
            let (resource, _) = self.state.available(name)?;
            if assignment.devices.keys().any(|id| resource.is_healthy(id) != Some(true)) {
                allocation.devices.remove(name);
            }
        }
        Ok(())
    }

    fn needs(&self, container: &Container) -> Needs {
        let none = Allocation::default();
        let held = self.own.get(container.name.as_str()).unwrap_or(&none);
        let mut needs = Needs::new();
        if self.managers.cpu.is_some() && held.cpus.is_empty() {
            needs.insert("cpu".into(), exclusive::cpus(self.pod, container));
        }
        for (name, quantity) in container.resources.limits.iter() {
            let is_needed = if is_memory(name) {
                self.managers.memory.is_some() && held.memory.is_empty() && exclusive::is_eligible(self.pod)
            } else {
                self.state.resources.contains_key(name.as_str())
                    && !held.devices.contains_key(name.as_str())
                    && !exclusive::claimed_resources(self.pod).any(|claimed| claimed == name.as_str())
            };
            if is_needed {
                needs.insert(name.to_string(), quantity.value());
            }
        }
        needs.retain(|_, amount| *amount > 0);
        needs
    }

    /// The allocations of all containers on the node.
    fn held(&self) -> impl Iterator<Item = &Allocation> {
        let others = self.state.pods.iter().filter(|(uid, _)| *uid != self.pod.uid());
        others.flat_map(|(_, pod)| pod.values()).chain(self.own.values())
    }

    fn assigned_cpus(&self) -> CpuSet {
        self.held().flat_map(|allocation| &allocation.cpus).copied().collect()
    }

    fn memory(&self) -> Option<MemoryMap> {
        Some(self.managers.memory.as_ref()?.with(self.held().flat_map(|allocation| &allocation.memory)))
    }

    /// The healthy devices that no container holds, and the healthy ones among `reusable`.
    fn usable_devices(&self, name: &str, reusable: &Allocation) -> Result<(DeviceSet, DeviceSet), Error> {
        let (resource, _) = self.state.available(name)?;
        if resource.healthy().next().is_none() {
            return Err(Error::NoHealthyDevices(name.to_owned()));
        }
        let assignments = self.held().filter_map(|allocation| allocation.devices.get(name));
        let used: BTreeSet<&String> = assignments.flat_map(|assignment| assignment.devices.keys()).collect();
        let is_reusable = |id: &String| reusable.devices.get(name).is_some_and(|old| old.devices.contains_key(id));
        let usable = resource.healthy().filter(|(id, _)| !used.contains(id) || is_reusable(id));
        Ok(usable.map(|(id, nodes)| (id.clone(), nodes)).partition(|(id, _)| !is_reusable(id)))
    }

    /// What the pod holds only for containers that never run together with this one.
    fn reusable(&self, container: &str) -> Allocation {
        let siblings = self.own.iter().filter(|(name, _)| *name != container);
        let (busy, idle): (Vec<_>, Vec<_>) = siblings.partition(|(name, _)| run_together(self.pod, name, container));
        let mut reusable = Allocation::default();
        for (_, allocation) in idle {
            reusable.cpus.extend(&allocation.cpus);
            reusable.memory.extend(allocation.memory.iter().cloned());
            for (name, assignment) in &allocation.devices {
                reusable.devices.entry(name.clone()).or_default().devices.extend(assignment.devices.clone());
            }
        }
        for (_, allocation) in busy {
            reusable.cpus = &reusable.cpus - &allocation.cpus;
            for (name, assignment) in &mut reusable.devices {
                let busy = allocation.devices.get(name);
                assignment.devices.retain(|id, _| busy.is_none_or(|busy| !busy.devices.contains_key(id)));
            }
        }
        reusable
    }

    fn affinity(&self, needs: &Needs, reusable: &Allocation) -> Result<Option<Hint>, Error> {
        let topology = &self.managers.topology;
        if topology.options.policy == TopologyPolicy::None {
            return Ok(None);
        }
        let mut hints = Vec::new();
        for (name, count) in device_needs(needs) {
            let (free, reused) = self.usable_devices(name, reusable)?;
            let all: Vec<NumaSet> = self.state.resources[name].devices.values().map(|device| device.nodes).collect();
            if all.iter().any(|nodes| nodes.intersects(topology.nodes)) {
                let units = Units { all, free: free.into_values().collect(), reusable: reused.into_values().collect() };
                hints.push(units.hints(count, topology.nodes));
            }
        }
        if let Some((manager, cpus)) = self.managers.cpu.as_ref().zip(needs.get("cpu")) {
            hints.push(manager.hints(count(*cpus), &self.assigned_cpus(), &reusable.cpus, topology.nodes));
        }
        let request = memory_request(needs);
        if let Some(memory) = self.memory().filter(|_| !request.is_empty()) {
            // As upstream, a lack of memory is reported by the memory manager.
            hints.extend(Some(memory.hints(&request, &reusable.memory)).filter(|hints| !hints.is_empty()));
        }
        topology.merge(&hints)
    }

    fn allocate(&mut self, name: &str, needs: &Needs, reusable: &Allocation, hint: Option<Hint>) -> Result<(), Stop> {
        let affinity = hint.map(|hint| hint.nodes).unwrap_or_default();
        let mut allocation = self.own.get(name).cloned().unwrap_or_default();
        for (resource, count) in device_needs(needs) {
            let devices = self.choose_devices(resource, count, reusable, affinity)?;
            allocation.devices.insert(resource.to_owned(), Assignment { devices, ..Assignment::default() });
        }
        if let Some((manager, cpus)) = self.managers.cpu.as_ref().zip(needs.get("cpu")) {
            allocation.cpus = manager.allocate(count(*cpus), &self.assigned_cpus(), &reusable.cpus, affinity)?;
        }
        let request = memory_request(needs);
        if let Some(memory) = self.memory().filter(|_| !request.is_empty()) {
            let nodes = memory.choose(&request, &reusable.memory, hint)?;
            allocation.memory = request.into_iter().map(|(resource, size)| Block { nodes, resource, size }).collect();
            allocation.memory.iter().for_each(|block| self.take_over_memory(name, block));
        }
        self.own.insert(name.to_owned(), allocation);
        Ok(())
    }

    /// Shrinks the blocks that `block` reuses, so that the pod's blocks add up to what it holds.
    fn take_over_memory(&mut self, container: &str, block: &Block) {
        let mut rest = block.size;
        let idle = self.own.iter_mut().filter(|(name, _)| !run_together(self.pod, name, container));
        for old in idle.flat_map(|(_, allocation)| &mut allocation.memory) {
            if old.nodes == block.nodes && old.resource == block.resource {
                let moved = rest.min(old.size);
                (old.size, rest) = (old.size - moved, rest - moved);
            }
        }
    }

    /// Takes reusable devices first, then those on the NUMA nodes in `affinity`, and then any. Where that leaves a
    /// choice, the plugin's preference decides.
    fn choose_devices(
        &self,
        name: &str,
        size: usize,
        reusable: &Allocation,
        affinity: NumaSet,
    ) -> Result<DeviceSet, Stop> {
        let (free, reused) = self.usable_devices(name, reusable)?;
        let mut chosen: DeviceSet = reused.into_iter().take(size).collect();
        if size - chosen.len() > free.len() {
            let resource = name.to_owned();
            let requested = size - chosen.len();
            return Err(Error::Devices { resource, requested, available: free.len() }.into());
        }
        let (mut candidates, others): (DeviceSet, DeviceSet) =
            free.into_iter().partition(|(_, nodes)| nodes.intersects(affinity));
        if candidates.len() <= size - chosen.len() {
            chosen.extend(std::mem::replace(&mut candidates, others));
        }
        let mut order: Vec<String> = candidates.keys().cloned().collect();
        order.sort_by_key(|id| candidates[id].is_empty());
        if chosen.len() < size && self.state.available(name)?.1.options.get_preferred_allocation_available {
            let required: BTreeSet<String> = chosen.keys().cloned().collect();
            let available = required.iter().chain(&order).cloned().collect();
            let question = Question { resource: name.to_owned(), available, required, size };
            let answer = self.answers.iter().find(|(asked, _)| *asked == question);
            order = [answer.ok_or(Stop::Ask(question))?.1.as_slice(), &order].concat();
        }
        // A preferred device that is not a candidate is skipped.
        let missing = size - chosen.len();
        chosen.extend(order.iter().filter_map(|id| candidates.remove_entry(id)).take(missing));
        Ok(chosen)
    }
}
