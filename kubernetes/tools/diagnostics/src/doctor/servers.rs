//! The other servers: whether they can be reached, and what they show about this machine's clock and network.

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use api_client::{Client, ClientConfig};
use api_types::core::ConfigMap;
use cluster_config::{cluster_info, options::JoinOptions};
use control_plane::{
    join::{self, CLOCK_SKEW_MAX},
    membership::{founding, peer},
};
use futures::future::try_join_all;
use http::{Request, header};
use node_agent::join::{discovery, token::Token};
use tokio::{net::TcpStream, time::timeout};

use super::{ANSWER_TIMEOUT, Outcome, setup::Setup};
use crate::{
    findings::{Finding, Severity, count},
    status::{
        certificates,
        cluster::{Health, Server},
        machine::Role,
    },
};

/// In seconds. From here on, the times in logs, events and conditions of different machines mislead.
const CLOCK_SKEW_WARNING: i64 = 5;
/// A header of this size fills a packet, also on a network with jumbo frames.
const PADDING_BYTES: usize = 10_000;

/// What one server has shown.
#[derive(Default)]
pub struct Contact {
    pub name: String,
    pub address: Option<IpAddr>,
    /// Why it does not answer.
    unreachable: Option<String>,
    /// Why a connection with this machine's credentials or token fails.
    untrusted: Option<String>,
    closed_peer_port: Option<SocketAddr>,
    /// By how many seconds this machine's clock is ahead, at least.
    skew: Option<i64>,
    /// The size of the largest packet that TCP would send to it.
    pub path_mtu: Option<u32>,
    /// Whether it answers small requests, and none that fills a packet.
    pub loses_large_packets: bool,
    /// Read only before a join.
    pub cluster_info: Option<ConfigMap>,
}

impl Contact {
    pub async fn of_member(server: &Server) -> Self {
        let url = server.url.as_deref().unwrap_or_default();
        let closed = async { peer::probe(server.peer?).await.err().and(server.peer) };
        let (contact, closed_peer_port) = tokio::join!(Self::measure(url), closed);
        let untrusted = server.error.clone().filter(|_| server.status == Health::Unreachable);
        Self { name: server.label().to_owned(), closed_peer_port, untrusted, ..contact }
    }

    /// The servers to join, without this machine if it is in their list. The token's secret is not sent.
    pub async fn before_join(options: &JoinOptions) -> anyhow::Result<Vec<Self>> {
        let token = options.token.as_deref().map(str::trim).filter(|token| !token.is_empty());
        let mut urls = discovery::server_urls(&options.server).context("--server")?;
        let token = token.map(|token| join::parse_any(token, options.control_plane)).transpose()?;
        if urls.len() > 1 {
            urls.retain(|url| founding::own_address(url, &options.cluster).is_none());
        }
        try_join_all(urls.iter().map(|url| Self::with_token(url, token.as_ref()))).await
    }

    async fn with_token(url: &str, token: Option<&Token>) -> anyhow::Result<Self> {
        let mut contact = Self::measure(url).await;
        if contact.unreachable.is_none() {
            let client = anonymous(url)?;
            let info = client.api::<ConfigMap>().get(cluster_info::NAMESPACE, cluster_info::NAME);
            contact.cluster_info = timeout(ANSWER_TIMEOUT, info).await.ok().and_then(Result::ok);
            if let Some(token) = token {
                let verified = token.verify(url).await;
                contact.untrusted = verified.err().map(|error| error.root_cause().to_string());
                // Its address ranges would end up in firewall commands for root.
                contact.cluster_info.take_if(|_| contact.untrusted.is_some());
            }
        }
        Ok(contact)
    }

    async fn measure(url: &str) -> Self {
        let address = peer::address(url).map(|address| address.ip());
        let mut contact = Self { name: url.to_owned(), address, ..Self::default() };
        let measured = async {
            let connect = TcpStream::connect(url.trim_start_matches("https://"));
            let stream = timeout(ANSWER_TIMEOUT, connect).await.map_err(|_| anyhow::anyhow!("no answer"))??;
            (contact.address, contact.path_mtu) = (Some(stream.peer_addr()?.ip()), path_mtu(&stream));
            drop(stream);
            contact.skew = Some(skew(url, 0).await?);
            // The small request is repeated, so that a server which has just stopped is not taken for this fault.
            contact.loses_large_packets = skew(url, PADDING_BYTES).await.is_err() && skew(url, 0).await.is_ok();
            anyhow::Ok(())
        };
        let unreachable = measured.await.err().map(|error| error.root_cause().to_string());
        Self { unreachable, ..contact }
    }
}

/// A client without credentials. It does not verify the server, which fails when the clock is far off.
fn anonymous(url: &str) -> anyhow::Result<Client> {
    let config = ClientConfig { server: url.to_owned(), insecure_skip_tls_verify: true, ..ClientConfig::default() };
    Ok(config.connect()?)
}

/// Compares the clock with the `Date` of a response, on a new connection. The request's duration and the header's
/// resolution are not counted as skew.
async fn skew(url: &str, padding: usize) -> anyhow::Result<i64> {
    let seconds = |time: SystemTime| time::OffsetDateTime::from(time).unix_timestamp();
    let request = Request::get("/version").header("x-padding", "X".repeat(padding)).body(api_client::body(""))?;
    let client = anonymous(url)?;
    let before = seconds(SystemTime::now());
    let response = timeout(ANSWER_TIMEOUT, client.send(request)).await;
    let response = response.map_err(|_| anyhow::anyhow!("it accepts connections, but does not answer"))??;
    let date = response.headers().get(header::DATE).context("its response has no date")?;
    let theirs = seconds(httpdate::parse_http_date(date.to_str()?)?);
    Ok(theirs.clamp(before.min(seconds(SystemTime::now())), before.max(seconds(SystemTime::now()))) - theirs)
}

/// From the connection's segment size, which the peer's MTU, the route's and routers that clamp it all limit.
fn path_mtu(stream: &TcpStream) -> Option<u32> {
    let segment = socket2::SockRef::from(stream).tcp_mss().ok()?;
    let ip_header = if stream.peer_addr().ok()?.is_ipv4() { 20 } else { 40 };
    // TCP's header, with the timestamp option.
    Some(segment + ip_header + 32)
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    if setup.servers.is_empty() {
        return Ok(Outcome::skipped("there is no other server"));
    }
    let works = |server: &&Contact| server.unreachable.is_none() && server.untrusted.is_none();
    let working = setup.servers.iter().filter(works).count();
    let needed = if setup.has_embedded_store() { setup.servers.len().div_ceil(2) } else { 1 };
    let is_independent = setup.role == Role::Server && setup.machine.is_some() && !setup.has_embedded_store();
    let severity = Severity::error_if(working < needed && !is_independent);
    let open_it = "`rudder doctor` there checks its firewall; also open the port in any firewall between the machines";
    let finding = |server: &Contact| {
        let name = &server.name;
        Some(match (&server.unreachable, &server.untrusted) {
            (Some(cause), _) => Finding::new(
                severity,
                format!("the server {name} is unreachable: {cause}"),
                format!("check its address, and that it runs. {open_it}"),
            ),
            (None, Some(cause)) => Finding::new(
                severity,
                format!("the server {name} answers, but not on a verified connection: {cause}"),
                "check the clock and the certificates below, that the server's --tls-san names this address, and that \
                 the token is from that cluster",
            ),
            (None, None) => {
                let port = server.closed_peer_port?;
                Finding::error(format!("the store of {name} is unreachable at {port}"), open_it)
            }
        })
    };
    let summary = format!("{working} of {} reached", count(setup.servers.len(), "other server"));
    Ok(Outcome::new(summary, setup.servers.iter().filter_map(finding).collect()))
}

pub fn check_clock(setup: &Setup) -> anyhow::Result<Outcome> {
    let cure = "synchronize the clocks of all machines, as with `timedatectl set-ntp true` or chrony";
    let mut findings = Vec::new();
    let skews = || setup.servers.iter().filter_map(|server| Some((server.skew?, &server.name)));
    if let Some((skew, name)) = skews().max_by_key(|(skew, _)| skew.abs()).filter(|it| it.0.abs() > CLOCK_SKEW_WARNING)
    {
        let direction = if skew > 0 { "ahead of" } else { "behind" };
        let message = format!("this machine's clock is {} s {direction} that of {name}", skew.abs());
        findings.push(Finding::new(Severity::error_if(skew.abs() > CLOCK_SKEW_MAX), message, cure));
    }
    // A machine without a battery starts in the past, where a new cluster would get certificates that have expired.
    let built = std::fs::metadata("/proc/self/exe")?.modified()?;
    if built.duration_since(SystemTime::now()).is_ok_and(|early| early > Duration::from_secs(86_400)) {
        let now = schema::time::format(schema::time::now());
        findings.push(Finding::error(format!("the clock shows {now}, which is before this program's date"), cure));
    }
    // SAFETY: all zeros is a valid `timex`, and with `modes` zero the call only reads.
    let is_synchronized = unsafe { !matches!(libc::adjtimex(&mut std::mem::zeroed()), libc::TIME_ERROR | -1) };
    let compared = if skews().next().is_some() { "agrees with the servers" } else { "no server to compare with" };
    let ntp = if is_synchronized { "synchronized" } else { "not synchronized" };
    Ok(Outcome::new(format!("{compared}; {ntp} by NTP"), findings))
}

pub fn check_certificates(setup: &Setup) -> anyhow::Result<Outcome> {
    let Some(machine) = &setup.machine else { return Ok(Outcome::skipped("there are none before the first start")) };
    let mut findings = Vec::new();
    let first = certificates::read(machine, &mut findings).into_iter().next();
    let summary = first.map(|first| format!("valid until {} at least", first.not_after.date()));
    Ok(Outcome::new(summary.unwrap_or_default(), findings))
}
