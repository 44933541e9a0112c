//! CSI volumes. A driver stages a volume once on the node, and publishes it for each pod.
//!
//! | file | job |
//! |---|---|
//! | `registry`, `node_info` | the registered drivers, and their entries in the Node and the CSINode |
//! | `driver` | the calls to one driver |
//! | `source` | a pod's volume in CSI's terms |
//! | `layout` | upstream's directories and `vol_data.json` files |
//! | `attachment` | `status.volumesInUse`, and the wait for the attach-detach controller |
//! | `publish`, `unpublish` | staging and publishing, and their reversal |
//! | `selinux` | the SELinux context that all mounts of a volume share |
//! | `expansion` | grows a published volume |
//!
//! Invariants:
//! - A record is on disk before the call that it describes, and is removed only after the reversal. So a call with an
//!   unknown result, or one that a crash interrupts, is reversed like one that succeeded.
//! - The calls that change one volume are serialized by its lock. No lock spans several volumes during a call.
//! - A staging or target path is removed only if it is empty, so a driver's mistake cannot make the kubelet delete data.

mod attachment;
mod driver;
mod error;
mod expansion;
mod layout;
mod node_info;
mod publish;
mod registry;
mod selinux;
mod source;
mod unpublish;

#[allow(clippy::all, reason = "generated")]
mod api {
    tonic::include_proto!("csi.v1");
}

use std::{
    collections::HashMap,
    hash::Hash,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
};

use api_client::{Client, EventRecorder, Informer};
use api_types::{
    Str,
    core::{Node, ObjectReference},
    storage::{CSIDriver, CSIDriverSpec},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use error::Error;
pub use layout::{remove_all, remove_published};
pub use publish::Lease;
pub use source::Volume;

use crate::{Options, blocking::on_path};
use layout::{Location, VolumeId};

/// The node's CSI state.
pub struct Csi {
    root: PathBuf,
    node_name: String,
    node_reference: ObjectReference,
    client: Client,
    events: EventRecorder,
    /// The sockets of the registered drivers by name. The last of each is used.
    sockets: watch::Sender<HashMap<String, Vec<PathBuf>>>,
    /// Serializes the updates of the Node and the CSINode.
    node_info: tokio::sync::Mutex<()>,
    /// Started on first use.
    driver_objects: OnceLock<Informer<CSIDriver>>,
    /// Each volume's lock. It holds the path at which this kubelet has staged the volume.
    locks: WeakMap<VolumeId, tokio::sync::Mutex<Option<PathBuf>>>,
    /// The volumes that a pod has a [`Lease`] on, and those among them that are attached.
    leased: WeakMap<VolumeId, ()>,
    attached: WeakMap<VolumeId, ()>,
    /// The names that `status.volumesInUse` is known to have.
    reported: watch::Sender<Vec<Str>>,
    /// Notified when `status.volumesInUse` may have to change.
    pub in_use_changed: Notify,
    /// Notified when a staged volume may have lost its last user.
    released: Notify,
    /// Changes when a volume has been unstaged, or has turned out to be in use again.
    unstaged: watch::Sender<()>,
}

impl Csi {
    pub fn new(options: &Options, client: Client, events: EventRecorder, node_reference: ObjectReference) -> Self {
        Self {
            root: options.root_dir.clone(),
            node_name: options.node_name.clone(),
            node_reference,
            client,
            events,
            sockets: watch::Sender::default(),
            node_info: tokio::sync::Mutex::default(),
            driver_objects: OnceLock::new(),
            locks: WeakMap::default(),
            leased: WeakMap::default(),
            attached: WeakMap::default(),
            reported: watch::Sender::default(),
            in_use_changed: Notify::new(),
            released: Notify::new(),
            unstaged: watch::Sender::default(),
        }
    }

    /// Maintains the CSINode and unstages unused volumes, until the caller drops the future.
    pub async fn run(&self, node: watch::Receiver<Option<Arc<Node>>>) {
        tokio::join!(self.follow_node(node), self.refresh_limits(), self.unstage_unused());
    }

    /// Reads or changes the records and mount points of a volume, off the runtime.
    async fn records<T: Send + 'static>(
        &self,
        location: &Location,
        work: impl Fn(&Location) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own = location.clone();
        on_path(&location.staging_path(), move || work(&own)).await
    }

    /// Reads the records of many volumes below the kubelet's directory, off the runtime.
    async fn scan<T: Send + 'static>(&self, read: impl Fn(&Path) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let root = self.root.clone();
        on_path(&self.root, move || read(&root)).await
    }

    /// The spec of a driver's CSIDriver object. Without one, every field has its default.
    async fn driver_spec(&self, name: &str) -> CSIDriverSpec {
        let informer = self.driver_objects.get_or_init(|| self.client.informer());
        informer.synced().await;
        informer.get("", name).map(|driver| driver.spec.clone()).unwrap_or_default()
    }
}

/// A map whose entries last as long as someone holds them.
struct WeakMap<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, V: Default> WeakMap<K, V> {
    fn hold(&self, key: &K) -> Arc<V> {
        let mut entries = self.0.lock();
        entries.retain(|_, value| value.strong_count() > 0);
        let value = entries.get(key).and_then(Weak::upgrade).unwrap_or_default();
        entries.insert(key.clone(), Arc::downgrade(&value));
        value
    }

    fn contains(&self, key: &K) -> bool {
        self.0.lock().get(key).is_some_and(|value| value.strong_count() > 0)
    }
}
