//! Seats for those who are answered, and queues for those who wait.
//!
//! A level has seats of its own. Some of them it lends to others while it does not need them; the rest is always kept. Within
//! a level each flow — a user, or a namespace — may stand in a few of the queues, and takes the shortest. The queues are
//! served in turn, so that one flow with many requests does not keep the others waiting.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::sync::oneshot;

use crate::metrics::steps;

/// How long somebody waits for a seat: a quarter of what a request may take.
const WAIT: Duration = Duration::from_secs(15);

/// Why somebody gets no seat.
#[derive(Debug, PartialEq, Eq)]
pub enum TooMany {
    QueueFull,
    TimeOut,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    seated: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Level {
    /// As many as come.
    is_exempt: bool,
    /// Its part of all seats.
    nominal: usize,
    /// Seats that are never lent, and how many it may have with those of others.
    kept: usize,
    most: usize,
    taken: usize,
    queues: Vec<VecDeque<Waiter>>,
    /// Queues that one flow may stand in, and how many wait in each.
    hand: usize,
    length: usize,
    /// The queue whose turn it is.
    turn: usize,
}

impl Level {
    fn configure(&mut self, spec: &Object, shares: f64, seats: usize) {
        let limited = &spec["limited"];
        let own = seats as f64 * limited.int("/nominalConcurrencyShares").unwrap_or(0) as f64 / shares;
        let part = |field: &str| limited[field].as_f64().map(|percent| own * percent / 100.0);
        self.is_exempt = spec["type"] == "Exempt";
        self.nominal = own.ceil() as usize;
        self.kept = (own - part("lendablePercent").unwrap_or(0.0)).ceil() as usize;
        self.most = part("borrowingLimitPercent").map_or(usize::MAX, |borrowed| (own + borrowed).ceil() as usize);
        let queuing = &limited["limitResponse"]["queuing"];
        let number = |field: &str| queuing[field].as_u64().unwrap_or(0) as usize;
        (self.hand, self.length) = (number("handSize"), number("queueLengthLimit"));
        let mut waiting = std::mem::take(&mut self.queues).into_iter();
        self.queues = (0..number("queues")).map(|_| waiting.next().unwrap_or_default()).collect();
        // Who stood in a queue that is no more stands in another one.
        for (at, waiter) in waiting.flatten().enumerate() {
            let count = self.queues.len();
            if count > 0 {
                self.queues[at % count].push_back(waiter);
            }
        }
        self.turn = 0;
    }

    fn waits(&self) -> bool {
        self.queues.iter().any(|queue| !queue.is_empty())
    }

    /// The shortest of the queues that a flow may stand in.
    fn queue(&mut self, mut flow: u64) -> Option<&mut VecDeque<Waiter>> {
        let mut all: Vec<usize> = (0..self.queues.len()).collect();
        let mut hand = Vec::with_capacity(self.hand);
        while hand.len() < self.hand.max(1) && !all.is_empty() {
            let count = all.len() as u64;
            hand.push(all.swap_remove((flow % count) as usize));
            flow /= count;
        }
        let shortest = hand.into_iter().min_by_key(|&at| self.queues[at].len())?;
        Some(&mut self.queues[shortest]).filter(|queue| queue.len() < self.length)
    }

    /// Who is next, of those who still wait.
    fn next(&mut self) -> Option<Waiter> {
        let count = self.queues.len();
        for step in 0..count {
            let at = (self.turn + step) % count;
            if let Some(waiter) = self.queues[at].pop_front() {
                self.turn = (at + 1) % count;
                return Some(waiter);
            }
        }
        None
    }
}

#[derive(Debug, Default)]
struct Levels {
    by_name: HashMap<String, Level>,
    /// Of all levels together.
    seats: usize,
    ids: u64,
}

impl Levels {
    /// Whether a level may seat one more: of its own, or of what others do not keep.
    fn has_room(&self, name: &str) -> bool {
        let Some(level) = self.by_name.get(name) else { return true };
        if level.is_exempt || level.taken < level.kept {
            return true;
        }
        let limited = self.by_name.iter().filter(|(other, level)| !level.is_exempt && *other != name);
        let others: usize = limited.map(|(_, level)| level.taken.max(level.kept)).sum();
        level.taken < level.most && others + level.taken < self.seats
    }

    /// Seats those who wait, as far as there is room.
    fn fill(&mut self) {
        let names: Vec<String> =
            self.by_name.iter().filter(|(_, level)| level.waits()).map(|(name, _)| name.clone()).collect();
        for name in names {
            while self.has_room(&name) {
                let Some(level) = self.by_name.get_mut(&name) else { break };
                let Some(waiter) = level.next() else { break };
                // Who has gone meanwhile needs no seat.
                if waiter.seated.send(()).is_ok() {
                    level.taken += 1;
                }
            }
        }
    }
}

#[derive(Debug)]
pub struct Seats(Mutex<Levels>);

/// A place among those who are answered; it ends when it is dropped.
#[derive(Debug)]
pub struct Seat {
    seats: Arc<Seats>,
    level: String,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut levels = self.seats.0.lock();
        if let Some(level) = levels.by_name.get_mut(&self.level) {
            level.taken = level.taken.saturating_sub(1);
        }
        levels.fill();
    }
}

/// A place in a queue. Who leaves it while a seat was just given gives that back.
struct Place {
    seats: Arc<Seats>,
    level: String,
    id: u64,
    seated: oneshot::Receiver<()>,
}

impl Place {
    fn seat(&self) -> Seat {
        Seat { seats: self.seats.clone(), level: self.level.clone() }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(level) = self.seats.0.lock().by_name.get_mut(&self.level) {
            for queue in &mut level.queues {
                queue.retain(|waiter| waiter.id != self.id);
            }
        }
        if self.seated.try_recv().is_ok() {
            drop(self.seat());
        }
    }
}

impl Seats {
    pub fn new(seats: usize) -> Seats {
        Seats(Mutex::new(Levels { seats, ..Levels::default() }))
    }

    /// These are the levels from now on. Who sits keeps the seat, and who waits the place.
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
        steps::levels(all.map(|(name, level)| (name.as_str(), [level.nominal, level.kept, level.most.min(seats)])));
        levels.fill();
    }

    /// Waits for a seat. `flow`: a number for all requests of the same kind.
    pub async fn take(self: &Arc<Self>, level: &str, flow: u64) -> Result<Seat, TooMany> {
        let seat = || Seat { seats: self.clone(), level: level.to_owned() };
        let mut place = {
            let mut levels = self.0.lock();
            let has_room = levels.has_room(level);
            levels.ids += 1;
            let id = levels.ids;
            let Some(found) = levels.by_name.get_mut(level) else { return Ok(seat()) };
            if has_room && !found.waits() {
                found.taken += 1;
                return Ok(seat());
            }
            let (sender, seated) = oneshot::channel();
            found.queue(flow).ok_or(TooMany::QueueFull)?.push_back(Waiter { id, seated: sender });
            Place { seats: self.clone(), level: level.to_owned(), id, seated }
        };
        match tokio::time::timeout(WAIT, &mut place.seated).await {
            Ok(Ok(())) => Ok(place.seat()),
            _ => Err(TooMany::TimeOut),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn level(shares: i64, lends: i64, queues: u64) -> Arc<Object> {
        let queuing = json!({"queues": queues, "handSize": 1, "queueLengthLimit": 10});
        Arc::new(json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": shares,
            "lendablePercent": lends, "limitResponse": {"type": "Queue", "queuing": queuing}}}}))
    }

    #[tokio::test]
    async fn idle_seats_are_lent_and_kept_ones_are_not() {
        let seats = Arc::new(Seats::new(600));
        seats.configure(&[("a".to_owned(), level(1, 0, 0)), ("b".to_owned(), level(1, 50, 0))].into());
        let mut taken = Vec::new();
        while let Ok(seat) = seats.take("a", 0).await {
            taken.push(seat);
        }
        assert_eq!(taken.len(), 450, "its own 300, and half of the other's");
        let others: Vec<Seat> = futures::future::join_all((0..150).map(|_| seats.take("b", 0)))
            .await
            .into_iter()
            .filter_map(Result::ok)
            .collect();
        assert_eq!(others.len(), 150);
        assert_eq!(seats.take("b", 0).await.err(), Some(TooMany::QueueFull));
        taken.pop();
        assert!(seats.take("b", 0).await.is_ok());
    }

    #[tokio::test]
    async fn queues_are_served_in_turn() {
        let seats = Arc::new(Seats::new(600));
        seats.configure(&[("a".to_owned(), level(1, 0, 2))].into());
        let mut taken: Vec<Seat> = Vec::new();
        for _ in 0..600 {
            taken.push(seats.take("a", 0).await.unwrap());
        }
        let order = Arc::new(Mutex::new(Vec::new()));
        let waiting = [0, 0, 0, 1].map(|flow| {
            let (seats, order) = (seats.clone(), order.clone());
            async move {
                let seat = seats.take("a", flow).await.unwrap();
                order.lock().push(flow);
                drop(seat);
            }
        });
        let leave = async {
            tokio::task::yield_now().await;
            taken.pop();
        };
        futures::join!(futures::future::join_all(waiting), leave);
        let place = order.lock().iter().position(|flow| *flow == 1).unwrap();
        assert!(place < 2, "{:?}", order.lock());
    }
}
