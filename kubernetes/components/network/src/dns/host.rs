//! The DNS server's kernel state: its addresses on the loopback interface, and a redirect if another program has its
//! port.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use schema::ObjectExt;

use crate::{
    Error,
    kernel::{self, Commands, Family, Field, Hook, Protocol, RouteEvents, Rule, Table, links},
    retry::Retry,
};

const TABLE: &str = "rudder-dns";
/// The metric that marks an address as ours. Address labels exist only for IPv4.
const METRIC: i64 = 177;
/// The port that the server uses if another program listens on its port on all addresses.
pub const FALLBACK_PORT: u16 = 10053;

/// The DNS server's addresses and redirect in the kernel. They stay when this is dropped.
pub struct Host {
    /// The server's addresses that no other interface has.
    addresses: Vec<IpAddr>,
    events: RouteEvents,
    has_redirects: bool,
}

impl Host {
    /// Adds the addresses that the node lacks to its loopback interface. One that an earlier process left is adopted.
    pub async fn new(wanted: &[IpAddr]) -> Result<Self, Error> {
        let events = RouteEvents::subscribe()?;
        let links = links::all().await?;
        let elsewhere = |address: &IpAddr| links.iter().any(|link| link.name != "lo" && link.has(*address));
        let own = |address: &IpAddr| !address.is_loopback() && !address.is_unspecified() && !elsewhere(address);
        let addresses: Vec<IpAddr> = wanted.iter().copied().filter(own).collect();
        add(&addresses).await?;
        Ok(Self { addresses, events, has_redirects: false })
    }

    /// Restores the addresses whenever another program removes them. Once the server has said which of its addresses
    /// need a redirect, it writes and restores that too. Never returns.
    pub async fn maintain(&mut self, redirected: impl Future<Output = Vec<SocketAddr>>) {
        let addresses = async {
            let mut checks = kernel::checks();
            let mut retry = Retry::new("dns");
            let mut is_stale = false;
            loop {
                is_stale |= self.events.any(&[]);
                if is_stale {
                    is_stale = retry.run("the DNS address may be missing", add(&self.addresses)).await.is_none();
                }
                checks.tick().await;
            }
        };
        let redirect = async {
            let definition = redirects(&redirected.await);
            self.has_redirects = !definition.is_empty();
            let mut checks = kernel::checks();
            let mut retry = Retry::new("dns");
            let mut table = Table::new(TABLE);
            loop {
                retry.run("the DNS redirect is not as it should be", table.ensure(&definition)).await;
                checks.tick().await;
            }
        };
        tokio::join!(addresses, redirect);
    }

    pub(super) async fn remove(self) -> Result<(), Error> {
        if self.has_redirects {
            kernel::delete_table(TABLE).await?;
        }
        delete(marked_addresses().await?.into_iter().filter(|address| self.addresses.contains(address))).await
    }
}

/// Returns the table that redirects queries for these addresses to [`FALLBACK_PORT`].
fn redirects(redirected: &[SocketAddr]) -> Commands {
    let mut commands = Commands::default();
    for family in Family::ALL {
        let mut rules = Vec::new();
        for at in redirected.iter().filter(|at| Family::of(at.ip()) == family) {
            let query = |protocol| Rule::new(family).address(Field::Destination, [at.ip()]).port(protocol, at.port());
            let target = SocketAddr::new(at.ip(), FALLBACK_PORT);
            rules.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| query(protocol).dnat(target)));
        }
        if !rules.is_empty() {
            // The chains run after the service proxy's, so that a Service with this address takes precedence.
            commands.base_chain(family, "prerouting", Hook::Prerouting.nat(-99), rules.clone());
            commands.base_chain(family, "output", Hook::Output.nat(-99), rules);
        }
    }
    commands
}

/// Returns our addresses on the loopback interface.
async fn marked_addresses() -> Result<Vec<IpAddr>, Error> {
    let listing = links::listing("ip", &["address", "show", "dev", "lo"]).await?;
    let addresses = listing.iter().flat_map(|link| link.items("/addr_info")).filter(|info| info["metric"] == METRIC);
    Ok(addresses.filter_map(links::address).map(|address| address.addr()).collect())
}

async fn add(addresses: &[IpAddr]) -> Result<(), Error> {
    let present = marked_addresses().await?;
    let command = |address: &IpAddr| {
        // The host scope, or for IPv6 deprecation, keeps the kernel from choosing the address as the source for a link
        // that has none of its own, such as that of a Calico pod.
        let options = if address.is_ipv6() { "nodad preferred_lft 0" } else { "scope host" };
        format!("address replace {} dev lo metric {METRIC} {options}", IpNet::from(*address))
    };
    links::batch("ip", &addresses.iter().filter(|it| !present.contains(it)).map(command).collect::<Vec<_>>()).await
}

async fn delete(addresses: impl IntoIterator<Item = IpAddr>) -> Result<(), Error> {
    let command = |address: IpAddr| format!("address delete {} dev lo", IpNet::from(address));
    let commands: Vec<String> = addresses.into_iter().map(command).collect();
    links::batch("ip", &commands).await
}

/// Removes what a killed DNS server has left behind.
pub async fn remove() -> Result<(), Error> {
    kernel::delete_table(TABLE).await?;
    delete(marked_addresses().await?).await
}
