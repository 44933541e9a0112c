//! The huge pages that the kernel has set aside.

use std::{collections::BTreeMap, fs, path::Path};

use schema::{Format, Quantity};

pub const PREFIX: &str = "hugepages-";

/// The bytes in pages of each size that the kernel supports, by the size in bytes.
pub type Pools = BTreeMap<i64, i64>;

pub fn of_machine() -> Pools {
    read(Path::new("/sys/kernel/mm/hugepages"))
}

/// The page sizes for which pods get limits: all, unless the machine has no huge pages.
pub fn limited_sizes() -> Vec<i64> {
    let pools = of_machine();
    if pools.values().all(|bytes| *bytes == 0) { Vec::new() } else { pools.into_keys().collect() }
}

pub(super) fn read(directory: &Path) -> Pools {
    let pool = |entry: fs::DirEntry| {
        let size = entry.file_name().to_str()?.strip_prefix(PREFIX)?.strip_suffix("kB")?.parse::<i64>().ok()? * 1024;
        let pages: i64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some((size, pages.saturating_mul(size)))
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(pool).collect()
}

/// Such as `hugepages-2Mi`.
pub fn resource_name(size: i64) -> String {
    format!("{PREFIX}{}", Quantity::new(size, Format::Binary))
}

/// The page size in a resource name.
pub fn page_size(resource: &str) -> Option<i64> {
    Some(resource.strip_prefix(PREFIX)?.parse::<Quantity>().ok()?.value())
}

/// The size as cgroup files and CRI name it, such as `2MB`.
pub fn cgroup_name(size: i64) -> String {
    let (shift, unit) = [(30, "GB"), (20, "MB")].into_iter().find(|(shift, _)| size >> shift > 0).unwrap_or((10, "KB"));
    format!("{}{unit}", size >> shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_page_sizes() {
        for (size, resource, cgroup) in
            [(64 << 10, "hugepages-64Ki", "64KB"), (2 << 20, "hugepages-2Mi", "2MB"), (1 << 30, "hugepages-1Gi", "1GB")]
        {
            assert_eq!((resource_name(size).as_str(), cgroup_name(size).as_str()), (resource, cgroup));
            assert_eq!(page_size(resource), Some(size));
        }
    }
}
