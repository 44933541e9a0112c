//! A pod's volumes: set up before its containers start, kept up to date, and torn down after they have stopped.
//!
//! | file | job |
//! |---|---|
//! | `manager` | the threads that access volumes, and which pods have volumes mounted |
//! | `plugin` | the trait for volume types, and the choice of one |
//! | `config_map`, `secret`, `downward_api`, `projected` | the types that project API data into files |
//! | `certificates` | the files of pod certificates and trust bundles in a projected volume |
//! | `empty_dir`, `host_path`, `local`, `nfs` | the types that are a directory or a mount |
//! | `local_path`, `trash` | creates the directories of the default class's volumes; keeps those of deleted ones for a time |
//! | `image_file` | the devices of the classes `disk` and `replicated` |
//! | `ledger` | the requests and writers of those volumes' claims, and which of them are stopped |
//! | `root` | the file system on which `local_volume` keeps their generations |
//! | `workspace`, `gate` | stages a download; holds back starts and probes during a copy |
//! | `csi` | volumes of CSI drivers |
//! | `flex` | volumes of FlexVolume drivers |
//! | `scsi` | iscsi and fc volumes |
//! | `block`, `local_device` | raw block devices; local volumes on a device |
//! | `image` | image volumes, which are mounted when a container needs them |
//! | `claim` | resolves a PersistentVolumeClaim to its volume |
//! | `expansion` | a claim's status while its volume grows on the node |
//! | `files`, `atomic_writer`, `memory` | the payload of a projection, its atomic update, and the bound on all of them |
//! | `nested` | mount points for other volumes inside a projection |
//! | `subpath`, `ownership`, `in_use` | `subPath` mounts, `fsGroup`, and the pods that share a volume |
//! | `selinux` | the SELinux context with which a PersistentVolume is mounted |
//! | `usage` | the volumes whose usage is reported |
//! | `directories`, `mounter`, `teardown` | directory modes, mount system calls, and cleanup |

mod atomic_writer;
mod block;
pub mod certificates;
pub mod claim;
mod config_map;
pub mod csi;
pub mod directories;
mod downward_api;
mod empty_dir;
mod error;
pub mod expansion;
pub mod files;
pub mod flex;
pub mod gate;
mod host_path;
pub mod image;
pub mod image_file;
pub mod in_use;
pub mod ledger;
mod local;
mod local_device;
mod local_path;
pub mod manager;
mod memory;
mod mounter;
mod nested;
mod nfs;
mod ownership;
mod plugin;
mod projected;
pub mod root;
pub mod scsi;
mod secret;
pub mod selinux;
pub mod subpath;
mod teardown;
#[cfg(test)]
mod tests;
pub mod trash;
pub mod usage;
pub mod workspace;

pub use directories::pod_uids_on_disk;
pub use error::Error;
pub use local_device::grow as grow_local;
pub use local_path::restrict_default_parent;
pub use plugin::{Mounted, Request, Volumes, check_source, set_up};
pub use teardown::{remove_pod_directory, tear_down, tear_down_without_csi};
pub use usage::Usage;
