//! How servers with the same list in `server` and the same chosen token form one cluster, started in any order.
//!
//! A machine without data cannot tell its first start from a start after a reinstallation, and the silence of the
//! others tells it nothing either. So each such machine joins as soon as a listed server proves the token, and the
//! first of the list creates the cluster only when **every** other one confirms that it has none. A majority would not
//! do: the one that is missing may be the only one that has joined.
//!
//! ```text
//! the first server                               each other one, on the API's port, until it finds the cluster
//!   ── GREETING, nonce, HMAC(question) ──────>   checks it
//!   <─ HMAC(confirmation) ────────────────────
//! ```
//!
//! Both HMACs cover the nonce, the address that is asked, and the list. So one machine cannot confirm for another, an
//! old confirmation is worthless, and two lists with different first servers get no confirmation from the same machine.

use std::{
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use cluster_config::{
    data_dir::DataDir,
    options::{ClusterOptions, JoinOptions},
};
use futures::{TryStreamExt as _, future::join_all, stream};
use host::{address, families::HasFamily as _, systemd};
use lifecycle::plan::{self, Founding};
use node_agent::join::{chosen::ChosenToken, discovery, retry, token::Token};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use super::{identity, peer, token};

/// Tells the question from the TLS handshakes of machines that look for the cluster.
const GREETING: &[u8; 16] = b"rudder founding\n";
const QUESTION: &str = "founding question";
const CONFIRMATION: &str = "founding confirmation";
/// The size of the nonce and of an HMAC.
const VALUE_BYTES: usize = 32;
/// It only ends a round. Silence never counts as a confirmation.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECTIONS_MAX: usize = 64;

/// The address in this URL, if the machine would serve the API there. A host name or a loopback address may lead each
/// machine to itself, and a further address, such as keepalived's, may move between them.
pub fn own_address(url: &str, options: &ClusterOptions) -> Option<SocketAddr> {
    let server = peer::address(url)?;
    let family = server.ip().family();
    let floating = network::floating::held();
    let given = options.node.node_ip.as_ref().and_then(|given| given.of(family));
    let is_own = server.port() == options.port
        && !server.ip().is_loopback()
        && given.or_else(|| address::find(family, &[], &floating).ok()) == Some(server.ip())
        && address::is_local(server.ip(), &floating).unwrap_or(false);
    is_own.then_some(server)
}

/// This machine's address, if it would create the cluster with these settings. Fails for a list that a start refuses.
pub fn creator(options: &JoinOptions) -> anyhow::Result<Option<IpAddr>> {
    let is_chosen = matches!(options.token.as_deref().map(token::parse), Some(Ok(Token::Chosen(_))));
    if !options.control_plane || !is_chosen || DataDir::at(&options.cluster.node.data.data_dir).is_server() {
        return Ok(None);
    }
    let place = place(&discovery::server_urls(&options.server)?, &options.cluster)?;
    Ok(place.filter(|(index, _)| *index == 0).map(|(_, address)| address.ip()))
}

/// This machine's index in the list, and its address.
fn place(servers: &[String], options: &ClusterOptions) -> anyhow::Result<Option<(usize, SocketAddr)>> {
    let Some(own) = servers.iter().enumerate().find_map(|(index, url)| Some((index, own_address(url, options)?)))
    else {
        return Ok(None);
    };
    ensure!(
        servers.len() > 1,
        "`server` names only this machine, which after a reinstallation could not tell that its cluster exists: list \
         all servers there. An only server needs neither `server` nor a token"
    );
    if let Some(name) = servers.iter().find(|url| peer::address(url).is_none()) {
        bail!("`server` names this machine, so it must have the IP addresses of all servers, and not {name}");
    }
    Ok(Some(own))
}

/// Waits until the cluster is found, or is known not to exist. Returns whether this machine is to create it.
/// It returns false at once on a machine that has a trace of a cluster.
pub(crate) async fn settle(
    servers: &[String],
    chosen: &ChosenToken,
    options: &ClusterOptions,
    data_dir: &DataDir,
) -> anyhow::Result<bool> {
    if data_dir.is_server() || data_dir.is_worker() {
        return Ok(false);
    }
    // No restore may give the machine a cluster while it confirms that it has none.
    let _lock = data_dir.lock()?;
    let disk = identity::observe(data_dir).await?;
    let founders = Founders { servers, chosen };
    let mut last_logged = String::new();
    loop {
        // The machine's address may come late.
        let place = place(servers, options)?;
        let Some(part) = plan::founding(&disk, place.map(|(index, _)| index)) else { return Ok(false) };
        let round = async {
            let outcome = founders.look(place.map(|(index, _)| index), part).await?;
            if let Outcome::Waits(reason) = &outcome {
                if *reason != last_logged {
                    tracing::warn!("{reason}");
                    last_logged.clone_from(reason);
                    // Waiting must not hold up the boot, or whatever starts the other servers next.
                    systemd::notify_started("Waiting for the other servers");
                }
                // Poll: a machine that starts tells no other.
                sleep(retry::RETRY_INTERVAL).await;
            }
            anyhow::Ok(outcome)
        };
        let confirming = async {
            let Some((_, own)) = place.filter(|_| part == Founding::Confirms) else {
                return std::future::pending().await;
            };
            let listener = TcpListener::bind(own).await.with_context(|| format!("--port: cannot listen on {own}"))?;
            anyhow::Ok(founders.confirm_all(listener).await?)
        };
        let outcome = tokio::select! {
            outcome = round => outcome?,
            Err(error) = confirming => return Err(error),
        };
        match outcome {
            Outcome::Exists => return Ok(false),
            Outcome::Absent => {
                tracing::info!("all other servers have confirmed that they have no cluster, so this one creates it");
                return Ok(true);
            }
            Outcome::Waits(_) => {}
        }
    }
}

/// What one round has shown about the cluster.
enum Outcome {
    Exists,
    Absent,
    /// With the reason.
    Waits(String),
}

struct Founders<'a> {
    servers: &'a [String],
    chosen: &'a ChosenToken,
}

impl Founders<'_> {
    /// `own` is this machine's index in the list.
    async fn look(&self, own: Option<usize>, part: Founding) -> anyhow::Result<Outcome> {
        let others = self.servers.iter().enumerate().filter(|(index, _)| Some(*index) != own);
        let others: Vec<String> = others.map(|(_, url)| url.clone()).collect();
        let cause = match Token::Chosen(self.chosen.clone()).verify_any(&others).await {
            Ok(_) => return Ok(Outcome::Exists),
            Err(error) if retry::is_unanswered(&error) => error,
            Err(error) => return Err(error),
        };
        let reason = match part {
            Founding::Waits => "`server` does not have this machine's address, so it only joins".to_owned(),
            Founding::Confirms => format!("{} creates it when all servers have started", self.servers[0]),
            Founding::Creates => {
                let missing: Vec<String> = join_all(others.iter().map(|url| self.ask(url)))
                    .await
                    .into_iter()
                    .filter_map(Result::err)
                    .collect();
                if missing.is_empty() {
                    return Ok(Outcome::Absent);
                }
                format!(
                    "this machine creates it only if all others confirm that they have none: {}",
                    missing.join(", ")
                )
            }
        };
        Ok(Outcome::Waits(format!("waiting for the cluster; {reason} ({cause:#})")))
    }

    /// Fails with the reason unless the machine at `url` confirms that it has no cluster.
    async fn ask(&self, url: &str) -> Result<(), String> {
        let silent = || format!("{url} has not");
        let address = peer::address(url).ok_or_else(silent)?;
        let nonce: [u8; VALUE_BYTES] = rand::random();
        let subject = self.subject(address, &nonce);
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(&[&GREETING[..], &nonce, self.chosen.sign(QUESTION, &subject).as_ref()].concat()).await?;
            read::<VALUE_BYTES>(&mut stream).await
        };
        match timeout(EXCHANGE_TIMEOUT, exchange).await {
            Ok(Ok(tag)) if self.chosen.has_signed(CONFIRMATION, &subject, &tag) => Ok(()),
            Ok(Ok(tag)) if tag == [0; VALUE_BYTES] => Err(format!("{url} has another token or another `server`")),
            _ => Err(silent()),
        }
    }

    /// No connection outlives this future, so none is answered after the machine has begun to join.
    async fn confirm_all(&self, listener: TcpListener) -> io::Result<Infallible> {
        let connections =
            stream::try_unfold(listener, async |listener| io::Result::Ok(Some((listener.accept().await?.0, listener))));
        let confirm = async |stream| {
            // A client that fails or hangs is no fault of this machine.
            let _ = timeout(EXCHANGE_TIMEOUT, self.confirm(stream)).await;
            Ok(())
        };
        connections.try_for_each_concurrent(CONNECTIONS_MAX, confirm).await?;
        std::future::pending().await
    }

    async fn confirm(&self, mut stream: TcpStream) -> io::Result<()> {
        if read(&mut stream).await? != *GREETING {
            return Ok(());
        }
        let subject = self.subject(stream.local_addr()?, &read(&mut stream).await?);
        if self.chosen.has_signed(QUESTION, &subject, &read::<VALUE_BYTES>(&mut stream).await?) {
            stream.write_all(self.chosen.sign(CONFIRMATION, &subject).as_ref()).await
        } else {
            stream.write_all(&[0; VALUE_BYTES]).await
        }
    }

    fn subject(&self, asked: SocketAddr, nonce: &[u8; VALUE_BYTES]) -> String {
        format!("{} {asked} {}", hex::encode(nonce), self.servers.join(","))
    }
}

async fn read<const N: usize>(stream: &mut TcpStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use node_agent::join::chosen::Role;
    use tokio::net::TcpSocket;

    use super::*;

    /// What the first server finds at another one's address.
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Peer {
        Confirms,
        Down,
        HasOtherToken,
        HasOtherOrder,
        /// Passes the connection on to the third server, as a load balancer would.
        Forwards,
    }
    const PEERS: [Peer; 5] = [Peer::Confirms, Peer::Down, Peer::HasOtherToken, Peer::HasOtherOrder, Peer::Forwards];

    fn new_token() -> ChosenToken {
        ChosenToken::parse(&hex::encode(rand::random::<[u8; 32]>()), Role::Server).unwrap()
    }

    async fn act(peer: Peer, socket: TcpSocket, third: SocketAddr, founders: &Founders<'_>) {
        let reversed: Vec<String> = founders.servers.iter().rev().cloned().collect();
        let other_token = new_token();
        let founders = match peer {
            Peer::Down => std::future::pending().await,
            Peer::HasOtherToken => Founders { chosen: &other_token, ..*founders },
            Peer::HasOtherOrder => Founders { servers: &reversed, ..*founders },
            Peer::Confirms | Peer::Forwards => Founders { ..*founders },
        };
        let listener = socket.listen(8).unwrap();
        if peer != Peer::Forwards {
            let Err(error) = founders.confirm_all(listener).await;
            panic!("{error}");
        }
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            if let Ok(mut onward) = TcpStream::connect(third).await {
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut onward).await });
            }
        }
    }

    #[tokio::test]
    async fn a_cluster_is_created_only_if_every_other_server_confirms() {
        let cases = PEERS.into_iter().flat_map(|second| PEERS.map(|third| [second, third]));
        for peers in cases.filter(|peers| *peers != [Peer::Forwards; 2]) {
            let [second, third] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
            let addresses = [&second, &third].map(|socket| {
                socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
                socket.local_addr().unwrap()
            });
            let servers = ["https://first:6443".to_owned(), peer::url(addresses[0]), peer::url(addresses[1])];
            let founders = Founders { servers: &servers, chosen: &new_token() };
            let outcome = tokio::select! {
                // The others listen before the first one asks.
                biased;
                () = act(peers[0], second, addresses[1], &founders) => unreachable!(),
                () = act(peers[1], third, addresses[0], &founders) => unreachable!(),
                outcome = founders.look(Some(0), Founding::Creates) => outcome.unwrap(),
            };
            match outcome {
                Outcome::Exists => panic!("{peers:?} have a cluster"),
                Outcome::Absent => assert_eq!(peers, [Peer::Confirms; 2]),
                Outcome::Waits(reason) => {
                    for (peer, url) in peers.iter().zip(&servers[1..]) {
                        assert_eq!(reason.contains(&format!("{url} has ")), *peer != Peer::Confirms, "{reason}");
                    }
                    assert_ne!(peers, [Peer::Confirms; 2]);
                }
            }
        }
    }
}
