use std::fs;

use cluster_config::options::ClusterOptions;
use offline::backup::{
    archive::{self, Archive},
    manifest::ChainManifest,
    segment::{ChainId, Entry},
};
use target::testing::{SHARE, add_series, bucket, server_flags, upload};

use super::*;

fn settings(data_dir: &Path, flag: &str, path: &Path) -> Settings {
    let backup = ClusterOptions::parse([flag, path.to_str().unwrap()]).unwrap().backup;
    Settings { backup, data_dir: DataDir::at(data_dir), node_name: Some("a".into()), has_embedded_store: true }
}

fn work(settings: Settings) -> Work {
    let destination = destination(&settings, Destination::link).unwrap();
    // As before the store's start.
    let _ = destination.follow();
    let info = Info::new("ours".into(), "a".into());
    Work {
        settings,
        destination: Destination { cluster: Some("ours".into()), ..destination },
        info,
        progress: Progress::default(),
        changed: Notify::new(),
        is_current: false.into(),
        is_promoted: false.into(),
        started: Instant::now(),
        pieces: Mutex::default(),
    }
}

#[test]
fn nothing_is_uploaded_until_a_new_passphrase_has_sealed_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let passphrase = dir.path().join("passphrase");
    let work = work(settings(dir.path(), "--backup-passphrase-file", &passphrase));
    let pki = work.settings.data_dir.pki();
    let series = work.destination.series().unwrap();
    for name in ["ca.crt", "ca.key", "sa.key"] {
        files::write(&pki.join(name), name, 0o600).unwrap();
    }
    Keys::read_pki(&pki).unwrap().save(&series, None).unwrap();
    let mut state = Directory::default();
    assert!(work.save(&mut state).is_err() && work.check_is_sealed(&series).is_err());
    fs::write(passphrase, "sesame").unwrap();
    work.save(&mut state).unwrap();
    work.check_is_sealed(&series).unwrap();
}

#[tokio::test]
async fn keys_that_change_just_before_the_stop_are_saved() {
    let dir = tempfile::tempdir().unwrap();
    let work = Arc::new(work(settings(dir.path(), "--backup-dir", dir.path())));
    let pki = work.settings.data_dir.pki();
    let series = work.destination.series().unwrap();
    for name in ["ca.crt", "ca.key", "sa.key"] {
        files::write(&pki.join(name), name, 0o600).unwrap();
    }
    let first_save = CancellationToken::new();
    let stop = CancellationToken::new();
    let rotate_and_stop = async {
        first_save.cancelled().await;
        files::write(&pki.join("encryption.json"), "rotated", 0o600).unwrap();
        stop.cancel();
    };
    tokio::join!(work.clone().keep_directory(first_save.clone(), &stop), rotate_and_stop);
    let newest = keys::versions(&series).unwrap().pop().unwrap();
    assert!(Keys::load(&newest, None).unwrap() == Keys::read_pki(&pki).unwrap());
}

#[tokio::test]
async fn a_damaged_series_stays_and_another_begins() {
    let dir = tempfile::tempdir().unwrap();
    let stop = CancellationToken::new();
    let work = work(settings(dir.path(), "--backup-dir", dir.path()));
    let series = work.destination.series().unwrap();
    let (name, reason, began) = Default::default();
    let manifest = ChainManifest {
        format: 1,
        chain: ChainId([1; 16]),
        cluster: 10,
        member: 11,
        name,
        after_index: 0,
        began,
        reason,
    };
    fs::create_dir_all(series.join("a/b")).unwrap();
    let mut log = Archive::begin(&series.join("a/b"), manifest).unwrap();
    log.append(&[Entry { index: 1, term: 1, revision: 1, time: began, command: None }]).unwrap().unwrap();
    log.complete().unwrap();
    work.read_back(&stop).await.unwrap();
    assert_eq!(work.destination.series().unwrap(), series);

    let (_, segment) = archive::segments(log.dir()).unwrap().remove(0);
    let mut bytes = fs::read(&segment).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&segment, bytes).unwrap();
    work.read_back(&stop).await.unwrap_err();
    assert!(segment.exists() && work.destination.series().unwrap() != series);
}

#[test]
fn a_missing_passphrase_file_stops_only_the_first_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings(dir.path(), "--backup-passphrase-file", &dir.path().join("missing"));
    assert!(prepare(&mut settings).is_err());
    files::write(&settings.data_dir.store_identity(), "", 0o600).unwrap();
    prepare(&mut settings).unwrap();
}

#[test]
fn a_target_beside_an_external_store_stops_only_the_first_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings { has_embedded_store: false, ..settings(dir.path(), "--backup-dir", dir.path()) };
    assert!(prepare(&mut settings).is_err());
    files::write(&settings.data_dir.admin_conf(), "", 0o600).unwrap();
    prepare(&mut settings).unwrap();
    assert!(!settings.backup.backup);
}

#[test]
fn backups_go_on_in_the_data_directory_once_their_own_has_stayed_away() {
    let dir = tempfile::tempdir().unwrap();
    let share = dir.path().join("share");
    let work = work(settings(dir.path(), "--backup-dir", &share));
    for name in ["ca.crt", "ca.key", "sa.key"] {
        files::write(&work.settings.data_dir.pki().join(name), name, 0o600).unwrap();
    }
    let mut state = Directory::default();
    let mut save = |mut seen| {
        let is_ok = work.follow_and_save(&mut state, &mut seen).is_ok();
        let series = work.destination.series().unwrap();
        (is_ok, series.starts_with(&share), keys::versions(&series).map_or(0, |all| all.len()))
    };
    fs::remove_dir_all(&share).unwrap();
    fs::write(&share, "").unwrap();
    assert_eq!(save(Instant::now()), (false, true, 0));
    assert_eq!(save(Instant::now() - PATIENCE), (false, false, 1));
    fs::remove_file(&share).unwrap();
    assert_eq!(save(Instant::now()), (true, true, 1));
}

fn with_flags(data_dir: &Path, flags: &str) -> Settings {
    for name in ["ca.crt", "ca.key", "sa.key"] {
        files::write(&DataDir::at(data_dir).pki().join(name), name, 0o600).unwrap();
    }
    Settings { backup: server_flags(flags), ..settings(data_dir, "--backup-dir", data_dir) }
}

#[tokio::test]
async fn a_target_that_needs_a_passphrase_stops_only_the_start_that_creates_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (bucket, s3) = bucket(dir.path()).await;
    for target in [bucket, format!("--backup-dir={}", dir.path().join(SHARE).display())] {
        let data = tempfile::tempdir().unwrap();
        let mut settings = with_flags(data.path(), &target);
        assert!(prepare(&mut settings).unwrap_err().is::<Refused>());
        prepare(&mut with_flags(data.path(), &format!("{target} --backup-without-passphrase"))).unwrap();
        State::default().write(&settings.data_dir).unwrap();
        prepare(&mut settings).unwrap();
    }
    assert_eq!(s3.lock().requests, 0);
}

#[tokio::test]
async fn a_bucket_gets_nothing_without_a_passphrase_unless_it_has_the_keys_already() {
    let dir = tempfile::tempdir().unwrap();
    let (flags, s3) = bucket(dir.path()).await;
    let work = Arc::new(work(with_flags(dir.path(), &flags)));
    work.save(&mut Directory::default()).unwrap();
    let stop = CancellationToken::new();
    stop.cancel();
    let objects_after_an_upload = async || {
        work.keep_bucket(&stop).await;
        s3.lock().objects.len()
    };
    assert_eq!(objects_after_an_upload().await, 0);
    upload(&add_series(&dir.path().join("earlier"), "ours", None), &s3);
    s3.lock().errors = vec![(403, "AccessDenied")];
    assert_eq!(objects_after_an_upload().await, 2);
    assert_eq!(objects_after_an_upload().await, 4);
}

#[test]
fn a_share_gets_nothing_without_a_passphrase_unless_it_has_the_keys_already() {
    let dir = tempfile::tempdir().unwrap();
    let share = dir.path().join(SHARE);
    let passphrase = dir.path().join("passphrase");
    fs::write(&passphrase, "sesame").unwrap();
    // Whether the save is refused, whether the series is on the share, and whether its keys are sealed.
    let start = |flags: &str| {
        let work = work(with_flags(dir.path(), &format!("--backup-dir={} {flags}", share.display())));
        let saved = work.follow_and_save(&mut Directory::default(), &mut Instant::now());
        let series = work.destination.series().unwrap();
        let is_sealed = keys::is_sealed(&keys::versions(&series).unwrap().pop().unwrap()).unwrap();
        (saved.is_err_and(|error| error.is::<Refused>()), series.starts_with(&share), is_sealed)
    };
    assert_eq!(start(""), (true, false, false));
    assert!(!share.exists());
    assert_eq!(start("--backup-without-passphrase"), (false, true, false));
    assert_eq!(start(""), (false, true, false));
    assert_eq!(start(&format!("--backup-passphrase-file={}", passphrase.display())), (false, true, true));
    assert_eq!(start(""), (true, false, false));
    let on_share = keys::versions(&series::list(&share).unwrap()[0]).unwrap();
    assert!(on_share.iter().all(|file| keys::is_sealed(file).unwrap()));
}

#[test]
fn the_clock_of_a_share_does_not_date_the_backups() {
    let skew = Duration::from_secs(300);
    for share_time in [SystemTime::now() - skew, SystemTime::now() + skew] {
        let dir = tempfile::tempdir().unwrap();
        let work = work(with_flags(dir.path(), ""));
        let base = work.destination.series().unwrap().join("a/b/chain-0000000001/base-1");
        fs::create_dir_all(&base).unwrap();
        let write = |time| fs::File::open(&base).unwrap().set_modified(time).unwrap();
        let mut state = Directory::default();
        write(share_time);
        work.save(&mut state).unwrap();

        state.began = Some(SystemTime::now() - STALE);
        let before = SystemTime::now();
        write(share_time + LOG_INTERVAL);
        let complete = work.save(&mut state).unwrap().unwrap();
        assert!((before..=SystemTime::now()).contains(&complete));
        assert_eq!(work.save(&mut state).unwrap(), Some(complete), "the store has added nothing");
    }
}
