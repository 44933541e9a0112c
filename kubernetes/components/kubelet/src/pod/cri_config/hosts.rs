//! A pod's hostname and its `/etc/hosts`.

use std::fmt::Write;

use api_types::{ApiObject, core::Pod};

use super::Error;

const MAX_HOSTNAME_LENGTH: usize = 63;
/// The size of the kernel's `nodename` field.
const MAX_FQDN_LENGTH: usize = 64;

/// The domain is empty for a pod without a subdomain.
fn hostname_and_domain(pod: &Pod, cluster_domain: &str) -> (String, String) {
    if let Some(name) = &pod.spec.hostname_override {
        return (name.into(), String::new());
    }
    let name = pod.spec.hostname.non_empty().unwrap_or(pod.name());
    let name = match name.len() > MAX_HOSTNAME_LENGTH {
        true => name[..MAX_HOSTNAME_LENGTH].trim_end_matches(['-', '.']),
        false => name,
    };
    let subdomain = pod.spec.subdomain.non_empty();
    let domain = subdomain.map(|subdomain| format!("{subdomain}.{}.svc.{cluster_domain}", pod.namespace()));
    (name.to_owned(), domain.unwrap_or_default())
}

/// The hostname of the pod's UTS namespace.
pub fn kernel_hostname(pod: &Pod, cluster_domain: &str) -> Result<String, Error> {
    let (name, domain) = hostname_and_domain(pod, cluster_domain);
    if domain.is_empty() || pod.spec.set_hostname_as_fqdn != Some(true) {
        return Ok(name);
    }
    let fqdn = format!("{name}.{domain}");
    if fqdn.len() > MAX_FQDN_LENGTH { Err(Error::FqdnTooLong(fqdn)) } else { Ok(fqdn) }
}

/// The contents of the pod's `/etc/hosts`. `node` is the node's own file, which pods on the host network get.
pub fn file(pod: &Pod, addresses: &[String], cluster_domain: &str, node: &str) -> String {
    let mut text = String::new();
    if pod.spec.host_network {
        text.push_str("# Kubernetes-managed hosts file (host network).\n");
        text.push_str(node);
    } else {
        text.push_str("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n");
        text.push_str("::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n");
        text.push_str("fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n");
        let (name, domain) = hostname_and_domain(pod, cluster_domain);
        for address in addresses {
            let _ = match domain.as_str() {
                "" => writeln!(text, "{address}\t{name}"),
                domain => writeln!(text, "{address}\t{name}.{domain}\t{name}"),
            };
        }
    }
    let aliases = &pod.spec.host_aliases;
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
    }
    for alias in aliases {
        let _ = writeln!(text, "{}\t{}", alias.ip, alias.hostnames.join("\t"));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_hostname_is_truncated_and_aliases_are_appended() {
        let pod = crate::spec::fixture(json!({
            "metadata": {"name": format!("{}-x", "a".repeat(62)), "namespace": "n"},
            "spec": {"subdomain": "s", "hostAliases": [{"ip": "1.1.1.1", "hostnames": ["b", "c"]}]},
        }));
        let name = "a".repeat(62);
        assert_eq!(hostname_and_domain(&pod, "d"), (name.clone(), "s.n.svc.d".into()));
        let text = file(&pod, &["10.0.0.1".into()], "d", "");
        assert!(text.contains(&format!("10.0.0.1\t{name}.s.n.svc.d\t{name}\n")));
        assert!(text.ends_with("\n# Entries added by HostAliases.\n1.1.1.1\tb\tc\n"));
    }
}
