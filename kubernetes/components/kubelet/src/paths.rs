//! The directories of a pod on the node. They have upstream's names.

use std::path::PathBuf;

use api_types::{ApiObject, core::Pod};

use crate::options::Options;

/// The directory for the pod's volumes, hosts file and termination messages.
pub fn pod_directory(options: &Options, uid: &str) -> PathBuf {
    options.root_dir.join("pods").join(uid)
}

/// The socket of the pods API.
pub fn pods_api_socket(options: &Options) -> PathBuf {
    options.root_dir.join("pods-api/pods-api.sock")
}

/// The directory for the logs of the pod's containers.
pub fn log_directory(options: &Options, pod: &Pod) -> PathBuf {
    options.pod_logs_dir.join(format!("{}_{}_{}", pod.namespace(), pod.name(), pod.uid()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn the_log_directory_has_namespace_name_and_uid() {
        let pod = fixture(json!({"metadata": {"name": "p", "namespace": "n", "uid": "a-b"}}));
        assert_eq!(log_directory(&Options::default(), &pod), Path::new("/var/log/pods/n_p_a-b"));
    }
}
