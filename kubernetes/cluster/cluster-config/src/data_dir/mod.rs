//! The data directory: its files, its permissions, and the lock that keeps a second process out.

pub mod listing;
pub mod removal;

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use credentials::kubeconfig;
use host::{files, name};
use schema::ObjectExt as _;

use crate::ranges::Ranges;

/// The name prefix of a `pki` directory that `rudder replace-authority` has set aside.
pub const REPLACED_PKI: &str = "pki.replaced-";

const FORMER_STORE: &str = "former";

#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

/// Held for as long as a process uses the directory.
pub struct Lock {
    _file: File,
}

impl DataDir {
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn pki(&self) -> PathBuf {
        self.0.join("pki")
    }

    pub fn store(&self) -> PathBuf {
        self.0.join("store")
    }

    /// Says which member of which cluster the store is.
    pub fn store_identity(&self) -> PathBuf {
        self.store().join("member/identity")
    }

    /// Has the id of the cluster that the store holds.
    pub fn store_cluster(&self) -> PathBuf {
        self.store().join("member/rudder-cluster")
    }

    pub fn has_store(&self) -> bool {
        self.store_identity().exists() || self.store().join("pintle").exists()
    }

    /// The id in [`Self::store_identity`]. The store itself reports a file that is damaged.
    pub fn store_member(&self) -> Option<u64> {
        let text = fs::read_to_string(self.store_identity()).ok()?;
        u64::from_str_radix(text.lines().find_map(|line| line.strip_prefix("member "))?, 16).ok()
    }

    /// Keeps a store's directory, if it exists, under the first free name of `store/former`, `store/former-2` and so on.
    /// Each of them may be the only one with some writes that the cluster has lost.
    pub fn keep_as_former_store(&self, member: &Path) -> anyhow::Result<()> {
        if member.exists() {
            let numbered = (2_u32..).map(|number| format!("{FORMER_STORE}-{number}"));
            let mut paths =
                std::iter::once(FORMER_STORE.to_owned()).chain(numbered).map(|name| self.store().join(name));
            let former = paths.find(|path| !path.exists()).context("no name is free")?;
            let moved = fs::rename(member, &former).and_then(|()| atomic_file::sync_parent(&former));
            moved.with_context(|| member.display().to_string())?;
        }
        Ok(())
    }

    /// Which machine has used the directory last.
    pub fn machine_record(&self) -> PathBuf {
        self.0.join("machine.json")
    }

    pub fn store_socket(&self) -> PathBuf {
        self.0.join("store.sock")
    }

    pub fn store_endpoint(&self) -> String {
        format!("unix://{}", self.store_socket().display())
    }

    pub fn store_peer_socket(&self) -> PathBuf {
        self.0.join("store-peer.sock")
    }

    /// The authority that the store trusts, and its identities as a server and as a client of its peers.
    pub fn store_tls(&self) -> [PathBuf; 3] {
        ["authority.pem", "server.pem", "client.pem"].map(|name| self.0.join("store-tls").join(name))
    }

    /// A server's place in its cluster.
    pub fn server_state(&self) -> PathBuf {
        self.0.join("server.json")
    }

    /// When a server of several was last seen to have a majority, in Unix seconds.
    pub fn last_served(&self) -> PathBuf {
        self.0.join("last-served")
    }

    pub fn admin_conf(&self) -> PathBuf {
        self.0.join("admin.conf")
    }

    /// Exists from `rudder replace-authority` until the next start has revoked the join tokens.
    pub fn replacement_marker(&self) -> PathBuf {
        self.0.join("authority-replaced")
    }

    /// A worker's kubeconfig with the join token. It exists only until the worker has its certificate.
    pub fn join_conf(&self) -> PathBuf {
        self.0.join("join.conf")
    }

    /// A worker's kubeconfig with its own certificate.
    pub fn node_conf(&self) -> PathBuf {
        self.0.join("node.conf")
    }

    /// A worker's copy of the cluster's authority.
    pub fn authority(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    /// A worker's copy of the cluster's address ranges.
    pub fn ranges(&self) -> PathBuf {
        self.0.join("cluster.json")
    }

    /// The node's private WireGuard key, while the cluster runs with `--wireguard`.
    pub fn wireguard_key(&self) -> PathBuf {
        self.0.join("wireguard.key")
    }

    /// The default of `--vxlan` that a node in a cloud has chosen at its first start.
    pub fn vxlan_default(&self) -> PathBuf {
        self.0.join("vxlan")
    }

    /// A worker's list of the cluster's API servers.
    pub fn known_servers(&self) -> PathBuf {
        self.0.join("servers.json")
    }

    /// The node's copy of the cluster's `--disable`.
    pub fn disabled(&self) -> PathBuf {
        self.0.join("disabled-parts")
    }

    /// The default `--images-dir`. Its files are the user's.
    pub fn images(&self) -> PathBuf {
        self.0.join("images")
    }

    /// Which image archives have been imported.
    pub fn imported_images(&self) -> PathBuf {
        self.0.join("imported-images.json")
    }

    /// The endpoint of the container runtime that has run the node's pods.
    pub fn runtime_endpoint(&self) -> PathBuf {
        self.0.join("runtime-endpoint")
    }

    /// Written once the first start has passed its checks, so it also marks the directory as Rudder's.
    fn node_name_file(&self) -> PathBuf {
        self.0.join("rudder-node-name")
    }

    /// The default `--backup-dir`.
    pub fn backups(&self) -> PathBuf {
        self.0.join("backups")
    }

    /// Has the name of the series of backups that the store writes to. Without it, a start begins a new one.
    pub fn backup_series(&self) -> PathBuf {
        self.0.join("backup-series")
    }

    /// The link to that series, through which the store writes.
    pub fn backup_link(&self) -> PathBuf {
        self.0.join("backup-link")
    }

    /// Has the mount point of the backup directory's disk.
    pub fn backup_mount(&self) -> PathBuf {
        self.0.join("backup-mount")
    }

    /// The backup settings that the server uses.
    pub fn backup_target(&self) -> PathBuf {
        self.0.join("backup-target.json")
    }

    /// The passphrase, the S3 credentials and the S3 server's CA of a backup target that came from another server.
    pub fn backup_target_files(&self) -> [PathBuf; 3] {
        ["passphrase", "credentials", "ca.crt"].map(|name| self.0.join(format!("backup-target.{name}")))
    }

    /// The directories and buckets of a trial's original, until the trial is promoted.
    pub fn original_target(&self) -> PathBuf {
        self.0.join("original-target.json")
    }

    /// Has the master keys of the volumes' repositories that this server has opened.
    pub fn volume_keys(&self) -> PathBuf {
        self.0.join("volume-keys")
    }

    /// Exists while `rudder restore` replaces the store and the keys, and keeps the server from starting.
    pub fn restore_marker(&self) -> PathBuf {
        self.0.join("restoring")
    }

    /// The key with which a server opens the cluster's new keys. Unlike those in `pki`, it is this machine's alone.
    pub fn sealing_key(&self) -> PathBuf {
        self.0.join("sealing.key")
    }

    /// Exists once `--etcd-servers` was used. Secrets in that store need the encryption keys even after a reset.
    pub fn external_store_marker(&self) -> PathBuf {
        self.0.join("used-external-store")
    }

    /// Holds disk space for a start on a full disk.
    pub fn disk_reserve(&self) -> PathBuf {
        self.0.join("disk-reserve")
    }

    /// The packages of an upgrade, and how far this machine is in it.
    pub fn upgrades(&self) -> PathBuf {
        self.0.join("upgrade")
    }

    pub fn lock_file(&self) -> PathBuf {
        self.0.join("rudder.lock")
    }

    /// The files that Rudder creates directly in the directory. Those that identify it as Rudder's come last.
    pub fn files(&self) -> Vec<PathBuf> {
        let mut files = vec![self.0.join("store.sock"), self.store_peer_socket(), self.server_state()];
        files.extend([self.sealing_key(), self.wireguard_key(), self.disk_reserve(), self.last_served()]);
        files.extend([self.disabled(), self.imported_images(), self.replacement_marker(), self.lock_file()]);
        files.extend([self.backup_link(), self.backup_mount(), self.original_target(), self.vxlan_default()]);
        files.extend(self.backup_target_files());
        files.extend([self.backup_series(), self.backup_target(), self.restore_marker(), self.runtime_endpoint()]);
        if self.node_conf().exists() || self.join_conf().exists() {
            files.extend([self.known_servers(), self.authority(), self.ranges(), self.join_conf(), self.node_conf()]);
        }
        files.extend([self.machine_record(), self.admin_conf(), self.node_name_file()]);
        files
    }

    /// Whether Rudder has used the directory. File names alone do not tell: kubeadm has `admin.conf` and `pki` too.
    pub fn is_rudders(&self) -> bool {
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let is_ours = |config: &serde_json::Value| config.text("/clusters/0/name") == "rudder";
        self.node_name_file().exists()
            || kubeconfig::parse(&read(self.admin_conf())).is_some_and(|config| is_ours(&config))
            || read(self.ranges()).parse::<Ranges>().is_ok()
    }

    pub fn is_server(&self) -> bool {
        self.admin_conf().exists() || self.server_state().exists()
    }

    pub fn is_worker(&self) -> bool {
        !self.is_server() && self.node_conf().exists()
    }

    /// Creates the directory if it is missing, and locks it.
    pub fn lock(&self) -> anyhow::Result<Lock> {
        let context = || format!("--data-dir {}", self.0.display());
        fs::create_dir_all(&self.0).with_context(context)?;
        let mut open = File::options();
        open.write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let file = open.open(self.lock_file()).with_context(context)?;
        match file.try_lock() {
            Ok(()) => Ok(Lock { _file: file }),
            Err(TryLockError::WouldBlock) => {
                anyhow::bail!("{} is in use by a running rudder: stop it first", context())
            }
            Err(TryLockError::Error(error)) => Err(error).with_context(context),
        }
    }

    /// Refuses a directory in which Rudder would replace another program's `admin.conf`.
    pub fn check_is_free(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.is_rudders() || !self.admin_conf().exists(),
            "--data-dir {} has an admin.conf that is not Rudder's: choose another directory",
            self.0.display()
        );
        Ok(())
    }

    /// Makes the directories with keys and volumes private to root. The data directory itself may hold other programs'
    /// files, so its mode is left alone.
    pub fn secure(&self) -> anyhow::Result<()> {
        let found = fs::metadata(&self.0)?;
        if found.uid() != 0 || found.mode() & 0o022 != 0 {
            tracing::warn!(path = %self.0.display(), "users other than root can replace the files in --data-dir");
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.pki())
            .with_context(|| self.pki().display().to_string())?;
        for path in [self.pki(), self.0.join("volumes")] {
            match fs::set_permissions(&path, fs::Permissions::from_mode(0o700)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result.with_context(|| path.display().to_string())?,
            }
        }
        Ok(())
    }

    /// A server's node name: the one given, else that of the last start, else the host name. Local volumes are
    /// bound to the name, so a new host name must not change it.
    pub fn node_name(&self, given: Option<&str>) -> anyhow::Result<String> {
        Ok(name::node_name(given.or(files::read_if_exists(&self.node_name_file())?.as_deref()))?)
    }

    pub fn save_node_name(&self, name: &str) -> anyhow::Result<()> {
        if files::read_if_exists(&self.node_name_file())?.as_deref() != Some(name) {
            files::write(&self.node_name_file(), name, 0o644)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeadms_directory_is_not_rudders() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        fs::write(data_dir.admin_conf(), "clusters:\n- name: kubernetes\n").unwrap();
        fs::write(data_dir.ranges(), "{}").unwrap();
        drop(data_dir.lock().unwrap());
        assert!(!data_dir.is_rudders() && data_dir.check_is_free().is_err());
        fs::write(data_dir.admin_conf(), kubeconfig::with_token("https://10.0.0.1:6443", "", "")).unwrap();
        assert!(data_dir.is_rudders());
    }

    #[test]
    fn each_former_store_is_kept_until_a_reset() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        for id in [10, 11] {
            files::write(&data_dir.store_identity(), &format!("format 1\nmember {id:016x}\n"), 0o600).unwrap();
            assert_eq!(data_dir.store_member(), Some(id));
            data_dir.keep_as_former_store(&data_dir.store().join("member")).unwrap();
        }
        let kept = |name: &str| fs::read_to_string(data_dir.store().join(name).join("identity")).unwrap();
        assert!(kept("former").ends_with("0a\n") && kept("former-2").ends_with("0b\n"));
        removal::remove_data(&data_dir).unwrap();
        assert!(!data_dir.store().exists());
    }

    #[test]
    fn the_node_keeps_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        data_dir.save_node_name("first").unwrap();
        assert_eq!(data_dir.node_name(None).unwrap(), "first");
        assert_eq!(data_dir.node_name(Some("Second")).unwrap(), "second");
    }
}
