//! Holds and announces pool addresses on one node. [`crate::floating::election`] says which.

use std::{
    collections::{BTreeMap, HashMap, HashSet, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, EventRecorder, Kind};
use api_types::core::Service;
use tokio::time::Instant;
use tracing::{debug, info};

use super::{
    candidates::{Candidacy, candidacies, has_pool_addresses, unready_addresses},
    changes::Changes,
};
use crate::{
    Error,
    floating::{
        self, FloatingAddress, LIFETIME, LinkId, Mac, Neighbours,
        election::{self, Action, Claim, IMPATIENT, PATIENT, Role},
    },
    kernel::{Commands, Family, Field, Hook, Protocol, Rule, Table, rule::Statement},
    retry::Retry,
    settings::{Warning, WarningEvents},
};

pub const TABLE: &str = "rudder-load-balancer";
const PART: &str = "pool addresses";
const UNGUARDED: &str = "the rules for pool addresses are not as they should be";
const UNREACHABLE: &str = "externalTrafficPolicy is Local, and no node has ready pods of both this Service and the \
                           older ones that share its address";
/// For this long after its candidates have changed, an address that nobody answers for counts as released.
const HANDOVER: Duration = Duration::from_secs(5);
/// How long an address that could not be announced is left to the other nodes.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Takes part in the election for each pool address. It never returns. When it is dropped, the addresses stay for 30 s.
///
/// The client records events. Its shared informers must be allowed to watch Services, EndpointSlices and Nodes.
pub async fn announce(client: Client, node: String) {
    let services = client.informer::<Service>();
    let mut service_changes = services.subscribe();
    services.synced().await;
    let mut guard = Table::protected(TABLE);
    let mut guarding = Retry::new(PART);
    if !services.list("").iter().any(|service| has_pool_addresses(service)) {
        // This is not repeated, so its failure must not stay on record.
        Retry::new(PART).run(UNGUARDED, guard.ensure(&Commands::default())).await;
    }
    while !service_changes.recv().await.new.is_some_and(|service| has_pool_addresses(&service)) {}

    drop(service_changes);
    let mut changes = Changes::new(&client);
    changes.synced().await;
    let events = EventRecorder::new(client.clone(), "service-controller", &node);
    let mut warnings = WarningEvents::new(events.clone());
    let mut announcer =
        Announcer { node, events, seats: HashMap::new(), links: HashMap::new(), changed_at: HashMap::new() };
    let mut wanted = BTreeMap::new();
    let mut unready = Vec::new();
    let mut is_stale = true;
    loop {
        if changes.any() | std::mem::take(&mut is_stale) {
            let nodes = changes.nodes.list("");
            let current =
                candidacies(&announcer.node, &changes.exposed_services(), &nodes, |service| changes.slices(service));
            let earlier = std::mem::replace(&mut wanted, current);
            unready = unready_addresses(&nodes);
            announcer.follow(&earlier, &wanted);
            announcer.report_new_sharers(&earlier, &wanted);
        }
        announcer.step(&wanted, &unready);
        let is_active = |address: &&IpAddr| matches!(announcer.seats.get(*address), Some(Seat::Active(..)));
        let rules = guard_rules(&Vec::from_iter(wanted.keys().filter(is_active).copied()));
        guarding.run(UNGUARDED, guard.ensure(&rules)).await;
        warnings.set(announcer.failures(&wanted));
        election::pause().await;
    }
}

/// Keeps the holder's own programs, such as sshd, from answering at pool addresses. A connection to a Service has
/// another destination by then.
fn guard_rules(addresses: &[IpAddr]) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available().filter(|family| addresses.iter().any(|it| Family::of(*it) == *family)) {
        let refuse = |protocol| {
            let rule = Rule::new(family).address(Field::Destination, addresses.iter().copied());
            let response = if protocol == Protocol::Tcp { Statement::Reset } else { Statement::Reject };
            rule.protocol(protocol).new_connection().with(response)
        };
        commands.base_chain(family, "input", Hook::Input.filter(0), Protocol::ALL.map(refuse));
    }
    commands
}

/// This node's part in the election for one address.
enum Seat {
    Active(FloatingAddress, Role),
    Failed { message: String, at: Instant },
}

struct Link {
    neighbours: Neighbours,
    /// The MAC addresses of nodes that are not Ready, by their IP addresses.
    unready: HashMap<IpAddr, Mac>,
    asked_unready: Option<Instant>,
}

struct Announcer {
    node: String,
    events: EventRecorder,
    seats: HashMap<IpAddr, Seat>,
    links: HashMap<LinkId, Link>,
    /// When each address got its present candidates.
    changed_at: HashMap<IpAddr, Instant>,
}

impl Announcer {
    /// Gives up the addresses that this node may not hold, also those that an earlier process has left.
    fn follow(&mut self, earlier: &BTreeMap<IpAddr, Candidacy>, wanted: &BTreeMap<IpAddr, Candidacy>) {
        self.changed_at.retain(|address, _| wanted.contains_key(address));
        for (address, candidacy) in wanted {
            if earlier.get(address).is_none_or(|earlier| earlier.digest != candidacy.digest) {
                self.changed_at.insert(*address, Instant::now());
            }
        }
        let may_hold = |address: &IpAddr| wanted.get(address).is_some_and(|candidacy| candidacy.rank.is_some());
        let is_known = |address: &IpAddr| wanted.contains_key(address) || self.seats.contains_key(address);
        for address in floating::held().into_iter().filter(|address| is_known(address) && !may_hold(address)) {
            // If this fails, the address expires.
            let released = FloatingAddress::new(address).and_then(|floating| floating.release());
            info!(%address, ?released, "this node may no longer hold the pool address");
        }
        self.seats.retain(|address, _| may_hold(address));
    }

    fn step(&mut self, wanted: &BTreeMap<IpAddr, Candidacy>, unready: &[IpAddr]) {
        let claims = self.listen(unready);
        for (address, Candidacy { services, rank, .. }) in wanted {
            let Some(rank) = *rank else { continue };
            let stepped = match self.seats.get(address) {
                Some(Seat::Failed { at, .. }) if at.elapsed() < RETRY_AFTER => continue,
                Some(Seat::Failed { .. }) | None => self.take_seat(*address),
                Some(Seat::Active(floating, role)) => {
                    let is_handover = self.changed_at.get(address).is_some_and(|at| at.elapsed() < HANDOVER);
                    let patience = if is_handover { IMPATIENT } else { PATIENT };
                    let (next, action) = role.step(rank, patience, claims.get(&(floating.link(), *address)).copied());
                    self.act(*address, floating, action).map(|()| {
                        self.report(services, *address, *role, next);
                        Seat::Active(floating.clone(), next)
                    })
                }
            };
            let seat = stepped.unwrap_or_else(|error| {
                let message = format!("node {} cannot announce {address}: {error}", self.node);
                Seat::Failed { message, at: Instant::now() }
            });
            self.seats.insert(*address, seat);
        }
        let is_on = |seat: &Seat, link| matches!(seat, Seat::Active(floating, _) if floating.link() == link);
        self.links.retain(|link, _| self.seats.values().any(|seat| is_on(seat, *link)));
    }

    /// Returns what each link has said about our addresses since the last step.
    fn listen(&mut self, unready: &[IpAddr]) -> HashMap<(LinkId, IpAddr), Claim> {
        let mut claims = HashMap::new();
        for (key @ (_, family, _), link) in &mut self.links {
            link.unready.retain(|address, _| unready.contains(address));
            for (address, mac) in link.neighbours.claims() {
                if unready.contains(&address) {
                    link.unready.insert(address, mac);
                } else if self.seats.contains_key(&address) {
                    let claim = claims.entry((*key, address)).or_insert(Claim::ByUnreadyNode);
                    if !link.unready.values().any(|unready| *unready == mac) {
                        *claim = Claim::By(mac);
                    }
                }
            }
            if link.asked_unready.is_none_or(|at| at.elapsed() >= RETRY_AFTER) {
                link.asked_unready = Some(Instant::now());
                for address in unready.iter().filter(|address| Family::of(**address) == *family) {
                    if let Err(error) = link.neighbours.ask(*address, link.unready.get(address).copied()) {
                        debug!(%address, %error, "cannot ask for a node's MAC address");
                    }
                }
            }
        }
        claims
    }

    fn take_seat(&mut self, address: IpAddr) -> Result<Seat, Error> {
        let floating = FloatingAddress::new(address)?;
        if let Entry::Vacant(entry) = self.links.entry(floating.link()) {
            let neighbours = Neighbours::of(&floating).map_err(|error| Error::Option(error.to_string()))?;
            entry.insert(Link { neighbours, unready: HashMap::new(), asked_unready: None });
        }
        Ok(Seat::Active(floating, if floating::held().contains(&address) { Role::HOLDER } else { Role::STANDBY }))
    }

    fn act(&self, address: IpAddr, floating: &FloatingAddress, action: Action) -> Result<(), Error> {
        match action {
            Action::Wait => Ok(()),
            Action::Ask(holder) => {
                let asked = self.links[&floating.link()].neighbours.ask(address, holder);
                asked.map_err(|error| Error::Option(error.to_string()))
            }
            Action::Hold => floating.hold(LIFETIME).and_then(|()| floating.announce()).inspect_err(|_| {
                // An address that was not announced must not keep the other nodes from taking it.
                let _ = floating.release();
            }),
            Action::Release => floating.release(),
        }
    }

    fn report(&self, services: &[Arc<Service>], address: IpAddr, before: Role, after: Role) {
        if after.is_holder() && !before.is_holder() {
            info!(%address, "this node holds the pool address");
            services.iter().for_each(|service| self.record_announced(service, address));
        } else if before.is_holder() && !after.is_holder() {
            info!(%address, "another machine has claimed the pool address");
        }
    }

    /// Tells the Services that have joined an address that this node holds already.
    fn report_new_sharers(&self, earlier: &BTreeMap<IpAddr, Candidacy>, wanted: &BTreeMap<IpAddr, Candidacy>) {
        for (address, candidacy) in wanted {
            if matches!(self.seats.get(address), Some(Seat::Active(_, role)) if role.is_holder()) {
                let known = earlier.get(address).into_iter().flat_map(|candidacy| &candidacy.services);
                let known: HashSet<_> = known.map(|service| &service.metadata.uid).collect();
                let new = candidacy.services.iter().filter(|service| !known.contains(&service.metadata.uid));
                new.for_each(|service| self.record_announced(service, *address));
            }
        }
    }

    fn record_announced(&self, service: &Service, address: IpAddr) {
        self.events.record(service, Kind::Normal, "Announced", format!("node {} announces {address}", self.node));
    }

    /// Only the first candidate reports, since nodes on other links fail for good.
    fn failures<'a>(&'a self, wanted: &'a BTreeMap<IpAddr, Candidacy>) -> impl Iterator<Item = Warning<'a>> {
        let first = wanted.iter().filter(|(_, candidacy)| candidacy.rank == Some(0));
        first.flat_map(|(address, candidacy)| {
            let (services, message) = match self.seats.get(address) {
                Some(Seat::Failed { message, .. }) => (&candidacy.services, message.as_str()),
                _ => (&candidacy.unreachable, UNREACHABLE),
            };
            services.iter().map(move |service| (&**service as _, "CannotAnnounce", message))
        })
    }
}
