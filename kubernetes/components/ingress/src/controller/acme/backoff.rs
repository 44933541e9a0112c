//! Which orders may be placed now. The limits stay below Let's Encrypt's: 5 failed validations of a name in an hour,
//! and 300 orders of an account in three hours. Times are seconds since the Unix epoch.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::plan::acme::Wanted;

const MINUTE: i64 = 60;
pub const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const WINDOW: i64 = 3 * HOUR;
const ORDERS_IN_WINDOW: usize = 200;
const ORDERS_IN_WINDOW_OF_NAMESPACE: usize = 50;
const ORDERS_AT_ONCE: usize = 8;
/// The longest `Retry-After` that is honoured. Let's Encrypt's longest limit is a week.
const LONGEST_WAIT: i64 = 8 * DAY;

/// The first and the longest delay after a failure.
pub type Delays = (Duration, Duration);
pub const ORDER_DELAYS: Delays = (Duration::from_mins(5), Duration::from_hours(24));
pub const ACCOUNT_DELAYS: Delays = (Duration::from_mins(1), Duration::from_hours(1));

/// The limit on orders also bounds its size, to about 300 KiB.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backoff {
    pub directory: String,
    /// By the name of a certificate, or of the settings with which the authority is contacted.
    waits: BTreeMap<String, Wait>,
    /// The time and the namespace of each recent order.
    orders: Vec<(i64, String)>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Wait {
    failures: u32,
    until: i64,
}

impl Backoff {
    /// Drops what no longer counts.
    pub fn prune(&mut self, directory: &str, now: i64) {
        if self.directory != directory {
            *self = Self { directory: directory.into(), ..Self::default() };
        }
        // An entry from the far future was written under a wrong clock.
        self.waits.retain(|_, wait| (now - DAY..=now + LONGEST_WAIT + DAY).contains(&wait.until));
        self.orders.retain(|(at, _)| (now - WINDOW + 1..now + DAY).contains(at));
    }

    /// The time before which no attempt is made.
    pub fn until(&self, name: &str) -> i64 {
        self.waits.get(name).map_or(0, |wait| wait.until)
    }

    /// Counts an attempt as failed before it is made, so that a crash does not lead to a quicker one.
    pub fn begin(&mut self, name: &str, (first, longest): Delays, now: i64) {
        let wait = self.waits.entry(name.into()).or_default();
        wait.until = now + host::backoff::delay(first, longest, wait.failures).as_secs() as i64;
        wait.failures = wait.failures.saturating_add(1);
    }

    pub fn begin_order(&mut self, wanted: &Wanted, now: i64) {
        self.begin(&wanted.name, ORDER_DELAYS, now);
        self.orders.push((now, wanted.namespace.clone()));
    }

    pub fn succeed(&mut self, name: &str) {
        self.waits.remove(name);
    }

    /// Honours the authority's `Retry-After`.
    pub fn postpone(&mut self, name: &str, seconds: i64, now: i64) {
        let wait = self.waits.entry(name.into()).or_default();
        wait.until = wait.until.max(now + seconds.min(LONGEST_WAIT));
    }

    /// Chooses the next orders. Namespaces with fewer recent orders go first; otherwise the order of `due` holds.
    pub fn choose<'a>(&self, due: &[&'a Wanted], now: i64) -> Vec<&'a Wanted> {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for (_, namespace) in &self.orders {
            *counts.entry(namespace).or_default() += 1;
        }
        let mut ranked = Vec::new();
        for wanted in due.iter().filter(|wanted| self.until(&wanted.name) <= now) {
            let count = counts.entry(&wanted.namespace).or_default();
            *count += 1;
            if *count <= ORDERS_IN_WINDOW_OF_NAMESPACE {
                ranked.push((*count, *wanted));
            }
        }
        ranked.sort_by_key(|(count, _)| *count);
        let room = ORDERS_IN_WINDOW.saturating_sub(self.orders.len()).min(ORDERS_AT_ONCE);
        // An authority gives simultaneous orders for a name one challenge, which one namespace would pass for all.
        let mut hosts = HashSet::new();
        ranked.into_iter().map(|(_, wanted)| wanted).filter(|wanted| hosts.insert(&wanted.host)).take(room).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000;

    fn hosts(namespace: &str, count: usize) -> Vec<Wanted> {
        (0..count).map(|i| Wanted::new(namespace, &format!("h{i}.{namespace}.org"), Default::default(), 80)).collect()
    }

    /// Lets every order fail, with a restart before each round. Returns the orders.
    fn fail_for(seconds: i64, wanted: &[Wanted]) -> Vec<(i64, &Wanted)> {
        let due = Vec::from_iter(wanted);
        let mut stored = Backoff::default();
        let mut orders = Vec::new();
        for now in (START..START + seconds).step_by(150) {
            stored = serde_json::from_str(&serde_json::to_string(&stored).unwrap()).unwrap();
            stored.prune("a", now);
            for wanted in stored.choose(&due, now) {
                stored.begin_order(wanted, now);
                orders.push((now, wanted));
            }
        }
        orders
    }

    #[test]
    fn a_failing_name_is_tried_four_times_in_the_first_hour_and_then_daily() {
        let wanted = hosts("a", 1);
        let minutes: Vec<i64> = fail_for(3 * DAY, &wanted).iter().map(|(at, _)| (at - START) / MINUTE).collect();
        assert_eq!(minutes, [0, 5, 15, 35, 75, 155, 315, 635, 1275, 2555, 3995]);
    }

    #[test]
    fn no_three_hours_have_more_orders_than_the_limits() {
        for (namespaces, limit) in [(1, ORDERS_IN_WINDOW_OF_NAMESPACE), (6, ORDERS_IN_WINDOW)] {
            let wanted: Vec<_> = (0..namespaces).flat_map(|i| hosts(&format!("n{i}"), 70)).collect();
            let orders = fail_for(7 * HOUR, &wanted);
            let after = |start: i64| orders.iter().filter(|(at, _)| (start..start + WINDOW).contains(at)).count();
            assert_eq!(orders.iter().map(|(at, _)| after(*at)).max(), Some(limit));
        }
    }

    #[test]
    fn a_namespace_with_many_names_does_not_hold_up_another() {
        let wanted = [hosts("many", 100), hosts("one", 1)].concat();
        assert!(fail_for(1, &wanted).iter().any(|(_, wanted)| wanted.namespace == "one"));
    }

    #[test]
    fn two_namespaces_never_order_one_name_at_once() {
        let wanted = ["a", "b"].map(|namespace| Wanted::new(namespace, "example.com", Default::default(), 80));
        assert_eq!(fail_for(300, &wanted), [(START, &wanted[0]), (START + 150, &wanted[1])]);
    }

    #[test]
    fn a_wait_is_only_lengthened_and_ends_with_another_authority_or_a_corrected_clock() {
        let waiting = |seconds| {
            let mut backoff = Backoff::default();
            backoff.prune("a", START);
            backoff.begin("x", ORDER_DELAYS, START);
            backoff.postpone("x", seconds, START);
            backoff
        };
        for (asked, kept) in [(-5, 300), (1, 300), (DAY, DAY), (i64::MAX, LONGEST_WAIT)] {
            assert_eq!(waiting(asked).until("x"), START + kept);
        }
        for (directory, now, until) in [("a", START, START + DAY), ("b", START, 0), ("a", START - 365 * DAY, 0)] {
            let mut backoff = waiting(DAY);
            backoff.prune(directory, now);
            assert_eq!(backoff.until("x"), until);
        }
    }
}
