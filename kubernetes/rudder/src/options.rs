//! The command line of Rudder's own commands. The flags of single components are in `components`.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::{Arg, Args, Parser, Subcommand};
use ipnet::IpNet;

use crate::{
    containerd,
    families::{Family, PerFamily},
    host, join, membership,
    ranges::Ranges,
    settings::{NodeSettings, PAIR, ServerSettings},
    version,
};

pub const TOKEN_VARIABLE: &str = "RUDDER_TOKEN";

/// A whole Kubernetes cluster in one process. Without a command, it runs a server.
///
/// The server is that of the data directory, or the first of a new cluster. Each setting is also an environment variable
/// and a key of the configuration file.
#[derive(Debug, Parser)]
#[command(
    name = "rudder",
    version = version::WITH_KUBERNETES.as_str(),
    propagate_version = true,
    args_conflicts_with_subcommands = true
)]
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Option<Command>,

    /// The configuration file. Its drop-ins are in FILE.d. [default: /etc/rudder/config.yaml]
    #[arg(long, global = true, env = "RUDDER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub options: ClusterOptions,
}

impl CommandLine {
    /// Whether the command reads the data directory or changes the machine.
    pub fn needs_root(&self) -> bool {
        match &self.command {
            #[cfg(feature = "embedded-store")]
            Some(Command::Backups(_)) => true,
            None | Some(Command::Join(_) | Command::Leave(_) | Command::Member(_) | Command::Reset(_)) => true,
            Some(Command::Token(_) | Command::Kubeconfig(_)) => true,
            Some(Command::Credentials(_) | Command::ReplaceAuthority { .. }) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Makes this machine a worker or a further server of a cluster that runs elsewhere.
    #[command(args_override_self = true)]
    Join(JoinOptions),
    /// Prints the command with which another machine joins this cluster.
    Token(TokenOptions),
    /// Takes this server out of its cluster, and stops it.
    Leave(membership::commands::ChangeOptions),
    /// Lists and removes servers, and recovers a cluster that has lost their majority.
    #[command(subcommand)]
    Member(membership::commands::Command),
    /// Removes the pods, the network and the cluster's data from this machine.
    #[command(mut_args = hide_unused)]
    Reset(ResetOptions),
    /// Replaces the certificate authorities and the service account key, which revokes every credential.
    ReplaceAuthority {
        #[command(flatten)]
        data: DataOptions,
        /// Does not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    #[command(flatten)]
    Credentials(crate::credentials::commands::Command),
    /// Creates a kubeconfig for a further user.
    ///
    /// The user has no permissions until you bind a role to it or to one of its groups. The certificate cannot be
    /// revoked: it stays valid until it expires, or until `rudder rotate authority`.
    Kubeconfig(crate::credentials::users::Options),
    /// Prints the completion script for a shell.
    Completion {
        /// The shell that reads the script.
        shell: clap_complete::Shell,
    },
    /// Writes the man pages.
    #[command(hide = true)]
    Man {
        /// The directory for the pages, such as /usr/local/share/man/man8.
        directory: PathBuf,
    },
    /// Serves a web page about the cluster, with your permissions, and prints its link.
    Console(Box<crate::console::Options>),
    /// Shows the servers, the store, the last backup, the certificates and the nodes.
    ///
    /// Exit status: 0 without findings, 3 with only warnings, 4 with an error, 1 if it could not run.
    Status(crate::status::Options),
    /// Checks this machine, before or after the start, and names the cure for each finding.
    ///
    /// Give it the flags of `rudder`, or the address and flags of `rudder join`. It changes nothing, and contacts only
    /// the cluster's servers.
    ///
    /// Exit status: 0 without findings, 3 with only warnings, 4 with an error, 1 if it could not run.
    #[command(mut_args = crate::doctor::adapt_join_flag)]
    Doctor(crate::doctor::Options),
    /// Checks the configuration file, the variables and the flags given, and changes nothing.
    CheckConfig(ClusterOptions),
    #[cfg(feature = "embedded-store")]
    #[command(flatten)]
    Backups(Box<crate::backup::Command>),
    /// Explains why an object is not healthy, or whether a pod reaches a Service.
    ///
    /// The exit code is 0 if nothing is wrong, 1 if a problem was found, and 2 if there is no answer.
    Why(crate::why::Options),
    /// Prints the versions of Rudder and of Kubernetes.
    Version,
}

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

/// The settings of any node, the first one or a worker.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct NodeOptions {
    #[command(flatten)]
    pub data: DataOptions,

    /// This machine's address, or one of each IP family with a comma between. By default the source address of
    /// outgoing connections, also after it changes.
    #[arg(long, env = "RUDDER_NODE_IP")]
    pub node_ip: Option<PerFamily<IpAddr>>,

    /// The node's name. By default the host name at the first start.
    #[arg(long, env = "RUDDER_NODE_NAME")]
    pub node_name: Option<String>,

    /// A container runtime's socket. By default containerd's, which is started if it does not run.
    #[arg(long, env = "RUDDER_CONTAINER_RUNTIME_ENDPOINT")]
    pub container_runtime_endpoint: Option<String>,

    /// Reaches other nodes through VXLAN even in the same subnet, for networks that drop packets from pod addresses.
    #[arg(long, env = "RUDDER_VXLAN", value_parser = clap::builder::BoolishValueParser::new())]
    pub vxlan: bool,

    /// The MTU of pods. By default it is derived from the interface that has the node's address.
    #[arg(long, env = "RUDDER_MTU")]
    pub mtu: Option<u32>,

    /// A kubelet flag, as in max-pods=250. May be repeated; in the variable, spaces separate them.
    #[arg(long, env = "RUDDER_KUBELET_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub kubelet_arg: Vec<String>,

    /// The log level, or levels by component, as in `info,scheduler=debug`.
    #[arg(long, env = "RUDDER_LOG", default_value = "info")]
    pub log: String,

    #[command(flatten)]
    pub settings: NodeSettings,
}

impl NodeOptions {
    /// The node's address in this family: the one from `--node-ip`, or else the machine's.
    pub fn address(&self, family: Family, ranges: &Ranges) -> Result<IpAddr, host::Error> {
        let given = self.node_ip.as_ref().and_then(|given| given.of(family));
        given.map_or_else(|| host::address(family, &ranges.both()), Ok)
    }

    pub fn runtime_endpoint(&self) -> String {
        self.container_runtime_endpoint.clone().unwrap_or_else(|| format!("unix://{}", containerd::SOCKET))
    }
}

/// The settings of a server.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ClusterOptions {
    #[command(flatten)]
    pub node: NodeOptions,

    #[command(flatten)]
    pub settings: ServerSettings,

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

    #[command(flatten)]
    pub virtual_ip: crate::cluster::virtual_ip::Options,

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

    #[command(flatten)]
    pub membership: membership::Options,

    #[cfg(feature = "embedded-store")]
    #[command(flatten)]
    pub backup: crate::backup::Options,
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct JoinOptions {
    /// The API server's URL, as `rudder token` prints it.
    #[arg(env = "RUDDER_SERVER")]
    pub server: String,

    /// The token that `rudder token` prints. Needed only the first time.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    pub token: Option<String>,

    /// A file with the token. It may be deleted once the machine has joined.
    #[arg(long, env = "RUDDER_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,

    /// Runs the node in this process. Without it, the Debian package's program sets up rudder.service and exits.
    #[arg(long)]
    pub foreground: bool,

    #[command(flatten)]
    pub role: join::server::Options,

    #[command(flatten)]
    pub cluster: ClusterOptions,
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokenOptions {
    #[command(subcommand)]
    pub command: Option<crate::credentials::tokens::Command>,

    #[command(flatten)]
    pub data: DataOptions,

    /// How long machines may join with the token. 0 means no limit.
    #[arg(long, default_value = "24h", value_parser = parse_duration)]
    pub ttl: Duration,

    /// Makes a token for a further server. Whoever has it obtains the cluster's keys.
    #[arg(long)]
    pub control_plane: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("as in 90m or 24h")]
pub struct InvalidDuration;

pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    flags::duration(text).ok_or(InvalidDuration)
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ResetOptions {
    /// Does not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,

    /// Also deletes the data of claims in /var/lib/rudder/volumes.
    #[arg(long)]
    pub volumes: bool,

    /// Also deletes the backups in the data directory.
    #[arg(long)]
    pub backups: bool,

    #[command(flatten)]
    pub cluster: ClusterOptions,
}

/// `reset` accepts the command line of the cluster, but only what has an effect is in its help and is read from the
/// configuration file.
fn hide_unused(argument: Arg) -> Arg {
    let used =
        ["yes", "volumes", "backups", "data_dir", "container_runtime_endpoint", "kubelet_arg", "kubelet_config", "log"];
    let is_used = used.contains(&argument.get_id().as_str());
    argument.hide(!is_used)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn reset_takes_the_flags_of_the_cluster() {
        let line = CommandLine::try_parse_from(["rudder", "reset", "--service-cidr=10.90.0.0/16", "--port=7443", "-y"]);
        assert!(
            matches!(line.unwrap().command, Some(Command::Reset(reset)) if reset.yes && reset.cluster.port == 7443)
        );
    }
}
