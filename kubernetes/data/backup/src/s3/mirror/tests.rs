//! A server with real backup files, against a bucket in memory whose clock the tests set.

use std::{
    cell::{Cell, RefCell},
    fs,
};

use anyhow::ensure;
use offline::backup::{
    Time,
    archive::{self, Archive},
    base::{base_name, shared_path},
    catalog::{Catalog, Choice, Goal},
    manifest::{BackupFile, BaseManifest, write_json},
    retention,
    segment::{self, ChainId, Entry},
};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use target::{keys::Keys, s3::Listed, series::Info};
use tempfile::TempDir;

use super::*;
use crate::{read_back, s3::verify};

const NAME: &str = "20260101T000000Z-a-00000000";
const DAY: i64 = 86_400;
const WEEK: i64 = 7 * DAY;

#[derive(Default)]
struct State {
    /// The contents of each object, and when it was written.
    objects: BTreeMap<String, (Bytes, i64)>,
    now: i64,
    requests: usize,
    /// The number of the first request whose response is lost. All later ones fail.
    fails_from: Option<usize>,
}

#[derive(Default)]
struct Memory(RefCell<State>);

impl Memory {
    fn request<T>(&self, work: impl FnOnce(&mut State) -> T) -> anyhow::Result<T> {
        let state = &mut *self.0.borrow_mut();
        state.requests += 1;
        ensure!(state.fails_from.is_none_or(|first| state.requests <= first), "the bucket is down");
        let result = work(state);
        ensure!(state.fails_from != Some(state.requests), "the response is lost");
        Ok(result)
    }

    fn count(&self, part: &str) -> usize {
        self.0.borrow().objects.keys().filter(|name| name.contains(part)).count()
    }
}

impl Objects for Memory {
    async fn put(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        self.request(|state| {
            let old = state.objects.insert(name.into(), (bytes.clone(), state.now));
            assert!(old.is_none_or(|(old, _)| bytes.starts_with(&old)), "{name} is overwritten");
        })
    }

    async fn create(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool> {
        self.request(|state| {
            !state.objects.contains_key(name) && state.objects.insert(name.into(), (bytes, state.now)).is_none()
        })
    }

    async fn get(&self, name: &str) -> anyhow::Result<Bytes> {
        self.request(|state| state.objects[name].0.clone())
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.request(|state| drop(state.objects.remove(name)))
    }

    async fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let listed = |(name, (bytes, modified)): (&String, &(Bytes, i64))| Listed {
            name: name.clone(),
            bytes: bytes.len() as u64,
            modified: *modified,
        };
        self.request(|state| state.objects.iter().map(listed).collect())
    }
}

/// The store syncs each file, which is slow on a busy disk.
fn scratch() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for path in series::entries(from).unwrap() {
        let to = to.join(series::name(&path));
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

/// A state of the store: its revision, which is also its index, and a mark that no other state has.
#[derive(Debug, Clone, PartialEq)]
struct Moment(u64, String);

struct Server {
    dir: TempDir,
    mirror: Mirror,
    archive: Archive,
    state: Moment,
    /// The store's clock, which may be set to anything.
    clock: Time,
}

impl Server {
    fn new() -> Self {
        let dir = scratch();
        let series = dir.path().join(NAME);
        let state = Moment(1, "empty".into());
        let archive = Self::begin(&series, &state, Time::default());
        let server = Self { dir, mirror: Mirror::new(series), archive, state, clock: Time::default() };
        server.full_backup();
        server
    }

    fn begin(series: &Path, state: &Moment, began: Time) -> Archive {
        fs::create_dir_all(series.join("a/b/files")).unwrap();
        fs::write(series.join("keys-1.json"), "{}").unwrap();
        let chain = ChainId(rand::random());
        let after_index = state.0;
        let (name, reason) = Default::default();
        let manifest = ChainManifest { format: 1, chain, cluster: 10, member: 11, name, after_index, began, reason };
        Archive::begin(&series.join("a/b"), manifest).unwrap()
    }

    fn new_chain(&mut self) {
        self.archive = Self::begin(&self.mirror.dir, &self.state, self.clock);
        self.full_backup();
    }

    /// Starts from a copy of a disk, as after a crash.
    fn start_from(&self) -> Self {
        let dir = scratch();
        let series = dir.path().join(NAME);
        copy(&self.mirror.dir, &series);
        let (number, chain) = archive::chains(&series.join("a/b")).unwrap().pop().unwrap();
        let archive =
            Archive::resume(&chain, number, &read_json(&chain.join(CHAIN_MANIFEST)).unwrap().unwrap()).unwrap();
        Self { dir, mirror: Mirror::new(series), archive, state: self.state.clone(), clock: self.clock }
    }

    fn write(&mut self, padding: usize) {
        self.state = Moment(self.state.0 + 1, format!("{:x}", rand::random::<u64>()));
        self.clock.unix_ms += 1;
        let index = self.state.0;
        let command = Some((self.state.1.clone() + &" ".repeat(padding)).into());
        let entry = Entry { index, term: 1, revision: index as i64, time: self.clock, command };
        self.archive.append(&[entry]).unwrap().unwrap();
    }

    /// Has a shared file of its own and one that all have. The directory keeps the last two.
    fn full_backup(&self) {
        let member = self.mirror.dir.join("a/b");
        let dir = self.archive.dir().join(base_name(self.state.0));
        let files = [self.state.1.clone(), "common".into()].map(|sha256| {
            fs::write(shared_path(&member, &sha256), &sha256).unwrap();
            let (name, blocks) = Default::default();
            BackupFile { name, is_shared: true, bytes: 0, sha256, blocks, inode: 0, modified_ns: 0 }
        });
        let manifest = BaseManifest {
            format: 1,
            chain: self.archive.chain(),
            cluster: 10,
            member: 11,
            name: self.state.1.clone(),
            pintle_version: String::new(),
            applied_index: self.state.0,
            applied_term: 1,
            revision: self.state.0 as i64,
            compacted_revision: -1,
            time: self.clock,
            files: files.into(),
        };
        if fs::create_dir(&dir).is_ok() {
            fs::write(dir.join("000004.log"), "").unwrap();
            write_json(&dir.join(MANIFEST), &manifest).unwrap();
        }
        retention::prune(&member, 2, self.archive.number()).unwrap();
    }

    /// Returns the number of requests.
    async fn upload(&mut self, bucket: &Memory) -> anyhow::Result<usize> {
        let before = bucket.0.borrow().requests;
        let retention = Retention { age: Duration::from_secs(WEEK as u64), cluster: Some("ours") };
        assert!(self.mirror.update(bucket, &retention).await?.is_some());
        Ok(bucket.0.borrow().requests - before)
    }

    fn wait(&mut self, bucket: &Memory, seconds: i64) {
        bucket.0.borrow_mut().now += seconds;
        // The listing is due.
        self.mirror.known = None;
    }
}

/// What a restore would find in the bucket.
struct Download {
    catalog: Catalog,
    _dir: TempDir,
}

impl Download {
    async fn new(bucket: &Memory) -> Self {
        let scratch = scratch();
        let listing = bucket.list().await.unwrap();
        let dir = scratch.path().join(NAME);
        let stored = group(&listing).remove(NAME).unwrap();
        stored.fetch_index(bucket, &dir).await.unwrap();
        for file in stored.files.keys().filter(|file| rank(file) == 3 || file.ends_with(".sst")) {
            stored.download(bucket, &dir, file).await.unwrap();
        }
        Self { catalog: Catalog::read(&dir).unwrap(), _dir: scratch }
    }

    /// The states that can be restored from a full backup, in order.
    fn replay(Choice { member, chain, base }: Choice<'_>) -> Vec<Moment> {
        assert!(base.manifest.files.iter().all(|file| shared_path(&member.dir, &file.sha256).exists()));
        let mut states = vec![Moment(base.manifest.applied_index, base.manifest.name.clone())];
        for file in &chain.segments {
            for entry in segment::read(&file.path, chain.manifest.chain).unwrap().entries {
                if states.last().is_some_and(|last| last.0 + 1 == entry.index) {
                    states.push(Moment(entry.index, String::from_utf8_lossy(&entry.command.unwrap()).trim().into()));
                }
            }
        }
        states
    }

    fn newest(&self) -> Moment {
        Self::replay(self.catalog.choose(Goal::Newest, None, None).unwrap()).pop().unwrap()
    }

    fn states(&self) -> Vec<Moment> {
        let member = &self.catalog.members[0];
        let bases =
            member.chains.iter().flat_map(|chain| chain.bases.iter().map(move |base| Choice { member, chain, base }));
        bases.flat_map(Self::replay).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_finds_all_problems_with_one_file_on_the_disk() {
    /// Notes the most bytes that were in a directory at the start of a download.
    struct Measured<'a>(&'a Memory, &'a Path, Cell<u64>);
    impl Objects for Measured<'_> {
        async fn put(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
            self.0.put(name, bytes).await
        }
        async fn create(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool> {
            self.0.create(name, bytes).await
        }
        async fn get(&self, name: &str) -> anyhow::Result<Bytes> {
            self.2.set(self.2.get().max(offline::backup::room::size(self.1)));
            self.0.get(name).await
        }
        async fn delete(&self, name: &str) -> anyhow::Result<()> {
            self.0.delete(name).await
        }
        async fn list(&self) -> anyhow::Result<Vec<Listed>> {
            self.0.list().await
        }
    }
    let bucket = Memory::default();
    let mut server = Server::new();
    let noise = |_| format!("{:x}", rand::random::<u128>());
    for index in 2..8 {
        server.archive.complete().unwrap();
        let command = Some((0..20_000).map(noise).collect::<String>().into());
        let entry = Entry { index, term: 1, revision: index as i64, time: server.clock, command };
        server.archive.append(&[entry]).unwrap().unwrap();
    }
    server.upload(&bucket).await.unwrap();
    let scratch = scratch();
    let dir = scratch.path().join(NAME);
    let listing = bucket.list().await.unwrap();
    let stored = group(&listing).remove(NAME).unwrap();
    stored.fetch_index(&bucket, &dir).await.unwrap();
    let catalog = Catalog::read(&dir).unwrap();
    verify::remove_logs(&catalog).unwrap();
    let progress = offline::import::Progress::hidden();
    let measured = Measured(&bucket, &dir, Cell::new(0));
    let run = || tokio::task::block_in_place(|| verify::run(&measured, &stored, &catalog, &progress));

    // The commands and the full backup of this model are not valid, so each file has a problem.
    let found = run().unwrap();
    let local = offline::backup::verify::verify(&server.mirror.dir, &progress).unwrap();
    let relative = |problems: &[String], dir: &Path| problems.join("\n").replace(dir.to_str().unwrap(), "");
    assert_eq!(relative(&found.problems, &dir), relative(&local.problems, &server.mirror.dir));
    assert_eq!(found.entries, 6);
    assert!(measured.2.get() < stored.bytes() / 12, "{} of {} bytes", measured.2.get(), stored.bytes());

    bucket.0.borrow_mut().fails_from = Some(0);
    assert!(run().unwrap_err().to_string().contains("the bucket is down"));
}

#[tokio::test]
async fn no_uploaded_moment_is_lost_before_its_age() {
    for seed in 0..24 {
        let mut random = StdRng::seed_from_u64(seed);
        let bucket = Memory::default();
        let mut server = Server::new();
        server.upload(&bucket).await.unwrap();
        let mut image = server.start_from();
        let mut uploaded = vec![(server.state.clone(), 0)];
        for step in 0..30 {
            match random.random_range(0..9) {
                0 => server = server.start_from(),
                1 => image = server.start_from(),
                2 => server = image.start_from(),
                3 => {
                    fs::remove_dir_all(&server.mirror.dir).unwrap();
                    server.new_chain();
                }
                4 => {
                    server.clock.unix_ms = random.random_range(0..1 << 42);
                    server.new_chain();
                }
                5 | 6 => server.full_backup(),
                _ => server.wait(&bucket, random.random_range(1..10 * DAY)),
            }
            server.write(0);
            let requests = bucket.0.borrow().requests;
            bucket.0.borrow_mut().fails_from = random.random_bool(0.3).then(|| requests + random.random_range(1..12));
            let is_uploaded = server.upload(&bucket).await.is_ok();
            assert!(bucket.0.borrow_mut().fails_from.take().is_some() || is_uploaded, "seed {seed}, step {step}");

            let download = Download::new(&bucket).await;
            let now = bucket.0.borrow().now;
            if is_uploaded {
                assert_eq!(download.newest(), server.state, "seed {seed}, step {step}");
                uploaded.push((server.state.clone(), now));
            }
            let states = download.states();
            for (state, _) in uploaded.iter().filter(|(_, time)| now - time < WEEK) {
                assert!(states.contains(state), "seed {seed}, step {step}: {state:?} is lost");
            }
            assert!(!states.is_empty(), "seed {seed}, step {step}");
        }
        for _ in 0..5 {
            server.wait(&bucket, 2 * WEEK);
            server.write(0);
            server.new_chain();
            server.upload(&bucket).await.unwrap();
        }
        let left = (bucket.count(CHAIN_MANIFEST), bucket.count(".sst"));
        assert!(left.0 <= 3 && left.1 <= 4, "seed {seed}: {left:?} chains and shared files have not expired");
    }
}

#[tokio::test]
async fn a_growing_log_costs_one_request_a_round_and_a_restart_no_copy() {
    let bucket = Memory::default();
    let mut server = Server::new();
    server.upload(&bucket).await.unwrap();
    assert_eq!(server.upload(&bucket).await.unwrap(), 0);
    for _ in 0..12 {
        server.write(64 << 10);
        assert_eq!(server.upload(&bucket).await.unwrap(), 1);
    }
    assert_eq!(bucket.count("/log-"), 3);
    for _ in 0..20 {
        server = server.start_from();
        server.write(0);
        assert!(server.upload(&bucket).await.unwrap() <= 5);
    }
    assert_eq!((bucket.count(CHAIN_MANIFEST), Download::new(&bucket).await.newest()), (1, server.state));
}

#[tokio::test]
async fn a_clone_that_runs_at_the_same_time_overwrites_nothing() {
    let bucket = Memory::default();
    let mut first = Server::new();
    let mut second = first.start_from();
    let mut written = Vec::new();
    for round in 0..4 {
        for server in [&mut first, &mut second] {
            if round > 0 {
                server.write(0);
                written.push(server.state.clone());
            }
            if let Err(error) = server.upload(&bucket).await {
                assert!(error.to_string().contains("cloned"), "{error}");
            }
        }
    }
    let states = Download::new(&bucket).await.states();
    assert!(written.iter().all(|state| states.contains(state)) && bucket.count(CHAIN_MANIFEST) == 2);
}

#[tokio::test]
async fn objects_that_a_lifecycle_rule_deletes_are_uploaded_again() {
    let bucket = Memory::default();
    let mut server = Server::new();
    server.write(0);
    server.upload(&bucket).await.unwrap();
    let all = bucket.0.borrow().objects.clone();
    bucket.0.borrow_mut().objects.retain(|name, _| name.contains("/log-"));
    server.wait(&bucket, 0);
    server.upload(&bucket).await.unwrap();
    assert_eq!(bucket.0.borrow().objects, all);
}

#[tokio::test]
async fn plain_keys_go_as_soon_as_sealed_ones_are_there() {
    let bucket = Memory::default();
    let mut server = Server::new();
    let pki = server.dir.path().join("pki");
    for name in ["ca.crt", "ca.key", "sa.key"] {
        host::files::write(&pki.join(name), name, 0o600).unwrap();
    }
    fs::remove_file(server.mirror.dir.join("keys-1.json")).unwrap();
    for passphrase in [None, Some("sesame")] {
        Keys::read_pki(&pki).unwrap().save(&server.mirror.dir, passphrase).unwrap();
        server.upload(&bucket).await.unwrap();
        let plain = bucket.0.borrow().objects.values().filter(|(bytes, _)| keys::is_plain(bytes)).count();
        assert_eq!((bucket.count("keys-"), plain), (1, usize::from(passphrase.is_none())));
    }
}

#[tokio::test]
async fn ended_series_of_the_same_cluster_go_once_this_one_has_replaced_them() {
    let bucket = Memory::default();
    let mut server = Server::new();
    let all = [("dead", "ours", -WEEK), ("foreign", "other", -WEEK), ("peer", "ours", WEEK)];
    for (server, cluster, time) in all {
        let info = serde_json::to_vec(&Info::new(cluster.into(), server.into())).unwrap();
        let name = format!("20250101T000000Z-{server}-00000000/{INFO_FILE}");
        bucket.0.borrow_mut().objects.insert(name, (info.into(), time));
    }
    // The bucket's time is known from the upload before.
    for (seconds, dead) in [(0, 1), (DAY, 1), (WEEK, 1), (0, 0)] {
        server.wait(&bucket, seconds);
        server.write(0);
        server.upload(&bucket).await.unwrap();
        assert_eq!(all.map(|(server, ..)| bucket.count(server)), [dead, 1, 1]);
    }
}

#[tokio::test]
async fn a_week_reads_each_object_back_once_and_finds_damage() {
    let bucket = Memory::default();
    let mut server = Server::new();
    server.write(0);
    server.upload(&bucket).await.unwrap();
    let pieces = server.mirror.pieces.clone();
    server.write(0);
    server.upload(&bucket).await.unwrap();
    let week = async || {
        let mut found = Vec::new();
        for day in 0..read_back::CYCLE_DAYS {
            found.extend(read_back::in_bucket(&bucket, &pieces, day).await.unwrap());
        }
        found
    };
    bucket.0.borrow_mut().requests = 0;
    assert_eq!(week().await, [""; 0]);
    assert_eq!(bucket.0.borrow().requests, bucket.count(""));

    let name = format!("{NAME}/a/b/files/common.sst");
    bucket.0.borrow_mut().objects.get_mut(&name).unwrap().0 = "cOmmon".into();
    assert_eq!(week().await, [format!("{name} differs from what was uploaded")]);
}
