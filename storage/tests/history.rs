//! The history of one key: every version that is not forgotten, newest first, and no other key's.

mod common;

use common::Bench;
use proto::{
    command::command::Op,
    etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest},
};

fn put(key: &'static str, value: &'static str) -> Op {
    Op::Put(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
}

fn delete(key: &'static str) -> Op {
    Op::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })
}

/// Revisions with values, `-` for a delete.
fn shown(bench: &Bench, key: &[u8], before: i64, limit: usize) -> (String, bool) {
    let (versions, more) = bench.store.history(key, before, limit).unwrap();
    let one = |version: &storage::Version| {
        let value = version.kv.as_ref().map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
        format!("{}={}", version.revision.main, value.unwrap_or_else(|| "-".into()))
    };
    (versions.iter().map(one).collect::<Vec<_>>().join(" "), more)
}

#[test]
fn a_keys_versions_come_newest_first_page_by_page() {
    let mut bench = Bench::new();
    bench.apply_all([put("a", "1"), put("ab", "x"), put("a", "2"), delete("a"), put("a", "3"), put("a\0", "y")]);
    assert_eq!(shown(&bench, b"a", 0, 10), ("6=3 5=- 4=2 2=1".into(), false));
    assert_eq!(shown(&bench, b"a", 0, 2), ("6=3 5=-".into(), true));
    assert_eq!(shown(&bench, b"a", 5, 2), ("4=2 2=1".into(), false));
    assert_eq!(shown(&bench, b"a", 2, 2), ("".into(), false));
    assert_eq!(shown(&bench, b"no", 0, 2), ("".into(), false));
}

#[test]
fn what_is_compacted_is_forgotten_whether_it_is_removed_yet_or_not() {
    let mut bench = Bench::new();
    bench.apply_all([put("a", "1"), put("a", "2"), put("b", "1"), delete("b"), put("a", "3"), put("b", "2")]);
    bench.apply(Op::Compact(CompactionRequest { revision: 5, ..Default::default() }));
    for _ in 0..2 {
        assert_eq!(shown(&bench, b"a", 0, 10), ("6=3 3=2".into(), false));
        assert_eq!(shown(&bench, b"b", 0, 10), ("7=2".into(), false), "the delete is of before");
        futures::executor::block_on(bench.store.wait_compacted(5)).unwrap();
    }
}

/// The figures must not depend on whether they were read from the files or followed the writes.
#[test]
fn the_usage_tells_live_data_from_history() {
    const VALUE: u64 = 100_000;
    let large = |key: &'static str| {
        Op::Put(PutRequest { key: key.into(), value: vec![7; VALUE as usize].into(), ..Default::default() })
    };
    let in_values = |bench: &Bench| bench.store.usage().map(|usage| (usage.live / VALUE, usage.history / VALUE));
    let mut bench = Bench::new();
    bench.apply(large("a"));
    assert_eq!(in_values(&bench), None);
    bench.store.track_usage().unwrap();
    // Revisions 3 to 8.
    bench.apply_all([large("a"), large("b"), large("a"), delete("b"), large("c"), put("c", "small")]);
    assert_eq!(in_values(&bench), Some((1, 4)));
    let revisions = [5 * VALUE, 7 * VALUE / 2, 5 * VALUE / 2, 0].map(|left| bench.store.revision_leaving(left));
    assert_eq!(revisions, [None, Some(3), Some(5), Some(8)]);

    bench.apply(Op::Compact(CompactionRequest { revision: 5, physical: false }));
    let followed = bench.store.usage().unwrap();
    assert_eq!((in_values(&bench), followed.compacted / VALUE), (Some((1, 2)), 2));
    bench.reopen();
    bench.store.track_usage().unwrap();
    let read = bench.store.usage().unwrap();
    assert_eq!((read.live, read.history), (followed.live, followed.history));

    let dir = tempfile::TempDir::new().unwrap();
    bench.store.checkpoint(&dir.path().join("checkpoint")).unwrap();
    bench.apply_all([delete("a"), delete("c")]);
    assert_eq!(bench.store.usage().unwrap().live, 0);
    bench.store.install_checkpoint(&dir.path().join("checkpoint")).unwrap();
    assert_eq!(bench.store.usage(), Some(read));
}

#[test]
fn a_page_ends_early_at_its_size_now_and_in_the_past() {
    let mut bench = Bench::new();
    let put = |number: usize| {
        Op::Put(PutRequest { key: format!("k{number:03}").into(), value: vec![7; 100].into(), ..Default::default() })
    };
    bench.apply_all((0..96).map(put));
    bench.apply_all([delete("k016"), put(200), put(201)]);
    for (revision, count) in [(0, 97), (97, 96)] {
        for (limit, bytes, keys) in [(500, 0, 16), (500, 3000, 32), (20, 3000, 20), (96, 9600, 96), (500, 9999, count)]
        {
            let request =
                RangeRequest { key: "k".into(), range_end: "l".into(), limit, revision, ..Default::default() };
            let page = bench.store.page(&request, bytes).unwrap();
            assert_eq!((page.kvs.len() as i64, page.count), (keys, count));
            assert_eq!(page, bench.range(&RangeRequest { limit: keys, ..request }).unwrap());
        }
    }
}
