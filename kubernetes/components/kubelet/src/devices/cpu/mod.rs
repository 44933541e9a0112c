//! The static CPU manager: containers of Guaranteed pods that request whole CPUs get CPUs of their own, and all others
//! share the rest.

mod distribute;
mod reconcile;
mod take;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use reconcile::reconcile;

use super::{
    Error,
    topology::{Hint, Units},
};
use crate::{
    hardware::{Cpu, CpuSet, NumaSet, format_list},
    options::managers::CpuOptions,
};

pub struct CpuManager {
    cpus: BTreeMap<u32, Cpu>,
    /// `reserved` is never empty.
    options: CpuOptions,
}

impl CpuManager {
    /// `reserved_millis` is the CPU in `kubeReserved` and `systemReserved`.
    pub fn new(options: CpuOptions, cpus: BTreeMap<u32, Cpu>, reserved_millis: i64) -> Result<Self, String> {
        let mut manager = Self { cpus, options };
        let all: CpuSet = manager.cpus.keys().copied().collect();
        if manager.options.reserved.is_empty() {
            let count = usize::try_from(reserved_millis).unwrap_or(0).div_ceil(1000);
            if count > all.len() {
                return Err(format!("cpuManagerPolicy static: {count} of {} CPUs cannot be reserved", all.len()));
            }
            manager.options.reserved = manager.take(&all, count);
        }
        if manager.options.reserved.is_empty() {
            return Err("cpuManagerPolicy static needs reservedSystemCPUs, or cpu in kubeReserved or systemReserved, \
                        so that the shared CPUs cannot run out"
                .into());
        }
        if !manager.options.reserved.is_subset(&all) {
            return Err(format!("reservedSystemCPUs: only the CPUs {} are online", format_list(all)));
        }
        Ok(manager)
    }

    pub fn count(&self) -> usize {
        self.cpus.len()
    }

    /// The CPUs that containers can get for themselves.
    pub fn allocatable(&self) -> CpuSet {
        self.cpus.keys().copied().filter(|id| !self.options.reserved.contains(id)).collect()
    }

    /// The CPUs of all containers that have none of their own.
    pub fn shared(&self, assigned: &CpuSet) -> CpuSet {
        let unassigned = &self.allocatable() - assigned;
        if self.options.strict_reservation { unassigned } else { &unassigned | &self.options.reserved }
    }

    /// What to pin those containers to. With `strict-cpu-reservation` there may be no shared CPU left for containers
    /// that request none. They get the reserved CPUs then, because an empty cpuset would give them all.
    pub fn shared_or_reserved(&self, assigned: &CpuSet) -> CpuSet {
        Some(self.shared(assigned)).filter(|cpus| !cpus.is_empty()).unwrap_or_else(|| self.options.reserved.clone())
    }

    pub fn hints(&self, count: usize, assigned: &CpuSet, reusable: &CpuSet, known: NumaSet) -> Vec<Hint> {
        let nodes = |cpus: &CpuSet| cpus.iter().map(|id| NumaSet::of(self.cpus[id].node)).collect();
        let all = self.cpus.values().map(|cpu| NumaSet::of(cpu.node)).collect();
        Units { all, free: nodes(&self.free(assigned)), reusable: nodes(reusable) }.hints(count, known)
    }

    /// Chooses `count` CPUs that are not assigned or are reusable, as many as possible from the nodes in `affinity`.
    pub fn allocate(
        &self,
        count: usize,
        assigned: &CpuSet,
        reusable: &CpuSet,
        affinity: NumaSet,
    ) -> Result<CpuSet, Error> {
        let available = &self.free(assigned) | reusable;
        let per_core = self.group_size();
        if !count.is_multiple_of(per_core) {
            return Err(Error::Smt(format!("requested {count} cpus not multiple cpus per core = {per_core}")));
        }
        if count > available.len() && self.options.full_cores_only {
            return Err(Error::Smt(format!(
                "not enough free physical CPUs: available physical CPUs = {}, requested CPUs = {count}, CPUs per core \
                 = {per_core}",
                available.len()
            )));
        }
        if count > available.len() {
            return Err(Error::Cpus { requested: count, available: available.len() });
        }
        let is_aligned = |id: &u32| affinity.intersects(NumaSet::of(self.cpus[id].node));
        let aligned: CpuSet = available.iter().copied().filter(is_aligned).collect();
        let chosen = self.take(&aligned, count.min(aligned.len()));
        Ok(&chosen | &self.take(&(&available - &chosen), count - chosen.len()))
    }

    /// With `full-pcpus-only`, a core of which one CPU is reserved has no free CPU.
    fn free(&self, assigned: &CpuSet) -> CpuSet {
        let shares_core =
            |id: &u32| self.options.reserved.iter().any(|other| self.cpus[other].core == self.cpus[id].core);
        let unassigned = &self.allocatable() - assigned;
        unassigned.into_iter().filter(|id| !(self.options.full_cores_only && shares_core(id))).collect()
    }

    /// The number of CPUs that are assigned together.
    fn group_size(&self) -> usize {
        if self.options.full_cores_only { take::cpus_per_core(&self.cpus) } else { 1 }
    }

    /// `available` must have at least `count` CPUs.
    fn take(&self, available: &CpuSet, count: usize) -> CpuSet {
        let distributed = || distribute::across_numa(&self.cpus, available, count, self.group_size());
        let distributed = self.options.distribute_across_numa.then(distributed).flatten();
        distributed.unwrap_or_else(|| take::packed(&self.cpus, available, count, self.options.align_by_cache))
    }
}
