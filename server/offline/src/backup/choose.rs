//! Chooses the backup that has a goal, for `pintlectl` and for Rudder. The choice is exact, or it is refused.
//!
//! Each chain is a timeline. The chains of a member are ordered by their numbers and never by a clock, and they may
//! overlap: in revisions after a restore or a rollback, and in time after a wrong clock.
//!
//! | goal | within a member | between members |
//! |---|---|---|
//! | newest | the last chain | the highest revision, since a member may have been behind |
//! | revision | the last chain that has it | the chain that began last |
//! | time | the only chain whose claim no other contradicts | the highest revision |

use std::{path::Path, ptr};

use super::{
    BackupError, Time,
    archive::{self, reason},
    catalog::{Chain, Choice, Goal, Member, Segment, Span},
    segment,
};

/// A range of states without a gap.
#[derive(Debug)]
pub struct Covered<'a> {
    /// The number that the caller gave with the member.
    pub source: usize,
    pub member: &'a Member,
    pub chain: &'a Chain,
    pub span: Span<'a>,
}

/// The backups to choose from.
#[derive(Debug)]
pub struct Chooser<'a> {
    covered: Vec<Covered<'a>>,
}

/// What a chain says about a time: the store had `revision` from `since` to `until`.
struct Claim {
    revision: i64,
    since: Time,
    until: Time,
}

impl<'a> Chooser<'a> {
    /// A member may come several times, as copies from different sources. Of equal copies the last is chosen.
    pub fn new(members: impl IntoIterator<Item = (usize, &'a Member)>) -> Self {
        let mut chooser = Chooser { covered: Vec::new() };
        for (source, member) in members {
            for chain in &member.chains {
                chooser.covered.extend(chain.spans().into_iter().map(|span| Covered { source, member, chain, span }));
            }
        }
        chooser
    }

    /// Leaves only the chains with this number.
    pub fn narrow(&mut self, chain: u64) {
        self.covered.retain(|covered| covered.chain.number == chain);
    }

    pub fn covered(&self) -> &[Covered<'a>] {
        &self.covered
    }

    /// The end of each copy of a member's backups.
    fn heads(&self) -> impl Iterator<Item = &Covered<'a>> {
        self.covered.chunk_by(|one, other| ptr::eq(one.member, other.member)).filter_map(<[_]>::last)
    }

    /// The newest state of the store that wrote last, without the checks of [`choose`](Self::choose).
    pub fn newest(&self) -> Option<&Covered<'a>> {
        self.newest_of(self.heads().max_by_key(|head| head.span.last.time)?.member.cluster)
    }

    /// The same for the store with this cluster id.
    pub fn newest_of(&self, cluster: u64) -> Option<&Covered<'a>> {
        let heads = || self.heads().filter(|head| head.member.cluster == cluster);
        let latest = heads().max_by_key(|head| head.span.last.time)?;
        // A restored cluster may have its former id, and lower revisions than a member that did not come back.
        let restored = latest.member.chains.iter().rfind(|chain| is_rewound(chain)).map(|chain| chain.manifest.began);
        let is_current = |head: &&Covered<'a>| {
            head.member.member == latest.member.member || restored.is_none_or(|time| head.span.last.time >= time)
        };
        // Changes to users, roles and leases make no revision.
        heads().filter(is_current).max_by_key(|head| (head.span.last.revision, head.span.last.index))
    }

    /// The segments that [`choose`](Self::choose) reads, with their sources, for a caller that must download them.
    pub fn segments_to_read(&self, goal: Goal) -> Vec<(usize, &'a Path)> {
        let Goal::Time(time) = goal else { return Vec::new() };
        let files = self.covering(goal).filter_map(|covered| Some((covered.source, covered.segment_at(time)?)));
        files.map(|(source, segment)| (source, segment.path.as_path())).collect()
    }

    fn covering(&self, goal: Goal) -> impl DoubleEndedIterator<Item = &Covered<'a>> {
        self.covered.iter().filter(move |covered| covered.span.base_for(goal).is_some())
    }

    /// Returns the source and the choice, or None if the goal is not covered. `problems` are the files that could not
    /// be read, and the [`lost_end`] of each member's last chain.
    ///
    /// # Errors
    /// If the backups give several answers, or damage may hide the right one.
    pub fn choose(&self, goal: Goal, problems: &[String]) -> Result<Option<(usize, Choice<'a>)>, BackupError> {
        let chosen = match goal {
            Goal::Newest => self.newest().map(|newest| self.check_is_newest(newest, problems)).transpose(),
            Goal::Revision(revision) => self.at_revision(revision),
            Goal::Time(time) => self.at_time(time),
        };
        Ok(chosen.map_err(BackupError::Refused)?.and_then(|Covered { source, member, chain, span }| {
            Some((*source, Choice { member, chain, base: span.base_for(goal)? }))
        }))
    }

    /// An older state must not pass for the newest.
    fn check_is_newest<'s>(&self, newest: &'s Covered<'a>, problems: &[String]) -> Result<&'s Covered<'a>, String> {
        let last = newest.span.last;
        if !problems.is_empty() {
            return Err(format!(
                "the backups are damaged or incomplete: {}\nRevision {} of {} is the newest that is covered",
                problems.join("; "),
                last.revision,
                last.time
            ));
        }
        let is_later = |head: &&Covered<'a>| head.is_of_same_member(newest) && head.span.last.time > last.time;
        if let Some(other) = self.heads().filter(is_later).find(|head| head.span.last.revision < last.revision) {
            return Err(format!(
                "the member was rolled back, or its clock was wrong: one backup has {}, and another has {}",
                newest.span, other.span
            ));
        }
        match self.lost_by_empty_start(newest) {
            Some(lost) => Err(format!(
                "the member has started with an empty data directory: chain {} has the store from before, with {}, and \
                 chain {} has the new one, with {}",
                lost.chain.number, lost.span, newest.chain.number, newest.span
            )),
            None => Ok(newest),
        }
    }

    /// The last backup with data from before an empty start, unless a restore has followed.
    fn lost_by_empty_start(&self, newest: &Covered<'a>) -> Option<&Covered<'a>> {
        let mut chains = newest.member.chains.iter().filter(|chain| chain.number <= newest.chain.number);
        let start = chains.rfind(|chain| began_empty(chain) || is_rewound(chain))?;
        let is_lost = |covered: &&Covered<'a>| {
            ptr::eq(covered.member, newest.member)
                && covered.chain.number < start.number
                && covered.span.last.revision > 1
        };
        self.covered.iter().rfind(is_lost).filter(|_| began_empty(start))
    }

    fn at_revision(&self, revision: i64) -> Result<Option<&Covered<'a>>, String> {
        let covering: Vec<_> = self.covering(Goal::Revision(revision)).collect();
        let of_members = covering.chunk_by(|one, other| ptr::eq(one.member, other.member)).filter_map(<[_]>::last);
        let Some(&chosen) = of_members.max_by_key(|covered| covered.chain.manifest.began) else { return Ok(None) };
        // The branches of a chain have the same segments up to the rollback, and none in common after it.
        let branches = covering.iter().filter(|covered| covered.chain.manifest.chain == chosen.chain.manifest.chain);
        let mut logs: Vec<_> = branches.filter_map(|covered| covered.segment_with(revision)).collect();
        logs.dedup_by_key(|log| (log.manifest.first_index, log.manifest.first_time));
        match logs[..] {
            [one, other, ..] => Err(format!(
                "revision {revision} exists twice, because the member was rolled back: it was written between {} and {}, \
                 and again between {} and {}",
                one.manifest.first_time, one.manifest.last_time, other.manifest.first_time, other.manifest.last_time
            )),
            _ => Ok(Some(chosen)),
        }
    }

    fn at_time(&self, time: Time) -> Result<Option<&Covered<'a>>, String> {
        let mut claims = Vec::new();
        let mut damaged = None;
        let mut doubt = None;
        for covered in self.covering(Goal::Time(time)) {
            let Some(claim) = covered.claim(time) else {
                damaged = Some(covered);
                continue;
            };
            // A clock that jumps, or a rollback, leaves a pause in one chain during which another was written.
            let others = self.covered.iter().filter(|other| other.is_of_same_member(covered));
            let mut ends = others.flat_map(|other| [other.span.first, other.span.last]);
            match ends.find(|end| claim.since < end.time && end.time < claim.until && end.revision != claim.revision) {
                Some(end) => doubt = Some((claim.revision, end.revision)),
                None => claims.push((covered, claim.revision)),
            }
        }
        let unclear = |(one, other): (i64, i64)| {
            format!(
                "the state at {time} is unclear, because the clock was wrong or the member was rolled back: the backups \
                 have revisions {one} and {other} near that time"
            )
        };
        let Some(&(chosen, revision)) = claims.iter().max_by_key(|(_, revision)| *revision) else {
            // The restore from a damaged segment names the damage.
            return doubt.map_or(Ok(damaged), |revisions| Err(unclear(revisions)));
        };
        match claims.iter().find(|(other, claimed)| other.is_of_same_member(chosen) && *claimed != revision) {
            Some((_, claimed)) => Err(unclear((*claimed, revision))),
            None => Ok(Some(chosen)),
        }
    }
}

impl<'a> Covered<'a> {
    fn is_of_same_member(&self, other: &Self) -> bool {
        (self.member.cluster, self.member.member) == (other.member.cluster, other.member.member)
    }

    fn segment_at(&self, time: Time) -> Option<&'a Segment> {
        self.chain.segments.iter().rfind(|segment| segment.manifest.first_time <= time)
    }

    /// The segment with the entry that made the revision.
    fn segment_with(&self, revision: i64) -> Option<&'a Segment> {
        let found = self.chain.segments.iter().find(|segment| segment.manifest.last_revision >= revision);
        found.filter(|_| self.span.first.revision < revision)
    }

    /// None if the segment of that time cannot be read up to it.
    fn claim(&self, time: Time) -> Option<Claim> {
        let base = self.span.base_for(Goal::Time(time))?.point();
        let starts = self.chain.segments.iter().map(|segment| segment.manifest.first_time);
        let until = starts.filter(|start| *start > time).fold(self.span.last.time, Time::min);
        let mut claim = Claim { revision: base.revision, since: base.time, until };
        let Some(file) = self.segment_at(time) else { return Some(claim) };
        let (read, damage) = segment::read_until_damage(&file.path, self.chain.manifest.chain).ok()?;
        for entry in read.entries {
            if entry.time > time {
                claim.until = claim.until.min(entry.time);
                return Some(claim);
            }
            (claim.revision, claim.since) = (claim.revision.max(entry.revision), claim.since.max(entry.time));
        }
        damage.is_none().then_some(claim)
    }
}

/// Earlier releases gave an empty data directory the same reason as a restored one.
fn began_empty(chain: &Chain) -> bool {
    let reason = chain.manifest.reason.as_str();
    reason == reason::EMPTY || (reason == reason::RESTORED && chain.manifest.after_index == 0)
}

fn is_rewound(chain: &Chain) -> bool {
    [reason::RESTORED, reason::ROLLED_BACK].contains(&chain.manifest.reason.as_str()) && !began_empty(chain)
}

/// Describes a chain whose log goes on beyond what can be restored.
pub fn lost_end(chain: &Chain) -> Option<String> {
    let dir = chain.dir.display();
    let Some(covered) = chain.spans().last().map(|span| span.last.index) else {
        return (!chain.segments.is_empty()).then(|| format!("{dir}: the full backup is missing"));
    };
    let described = archive::segment_manifests(&chain.dir).ok()?.into_iter().map(|(first, _)| first);
    let mut firsts = described.chain(chain.segments.iter().map(|segment| segment.manifest.first_index));
    firsts.any(|first| first > covered).then(|| format!("{dir}: a part of the log is missing after entry {covered}"))
}

#[cfg(test)]
mod tests;
