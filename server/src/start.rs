//! A member's life: everything put together, served, and ended in order.
//!
//! ```text
//! bind listeners ─> data directory (etcd's is taken over) ─> store ─> Raft node ─> peers served ─> caught up, published ─> clients served
//! signal, or removal ─> listeners close, streams end ─> leadership handed over, log and store flushed ─> exit 0
//! this node's failure ─> exit 1
//! ```

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use ::host::systemd;
use anyhow::{anyhow, bail};
use axum::{Router, middleware};
use futures::future::LocalBoxFuture;
use offline::import::Progress;
use proto::command::{MemberAttributes, command::Op};
use storage::host;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use crate::{
    access,
    bootstrap::DataDir,
    compactor,
    config::Config,
    console,
    context::Context,
    corruption,
    embedded::EmbeddedKv,
    gates::Gate,
    gateway,
    grpc::GRPC_OVERHEAD_BYTES,
    http,
    listen::{self, Listen, Listener},
    member::{Machine, Member, Mode},
    metrics,
    peer_http::PeerHttp,
    serve::Server,
    takeover,
    tls::Tls,
    tracing_export::Tracing,
    upkeep, urls, version, web_pages,
};

/// What open requests get to end in after the signal.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// The node's own part of the shutdown is bounded, too; this is for a disk that hangs.
const SHUTDOWN_MAX: Duration = Duration::from_secs(30);
/// How long the process outlives its member's removal. Bitnami's start script reads of it in the log and then stops the
/// process, and fails if that exits between its two lookups.
const REMOVED_LINGER: Duration = Duration::from_secs(1);

/// All that is listened on, bound before anything is written.
struct Listeners {
    client: Vec<Listener>,
    client_http: Vec<Listener>,
    peer: Vec<Listener>,
    metrics: Vec<Listener>,
}

impl Listeners {
    fn bind(config: &Config) -> Result<Listeners, listen::BindError> {
        let all = [&config.listen_peer, &config.listen_client, &config.listen_client_http, &config.listen_metrics];
        let all: Vec<&Listen> = all.into_iter().flatten().collect();
        let bind = |listen: &[Listen]| {
            listen
                .iter()
                .map(|listen| Listener::bind(listen, &all, config.connections.reuse_port))
                .collect::<Result<Vec<_>, _>>()
        };
        Ok(Listeners {
            peer: bind(&config.listen_peer)?,
            client: bind(&config.listen_client)?,
            client_http: bind(&config.listen_client_http)?,
            metrics: bind(&config.listen_metrics)?,
        })
    }
}

/// The block cache of a managed member. Its host caches what it reads often, and the page cache holds the files.
const MANAGED_CACHE_BYTES: usize = 16 << 20;

/// Runs until it is told to stop (then all is well) or until this node fails. `ready` gets the member's services before
/// clients are served. A signal stops it, unless the caller gives `stop` and so keeps the process's signals.
pub async fn run(
    config: Config,
    mode: Mode,
    ready: impl FnOnce(EmbeddedKv),
    stop: Option<CancellationToken>,
) -> anyhow::Result<()> {
    let stop = match stop {
        Some(stop) => Stop::Asked(stop),
        None => Stop::Signals(Signals::new()?),
    };
    live(config, mode, Box::new(ready), stop).await
}

type Ready<'a> = Box<dyn FnOnce(EmbeddedKv) + 'a>;

/// Boxed, so that all of it is compiled with this crate, not with each program that runs a member.
fn live(config: Config, mode: Mode, ready: Ready<'_>, signals: Stop) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(serve(config, mode, ready, signals))
}

async fn serve(config: Config, mode: Mode, ready: Ready<'_>, mut signals: Stop) -> anyhow::Result<()> {
    config.tuning.apply_to_process()?;
    tracing::info!(
        etcd_version = crate::ETCD_VERSION,
        pintle_version = env!("CARGO_PKG_VERSION"),
        name = config.name,
        data_dir = %config.data_dir.display(),
        "starting"
    );
    // What is wrong with the files shows before anything is written.
    let dialer = Tls::open(&config.client_tls, &config.peer_tls, None)?.dialer;
    let listeners = Listeners::bind(&config)?;
    let connections_max = listen::connections_max()?;
    let peer_http = PeerHttp::new(dialer);
    let unwanted = CancellationToken::new();
    let progress = Progress::in_silence(unwanted.clone());
    let mut taking_over = tokio::task::spawn_blocking(move || takeover::take_over(config, &progress));
    let config = tokio::select! {
        config = &mut taking_over => config??,
        signal = signals.next() => {
            tracing::info!(signal, "received a signal while etcd's data was taken over; nothing is left of that");
            unwanted.cancel();
            drop(taking_over.await);
            return Ok(());
        }
    };
    // Looking for the other members may take for ever.
    let dir = tokio::select! {
        dir = DataDir::open(&config, &peer_http) => dir?,
        signal = signals.next() => {
            tracing::info!(signal, "received a signal before the other members were found; stopping");
            return Ok(());
        }
    };
    let tls = Tls::open(&config.client_tls, &config.peer_tls, Some(&config.data_dir))?;
    tracing::info!(
        local_member_id = %dir.identity.member,
        cluster_id = %dir.identity.cluster,
        is_restart = dir.is_restart,
        "opened the data directory"
    );
    let mut machine = Machine::this(tls.dialer.clone(), config.election_timeout);
    if mode == Mode::Managed {
        machine.cache_bytes = MANAGED_CACHE_BYTES;
    }
    let member = Member::start(&config, &dir, mode, machine).await?;
    let services = member.grpc(&config).await?;
    drop((member.hub, member.clock));
    let (ctx, mut failures, backups) = (member.ctx.clone(), member.failures, member.backups);
    let (node, shutdown) = (ctx.node.clone(), ctx.shutdown.clone());
    ctx.quota.log();
    if dir.is_restart && ctx.gates.is_on(Gate::InitialCorruptCheck) {
        corruption::initial_check(&ctx).await?;
    }

    let server = Server::new(config.connections, shutdown.clone()).with_limit(connections_max);
    for listener in listeners.metrics {
        let routes = http::metrics_routes(ctx.clone()).fallback(http::not_found);
        server.start(listener, routes.layer(middleware::from_fn(web_pages::refuse)), tls.metrics.as_ref());
    }
    let spans = config.tracing.as_ref().map(Tracing::start).transpose()?;
    let services = match &spans {
        Some(tracing) => services.traced(tracing.spans()),
        None => services,
    };
    let grpc = services.clone().routes();
    let access = access::Control { access: config.access.clone(), with_gateway: config.json_gateway, ctx: ctx.clone() };
    let access = Arc::new(access);
    let gateway = if config.json_gateway {
        let request_bytes_max = config.limits.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        Some(gateway::routes(grpc.clone(), request_bytes_max)?)
    } else {
        None
    };
    let console = config.console.then(|| console::routes(ctx.clone()));
    let web = [gateway, console].into_iter().flatten().fold(Router::new(), Router::merge);
    let http = http::client_routes(ctx.clone(), access.clone(), web);
    let peer = node.peer_routes().prepare().into_axum_router().merge(http::peer_routes(ctx.clone()));
    let peer = peer.merge(console::peer_routes(ctx.clone()));
    let peer = peer.fallback(http::not_found).layer(middleware::from_fn(web_pages::refuse));
    // The other members are served until the node has stopped: handing leadership over takes their answers.
    let peer_stop = CancellationToken::new();
    let peer_server = Server::for_members(config.connections, peer_stop.clone());
    for listener in listeners.peer {
        peer_server.start(listener, peer.clone(), tls.peer.as_ref());
    }
    host::spawn(metrics::count_leaders(ctx.metrics.clone(), node.watch_status()));
    if let Some(retention) = config.retention {
        host::spawn(compactor::run(ctx.clone(), retention));
    }
    upkeep::bound_log(ctx.clone(), config.tuning.catch_up_entries);
    if mode == Mode::Managed {
        upkeep::start(&ctx);
    }
    corruption::start(&ctx, config.corruption_checks);
    version::start(&ctx, config.downgrade_check);
    let published = host::spawn(publish(ctx.clone(), config.name.clone(), urls::to_strings(&config.advertise_client)));

    let serving = async {
        if let Err(skew) = version::skew::check_members(&ctx).await {
            return skew;
        }
        wait_until_ready(&ctx, published).await;
        ready(services.embedded());
        let pages = middleware::from_fn_with_state(Arc::new(config.access.clone()), web_pages::admit);
        let with_http = listeners.client_http.is_empty();
        for listener in listeners.client {
            let routes = if with_http { grpc.clone().merge(http.clone()) } else { grpc.clone() };
            let routes = http::with_not_found(routes, access.clone()).layer(pages.clone());
            server.start_with(Some(services.clone()), listener, routes, tls.client.as_ref());
        }
        for listener in listeners.client_http {
            let routes = http::with_not_found(http.clone(), access.clone()).layer(pages.clone());
            server.start(listener, routes, tls.client.as_ref());
        }
        tracing::info!(client_urls = urls::join(&config.advertise_client), "ready to serve client requests");
        systemd::notify(systemd::READY);
        std::future::pending().await
    };
    tokio::select! {
        skew = serving => {
            shutdown.cancel();
            return Err(skew.into());
        }
        signal = signals.next() => tracing::info!(signal, "received a signal; shutting down"),
        () = removal(&node) => {
            // In etcd's words: a removed member ends well, and is not to come back.
            tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
            tracing::warn!("data-dir used by this member must be removed");
            if matches!(signals, Stop::Signals(_)) {
                shutdown.cancel();
                let _ = tokio::time::timeout(REMOVED_LINGER, signals.next()).await;
            }
        }
        failure = stopped_by(&node, &mut failures) => {
            shutdown.cancel();
            bail!("{failure}");
        }
    }

    systemd::notify(systemd::STOPPING);
    // A second signal is for those who cannot wait.
    if let Stop::Signals(mut signals) = signals {
        host::spawn(async move {
            let signal = signals.next().await;
            tracing::warn!(signal, "received a second signal; exiting at once");
            end(libc::EXIT_FAILURE);
        });
    }
    shutdown.cancel();
    if tokio::time::timeout(DRAIN_MAX, server.ended()).await.is_err() {
        tracing::warn!("some client connections are still open; closing them");
    }
    if let Some(spans) = spans {
        // It says itself why it failed.
        let _ = host::blocking(move || spans.stop()).await;
    }
    let stopped = tokio::time::timeout(SHUTDOWN_MAX, node.shutdown()).await;
    peer_stop.cancel();
    if let Some(backups) = backups
        && tokio::time::timeout(DRAIN_MAX, backups.stop()).await.is_err()
    {
        tracing::warn!("the end of the log could not be archived in time");
    }
    stopped.map_err(|_| anyhow!("the node has not stopped within {} s", SHUTDOWN_MAX.as_secs()))??;
    tracing::info!("stopped");
    Ok(())
}

/// Ends the process at once. The usual exit destroys what RocksDB has for all stores: a thread that still works in one,
/// on a defragmentation for example, is waited for, or aborts the process.
pub fn end(code: i32) -> ! {
    // Who reads it is told what was said, if it is still there.
    let _ = io::stdout().flush();
    // SAFETY: it may be called at any time.
    unsafe { libc::_exit(code) }
}

/// Waits until this member has applied all that is committed, and the cluster knows its name and client URLs, as etcd
/// does. Clients' connections wait in the listeners' queues meanwhile; but not without end, since a member without a leader still has health and its own state to tell.
async fn wait_until_ready(ctx: &Context, published: JoinHandle<()>) {
    let caught_up = async {
        let mut status = ctx.node.watch_status();
        while ctx.node.read_index().await.is_err() {
            // Worth another try when something has changed; the wait is bounded for changes that came in between.
            // Without Raft the process is about to stop.
            if let Ok(Err(_)) = tokio::time::timeout(ctx.election_timeout, status.changed()).await {
                return;
            }
        }
        // It fails when the process is stopping only.
        let _ = published.await;
    };
    if tokio::time::timeout(3 * ctx.election_timeout, caught_up).await.is_err() {
        tracing::warn!("there is no leader yet; only serializable requests are served");
        return;
    }
    // Operators stop or remove the next member as soon as a new one is healthy, and count on its vote.
    if tokio::time::timeout(3 * ctx.election_timeout, ctx.node.wait_until_voting()).await.is_err() {
        tracing::warn!("this member is still catching up, and does not vote yet");
    }
}

/// Tells the cluster this member's name and client URLs, until it has worked once. Saying it twice does no harm.
pub async fn publish(ctx: Arc<Context>, name: String, client_urls: Vec<String>) {
    let attributes = MemberAttributes { id: ctx.member.0, name, client_urls };
    if ctx.store.member_attributes().contains(&attributes) {
        return;
    }
    let mut status = ctx.node.watch_status();
    loop {
        let propose = async {
            // Without Raft the process stops; the proposal tells.
            let _ = status.wait_for(|status| status.leader.is_some()).await;
            // Who is known by name and has nothing is refused, as one that lost it: not so a newcomer that crashes.
            ctx.node.wait_until_begun().await.map_err(|error| ctx.raft_error(error))?;
            ctx.propose(Op::MemberAttributes(attributes.clone())).await
        };
        let Some(published) = ctx.shutdown.run_until_cancelled(propose).await else { return };
        match published {
            Ok(_) => break,
            Err(error) => {
                tracing::warn!(error = error.message(), "could not publish the member's name and URLs; trying again")
            }
        }
        // Without Raft no try will ever succeed.
        if let Ok(Err(_)) = tokio::time::timeout(ctx.election_timeout, status.changed()).await {
            return;
        }
    }
    tracing::info!(name = attributes.name, "published the member's name and client URLs");
}

/// Returns when this member has been removed from the cluster. Without Raft the process stops for that reason.
async fn removal(node: &raft::Node) {
    if node.watch_status().wait_for(|status| status.is_removed).await.is_err() {
        std::future::pending().await
    }
}

/// Returns why this node cannot go on.
async fn stopped_by(node: &raft::Node, failures: &mut mpsc::Receiver<String>) -> String {
    let mut status = node.watch_status();
    let failed = async {
        match status.wait_for(|status| status.fatal.is_some()).await {
            Ok(status) => status.fatal.clone().unwrap_or_default(),
            Err(_) => "Raft has stopped".into(),
        }
    };
    tokio::select! {
        reason = failed => reason,
        Some(reason) = failures.recv() => reason,
    }
}

/// What ends a member that is well.
enum Stop {
    Signals(Signals),
    Asked(CancellationToken),
}

impl Stop {
    async fn next(&mut self) -> &'static str {
        match self {
            Stop::Signals(signals) => signals.next().await,
            Stop::Asked(stop) => {
                stop.cancelled().await;
                "stop"
            }
        }
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Signals> {
        Ok(Signals { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "interrupt",
            _ = self.terminate.recv() => "terminated",
        }
    }
}
