//! The flags of a node, a server and a join. Those with a variable are also keys of the configuration file.

#[cfg(feature = "embedded-store")]
pub mod backup;
mod cloud;
pub mod notifications;
pub mod parts;
#[cfg(feature = "embedded-store")]
pub mod s3_location;
pub mod virtual_ip;
pub mod window;
mod wireguard;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, FromArgMatches as _};
use host::{
    address,
    families::{Family, HasFamily as _, PerFamily},
};
use ipnet::IpNet;

use self::{
    parts::{NodePartOptions, PAIR, ServerPartOptions},
    virtual_ip::VirtualIp,
};
use crate::{built_ins::Disabled, ranges::Ranges, unit, yaml};

pub const TOKEN_VARIABLE: &str = "RUDDER_TOKEN";

/// The name of a value that has commas between its items. In the configuration file it may be a list.
pub(crate) const SERVERS: &str = "SERVERS";

pub const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct DataOptions {
    /// The directory for this machine's state: objects, certificates, admin.conf.
    #[arg(long, env = "RUDDER_DATA_DIR", default_value = "/var/lib/rudder", value_parser = absolute)]
    pub data_dir: PathBuf,
}

fn absolute(path: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(path)
}

fn range_or_address(text: &str) -> Result<IpNet, &'static str> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    address.or_else(|_| text.parse()).map_err(|_| "expected an address, or a range such as 100.64.0.0/10")
}

/// The settings of any node, the first one or a worker.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct NodeOptions {
    #[command(flatten)]
    pub data: DataOptions,

    /// This machine's address, or one of each IP family with a comma between. By default the source address of
    /// outgoing connections. A server keeps its address for as long as the machine has it.
    #[arg(long, env = "RUDDER_NODE_IP")]
    pub node_ip: Option<PerFamily<IpAddr>>,

    /// The address that a server has recorded.
    #[arg(skip)]
    pub recorded_address: Option<IpAddr>,

    /// The node's name. By default the host name at the first start.
    #[arg(long, env = "RUDDER_NODE_NAME")]
    pub node_name: Option<String>,

    /// A container runtime's socket. By default containerd's, which is started if it does not run.
    #[arg(long, env = "RUDDER_CONTAINER_RUNTIME_ENDPOINT")]
    pub container_runtime_endpoint: Option<String>,

    /// Reaches other nodes through VXLAN even in the same subnet, for networks that drop packets from pod addresses.
    /// [default: true on a new node in a known cloud]
    #[arg(long, env = "RUDDER_VXLAN", value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pub vxlan: Option<bool>,

    /// Lets clients in this range outside the cluster reach this node's pods and all cluster IPs, as in 100.64.0.0/10
    /// for a VPN. May be repeated.
    #[arg(long, env = "RUDDER_ALLOW_DIRECT_ROUTING", value_name = "CIDR", value_delimiter = ',', value_parser = range_or_address)]
    pub allow_direct_routing: Vec<IpNet>,

    /// The MTU of pods. By default it is derived from the interface that has the node's address.
    #[arg(long, env = "RUDDER_MTU")]
    pub mtu: Option<u32>,

    /// A kubelet flag, as in max-pods=250. May be repeated; in the variable, spaces separate them.
    #[arg(long, env = "RUDDER_KUBELET_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub kubelet_arg: Vec<String>,

    /// The log level, or levels by component, as in `info,kubelet=debug`.
    #[arg(long, env = "RUDDER_LOG", default_value = "info")]
    pub log: String,

    #[command(flatten)]
    pub parts: NodePartOptions,
}

impl NodeOptions {
    /// The node's address in this family: the one from `--node-ip`, the recorded one, or else the machine's.
    pub fn address(&self, family: Family, ranges: &Ranges) -> Result<IpAddr, address::NoAddress> {
        let given = self.node_ip.as_ref().and_then(|given| given.of(family));
        let chosen = given.or_else(|| self.kept_address(family));
        chosen.map_or_else(|| address::find(family, &ranges.both(), &network::floating::held()), Ok)
    }

    /// The recorded address, if it is of this family and the machine has it.
    pub fn kept_address(&self, family: Family) -> Option<IpAddr> {
        let is_local = |address| address::is_local(address, &network::floating::held()).unwrap_or(false);
        self.recorded_address.filter(|address| address.family() == family && is_local(*address))
    }

    pub fn runtime_endpoint(&self) -> String {
        self.container_runtime_endpoint.clone().unwrap_or_else(|| format!("unix://{}", CONTAINERD_SOCKET))
    }
}

/// The settings of a server.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ClusterOptions {
    #[command(flatten)]
    pub node: NodeOptions,

    /// This machine's address, if a file for all servers names it in `server`.
    #[arg(skip)]
    pub first_server: Option<IpAddr>,

    #[command(flatten)]
    pub parts: ServerPartOptions,

    /// The API server's port.
    #[arg(long, env = "RUDDER_PORT", default_value_t = 6443, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,

    /// The address range of pods, or one of each IP family. Fixed at the first start.
    /// [default: 10.244.0.0/16; for IPv6 fd00:10:244::/56]
    #[arg(long, env = "RUDDER_CLUSTER_CIDR")]
    pub cluster_cidr: Option<PerFamily<IpNet>>,

    /// The address range of Services, or one of each IP family, the primary one first. Fixed at the first start.
    /// [default: 10.96.0.0/16; for IPv6 fd00:10:96::/112]
    #[arg(long, env = "RUDDER_SERVICE_CIDR")]
    pub service_cidr: Option<PerFamily<IpNet>>,

    /// The DNS domain of Services. Fixed at the first start. [default: cluster.local]
    #[arg(long, env = "RUDDER_CLUSTER_DOMAIN")]
    pub cluster_domain: Option<String>,

    /// Additional names and addresses for the API server's certificate.
    #[arg(long, env = "RUDDER_TLS_SAN", value_delimiter = ',')]
    pub tls_san: Vec<String>,

    /// A file with a token that you have chosen, with which workers can join. `openssl rand -hex 32` makes one.
    #[arg(long, env = "RUDDER_WORKER_TOKEN_FILE", value_name = "FILE")]
    pub worker_token_file: Option<PathBuf>,

    /// A free address in the servers' subnet, at which one ready server answers. The cluster keeps it; `none` removes it.
    #[arg(long, env = "RUDDER_VIRTUAL_IP", value_name = "ADDRESS")]
    pub virtual_ip: Option<VirtualIp>,

    /// How long the data of a deleted local-path claim is kept, unless its node lacks disk space. 0 removes it at once.
    #[arg(long, env = "RUDDER_VOLUME_TRASH", default_value = "24h", value_parser = parse_duration)]
    #[arg(value_name = "DURATION")]
    pub volume_trash: Duration,

    /// When the machines that have /run/reboot-required are drained and rebooted, as in "Sun 03:00-05:00". A time zone
    /// may follow.
    #[arg(long, env = "RUDDER_REBOOT_WINDOW", value_name = "WINDOW")]
    pub reboot_window: Option<window::Window>,

    #[command(flatten)]
    pub store: StoreOptions,

    #[command(flatten)]
    pub notifications: notifications::Options,

    #[cfg(feature = "embedded-store")]
    #[command(flatten)]
    pub backup: backup::Options,
}

impl ClusterOptions {
    /// Reads a server's flags and variables, without a configuration file. For tests of the other crates.
    pub fn parse<'a>(flags: impl IntoIterator<Item = &'a str>) -> Result<Self, clap::Error> {
        let command = Self::augment_args(clap::Command::new("rudder").no_binary_name(true));
        Self::from_arg_matches(&command.try_get_matches_from(flags)?)
    }

    /// The parts that the cluster is to have disabled. `stored` is `None` for a new cluster.
    pub fn disabled(&self, stored: Option<&Disabled>) -> anyhow::Result<Disabled> {
        self.parts.built_ins.resolve(self.node.parts.cloud.is_external(), stored)
    }
}

/// Which store a server uses.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct StoreOptions {
    /// The URLs of an external etcd or Pintle, which replaces the embedded store.
    #[arg(long, env = "RUDDER_ETCD_SERVERS", value_delimiter = ',')]
    pub etcd_servers: Vec<String>,

    /// The certificate authority of the external store.
    #[arg(long, env = "RUDDER_ETCD_CAFILE", requires = "etcd_servers")]
    pub etcd_cafile: Option<PathBuf>,

    /// The client certificate for the external store.
    #[arg(long, env = "RUDDER_ETCD_CERTFILE", requires_all = ["etcd_servers", "etcd_keyfile"])]
    pub etcd_certfile: Option<PathBuf>,

    /// The private key for --etcd-certfile.
    #[arg(long, env = "RUDDER_ETCD_KEYFILE", requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,

    /// The port on which the stores of several servers talk to each other. It stays closed until a second server
    /// joins, and later starts remember it. [default: 2380]
    #[arg(long, env = "RUDDER_PEER_PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: Option<u16>,
}

impl StoreOptions {
    pub fn is_embedded(&self) -> bool {
        self.etcd_servers.is_empty()
    }
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct JoinOptions {
    /// The API server's URL, as `rudder token` prints it, or several with commas between.
    #[arg(env = "RUDDER_SERVER", value_name = SERVERS)]
    pub server: String,

    /// The token that `rudder token` prints, or one that was chosen for the cluster. Needed only the first time.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    pub token: Option<String>,

    /// A file with the token. It may be deleted once the machine has joined.
    #[arg(long, env = "RUDDER_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,

    /// Runs the node in this process. Without it, an installed /usr/bin/rudder sets up rudder.service and exits.
    #[arg(long)]
    pub foreground: bool,

    /// Joins as a server, with a token from `rudder token --control-plane`. A server takes all flags of `rudder`.
    #[arg(long, env = "RUDDER_CONTROL_PLANE", value_parser = clap::builder::BoolishValueParser::new())]
    pub control_plane: bool,

    /// Removes the dead server of this name first. Not needed if this machine has its name and its address.
    #[arg(long, value_name = "NAME")]
    pub replace: Option<String>,

    #[command(flatten)]
    pub cluster: ClusterOptions,
}

impl JoinOptions {
    /// Whether the command is known to be the machine's service, which repeats its settings unattended.
    pub fn is_boot(&self) -> bool {
        self.foreground || unit::is_main_process()
    }
}

/// Reads a file with a token.
pub fn read_token(path: &Path) -> anyhow::Result<String> {
    // A token contains no quotes, but Terraform's output and `jq` put them around it.
    Ok(yaml::read_text(path)?.trim().trim_matches(['"', '\'']).to_owned())
}

#[derive(Debug, thiserror::Error)]
#[error("as in 90m, 24h or 7d")]
pub struct InvalidDuration;

/// Takes Go's syntax, or whole days.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    let hours = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok()).map(|days| u64::from(days) * 24);
    hours.map_or_else(|| flags::duration(text), |hours| flags::duration(&format!("{hours}h"))).ok_or(InvalidDuration)
}
