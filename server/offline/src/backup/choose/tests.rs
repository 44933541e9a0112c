use std::fs;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::backup::{
    archive::describe,
    catalog::Base,
    manifest::{BaseManifest, ChainManifest},
    segment::{ChainId, Entry},
};

const HOUR: i64 = 3_600_000;

/// A member's backups. Only the segments are files, and an entry's index is its revision.
struct History {
    member: Member,
    index: u64,
    dir: TempDir,
}

impl History {
    fn new(member: u64) -> Self {
        let dir = TempDir::new().unwrap();
        Self { member: Member { cluster: 1, member, dir: dir.path().into(), chains: Vec::new() }, index: 1, dir }
    }

    /// Begins a chain with a full backup. Chains with the same id are the branches of one.
    fn chain(&mut self, id: u8, index: u64, unix_ms: i64, reason: &str) -> &mut Self {
        let number = self.member.chains.len() as u64 + 1;
        let chain = ChainId([id; 16]);
        let time = Time { unix_ms };
        let cluster = 1;
        let member = self.member.member;
        let dir = self.dir.path().join(number.to_string());
        fs::create_dir(&dir).unwrap();
        let manifest = BaseManifest {
            format: 1,
            chain,
            cluster,
            member,
            name: String::new(),
            pintle_version: String::new(),
            applied_index: index,
            applied_term: 1,
            revision: index as i64,
            compacted_revision: -1,
            time,
            files: Vec::new(),
        };
        let bases = vec![Base { dir: dir.clone(), manifest }];
        let name = String::new();
        let reason = reason.to_owned();
        let manifest =
            ChainManifest { format: 1, chain, cluster, member, name, after_index: index, began: time, reason };
        self.member.chains.push(Chain { number, dir, manifest, bases, segments: Vec::new() });
        self.index = index;
        self
    }

    /// Adds a segment with an entry at each of the times.
    fn run(&mut self, times: &[i64]) -> &mut Self {
        let chain = self.member.chains.last_mut().unwrap();
        let entry = |(index, &unix_ms): (u64, &i64)| Entry {
            index,
            term: 1,
            revision: index as i64,
            time: Time { unix_ms },
            command: None,
        };
        let entries: Vec<Entry> = (self.index + 1..).zip(times).map(entry).collect();
        let (mut bytes, seed) = segment::header(chain.manifest.chain, self.index + 1);
        entries.iter().for_each(|entry| entry.encode(seed, &mut bytes));
        let path = chain.dir.join(segment::file_name(self.index + 1));
        fs::write(&path, bytes).unwrap();
        let manifest = describe(chain.manifest.chain, &entries, 0, 0);
        chain.segments.push(Segment { path, manifest, is_complete: false, rest: 0 });
        self.index += times.len() as u64;
        self
    }
}

/// The position of the chosen history and the number of its chain, or the refusal.
fn choose(all: &[&History], goal: Goal) -> Result<(usize, u64), String> {
    let chooser = Chooser::new(all.iter().map(|history| &history.member).enumerate());
    let (source, choice) = chooser.choose(goal, &[]).map_err(|error| error.to_string())?.ok_or("not covered")?;
    Ok((source, choice.chain.number))
}

fn at(unix_ms: i64) -> Goal {
    Goal::Time(Time { unix_ms })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn starts_with_wrong_clocks_never_give_another_state(
        errors in prop::collection::vec(prop::sample::select(vec![0, 0, 0, 8 * HOUR, -8 * HOUR, -90 * HOUR]), 1..8),
    ) {
        let mut history = History::new(1);
        let mut last = i64::MAX;
        let mut moments = Vec::new();
        for (run, error) in (0..).zip(&errors) {
            let began = 100 * HOUR + i64::from(run) * 10_000 + error;
            if began < last {
                history.chain(run, history.index, began, "the clock was set back");
            }
            last = began + 2000;
            history.run(&[began + 1000, last]);
            moments.extend((*error == 0).then_some((began + 1500, history.member.chains.len() as u64)));
        }
        prop_assert_eq!(choose(&[&history], Goal::Newest), Ok((0, history.member.chains.len() as u64)));
        let wrong_starts = errors.iter().filter(|error| **error != 0).count();
        for (moment, chain) in moments {
            match choose(&[&history], at(moment)) {
                Ok(chosen) => prop_assert_eq!(chosen, (0, chain)),
                Err(refusal) => prop_assert!(wrong_starts > 1 && refusal.contains("is unclear"), "{}", refusal),
            }
        }
    }
}

#[test]
fn a_time_within_a_jump_of_the_clock_is_refused_unless_another_chain_has_it() {
    let mut history = History::new(1);
    history.chain(1, 1, 0, "").run(&[10]).run(&[8 * HOUR]).chain(2, 3, 100, "").run(&[110, 120]);
    assert_eq!(choose(&[&history], at(115)), Ok((0, 2)));
    assert!(choose(&[&history], at(130)).unwrap_err().contains("is unclear"));
}

#[test]
fn both_branches_of_a_rollback_are_found_by_their_times() {
    let mut bucket = History::new(1);
    let mut directory = History::new(1);
    bucket.chain(1, 1, 0, "").run(&[10, 20]).run(&[30, 40, 50]);
    directory.chain(1, 1, 0, "").run(&[10, 20]).run(&[60, 70]);
    assert!(choose(&[&bucket, &directory], Goal::Newest).unwrap_err().contains("rolled back"));

    bucket.chain(1, 1, 0, "").run(&[10, 20]).run(&[60, 70]);
    let choose = |goal| choose(&[&bucket, &directory], goal);
    assert_eq!([Goal::Newest, at(65), at(15), Goal::Revision(3)].map(choose), [const { Ok((1, 1)) }; 4]);
    assert_eq!([at(35), at(50), Goal::Revision(6)].map(choose), [const { Ok((0, 1)) }; 3]);
    assert!(choose(Goal::Revision(4)).unwrap_err().contains("exists twice"));
    assert!(choose(at(55)).unwrap_err().contains("is unclear"));
}

#[test]
fn an_empty_start_is_not_the_newest_state_but_a_restore_is() {
    let mut history = History::new(1);
    history.chain(1, 1, 0, "").run(&[10, 20]);
    for id in 2..4 {
        history.chain(id, 1, i64::from(id) * 100, reason::EMPTY);
        assert!(choose(&[&history], Goal::Newest).unwrap_err().contains("chain 1 has the store from before"));
    }
    history.chain(4, 2, 400, reason::RESTORED);
    assert_eq!(choose(&[&history], Goal::Newest), Ok((0, 4)));
}

#[test]
fn the_member_that_knew_most_is_newest_unless_the_cluster_was_restored_since() {
    let mut ahead = History::new(1);
    let mut behind = History::new(2);
    ahead.chain(1, 1, 0, "").run(&[10, 20, 30]);
    behind.chain(2, 1, 0, "").run(&[40]);
    assert_eq!(choose(&[&ahead, &behind], Goal::Newest), Ok((0, 1)));
    behind.chain(3, 2, 50, reason::RESTORED);
    assert_eq!(choose(&[&ahead, &behind], Goal::Newest), Ok((1, 2)));
}

#[test]
fn of_members_at_one_revision_the_one_with_more_entries_is_newest() {
    let mut ahead = History::new(1);
    let mut behind = History::new(2);
    ahead.chain(1, 1, 0, "").run(&[10, 20]);
    ahead.member.chains[0].segments[0].manifest.last_revision = 2;
    behind.chain(2, 1, 0, "").run(&[10]);
    assert_eq!(choose(&[&ahead, &behind], Goal::Newest), Ok((0, 1)));
}
