//! The flags that choose which backups a command reads.

use clap::Args;
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, backup::StorageOptions},
};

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
}
