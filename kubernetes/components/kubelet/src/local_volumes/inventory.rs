//! `/localVolumes`: the generations of local-path volumes that the node's disks hold. It is read afresh for each request.
//!
//! | request | effect |
//! |---|---|
//! | `GET ?root=PATH&lastWrite=VOLUME&room=CLASS` | a [`held::Root`] for each root that is known or named |
//! | `DELETE ?directory=PATH&generation=ID` | deletes that generation of the volume with that path |
//!
//! `room=disk` or `room=replicated` asks for the room for images, and what they lack. The other parameters may be repeated.
//! `lastWrite=former` stands for all directories that are not at a volume's path.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    collections::{BTreeSet, VecDeque},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use futures::future::join_all;
use host::tree::at;
use local_volume::{
    disk::{Files as _, entries},
    generation::Id,
    held,
    image::Kind,
    layout::{self, RECORDS, Spot, TRASH},
};
use tokio::time::timeout;

use crate::{
    Options, blocking,
    volume::{image_file::space, in_use, root::Root, trash},
};

/// How long a root may take to be read. Its disk may hang.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the search for the last writes in one root may take.
const SEARCH_TIME: Duration = Duration::from_secs(2);

fn parameters(query: &str, name: &str) -> Vec<String> {
    form_urlencoded::parse(query.as_bytes())
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value.into_owned())
        .collect()
}

pub async fn read(options: &Options, query: &str) -> Vec<held::Root> {
    let named = parameters(query, "root").into_iter().map(PathBuf::from).filter(|root| layout::is_root(root));
    let known = trash::roots();
    let roots: BTreeSet<PathBuf> = named.chain(known.iter().cloned()).collect();
    let reads = roots.into_iter().map(|path| async move {
        let own_path = path.clone();
        let options = options.clone();
        let measured = parameters(query, "lastWrite");
        let class = parameters(query, "room").pop();
        let read = move || {
            let room = class.as_ref().map(|class| space::room(&options, &own_path, class == Kind::Replicated.class()));
            Ok(held::Root { room: room.transpose()?, ..read_root(&own_path, &options.node_name, &measured)? })
        };
        let read = timeout(READ_TIMEOUT, blocking::on_path(&path, read)).await;
        let read = read.unwrap_or_else(|_| Err(at(&path)(io::Error::other("the disk does not respond"))));
        read.unwrap_or_else(|error| held::Root { path, error: Some(error.to_string()), ..held::Root::default() })
    });
    let read = join_all(reads).await;
    // A node that was reset has forgotten the roots of the user's storage classes, and must still empty their trash.
    read.iter().filter(|root| root.has_been_used).for_each(|root| trash::learn(&root.path));
    read
}

/// `measured` names the volumes whose last writes are wanted. It blocks.
pub fn read_root(path: &Path, node: &str, measured: &[String]) -> io::Result<held::Root> {
    let root = Root(path);
    let all = entries(&root)?;
    let records = root.list(RECORDS)?;
    let recorded = records.iter().filter_map(|name| layout::volume_of_record(name));
    let names: BTreeSet<&str> = all.iter().map(|entry| entry.volume.as_str()).chain(recorded).collect();
    let deadline = Instant::now() + SEARCH_TIME;
    let read = |volume: &str| {
        let mut held = root.with_disk_among(Some(&all), volume, node, |disk| Ok(disk.held()))?;
        for data in held.iter_mut().filter_map(|held| held.data.as_mut()) {
            let is_wanted = |name: &String| name == volume || (name == "former" && data.spot != Spot::Path);
            if measured.iter().any(is_wanted) {
                data.last_write = last_write(&data.path, deadline);
            }
        }
        io::Result::Ok(held)
    };
    let volumes = names.into_iter().map(|name| (name.to_owned(), read(name).map_err(|error| error.to_string())));
    let has_been_used = root.is_private(RECORDS)? || root.is_private(TRASH)?;
    Ok(held::Root { path: path.to_owned(), error: None, has_been_used, volumes: volumes.collect(), room: None })
}

/// The newest modification time in a tree, from the top down. It gives up at the deadline.
fn last_write(directory: &Path, deadline: Instant) -> Option<u64> {
    let mut newest = directory.metadata().ok()?.mtime();
    let mut open = VecDeque::from([directory.to_owned()]);
    while let Some(next) = open.pop_front() {
        for entry in fs::read_dir(next).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            newest = newest.max(found.mtime());
            open.extend(found.is_dir().then(|| entry.path()));
            if Instant::now() >= deadline {
                return newest.try_into().ok();
            }
        }
    }
    newest.try_into().ok()
}

pub async fn remove(options: &Options, query: &str) -> io::Result<()> {
    let directory = PathBuf::from(parameters(query, "directory").concat());
    let id: Id = parameters(query, "generation").concat().parse().map_err(io::Error::other)?;
    let volume = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let root =
        layout::root_of(&volume, &directory).ok_or_else(|| io::Error::other("that is not the path of a volume"))?;
    trash::learn(root);
    let root = root.to_owned();
    let options = options.clone();
    let discard = move || {
        Root(&root).with_disk(&volume, &options.node_name, |disk| {
            let is_at_path = disk.held().iter().any(|held| held.generation.id == id && held.spot() == Some(Spot::Path));
            if is_at_path && !in_use::registered(&options, &volume)?.is_empty() {
                return Err(io::Error::other("a pod still has the volume on this node"));
            }
            disk.discard(id)
        })
    };
    blocking::on_path(&directory, discard).await
}
