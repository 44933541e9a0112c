//! Which upstream resolvers respond. Those that work get no probes.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tracing::{info, warn};

use super::exchange;

/// How often a resolver that has stopped responding is probed.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// Has the resolvers whose last query failed.
#[derive(Clone, Default)]
pub struct Health(Arc<Mutex<HashMap<SocketAddr, Suspect>>>);

#[derive(Default)]
struct Suspect {
    probed_at: Option<Instant>,
    /// A probe has failed too. One query may fail because of its name, so only this is logged.
    is_down: bool,
}

impl Health {
    /// Returns the resolvers in random order, with those that have failed at the end. Failed ones are probed in the
    /// background, so that no client waits for a dead resolver while another one responds.
    pub fn order(&self, mut resolvers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        resolvers.shuffle(&mut rand::rng());
        let mut suspects = self.0.lock();
        suspects.retain(|resolver, _| resolvers.contains(resolver));
        resolvers.sort_by_key(|resolver| suspects.contains_key(resolver));
        for (resolver, suspect) in &mut *suspects {
            if suspect.probed_at.is_none_or(|at| at.elapsed() >= PROBE_EVERY) {
                suspect.probed_at = Some(Instant::now());
                host::task::spawn(self.clone().probe(*resolver));
            }
        }
        resolvers
    }

    pub fn responded(&self, resolver: SocketAddr) {
        if self.0.lock().remove(&resolver).is_some_and(|suspect| suspect.is_down) {
            info!("the DNS server {resolver} responds again");
        }
    }

    pub fn failed(&self, resolver: SocketAddr) {
        self.0.lock().entry(resolver).or_default();
    }

    async fn probe(self, resolver: SocketAddr) {
        let mut probe = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        probe.add_query(Query::query(Name::root(), RecordType::NS));
        if exchange::udp(resolver, &probe).await.is_some() {
            self.responded(resolver);
        } else if let Some(suspect) = self.0.lock().get_mut(&resolver)
            && !std::mem::replace(&mut suspect.is_down, true)
        {
            warn!("the DNS server {resolver} does not respond, and is asked last until it does");
        }
    }
}
