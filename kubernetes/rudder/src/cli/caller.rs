//! The kubeconfig of the commands that act with the caller's permissions.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api_client::{Client, Context};
use clap::Args;
use cluster_config::{data_dir::DataDir, options::DataOptions};

#[derive(Debug, Args)]
#[group(skip)]
pub struct KubeconfigOptions {
    /// The kubeconfig. By default the files in KUBECONFIG, or ~/.kube/config, or admin.conf in the data directory.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,

    /// The kubeconfig's context. By default its current one.
    #[arg(long)]
    context: Option<String>,
}

impl KubeconfigOptions {
    /// Returns a client, and the context's namespace.
    pub fn connect(&self, data: &DataOptions) -> anyhow::Result<(Client, String)> {
        let context = Context::read(&kubeconfigs(self, data)?, self.context.as_deref())?;
        let namespace = context.namespace.filter(|name| !name.is_empty()).unwrap_or_else(|| "default".into());
        Ok((context.config.connect()?, namespace))
    }
}

/// The files that kubectl would read. Only a user who has named none, and has none, gets `admin.conf`.
fn kubeconfigs(options: &KubeconfigOptions, data: &DataOptions) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(path) = &options.kubeconfig {
        return Ok(vec![path.clone()]);
    }
    if let Some(list) = env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        let paths: Vec<PathBuf> = env::split_paths(&list).filter(|path| may_exist(path)).collect();
        anyhow::ensure!(!paths.is_empty(), "KUBECONFIG={} names no file that exists", list.display());
        return Ok(paths);
    }
    if let Some(path) = env::home_dir().map(|home| home.join(".kube/config")).filter(|path| may_exist(path)) {
        return Ok(vec![path]);
    }
    let admin = DataDir::at(&data.data_dir).admin_conf();
    File::open(&admin).with_context(|| {
        format!("no kubeconfig: pass --kubeconfig, set KUBECONFIG, or run as root on a server ({})", admin.display())
    })?;
    Ok(vec![admin])
}

/// A file in a directory that the user cannot search counts, so that the error names it.
fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}
