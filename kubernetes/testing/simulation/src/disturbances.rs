//! The faults of requests and watches that are in effect.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::host;

#[derive(Clone, Copy, Debug)]
pub enum RequestFault {
    LostResponse,
    Conflict,
    TooManyRequests,
    InternalError,
}

#[derive(Clone, Copy)]
pub enum WatchEnd {
    Break,
    Expire,
}

/// What is wrong right now. The times are those of [`host::elapsed`].
#[derive(Default)]
pub struct Disturbances {
    /// Each fault strikes a request with its probability, until its time.
    pub request_faults: Vec<(RequestFault, f64, Duration)>,
    /// By resource.
    pub stalled_until: BTreeMap<String, Duration>,
    /// The host and resource of each open watch.
    watches: Vec<(String, String, oneshot::Sender<WatchEnd>)>,
    /// The hosts whose requests wait for the token.
    pub held: BTreeMap<String, CancellationToken>,
    /// The hosts whose requests fail.
    pub cut_off: BTreeSet<String>,
    pub store_connections: Vec<CancellationToken>,
    pub store_watches_stalled_until: Duration,
}

impl Disturbances {
    /// Holds back the watch events of a resource. An earlier stall that lasts longer stays.
    pub fn stall(&mut self, resource: &str, duration: Duration) {
        let until = self.stalled_until.entry(resource.to_owned()).or_default();
        *until = (*until).max(host::elapsed() + duration);
    }

    pub fn request_fault(&self) -> Option<RequestFault> {
        let mut current = self.request_faults.iter().filter(|(.., until)| host::elapsed() < *until);
        current.find(|(_, probability, _)| rand::random_bool(*probability)).map(|(fault, ..)| *fault)
    }

    pub fn register_watch(&mut self, host: &str, resource: &str) -> oneshot::Receiver<WatchEnd> {
        let (sender, receiver) = oneshot::channel();
        self.watches.push((host.to_owned(), resource.to_owned(), sender));
        receiver
    }

    /// Ends the watches for whose host and resource `is_struck` holds.
    pub fn end_watches(&mut self, end: WatchEnd, is_struck: impl Fn(&str, &str) -> bool) {
        for (.., sender) in self.watches.extract_if(.., |(host, resource, _)| is_struck(host, resource)) {
            // The watch may have ended already.
            let _ = sender.send(end);
        }
    }
}
