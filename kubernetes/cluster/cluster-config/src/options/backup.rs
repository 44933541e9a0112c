//! The flags of backups.

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction, Args, builder::BoolishValueParser};

use super::s3_location::Location;
use crate::data_dir::DataDir;

/// With less, a busy minute would push out everything else.
const MIN_SIZE: i64 = 64 << 20;
pub const DEFAULT_REGION: &str = "us-east-1";

/// The backup settings of a server.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// Backs up the embedded store and the keys continuously; --backup=false turns it off.
    #[arg(
        long, env = "RUDDER_BACKUP", default_value = "true", value_name = "BOOL", action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new()
    )]
    pub backup: bool,

    /// Set on a server that may be a clone. Unlike `--backup=false`, it also refuses the copies that commands ask for.
    #[arg(skip)]
    pub is_paused: bool,

    /// Set on a trial whose settings name its original's target, which it only reads.
    #[arg(skip)]
    pub is_withheld: bool,

    /// For how many days every moment stays restorable.
    #[arg(long, env = "RUDDER_BACKUP_KEEP", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    pub backup_keep: u16,

    /// The size limit of this server's backup directory. The oldest are removed early to stay below it.
    #[arg(long, env = "RUDDER_BACKUP_MAX_SIZE", default_value = "4Gi", value_parser = size)]
    pub backup_max_size: u64,

    /// How often new backup data is uploaded to S3.
    #[arg(long, env = "RUDDER_BACKUP_S3_INTERVAL", default_value = "1m", value_parser = interval)]
    pub backup_s3_interval: Duration,

    /// How often each local volume is backed up to --backup-s3, or else to --backup-dir if that is given; 0 turns it
    /// off.
    #[arg(long, env = "RUDDER_BACKUP_VOLUMES_INTERVAL", default_value = "1h", value_parser = volumes_interval)]
    pub backup_volumes_interval: Duration,

    /// Backs up without a passphrase to a bucket, or to a directory whose permissions do not take effect. Whoever can
    /// read it gets the cluster's keys.
    #[arg(
        long, env = "RUDDER_BACKUP_WITHOUT_PASSPHRASE", default_value = "false", value_name = "BOOL", action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new()
    )]
    pub backup_without_passphrase: bool,

    #[command(flatten)]
    pub storage: StorageOptions,
}

/// Where the backups are, for servers and for the commands that read them.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct StorageOptions {
    /// The directory of the backups. Servers may share it. [default: <data-dir>/backups]
    #[arg(long, env = "RUDDER_BACKUP_DIR", value_parser = |path: &str| std::path::absolute(path))]
    pub backup_dir: Option<PathBuf>,

    /// A file with the passphrase that seals the keys in the backups. A bucket or an SMB share needs one.
    #[arg(long, env = "RUDDER_BACKUP_PASSPHRASE_FILE")]
    pub backup_passphrase_file: Option<PathBuf>,

    /// The bucket that holds a copy of the backups, as in s3://bucket/prefix. Servers may share it.
    #[arg(long, env = "RUDDER_BACKUP_S3")]
    pub backup_s3: Option<Location>,

    /// The URL of the S3 server. [default: Amazon's for the region]
    #[arg(long, env = "RUDDER_BACKUP_S3_ENDPOINT")]
    pub backup_s3_endpoint: Option<String>,

    /// Puts the bucket's name in front of the endpoint's host name, instead of into the path.
    #[arg(
        long, env = "RUDDER_BACKUP_S3_VIRTUAL_HOST", default_value = "false", value_name = "BOOL", action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new()
    )]
    pub backup_s3_virtual_host: bool,

    /// The bucket's region.
    #[arg(long, env = "RUDDER_BACKUP_S3_REGION", default_value = DEFAULT_REGION)]
    pub backup_s3_region: String,

    /// A file with aws_access_key_id and aws_secret_access_key. [default: the variables of these names, in capitals]
    #[arg(long, env = "RUDDER_BACKUP_S3_CREDENTIALS_FILE")]
    pub backup_s3_credentials_file: Option<PathBuf>,

    /// Gets credentials from the metadata service of this EC2 instance, if no others are given.
    #[arg(
        long, env = "RUDDER_BACKUP_S3_INSTANCE_ROLE", default_value = "false", value_name = "BOOL", action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new()
    )]
    pub backup_s3_instance_role: bool,

    /// The certificate authority of the S3 server. [default: the system's]
    #[arg(long, env = "RUDDER_BACKUP_S3_CA_FILE")]
    pub backup_s3_ca_file: Option<PathBuf>,
}

impl StorageOptions {
    pub fn dir(&self, data_dir: &DataDir) -> PathBuf {
        self.backup_dir.clone().unwrap_or_else(|| data_dir.backups())
    }
}

fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = text.parse::<schema::Quantity>().map(|size| size.value());
    bytes.ok().filter(|bytes| *bytes >= MIN_SIZE).map(|bytes| bytes as u64).ok_or("at least 64Mi, as in 500Mi or 4Gi")
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    super::parse_duration(text).ok().filter(|time| time.as_secs() >= 1).ok_or("at least 1s, as in 30s or 5m")
}

fn volumes_interval(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| time.is_zero() || (1..=366 * 86_400).contains(&time.as_secs());
    super::parse_duration(text).ok().filter(is_valid).ok_or("0, or between 1s and a year, as in 15m or 6h")
}
