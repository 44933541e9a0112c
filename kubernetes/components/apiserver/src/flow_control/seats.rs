//! Concurrency limits (seats) and queues of the priority levels.
//!
//! Each level has a nominal number of seats. It lends its lendable share while that is idle and reserves the rest.
//! Shuffle sharding deals each flow (a user or a namespace) a few of the level's queues, and a request joins the
//! shortest. Queues are served round-robin, so that one busy flow cannot starve the others. Every second seat goes to
//! a flow that had no request waiting, so that a quiet flow does not wait for a whole round of the busy ones.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::{sync::oneshot, time::Instant};

use crate::metrics::steps;

/// The queue wait limit: a quarter of the default request timeout.
const QUEUE_WAIT_LIMIT: Duration = Duration::from_secs(15);
/// How long a limit on borrowing lasts. The measurements that would lift it may stop.
const BORROWING_LIMIT_LIFETIME: Duration = Duration::from_secs(2);

/// Why a request was rejected.
#[derive(Debug, PartialEq, Eq)]
pub enum Rejection {
    QueueFull,
    TimeOut,
    /// The connection has no room for another unread body.
    ConnectionFull,
}

impl Rejection {
    /// The label in the metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Rejection::QueueFull | Rejection::ConnectionFull => "queue-full",
            Rejection::TimeOut => "time-out",
        }
    }
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    flow: u64,
    granted: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct PriorityLevel {
    /// An exempt level has no concurrency limit.
    is_exempt: bool,
    /// The level's share of the server's seats.
    nominal: usize,
    /// The seats that are never lent. The next field is the limit including borrowed seats.
    reserved: usize,
    upper_limit: usize,
    in_use: usize,
    /// The queues that are not empty, by their number. A level may have millions, which the next field counts.
    queues: BTreeMap<usize, VecDeque<Waiter>>,
    queue_count: usize,
    /// The number of queues dealt to each flow. The next field is the queue length limit.
    hand: usize,
    queue_length_limit: usize,
    /// The next queue in round-robin order.
    next_queue: usize,
    /// The queues whose first waiter came as the only one of its flow, the oldest first.
    newcomers: VecDeque<usize>,
    is_turn_of_newcomer: bool,
}

impl PriorityLevel {
    fn configure(&mut self, spec: &Object, shares: f64, seats: usize) {
        let limited = &spec["limited"];
        let own = seats as f64 * limited.int("/nominalConcurrencyShares").unwrap_or(0) as f64 / shares;
        let part = |field: &str| limited[field].as_f64().map(|percent| own * percent / 100.0);
        self.is_exempt = spec["type"] == "Exempt";
        self.nominal = own.ceil() as usize;
        self.reserved = (own - part("lendablePercent").unwrap_or(0.0)).ceil() as usize;
        self.upper_limit =
            part("borrowingLimitPercent").map_or(usize::MAX, |borrowed| (own + borrowed).ceil() as usize);
        let queuing = &limited["limitResponse"]["queuing"];
        let number = |field: &str| queuing[field].as_u64().unwrap_or(0) as usize;
        (self.hand, self.queue_length_limit) = (number("handSize"), number("queueLengthLimit"));
        // Queues beyond this number are still served until they are empty.
        self.queue_count = number("queues");
    }

    fn has_waiters(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Adds a waiter to the shortest queue in the flow's hand, unless it is full, and returns that queue's number.
    fn push(&mut self, waiter: Waiter) -> Option<usize> {
        let length = |at: usize| self.queues.get(&at).map_or(0, VecDeque::len);
        let hand = deal(waiter.flow, self.hand.max(1), self.queue_count);
        let shortest = hand.iter().copied().min_by_key(|&at| length(at));
        let at = shortest.filter(|&at| length(at) < self.queue_length_limit)?;
        let mut others = hand.iter().filter_map(|at| self.queues.get(at)).flatten();
        if length(at) == 0 && others.all(|other| other.flow != waiter.flow) {
            self.newcomers.push_back(at);
        }
        self.queues.entry(at).or_default().push_back(waiter);
        Some(at)
    }

    /// Takes the first waiter that `is_wanted` out of a queue.
    fn remove(&mut self, at: usize, is_wanted: impl Fn(&Waiter) -> bool) -> Option<Waiter> {
        let queue = self.queues.get_mut(&at)?;
        let position = queue.iter().position(is_wanted)?;
        let waiter = queue.remove(position);
        if queue.is_empty() {
            self.queues.remove(&at);
            self.newcomers.retain(|&other| other != at);
        }
        waiter
    }

    /// Dequeues by turns the waiter of the oldest newcomer, and the next in round-robin order.
    fn next(&mut self) -> Option<Waiter> {
        let in_order = *self.queues.range(self.next_queue..).chain(&self.queues).next()?.0;
        self.is_turn_of_newcomer = !self.is_turn_of_newcomer;
        let at = self.newcomers.front().copied().filter(|_| self.is_turn_of_newcomer).unwrap_or(in_order);
        if at == in_order {
            self.next_queue = at + 1;
        }
        self.newcomers.retain(|&other| other != at);
        self.remove(at, |_| true)
    }
}

/// Returns `size` different numbers below `count`, which depend only on `flow`.
fn deal(mut flow: u64, size: usize, count: usize) -> Vec<usize> {
    let mut hand: Vec<usize> = Vec::new();
    for left in (1..=count as u64).rev().take(size) {
        // The hand is sorted, and its numbers are skipped.
        let at = hand.iter().fold((flow % left) as usize, |at, &dealt| at + usize::from(dealt <= at));
        let position = hand.partition_point(|&dealt| dealt < at);
        hand.insert(position, at);
        flow /= left;
    }
    hand
}

#[derive(Debug, Default)]
struct PriorityLevels {
    by_name: HashMap<String, PriorityLevel>,
    /// The server's total concurrency limit.
    seats: usize,
    /// How many seats a level may have beyond its nominal ones, and until when that holds.
    borrowing_limit: Option<(usize, Instant)>,
    last_id: u64,
}

impl PriorityLevels {
    /// Whether the level may dispatch another request, on a reserved seat or on one that no other level reserves.
    fn can_dispatch(&self, name: &str) -> bool {
        let Some(level) = self.by_name.get(name) else { return true };
        if level.is_exempt || level.in_use < level.reserved {
            return true;
        }
        let borrowed = level.in_use.checked_sub(level.nominal);
        if self.borrowing_limit.is_some_and(|(limit, until)| borrowed >= Some(limit) && Instant::now() < until) {
            return false;
        }
        let limited = self.by_name.iter().filter(|(other, level)| !level.is_exempt && *other != name);
        let others: usize = limited.map(|(_, level)| level.in_use.max(level.reserved)).sum();
        level.in_use < level.upper_limit && others + level.in_use < self.seats
    }

    /// Dispatches queued requests while seats are free. Each seat goes to the waiting level that uses the least of its
    /// nominal share, so a level gets its lent seats back: node heartbeats must not wait behind a burst of pods.
    fn dispatch(&mut self) {
        loop {
            let waiting = self.by_name.iter().filter(|(name, level)| level.has_waiters() && self.can_dispatch(name));
            let neediest = waiting.min_by(|(a, one), (b, other)| {
                (one.in_use * other.nominal).cmp(&(other.in_use * one.nominal)).then_with(|| a.cmp(b))
            });
            let Some(name) = neediest.map(|(name, _)| name.clone()) else { return };
            let level = self.by_name.get_mut(&name).expect("it was just found");
            // A cancelled request needs no seat.
            if level.next().is_some_and(|waiter| waiter.granted.send(()).is_ok()) {
                level.in_use += 1;
            }
        }
    }
}

#[derive(Debug)]
pub struct Seats(Mutex<PriorityLevels>);

/// The seat of an executing request, released on drop.
#[derive(Debug)]
pub struct Seat {
    seats: Arc<Seats>,
    level: String,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut levels = self.seats.0.lock();
        if let Some(level) = levels.by_name.get_mut(&self.level) {
            level.in_use = level.in_use.saturating_sub(1);
        }
        levels.dispatch();
    }
}

/// A queued request. Dropping it leaves the queue, and releases a seat that was granted concurrently.
struct QueuedRequest {
    seats: Arc<Seats>,
    level: String,
    queue: usize,
    id: u64,
    granted: oneshot::Receiver<()>,
}

impl QueuedRequest {
    fn seat(&self) -> Seat {
        Seat { seats: self.seats.clone(), level: self.level.clone() }
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        // A request that has received its seat is in no queue.
        if self.granted.is_terminated() {
            return;
        }
        if let Some(level) = self.seats.0.lock().by_name.get_mut(&self.level) {
            level.remove(self.queue, |waiter| waiter.id == self.id);
        }
        if self.granted.try_recv().is_ok() {
            drop(self.seat());
        }
    }
}

impl Seats {
    pub fn new(seats: usize) -> Seats {
        Seats(Mutex::new(PriorityLevels { seats, ..PriorityLevels::default() }))
    }

    /// Replaces the priority levels. Executing requests keep their seats, and queued requests stay queued.
    pub fn configure(&self, wanted: &HashMap<String, Arc<Object>>) {
        let shares = |level: &Object| level.int("/spec/limited/nominalConcurrencyShares").unwrap_or(0) as f64;
        let all: f64 = wanted.values().map(|level| shares(level)).sum::<f64>().max(1.0);
        let mut levels = self.0.lock();
        levels.by_name.retain(|name, _| wanted.contains_key(name));
        let seats = levels.seats;
        for (name, level) in wanted {
            levels.by_name.entry(name.clone()).or_default().configure(&level["spec"], all, seats);
        }
        let all = levels.by_name.iter();
        steps::levels(
            all.map(|(name, level)| (name.as_str(), [level.nominal, level.reserved, level.upper_limit.min(seats)])),
        );
        levels.dispatch();
    }

    /// Lets no level have more than `limit` seats beyond its nominal ones. Executing requests keep theirs.
    pub fn limit_borrowing(&self, limit: usize) {
        let mut levels = self.0.lock();
        levels.borrowing_limit = Some((limit, Instant::now() + BORROWING_LIMIT_LIFETIME));
        levels.dispatch();
    }

    /// Waits for a seat. `flow` is the hash of the flow schema's name and the flow distinguisher.
    pub async fn take(self: &Arc<Self>, level: &str, flow: u64) -> Result<Seat, Rejection> {
        let seat = || Seat { seats: self.clone(), level: level.to_owned() };
        let mut queued = {
            let mut levels = self.0.lock();
            let can_dispatch = levels.can_dispatch(level);
            levels.last_id += 1;
            let id = levels.last_id;
            let Some(found) = levels.by_name.get_mut(level) else { return Ok(seat()) };
            if can_dispatch && !found.has_waiters() {
                found.in_use += 1;
                return Ok(seat());
            }
            let (sender, granted) = oneshot::channel();
            let queue = found.push(Waiter { id, flow, granted: sender }).ok_or(Rejection::QueueFull)?;
            QueuedRequest { seats: self.clone(), level: level.to_owned(), queue, id, granted }
        };
        match tokio::time::timeout(QUEUE_WAIT_LIMIT, &mut queued.granted).await {
            Ok(Ok(())) => Ok(queued.seat()),
            _ => Err(Rejection::TimeOut),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;

    fn level(shares: i64, lends: i64, queues: u64) -> Arc<Object> {
        let queuing = json!({"queues": queues, "handSize": 1, "queueLengthLimit": 10});
        Arc::new(json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": shares,
            "lendablePercent": lends, "limitResponse": {"type": "Queue", "queuing": queuing}}}}))
    }

    #[tokio::test]
    async fn idle_seats_are_lent_except_reserved_ones() {
        let seats = Arc::new(Seats::new(600));
        seats.configure(&[("a".to_owned(), level(1, 0, 0)), ("b".to_owned(), level(1, 50, 0))].into());
        let mut in_use = Vec::new();
        while let Ok(seat) = seats.take("a", 0).await {
            in_use.push(seat);
        }
        assert_eq!(in_use.len(), 450, "its own 300, and half of the other's");
        let others: Vec<Seat> = futures::future::join_all((0..150).map(|_| seats.take("b", 0)))
            .await
            .into_iter()
            .filter_map(Result::ok)
            .collect();
        assert_eq!(others.len(), 150);
        assert_eq!(seats.take("b", 0).await.err(), Some(Rejection::QueueFull));
        in_use.pop();
        assert!(seats.take("b", 0).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_on_borrowing_leaves_the_nominal_seats_and_expires() {
        let seats = Arc::new(Seats::new(600));
        seats.configure(&[("a".to_owned(), level(1, 50, 0)), ("b".to_owned(), level(1, 50, 0))].into());
        let available = || std::iter::from_fn(|| seats.take("a", 0).now_or_never()?.ok()).collect::<Vec<_>>();
        for (limit, expected) in [(600, 450), (20, 320), (0, 300)] {
            seats.limit_borrowing(limit);
            assert_eq!(available().len(), expected);
        }
        tokio::time::advance(BORROWING_LIMIT_LIFETIME).await;
        assert_eq!(available().len(), 450);
    }

    #[tokio::test]
    async fn a_higher_limit_on_borrowing_serves_those_that_wait() {
        let seats = Arc::new(Seats::new(2));
        seats.configure(&[("a".to_owned(), level(1, 100, 1)), ("b".to_owned(), level(1, 100, 1))].into());
        seats.limit_borrowing(0);
        let _own = seats.take("a", 0).await.unwrap();
        let mut waiting = seats.take("a", 0).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        seats.limit_borrowing(1);
        assert!(waiting.now_or_never().unwrap().is_ok());
    }

    #[tokio::test]
    async fn lent_seats_return_to_their_level() {
        // Either level may come first in the map.
        for (borrower, lender) in [("a", "b"), ("b", "a")].repeat(8) {
            let seats = Arc::new(Seats::new(10));
            seats.configure(&[("a".to_owned(), level(1, 100, 1)), ("b".to_owned(), level(1, 100, 1))].into());
            let mut borrowed: Vec<Seat> = Vec::new();
            for _ in 0..10 {
                borrowed.push(seats.take(borrower, 0).await.unwrap());
            }
            let mut waiting: Vec<_> =
                [borrower, lender].repeat(10).into_iter().map(|at| seats.take(at, 0).boxed()).collect();
            assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
            borrowed.truncate(5);
            let in_use = |name: &str| seats.0.lock().by_name[name].in_use;
            assert_eq!((in_use(borrower), in_use(lender)), (5, 5));
        }
    }

    #[test]
    fn every_hand_is_dealt_equally_often() {
        let mut hands: BTreeMap<Vec<usize>, usize> = BTreeMap::new();
        for flow in 0..4 * 3 * 2 {
            *hands.entry(deal(flow, 3, 4)).or_default() += 1;
        }
        let expected = [[0, 1, 2], [0, 1, 3], [0, 2, 3], [1, 2, 3]].map(|hand| (hand.to_vec(), 6));
        assert_eq!(hands, BTreeMap::from(expected));
    }

    #[tokio::test]
    async fn only_the_queues_in_use_are_kept() {
        let seats = Arc::new(Seats::new(1));
        seats.configure(&[("a".to_owned(), level(1, 0, 10_000_000))].into());
        let _own = seats.take("a", 0).await.unwrap();
        let kept = || seats.0.lock().by_name["a"].queues.len();
        let mut waiting = seats.take("a", 9_999_999).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(kept(), 1);
        drop(waiting);
        assert_eq!(kept(), 0);
    }

    #[test]
    fn a_quiet_flow_waits_for_no_round_and_takes_at_most_every_second_seat() {
        const QUIET: u64 = 99;
        let mut shared = PriorityLevel::default();
        shared.configure(&level(1, 0, 100)["spec"], 1.0, 1);
        let waiter = |id: u64| Waiter { id, flow: id, granted: oneshot::channel().0 };
        for flow in (0..500).map(|request| request % 50) {
            shared.push(waiter(flow)).unwrap();
        }
        for _ in 0..100 {
            shared.next().unwrap();
        }
        for _ in 0..50 {
            shared.push(waiter(QUIET)).unwrap();
            let served = [shared.next().unwrap().id, shared.next().unwrap().id];
            assert!(served.contains(&QUIET) && served != [QUIET; 2], "{served:?}");
        }
    }

    #[test]
    fn a_busy_flow_is_no_newcomer_in_its_further_queues() {
        let mut shared = PriorityLevel { queue_count: 128, hand: 6, queue_length_limit: 50, ..Default::default() };
        for id in 0..6 {
            shared.push(Waiter { id, flow: 12_345, granted: oneshot::channel().0 }).unwrap();
        }
        assert_eq!((shared.queues.len(), shared.newcomers.len()), (6, 1));
    }

    #[tokio::test]
    async fn queues_are_served_round_robin() {
        let seats = Arc::new(Seats::new(600));
        seats.configure(&[("a".to_owned(), level(1, 0, 2))].into());
        let mut in_use: Vec<Seat> = Vec::new();
        for _ in 0..600 {
            in_use.push(seats.take("a", 0).await.unwrap());
        }
        let order = Arc::new(Mutex::new(Vec::new()));
        let waiting = [0, 0, 0, 1].map(|flow| {
            let seats = seats.clone();
            let order = order.clone();
            async move {
                let seat = seats.take("a", flow).await.unwrap();
                order.lock().push(flow);
                drop(seat);
            }
        });
        let leave = async {
            tokio::task::yield_now().await;
            in_use.pop();
        };
        futures::join!(futures::future::join_all(waiting), leave);
        let position = order.lock().iter().position(|flow| *flow == 1).unwrap();
        assert!(position < 2, "{:?}", order.lock());
    }
}
