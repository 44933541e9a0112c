//! `backup-target.json`: the backup settings that this server uses. Commands read it, since they cannot see the server's
//! flags. A server that uses the cluster's target reads it before its store starts.
//!
//! The record names the files with the passphrase and the credentials, and has no secret itself.

use std::{
    path::{PathBuf, absolute},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use cluster_config::{
    data_dir::DataDir,
    options::backup::{DEFAULT_REGION, Options, StorageOptions},
};
use host::files;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub dir: Option<PathBuf>,
    pub passphrase_file: Option<PathBuf>,
    #[serde(default)]
    pub without_passphrase: bool,
    pub s3: Option<String>,
    pub s3_endpoint: Option<String>,
    pub s3_virtual_host: bool,
    pub s3_region: String,
    pub s3_credentials_file: Option<PathBuf>,
    pub s3_instance_role: bool,
    pub s3_ca_file: Option<PathBuf>,
    #[serde(default)]
    pub schedule: Schedule,
    /// When the cluster recorded these settings, in Unix milliseconds. `None` if it has not.
    pub version: Option<i64>,
    /// Whether the settings came from another server, and not from this one's flags.
    #[serde(default)]
    pub is_inherited: bool,
}

/// How often backups are made, and how many are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    keep_days: u16,
    max_bytes: u64,
    s3_interval: Duration,
    volumes_interval: Duration,
}

/// The defaults of the flags.
impl Default for Schedule {
    fn default() -> Self {
        Self {
            keep_days: 7,
            max_bytes: 4 << 30,
            s3_interval: Duration::from_secs(60),
            volumes_interval: Duration::from_secs(3600),
        }
    }
}

impl Record {
    pub fn of(flags: &Options) -> anyhow::Result<Self> {
        let storage = &flags.storage;
        // A command has another working directory.
        let file = |path: &Option<PathBuf>| path.as_ref().map(absolute).transpose();
        Ok(Self {
            dir: storage.backup_dir.clone(),
            passphrase_file: file(&storage.backup_passphrase_file)?,
            without_passphrase: flags.backup_without_passphrase,
            s3: storage.backup_s3.as_ref().map(ToString::to_string),
            s3_endpoint: storage.backup_s3_endpoint.clone(),
            s3_virtual_host: storage.backup_s3_virtual_host,
            s3_region: storage.backup_s3_region.clone(),
            s3_credentials_file: file(&storage.backup_s3_credentials_file)?,
            s3_instance_role: storage.backup_s3_instance_role,
            s3_ca_file: file(&storage.backup_s3_ca_file)?,
            schedule: Schedule {
                keep_days: flags.backup_keep,
                max_bytes: flags.backup_max_size,
                s3_interval: flags.backup_s3_interval,
                volumes_interval: flags.backup_volumes_interval,
            },
            version: None,
            is_inherited: false,
        })
    }

    pub fn load(data_dir: &DataDir) -> anyhow::Result<Option<Self>> {
        let path = data_dir.backup_target();
        let parse = |text: String| serde_json::from_str(&text).with_context(|| path.display().to_string());
        files::read_if_exists(&path)?.map(parse).transpose()
    }

    pub fn save(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)?;
        let path = data_dir.backup_target();
        if files::read_if_exists(&path).ok().flatten().as_ref() == Some(&text) {
            return Ok(());
        }
        let written = files::write(&path, &text, 0o600);
        if written.is_err() {
            // On a full disk, no record is better than a wrong one.
            files::remove(&path)?;
        }
        Ok(written?)
    }

    /// The bucket, or else the directory.
    pub fn target(&self) -> Option<String> {
        self.s3.clone().or_else(|| self.dir.as_ref().map(|dir| dir.display().to_string()))
    }

    /// The recorded directory and bucket, with the other recorded settings as far as `given` has the defaults.
    pub fn complete(&self, given: &Options) -> anyhow::Result<Options> {
        let recorded = self.schedule;
        let default = Schedule::default();
        Ok(Options {
            backup_keep: given_or(given.backup_keep, default.keep_days, recorded.keep_days),
            backup_max_size: given_or(given.backup_max_size, default.max_bytes, recorded.max_bytes),
            backup_s3_interval: given_or(given.backup_s3_interval, default.s3_interval, recorded.s3_interval),
            backup_volumes_interval: given_or(
                given.backup_volumes_interval,
                default.volumes_interval,
                recorded.volumes_interval,
            ),
            backup_without_passphrase: given.backup_without_passphrase || self.without_passphrase,
            storage: self.complete_storage(&given.storage)?,
            ..given.clone()
        })
    }

    pub fn storage(&self) -> anyhow::Result<StorageOptions> {
        let record = self.clone();
        let bucket = record.s3.map(|url| url.parse()).transpose();
        Ok(StorageOptions {
            backup_dir: record.dir,
            backup_passphrase_file: record.passphrase_file,
            backup_s3: bucket.map_err(|why| anyhow!("the recorded bucket is invalid: {why}"))?,
            backup_s3_endpoint: record.s3_endpoint,
            backup_s3_virtual_host: record.s3_virtual_host,
            backup_s3_region: record.s3_region,
            backup_s3_credentials_file: record.s3_credentials_file,
            backup_s3_instance_role: record.s3_instance_role,
            backup_s3_ca_file: record.s3_ca_file,
        })
    }

    fn complete_storage(&self, given: &StorageOptions) -> anyhow::Result<StorageOptions> {
        let given = given.clone();
        let recorded = self.storage()?;
        Ok(StorageOptions {
            backup_passphrase_file: given.backup_passphrase_file.or(recorded.backup_passphrase_file),
            backup_s3_endpoint: given.backup_s3_endpoint.or(recorded.backup_s3_endpoint),
            backup_s3_virtual_host: given.backup_s3_virtual_host || recorded.backup_s3_virtual_host,
            backup_s3_region: given_or(given.backup_s3_region, DEFAULT_REGION.into(), recorded.backup_s3_region),
            backup_s3_credentials_file: given.backup_s3_credentials_file.or(recorded.backup_s3_credentials_file),
            backup_s3_instance_role: given.backup_s3_instance_role || recorded.backup_s3_instance_role,
            backup_s3_ca_file: given.backup_s3_ca_file.or(recorded.backup_s3_ca_file),
            ..recorded
        })
    }
}

fn given_or<T: PartialEq>(given: T, default: T, recorded: T) -> T {
    if given == default { recorded } else { given }
}

/// The server's directory and bucket, with its other settings as far as `given` has none. `None` without a record.
pub fn read(data_dir: &DataDir, given: &StorageOptions) -> anyhow::Result<Option<StorageOptions>> {
    Record::load(data_dir)?.map(|record| record.complete_storage(given)).transpose()
}

#[cfg(test)]
mod tests {
    use cluster_config::options::DataOptions;

    use super::*;
    use crate::{source::SourceOptions, testing::server_flags};

    fn flags(text: &str) -> StorageOptions {
        server_flags(text).storage
    }

    #[test]
    fn a_server_takes_each_recorded_setting_that_it_was_not_given() {
        let recorded = "--backup-dir=/b --backup-keep=30 --backup-max-size=1Gi --backup-s3-interval=5s \
                        --backup-volumes-interval=0 --backup-passphrase-file=/old --backup-without-passphrase";
        let record = Record::of(&server_flags(recorded)).unwrap();
        let used = |given: &str| format!("{:?}", record.complete(&server_flags(given)).unwrap());
        let expected = |text: &str| format!("{:?}", server_flags(text));
        assert_eq!(used(""), expected(recorded));
        assert_eq!(used("--backup-keep=60"), expected(&recorded.replace("=30", "=60")));
        assert_eq!(used("--backup-passphrase-file=/new"), expected(&recorded.replace("/old", "/new")));
        assert_eq!(used("--backup=false"), expected(&format!("{recorded} --backup=false")));
    }

    #[test]
    fn the_record_of_an_earlier_release_is_read() {
        let text = r#"{"dir": "/b", "passphraseFile": null, "s3": null, "s3Endpoint": null, "s3VirtualHost": false,
                       "s3Region": "us-east-1", "s3CredentialsFile": null, "s3InstanceRole": false, "s3CaFile": null}"#;
        let record: Record = serde_json::from_str(text).unwrap();
        assert_eq!(record, Record::of(&server_flags("--backup-dir=/b")).unwrap());
    }

    #[test]
    fn a_command_that_names_no_place_gets_the_servers() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        let used = |given: &str, from: &[&str]| {
            let data = DataOptions { data_dir: dir.path().into() };
            let from = from.iter().map(|place| (*place).into());
            let source = SourceOptions { data, from: from.collect(), from_server: None, storage: flags(given) };
            source.or_recorded().map(|source| format!("{:?}", source.storage))
        };
        let expected = |text: &str| format!("{:?}", flags(text));
        assert_eq!(used("", &[]).unwrap(), expected(""));

        let server = "--backup-dir=/b --backup-s3=s3://b/p --backup-s3-endpoint=http://s3 --backup-s3-region=r \
                      --backup-s3-virtual-host --backup-s3-credentials-file=/c --backup-s3-ca-file=/a \
                      --backup-s3-instance-role --backup-passphrase-file=/old";
        Record::of(&server_flags(server)).unwrap().save(&data_dir).unwrap();
        assert_eq!(used("", &[]).unwrap(), expected(server));
        assert_eq!(used("--backup-passphrase-file=/new", &[]).unwrap(), expected(&server.replace("/old", "/new")));
        // The server's credentials are not sent to another bucket.
        assert_eq!(used("--backup-s3=s3://other", &[]).unwrap(), expected("--backup-s3=s3://other"));
        assert_eq!(used("", &["s3://other"]).unwrap(), expected(""));

        files::write(&data_dir.backup_target(), "{", 0o600).unwrap();
        assert!(used("", &[]).unwrap_err().to_string().contains("--backup-dir"));
        assert_eq!(used("--backup-dir=/b", &[]).unwrap(), expected("--backup-dir=/b"));
        Record::of(&server_flags("")).unwrap().save(&data_dir).unwrap();
        assert_eq!(used("", &[]).unwrap(), expected(""));
    }
}
