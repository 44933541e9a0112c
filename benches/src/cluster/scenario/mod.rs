//! A running cluster, and what the scenarios on it share: waiting, creating objects, and recording figures.

mod churn;
mod fill;
pub mod leak;
mod overload;
pub mod production;
mod servers;
mod watches;

use std::{
    cell::RefCell,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use tokio::{net::TcpStream, time::sleep};

pub use self::overload::Offer;
use super::{
    Load,
    authority::Authority,
    client::{Client, PORT, Verb},
    control_plane::ControlPlane,
    kwok::Kwok,
    reflector::Reflectors,
    slo::{Operation, Slo},
    turns::Turns,
    workload::{Creation, Size},
};
use crate::{
    node,
    report::{mib, number},
};

const POLL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How many objects are created at a time.
const CONCURRENCY: usize = 16;
const CREATE: Operation = Operation(Slo::Write, "create");

pub type Figures = Vec<(String, f64)>;

pub struct Cluster {
    servers: RefCell<ControlPlane>,
    load: Rc<Load>,
    kwok: RefCell<Option<Kwok>>,
    /// An administrator for each server, in the servers' order. None of them moves to another.
    admins: Turns<Rc<Client>>,
    size: Size,
    pub figures: RefCell<Figures>,
}

/// The clocks at the start of a measurement.
struct Stopwatch {
    wall: Instant,
    servers: Vec<(&'static str, Duration)>,
    own: Duration,
}

/// Seconds since a [`Stopwatch`] was started.
struct Spent {
    wall: f64,
    servers: Vec<(&'static str, f64)>,
    own: f64,
}

impl Spent {
    fn cpu(&self) -> f64 {
        self.servers.iter().map(|(_, seconds)| seconds).sum()
    }

    fn cpu_percent(&self) -> f64 {
        self.cpu() / self.wall * 100.0
    }
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(POLL).await;
    }
}

async fn until_answered(client: &Client, path: &str) {
    while client.open(&Verb::GET, path).await.is_err() {
        sleep(5 * POLL).await;
    }
}

impl Cluster {
    /// Returns when the first API server listens.
    pub async fn start(
        mut servers: ControlPlane,
        size: Size,
        uses_watch_list: bool,
        has_quiet_nodes: bool,
    ) -> anyhow::Result<Cluster> {
        servers.start(false)?;
        while TcpStream::connect((servers.addresses[0], PORT)).await.is_err() {
            servers.check_running()?;
            sleep(POLL).await;
        }
        let load = Rc::new(Load {
            authority: Authority::open(&servers.pki())?,
            servers: Turns::new(servers.addresses.clone()),
            recorder: Rc::default(),
            reflectors: Reflectors::new(uses_watch_list),
            ledger: RefCell::default(),
            has_quiet_nodes,
        });
        let tls = load.authority.client("bench", "system:masters")?;
        let admin =
            |server| Rc::new(Client::new(tls.clone(), Turns::new(vec![server]), "bench", load.recorder.clone()));
        let admins = Turns::new(servers.addresses.iter().copied().map(admin).collect());
        Ok(Cluster {
            servers: servers.into(),
            load,
            kwok: RefCell::default(),
            admins,
            size,
            figures: RefCell::default(),
        })
    }

    /// Waits until the API servers are ready, and starts the programs that need them. New servers join one by one.
    pub async fn finish_start(&self) -> anyhow::Result<()> {
        for admin in self.admins.all() {
            until_answered(admin, "/readyz").await;
            self.servers.borrow_mut().join_next()?;
        }
        self.servers.borrow_mut().start(true)
    }

    /// The servers take turns.
    fn admin(&self) -> &Rc<Client> {
        self.admins.advance()
    }

    fn started(&self) -> usize {
        self.load.ledger.borrow().started
    }

    fn has_kwok(&self) -> bool {
        self.kwok.borrow().is_some()
    }

    /// The CPU time of this process and of kwok.
    fn load_cpu_time(&self) -> anyhow::Result<Duration> {
        Ok(node::own_cpu_time() + node::cpu_time(self.kwok.borrow().as_ref().map(Kwok::pid).as_slice())?)
    }

    /// Reports progress, and returns when a server has ended.
    pub async fn monitor(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            sleep(PROGRESS_INTERVAL).await;
            self.servers.borrow_mut().check_running()?;
            self.kwok.borrow_mut().as_mut().map_or(Ok(()), Kwok::check_running)?;
            let pids = self.servers.borrow().pids();
            let ledger = self.load.ledger.borrow();
            eprintln!(
                "  {:4} s: {} nodes; pods {} created, {} bound, {} started; {} watches, {} missing; \
                 servers {:.0} MiB, CPU {:.1} s; load {:.0} MiB, CPU {:.1} s",
                began.elapsed().as_secs(),
                ledger.usable_nodes,
                ledger.created(),
                ledger.bound,
                ledger.started,
                self.load.reflectors.open_watches(),
                self.load.reflectors.missing_watches(),
                mib(node::memory(&pids)?.rss_bytes),
                node::cpu_time(&pids)?.as_secs_f64(),
                mib(node::memory(&[std::process::id()])?.rss_bytes),
                self.load_cpu_time()?.as_secs_f64(),
            );
            self.print_errors();
        }
    }

    pub fn print_errors(&self) {
        for line in self.load.recorder.take_errors() {
            eprintln!("          {line}");
        }
    }

    fn figure(&self, name: impl Into<String>, value: f64) {
        let name = name.into();
        eprintln!("{name}: {}", number(value));
        self.figures.borrow_mut().push((name, value));
    }

    fn stopwatch(&self) -> anyhow::Result<Stopwatch> {
        Ok(Stopwatch { wall: Instant::now(), servers: self.servers.borrow().cpu_times()?, own: self.load_cpu_time()? })
    }

    fn spent(&self, start: &Stopwatch) -> anyhow::Result<Spent> {
        let now = self.stopwatch()?;
        let servers = now.servers.iter().zip(&start.servers);
        Ok(Spent {
            wall: (now.wall - start.wall).as_secs_f64(),
            servers: servers.map(|((name, now), (_, start))| (*name, (*now - *start).as_secs_f64())).collect(),
            own: (now.own - start.own).as_secs_f64(),
        })
    }

    /// Records the servers' resident memory now, and the most since their start.
    fn memory_figures(&self, scenario: &str) -> anyhow::Result<()> {
        let pids = self.servers.borrow().pids();
        self.figure(format!("{scenario}: memory at the end, MiB"), mib(node::memory(&pids)?.rss_bytes));
        self.figure(format!("{scenario}: peak memory, MiB"), mib(node::peak_memory(&pids)?));
        Ok(())
    }

    async fn until_found(&self, path: &str) {
        for admin in self.admins.all() {
            until_answered(admin, path).await;
        }
    }

    async fn create(&self, objects: impl Iterator<Item = Creation>) -> anyhow::Result<()> {
        self.create_each(stream::iter(objects)).await
    }

    async fn create_each(&self, objects: impl Stream<Item = Creation>) -> anyhow::Result<()> {
        let create = async |(path, object): Creation| {
            let created = self.admin().call(CREATE, Verb::json(Method::POST, object), &path).await;
            created.map(drop).with_context(|| format!("create in {path}"))
        };
        objects.map(Ok).try_for_each_concurrent(CONCURRENCY, create).await
    }
}
