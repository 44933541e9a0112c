//! What `rudder` runs with on this machine, or would: from the flags, the data directory and the servers.

use std::{fs, net::IpAddr};

use cluster_config::{
    built_ins::{BuiltIn, Disabled},
    cluster_info, config_file,
    data_dir::DataDir,
    last_runtime,
    options::{ClusterOptions, JoinOptions},
    parts, preflight,
    ranges::Ranges,
};
use control_plane::{checks, membership::peer, virtual_ip};
use futures::future::join_all;
use host::{address, families::Family, name};
use network::inspect::{self, Link};
use node_agent::{node::Node, wireguard};

use super::{ANSWER_TIMEOUT, Outcome, runtime::Runtime, servers::Contact};
use crate::{
    config_check,
    findings::Finding,
    status::{
        cluster::Cluster,
        machine::{self, Machine, Role},
    },
};

/// Of the other nodes, the firewall is checked for this many.
const PEERS_MAX: usize = 8;

pub struct Setup {
    pub options: ClusterOptions,
    pub data_dir: DataDir,
    /// `None` before the first start.
    pub machine: Option<Machine>,
    pub role: Role,
    pub name: String,
    pub process: Option<i32>,
    /// `None` before the first start.
    pub cluster: Option<Cluster>,
    /// The other servers.
    pub servers: Vec<Contact>,
    /// Addresses of other nodes, the servers first.
    pub peers: Vec<IpAddr>,
    /// `None` if the flags are invalid, or the server to join does not tell.
    pub ranges: Option<Ranges>,
    pub addresses: Vec<IpAddr>,
    pub disabled: Disabled,
    pub has_wireguard: bool,
    pub kubelet: kubelet::Options,
    pub runtime: Runtime,
    pub links: Vec<Link>,
    /// The errors with which a start would be refused.
    refusals: Vec<String>,
    /// The settings that a start would warn of, and do without.
    ignored: Vec<String>,
}

impl Setup {
    pub async fn read(join: JoinOptions) -> anyhow::Result<Self> {
        let mut options = join.cluster.clone();
        let data_dir = DataDir::at(&options.node.data.data_dir);
        let process = machine::lock_holder(&data_dir);
        if process.is_some() {
            options.node = last_runtime::or_recorded(&options.node);
        }
        let machine = Machine::open(&data_dir)?;
        let joins = machine.is_none() && !join.server.is_empty();
        let wanted = if joins && !join.control_plane { Role::Worker } else { Role::Server };
        let role = machine.as_ref().map_or(wanted, |machine| machine.role);
        let others = async {
            match &machine {
                Some(machine) => anyhow::Ok(survey(machine).await),
                None if joins => Ok((Contact::before_join(&join).await?, Vec::new(), None)),
                None => Ok((Vec::new(), Vec::new(), None)),
            }
        };
        let (others, runtime, links) = tokio::join!(others, Runtime::read(&options.node), inspect::links());
        let (servers, nodes, cluster) = others?;
        let mut peers: Vec<IpAddr> = servers.iter().filter_map(|server| server.address).collect();
        peers.extend(nodes.into_iter().filter(|node| servers.iter().all(|server| server.address != Some(*node))));
        peers.truncate(PEERS_MAX.max(servers.len()));
        let name = machine.as_ref().map(|machine| machine.name.clone());
        let mut setup = Self {
            name: name.or_else(|| name::node_name(options.node.node_name.as_deref()).ok()).unwrap_or_default(),
            process,
            kubelet: parts::kubelet_options(&options.node, Vec::new()).unwrap_or_default(),
            // Without `ip`, the check of the runtime names the missing program.
            links: links.unwrap_or_default(),
            ranges: None,
            addresses: Vec::new(),
            disabled: Disabled::default(),
            has_wireguard: false,
            refusals: Vec::new(),
            ignored: Vec::new(),
            options,
            data_dir,
            machine,
            role,
            cluster,
            servers,
            peers,
            runtime,
        };
        setup.resolve(joins);
        Ok(setup)
    }

    /// Combines the flags with the cluster's settings, as a start does.
    fn resolve(&mut self, joins: bool) {
        let options = self.options.clone();
        let info = self.servers.iter().find_map(|server| server.cluster_info.clone());
        let saved = self.machine.as_ref().and_then(|machine| machine.state.ranges.clone());
        let saved =
            saved.or_else(|| fs::read_to_string(self.data_dir.ranges()).ok()).and_then(|text| text.parse().ok());
        let existing: Option<Ranges> = saved.or_else(|| cluster_info::ranges(info.as_ref()?).ok());
        let disabled = match &self.machine {
            Some(_) => Some(Disabled::parse(&fs::read_to_string(self.data_dir.disabled()).unwrap_or_default())),
            None => info.as_ref().map(Disabled::of),
        };
        let is_encrypted = info.as_ref().and_then(wireguard::setting).unwrap_or(self.data_dir.wireguard_key().exists());
        (self.ranges, self.disabled) = (existing.clone(), disabled.clone().unwrap_or_default());
        self.has_wireguard = is_encrypted;
        self.note(name::node_name(options.node.node_name.as_deref()).map_err(Into::into));
        if self.role == Role::Server {
            self.note(preflight::tls_names(&options.tls_san));
            self.has_wireguard = options.parts.wireguard.wireguard.unwrap_or(is_encrypted);
            let given = options.disabled(disabled.as_ref());
            let is_refused = checks::has_two_balancers(&options, disabled.as_ref());
            let given = if is_refused { self.note(given) } else { self.tolerate(given) };
            self.disabled = given.or(disabled).unwrap_or_default();
            if let Some(existing) = &existing {
                let mut others = options.clone();
                (others.cluster_cidr, others.service_cidr, others.cluster_domain) = (None, None, None);
                if self.note(checks::checked_ranges(&others, Some(existing))).is_some() {
                    self.tolerate(checks::checked_ranges(&options, Some(existing)));
                }
            } else if !joins {
                self.ranges = self.note(checks::checked_ranges(&options, None));
            }
        }
        let node = self.ranges.clone().map(|ranges| Node::new(self.name.clone(), ranges, &options.node));
        match node.and_then(|node| self.note(node)) {
            Some(node) => {
                self.addresses = node.addresses.to_vec();
                let virtual_ip =
                    if self.role == Role::Server { virtual_ip::check(options.virtual_ip, &node) } else { Ok(()) };
                self.tolerate(virtual_ip);
            }
            None => self.addresses.extend(address::find(Family::V4, &[], &network::floating::held()).ok()),
        }
        let checked = self.check_parts();
        self.note(checked);
    }

    /// The API server's settings start tasks that contact OIDC issuers, so they get a runtime that never runs them.
    fn check_parts(&self) -> anyhow::Result<()> {
        let server = (self.role == Role::Server).then_some(&self.options);
        let idle = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let entered = idle.enter();
        let checked = config_check::before_start(&self.options.node, server);
        drop(entered);
        idle.shutdown_background();
        #[cfg(feature = "embedded-store")]
        if let Some(server) = server {
            parts::quietly(|| backup::keeper::check(&server.backup, server.store.is_embedded()))?;
        }
        checked
    }

    fn note<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        let noted = result.map_err(|error| config_file::describe(&error));
        self.refusals.extend(noted.as_ref().err().filter(|message| !self.refusals.contains(message)).cloned());
        noted.ok()
    }

    /// For a setting that refuses only a first start or a join.
    fn tolerate<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        if self.machine.as_ref().is_none_or(|machine| machine.state.is_joining()) {
            return self.note(result);
        }
        result.inspect_err(|error| self.ignored.push(config_file::describe(error))).ok()
    }

    pub fn runs(&self, part: BuiltIn) -> bool {
        !self.disabled.contains(part)
    }

    pub fn has_embedded_store(&self) -> bool {
        let is_external = self.machine.as_ref().is_some_and(|machine| machine.state.external.is_some());
        self.role == Role::Server && self.options.store.is_embedded() && !is_external
    }

    pub fn peer_port(&self) -> u16 {
        let saved = self.machine.as_ref().and_then(|machine| machine.state.peer).map(|peer| peer.port());
        self.options.store.peer_port.or(saved).unwrap_or(peer::DEFAULT_PORT)
    }

    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    /// The interface that has this address of the node.
    pub fn uplink(&self, address: IpAddr) -> Option<&Link> {
        self.links.iter().find(|link| link.has(address))
    }

    /// Whether pod traffic to some other node takes the VXLAN tunnel.
    pub fn uses_vxlan(&self) -> bool {
        let subnets = || self.addresses.iter().filter_map(|own| self.uplink(*own)).flat_map(|link| &link.addresses);
        let is_forced = node_agent::vxlan::is_expected(&self.options.node);
        let is_far = |peer: &IpAddr| is_forced || !subnets().any(|subnet| subnet.contains(peer));
        let has_device = inspect::VXLAN_DEVICES.iter().any(|name| self.link(name).is_some());
        let is_needed = self.process.is_none() && self.peers.iter().any(is_far);
        self.runs(BuiltIn::PodNetwork) && !self.has_wireguard && (has_device || is_needed)
    }
}

/// The other servers, the addresses of the other nodes, and what these were taken from.
async fn survey(machine: &Machine) -> (Vec<Contact>, Vec<IpAddr>, Option<Cluster>) {
    let cluster = Cluster::read(machine, ANSWER_TIMEOUT).await;
    let others = cluster.servers.iter().filter(|server| !server.is_own && server.url.is_some());
    let servers = join_all(others.map(Contact::of_member)).await;
    let nodes = cluster.nodes.iter().flatten().flat_map(|nodes| &nodes.items);
    let addresses = nodes.filter(|node| node.name != machine.name).flat_map(|node| node.addresses.clone()).collect();
    (servers, addresses, Some(cluster))
}

/// The flags on the command line of the running `rudder` that this command was not given, without their values.
fn flags_not_given(pid: i32) -> Vec<String> {
    let name = |word: &str| Some(word.split('=').next()?.to_owned()).filter(|name| name.starts_with("--"));
    let mut known: Vec<String> = std::env::args_os().filter_map(|word| name(word.to_str()?)).collect();
    known.extend(["--foreground", "--control-plane", "--data-dir", "--replace", "--token-file"].map(String::from));
    let running = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    running.split('\0').filter_map(name).filter(|flag| !known.contains(flag)).collect()
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let state = match (&setup.machine, setup.process) {
        (_, Some(pid)) => format!("running as process {pid}"),
        (Some(_), None) => "stopped".into(),
        (None, None) => "not started yet".into(),
    };
    let addresses: Vec<String> = setup.addresses.iter().map(ToString::to_string).collect();
    let mut summary = format!("{} {} at {}, {state}", setup.role.name(), setup.name, addresses.join(","));
    let missing = setup.process.map_or_else(Vec::new, flags_not_given);
    if !missing.is_empty() {
        summary += &format!(" with {}, which this command was not given", missing.join(" "));
    }
    let cure = "correct that flag, variable or key of the configuration file";
    let refusal = |message: &String| Finding::error(format!("a start would be refused: {message}"), cure);
    let ignored =
        setup.ignored.iter().map(|message| Finding::warning(format!("a setting is ignored: {message}"), cure));
    let findings = setup.refusals.iter().map(refusal).chain(ignored);
    #[cfg(feature = "embedded-store")]
    let findings = findings.chain(check_passphrase(setup));
    Ok(Outcome::new(summary, findings.collect()))
}

/// Finds the backup targets that need a passphrase, and have none.
#[cfg(feature = "embedded-store")]
fn check_passphrase(setup: &Setup) -> Vec<Finding> {
    if !setup.has_embedded_store() {
        return Vec::new();
    }
    let is_new = setup.machine.is_none() && setup.servers.is_empty();
    let flags = backup::cluster_target::in_use(&setup.options.backup, &setup.data_dir);
    let cure = target::exposure::CURE;
    match target::exposure_check::check(&flags, &setup.data_dir, is_new) {
        Ok(warnings) => warnings.into_iter().map(|warning| Finding::warning(warning, cure)).collect(),
        Err(refused) if is_new => vec![Finding::error(format!("a start would be refused: {}", refused.0), cure)],
        Err(refused) => vec![Finding::error(format!("backups fail: {}", refused.0), cure)],
    }
}
