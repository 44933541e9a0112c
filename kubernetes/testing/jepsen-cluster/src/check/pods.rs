//! No pod of the StatefulSet has two running containers, whatever the API says.

use std::collections::BTreeSet;

use jepsen::check::verdict::Verdict;
use testkit::{Machine, lan::Container};

use crate::workload::rollouts::STATEFUL_SET;

/// Compares the machines' containers again and again. The machines are not seen at one instant, so two containers have
/// only run together for certain if both are in two passes in a row.
#[derive(Default)]
pub struct Census {
    previous: BTreeSet<(Container, String)>,
    seen: BTreeSet<String>,
    twice: BTreeSet<String>,
}

impl Census {
    pub fn take(&mut self, hosts: &[Machine]) {
        let of = |host: &Machine| {
            let name = host.name().to_owned();
            host.containers().into_iter().map(move |container| (container, name.clone()))
        };
        self.add(hosts.iter().flat_map(of).filter(|(container, _)| container.pod.starts_with(STATEFUL_SET)).collect());
    }

    fn add(&mut self, running: BTreeSet<(Container, String)>) {
        let lasting: Vec<_> = running.intersection(&self.previous).collect();
        for pair in lasting.windows(2) {
            let [(one, here), (other, there)] = pair else { continue };
            if one.pod == other.pod {
                self.twice
                    .insert(format!("{} ran as {:.12} on {here} and as {:.12} on {there}", one.pod, one.id, other.id));
            }
        }
        self.seen.extend(running.iter().map(|(container, _)| container.id.clone()));
        self.previous = running;
    }

    pub fn verdict(&self) -> Verdict {
        let mut verdict = Verdict::default();
        verdict.count("containers", self.seen.len());
        self.twice.iter().for_each(|explanation| verdict.found("pod runs twice", [], explanation));
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(passes: &[&[(&str, &str)]]) -> Verdict {
        let container = |(pod, id): &(&str, &str)| {
            let [namespace, pod, name, id] = ["default", pod, "main", id].map(str::to_owned);
            (Container { namespace, pod, name, id }, "m1".to_owned())
        };
        let mut census = Census::default();
        passes.iter().for_each(|pass| census.add(pass.iter().map(container).collect()));
        census.verdict()
    }

    #[test]
    fn a_successor_within_one_pass_is_no_overlap() {
        let both = [("set-0", "old"), ("set-0", "new"), ("set-1", "other")];
        assert!(verdict(&[&both[..1], &both, &both[1..]]).passes());
        assert_eq!(verdict(&[&both, &both]).names(), ["pod runs twice"]);
    }
}
