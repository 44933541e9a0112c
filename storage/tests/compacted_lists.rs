//! Lists over versions that are compacted, but that RocksDB has not dropped yet.

mod common;

use std::time::{Duration, Instant};

use common::Bench;
use proptest::{collection::vec, prelude::*};
use proto::{
    command::command::Op,
    etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse},
};

fn put(key: u8) -> Op {
    Op::Put(PutRequest { key: vec![b'k', key].into(), value: "value".into(), ..Default::default() })
}

fn list(bench: &Bench, revision: i64) -> RangeResponse {
    bench.range(&RangeRequest { key: "k".into(), range_end: "l".into(), revision, ..Default::default() }).unwrap()
}

/// Adds a revision, and returns the one before it.
fn past_revision(bench: &mut Bench) -> i64 {
    bench.apply(put(0));
    list(bench, 0).header.unwrap().revision - 1
}

fn compact(bench: &mut Bench, revision: i64) {
    bench.apply(Op::Compact(CompactionRequest { revision, ..Default::default() }));
    futures::executor::block_on(bench.store.wait_compacted(revision)).unwrap();
}

#[test]
fn listing_often_updated_keys_stays_cheap_after_a_compaction() {
    let mut bench = Bench::new();
    bench.apply_all((0..12).cycle().take(36_000).map(put));
    let past = past_revision(&mut bench);
    // The fastest of many, because other work may share the processor.
    let time = |bench: &Bench| -> Duration {
        let once = |_| {
            let began = Instant::now();
            assert_eq!([0, past].map(|revision| list(bench, revision).kvs.len()), [12; 2]);
            began.elapsed()
        };
        (0..30).map(once).min().unwrap()
    };
    let before = time(&bench);
    compact(&mut bench, past);
    let after = time(&bench);
    assert!(after < 5 * before, "{before:?} before, {after:?} after");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_compaction_changes_no_list(keys in vec((1..30usize, prop::bool::weighted(0.2)), 1..40), reopens: bool) {
        let mut bench = Bench::new();
        for (key, (versions, is_deleted)) in (0u8..).zip(keys) {
            let delete = Op::DeleteRange(DeleteRangeRequest { key: vec![b'k', key].into(), ..Default::default() });
            bench.apply_all(vec![put(key); versions].into_iter().chain(is_deleted.then_some(delete)));
        }
        let past = past_revision(&mut bench);
        let before = [0, past].map(|revision| list(&bench, revision));
        if reopens {
            bench.reopen();
        }
        compact(&mut bench, past);
        prop_assert_eq!([0, past].map(|revision| list(&bench, revision)), before);
    }
}
