//! The command that lets one kind of traffic through, for each program that manages a firewall.

use std::net::IpAddr;

use ipnet::IpNet;
use network::inspect::firewall::{Block, Hook, Manager};

#[derive(Clone, Copy)]
pub enum Opening {
    Port {
        protocol: &'static str,
        port: u16,
        source: Option<IpAddr>,
    },
    From(IpNet),
    To(IpNet),
    Replies,
    /// The connections that the service proxy has marked.
    Services,
}

pub fn name(manager: &Manager) -> String {
    match manager {
        Manager::Ufw => "ufw".into(),
        Manager::Firewalld => "firewalld".into(),
        Manager::Iptables(program) => (*program).into(),
        Manager::Nftables { family, table } => format!("nftables table {family} {table}"),
    }
}

pub fn cure(manager: &Manager) -> &'static str {
    match manager {
        Manager::Ufw | Manager::Firewalld => "accept that traffic:",
        Manager::Iptables(_) => "accept that traffic, also in the file that restores the rules at boot:",
        Manager::Nftables { .. } => "accept that traffic, also in /etc/nftables.conf:",
    }
}

impl Opening {
    /// `None` where the manager accepts such traffic by itself, so that only a rule of the user's can drop it.
    pub fn command(self, block: &Block, hook: Hook) -> Option<String> {
        let chain = quoted(&block.chain);
        Some(match &block.manager {
            Manager::Ufw => {
                let route = if hook == Hook::Forward { "route " } else { "" };
                let position = if block.rule.is_some() { "prepend " } else { "" };
                format!("ufw {route}{position}allow {}", self.ufw()?)
            }
            Manager::Firewalld => format!("firewall-cmd --permanent {}", self.firewalld()?),
            Manager::Iptables(program) => format!("{program} -I {chain} {} -j ACCEPT", self.iptables()),
            Manager::Nftables { family, table } => {
                format!("nft insert rule {family} {} {chain} {} accept", quoted(table), self.nftables())
            }
        })
    }

    fn ufw(self) -> Option<String> {
        Some(match self {
            Self::Port { protocol, port, source: None } => format!("{port}/{protocol}"),
            Self::Port { protocol, port, source: Some(source) } => {
                format!("proto {protocol} from {source} to any port {port}")
            }
            Self::From(range) => format!("from {range}"),
            Self::To(range) => format!("out to {range}"),
            Self::Replies | Self::Services => return None,
        })
    }

    /// firewalld forwards only what a zone accepts as a whole, so pods and nodes go into the zone `trusted`.
    fn firewalld(self) -> Option<String> {
        Some(match self {
            Self::Port { protocol, port, source: None } => format!("--add-port={port}/{protocol}"),
            Self::Port { source: Some(source), .. } => return Self::From(source.into()).firewalld(),
            Self::From(range) => format!("--zone=trusted --add-source={range}"),
            Self::To(_) | Self::Replies | Self::Services => return None,
        })
    }

    fn iptables(self) -> String {
        match self {
            Self::Port { protocol, port, source } => {
                let source = source.map(|source| format!("-s {source} ")).unwrap_or_default();
                format!("{source}-p {protocol} --dport {port}")
            }
            Self::From(range) => format!("-s {range}"),
            Self::To(range) => format!("-d {range}"),
            Self::Replies => "-m conntrack --ctstate RELATED,ESTABLISHED".into(),
            Self::Services => "-m connmark --mark 0x4000/0x4000".into(),
        }
    }

    fn nftables(self) -> String {
        let header = |address: IpAddr| if address.is_ipv4() { "ip" } else { "ip6" };
        match self {
            Self::Port { protocol, port, source } => {
                let source = source.map(|source| format!("{} saddr {source} ", header(source))).unwrap_or_default();
                format!("{source}{protocol} dport {port}")
            }
            Self::From(range) => format!("{} saddr {range}", header(range.addr())),
            Self::To(range) => format!("{} daddr {range}", header(range.addr())),
            Self::Replies => "ct state established,related".into(),
            Self::Services => "ct mark and 0x4000 == 0x4000".into(),
        }
    }
}

/// One word of a shell command.
pub fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./".contains(letter));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
