//! Orders and renews the certificates that [`crate::plan::acme`] wants. All state is in the cluster, so another server
//! goes on where a lost one stopped.

mod backoff;
mod order;
mod round;
mod store;
#[cfg(test)]
mod tests;
mod transport;

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use api_client::{Client, Error, EventRecorder, Informer, Kind, Selection};
use api_types::{
    ApiObject as _,
    core::{ConfigMap, Node, NodeAddressType, NodeConditionType, Secret},
};
use tokio::{sync::watch, task::JoinSet};

use super::{NAME, delete, warnings::Warning};
use crate::{
    certificate::now,
    objects::{NODE_STATE, SERVING, is_chosen},
    plan::{
        Plan,
        acme::{Authority, CHALLENGES, NAMESPACE, Wanted},
    },
};

/// The most seconds between two looks at the clock and the stored backoff.
const LONGEST_PAUSE: i64 = 60;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Api(#[from] Error),
    #[error("the {kind} {NAMESPACE}/{name} is unreadable: restore or delete it")]
    Unreadable { kind: &'static str, name: String },
    #[error("no CA certificate to check the ACME server with: set acme-ca, or install the machine's")]
    NoRoots,
    #[error(transparent)]
    Key(#[from] rcgen::Error),
    #[error(transparent)]
    Authority(#[from] instant_acme::Error),
    #[error("the CA offers no valid HTTP-01 challenge")]
    Challenge,
    #[error("{0} does not give the challenge's answer")]
    WrongAnswer(SocketAddr),
    #[error("no node can be reached for the challenge")]
    NoAnswer,
    #[error("the CA has declared the order invalid")]
    Invalid,
    #[error("the CA's certificate is not for this name and key")]
    Unusable,
    #[error("the CA has not finished the order in time")]
    Timeout,
}

#[derive(PartialEq)]
struct Job {
    authority: Authority,
    wanted: Vec<Wanted>,
    /// The ready nodes that are to run a proxy, each with whether it has ports 80 and 443.
    nodes: Vec<(IpAddr, bool)>,
}

impl Job {
    /// Where the challenge must be answered.
    fn addresses(&self, wanted: &Wanted) -> Vec<SocketAddr> {
        let serving = self.nodes.iter().filter(|(_, has_ports)| *has_ports || wanted.port != 80);
        serving.map(|(address, _)| SocketAddr::new(*address, wanted.port)).collect()
    }
}

/// It works in a task of its own, which starts with the first wanted certificate and ends when this is dropped.
pub struct Issuer {
    client: Client,
    running: Option<(watch::Sender<Arc<Job>>, JoinSet<()>)>,
    /// One for each certificate that is due and could not be ordered.
    pub warnings: watch::Sender<Vec<Warning>>,
}

impl Issuer {
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), running: None, warnings: watch::Sender::default() }
    }

    /// Returns at once. `nodes` are all nodes of the cluster.
    pub fn update(&mut self, plan: &Plan, nodes: &[Arc<Node>]) {
        let Some(authority) = plan.acme.authority.clone() else {
            self.running = None;
            self.warnings.send_replace(Vec::new());
            return;
        };
        let nodes = nodes.iter().filter_map(|node| address_of(node)).collect();
        let job = Arc::new(Job { authority, wanted: plan.acme.wanted.values().cloned().collect(), nodes });
        if let Some((jobs, _)) = &self.running {
            jobs.send_if_modified(|current| std::mem::replace(current, job.clone()) != job);
        } else if !job.wanted.is_empty() {
            let (sender, jobs) = watch::channel(job);
            let mut task = JoinSet::new();
            task.spawn(work(self.client.clone(), jobs, self.warnings.clone()));
            self.running = Some((sender, task));
        }
    }
}

/// Removes the pending challenges. The account, the certificates and the backoff stay.
pub async fn remove(client: &Client) -> Result<(), Error> {
    delete::<ConfigMap>(client, NAMESPACE, CHALLENGES).await
}

fn address_of(node: &Node) -> Option<(IpAddr, bool)> {
    let state = node.annotation(NODE_STATE)?;
    let of_type = |type_| node.status.addresses.iter().find(|entry| entry.type_ == type_);
    let entry = of_type(NodeAddressType::InternalIP).or_else(|| of_type(NodeAddressType::ExternalIP))?;
    let is_up = is_chosen(node) && node.status.conditions.is_true(NodeConditionType::Ready);
    is_up.then_some((entry.address.parse().ok()?, state == SERVING))
}

fn format_time(seconds: i64) -> String {
    // The year 9999 is the last that can be written.
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.clamp(0, 253_402_300_799) as u64))
}

async fn work(client: Client, mut jobs: watch::Receiver<Arc<Job>>, warnings: watch::Sender<Vec<Warning>>) {
    let secrets = Informer::start(client.clone(), Selection::all().namespace(NAMESPACE).labels(store::LABEL));
    secrets.synced().await;
    let mut changes = secrets.subscribe();
    let events = EventRecorder::new(client.clone(), NAME, "");
    let mut worker = Worker { client, secrets, events, warned: HashMap::new() };
    loop {
        while changes.try_recv().is_some() {}
        let job = jobs.borrow_and_update().clone();
        worker.delete_expired(&job).await;
        let pause = worker.step(&job).await.saturating_sub(now()).clamp(0, LONGEST_PAUSE);
        warnings.send_replace(worker.warned.values().cloned().collect());
        tokio::select! {
            Ok(()) = jobs.changed() => {}
            _ = changes.recv() => {}
            // Renewals and backoffs end by the wall clock, which can be set without an event.
            () = tokio::time::sleep(Duration::from_secs(pause as u64)) => {}
        }
    }
}

struct Worker {
    client: Client,
    secrets: Informer<Secret>,
    events: EventRecorder,
    /// The last warning about each certificate that is due.
    warned: HashMap<String, Warning>,
}

impl Worker {
    /// Runs a round if a certificate is due. Returns the time of the next step.
    async fn step(&mut self, job: &Job) -> i64 {
        let renewal_time = |wanted: &Wanted| {
            let secret = self.secrets.get(NAMESPACE, &wanted.name);
            secret.map(|secret| store::renewal_time(&secret, &job.authority.directory))
        };
        let reachable = job.wanted.iter().filter(|wanted| !job.addresses(wanted).is_empty());
        let (mut due, later): (Vec<_>, Vec<_>) =
            reachable.map(|wanted| (renewal_time(wanted), wanted)).partition(|(time, _)| *time <= Some(now()));
        // Renewals go first, so that new names cannot let a site's certificate expire.
        due.sort_by_key(|(time, _)| time.unwrap_or(i64::MAX));
        let due: Vec<&Wanted> = due.into_iter().map(|(_, wanted)| wanted).collect();
        let names: HashSet<&String> = due.iter().map(|wanted| &wanted.name).collect();
        self.warned.retain(|name, _| names.contains(name));
        let next = later.iter().filter_map(|(time, _)| *time).min().unwrap_or(i64::MAX);
        if due.is_empty() {
            return next;
        }
        match round::run(&self.client, job, &due).await {
            Ok(round) => self.report(round).await.min(next),
            Err(failure) => {
                for wanted in due {
                    self.warn(wanted, format!("no certificate is ordered for {}: {failure}", wanted.host));
                }
                now() + LONGEST_PAUSE
            }
        }
    }

    /// Returns the time of the next round.
    async fn report(&mut self, round: round::Round<'_>) -> i64 {
        let ends = round.waiting.iter().filter_map(|(_, until)| *until);
        let next = if round.outcomes.is_empty() { ends.min().unwrap_or(i64::MAX) } else { 0 };
        for (wanted, outcome) in round.outcomes {
            let host = &wanted.host;
            match outcome {
                Ok(secret) => {
                    // The next step must not take it for missing.
                    self.secrets.reached(secret.resource_version()).await;
                    let end = format_time(store::validity(&secret).map_or(0, |(_, end)| end));
                    let message = format!("{host} has a certificate until {end}");
                    tracing::info!("{message}");
                    self.warned.remove(&wanted.name);
                    self.events.record_for(wanted.about.clone(), Kind::Normal, "CertificateIssued", message);
                }
                Err((cause, until)) => {
                    let cause = cause.chars().take(600).collect::<String>();
                    let until = format_time(until);
                    let message = format!("the order for {host} has failed, and is repeated after {until}: {cause}");
                    tracing::warn!("{message}");
                    self.warn(wanted, message);
                }
            }
        }
        for (wanted, until) in round.waiting {
            let message = match (until, self.warned.get(&wanted.name)) {
                (Some(_), Some(last)) => last.message.clone(),
                (Some(until), None) => format!("the order for {} waits until {}", wanted.host, format_time(until)),
                (None, _) => format!("the order for {} waits for the limit on orders in three hours", wanted.host),
            };
            self.warn(wanted, message);
        }
        next
    }

    fn warn(&mut self, wanted: &Wanted, message: String) {
        let warning = Warning { about: wanted.about.clone(), reason: "CertificateNotIssued", message };
        self.warned.insert(wanted.name.clone(), warning);
    }

    /// A certificate that is no longer wanted stays until it expires, so a name that returns needs no order.
    async fn delete_expired(&self, job: &Job) {
        let wanted: HashSet<&str> = job.wanted.iter().map(|wanted| wanted.name.as_str()).collect();
        for secret in self.secrets.list(NAMESPACE) {
            if !wanted.contains(secret.name())
                && store::validity(&secret).is_some_and(|(_, end)| end < now())
                && let Err(error) = delete::<Secret>(&self.client, NAMESPACE, secret.name()).await
            {
                tracing::warn!(%error, secret = secret.name(), "an expired certificate was not deleted");
            }
        }
    }
}
