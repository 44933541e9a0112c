//! Where a server keeps its backups. Each start records that in the data directory, since a command cannot see the
//! server's flags. The record names the files with the passphrase and the credentials, and has no secret itself.

use std::path::{PathBuf, absolute};

use anyhow::{Context as _, anyhow};
use cluster_config::{
    data_dir::DataDir,
    options::backup::{DEFAULT_REGION, StorageOptions},
};
use host::files;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    dir: Option<PathBuf>,
    passphrase_file: Option<PathBuf>,
    s3: Option<String>,
    s3_endpoint: Option<String>,
    s3_virtual_host: bool,
    s3_region: String,
    s3_credentials_file: Option<PathBuf>,
    s3_instance_role: bool,
    s3_ca_file: Option<PathBuf>,
}

pub fn write(data_dir: &DataDir, flags: &StorageOptions) -> anyhow::Result<()> {
    // A command has another working directory.
    let file = |path: &Option<PathBuf>| path.as_ref().map(absolute).transpose();
    let text = serde_json::to_string_pretty(&Record {
        dir: flags.backup_dir.clone(),
        passphrase_file: file(&flags.backup_passphrase_file)?,
        s3: flags.backup_s3.as_ref().map(ToString::to_string),
        s3_endpoint: flags.backup_s3_endpoint.clone(),
        s3_virtual_host: flags.backup_s3_virtual_host,
        s3_region: flags.backup_s3_region.clone(),
        s3_credentials_file: file(&flags.backup_s3_credentials_file)?,
        s3_instance_role: flags.backup_s3_instance_role,
        s3_ca_file: file(&flags.backup_s3_ca_file)?,
    })?;
    let path = data_dir.backup_target();
    if files::read_if_exists(&path).ok().flatten().as_ref() != Some(&text) {
        // On a full disk, no record is better than a wrong one.
        files::remove(&path)?;
        files::write(&path, &text, 0o600)?;
    }
    Ok(())
}

/// The server's directory and bucket, with its other settings as far as `given` has none. `None` without a record.
pub fn read(data_dir: &DataDir, given: &StorageOptions) -> anyhow::Result<Option<StorageOptions>> {
    let path = data_dir.backup_target();
    let given = given.clone();
    let Some(text) = files::read_if_exists(&path)? else { return Ok(None) };
    let record: Record = serde_json::from_str(&text).with_context(|| path.display().to_string())?;
    let bucket = record.s3.map(|url| url.parse()).transpose();
    let has_region = given.backup_s3_region != DEFAULT_REGION;
    Ok(Some(StorageOptions {
        backup_dir: record.dir,
        backup_passphrase_file: given.backup_passphrase_file.or(record.passphrase_file),
        backup_s3: bucket.map_err(|why| anyhow!("{}: {why}", path.display()))?,
        backup_s3_endpoint: given.backup_s3_endpoint.or(record.s3_endpoint),
        backup_s3_virtual_host: given.backup_s3_virtual_host || record.s3_virtual_host,
        backup_s3_region: if has_region { given.backup_s3_region } else { record.s3_region },
        backup_s3_credentials_file: given.backup_s3_credentials_file.or(record.s3_credentials_file),
        backup_s3_instance_role: given.backup_s3_instance_role || record.s3_instance_role,
        backup_s3_ca_file: given.backup_s3_ca_file.or(record.s3_ca_file),
    }))
}

#[cfg(test)]
mod tests {
    use cluster_config::options::DataOptions;

    use super::*;
    use crate::{s3::tests::options, source::SourceOptions};

    fn flags(text: &str) -> StorageOptions {
        options(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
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
        write(&data_dir, &flags(server)).unwrap();
        assert_eq!(used("", &[]).unwrap(), expected(server));
        assert_eq!(used("--backup-passphrase-file=/new", &[]).unwrap(), expected(&server.replace("/old", "/new")));
        // The server's credentials are not sent to another bucket.
        assert_eq!(used("--backup-s3=s3://other", &[]).unwrap(), expected("--backup-s3=s3://other"));
        assert_eq!(used("", &["s3://other"]).unwrap(), expected(""));

        files::write(&data_dir.backup_target(), "{", 0o600).unwrap();
        assert!(used("", &[]).unwrap_err().to_string().contains("--backup-dir"));
        assert_eq!(used("--backup-dir=/b", &[]).unwrap(), expected("--backup-dir=/b"));
        write(&data_dir, &flags("")).unwrap();
        assert_eq!(used("", &[]).unwrap(), expected(""));
    }
}
