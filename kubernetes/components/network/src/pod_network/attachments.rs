//! The interface and the addresses that the CNI plugins have given each pod.
//!
//! Container runtimes keep the plugins' results in libcni's cache. Unlike the pod's own interface, a pod cannot change
//! those.

use std::{
    fs,
    io::{self, ErrorKind},
    net::IpAddr,
    path::Path,
};

use ipnet::IpNet;
use schema::ObjectExt as _;
use serde_json::Value;

use super::{BRIDGE, NAME};
use crate::{Error, kernel::links};

/// The caches of the runtime, and of Multus, which may call our plugins in its place.
const RESULTS: [&str; 2] = ["/var/lib/cni/results", "/var/lib/cni/multus/results"];

/// A pod on the bridge.
#[derive(Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The bridge's port.
    pub port: String,
    /// The MAC address of the pod's end.
    pub mac: Vec<u8>,
    pub addresses: Vec<IpAddr>,
}

/// Returns the pods of the built-in network whose ports exist, ordered by port.
pub fn read() -> Result<Vec<Attachment>, Error> {
    let mut attachments = Vec::new();
    for directory in RESULTS.map(Path::new) {
        let results = read_results(directory).map_err(|source| Error::File { path: directory.into(), source })?;
        attachments.extend(results.iter().filter_map(parse));
    }
    attachments.retain(|attachment| links::index(&attachment.port).is_some());
    attachments.sort_by(|a, b| a.port.cmp(&b.port));
    attachments.dedup_by(|a, b| a.port == b.port);
    Ok(attachments)
}

fn read_results(directory: &Path) -> io::Result<Vec<Value>> {
    let entries = match fs::read_dir(directory) {
        // The runtime creates the directory for its first pod.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut results = Vec::new();
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(NAME) {
            continue;
        }
        match fs::read(entry.path()) {
            // A file that is no JSON is being written, or was cut off by a power loss. Neither pod has containers.
            Ok(bytes) => results.extend(serde_json::from_slice::<Value>(&bytes).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(results)
}

fn parse(cached: &Value) -> Option<Attachment> {
    let interfaces = cached.items("/result/interfaces");
    // The plugin lists the bridge, its port and the pod's end. Chained plugins append theirs.
    let [bridge, port, own, ..] = interfaces else { return None };
    if cached["networkName"] != NAME || bridge["name"] != BRIDGE {
        return None;
    }
    let mac = own.text("/mac").split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect::<Option<Vec<u8>>>()?;
    let addresses = cached.items("/result/ips").iter().filter_map(|ip| ip.text("/address").parse::<IpNet>().ok());
    Some(Attachment { port: port.text("/name").into(), mac, addresses: addresses.map(|net| net.addr()).collect() })
}
