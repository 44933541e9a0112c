//! Reads all objects of one moment from the backups, for `rudder dev --from-backup`. It writes nothing to the backups,
//! and uses neither the data directory nor the machine's settings.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, ensure};
use backup::{
    collection::{Collection, Series, each_key},
    scratch::Scratch,
    stored::{self, CLUSTER_KEY},
};
use clap::Args;
use cluster_config::options::{DataOptions, backup::StorageOptions};
use credentials::{
    encryption::{Configuration, Decryptor, ENCRYPTED},
    key_files::{self, KeyFiles},
};
use offline::{
    backup::{catalog::Goal, history},
    import::Progress,
};
use schema::Object;
use target::{
    keys::{self, Keys},
    moment,
    source::SourceOptions,
};
use tokio::{runtime::Handle, task::block_in_place};
use tokio_util::sync::CancellationToken;

const WITHOUT_KEYS: &str = "the encrypted objects cannot be read (--skip-encrypted leaves them out)";

/// The flags are those of `rudder restore`, but they have no variables and are no keys of the configuration file.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// Opens a copy of the cluster whose backups are in this directory or s3://bucket/prefix. May be repeated.
    #[arg(long, value_name = "PLACE")]
    from_backup: Vec<String>,

    /// The moment of the copy: '10 minutes ago', 2026-11-21T18:00:00Z, or a revision. [default: newest]
    #[arg(long, requires = "from_backup", value_name = "MOMENT", value_parser = moment::parse)]
    to: Option<Goal>,

    /// The cluster's id or the beginning of it, if there are backups of several.
    #[arg(long, requires = "from_backup", value_name = "ID")]
    cluster: Option<String>,

    /// Reads only the backups of this server or series, as `rudder backup list` names them.
    #[arg(long, requires = "from_backup", value_name = "NAME")]
    from_server: Option<String>,

    /// Leaves out the encrypted objects, usually the Secrets. The keys and their passphrase are then not needed.
    #[arg(long, requires = "from_backup")]
    skip_encrypted: bool,

    /// A file with the passphrase that seals the keys in the backups.
    #[arg(long, requires = "from_backup", value_name = "FILE")]
    backup_passphrase_file: Option<PathBuf>,

    /// The URL of the S3 server. [default: Amazon's for the region]
    #[arg(long, requires = "from_backup", value_name = "URL")]
    backup_s3_endpoint: Option<String>,

    /// Puts the bucket's name in front of the endpoint's host name, instead of into the path.
    #[arg(long, requires = "from_backup")]
    backup_s3_virtual_host: bool,

    /// The bucket's region.
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    backup_s3_region: String,

    /// A file with aws_access_key_id and aws_secret_access_key. [default: the variables of these names, in capitals]
    #[arg(long, requires = "from_backup", value_name = "FILE")]
    backup_s3_credentials_file: Option<PathBuf>,

    /// The certificate authority of the S3 server. [default: the system's]
    #[arg(long, requires = "from_backup", value_name = "FILE")]
    backup_s3_ca_file: Option<PathBuf>,
}

impl Options {
    pub fn is_given(&self) -> bool {
        !self.from_backup.is_empty()
    }

    fn source(&self, workspace: &Path) -> SourceOptions {
        SourceOptions {
            data: DataOptions { data_dir: workspace.to_owned() },
            from: self.from_backup.clone(),
            from_server: self.from_server.clone(),
            storage: StorageOptions {
                backup_dir: None,
                backup_passphrase_file: self.backup_passphrase_file.clone(),
                backup_s3: None,
                backup_s3_endpoint: self.backup_s3_endpoint.clone(),
                backup_s3_virtual_host: self.backup_s3_virtual_host,
                backup_s3_region: self.backup_s3_region.clone(),
                backup_s3_credentials_file: self.backup_s3_credentials_file.clone(),
                backup_s3_instance_role: false,
                backup_s3_ca_file: self.backup_s3_ca_file.clone(),
            },
        }
    }
}

pub struct Summary {
    pub revision: i64,
    /// How many objects `--skip-encrypted` has left out.
    pub skipped: usize,
}

/// Decodes a value that [`each_object`] has passed on.
pub fn decode(value: &[u8]) -> anyhow::Result<Object> {
    stored::decode(value)
}

/// Calls `visit`, which may block, with the key and the decrypted value of each object. Temporary files are below
/// `workspace`, and are gone when this returns.
pub async fn each_object(
    options: &Options,
    workspace: &Path,
    stop: &CancellationToken,
    mut visit: impl FnMut(&str, Vec<u8>) -> anyhow::Result<()>,
) -> anyhow::Result<Summary> {
    for place in options.from_backup.iter().filter(|place| !place.starts_with("s3://")) {
        // The collection's own error names the flag of `rudder restore`.
        fs::read_dir(place).with_context(|| format!("--from-backup {place}"))?;
    }
    let goal = options.to.unwrap_or(Goal::Newest);
    let mut backups = Collection::open(&options.source(workspace), false).await?;
    backups.select_cluster(options.cluster.as_deref().unwrap_or_default())?;
    let (series, choice) = backups.choose(goal).await?;
    backups.check_ran_alone(choice.member.cluster)?;
    let scratch = Scratch::new(workspace)?;
    let decryptor = if options.skip_encrypted {
        None
    } else {
        // The newest keys read all older Secrets.
        let newest = backups.newest().map_or(series, |covered| covered.series);
        Some(open_keys(options, newest, &scratch.join("pki")).await.context(WITHOUT_KEYS)?)
    };
    block_in_place(|| {
        let progress = Progress::on_terminal(stop.clone());
        let store = history::state(&choice, series, goal, &scratch.join("state"), &progress);
        progress.end();
        let store = store.map_err(|error| anyhow!(series.explain(&error)))?;
        let mut skipped = 0;
        let mut has_cluster = false;
        each_key(&store, "/registry/", |key, value| {
            ensure!(!stop.is_cancelled(), "interrupted");
            let name = std::str::from_utf8(key)?;
            has_cluster |= name == CLUSTER_KEY;
            let plain = match &decryptor {
                Some(keys) => Handle::current().block_on(keys.decrypt(key, value)).context(WITHOUT_KEYS)?,
                None if value.starts_with(ENCRYPTED.as_bytes()) => {
                    skipped += 1;
                    return Ok(());
                }
                None => value.to_vec(),
            };
            visit(name, plain).with_context(|| name.to_owned())
        })?;
        ensure!(has_cluster, "at that moment this server did not have the cluster yet");
        Ok(Summary { revision: store.revision(), skipped })
    })
}

/// The saved keys are on the disk, in the new directory `pki`, only while they are read.
async fn open_keys(options: &Options, series: &Series, pki: &Path) -> anyhow::Result<Decryptor> {
    let passphrase = keys::read_passphrase(options.backup_passphrase_file.as_deref())?;
    let saved = Keys::load(&series.keys()?, passphrase.as_deref()).map_err(|error| anyhow!(series.explain(&error)))?;
    saved.write_pki(pki)?;
    key_files::recover(pki)?;
    // This refuses a file that was edited. It might name a KMS plugin, which loading it would contact.
    Configuration::of(&KeyFiles::read(pki)?)?;
    let decryptor = Decryptor::open(pki).await?;
    fs::remove_dir_all(pki)?;
    Ok(decryptor)
}
