//! Decides from the packets of other machines which of them are lost. It does no I/O, and its time is a tick.
//!
//! Silence is counted in probes that were sent, so a node that is slow or frozen itself accuses nobody.
//!
//! Invariants, which the generated cases check:
//! - Only a machine that has answered a ping and has sent one of Rudder's can be lost. That leaves out machines behind
//!   NAT or a firewall, and those with another kubelet.
//! - A machine that gives any sign of life within [`LOST_AFTER`] probes is never lost.
//! - A machine that was lost gets traffic again only when it says that the API is right about its pods, or
//!   [`RETURN_LIMIT`] ticks after the API has had news of it.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr};

/// The most regular probes in one tick, and again the most for machines that have missed one.
const BUDGET: usize = 64;
const SUSPECT_AFTER: usize = 3;
/// A link that was down for 2 s can stay silent for another second, until ARP asks again.
const LOST_AFTER: usize = 15;
/// A silent machine gets a TCP probe with every this many pings, in case a firewall has begun to drop those.
const CONNECT_EVERY: usize = 4;
/// The time for a kubelet that has reported its node to report its pods too, if it does not say when it has.
const RETURN_LIMIT: usize = 240;
/// The time for a pod's new status to reach this node as an EndpointSlice.
const RETURN_DELAY: usize = 4;

pub struct Machine {
    pub name: String,
    pub address: IpAddr,
    /// Its own address in the pod network.
    pub gateway: Option<IpAddr>,
    /// Whether the servers have found it lost, which a process that starts later could not.
    pub is_known_lost: bool,
}

/// A packet from a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    /// The reply to a ping.
    Reply,
    /// A ping of its `rudder`, which says whether the API is right about its pods.
    Ping { is_current: bool },
    /// It has accepted or refused a connection.
    Connection,
}

#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub address: IpAddr,
    /// Whether a connection is tried besides the ping.
    pub connects: bool,
    pub gateway: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Suspect,
    Lost,
    /// It answers again, but may have rebooted and lost its pods.
    Returning,
}

#[derive(Default)]
pub struct Detector {
    /// By address and name, since the Node of a machine that is gone may have the address of another.
    peers: BTreeMap<(IpAddr, String), Peer>,
    /// The ticks that are skipped between two regular probes of a machine. All nodes have the same number, so a
    /// machine's own ping can be this late, and the limits allow for that.
    pause: usize,
}

#[derive(Default)]
struct Peer {
    gateway: Option<IpAddr>,
    replies: bool,
    pings: bool,
    /// Whether only the API says that it is lost. This node may never have been able to reach it.
    is_presumed_lost: bool,
    /// The probes since its last reply.
    unanswered: usize,
    /// The probes since its last packet of any kind.
    silent: usize,
    /// The ticks since its last probe.
    idle: usize,
    /// The ticks until it gets traffic again, or the maximum while nothing says when.
    returning: usize,
}

impl Peer {
    fn is_watched(&self) -> bool {
        self.replies && self.pings
    }

    fn hear(&mut self, sign: Sign, pause: usize) {
        if self.status(pause) == Some(Status::Lost) {
            (self.returning, self.unanswered) = (usize::MAX, 0);
        }
        (self.silent, self.is_presumed_lost) = (0, false);
        if sign == Sign::Reply {
            (self.replies, self.unanswered) = (true, 0);
        } else if self.unanswered >= LOST_AFTER + pause {
            // The machine lives, so something drops the pings, and their silence would prove nothing.
            self.replies = false;
        }
        self.pings |= matches!(sign, Sign::Ping { .. });
        if sign == (Sign::Ping { is_current: true }) {
            self.returning = self.returning.min(RETURN_DELAY);
        }
    }

    fn status(&self, pause: usize) -> Option<Status> {
        let silent = if self.is_watched() { self.silent.saturating_sub(pause) } else { 0 };
        match silent {
            LOST_AFTER.. => Some(Status::Lost),
            _ if self.returning > 0 => Some(Status::Returning),
            SUSPECT_AFTER.. => Some(Status::Suspect),
            _ => None,
        }
    }
}

impl Detector {
    /// What is known of a machine stays while its name and address do. `cluster_size` sets the rate of probes.
    pub fn set_peers(&mut self, machines: Vec<Machine>, cluster_size: usize) {
        self.pause = cluster_size.saturating_sub(1) / BUDGET;
        let mut known = std::mem::take(&mut self.peers);
        let silent = LOST_AFTER + self.pause;
        for Machine { name, address, gateway, is_known_lost } in machines {
            let key = (address, name);
            let lost = || Peer {
                replies: true,
                pings: true,
                is_presumed_lost: true,
                unanswered: silent,
                silent,
                ..Peer::default()
            };
            let peer = known.remove(&key).or_else(|| is_known_lost.then(lost)).unwrap_or_default();
            self.peers.insert(key, Peer { gateway, ..peer });
        }
    }

    pub fn hear(&mut self, address: IpAddr, sign: Sign) {
        let there = self.peers.range_mut((address, String::new())..).take_while(|((own, _), _)| *own == address);
        there.for_each(|(_, peer)| peer.hear(sign, self.pause));
    }

    /// The node's kubelet has reported, or the servers have noticed that it does not.
    pub fn hear_from_api(&mut self, name: &str) {
        let is_waiting = |peer: &Peer| peer.returning > 0 || peer.is_presumed_lost;
        for (_, peer) in self.peers.iter_mut().filter(|((_, own), peer)| is_waiting(peer) && own == name) {
            peer.returning = peer.returning.min(RETURN_LIMIT);
            if peer.is_presumed_lost {
                *peer = Peer { gateway: peer.gateway, ..Peer::default() };
            }
        }
    }

    /// The machines that are not simply alive.
    pub fn troubled(&self) -> impl Iterator<Item = (&str, Status)> {
        self.peers.iter().filter_map(|((_, name), peer)| Some((name.as_str(), peer.status(self.pause)?)))
    }

    /// Whether several machines are silent and none answers, so that the fault is more likely this node's own.
    pub fn is_isolated(&self) -> bool {
        let watched = || self.peers.values().filter(|peer| peer.is_watched());
        watched().all(|peer| peer.silent >= SUSPECT_AFTER) && watched().count() > 1
    }

    /// Returns the probes that are due, and counts them as unanswered.
    pub fn tick(&mut self) -> Vec<Probe> {
        let mut urgent = Vec::new();
        let mut regular = Vec::new();
        for ((address, _), peer) in &mut self.peers {
            peer.idle += 1;
            peer.returning = peer.returning.saturating_sub(1);
            if peer.is_watched() && peer.unanswered > 0 {
                urgent.push((*address, peer));
            } else if peer.idle > self.pause {
                regular.push((*address, peer));
            }
        }
        let mut probes = Vec::new();
        for mut due in [urgent, regular] {
            due.sort_by_key(|(_, peer)| Reverse(peer.idle));
            for (address, peer) in due.into_iter().take(BUDGET) {
                let connects = peer.is_watched() && peer.silent % CONNECT_EVERY == CONNECT_EVERY - 1;
                probes.push(Probe { address, connects, gateway: peer.gateway });
                peer.idle = 0;
                peer.unanswered += 1;
                peer.silent += 1;
            }
        }
        probes
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// What gets through from a machine.
    #[derive(Clone, Copy, Debug)]
    struct Link {
        replies: bool,
        connects: bool,
        /// `None` while its `rudder` does not run.
        pings: Option<bool>,
        loss: f64,
    }

    const HEALTHY: Link = Link { replies: true, connects: true, pings: Some(true), loss: 0.0 };
    const DEAD: Link = Link { replies: false, connects: false, pings: None, loss: 0.0 };

    /// Machine 0 has the link under test, and the others are healthy.
    struct Cluster {
        detector: Detector,
        random: StdRng,
        ticks: usize,
    }

    fn address(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(number).unwrap()).into()
    }

    fn machine(number: usize) -> Machine {
        Machine { name: number.to_string(), address: address(number), gateway: None, is_known_lost: false }
    }

    impl Cluster {
        fn new(size: usize, seed: u64) -> Self {
            let mut detector = Detector::default();
            detector.set_peers((0..size - 1).map(machine).collect(), size);
            Self { detector, random: StdRng::seed_from_u64(seed), ticks: 0 }
        }

        fn round(&self) -> usize {
            self.detector.pause + 1
        }

        /// Returns the status of machine 0 after each tick.
        fn run(&mut self, link: Link, ticks: usize) -> Vec<Option<Status>> {
            (0..ticks).map(|_| self.tick(link)).collect()
        }

        fn tick(&mut self, link: Link) -> Option<Status> {
            self.ticks += 1;
            let probes = self.detector.tick();
            assert!(probes.len() <= 2 * BUDGET);
            for probe in probes {
                let link = if probe.address == address(0) { link } else { HEALTHY };
                for (sign, is_sent) in
                    [(Sign::Connection, link.connects && probe.connects), (Sign::Reply, link.replies)]
                {
                    // The probe and its answer can each be lost.
                    if is_sent && self.random.random_bool((1.0 - link.loss).powi(2)) {
                        self.detector.hear(probe.address, sign);
                    }
                }
            }
            if let Some(is_current) = link.pings.filter(|_| self.ticks.is_multiple_of(self.round()))
                && self.random.random_bool(1.0 - link.loss)
            {
                self.detector.hear(address(0), Sign::Ping { is_current });
            }
            let troubled = Vec::from_iter(self.detector.troubled());
            assert!(troubled.iter().all(|(name, _)| *name == "0"), "{troubled:?}");
            troubled.first().map(|(_, status)| *status)
        }
    }

    fn is_avoided(status: &Option<Status>) -> bool {
        matches!(status, Some(Status::Lost | Status::Returning))
    }

    #[test]
    fn no_sequence_of_near_misses_loses_a_machine_and_its_death_is_found_afterwards() {
        for seed in 0..200 {
            let mut cluster = Cluster::new([2, 3, 5, 70][usize::try_from(seed).unwrap() % 4], seed);
            let round = cluster.round();
            let mut history = Vec::new();
            for _ in 0..20 {
                let long = cluster.random.random_range(1..100);
                let near_misses = [
                    (Link { pings: None, ..HEALTHY }, long),
                    (Link { pings: None, loss: 0.05, ..HEALTHY }, long),
                    (Link { replies: false, ..HEALTHY }, long),
                    (Link { replies: false, pings: None, ..HEALTHY }, long),
                    (Link { replies: false, connects: false, ..HEALTHY }, long),
                    // A link that is down for 2 s, and ARP's pause after that.
                    (DEAD, 13),
                ];
                let (link, ticks) = near_misses[cluster.random.random_range(0..near_misses.len())];
                history.push((link, ticks));
                cluster.run(HEALTHY, 2 * round);
                assert!(!cluster.run(link, ticks).iter().any(is_avoided), "seed {seed}: {history:?}");
            }
            cluster.run(HEALTHY, 2 * round);
            let found = cluster.run(DEAD, 99).iter().position(is_avoided);
            assert!(found.is_some_and(|tick| tick < LOST_AFTER + 2 * round), "seed {seed}: {found:?}");
        }
    }

    #[test]
    fn a_machine_is_never_lost_unless_pings_have_worked_in_both_directions() {
        let behind_nat = Link { replies: false, connects: false, ..HEALTHY };
        let other_kubelet = Link { pings: None, ..HEALTHY };
        for links in [&[behind_nat][..], &[other_kubelet], &[HEALTHY, behind_nat], &[]] {
            let mut cluster = Cluster::new(3, 0);
            for link in links {
                cluster.run(*link, 20);
            }
            assert_eq!(cluster.run(DEAD, 99), [None; 99], "{links:?}");
        }
    }

    #[test]
    fn a_machine_returns_when_the_api_is_right_about_its_pods() {
        let avoided_for = |links: &[(Link, usize)]| {
            let mut cluster = Cluster::new(3, 0);
            cluster.run(HEALTHY, 2);
            cluster.run(DEAD, 30);
            links.iter().flat_map(|(link, ticks)| cluster.run(*link, *ticks)).filter(is_avoided).count()
        };
        let booting = Link { pings: None, ..HEALTHY };
        let starting = Link { pings: Some(false), ..HEALTHY };
        assert_eq!(avoided_for(&[(HEALTHY, 99)]), RETURN_DELAY);
        assert_eq!(avoided_for(&[(booting, 20), (starting, 30), (HEALTHY, 99)]), 50 + RETURN_DELAY);
        assert_eq!(avoided_for(&[(booting, 999)]), 999);
    }

    #[test]
    fn a_machine_that_the_servers_have_lost_starts_as_lost_and_returns_without_pings_by_the_api() {
        let mut cluster = Cluster::new(1, 0);
        cluster.detector.set_peers(vec![Machine { is_known_lost: true, ..machine(0) }], 2);
        assert_eq!(cluster.run(DEAD, 1), [Some(Status::Lost)]);
        let older_release = Link { pings: None, ..HEALTHY };
        cluster.run(older_release, 1);
        cluster.detector.hear_from_api("0");
        assert_eq!(cluster.run(older_release, 999).into_iter().filter(is_avoided).count(), RETURN_LIMIT - 1);

        cluster.detector.set_peers(Vec::new(), 1);
        cluster.detector.set_peers(vec![Machine { is_known_lost: true, ..machine(0) }], 2);
        cluster.detector.hear_from_api("0");
        assert_eq!(cluster.run(DEAD, 99), [None; 99], "it is back, behind a firewall");
    }

    #[test]
    fn a_stale_node_with_the_same_address_hides_no_machine() {
        let mut detector = Detector::default();
        detector.set_peers(vec![machine(0), Machine { name: "new".into(), ..machine(0) }], 3);
        detector.hear(address(0), Sign::Reply);
        detector.hear(address(0), Sign::Ping { is_current: true });
        (0..LOST_AFTER).for_each(|_| drop(detector.tick()));
        assert_eq!(Vec::from_iter(detector.troubled()), [("0", Status::Lost), ("new", Status::Lost)]);
    }

    #[test]
    fn a_node_that_hears_none_of_several_machines_is_isolated() {
        for (peers, alive, expected) in [(1, 0, false), (2, 0, true), (3, 1, false)] {
            let mut detector = Cluster::new(peers + 1, 0).detector;
            for (number, sign) in (0..peers).flat_map(|it| [(it, Sign::Reply), (it, Sign::Ping { is_current: true })]) {
                detector.hear(address(number), sign);
            }
            for _ in 0..LOST_AFTER {
                detector.tick();
                (0..alive).for_each(|number| detector.hear(address(number), Sign::Reply));
            }
            assert_eq!(detector.is_isolated(), expected, "{alive} of {peers}");
        }
    }

    #[test]
    fn five_thousand_machines_cost_no_more_probes_than_sixty_four() {
        let mut cluster = Cluster::new(5000, 0);
        let round = cluster.round();
        cluster.run(HEALTHY, 2 * round);
        assert!(cluster.detector.tick().len() <= BUDGET);
        (0..5000).for_each(|number| cluster.detector.hear(address(number), Sign::Reply));
        let one_way = Link { replies: false, connects: false, ..HEALTHY };
        assert!(!cluster.run(one_way, 3 * round).iter().any(is_avoided));
        cluster.run(HEALTHY, 2 * round);
        assert_eq!(cluster.run(DEAD, LOST_AFTER + 2 * round).pop(), Some(Some(Status::Lost)));
    }
}
