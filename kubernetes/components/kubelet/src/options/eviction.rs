//! Eviction thresholds: how little of a resource may be available before pods are evicted.

use std::{collections::BTreeMap, time::Duration};

use api_types::core::NodeConditionType;
use flags::duration;
use schema::ObjectExt;
use serde::{Deserialize, Serialize};

use super::{BadOption, Settings};
use crate::spec::resources;

/// The eviction signals, in the order in which they are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    MemoryAvailable,
    /// What is left below the memory limit of all pods together.
    AllocatableMemoryAvailable,
    NodeFsAvailable,
    NodeFsInodesFree,
    ImageFsAvailable,
    ImageFsInodesFree,
    /// The file system of the writable layers. Most runtimes keep them with the images.
    ContainerFsAvailable,
    ContainerFsInodesFree,
    PidAvailable,
}

use Signal::{
    AllocatableMemoryAvailable, ContainerFsAvailable, ContainerFsInodesFree, ImageFsAvailable, ImageFsInodesFree,
    MemoryAvailable, NodeFsAvailable, NodeFsInodesFree, PidAvailable,
};

const NAMES: [(&str, Signal); 9] = [
    ("memory.available", MemoryAvailable),
    ("allocatableMemory.available", AllocatableMemoryAvailable),
    ("nodefs.available", NodeFsAvailable),
    ("nodefs.inodesFree", NodeFsInodesFree),
    ("imagefs.available", ImageFsAvailable),
    ("imagefs.inodesFree", ImageFsInodesFree),
    ("containerfs.available", ContainerFsAvailable),
    ("containerfs.inodesFree", ContainerFsInodesFree),
    ("pid.available", PidAvailable),
];

impl Signal {
    fn named(name: &str) -> Result<Self, BadOption> {
        let found = NAMES.iter().find(|(known, _)| *known == name).map(|(_, signal)| *signal);
        found.ok_or_else(|| BadOption::Value(format!("unsupported eviction signal {name}")))
    }

    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, signal)| *signal == self).map_or("", |(name, _)| name)
    }

    /// The node condition that reports pressure on this signal.
    pub fn condition(self) -> NodeConditionType {
        match self {
            MemoryAvailable | AllocatableMemoryAvailable => NodeConditionType::MemoryPressure,
            PidAvailable => NodeConditionType::PIDPressure,
            _ => NodeConditionType::DiskPressure,
        }
    }

    /// The name of the resource in eviction messages.
    pub fn resource(self) -> &'static str {
        match self {
            MemoryAvailable | AllocatableMemoryAvailable => "memory",
            NodeFsAvailable | ImageFsAvailable | ContainerFsAvailable => "ephemeral-storage",
            NodeFsInodesFree | ImageFsInodesFree | ContainerFsInodesFree => "inodes",
            PidAvailable => "pids",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Amount {
    Quantity(i64),
    /// A fraction of the capacity, from 0 to 1.
    Fraction(f64),
}

impl Amount {
    fn parse(text: &str) -> Result<Self, BadOption> {
        let invalid = |why: &dyn std::fmt::Display| BadOption::Value(format!("{text}: {why}"));
        if let Some(percent) = text.strip_suffix('%') {
            let fraction = percent.parse::<f64>().map_err(|error| invalid(&error))? / 100.0;
            return if (0.0..=1.0).contains(&fraction) {
                Ok(Self::Fraction(fraction))
            } else {
                Err(invalid(&"not a percentage"))
            };
        }
        resources::parse("", text)
            .filter(|amount| *amount >= 0)
            .map(Self::Quantity)
            .ok_or_else(|| invalid(&"not a quantity"))
    }

    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "a share of a capacity")]
    pub fn of(self, capacity: i64) -> i64 {
        match self {
            Self::Quantity(amount) => amount,
            Self::Fraction(fraction) => (capacity as f64 * fraction) as i64,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    pub signal: Signal,
    pub least: Amount,
    /// How long a soft threshold must be met before an eviction. A hard threshold has none, and gives pods no grace
    /// period.
    pub grace: Option<Duration>,
    /// The minimum reclaim: how far above the threshold the signal must rise for the pressure to end.
    pub reclaim: Amount,
}

#[derive(Clone, Debug)]
pub struct Thresholds {
    pub list: Vec<Threshold>,
    /// The pressure transition period: how long a node condition outlasts the pressure.
    pub shown: Duration,
    /// The maximum grace period of pods that a soft threshold evicts, in seconds.
    pub pod_grace: i64,
}

impl Thresholds {
    pub fn of(settings: &Settings) -> Result<Self, BadOption> {
        let document = &settings.document;
        let entries = |list: &str| -> Result<BTreeMap<Signal, &str>, BadOption> {
            let entries = document[list].as_object().into_iter().flatten();
            entries.map(|(name, text)| Ok((Signal::named(name)?, text.as_str().unwrap_or_default()))).collect()
        };
        let graces = entries("evictionSoftGracePeriod")?;
        let reclaims = entries("evictionMinimumReclaim")?;
        let mut list = Vec::new();
        for (name, soft) in [("evictionHard", false), ("evictionSoft", true)] {
            for (signal, text) in entries(name)? {
                // Upstream disables a threshold with either value.
                if matches!(text, "0%" | "100%") {
                    continue;
                }
                let grace = graces.get(&signal).and_then(|text| duration(text));
                if soft && grace.is_none() {
                    let name = signal.name();
                    return Err(BadOption::Value(format!(
                        "grace period must be specified for the soft eviction threshold {name}"
                    )));
                }
                let reclaim = reclaims.get(&signal).map_or(Ok(Amount::Quantity(0)), |text| Amount::parse(text))?;
                list.push(Threshold { signal, least: Amount::parse(text)?, grace: grace.filter(|_| soft), reclaim });
            }
        }
        // Pods must be evicted before the kernel kills one at the limit of their common cgroup.
        if document.items("/enforceNodeAllocatable").iter().any(|level| level == "pods") {
            let hard = list.iter().find(|threshold| threshold.signal == MemoryAvailable && threshold.grace.is_none());
            list.extend(hard.map(|hard| Threshold { signal: AllocatableMemoryAvailable, ..*hard }));
        }
        Ok(Self {
            list,
            shown: settings.duration("/evictionPressureTransitionPeriod"),
            pod_grace: document.int("/evictionMaxPodGracePeriod").unwrap_or(0),
        })
    }

    /// The thresholds for a runtime that keeps writable layers apart from images. As upstream, those of `nodefs` apply
    /// to `containerfs` too. They come last, so the others keep their positions.
    pub(crate) fn for_split_image_fs(&self) -> Self {
        let mut all = self.clone();
        for (from, signal) in [(NodeFsAvailable, ContainerFsAvailable), (NodeFsInodesFree, ContainerFsInodesFree)] {
            if self.list.iter().all(|threshold| threshold.signal != signal) {
                let inherited = self.list.iter().filter(|threshold| threshold.signal == from);
                all.list.extend(inherited.map(|threshold| Threshold { signal, ..*threshold }));
            }
        }
        all
    }

    /// The amount of the hard threshold, which is not allocatable to pods.
    pub fn hard(&self, signal: Signal, capacity: i64) -> i64 {
        let hard = self.list.iter().find(|threshold| threshold.signal == signal && threshold.grace.is_none());
        hard.map_or(0, |threshold| threshold.least.of(capacity))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn thresholds_are_read_from_settings() {
        let mut settings = Settings::default();
        let thresholds = Thresholds::of(&settings).unwrap();
        assert_eq!(thresholds.hard(MemoryAvailable, 1 << 30), 100 << 20);
        assert_eq!(thresholds.hard(AllocatableMemoryAvailable, 1 << 30), 100 << 20);
        assert_eq!(thresholds.hard(NodeFsAvailable, 1000), 100);
        assert_eq!(thresholds.hard(ContainerFsAvailable, 1000), 0);
        assert_eq!(thresholds.for_split_image_fs().hard(ContainerFsAvailable, 1000), 100);
        settings.document["evictionSoft"] = json!({"memory.available": "1Gi"});
        assert!(Thresholds::of(&settings).is_err());
        settings.document["evictionSoftGracePeriod"] = json!({"memory.available": "1m"});
        let soft = Thresholds::of(&settings).unwrap().list.into_iter().find(|one| one.grace.is_some()).unwrap();
        assert_eq!((soft.least, soft.grace), (Amount::Quantity(1 << 30), Some(Duration::from_secs(60))));
        settings.document["evictionHard"] = json!({"luck.available": "1"});
        assert_eq!(
            Thresholds::of(&settings).unwrap_err().to_string(),
            "invalid configuration: unsupported eviction signal luck.available"
        );
    }
}
