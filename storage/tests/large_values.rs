//! Values that are large enough for a blob file.

mod common;

use std::{collections::BTreeMap, fs, path::Path};

use bytes::Bytes;
use common::Bench;
use proto::{
    command::command::Op,
    etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest},
};
use rand::{Rng as _, RngCore as _, SeedableRng as _, rngs::SmallRng};
use storage::{Defragmented, StorageError};
use tempfile::TempDir;

const LARGE_BYTES: usize = 256 << 10;
/// More than the tables and the manifest of these tests take, and less than one large value.
const OVERHEAD_BYTES: u64 = 200 << 10;

fn put(key: u16, value: Bytes) -> Op {
    Op::Put(PutRequest { key: key.to_be_bytes().to_vec().into(), value, ..Default::default() })
}

/// It does not compress.
fn large_value(random: &mut SmallRng) -> Bytes {
    let mut value = vec![0; random.random_range(LARGE_BYTES..2 * LARGE_BYTES)];
    random.fill_bytes(&mut value);
    value.into()
}

fn values(bench: &Bench) -> Vec<Bytes> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    bench.range(&all).unwrap().kvs.into_iter().map(|kv| kv.value).collect()
}

/// Makes a checkpoint in `dir`, and returns the sizes of its files by name.
fn checkpoint(bench: &Bench, dir: &Path) -> BTreeMap<String, u64> {
    bench.store.checkpoint(dir).unwrap();
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let files = entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().len()));
    files.filter(|(name, _)| !name.starts_with("OPTIONS")).collect()
}

#[test]
fn the_space_of_compacted_values_is_freed_without_writing_the_others_again() {
    for seed in 0..4 {
        let mut random = SmallRng::seed_from_u64(seed);
        let (mut bench, dir, mut living) = (Bench::new(), TempDir::new().unwrap(), BTreeMap::new());
        for _ in 0..40 {
            let key: u16 = random.random_range(0..12);
            if random.random_bool(0.2) {
                let request = DeleteRangeRequest { key: key.to_be_bytes().to_vec().into(), ..Default::default() };
                bench.apply(Op::DeleteRange(request));
                living.remove(&key);
            } else {
                let value = if random.random_bool(0.2) { "small".into() } else { large_value(&mut random) };
                bench.apply(put(key, value.clone()));
                living.insert(key, value);
            }
            if random.random_bool(0.2) {
                bench.store.flush().unwrap();
            }
        }
        let before = checkpoint(&bench, &dir.path().join("before"));

        let revision = bench.store.revision();
        bench.apply(Op::Compact(CompactionRequest { revision, ..Default::default() }));
        futures::executor::block_on(bench.store.wait_compacted(revision)).unwrap();
        assert_eq!(bench.store.defragment(|| true).unwrap(), Defragmented::Whole);
        let after = checkpoint(&bench, &dir.path().join("after"));

        let written: u64 = after.iter().filter(|(name, _)| !before.contains_key(*name)).map(|(_, bytes)| bytes).sum();
        assert!(written < OVERHEAD_BYTES, "seed {seed}: {written} bytes were written");
        let living_bytes: u64 = living.values().map(|value| value.len() as u64).sum();
        let size = bench.store.size().unwrap();
        for bytes in [after.values().sum(), size.on_disk as u64, size.in_use as u64] {
            let expected = living_bytes..living_bytes + OVERHEAD_BYTES;
            assert!(expected.contains(&bytes), "seed {seed}: {bytes} bytes for values of {living_bytes}");
        }

        let other = Bench::new();
        other.store.install_checkpoint(&dir.path().join("after")).unwrap();
        bench.reopen();
        for bench in [bench, other] {
            assert!(values(&bench).iter().eq(living.values()), "seed {seed}");
        }
    }
}

#[test]
fn a_damaged_or_missing_value_fails_the_verification() {
    let mut random = SmallRng::seed_from_u64(0);
    let (mut bench, dir) = (Bench::new(), TempDir::new().unwrap());
    bench.apply(put(1, large_value(&mut random)));
    let dir = dir.path().join("checkpoint");
    let (name, _) = checkpoint(&bench, &dir).into_iter().max_by_key(|(_, bytes)| *bytes).unwrap();
    drop(bench);
    let verify = || storage::verify_checkpoint(&dir, &|| true);
    verify().unwrap();

    let intact = fs::read(dir.join(&name)).unwrap();
    for _ in 0..20 {
        let mut damaged = intact.clone();
        let at = random.random_range(0..LARGE_BYTES);
        damaged[at] ^= 1 << random.random_range(0..8);
        fs::write(dir.join(&name), damaged).unwrap();
        assert!(matches!(verify(), Err(StorageError::Damaged { .. })), "byte {at}");
    }
    fs::remove_file(dir.join(&name)).unwrap();
    let error = verify().unwrap_err().to_string();
    assert!(error.contains(&name), "{error}");
}

#[test]
fn a_store_may_have_more_large_values_than_the_process_may_open_files() {
    const FILES_MAX: u16 = 256;
    let limit = libc::rlimit { rlim_cur: FILES_MAX.into(), rlim_max: FILES_MAX.into() };
    // SAFETY: the struct is readable. The limit leaves enough to the other tests in this file.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }, 0);
    let (mut bench, dir) = (Bench::new(), TempDir::new().unwrap());
    let value = Bytes::from(vec![7; LARGE_BYTES]);
    bench.apply_all((0..FILES_MAX).map(|key| put(key, value.clone())));
    let dir = dir.path().join("checkpoint");
    assert!(checkpoint(&bench, &dir).len() > FILES_MAX.into());
    bench.store.hash_kv(0).unwrap();
    storage::verify_checkpoint(&dir, &|| true).unwrap();
}
