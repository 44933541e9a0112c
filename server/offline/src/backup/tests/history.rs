//! The versions that are read from the log, beside those that the store had.

use bytes::Bytes;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op::Request as Step,
};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::backup::{
    catalog::Catalog,
    history::{self, Version},
    restore::Warnings,
    writes::Writes,
};

/// The first is the one whose history is read. The second contains it, and the range `i..l` deletes it without naming it.
const KEYS: [&str; 3] = ["key", "key-2", "other"];

fn stored(member: &Member, key: &'static str) -> Option<(i64, Bytes)> {
    let found = member.store.range(&RangeRequest { key: key.into(), ..Default::default() }).unwrap();
    found.kvs.into_iter().next().map(|kv| (kv.mod_revision, kv.value))
}

fn put(key: &'static str, rng: &mut StdRng) -> PutRequest {
    PutRequest { key: key.into(), value: rng.random::<u32>().to_string().into(), ..Default::default() }
}

fn steps<const N: usize>(steps: [Step; N]) -> Vec<RequestOp> {
    steps.map(|step| RequestOp { request: Some(step) }).into()
}

/// A write as Kubernetes makes it. One in four has an outdated revision.
fn conditional(member: &Member, key: &'static str, rng: &mut StdRng) -> TxnRequest {
    let current = stored(member, key).map_or(0, |(revision, _)| revision);
    let compare = Compare {
        key: key.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(current + i64::from(rng.random_ratio(1, 4)))),
        ..Default::default()
    };
    let write = if current != 0 && rng.random_ratio(1, 4) {
        Step::RequestDeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })
    } else {
        Step::RequestPut(put(key, rng))
    };
    let read = Step::RequestRange(RangeRequest { key: key.into(), ..Default::default() });
    TxnRequest { compare: vec![compare], success: steps([write]), failure: steps([read]) }
}

fn unusual(member: &Member, key: &'static str, rng: &mut StdRng) -> Op {
    let txn = conditional(member, key, rng);
    let range = DeleteRangeRequest { key: "i".into(), range_end: "l".into(), ..Default::default() };
    let same_value = PutRequest { key: key.into(), ignore_value: true, ..Default::default() };
    match rng.random_range(0..7) {
        0 => Op::Put(put(key, rng)),
        1 => Op::DeleteRange(range),
        2 => Op::Txn(TxnRequest { compare: Vec::new(), ..txn }),
        3 => {
            let compare = [txn.compare, conditional(member, KEYS[2], rng).compare].concat();
            Op::Txn(TxnRequest { compare, failure: steps([Step::RequestPut(put("third", rng))]), ..txn })
        }
        4 => Op::Txn(TxnRequest { success: steps([Step::RequestPut(same_value)]), ..txn }),
        5 => Op::Txn(TxnRequest { success: steps([Step::RequestDeleteRange(range)]), ..txn }),
        _ => Op::Txn(TxnRequest { success: steps([Step::RequestTxn(txn)]), ..Default::default() }),
    }
}

/// Writes to the store. Returns the entries, and the versions that they made of the first key.
fn write(member: &mut Member, is_usual: bool, rng: &mut StdRng) -> (Vec<Entry>, Vec<Version>) {
    let mut entries = Vec::new();
    let mut versions = Vec::new();
    // It ends with a put, since a deletion that does not name the key may be missing at the end.
    let ends_with_put = |versions: &[Version]| versions.last().is_some_and(|last| last.value.is_some());
    while entries.len() < 8 || !ends_with_put(&versions) {
        let key = KEYS[rng.random_range(0..5) % 3];
        let is_unusual = !is_usual && rng.random_ratio(1, 6);
        let op = if is_unusual { unusual(member, key, rng) } else { Op::Txn(conditional(member, key, rng)) };
        let before = stored(member, KEYS[0]);
        let mut entry = member.apply(op);
        let after = stored(member, KEYS[0]);
        if after != before {
            let value = after.map(|(_, value)| value);
            versions.push(Version { revision: entry.revision, time: Some(entry.time), value });
        }
        // After a crash, entries are archived from the Raft log, without their revisions.
        if !is_usual && entries.len() < 7 && rng.random_ratio(1, 20) {
            entry.revision = 0;
        }
        entries.push(entry);
    }
    (entries, versions)
}

#[test]
fn kubernetes_writes_need_no_replay_and_others_are_never_misread() {
    let mut member = Member::new();
    for seed in 0..400 {
        let is_usual = seed % 8 == 0;
        let initial = stored(&member, KEYS[0]).map_or(0, |(revision, _)| revision);
        let mut revision = member.store.revision();
        let (entries, expected) = write(&mut member, is_usual, &mut StdRng::seed_from_u64(seed));
        let mut writes = Writes::of(KEYS[0].as_bytes());
        for entry in &entries {
            let revision_before = std::mem::replace(&mut revision, entry.revision);
            if entry.command.as_ref().unwrap().windows(3).any(|part| part == KEYS[0].as_bytes()) {
                writes.add(entry, revision_before);
            }
        }
        let found = writes.after(initial);
        assert!(found.is_some() || !is_usual, "seed {seed}");
        assert_eq!(found.as_ref().unwrap_or(&expected), &expected, "seed {seed}");
    }
}

#[test]
fn the_backups_give_the_versions_that_the_store_had() {
    for seed in 0..4 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut member = Member::new();
        member.apply(Op::Put(put(KEYS[usize::from(seed >= 2)], rng)));
        member.chain();
        member.base();
        let initial =
            stored(&member, KEYS[0]).map(|(revision, value)| Version { revision, time: None, value: Some(value) });
        let (entries, written) = write(&mut member, seed % 2 == 0, rng);
        entries.chunks(3).for_each(|segment| member.archive(segment));

        let catalog = Catalog::read(&member.backups()).unwrap();
        let backups = &catalog.members[0];
        let chain = &backups.chains[0];
        let scratch = member.dir.path().join("scratch");
        let span = (backups, chain, &chain.spans()[0]);
        let found = history::versions(span, &Warnings::default(), KEYS[0].as_bytes(), &scratch, &Progress::hidden());
        assert_eq!(found.unwrap(), Vec::from_iter(initial.into_iter().chain(written)), "seed {seed}");
    }
}
