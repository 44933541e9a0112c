//! The flags that say who the member of a restored cluster is to be: etcdutl's, of the same names.

use std::path::{Path, PathBuf};

use clap::Args;
use offline::import::Membership;

#[derive(Args)]
pub struct NewMember {
    /// Name of the member.
    #[arg(long, default_value = "default")]
    name: String,
    /// The data directory to make, empty or missing; by default <name>.pintle, and <name>.etcd for etcdutl.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Where the Raft log goes; inside the data directory unless given.
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// The members of the new cluster, as name=peer-url,…; this member alone unless given.
    #[arg(long)]
    initial_cluster: Option<String>,
    /// Keeps clusters apart.
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The member's peer URLs, for the other members.
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
}

impl NewMember {
    /// Runbooks go on to move `<name>.etcd` into place, or start a member without `--data-dir`.
    pub fn use_etcds_default_dir(&mut self) -> anyhow::Result<()> {
        let default = PathBuf::from(format!("{}.etcd", self.name));
        if std::path::absolute(self.data_dir.get_or_insert_with(|| default.clone()))? == std::path::absolute(default)? {
            let own = format!("{}.pintle", self.name);
            let is_in_use = Path::new(&own).join("member").try_exists()?;
            anyhow::ensure!(!is_in_use, "data-dir {own:?} not empty: a member would start on it; move it away first");
        }
        Ok(())
    }
}

impl From<NewMember> for Membership {
    fn from(member: NewMember) -> Membership {
        Membership {
            name: Some(member.name),
            data_dir: member.data_dir,
            wal_dir: member.wal_dir,
            initial_cluster: member.initial_cluster,
            initial_cluster_token: Some(member.initial_cluster_token),
            initial_advertise_peer_urls: Some(member.initial_advertise_peer_urls),
        }
    }
}
