//! The machines, what they must hold, and the invariants.

use std::{collections::BTreeSet, fmt::Display, sync::Arc, time::Duration};

use api_client::{
    DeleteOptions, Selection,
    resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, SECRETS},
};
use parking_lot::Mutex;
use schema::{Object, ObjectExt as _, time::Time};
use serde_json::json;
use testkit::{Lab, Machine, lan::TEST_ADDRESS};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use crate::{backups::s3_mock, cluster::fill_volume};

pub const DATA: &str = "/var/lib/rudder";
pub const DISK_SIZE: &str = "1g";
pub const CLAIM: &str = "data";
/// The claim stays on its node, where the checks look for its data, however long that node is away.
pub const RESTORE: &str = "rudder restore --replace --yes --wait-for-nodes forever";
const BUCKET: &str = "s3://bucket/site";
const S3_PORT: u16 = 8333;
const VALUE: &str = "a2VwdA==";
const TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer than that of `testkit::eventually`, since many attempts start a program.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub struct Cluster {
    lab: Lab,
    pub bucket: Arc<Mutex<s3_mock::State>>,
    pub servers: Vec<Machine>,
    /// Machines that have been servers or clones. They were reset, or still have their data.
    pub former: Vec<Machine>,
    /// The machine that has the claim's volume, also after it has left.
    pub volume_host: Machine,
    /// What the volume's file must hold. Each check changes it, so that an older copy does not pass for the volume.
    pub volume_data: String,
    /// The names of the Secrets that the cluster must have, and no others.
    pub writes: BTreeSet<String>,
    written: usize,
    /// One for each check.
    pub moments: Vec<Moment>,
}

/// A state that must stay restorable.
#[derive(Clone)]
pub struct Moment {
    pub time: Time,
    revision: u64,
    /// A series of backups that has it.
    pub series: String,
    pub writes: BTreeSet<String>,
}

impl Cluster {
    /// A cluster with a volume and a first write. Its servers run `previous`, if that is given.
    pub async fn found(lab: Lab, servers: usize, previous: Option<&str>) -> Self {
        let bucket = serve_bucket().await;
        let servers: Vec<Machine> = (0..servers).map(|_| new_machine(&lab)).collect();
        if let Some(previous) = previous {
            servers.iter().for_each(|server| server.set_program(previous));
        }
        let first = servers[0].clone();
        first.start("").await;
        fill_volume(&first, CLAIM).await;
        for server in &servers[1..] {
            server.join_server(&first, "").await;
        }
        let (former, writes, moments) = Default::default();
        let volume_data = "kept\n".to_owned();
        let mut cluster =
            Self { lab, bucket, servers, former, volume_host: first, volume_data, writes, written: 0, moments };
        if previous.is_some() {
            // The mock requires checksums, which the previous release may not send. So it has no moment.
            cluster.check_writes().await;
        } else {
            cluster.check().await;
        }
        cluster
    }

    pub fn new_machine(&self) -> Machine {
        new_machine(&self.lab)
    }

    pub fn other_than(&self, machine: &Machine) -> Option<Machine> {
        self.servers.iter().find(|server| server.name() != machine.name()).cloned()
    }

    pub fn is_server(&self, name: &str) -> bool {
        self.servers.iter().any(|server| server.name() == name)
    }

    /// Waits until the cluster takes a write through this server.
    pub async fn write(&mut self, server: &Machine) -> Object {
        self.written += 1;
        let name = format!("write-{}", self.written);
        let written = attempt(&format!("{} takes a write", server.name()), async || {
            let client = server.try_client()?;
            match client.create(&SECRETS, &secret(&name)).await {
                Err(error) if error.is_already_exists() => client.get(&SECRETS, "default", &name).await,
                created => created,
            }
        })
        .await;
        self.writes.insert(name);
        written
    }

    /// The invariants. A step has run the cures that it was told, so nothing is done here to bring the cluster back.
    pub async fn check(&mut self) {
        for server in &self.servers {
            assert!(server.is_running(), "rudder has exited on {}", server.name());
        }
        self.delete_former_nodes().await;
        let began = schema::time::now();
        let revision = self.check_writes().await;
        self.check_members().await;
        self.check_volume().await;
        self.check_backups(revision, began).await;
    }

    /// The documented last step of a removal. A rotation would wait for these Nodes.
    async fn delete_former_nodes(&self) {
        attempt("the Nodes of former servers are deleted", async || {
            let client = self.servers[0].try_client()?;
            for node in client.list(&NODES, &Selection::all()).await?.items {
                if !self.is_server(node.name()) {
                    client.delete(&NODES, "", node.name(), &DeleteOptions::default()).await?;
                }
            }
            Ok::<_, api_client::Error>(())
        })
        .await;
    }

    /// Writes through one server. Every server must then have exactly the acknowledged writes, so they are one cluster.
    /// Returns the revision of the write.
    async fn check_writes(&mut self) -> u64 {
        let writer = self.servers[self.written % self.servers.len()].clone();
        let revision = self.write(&writer).await.resource_version().parse().unwrap();
        for server in &self.servers {
            assert_eq!(read(server).await, self.writes, "the writes on {}, and the acknowledged ones", server.name());
        }
        revision
    }

    async fn check_members(&self) {
        let expected: BTreeSet<&str> = self.servers.iter().map(|server| server.name()).collect();
        attempt(&format!("the members are {expected:?}"), async || {
            let (_, listed) = self.servers[0].run("rudder member list");
            let rows = listed.lines().filter(|line| line.contains("https://"));
            let names: BTreeSet<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
            if names == expected && !listed.contains("learner") { Ok(()) } else { Err(listed.clone()) }
        })
        .await;
    }

    async fn check_volume(&mut self) {
        let file = attempt("the claim is bound, and its volume is on its node and has its data", async || {
            let client = self.servers[0].client();
            let host = &self.volume_host;
            let claim = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", CLAIM).await?;
            let volume = client.get(&PERSISTENT_VOLUMES, "", claim.text("/spec/volumeName")).await?;
            let file = format!("{DATA}/volumes/{}/file", volume.name());
            let content = std::fs::read_to_string(host.path(&file))?;
            let is_at_home = volume["spec"]["nodeAffinity"].to_string().contains(&format!("\"{}\"", host.name()));
            let is_right = claim.text("/status/phase") == "Bound" && is_at_home && content == self.volume_data;
            anyhow::ensure!(is_right, "{file} has {content:?}: {claim} {volume}");
            anyhow::Ok(file)
        })
        .await;
        self.volume_data = format!("after write {}", self.written);
        self.volume_host.write(&file, &self.volume_data);
    }

    /// The bucket must keep all moments, and get the write of `revision`, which becomes a further one.
    /// An abandoned timeline may have that revision too, but ends before `began`.
    async fn check_backups(&mut self, revision: u64, began: Time) {
        let Span { series, end, .. } = attempt("the bucket covers every moment", async || {
            let (_, listed) = self.servers[0].run(&format!("rudder backup list --from {BUCKET}"));
            let spans = Span::parse_list(&listed);
            let is_kept = |moment: &&Moment| spans.iter().any(|span| span.covers(moment.revision));
            if let Some(lost) = self.moments.iter().find(|moment| !is_kept(moment)) {
                return Err(format!("the earlier revision {} is missing:\n{listed}", lost.revision));
            }
            let newest = spans.into_iter().find(|span| span.covers(revision) && span.end > began);
            newest.ok_or_else(|| format!("the new revision {revision} is missing:\n{listed}"))
        })
        .await;
        self.moments.push(Moment { time: end, revision, series, writes: self.writes.clone() });
    }

    /// Builds the store of each moment. That costs too much to be done after each step.
    pub async fn check_restores(&self) {
        for moment in &self.moments {
            let command = format!("rudder restore --dry-run --to {}", schema::time::format_micro(moment.time));
            let printed = self.operate(&self.servers[0], &command, Some(moment)).await.unwrap();
            let revision = printed.split_once("(revision ").and_then(|(_, rest)| rest.split_once(')')?.0.parse().ok());
            assert!(revision >= Some(moment.revision), "{command} lacks revision {}: {printed}", moment.revision);
        }
    }
}

/// A line of `rudder backup list`: `covers revisions 1 to 319 (TIME to TIME)`.
struct Span {
    series: String,
    first: u64,
    last: u64,
    end: Time,
}

impl Span {
    /// The lines of a series follow its URL.
    fn parse_list(listed: &str) -> Vec<Self> {
        let prefix = format!("{BUCKET}/");
        let mut series = "";
        let mut spans = Vec::new();
        for line in listed.lines() {
            series = line.strip_prefix(&prefix).unwrap_or(series);
            spans.extend(Self::parse(series, line));
        }
        spans
    }

    fn parse(series: &str, line: &str) -> Option<Self> {
        let words: Vec<&str> = line.trim().strip_prefix("covers revisions ")?.split([' ', ')']).collect();
        let [first, "to", last, _, "to", end, ..] = words[..] else { return None };
        Some(Self {
            series: series.into(),
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            end: schema::time::parse(end)?,
        })
    }

    fn covers(&self, revision: u64) -> bool {
        (self.first..=self.last).contains(&revision)
    }
}

/// A machine whose data directory is a disk of its own, and whose backups go to the bucket.
fn new_machine(lab: &Lab) -> Machine {
    let machine = lab.machine();
    machine.must(&format!("mount -t tmpfs -o size={DISK_SIZE},mode=755 tmpfs {DATA}"));
    use_bucket(&machine);
    machine
}

pub async fn serve_bucket() -> Arc<Mutex<s3_mock::State>> {
    s3_mock::serve(TcpListener::bind((TEST_ADDRESS, S3_PORT)).await.unwrap())
}

pub fn use_bucket(machine: &Machine) {
    machine.write("/etc/rudder/credentials", "aws_access_key_id = rudder\naws_secret_access_key = secret\n");
    let config = json!({
        "backup-s3": BUCKET,
        "backup-s3-endpoint": format!("http://{TEST_ADDRESS}:{S3_PORT}"),
        "backup-s3-credentials-file": "/etc/rudder/credentials",
        "backup-s3-interval": "1s",
        "backup-without-passphrase": true,
    });
    machine.write("/etc/rudder/config.yaml", config.to_string());
}

pub fn secret(name: &str) -> Object {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "default"}, "data": {"key": VALUE}})
}

/// Waits until the server answers, and returns the names of the writes that it has intact.
pub async fn read(server: &Machine) -> BTreeSet<String> {
    let listed = attempt(&format!("{} answers", server.name()), async || {
        server.try_client()?.list(&SECRETS, &Selection::all().namespace("default")).await
    })
    .await;
    listed.items.iter().filter(|secret| secret.text("/data/key") == VALUE).map(|secret| secret.name().into()).collect()
}

/// Repeats `action` until it succeeds. Unlike `testkit::eventually` it gives up on a request that hangs, and shows the
/// last error.
pub async fn attempt<T, E: Display>(what: &str, mut action: impl AsyncFnMut() -> Result<T, E>) -> T {
    let began = std::time::Instant::now();
    loop {
        let error = match timeout(REQUEST_TIMEOUT, action()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".into(),
        };
        assert!(began.elapsed() < TIMEOUT, "timed out: {what}: {error}");
        // Other processes bring the condition about, and report it by no event.
        sleep(POLL_INTERVAL).await;
    }
}
