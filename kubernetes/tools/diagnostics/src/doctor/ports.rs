//! The ports that Rudder listens on, and who holds them. They are read from `/proc`: binding one could disturb a start.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use cluster_config::{built_ins::BuiltIn, parts::proxy_options};
use network::inspect::{VXLAN_DEVICES, VXLAN_PORT, WIREGUARD_DEVICE, WIREGUARD_PORT};
use procfs::{
    net::{self, TcpState, UdpState},
    process::{FDTarget, Process, all_processes},
};

use super::{Outcome, setup::Setup};
use crate::{
    findings::{Finding, Severity},
    status::machine::Role,
};

pub struct Listener {
    pub protocol: &'static str,
    pub address: SocketAddr,
    inode: u64,
}

impl Listener {
    pub fn overlaps(&self, address: SocketAddr) -> bool {
        let own = self.address.ip().to_canonical();
        let other = address.ip();
        self.address.port() == address.port() && (own == other || own.is_unspecified() || other.is_unspecified())
    }

    fn is_held_by(&self, process: &Process) -> bool {
        let mut files = process.fd().into_iter().flatten().flatten();
        files.any(|file| matches!(file.target, FDTarget::Socket(inode) if inode == self.inode))
    }

    fn holder(&self) -> String {
        let process = all_processes().into_iter().flatten().flatten().find(|process| self.is_held_by(process));
        let described = process.and_then(|process| process.stat().ok());
        described.map_or_else(
            || "a tunnel device, or a process in another PID namespace".into(),
            |stat| format!("{} (process {})", stat.comm, stat.pid),
        )
    }
}

pub fn listeners() -> anyhow::Result<Vec<Listener>> {
    // A kernel without IPv6 lacks its tables.
    let tcp = net::tcp()?.into_iter().chain(net::tcp6().unwrap_or_default());
    let udp = net::udp()?.into_iter().chain(net::udp6().unwrap_or_default());
    let tcp = tcp.filter(|it| it.state == TcpState::Listen).map(|it| ("tcp", it.local_address, it.inode));
    let udp = udp.filter(|it| it.state == UdpState::Close).map(|it| ("udp", it.local_address, it.inode));
    Ok(tcp.chain(udp).map(|(protocol, address, inode)| Listener { protocol, address, inode }).collect())
}

/// The TCP ports on which the Ingress proxy listens, for Ingresses and Gateways.
pub fn of_ingress() -> anyhow::Result<BTreeSet<u16>> {
    let is_proxy = |process: &Process| process.stat().is_ok_and(|stat| stat.comm == "rudder-ingress");
    let proxies: Vec<Process> = all_processes()?.flatten().filter(is_proxy).collect();
    let mut public = listeners()?;
    public.retain(|listener| listener.protocol == "tcp" && listener.address.ip().is_unspecified());
    public.retain(|listener| proxies.iter().any(|proxy| listener.is_held_by(proxy)));
    Ok(public.iter().map(|listener| listener.address.port()).collect())
}

struct Port {
    purpose: &'static str,
    protocol: &'static str,
    address: SocketAddr,
    severity: Severity,
    /// The flag that chooses another port.
    flag: Option<&'static str>,
}

fn needed(setup: &Setup) -> Vec<Port> {
    let any = |port: u16| SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port);
    let tcp = |purpose, address, is_vital, flag| Port {
        purpose,
        protocol: "tcp",
        address,
        severity: Severity::error_if(is_vital),
        flag: Some(flag),
    };
    let tunnel =
        |purpose, port| Port { purpose, protocol: "udp", address: any(port), severity: Severity::Error, flag: None };
    let kubelet = &setup.kubelet;
    let mut ports = Vec::new();
    ports.extend((setup.role == Role::Server).then(|| tcp("the API server", any(setup.options.port), true, "--port")));
    if let Some(address) = setup.addresses.first().filter(|_| setup.has_embedded_store()) {
        let address = SocketAddr::new(*address, setup.peer_port());
        let is_open = !setup.servers.is_empty();
        ports.push(tcp("the store, with several servers,", address, is_open, "--peer-port"));
    }
    ports.push(tcp("the kubelet", (kubelet.address, kubelet.port).into(), true, "--kubelet-arg port"));
    let health = (kubelet.healthz_address, kubelet.healthz_port).into();
    ports.push(tcp("the kubelet's health check", health, false, "--kubelet-arg healthz-port"));
    let proxy = proxy_options(&setup.options.node.parts.proxy_arg, &setup.name);
    if let Some(proxy) = proxy.ok().filter(|_| setup.runs(BuiltIn::Proxy)) {
        ports.extend(
            proxy.healthz.map(|at| tcp("the proxy's health check", at, false, "--proxy-arg healthz-bind-address")),
        );
        ports.extend(proxy.metrics.map(|at| tcp("the proxy's metrics", at, false, "--proxy-arg metrics-bind-address")));
    }
    // Once a tunnel's device exists, it holds the port itself.
    let has_vxlan = VXLAN_DEVICES.iter().any(|name| setup.link(name).is_some());
    ports.extend((setup.uses_vxlan() && !has_vxlan).then(|| tunnel("VXLAN", VXLAN_PORT)));
    let has_wireguard = setup.link(WIREGUARD_DEVICE).is_some();
    ports.extend((setup.has_wireguard && !has_wireguard).then(|| tunnel("WireGuard", WIREGUARD_PORT)));
    ports.retain(|port| port.address.port() != 0);
    ports
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let ports = needed(setup);
    let listeners = listeners()?;
    let rudder = setup.process.and_then(|pid| Process::new(pid).ok());
    let mut findings = Vec::new();
    for Port { purpose, protocol, address, severity, flag } in &ports {
        let mut holders = listeners.iter().filter(|it| it.protocol == *protocol && it.overlaps(*address));
        let Some(other) = holders.find(|it| !rudder.as_ref().is_some_and(|rudder| it.is_held_by(rudder))) else {
            continue;
        };
        let message = format!("{purpose} needs {}/{protocol}, which {} holds", address.port(), other.holder());
        let alternative = flag.map(|flag| format!(", or choose another port with {flag}")).unwrap_or_default();
        findings.push(Finding::new(*severity, message, format!("stop and disable that program{alternative}")));
    }
    let numbers: Vec<String> = ports.iter().map(|port| port.address.port().to_string()).collect();
    Ok(Outcome::new(format!("needed: {}", numbers.join(", ")), findings))
}
