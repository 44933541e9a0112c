//! The addresses that a rule's `ipBlock`s select, as intervals. An exception adds one interval, where it would add a
//! prefix for each bit by which it is narrower than its block.

use std::net::IpAddr;

use api_types::{Cidr, networking::NetworkPolicyPeer};

use crate::kernel::{
    Family,
    rule::{Interval, address_number as number},
};

/// Intervals in order, which neither overlap nor touch.
pub struct Blocks {
    family: Family,
    intervals: Vec<Interval>,
}

impl Blocks {
    pub fn new(peers: &[NetworkPolicyPeer], family: Family) -> Self {
        let interval = |cidr: &Cidr| {
            let range = cidr.net().filter(|range| Family::of(range.addr()) == family)?;
            Some((number(range.network()), number(range.broadcast())))
        };
        let mut intervals = Vec::new();
        for block in peers.iter().filter_map(|peer| peer.ip_block.as_deref()) {
            if let Some(whole) = interval(&block.cidr) {
                subtract(whole, block.except.iter().filter_map(interval).collect(), &mut intervals);
            }
        }
        intervals.sort_unstable();
        intervals.dedup_by(|next, kept| {
            let is_merged = next.0 <= kept.1.saturating_add(1);
            if is_merged {
                kept.1 = kept.1.max(next.1);
            }
            is_merged
        });
        Self { family, intervals }
    }

    pub fn remove(&mut self, addresses: &[IpAddr]) {
        let addresses = addresses.iter().filter(|address| Family::of(**address) == self.family);
        let except: Vec<Interval> = addresses.map(|address| (number(*address), number(*address))).collect();
        for interval in std::mem::take(&mut self.intervals) {
            subtract(interval, except.clone(), &mut self.intervals);
        }
    }

    pub fn intervals(&self) -> &[Interval] {
        &self.intervals
    }

    pub fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        Family::of(address) == self.family
            && self.intervals.iter().any(|(first, last)| (first..=last).contains(&&number(address)))
    }
}

/// Appends the parts of an interval that are outside `except` to `remainder`.
fn subtract((mut first, last): Interval, mut except: Vec<Interval>, remainder: &mut Vec<Interval>) {
    except.sort_unstable();
    for (from, to) in except.into_iter().filter(|(from, _)| *from <= last) {
        if from > first {
            remainder.push((first, from - 1));
        }
        if to >= last {
            return;
        }
        first = first.max(to + 1);
    }
    remainder.push((first, last));
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use rand::{Rng, SeedableRng, rngs::StdRng};
    use serde_json::{Value, json};

    use super::*;

    fn peer(block: &Value) -> NetworkPolicyPeer {
        NetworkPolicyPeer::from_json(&json!({"ipBlock": block})).unwrap()
    }

    #[test]
    fn an_address_is_selected_if_a_block_has_it_and_does_not_except_it() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let mut cidr =
                |least: u8| format!("0.0.0.{}/{}", random.random_range(0..32), random.random_range(least..=32));
            let peers = [(); 3].map(|()| peer(&json!({"cidr": cidr(26), "except": [cidr(28), cidr(29), cidr(31)]})));
            let mut blocks = Blocks::new(&peers, Family::V4);
            let removed = IpAddr::from([0, 0, 0, random.random_range(0..32)]);
            blocks.remove(&[removed, std::net::Ipv6Addr::LOCALHOST.into()]);
            assert!(blocks.intervals.iter().all(|(first, last)| first <= last));
            assert!(blocks.intervals.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0), "{:?}", blocks.intervals);
            for address in (0..70).map(|last| IpAddr::from([0, 0, 0, last])) {
                let has = |cidr: &Cidr| cidr.net().unwrap().contains(&address);
                let mut all = peers.iter().filter_map(|peer| peer.ip_block.as_deref());
                let is_selected = all.any(|block| has(&block.cidr) && !block.except.iter().any(has));
                assert_eq!(blocks.contains(address), is_selected && address != removed, "{address} in {peers:?}");
            }
        }
    }

    #[test]
    fn exceptions_may_be_at_both_ends_of_each_family() {
        let peers = [
            peer(&json!({"cidr": "0.0.0.0/0", "except": ["255.255.255.255/32", "0.0.0.1/32"]})),
            peer(&json!({"cidr": "::/0", "except": ["::/128", "8000::/1"]})),
        ];
        assert_eq!(
            [Family::V4, Family::V6].map(|family| Blocks::new(&peers, family).intervals),
            [vec![(0, 0), (2, 0xffff_fffe)], vec![(1, u128::MAX >> 1)]]
        );
    }
}
