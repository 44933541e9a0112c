//! The huge page limits of a pod's cgroup. systemd does not manage this controller, so both drivers write the files.

use std::{fs, io, path::Path};

use api_types::core::Pod;

use super::{Cgroups, create, write_file};
use crate::{hardware::huge_pages, spec::resources};

impl Cgroups {
    /// Limits the pod to what it requests of each of these page sizes, which may be nothing.
    pub(super) fn limit_huge_pages(&self, pod: &Pod, sizes: &[i64]) -> io::Result<()> {
        let mut directory = if self.unified { self.root.clone() } else { self.root.join("hugetlb") };
        if sizes.is_empty() || !directory.exists() {
            return Ok(());
        }
        for part in Path::new(&self.pod_path(pod)) {
            if self.unified {
                // It fails on a kernel without the controller, which then has no files to write.
                let _ = fs::write(directory.join("cgroup.subtree_control"), "+hugetlb");
            }
            directory.push(part);
            create(&directory)?;
        }
        let limit_file = if self.unified { "max" } else { "limit_in_bytes" };
        for size in sizes {
            let bytes = resources::pod_request(pod, &huge_pages::resource_name(*size));
            // The limit on reservations makes `mmap` fail. The other alone would kill the process at its first access.
            for kind in ["", "rsvd."] {
                let file = format!("hugetlb.{}.{kind}{limit_file}", huge_pages::cgroup_name(*size));
                write_file(&directory, &file, Some(bytes.to_string()))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn each_page_size_gets_a_limit() {
        let container = json!({"resources": {"requests": {"hugepages-2Mi": "4Mi"}}});
        let pod = fixture(json!({"metadata": {"uid": "u"}, "spec": {"containers": [container, container]}}));
        for (unified, hierarchy, limit) in [(true, "", "max"), (false, "hugetlb", "limit_in_bytes")] {
            let root = tempfile::tempdir().unwrap();
            let cgroups = Cgroups { root: root.path().into(), unified, ..Cgroups::new(false) };
            let directory = root.path().join(hierarchy).join(cgroups.pod_path(&pod));
            fs::create_dir_all(&directory).unwrap();
            let files = ["2MB", "2MB.rsvd", "1GB"].map(|name| directory.join(format!("hugetlb.{name}.{limit}")));
            files.iter().for_each(|file| fs::write(file, "max").unwrap());
            cgroups.limit_huge_pages(&pod, &[2 << 20, 1 << 30]).unwrap();
            assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), ["8388608", "8388608", "0"]);
        }
    }
}
