#[path = "../../../../rudder/tests/servers/backups/s3_mock.rs"]
mod s3_mock;

use std::{io::Write as _, sync::Arc};

use clap::{Args as _, FromArgMatches as _};
use cluster_config::options::backup::StorageOptions;
use offline::backup::{Time, manifest::write_json, segment::ChainId};
use parking_lot::Mutex;

use super::*;

const NAME: &str = "20260101T000000Z-a-00000000";
const WEEK: Duration = Duration::from_secs(7 * 86_400);

struct Fixture {
    dir: tempfile::TempDir,
    server: Arc<Mutex<s3_mock::State>>,
    bucket: Bucket,
    mirror: Mirror,
}

impl Fixture {
    /// A series with a full backup and the beginning of a log.
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let credentials = dir.path().join("credentials");
        fs::write(&credentials, "aws_access_key_id=a\naws_secret_access_key=b").unwrap();
        let flags = [
            format!("--backup-s3-endpoint=http://{}", listener.local_addr().unwrap()),
            format!("--backup-s3-credentials-file={}", credentials.display()),
        ];
        let matches = StorageOptions::augment_args(clap::Command::new("").no_binary_name(true)).get_matches_from(flags);
        let options = StorageOptions::from_arg_matches(&matches).unwrap();
        let bucket = Bucket::new(&"s3://bucket/p".parse().unwrap(), &options).unwrap();
        let fixture =
            Self { mirror: Mirror::new(dir.path().join(NAME)), dir, server: s3_mock::serve(listener), bucket };
        fixture.begin(1000);
        fixture
    }

    fn begin(&self, began: i64) {
        for file in ["keys-1.json", "a/b/files/1.sst", "a/b/chain-1/base-1/manifest.json", "a/b/chain-1/log-1.log"] {
            self.append(file, b"x");
        }
        let (chain, began) = (ChainId([1; 16]), Time { unix_ms: began });
        let (name, reason) = Default::default();
        let manifest = ChainManifest { format: 1, chain, cluster: 10, member: 11, name, after_index: 0, began, reason };
        write_json(&self.mirror.dir.join("a/b/chain-1/chain.json"), &manifest).unwrap();
    }

    fn append(&self, file: &str, bytes: &[u8]) {
        let path = self.mirror.dir.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::options().create(true).append(true).open(path).unwrap().write_all(bytes).unwrap();
    }

    /// Returns the number of requests.
    async fn update(&mut self) -> anyhow::Result<usize> {
        let before = self.server.lock().requests;
        self.mirror.update(&self.bucket, &Info::new("ours".into(), "a".into()), Some(WEEK)).await?;
        Ok(self.server.lock().requests - before)
    }

    fn count(&self, part: &str) -> usize {
        self.server.lock().objects.keys().filter(|name| name.contains(part)).count()
    }

    async fn assert_log_is_equal(&self) {
        let copy = tempfile::tempdir_in(&self.dir).unwrap();
        let (listing, dir) = (self.bucket.list("").await.unwrap(), copy.path().join(NAME));
        group(&listing)[NAME].fetch(&self.bucket, &dir, |_| true).await.unwrap();
        let original = fs::read(self.mirror.dir.join("a/b/chain-1/log-1.log")).unwrap();
        assert!(fs::read(dir.join("a/b/chain-1000/log-1.log")).unwrap() == original);
    }
}

#[tokio::test]
async fn a_growing_log_costs_one_request_a_round_and_few_objects() {
    let mut test = Fixture::new().await;
    test.update().await.unwrap();
    assert_eq!(test.update().await.unwrap(), 0);
    for round in 0..12 {
        test.append("a/b/chain-1/log-1.log", &vec![round; 64 << 10]);
        assert_eq!(test.update().await.unwrap(), 1);
    }
    assert_eq!(test.count("log-1.log"), 3);
    test.assert_log_is_equal().await;

    // After a crash the store cuts off a torn record, and completes the segment.
    let log = File::options().write(true).open(test.mirror.dir.join("a/b/chain-1/log-1.log")).unwrap();
    log.set_len(600 << 10).unwrap();
    test.append("a/b/chain-1/log-1.json", b"{}");
    test.update().await.unwrap();
    assert_eq!(test.count("log-1.log"), 1);
    test.assert_log_is_equal().await;
}

#[tokio::test]
async fn the_bucket_has_a_full_backup_wherever_an_update_fails() {
    let mut test = Fixture::new().await;
    test.update().await.unwrap();
    fs::remove_dir_all(&test.mirror.dir).unwrap();
    assert_eq!(test.update().await.unwrap(), 0, "an emptied directory deletes nothing");
    test.begin(2000);
    for allowed in 1.. {
        let next = test.server.lock().requests + allowed;
        test.server.lock().fails_from = Some(next);
        let is_done = test.update().await.is_ok();
        let is_whole = |chain: &str| test.count(chain) == 3;
        assert!(is_whole("chain-1000") || is_whole("chain-2000"));
        if is_done {
            break;
        }
    }
    assert_eq!((test.count("chain-1000"), test.count("chain-2000")), (0, 3));
}

#[tokio::test]
async fn only_ended_series_of_the_same_cluster_are_deleted() {
    let mut test = Fixture::new().await;
    for (server, cluster, age) in
        [("dead", "ours", 2 * WEEK), ("foreign", "other", 2 * WEEK), ("peer", "ours", WEEK / 2)]
    {
        let info = serde_json::to_vec(&Info::new(cluster.into(), server.into())).unwrap();
        let name = format!("p/20250101T000000Z-{server}-00000000/{INFO_FILE}");
        test.server.lock().objects.insert(name, (info.into(), OffsetDateTime::now_utc() - age));
    }
    test.update().await.unwrap();
    assert_eq!(["dead", "foreign", "peer"].map(|server| test.count(server)), [0, 1, 1]);
}
