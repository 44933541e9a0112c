//! Opens the image of a `disk` or `replicated` volume before it is bound into a pod.

use std::{path::Path, sync::Arc};

use local_volume::{image::Image, layout::root_of, replicas::Demand};
use tokio::sync::Mutex;

use crate::{
    blocking::{self, Locks},
    host::Host,
    volume::{
        Error,
        claim::Persistent,
        image_file::{self, Lease, create::NewImage},
        in_use,
        root::Root,
        trash,
    },
};

/// Pods that start together must not each allocate an image.
static CREATIONS: Locks<Mutex<()>> = Locks::new();

/// The volume stays open until the result is dropped, by when the pod must have its marker.
pub async fn open(host: &Arc<Host>, uid: &str, persistent: &Persistent, image: &Image) -> Result<Lease, Error> {
    let name = persistent.name.clone();
    let directory = Path::new(&persistent.directory);
    let root = root_of(&name, directory).ok_or_else(|| Error::LocalPathType(directory.to_owned()))?;
    let lease = Lease::new(&name, Demand::Pods);
    let own = (host.clone(), name.clone());
    let look = move || in_use::registered(&own.0.options, &own.1).map(|users| (users, image_file::is_open(&own.1)));
    let (users, is_open) = blocking::on_path(&host.options.root_dir, look).await?;
    // A pod that has outlived a restart of the kubelet keeps its device, whatever the store says by now.
    if is_open && users.iter().any(|user| user == uid) {
        return Ok(lease);
    }
    if let Some(reason) = &persistent.hold {
        return Err(Error::Held(reason.clone()));
    }
    trash::learn(root);

    let creation = CREATIONS.of(directory);
    let creating = creation.lock().await;
    let own = (root.to_owned(), name.clone(), host.options.node_name.clone());
    let has_existed = persistent.had_directory || persistent.pointer.is_recorded || !users.is_empty();
    let is_vacant = move || Root(&own.0).with_disk(&own.1, &own.2, |disk| Ok(disk.is_vacant()));
    let mut scratch = None;
    if !has_existed && blocking::on_path(directory, is_vacant).await? {
        scratch = Some(NewImage::new(&host.options, root, image).await?.into_empty().await?);
    }
    let own = (root.to_owned(), persistent.clone(), host.options.node_name.clone());
    let activate = move || {
        let (root, persistent, node) = &own;
        Root(root).with_disk(&persistent.name, node, |disk| {
            scratch.iter().try_for_each(|scratch| disk.create_from(&scratch.name()).map(drop))?;
            disk.activate(&persistent.pointer, &persistent.argument)
        })
    };
    blocking::on_path(directory, activate).await?;
    drop(creating);
    image_file::open(&host.options, &lease, directory, image).await?;
    Ok(lease)
}
