//! The memory that eviction watches.

use super::machine::Machine;
use crate::{Options, hardware::huge_pages};

/// The machine's memory without its huge pages, which no other allocation can use and no working set counts.
pub fn regular_memory(options: &Options, machine: &Machine) -> i64 {
    without_pools(options, machine.memory, &huge_pages::of_machine())
}

fn without_pools(options: &Options, memory: i64, pools: &huge_pages::Pools) -> i64 {
    if options.is_enabled("HugepageAwareEviction") { memory - pools.values().sum::<i64>() } else { memory }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_of_all_sizes_are_unavailable_unless_the_gate_is_off() {
        let pools = [(2 << 20, 1 << 30), (1 << 30, 2 << 30)].into();
        let mut options = Options::default();
        assert_eq!(without_pools(&options, 8 << 30, &pools), 5 << 30);
        options.document["featureGates"]["HugepageAwareEviction"] = false.into();
        assert_eq!(without_pools(&options, 8 << 30, &pools), 8 << 30);
    }
}
