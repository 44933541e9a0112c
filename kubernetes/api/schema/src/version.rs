//! The version of Kubernetes whose API the tables describe, from `tables/version`.

/// The version as the API server and the kubelet report it, such as `v1.30.2`.
pub const GIT_VERSION: &str = include_str!("../tables/version").trim_ascii_end();
/// The major and minor version, such as `1.30`.
pub const RELEASE: &str = GIT_VERSION.split_at("v1.00".len()).0.split_at("v".len()).1;
/// The major version.
pub const MAJOR: &str = RELEASE.split_at("1".len()).0;
/// The minor version, such as `30`.
pub const MINOR: &str = RELEASE.split_at("1.".len()).1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_make_up_the_version() {
        let patch = GIT_VERSION.strip_prefix(&format!("v{MAJOR}.{MINOR}.")).unwrap();
        assert!(patch.parse::<u32>().is_ok(), "{GIT_VERSION}");
    }
}
