//! Limits for each client's rate of requests, and for its requests in progress.

use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use http::StatusCode;
use ipnet::IpNet;
use parking_lot::Mutex;

use super::Reply;
use crate::{config, proxy::backend::hash};

/// For each namespace. They take about 3 MiB.
const MAX_BUCKETS: usize = 50_000;

/// The hash of a limit's key, and a client.
type Key = (u64, IpAddr);

/// The counts of a namespace's limits.
#[derive(Default)]
pub struct Counts {
    /// When each leaky bucket will be empty.
    buckets: HashMap<Key, Instant>,
    in_progress: HashMap<Key, u32>,
}

pub struct Limit {
    counts: Arc<Mutex<Counts>>,
    rates: Vec<Rate>,
    concurrent: Option<(u64, u32)>,
    exempt: Vec<IpNet>,
    status: StatusCode,
}

struct Rate {
    key: u64,
    interval: Duration,
    /// How far a client may be ahead of the rate.
    tolerance: Duration,
}

/// Counts a request as in progress until it is dropped.
pub struct Permit(Arc<Mutex<Counts>>, Key);

impl Limit {
    pub fn new(config: &config::Limit, counts: Arc<Mutex<Counts>>) -> Option<Self> {
        let rates = config.rates.iter().map(|rate| {
            let interval = Duration::from_secs(rate.seconds.into()).checked_div(rate.requests)?;
            let key = hash((&config.key, rate.requests, rate.seconds));
            Some(Rate { key, interval, tolerance: interval.checked_mul(rate.burst)? })
        });
        Some(Self {
            counts,
            rates: rates.collect::<Option<_>>()?,
            concurrent: config.concurrent.map(|most| (hash(&config.key), most)),
            exempt: config.exempt.clone(),
            status: config.status.try_into().ok()?,
        })
    }

    /// As in nginx, a client that has been idle may send `burst` + 1 requests at once, and a refused one does not count.
    pub fn admit(&self, client: IpAddr, now: Instant) -> Result<Option<Permit>, Reply> {
        if self.exempt.iter().any(|network| network.contains(&client)) {
            return Ok(None);
        }
        let counts = &mut *self.counts.lock();
        let is_fast = |rate: &Rate| {
            counts.buckets.get(&(rate.key, client)).is_some_and(|empty| empty.duration_since(now) > rate.tolerance)
        };
        let is_busy = |(key, most)| counts.in_progress.get(&(key, client)).copied().unwrap_or(0) >= most;
        if self.rates.iter().any(is_fast) || self.concurrent.is_some_and(is_busy) {
            return Err(Reply::error(self.status, "too many requests from this address"));
        }
        for rate in &self.rates {
            counts.make_room(now);
            let empty = counts.buckets.entry((rate.key, client)).or_insert(now);
            *empty = now.max(*empty) + rate.interval;
        }
        Ok(self.concurrent.map(|(key, _)| {
            *counts.in_progress.entry((key, client)).or_default() += 1;
            Permit(self.counts.clone(), (key, client))
        }))
    }
}

impl Counts {
    /// Forgets the emptier half of the buckets, so that many addresses neither lock others out nor free a fast client.
    fn make_room(&mut self, now: Instant) {
        if self.buckets.len() >= MAX_BUCKETS {
            let mut times: Vec<Instant> = self.buckets.values().copied().collect();
            let median = now.max(*times.select_nth_unstable(MAX_BUCKETS / 2).1);
            self.buckets.retain(|_, empty| *empty > median);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.lock().in_progress.entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn limit(requests: u32, burst: u32) -> Limit {
        let rates = vec![config::Rate { requests, seconds: 1, burst }];
        Limit::new(&config::Limit { rates, status: 503, ..Default::default() }, Arc::default()).unwrap()
    }

    fn client(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    #[test]
    fn a_client_gets_its_burst_and_then_the_rate() {
        let limit = limit(10, 5);
        let start = Instant::now();
        let admitted = |number, millis| {
            (0..20).filter(|_| limit.admit(client(number), start + Duration::from_millis(millis)).is_ok()).count()
        };
        assert_eq!(
            [admitted(1, 0), admitted(2, 0), admitted(1, 99), admitted(1, 300), admitted(1, 9000)],
            [6, 6, 0, 3, 6]
        );
    }

    #[test]
    fn many_addresses_take_bounded_memory_and_free_no_fast_client() {
        let limit = limit(1, 3);
        let now = Instant::now();
        while limit.admit(client(0), now).is_ok() {}
        assert!((1..=MAX_BUCKETS as u32 + 10).all(|number| limit.admit(client(number), now).is_ok()));
        assert!(limit.counts.lock().buckets.len() <= MAX_BUCKETS && limit.admit(client(0), now).is_err());
    }
}
