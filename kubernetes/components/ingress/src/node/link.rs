//! `rudder`'s end of the proxy process: it starts and ends it, and leaves ports 80 and 443 to whoever else has them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    process::Stdio,
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::{
    io::AsyncWriteExt as _,
    net::UnixStream,
    process::Command,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use super::backends::Backends;
use crate::{
    PORTS,
    config::{Config, Frontend, Update},
    objects::SERVING,
    plan::parts::Change,
    process::{self, Feed},
};

/// A process that takes longer is replaced.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long an update waits for the directory of the access log.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the ports must stay free after another program had them. It may only be restarting.
const FREE_FOR: Duration = Duration::from_secs(10);
/// The same if it had them before this start. After a reboot it may start much later than we do.
const FREE_FOR_AFTER_START: Duration = Duration::from_secs(300);

/// What a node reports about its proxy.
#[derive(Default)]
pub struct State {
    /// [`SERVING`], or why ports 80 and 443 are not served. `None` if nothing uses them.
    pub summary: Option<String>,
    pub ports: BTreeSet<u16>,
    /// Whether a port is missing that may become free.
    pub needs_retry: bool,
}

pub struct Link {
    /// The last plan's. Its backends are in [`Backends`], and its frontends are those that the process was told.
    config: Config,
    frontends: BTreeMap<u16, Frontend>,
    feed: Option<Feed>,
    open: fn(&Update) -> BoxFuture<'_, io::Result<Feed>>,
    /// Whether a process, if there is one, may have ports 80 and 443.
    may_have_ports: bool,
    /// Until when those ports are left to another program, and the error that said that it had them.
    taken: Option<(Instant, String)>,
}

async fn in_time<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    // A process that hangs gives no sign.
    timeout(TIMEOUT, operation).await.map_err(|_| io::Error::other("the proxy process does not respond"))?
}

impl Link {
    /// `earlier` is the summary from before this start.
    pub fn new(earlier: Option<&str>) -> Self {
        let taken = earlier.filter(|state| state.starts_with(process::IN_USE));
        Self {
            config: Config::default(),
            frontends: BTreeMap::new(),
            feed: None,
            open: |config| Box::pin(open(config)),
            may_have_ports: taken.is_none(),
            taken: taken.map(|cause| (Instant::now() + FREE_FOR_AFTER_START, cause.to_owned())),
        }
    }

    /// Takes the configuration out of a change of the plan. The result must be passed to [`Self::apply`].
    pub fn follow(&mut self, change: &mut Change) -> Update {
        self.frontends = std::mem::replace(&mut change.written.config.frontends, self.config.frontends.clone());
        change.update(&mut self.config)
    }

    /// Brings the process up to date. `claim` names a pod or Service that has port 80 or 443.
    pub async fn apply(&mut self, update: Update, backends: &Backends, claim: Option<String>) -> State {
        let had_process = self.feed.is_some();
        let mut result = self.try_apply(update, backends, claim.clone()).await;
        // A reported error would withdraw the node's endpoints, and give ports 80 and 443 to a Service that waits.
        if result.is_err() && had_process {
            self.forget_process().await;
            result = self.try_apply(Update::default(), backends, claim).await;
        }
        result.unwrap_or_else(|error| {
            self.feed = None;
            State { summary: Some(error.to_string()), ports: BTreeSet::new(), needs_retry: true }
        })
    }

    async fn try_apply(&mut self, mut update: Update, backends: &Backends, claim: Option<String>) -> io::Result<State> {
        if process::log::is_needed(&update) {
            // Requests are served also without a log. A disk that hangs gives no sign.
            if let Ok(Ok(Err(error))) = timeout(LOG_TIMEOUT, spawn_blocking(process::log::create)).await {
                warn!(%error, directory = process::log::DIRECTORY, "the access log's lines are lost");
            }
        }
        let wants_ports = self.frontends.contains_key(&PORTS[0]);
        let taken = if wants_ports && claim.is_none() { self.check_ports().await? } else { None };
        let mut state = State { needs_retry: taken.is_some(), summary: claim.or(taken), ..State::default() };
        self.may_have_ports = wants_ports && state.summary.is_none();
        state.summary = wants_ports.then(|| state.summary.unwrap_or_else(|| SERVING.to_owned()));

        let mut frontends = self.frontends.clone();
        frontends.retain(|port, _| self.may_have_ports || !PORTS.contains(port));
        let closed =
            self.config.frontends.keys().filter(|port| !frontends.contains_key(port)).map(|port| (*port, None));
        let opened = frontends.iter().filter(|(port, frontend)| self.config.frontends.get(port) != Some(frontend));
        update.frontends = closed.chain(opened.map(|(port, frontend)| (*port, Some(*frontend)))).collect();
        self.config.frontends = frontends;
        if self.config.frontends.is_empty() {
            self.feed = None;
            return super::remove().await.map(|()| state);
        }

        let feed = match &mut self.feed {
            Some(feed) => feed,
            none => {
                update = Update::complete(&self.config);
                update.backends = backends.resolved.iter().map(|(name, it)| (name.clone(), Some(it.clone()))).collect();
                none.insert((self.open)(&update).await?)
            }
        };
        let unavailable = in_time(feed.update(&update)).await?;
        state.ports = self.config.frontends.keys().copied().filter(|port| !unavailable.contains_key(port)).collect();
        state.needs_retry |= !unavailable.is_empty();
        if let Some(error) = PORTS.iter().find_map(|port| unavailable.get(port)) {
            // The retry closes the other one of the two.
            (self.may_have_ports, self.taken) = (false, Some((Instant::now() + FREE_FOR, error.to_string())));
            state.summary = Some(error.to_string());
        }
        Ok(state)
    }

    /// Returns why ports 80 and 443 are left to another program.
    async fn check_ports(&mut self) -> io::Result<Option<String>> {
        // The process may be of any release.
        if self.may_have_ports && (self.feed.is_some() || UnixStream::connect(process::socket_path()?).await.is_ok()) {
            return Ok(None);
        }
        if let Err(error) = process::check_ports() {
            self.taken = Some((Instant::now() + FREE_FOR, error.to_string()));
        }
        Ok(self.taken.clone().filter(|(until, _)| Instant::now() < *until).map(|(_, cause)| cause))
    }

    /// Returns the process's metrics in Prometheus's text format.
    pub async fn metrics(&mut self) -> io::Result<String> {
        let mut feed = self.feed.take().ok_or_else(|| io::Error::other("no proxy process is running"))?;
        let snapshot = in_time(feed.metrics()).await?;
        self.feed = Some(feed);
        Ok(snapshot.to_string())
    }

    /// Waits for the end of a running process, and logs the certificates that it refuses until then.
    pub async fn ended(&mut self) {
        let Some(feed) = &mut self.feed else { return std::future::pending().await };
        feed.closed().await;
        self.forget_process().await;
    }

    async fn forget_process(&mut self) {
        // The kernel closes the process's ports a moment later, which gives no event.
        sleep(Duration::from_millis(200)).await;
        self.feed = None;
    }
}

/// Connects to the process if it runs this program, and otherwise starts one with this configuration.
async fn open(config: &Update) -> io::Result<Feed> {
    if let Ok(feed) = in_time(Feed::connect()).await {
        return Ok(feed);
    }
    in_time(start(config)).await?;
    in_time(Feed::connect()).await
}

async fn start(config: &Update) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    // The process gets none of our streams, whose readers would wait for its end, and no variable with a credential.
    command.arg0(process::PROGRAM).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If the pipe breaks, the output has the cause.
        let _ = input.write_all(&serde_json::to_vec(config)?).await;
    }
    match String::from_utf8_lossy(&child.wait_with_output().await?.stdout).trim() {
        "" => Ok(()),
        cause => Err(io::Error::other(cause.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    use super::*;
    use crate::config::Transport;

    /// Stands for a process that confirms a complete update, and then dies.
    async fn short_lived() -> io::Result<Feed> {
        let (near, far) = UnixStream::pair()?;
        tokio::spawn(async move {
            let mut far = BufReader::new(far);
            let mut line = String::new();
            far.read_line(&mut line).await.unwrap();
            assert!(line.contains(r#""is_complete":true"#));
            far.write_all(b"[30001]\n").await.unwrap();
        });
        Ok(Feed::new(near, |_| Err(io::ErrorKind::Unsupported.into())))
    }

    #[tokio::test]
    async fn a_process_that_an_update_finds_dead_is_replaced_before_the_node_reports() {
        let mut link = Link { open: |_| Box::pin(short_lived()), ..Link::new(None) };
        let frontends = [(30001, Frontend { transport: Transport::Tcp, public_port: 1, gateway: 0 })].into();
        let mut change = Change::default();
        change.written.config.frontends = frontends;
        for update in [link.follow(&mut change), Update::default()] {
            let state = link.apply(update, &Backends::default(), None).await;
            assert_eq!((state.summary, state.ports), (None, [30001].into()));
        }
    }
}
