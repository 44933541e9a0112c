//! Asks nodes which generations their disks hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use api_client::Client;
use futures::{StreamExt as _, stream};
use http::Method;
use local_volume::{
    generation::{Id, Located},
    held::{self, Held, Root},
    image::Kind,
    printable,
    resolve::{Resolution, resolve},
    state::Volume,
};
use tokio::time::timeout;

/// It leaves the node the time to give up on a disk that hangs.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many nodes are asked at a time.
pub(crate) const NODES_AT_ONCE: usize = 32;
/// For how many volumes a request asks for the last writes.
const MEASURED_MAX: usize = 50;

/// Why a node has not said what it holds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    #[error("it runs an older Rudder: upgrade it first")]
    OldNode,
    #[error("{0}")]
    Failed(String),
}

/// What a node has answered.
pub type Report = Result<Arc<[Root]>, Silence>;

/// What is known about one volume besides its state.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// By the names of the nodes that were asked.
    pub answers: BTreeMap<String, Result<Vec<Held>, Silence>>,
    /// The generations that the backup target knows of. `None` until it has been read, or has failed.
    pub in_target: Option<Vec<Located>>,
}

/// What nodes are asked for.
#[derive(Clone)]
pub struct Question(String);

/// The roots whose room for images must be known.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct RoomQuestion {
    pub roots: BTreeSet<String>,
    pub has_replicas: bool,
}

impl Question {
    /// It names the roots of `volumes`, which a node may have forgotten. `measured` names those whose last writes are
    /// wanted, or is `former` for all directories that are not at a volume's path.
    pub fn new<'a>(volumes: impl IntoIterator<Item = &'a Volume>, measured: impl IntoIterator<Item = &'a str>) -> Self {
        let roots: BTreeSet<&str> =
            volumes.into_iter().filter_map(|one| Path::new(&one.directory).parent()?.to_str()).collect();
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(roots.into_iter().map(|root| ("root", root)));
        query.extend_pairs(measured.into_iter().take(MEASURED_MAX).map(|name| ("lastWrite", name)));
        Self(query.finish())
    }

    /// Also asks for the room for images in these roots.
    pub(crate) fn with_room(self, wanted: &RoomQuestion) -> Self {
        let mut query = form_urlencoded::Serializer::for_suffix(self.0, 0);
        query.extend_pairs(wanted.roots.iter().map(|root| ("root", root)));
        let kind = if wanted.has_replicas { Kind::Replicated } else { Kind::Disk };
        query.extend_pairs(wanted.roots.first().map(|_| ("room", kind.class())));
        Self(query.finish())
    }

    pub async fn ask(&self, client: &Client, node: &str) -> Report {
        let path = path(node, &self.0);
        let failed = |error: &dyn std::fmt::Display| Silence::Failed(printable(&error.to_string()));
        match timeout(TIMEOUT, client.request_bytes(Method::GET, &path, None)).await {
            Err(_) => Err(failed(&"it does not answer")),
            // The API server's own 404, for a Node that is gone, is a Status with a reason.
            Ok(Err(error)) if error.code() == Some(404) && !error.to_string().contains("nodes \"") => {
                Err(Silence::OldNode)
            }
            Ok(Err(error)) => Err(failed(&error)),
            Ok(Ok(body)) => serde_json::from_slice::<Vec<Root>>(&body).map(Arc::from).map_err(|error| failed(&error)),
        }
    }

    pub async fn ask_all(&self, client: &Client, nodes: Vec<String>) -> BTreeMap<String, Report> {
        let ask = |node: String| async move {
            let report = self.ask(client, &node).await;
            (node, report)
        };
        stream::iter(nodes).map(ask).buffer_unordered(NODES_AT_ONCE).collect().await
    }
}

/// Has a node delete a generation of the volume with this path.
pub(crate) async fn remove(
    client: &Client,
    node: &str,
    directory: &Path,
    generation: Id,
) -> Result<(), api_client::Error> {
    let pairs = [("directory", directory.display().to_string()), ("generation", generation.to_string())];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    client.request_bytes(Method::DELETE, &path(node, &query), None).await.map(drop)
}

fn path(node: &str, query: &str) -> String {
    format!("/api/v1/nodes/{node}/proxy/localVolumes?{query}")
}

impl Facts {
    pub fn of<'a>(volume: &Volume, reports: impl IntoIterator<Item = (&'a String, &'a Report)>) -> Self {
        let answer = |(node, report): (&String, &Report)| {
            let held =
                |roots: Arc<[Root]>| held::of_volume(&roots, node, volume.directory.as_ref()).map_err(Silence::Failed);
            (node.clone(), report.clone().and_then(held))
        };
        Self { answers: reports.into_iter().map(answer).collect(), in_target: None }
    }

    pub(crate) fn held_on(&self, node: &str) -> Option<&[Held]> {
        self.answers.get(node)?.as_deref().ok()
    }

    /// All that the nodes have reported. Nodes may share a root, and what the volume's own node sees counts as its alone.
    pub fn held(&self, volume: &Volume) -> Vec<Held> {
        let own = self.held_on(&volume.home.node).unwrap_or_default();
        let stamp = |held: &Held| held.data.as_ref().map(|data| data.stat.stamp).filter(|stamp| stamp.born.is_some());
        let is_shared = |held: &&Held| stamp(held).is_some() && own.iter().any(|own| stamp(own) == stamp(held));
        let others = self.answers.values().flatten().flatten().filter(|held| held.node != volume.home.node);
        own.iter().chain(others.filter(|held| !is_shared(held))).cloned().collect()
    }

    pub fn resolve(&self, volume: &Volume) -> Resolution {
        let remembered = volume.generations.rivals.iter().chain(self.in_target.iter().flatten());
        let mut known = self.held(volume);
        known.extend(remembered.cloned().map(Held::from));
        resolve(&volume.pointer(), &known)
    }
}
