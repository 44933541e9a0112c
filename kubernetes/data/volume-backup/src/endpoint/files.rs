//! A node's access to a repository: only while it has a task there, never to the keys, and only by adding.

use std::{ops::Range, sync::Arc};

use anyhow::Context as _;
use api_client::Body;
use bytes::Bytes;
use http::{Method, StatusCode, request::Parts};
use node_agent::volumes::protocol::{File, TARGET_FULL};
use restic::{FileKind, Id, MAX_FILE_BYTES};
use target::{Target, s3::TooLarge};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

use super::{Endpoint, Node, Refusal, read_body, to_json};
use crate::{repositories::not_shared, storage::RepositoryFiles};
use local_volume::state::{Access, Volume};

/// How much the files in transit may take, for all nodes and for one. Further requests wait.
const SHARED_BYTES: usize = 128 << 20;
pub const NODE_BYTES: usize = 32 << 20;
/// What a request counts as at least, which bounds their number.
const REQUEST_BYTES: usize = 1 << 20;
/// What a list or a file of unknown size counts as at first.
const USUAL_BYTES: usize = 8 << 20;

pub struct Memory {
    shared: Arc<Semaphore>,
    /// For one file at a time that is larger than a node's share.
    large: Arc<Semaphore>,
}

impl Default for Memory {
    fn default() -> Self {
        Self { shared: Arc::new(Semaphore::new(SHARED_BYTES)), large: Arc::new(Semaphore::new(1)) }
    }
}

struct Reservation {
    _permits: [OwnedSemaphorePermit; 2],
}

/// Bytes that keep their reservation until they are sent or stored.
struct Reserved {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Reservation {
    fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Reserved { bytes, _reservation: self })
    }
}

impl Memory {
    async fn reserve(&self, node: &Node, bytes: usize) -> anyhow::Result<Reservation> {
        let share = bytes.clamp(REQUEST_BYTES, NODE_BYTES) as u32;
        let own = node.memory.clone().acquire_many_owned(share).await?;
        let (pool, count) = if bytes > NODE_BYTES { (&self.large, 1) } else { (&self.shared, share) };
        Ok(Reservation { _permits: [own, pool.clone().acquire_many_owned(count).await?] })
    }
}

pub enum Call {
    List(FileKind),
    Read(FileKind, Id, Option<Range<u64>>),
    Add(FileKind, Id),
}

impl Call {
    pub(super) fn parse(head: &Parts, kind: &str, id: Option<&str>) -> Result<Self, Refusal> {
        let kind = FileKind::from_name(kind).ok_or_else(|| Refusal::bad_request("there is no such kind of file"))?;
        let is_write = head.method == Method::PUT;
        if kind == FileKind::Key || (is_write && kind == FileKind::Config) {
            return Err(Refusal(StatusCode::FORBIDDEN, "only servers may do that".into()));
        }
        match id.map(str::parse::<Id>).transpose().map_err(Refusal::bad_request)? {
            None if is_write => Err(Refusal::bad_request("a file needs an id")),
            None => Ok(Self::List(kind)),
            Some(id) if is_write => Ok(Self::Add(kind, id)),
            Some(id) => {
                let range = head.uri.query().map(|query| range(query).ok_or_else(|| Refusal::bad_request("bad range")));
                Ok(Self::Read(kind, id, range.transpose()?))
            }
        }
    }
}

fn range(query: &str) -> Option<Range<u64>> {
    let number = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name))?.parse::<u64>().ok();
    let offset = number("offset=")?;
    let length = number("length=")?;
    offset.checked_add(length).filter(|end| *end <= MAX_FILE_BYTES as u64).map(|end| offset..end)
}

impl Endpoint {
    pub(super) async fn files(
        &self,
        node: &Node,
        volume: &str,
        repository: &str,
        call: Call,
        body: Body,
    ) -> Result<Bytes, Refusal> {
        let access = if matches!(call, Call::Add(..)) { Access::Append } else { Access::Read };
        let volume = &self.authorize(&node.name, volume, repository, access).await?;
        let own = &self.server.repositories;
        let id = repository.parse::<Id>().map_err(Refusal::bad_request)?;
        let is_elsewhere = access == Access::Read && !own.has(volume, id, false).await?;
        let repositories = if is_elsewhere { own.inherited(volume, id).await?.unwrap_or(own) } else { own };
        let target = &repositories.target;
        let files = RepositoryFiles::new(&repositories.target, volume);
        // A backup must not succeed in a repository that has vanished meanwhile.
        let is_last = matches!(call, Call::Add(FileKind::Snapshot, _));
        if !repositories.has(volume, id, is_last).await.with_context(|| files.place())? {
            return Err(Refusal(StatusCode::PRECONDITION_FAILED, not_shared(target, volume)));
        }
        match call {
            Call::List(kind) => {
                let reservation = self.memory.reserve(node, USUAL_BYTES).await?;
                let listed = files.listed(kind).await.with_context(|| files.place())?;
                let listed: Vec<File> =
                    listed.iter().map(|(id, file)| File { id: id.to_string(), size: file.bytes }).collect();
                Ok(reservation.attach(to_json(&listed)?))
            }
            Call::Read(kind, id, range) => {
                let name = files.name(kind, id);
                let size = range.as_ref().map_or(USUAL_BYTES, |range| (range.end - range.start) as usize);
                let found = match self.read(node, target, &name, range.clone(), size).await {
                    Err(error) if error.is::<TooLarge>() => self.read(node, target, &name, range, MAX_FILE_BYTES).await,
                    found => found,
                };
                let found = found.with_context(|| files.place())?;
                found.ok_or_else(|| Refusal(StatusCode::NOT_FOUND, format!("{name} is missing")))
            }
            Call::Add(kind, id) => {
                let announced = hyper::body::Body::size_hint(&body).upper();
                let size = announced.map_or(MAX_FILE_BYTES, |size| size.min(MAX_FILE_BYTES as u64) as usize);
                let reservation = self.memory.reserve(node, size).await?;
                let bytes = reservation.attach(read_body(body, size).await?.into());
                let (hash, bytes) =
                    spawn_blocking(move || (Id::of(&bytes), bytes)).await.map_err(anyhow::Error::from)?;
                // So a file can only be written again with the same contents, also where nothing else prevents it.
                if hash != id {
                    return Err(Refusal::bad_request("the id is not the hash of the contents"));
                }
                if !target.has_room(bytes.len() as u64).await.with_context(|| files.place())? {
                    let why =
                        format!("the disk of {} is nearly full; free space, or lower --backup-keep", target.place);
                    return Err(Refusal(TARGET_FULL, why));
                }
                target.add_by_hash(&files.name(kind, id), bytes).await.with_context(|| files.place())?;
                Ok(Bytes::new())
            }
        }
    }

    /// Returns the name of the volume that has the repository.
    async fn authorize(&self, node: &str, name: &str, repository: &str, access: Access) -> Result<String, Refusal> {
        let allowed = |volume: Volume| {
            let (owner, id) = volume.repository();
            let has_task = volume.due(node, 0).is_some_and(|due| due.action.access() >= access);
            (has_task && id == Some(repository)).then(|| owner.to_owned())
        };
        if let Some(cached) = self.server.cached(name).filter(|volume| volume.nodes().any(|other| other == node)) {
            if let Some(owner) = allowed(cached) {
                return Ok(owner);
            }
            // The cache may be behind the write that has given the node its task.
            if let Some(owner) = self.server.current_state(name).await?.and_then(allowed) {
                return Ok(owner);
            }
        }
        Err(Refusal(StatusCode::FORBIDDEN, format!("node {node} has no task that needs this")))
    }

    async fn read(
        &self,
        node: &Node,
        target: &Target,
        name: &str,
        range: Option<Range<u64>>,
        size: usize,
    ) -> anyhow::Result<Option<Bytes>> {
        let reservation = self.memory.reserve(node, size).await?;
        let found = target.read(name, range, size as u64).await?;
        Ok(found.map(|bytes| reservation.attach(bytes)))
    }
}
