use super::*;
use crate::hardware::{Hardware, parse_list};

fn manager(hardware: Hardware, options: CpuOptions) -> CpuManager {
    CpuManager::new(options, hardware.cpus, 500).unwrap()
}

fn allocate(manager: &CpuManager, count: usize, assigned: &str) -> String {
    let chosen = manager.allocate(count, &parse_list(assigned).unwrap(), &CpuSet::new(), NumaSet::default());
    chosen.map_or_else(|error| error.to_string(), format_list)
}

#[test]
fn cpus_are_packed_into_sockets_and_cores() {
    // Socket 0 has the cores (0,6), (1,7) and (2,8), and socket 1 has (3,9), (4,10) and (5,11).
    let manager = manager(Hardware::described(2, 2, 2, 6, 2), CpuOptions::default());
    assert_eq!(format_list(manager.allocatable()), "1-11");
    for (count, assigned, expected) in [
        (1, "", "6"),
        (2, "", "1,7"),
        (3, "", "1,6-7"),
        (6, "", "3-5,9-11"),
        (8, "", "1,3-5,7,9-11"),
        (2, "3-4,9-10", "5,11"),
        (12, "", "not enough cpus available to satisfy request: requested=12, available=11"),
    ] {
        assert_eq!(allocate(&manager, count, assigned), expected);
    }
    assert_eq!(format_list(manager.shared(&[1, 7].into())), "0,2-6,8-11");
}

#[test]
fn policy_options_change_the_choice() {
    let with = |change: fn(&mut CpuOptions)| {
        let mut options = CpuOptions::default();
        change(&mut options);
        // One socket with 2 NUMA nodes, each with 2 caches of 4 cores. CPUs n and n + 16 are siblings.
        manager(Hardware::described(1, 2, 4, 16, 2), options)
    };
    let default = with(|_| {});
    assert_eq!([allocate(&default, 20, ""), allocate(&default, 8, "")], ["1-2,8-15,17-18,24-31", "1-4,17-20"]);
    assert_eq!(allocate(&with(|options| options.distribute_across_numa = true), 20, ""), "1-5,8-12,17-21,24-28");
    assert_eq!(allocate(&with(|options| options.align_by_cache = true), 8, ""), "4-7,20-23");

    let full_cores = with(|options| options.full_cores_only = true);
    assert_eq!(allocate(&full_cores, 3, ""), "SMT Alignment Error: requested 3 cpus not multiple cpus per core = 2");
    assert!(allocate(&full_cores, 2, "1-15,17-31").contains("available physical CPUs = 0"));

    let strict = with(|options| options.strict_reservation = true);
    assert_eq!(format_list(strict.shared_or_reserved(&[1].into())), "2-31");
    assert_eq!(format_list(strict.shared_or_reserved(&strict.allocatable())), "0");
}

#[test]
fn the_reservation_must_fit_the_machine() {
    let error = |reserved: &[u32], millis| {
        let options = CpuOptions { reserved: reserved.iter().copied().collect(), ..CpuOptions::default() };
        CpuManager::new(options, Hardware::described(1, 1, 1, 2, 1).cpus, millis).err().unwrap()
    };
    assert!(error(&[], 0).contains("needs reservedSystemCPUs"));
    assert!(error(&[], 2500).contains("3 of 2 CPUs"));
    assert!(error(&[2], 1000).contains("only the CPUs 0-1 are online"));
}
