//! `machine.json`: which machine the data directory belongs to. [`lifecycle::machine`] has the rule.

use std::{
    ffi::CStr,
    fs,
    net::{IpAddr, SocketAddr},
    ptr,
    time::Duration,
};

use anyhow::Context as _;
use api_client::{ClientConfig, Error, Trust};
use cluster_config::data_dir::DataDir;
use host::{address, files, name};
use http::Method;
use lifecycle::machine::{Machine, Owner};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpStream, time::timeout};

use crate::node::Node;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer, so that a node under load is not taken for one that is off.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_KUBELET_PORT: u16 = 10250;
/// Name prefixes of network cards. Bridges and tunnels are left out: a clone derives the same addresses for them.
const CARD_PREFIXES: [&str; 4] = ["eth", "en", "em", "wl"];

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    machine: Machine,
    node: Option<String>,
    /// Where the node's kubelet listened.
    kubelet: Option<SocketAddr>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    may_be_clone: bool,
}

impl Record {
    fn read(data_dir: &DataDir) -> anyhow::Result<Self> {
        let path = data_dir.machine_record();
        let Some(text) = files::read_if_exists(&path)? else { return Ok(Self::default()) };
        serde_json::from_str(&text).with_context(|| path.display().to_string())
    }

    fn write(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        Ok(files::write(&data_dir.machine_record(), &serde_json::to_string_pretty(self)?, 0o600)?)
    }
}

/// Finds out whose data the directory holds. The node is looked for at its last address, and at `further` ones.
pub async fn owner(data_dir: &DataDir, further: impl IntoIterator<Item = IpAddr>, is_only_server: bool) -> Owner {
    let record = match Record::read(data_dir) {
        Ok(record) => record,
        Err(error) => return Owner::Unreadable(format!("{error:#}")),
    };
    let is_local = |address: &IpAddr| address::is_local(*address, &[]).unwrap_or(true);
    let last = record.kubelet.map(|kubelet| kubelet.ip());
    let port = record.kubelet.map_or(DEFAULT_KUBELET_PORT, |kubelet| kubelet.port());
    let mut elsewhere: Vec<IpAddr> = last.into_iter().chain(further).filter(|address| !is_local(address)).collect();
    elsewhere.dedup();
    if let Some(node) = record.node.or_else(|| data_dir.node_name(None).ok()) {
        for address in elsewhere {
            if runs_at(&node, SocketAddr::new(address, port), data_dir).await {
                return Owner::RunsAt(address.to_string());
            }
        }
    }
    this_machine().owner(&record.machine, last.as_ref().is_some_and(is_local), is_only_server)
}

/// Any HTTP response will do: it follows a handshake with the cluster's certificate for that node.
async fn runs_at(node: &str, kubelet: SocketAddr, data_dir: &DataDir) -> bool {
    if !matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(kubelet)).await, Ok(Ok(_))) {
        return false;
    }
    let authority = if data_dir.is_worker() { data_dir.authority() } else { data_dir.pki().join("ca.crt") };
    let Ok(authority) = fs::read(authority) else { return false };
    let config = ClientConfig {
        server: format!("https://{kubelet}"),
        trust: Trust { authorities: Some(authority), identity: None },
        tls_server_name: Some(node.to_owned()),
        ..ClientConfig::default()
    };
    let Ok(client) = config.connect() else { return false };
    let response = timeout(RESPONSE_TIMEOUT, client.request_bytes(Method::GET, "/healthz", None)).await;
    matches!(response, Ok(Ok(_) | Err(Error::Status { .. })))
}

/// Whether the directory has come to another board without `rudder adopt`. The original may run on another network.
pub fn may_be_clone(data_dir: &DataDir) -> bool {
    Record::read(data_dir).is_ok_and(|record| record.may_be_clone || this_machine().has_other_board(&record.machine))
}

/// Keeps the record current, so that changes of the machine do not add up. A full disk must not stop a start.
pub fn record(data_dir: &DataDir, node: &Node) {
    let kubelet = Some(SocketAddr::new(node.address, node.kubelet.port));
    let current = Record {
        machine: this_machine(),
        node: Some(node.name.clone()),
        kubelet,
        may_be_clone: may_be_clone(data_dir),
    };
    if !Record::read(data_dir).is_ok_and(|found| found == current)
        && let Err(error) = current.write(data_dir)
    {
        tracing::warn!("the record of this machine is not current: {error:#}");
    }
}

/// Makes the directory this machine's. Until its first start here, the node is still looked for at its last address.
pub fn adopt(data_dir: &DataDir) -> anyhow::Result<()> {
    Record { machine: this_machine(), may_be_clone: false, ..Record::read(data_dir).unwrap_or_default() }
        .write(data_dir)
}

/// Makes the directory this machine's, without a past.
pub fn claim(data_dir: &DataDir) -> anyhow::Result<()> {
    Record { machine: this_machine(), ..Record::default() }.write(data_dir)
}

fn this_machine() -> Machine {
    let read = |path: &str| Some(fs::read_to_string(path).ok()?.trim_matches(['\n', '\0']).to_owned());
    let hardware = read("/sys/class/dmi/id/product_uuid").or_else(|| read("/proc/device-tree/serial-number"));
    Machine {
        hardware: hardware.unwrap_or_default(),
        machine_id: read("/etc/machine-id").unwrap_or_default(),
        host_name: name::node_name(None).unwrap_or_default(),
        cards: cards(),
    }
}

/// `/sys/class/net` would not do: it shows the network namespace that it was mounted in.
fn cards() -> Vec<String> {
    let mut list = ptr::null_mut();
    let mut cards = Vec::new();
    // SAFETY: on success `list` is a linked list that stays valid until `freeifaddrs`. Each entry has a name, and an
    // address that is null or, in the family AF_PACKET, a `sockaddr_ll`.
    unsafe {
        if libc::getifaddrs(&raw mut list) != 0 {
            return cards;
        }
        for entry in std::iter::successors(list.as_ref(), |entry| entry.ifa_next.as_ref()) {
            let name = CStr::from_ptr(entry.ifa_name).to_string_lossy();
            let is_link = entry.ifa_addr.as_ref().is_some_and(|found| i32::from(found.sa_family) == libc::AF_PACKET);
            if is_link && CARD_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                let link = entry.ifa_addr.cast::<libc::sockaddr_ll>().read_unaligned();
                let bytes = link.sll_addr.iter().take(link.sll_halen.into());
                cards.push(bytes.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":"));
            }
        }
        libc::freeifaddrs(list);
    }
    cards.sort();
    cards
}
