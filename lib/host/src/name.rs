//! The node's name.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} is not a valid name for a node (letters, digits, '-' and '.'): give another with --node-name")]
    InvalidName(String),
    #[error("host name: {0}")]
    HostName(std::io::Error),
}

/// Returns the given name or the host name, in lower case as upstream's kubelet does.
pub fn node_name(given: Option<&str>) -> Result<String, Error> {
    let name = match given {
        Some(name) => name.to_owned(),
        None => std::fs::read_to_string("/proc/sys/kernel/hostname").map_err(Error::HostName)?,
    };
    let name = name.trim().to_ascii_lowercase();
    if is_dns_name(&name) { Ok(name) } else { Err(Error::InvalidName(name)) }
}

pub fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_are_lower_case_dns_names() {
        assert_eq!(node_name(Some("Node-1.Example\n")).unwrap(), "node-1.example");
        for bad in ["", "a_b", "-a", "a..b", "a b"] {
            assert!(node_name(Some(bad)).unwrap_err().to_string().contains("--node-name"), "{bad:?}");
        }
    }
}
