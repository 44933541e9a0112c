use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use target::{keys, s3, series, testing::server_flags};

use super::*;

/// A server that has its store, and has recorded these flags as the cluster's.
fn recorder(root: &Path, flags: &str) -> DataDir {
    let data_dir = with_store(&root.join("first"));
    Record { version: Some(1), ..Record::of(&server_flags(flags)).unwrap() }.save(&data_dir).unwrap();
    data_dir
}

fn with_store(path: &Path) -> DataDir {
    let data_dir = DataDir::at(path);
    files::write(&data_dir.store_identity(), "", 0o600).unwrap();
    data_dir
}

async fn transfer(from: &DataDir, to: &DataDir) -> anyhow::Result<bool> {
    serde_json::from_value::<Handover>(hand_over(from)?)?.install(to).await
}

fn bucket_flags(root: &Path) -> String {
    fs::write(root.join("passphrase"), "sesame\r\n").unwrap();
    fs::write(root.join("credentials"), "[default]\naws_access_key_id = id\naws_secret_access_key = se/cret").unwrap();
    let root = root.display();
    format!(
        "--backup-s3=s3://bucket --backup-s3-endpoint=http://127.0.0.1:1 --backup-dir={root}/own-disk \
         --backup-s3-credentials-file={root}/credentials --backup-passphrase-file={root}/passphrase"
    )
}

#[tokio::test]
async fn a_bucket_comes_with_its_secrets_and_through_any_server() {
    let root = tempfile::tempdir().unwrap();
    let flags = bucket_flags(root.path());
    let first = recorder(root.path(), &flags);
    let second = with_store(&root.path().join("second"));
    let third = with_store(&root.path().join("third"));
    assert!(transfer(&first, &second).await.unwrap());
    assert!(transfer(&second, &third).await.unwrap());

    let used = in_use(&server_flags(""), &third).storage;
    assert_eq!(used.backup_s3.as_ref().unwrap().bucket, "bucket");
    assert_eq!(used.backup_dir, None);
    assert_eq!(keys::read_passphrase(used.backup_passphrase_file.as_deref()).unwrap().unwrap(), "sesame");
    assert_eq!(s3::access_key_text(&used).unwrap(), s3::access_key_text(&server_flags(&flags).storage).unwrap());
    for file in [used.backup_passphrase_file.unwrap(), used.backup_s3_credentials_file.unwrap()] {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(third.files().contains(&file), "a reset would leave {}", file.display());
    }

    // Only a new passphrase makes the backups begin again, and an unusable one is not handed over.
    fs::write(root.path().join("credentials"), "aws_access_key_id=new\naws_secret_access_key=new").unwrap();
    assert!(!transfer(&first, &second).await.unwrap());
    assert!(s3::access_key_text(&in_use(&server_flags(""), &second).storage).unwrap().unwrap().contains("=new"));
    fs::write(root.path().join("passphrase"), "barley").unwrap();
    assert!(transfer(&first, &second).await.unwrap());
    fs::write(root.path().join("passphrase"), "").unwrap();
    assert!(hand_over(&first).is_err());
}

#[tokio::test]
async fn a_directory_is_used_only_once_it_is_mounted() {
    let root = tempfile::tempdir().unwrap();
    let share = root.path().join("share");
    let first = recorder(root.path(), &format!("--backup-dir={}", share.display()));
    let series = series::current(&first, "first").unwrap();
    let second = with_store(&root.path().join("second"));
    fs::create_dir(&share).unwrap();
    assert!(transfer(&first, &second).await.unwrap_err().to_string().contains("mount it here"));
    assert_eq!(in_use(&server_flags(""), &second).storage.backup_dir, None);

    fs::create_dir(share.join(series)).unwrap();
    transfer(&first, &second).await.unwrap();
    assert_eq!(in_use(&server_flags(""), &second).storage.backup_dir, Some(share));
}

#[tokio::test]
async fn an_inherited_target_outlasts_a_restart_but_not_the_cluster() {
    let root = tempfile::tempdir().unwrap();
    let first = recorder(root.path(), &bucket_flags(root.path()));
    let second = with_store(&root.path().join("second"));
    let starts_with_bucket = async |flags: &str| {
        let own = server_flags(flags);
        prepare(&own, &second).await;
        in_use(&own, &second).storage.backup_s3.is_some()
    };
    transfer(&first, &second).await.unwrap();
    assert!(starts_with_bucket("").await);
    assert!(!starts_with_bucket("--backup-dir=/own").await);

    transfer(&first, &second).await.unwrap();
    disown(&second).unwrap();
    assert!(!starts_with_bucket("").await);

    transfer(&first, &second).await.unwrap();
    fs::remove_file(second.store_identity()).unwrap();
    assert!(!starts_with_bucket("").await);
    let [passphrase, credentials, _] = second.backup_target_files();
    assert!(passphrase.exists());
    assert!(!credentials.exists());
}
