//! The resolv.conf that pods inherit.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use crate::Options;

const DEFAULT: &str = "/etc/resolv.conf";
/// Where local resolvers list the servers that they forward to.
const UPSTREAM: [&str; 2] = ["/run/systemd/resolve/resolv.conf", "/run/NetworkManager/no-stub-resolv.conf"];

#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct Error {
    path: PathBuf,
    source: io::Error,
}

/// Returns the file's text, or `None` if pods inherit nothing. It is read for each sandbox, since the network may come
/// up after the kubelet.
pub fn for_pod(options: &Options, host_network: bool) -> Result<Option<String>, Error> {
    let Some(path) = &options.resolv_conf else { return Ok(None) };
    // On the host's network a resolver on loopback is reachable, and knows more (split DNS) than its upstream servers.
    let may_replace = !options.resolv_conf_given && !host_network && path == Path::new(DEFAULT);
    read(path, if may_replace { &UPSTREAM } else { &[] }).map(Some)
}

fn read(path: &Path, alternatives: &[&str]) -> Result<String, Error> {
    let own = fs::read_to_string(path);
    if !own.as_deref().is_ok_and(has_remote_server) {
        let mut others = alternatives.iter().filter_map(|path| fs::read_to_string(path).ok());
        if let Some(other) = others.find(|text| has_remote_server(text)) {
            return Ok(other);
        }
    }
    own.map_err(|source| Error { path: path.to_owned(), source })
}

fn has_remote_server(text: &str) -> bool {
    text.lines().any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some("nameserver") && words.next().is_some_and(|server| !is_loopback(server))
    })
}

/// Resolvers also treat 0.0.0.0 as the local machine.
pub fn is_loopback(server: &str) -> bool {
    server.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stub_on_loopback_is_replaced_by_its_upstream_servers() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().join("own");
        let upstream = directory.path().join("upstream");
        let chosen = || read(&own, &[upstream.to_str().unwrap()]).unwrap();
        let stub = "nameserver 127.0.0.53\nnameserver ::1\n#nameserver 10.0.0.1\n";
        fs::write(&own, stub).unwrap();
        assert_eq!(chosen(), stub);
        fs::write(&upstream, "# No DNS servers known.\n").unwrap();
        assert_eq!(chosen(), stub);
        fs::write(&upstream, "nameserver 10.0.0.53\n").unwrap();
        assert_eq!(chosen(), "nameserver 10.0.0.53\n");
        fs::write(&own, "nameserver 10.0.0.2\n").unwrap();
        assert_eq!(chosen(), "nameserver 10.0.0.2\n");
    }
}
