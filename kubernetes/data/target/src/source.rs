//! The flags that choose which backups a command reads.

use anyhow::Context as _;
use clap::Args;
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, backup::StorageOptions},
};

use crate::recorded_target::{self, Record};

pub fn has_target(flags: &StorageOptions) -> bool {
    flags.backup_s3.is_some() || flags.backup_dir.is_some()
}

/// Which backups a command reads.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct SourceOptions {
    #[command(flatten)]
    pub data: DataOptions,

    /// A directory or s3://bucket/prefix to read instead of --backup-dir and --backup-s3. May be repeated.
    #[arg(long, value_name = "PLACE")]
    pub from: Vec<String>,

    /// Reads only the backups of this server or series, as `rudder backup list` names them.
    #[arg(long, value_name = "NAME")]
    pub from_server: Option<String>,

    #[command(flatten)]
    pub storage: StorageOptions,
}

impl SourceOptions {
    pub fn data_dir(&self) -> DataDir {
        DataDir::at(&self.data.data_dir)
    }

    /// These options if they name a place, and else with the places of this machine's server.
    pub fn or_recorded(&self) -> anyhow::Result<Self> {
        if has_target(&self.storage) {
            return Ok(self.clone());
        }
        if !self.from.is_empty() {
            // No setting names the passphrase that a server has got with the cluster's target.
            let inherited = Record::load(&self.data_dir()).ok().flatten().filter(|record| record.is_inherited);
            let mut options = self.clone();
            let named = options.storage.backup_passphrase_file.take();
            options.storage.backup_passphrase_file = named.or(inherited.and_then(|record| record.passphrase_file));
            return Ok(options);
        }
        let recorded = recorded_target::read(&self.data_dir(), &self.storage)
            .context("cannot tell where the server's backups are (--backup-dir, --backup-s3 or --from names them)")?;
        Ok(Self { storage: recorded.unwrap_or_else(|| self.storage.clone()), ..self.clone() })
    }
}
