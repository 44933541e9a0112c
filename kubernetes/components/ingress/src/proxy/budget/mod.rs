//! The memory of all connections. Each has an account, to which its requests and waiting data are charged by estimate.
//!
//! Nobody is refused: when the sum passes the limit, connections are closed instead. They are taken from the namespace
//! whose routes hold the most, and there by size times the time without progress. So stalled clients make room for fast
//! ones, and one namespace's hung backends cost only its own requests.

mod account;
mod kernel;

use std::{
    collections::{BinaryHeap, HashMap},
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use host::memory::Memory;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub use self::{
    account::{Account, Charge, Use},
    kernel::Queues,
};

const MAX_CONNECTIONS: usize = 20_000;
/// A lower setting would leave no room for a few downloads.
const MIN_MEMORY: u64 = 16 << 20;
/// For a machine whose size cannot be read.
const FALLBACK_MEMORY: u64 = 512 << 20;

pub struct Budget {
    accounts: Mutex<HashMap<u64, Weak<Account>>>,
    next_id: AtomicU64,
    used: AtomicUsize,
    /// What the accounts hold that have been shed and are about to end.
    leaving: AtomicUsize,
    limit: AtomicUsize,
    configured: Mutex<Option<u64>>,
    /// One for each connection, and one for each request's connection to its backend.
    descriptors: AtomicUsize,
    max_descriptors: AtomicUsize,
    is_shedding: AtomicBool,
    shed: AtomicU64,
    emptied: Notify,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    pub connections: u64,
    pub used: u64,
    pub limit: u64,
    pub shed: u64,
}

/// Half of the machine's memory, or the limit of the process's cgroups if that is lower.
fn available_memory() -> u64 {
    Memory::read(Path::new("/")).map_or(FALLBACK_MEMORY, |memory| memory.limit.min(memory.machine / 2))
}

impl Budget {
    pub fn new() -> Arc<Self> {
        let budget = Arc::new(Self {
            accounts: Mutex::default(),
            next_id: AtomicU64::new(0),
            used: AtomicUsize::new(0),
            leaving: AtomicUsize::new(0),
            limit: AtomicUsize::new(0),
            configured: Mutex::default(),
            descriptors: AtomicUsize::new(0),
            // The rest is for idle connections to backends, and for those that are closing.
            max_descriptors: AtomicUsize::new(kernel::max_descriptors() / 4 * 3),
            is_shedding: AtomicBool::new(false),
            shed: AtomicU64::new(0),
            emptied: Notify::new(),
        });
        budget.set_limit(None);
        budget
    }

    /// `memory` is for the whole process.
    pub fn set_limit(&self, memory: Option<u64>) {
        *self.configured.lock() = memory;
        self.read_limit();
    }

    /// Charges for data that keeps waiting, and follows a change of the cgroup's limit once that can matter.
    pub fn tick(&self) {
        self.accounts().iter().for_each(|account| account.tick());
        if self.used.load(Relaxed) as u64 > MIN_MEMORY / 2 {
            self.read_limit();
        }
    }

    fn accounts(&self) -> Vec<Arc<Account>> {
        self.accounts.lock().values().filter_map(Weak::upgrade).collect()
    }

    fn read_limit(&self) {
        let configured = self.configured.lock();
        let memory = configured.unwrap_or_else(available_memory).max(MIN_MEMORY);
        // The rest is for the table, the allocator's slack, and errors in the estimates.
        self.limit.store(usize::try_from(memory / 2).unwrap_or(usize::MAX), Relaxed);
    }

    pub fn open(self: &Arc<Self>) -> Arc<Account> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let account = Account::new(self.clone(), id);
        let mut accounts = self.accounts.lock();
        accounts.insert(id, Arc::downgrade(&account));
        let is_crowded = accounts.len() > MAX_CONNECTIONS;
        drop(accounts);
        if is_crowded {
            self.shed();
        }
        self.take_descriptor();
        account
    }

    fn take_descriptor(&self) {
        if self.descriptors.fetch_add(1, Relaxed) >= self.max_descriptors.load(Relaxed) {
            self.shed();
        }
    }

    fn close(&self, id: u64) {
        self.descriptors.fetch_sub(1, Relaxed);
        let mut accounts = self.accounts.lock();
        accounts.remove(&id);
        if accounts.is_empty() {
            self.emptied.notify_waiters();
        }
    }

    fn take(&self, bytes: usize) {
        let used = self.used.fetch_add(bytes, Relaxed) + bytes;
        if used.saturating_sub(self.leaving.load(Relaxed)) > self.limit.load(Relaxed) {
            self.shed();
        }
    }

    /// Closes the connections that hold a sixteenth of the memory in use, so that the search is rare. It does nothing
    /// while earlier ones are still closing and the rest fits.
    pub(crate) fn shed(&self) {
        if self.is_shedding.swap(true, std::sync::atomic::Ordering::Acquire) {
            return;
        }
        let used = self.used.load(Relaxed);
        let leaving = self.leaving.load(Relaxed);
        let staying = used.saturating_sub(leaving);
        let limit = self.limit.load(Relaxed);
        if leaving <= staying / 32 || staying > limit {
            let accounts = self.accounts();
            let candidates = accounts.iter().filter_map(|account| Some((account.standing()?, account)));
            for account in victims(candidates, staying - staying.min(limit) / 16 * 15) {
                account.shed();
                self.shed.fetch_add(1, Relaxed);
            }
        }
        self.is_shedding.store(false, std::sync::atomic::Ordering::Release);
    }

    /// Whether new connections must wait for the work of the open ones. Until the proxy reads a response, the kernel holds
    /// up to four times its request's charge for it, and a connection that was shed frees nothing until its task runs.
    pub(crate) fn is_tight(&self) -> bool {
        self.used.load(Relaxed) > self.limit.load(Relaxed) / 8
    }

    /// Returns when no connection is open.
    pub async fn emptied(&self) {
        let emptied = self.emptied.notified();
        if !self.accounts.lock().is_empty() {
            emptied.await;
        }
    }

    pub fn usage(&self) -> Usage {
        Usage {
            connections: self.accounts.lock().len() as u64,
            used: self.used.load(Relaxed) as u64,
            limit: self.limit.load(Relaxed) as u64,
            shed: self.shed.load(Relaxed),
        }
    }
}

#[derive(Clone, Copy)]
struct Standing {
    group: u64,
    held: usize,
    stalled: Duration,
}

impl Standing {
    /// Beyond a few seconds, only the size counts. Otherwise silent WebSockets would go before stalled downloads.
    fn badness(&self) -> u128 {
        self.held as u128 * self.stalled.as_millis().clamp(1, 5000)
    }
}

/// Chooses the connections to close in order to free `excess` bytes.
fn victims<T>(candidates: impl Iterator<Item = (Standing, T)>, mut excess: usize) -> Vec<T> {
    let mut groups: HashMap<u64, Vec<(Standing, T)>> = HashMap::new();
    candidates.for_each(|candidate| groups.entry(candidate.0.group).or_default().push(candidate));
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.iter_mut().for_each(|members| members.sort_unstable_by_key(|(standing, _)| standing.badness()));
    let sizes = groups.iter().map(|members| members.iter().map(|(standing, _)| standing.held).sum::<usize>());
    let mut largest: BinaryHeap<_> = sizes.zip(0_usize..).collect();
    let mut victims = Vec::new();
    while excess > 0
        && let Some((size, index)) = largest.pop()
    {
        if let Some((standing, victim)) = groups[index].pop() {
            excess = excess.saturating_sub(standing.held);
            largest.push((size - standing.held, index));
            victims.push(victim);
        }
    }
    victims
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_largest_group_loses_its_stalled_connections_first() {
        let all = [(1, 300, 0, "fast"), (1, 300, 2, "slow"), (1, 50, 900, "silent"), (2, 400, 900, "other")];
        let all = all.map(|(group, held, seconds, name)| {
            (Standing { group, held, stalled: Duration::from_secs(seconds) }, name)
        });
        assert_eq!(victims(all.into_iter(), 0), [""; 0]);
        assert_eq!(victims(all.into_iter(), 300), ["slow"]);
        assert_eq!(victims(all.into_iter(), usize::MAX), ["slow", "other", "silent", "fast"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_less_for_a_client_that_has_read_much() {
        let budget = Budget::new();
        let fast = budget.open();
        let new = budget.open();
        let download = fast.charge(Use::Download, 300_000);
        download.note_written(1 << 20);
        tokio::time::advance(Duration::from_millis(200)).await;
        let [fast, new] = [fast, new].map(|account| account.standing().unwrap().stalled);
        assert!(fast + Duration::from_millis(200) <= new, "{fast:?} {new:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_the_backend_ranks_between_stalled_and_fast_clients() {
        let budget = Budget::new();
        let open = |use_: Option<Use>, bytes| {
            let account = budget.open();
            (account.charge(Use::Request, 0), use_.map(|use_| account.charge(use_, bytes)), account)
        };
        let pause = |milliseconds| tokio::time::advance(Duration::from_millis(milliseconds));
        let waiting = open(None, 0);
        pause(1000).await;
        let upload = open(Some(Use::Upload), 0);
        pause(800).await;
        let fast = open(Some(Use::Download), 300_000);
        fast.1.as_ref().unwrap().note_written(1 << 20);
        let download = open(Some(Use::Download), 300_000);
        pause(100).await;
        let new = open(None, 0);
        pause(100).await;
        let all = [(waiting, "waiting"), (new, "new"), (upload, "upload"), (fast, "fast"), (download, "download")];
        let standings = all.iter().map(|((.., account), name)| (account.standing().unwrap(), *name));
        assert_eq!(victims(standings, usize::MAX), ["download", "upload", "waiting", "new", "fast"]);
    }

    /// A request that waits for its backend outlasts every stalled client that is as large and has waited a quarter as
    /// long. But a hung backend cannot hold memory for ever: after 40 s its requests rank like any others of their size.
    #[tokio::test(start_paused = true)]
    async fn waits_for_backends_are_closed_after_stalled_clients_unless_they_hang() {
        let mut compared = [0; 2];
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let budget = Budget::new();
            let mut open = Vec::new();
            for _ in 0..20 {
                let account = budget.open();
                account.grow(random.random_range(0..100_000));
                let client = [None, Some(Use::Download), Some(Use::Upload)][random.random_range(0..3)];
                let charges = (account.charge(Use::Request, 0), client.map(|use_| account.charge(use_, 0)));
                open.push((account, charges, tokio::time::Instant::now()));
                let pause = random.random_range(10..[50, 500, 10_000][(seed % 3) as usize]);
                tokio::time::advance(Duration::from_millis(pause)).await;
            }
            let candidates = open.iter().map(|(account, (_, client), since)| {
                let standing = account.standing().unwrap();
                (standing, (client.is_some(), standing.held, since.elapsed()))
            });
            let order = victims(candidates, usize::MAX);
            for (index, &(is_client, held, waited)) in order.iter().enumerate() {
                for &(later_is_client, later_held, later_waited) in &order[index + 1..] {
                    if later_held <= held || is_client == later_is_client {
                        continue;
                    }
                    compared[usize::from(is_client)] += 1;
                    let is_right =
                        if is_client { later_waited < Duration::from_secs(40) } else { later_waited < waited / 4 };
                    assert!(is_right, "seed {seed}: {order:?}");
                }
            }
        }
        assert!(compared.iter().all(|count| *count > 100), "{compared:?}");
    }

    #[test]
    fn only_data_that_keeps_waiting_is_charged_in_full() {
        let budget = Budget::new();
        let account = budget.open();
        let base = budget.usage().used;
        for (ticks, expected) in [(0, 10), (1, 10), (2, 1010), (3, 1010)] {
            let charge = account.charge_waiting(Use::Download, 10, 1000);
            (0..ticks).for_each(|_| budget.tick());
            assert_eq!(budget.usage().used - base, expected);
            drop(charge);
            (0..2).for_each(|_| budget.tick());
            assert_eq!(budget.usage().used, base);
        }
    }

    #[test]
    fn connections_and_their_requests_leave_descriptors_free() {
        let budget = Budget::new();
        budget.max_descriptors.store(100, Relaxed);
        let mut open = Vec::new();
        for _ in 0..200 {
            let account = budget.open();
            open.push((account.charge(Use::Request, 0), account));
            open.retain(|(_, account)| !account.is_shed());
        }
        assert!((40..=50).contains(&open.len()), "{}", open.len());
        drop(open);
        assert_eq!(budget.descriptors.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn what_stays_open_fits_the_limit_and_all_is_given_back() {
        let budget = Budget::new();
        budget.set_limit(Some(MIN_MEMORY));
        let accounts: Vec<_> = (0..300).map(|_| budget.open()).collect();
        let charges: Vec<_> = (0..).zip(&accounts).map(|(n, account)| account.charge(Use::Download, n * 997)).collect();
        let staying: usize = accounts.iter().filter_map(|account| account.standing()).map(|it| it.held).sum();
        let limit = budget.usage().limit as usize;
        assert!((limit * 3 / 4..=limit).contains(&staying), "{staying} of {limit}");
        drop((accounts, charges));
        budget.emptied().await;
        assert_eq!((budget.usage().used, budget.leaving.load(Relaxed)), (0, 0));
    }
}
