//! Memory QoS in the cgroups of pods and above them. The runtime sets that of containers.

use std::{fs, io, sync::Arc};

use api_types::core::Pod;
use tracing::warn;

use super::{Cgroups, blocking};
use crate::spec::{
    memory_qos::{MemoryBounds, MemoryQos},
    resources::{self, Limits},
};

impl Cgroups {
    pub(crate) fn with_memory_qos(self, memory_qos: MemoryQos) -> Self {
        if self.unified {
            return Self { memory_qos, ..self };
        }
        if memory_qos != MemoryQos::default() {
            warn!("memoryThrottlingFactor and memoryReservationPolicy have no effect with cgroup v1");
        }
        self
    }

    /// The settings that are in force on this machine.
    pub(crate) fn memory_qos(&self) -> MemoryQos {
        self.memory_qos
    }

    /// The settings of the pod's cgroup that follow from its spec.
    pub(crate) fn pod_limits(&self, pod: &Pod) -> Limits {
        let MemoryBounds { min, low, high } = self.memory_qos.of_pod(pod);
        Limits {
            memory_min: Some(min),
            memory_low: Some(low),
            memory_high: Some(high),
            ..resources::cgroup_limits(pod)
        }
    }

    /// The sum of the pods' protection.
    pub(super) fn protected_memory(&self, pods: &[Arc<Pod>]) -> MemoryBounds {
        let mut sum = MemoryBounds::default();
        for pod in pods.iter().filter(|pod| !pod.is_terminal()) {
            let own = self.memory_qos.of_pod(pod);
            sum.min = sum.min.saturating_add(own.min);
            sum.low = sum.low.saturating_add(own.low);
        }
        sum
    }

    /// As upstream, the requests of Burstable pods are safe from the reclaim that the rest of the machine causes.
    pub(super) fn protect_kubepods(&self, protected: MemoryBounds) -> io::Result<()> {
        let path = self.path(&[]);
        let memory_min = Some(protected.min.saturating_add(protected.low));
        let memory_low = Some(protected.low);
        blocking(|| {
            let mut applied = self.applied.lock();
            // Without its other limits, the cgroup must not count as prepared.
            let Some(prepared) = applied.get(&path).copied().filter(|_| self.exists(&path)) else { return Ok(()) };
            self.apply(&mut applied, &path, &Limits { memory_min, memory_low, ..prepared })
        })
    }

    /// Leaves out each default that the cgroup has already, so that a node without memory QoS needs no support for it
    /// in systemd. What an earlier configuration has set is still cleared.
    pub(super) fn skip_default_bounds(&self, path: &str, limits: &mut Limits) {
        let is_set = |file: &str| {
            let present = fs::read_to_string(self.root.join(path).join(file));
            present.is_ok_and(|value| !matches!(value.trim(), "0" | "max"))
        };
        let needed = |wanted: Option<i64>, file: &str| wanted.filter(|bytes| *bytes != 0 || is_set(file));
        limits.memory_min = needed(limits.memory_min, "memory.min");
        limits.memory_low = needed(limits.memory_low, "memory.low");
        limits.memory_high = needed(limits.memory_high, "memory.high");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    const MIB: i64 = 1 << 20;
    const BOTH: MemoryQos = MemoryQos { throttling_factor: Some(0.5), reserves_requests: true };
    const PATHS: [&str; 4] = ["kubepods", "kubepods/podg", "kubepods/burstable", "kubepods/burstable/podb"];
    const DEFAULTS: [(&str, &str); 3] = [("memory.min", "0"), ("memory.low", "0"), ("memory.high", "max")];

    fn pods() -> [Arc<Pod>; 2] {
        [("g", "Guaranteed", "8Mi"), ("b", "Burstable", "2Mi")].map(|(uid, class, request)| {
            let spec = json!({"resources": {"requests": {"memory": request}, "limits": {"memory": "8Mi"}}});
            Arc::new(fixture(json!({"metadata": {"uid": uid}, "spec": spec, "status": {"qosClass": class}})))
        })
    }

    /// A tree with the files that the kernel would create.
    fn tree() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for directory in PATHS.map(|path| root.path().join(path)) {
            fs::create_dir_all(&directory).unwrap();
            DEFAULTS.iter().for_each(|(file, value)| fs::write(directory.join(file), value).unwrap());
        }
        root
    }

    fn start(root: &Path, settings: MemoryQos) -> Cgroups {
        let cgroups = Cgroups { root: root.into(), unified: true, ..Cgroups::new(false) }.with_memory_qos(settings);
        cgroups.prepare(&Limits::default()).unwrap();
        cgroups.update_qos(&pods()).unwrap();
        cgroups
    }

    /// The three bounds of each of [`PATHS`], with zero for `max`.
    fn mebibytes(root: &Path) -> [[i64; 3]; 4] {
        let read = |path: &str, file: &str| fs::read_to_string(root.join(path).join(file)).unwrap();
        PATHS.map(|path| DEFAULTS.map(|(file, _)| read(path, file).replace("max", "0").parse::<i64>().unwrap() / MIB))
    }

    #[test]
    fn parents_cover_their_pods_until_the_settings_are_removed() {
        let root = tree();
        let cgroups = start(root.path(), BOTH);
        pods().iter().for_each(|pod| cgroups.set_limits(pod, &cgroups.pod_limits(pod)).unwrap());
        assert_eq!(mebibytes(root.path()), [[10, 2, 0], [8, 0, 0], [0, 2, 0], [0, 2, 5]]);

        let cgroups = start(root.path(), MemoryQos::default());
        pods().iter().for_each(|pod| cgroups.adopt(pod, None).unwrap());
        assert_eq!(mebibytes(root.path()), [[0; 3]; 4]);
    }

    #[test]
    fn a_pod_that_runs_is_protected_but_not_throttled() {
        let root = tree();
        let cgroups = start(root.path(), BOTH);
        pods().iter().for_each(|pod| cgroups.adopt(pod, None).unwrap());
        assert_eq!(mebibytes(root.path())[3], [0, 2, 0]);
    }
}
