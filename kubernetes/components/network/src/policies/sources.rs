//! Ties each pod on the bridge to its own addresses, because policies know a pod only by them.
//!
//! With the default capability `NET_RAW`, a pod can send any frame. It could use another pod's source address, attract
//! that pod's traffic by its MAC address, ARP or neighbor discovery, or hide a packet from the policies in a VLAN.

use std::io::ErrorKind;

use ipnet::IpNet;
use tracing::warn;

use crate::{
    Error,
    kernel::{
        Commands, Family, Field, Hook, Rule, Table, command::TableFamily, push_address, push_field,
        rule::interface_bytes,
    },
    pod_network::attachments::{self, Attachment},
};

const TABLE: &str = "rudder-sources";

pub struct Sources {
    /// `None` if the kernel has no nftables for bridges.
    table: Option<Table>,
    /// The gate's request for which the pods were last read.
    request: Option<u64>,
}

impl Default for Sources {
    fn default() -> Self {
        Self { table: Some(Table::protected(TABLE).for_bridges()), request: None }
    }
}

impl Sources {
    pub(crate) async fn is_intact(&mut self) -> bool {
        let Some(table) = &mut self.table else { return true };
        table.is_intact().await
    }

    /// A pod's sandbox exists when the pod asks the gate, so the pods are read again only for a new `request`.
    pub async fn sync(&mut self, request: u64) -> Result<(), Error> {
        if self.request != Some(request) || !self.is_intact().await {
            self.ensure(&definition(&attachments::read()?)).await?;
            self.request = Some(request);
        }
        Ok(())
    }

    pub async fn remove(&mut self) -> Result<(), Error> {
        self.request = None;
        self.ensure(&Commands::default()).await
    }

    async fn ensure(&mut self, definition: &Commands) -> Result<(), Error> {
        let Some(table) = &mut self.table else { return Ok(()) };
        match table.ensure(definition).await {
            Err(Error::Nftables { source, .. }) if source.kind() == ErrorKind::Unsupported => {
                warn!("the kernel lacks NF_TABLES_BRIDGE, so a pod can pass a NetworkPolicy with another's address");
                self.table = None;
                Ok(())
            }
            result => result,
        }
    }
}

fn definition(pods: &[Attachment]) -> Commands {
    const NEIGHBOR_ADVERTISEMENT: u8 = 136;
    let mut commands = Commands::default();
    if pods.is_empty() {
        return commands;
    }
    let frame = |family, ether_type: i32| Rule::new(family).equals(Field::EtherType, ether_type as u16);
    let ipv6 = || frame(Family::V6, libc::ETH_P_IPV6);
    let own = |rule: Rule, field| {
        let keys = address_keys(pods, rule.family);
        rule.one_of(&[Field::Input, field], keys)
    };
    let link_local: IpNet = "fe80::/10".parse().expect("it is a network");
    let advertisement = ipv6().icmpv6(&[NEIGHBOR_ADVERTISEMENT]).address(Field::NeighborTarget, [link_local]).negated();
    let ports = pods.iter().map(|pod| interface_bytes(&pod.port)).collect();
    let rules = [
        Rule::new(Family::V4).one_of(&[Field::Input], ports).negated().accept(),
        Rule::new(Family::V4).one_of(&[Field::Input, Field::SourceMac], mac_keys(pods)).negated().drop(),
        own(frame(Family::V4, libc::ETH_P_IP), Field::Source).accept(),
        own(frame(Family::V4, libc::ETH_P_ARP), Field::ArpSource).accept(),
        own(advertisement, Field::NeighborTarget).negated().drop(),
        own(ipv6(), Field::Source).accept(),
        // Neighbor discovery needs these sources. The policies' table drops all else that has them.
        ipv6().address(Field::Source, [link_local, Family::V6.unspecified().into()]).accept(),
        Rule::new(Family::V4).drop(),
    ];
    // The chain runs before the bridge learns the frame's MAC address.
    commands.base_chain(TableFamily::Bridge, "prerouting", Hook::Prerouting.filter(-300), rules);
    commands
}

fn mac_keys(pods: &[Attachment]) -> Vec<Vec<u8>> {
    let key = |pod: &Attachment| {
        let mut key = interface_bytes(&pod.port);
        push_field(&mut key, &pod.mac);
        key
    };
    pods.iter().map(key).collect()
}

fn address_keys(pods: &[Attachment], family: Family) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for pod in pods {
        for address in pod.addresses.iter().filter(|address| Family::of(**address) == family) {
            let mut key = interface_bytes(&pod.port);
            push_address(&mut key, *address);
            keys.push(key);
        }
    }
    keys
}
