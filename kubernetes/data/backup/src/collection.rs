//! The backups that a command reads, from directories and buckets, and the choice of the one that has a moment.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use cluster_config::options::s3_location::Location;
use offline::{
    backup::{
        BackupError, Time,
        base::shared_path,
        catalog::{Catalog, Chain, Choice, Goal, Member, Span},
        choose::{Chooser, lost_end},
        room,
        unpack::{Fallback, describe_bypassed, describe_switch},
        verify::Verified,
    },
    import::Progress,
};
use proto::etcdserverpb::RangeRequest;
use target::{
    keys, recorded_target,
    s3::{Bucket, Objects as _},
    series::{self, Info},
    source::SourceOptions,
};
use tokio::runtime::Handle;

use crate::{
    s3::{
        uploaded::{self, UploadedSeries},
        verify,
    },
    scratch::Scratch,
};

pub struct Collection {
    pub series: Vec<Series>,
    /// Where it was looked for, for messages.
    pub places: Vec<String>,
    downloads: Option<Scratch>,
}

pub struct Series {
    /// The series itself, or the downloaded part of it.
    pub dir: PathBuf,
    /// Its path or URL.
    pub place: String,
    pub info: Option<Info>,
    pub catalog: Option<Catalog>,
    /// What the manifests show to be damaged or missing.
    pub problems: Vec<String>,
    /// Those of the problems that may hide a newer state.
    blocking: Vec<String>,
    remote: Option<(Bucket, UploadedSeries)>,
}

/// A range of moments without a gap.
pub struct Coverage<'a> {
    pub series: &'a Series,
    pub member: &'a Member,
    pub chain: &'a Chain,
    pub span: Span<'a>,
}

/// When a store ran by its own clock, and its highest revision.
#[derive(Clone, Copy)]
struct Period {
    first: Time,
    /// When it made its last revision. A former server that boots only to be refused adds to its log, but makes none.
    written: Time,
    last: Time,
    revision: i64,
}

impl Period {
    /// Whether the other store wrote at the same time: a copy that was restored for a drill, or former servers that
    /// went on after a restore. Or whether it seems to have ended first although it is a successor: a wrong clock.
    fn has_rival(&self, other: &Self) -> bool {
        let overlaps = other.first < self.written && self.first < other.written;
        overlaps || (other.revision > self.revision && other.last <= self.last)
    }
}

impl Coverage<'_> {
    /// The earliest time at which the manifests show the last revision. Each start of a store begins a segment.
    fn written(&self) -> Time {
        let ends = self.chain.segments.iter().map(|segment| &segment.manifest);
        let reached = ends.filter(|end| end.last_revision == self.span.last.revision).map(|end| end.last_time);
        reached.fold(self.span.last.time, Time::min)
    }
}

impl Collection {
    /// Reads `--from`, or else the backup directory and, if `with_s3`, the configured bucket.
    pub async fn open(options: &SourceOptions, with_s3: bool) -> anyhow::Result<Self> {
        Self::read(options, with_s3, true).await
    }

    /// Like [`Self::open`], but it keeps only the manifests of a bucket's series on the disk. That is too little for
    /// anything but a list and [`Series::verify`].
    pub async fn open_manifests(options: &SourceOptions) -> anyhow::Result<Self> {
        Self::read(options, true, false).await
    }

    async fn read(options: &SourceOptions, with_s3: bool, keeps_logs: bool) -> anyhow::Result<Self> {
        let mut all = Self { series: Vec::new(), places: Vec::new(), downloads: None };
        for place in &options.from {
            if place.starts_with("s3://") {
                all.add_bucket(&place.parse().map_err(|why| anyhow!("--from: {why}"))?, options, keeps_logs).await?;
            } else {
                ensure!(Path::new(place).is_dir(), "--from {place}: no such directory");
                all.add_directory(&std::path::absolute(place)?)?;
            }
        }
        if options.from.is_empty() {
            all.add_directory(&options.storage.dir(&options.data_dir()))?;
            if is_recorded_directory(options) {
                all.add_stand_ins(&options.data_dir().backups())?;
            }
            if let Some(location) = options.storage.backup_s3.as_ref().filter(|_| with_s3) {
                all.add_bucket(location, options, keeps_logs)
                    .await
                    .context("--backup-s3 (--from DIRECTORY does without it)")?;
            }
        }
        if let Some(name) = &options.from_server {
            all.series.retain(|series| series.server() == name || series::name(&series.dir) == name);
            ensure!(!all.series.is_empty(), "--from-server {name}: {} has no such backups", all.places.join(" or "));
        }
        Ok(all)
    }

    fn add_directory(&mut self, dir: &Path) -> anyhow::Result<()> {
        let found = if dir.join(series::INFO_FILE).exists() { vec![dir.to_owned()] } else { series::list(dir)? };
        self.series.extend(found.into_iter().map(|dir| Series::read(dir.display().to_string(), dir, None)));
        self.places.push(dir.display().to_string());
        Ok(())
    }

    /// Adds the series that the server wrote to `dir` while its backup directory was away: those of the clusters found
    /// so far, or all if there are none.
    fn add_stand_ins(&mut self, dir: &Path) -> anyhow::Result<()> {
        let clusters: Vec<String> =
            self.series.iter().filter_map(|found| Some(found.info.as_ref()?.cluster.clone())).collect();
        for path in series::list(dir)? {
            let is_known = self.series.iter().any(|found| found.dir.file_name() == path.file_name());
            let is_foreign =
                !clusters.is_empty() && Info::read(&path).is_ok_and(|info| !clusters.contains(&info.cluster));
            if !is_known && !is_foreign {
                self.places.push(path.display().to_string());
                self.series.push(Series::read(path.display().to_string(), path, None));
            }
        }
        Ok(())
    }

    async fn add_bucket(
        &mut self,
        location: &Location,
        options: &SourceOptions,
        keeps_logs: bool,
    ) -> anyhow::Result<()> {
        self.places.push(location.to_string());
        // The URL may be that of one series, as `rudder backup list` prints it.
        let mut location = location.clone();
        let mut wanted = options.from_server.clone();
        let last = location.prefix.trim_end_matches('/').rsplit('/').next().unwrap_or_default().to_owned();
        if series::is_name(&last) {
            location.prefix.truncate(location.prefix.len() - last.len() - 1);
            wanted = Some(last);
        }
        let bucket = Bucket::new(&location, &options.storage)?;
        let listing = bucket.list().await.with_context(|| location.to_string())?;
        let mut found = uploaded::group(&listing);
        if let Some(wanted) = wanted {
            let is_wanted = |name: &str| name == wanted || series::is_named_after(name, &wanted);
            // The name of a server that was renamed is only in `series.json`.
            if series::is_name(&wanted) || found.keys().any(|name| is_wanted(name)) {
                found.retain(|name, _| is_wanted(name));
            }
        }
        let scratch = self.downloads.take().map_or_else(|| Scratch::new(&options.data.data_dir), Ok)?;
        let downloads = self.downloads.insert(scratch).join(&self.places.len().to_string());
        for (name, stored) in found {
            let dir = downloads.join(name);
            let fetched = stored.fetch_index(&bucket, &dir).await;
            fetched.with_context(|| format!("{location} (--from-server reads fewer series)"))?;
            let series = Series::read(format!("{location}/{name}"), dir, Some((bucket.clone(), stored)));
            if !keeps_logs && let Some(catalog) = &series.catalog {
                verify::remove_logs(catalog)?;
            }
            self.series.push(series);
        }
        Ok(())
    }

    pub fn require_any(&self) -> anyhow::Result<()> {
        ensure!(!self.series.is_empty(), "there are no backups in {}", self.places.join(" or "));
        Ok(())
    }

    /// Keeps the series of the cluster whose id begins with `wanted`, which must be one cluster.
    pub fn select_cluster(&mut self, wanted: &str) -> anyhow::Result<()> {
        self.require_any()?;
        let mut clusters = BTreeMap::<&str, Option<Time>>::new();
        for series in &self.series {
            if let Some(info) = series.info.as_ref().filter(|info| info.cluster.starts_with(wanted)) {
                let end = clusters.entry(&info.cluster).or_default();
                *end = series.coverage().map(|covered| covered.span.last.time).max().max(*end);
            }
        }
        let described =
            |(id, end): (&&str, &Option<Time>)| end.map_or((*id).to_owned(), |end| format!("{id} (until {end})"));
        match clusters.len() {
            1 => {}
            0 if wanted.is_empty() => bail!("no backup is complete: {}", self.problems().join("; ")),
            0 => bail!("--cluster {wanted}: there are no backups of such a cluster"),
            _ => {
                let ids: Vec<String> = clusters.iter().map(described).collect();
                bail!("these are backups of several clusters; choose with --cluster: {}", ids.join(", "));
            }
        }
        // A series that has lost its series.json may be this cluster's newest, so its problems still count.
        self.series.retain(|series| match &series.info {
            Some(info) => info.cluster.starts_with(wanted),
            None => wanted.is_empty() && series.catalog.is_some(),
        });
        Ok(())
    }

    fn problems(&self) -> Vec<String> {
        self.series.iter().flat_map(|series| series.blocking.clone()).collect()
    }

    pub fn coverage(&self) -> impl Iterator<Item = Coverage<'_>> {
        self.series.iter().filter(|series| series.info.is_some()).flat_map(Series::coverage)
    }

    /// The sources are indexes of `series`. Directories come last, so that they are preferred to their copies.
    fn chooser(&self) -> Chooser<'_> {
        let mut all: Vec<_> = self.series.iter().enumerate().filter(|(_, series)| series.info.is_some()).collect();
        all.sort_by_key(|(_, series)| series.remote.is_none());
        Chooser::new(all.into_iter().flat_map(|(index, series)| series.members().map(move |member| (index, member))))
    }

    /// The coverage that reaches furthest in the store that wrote last.
    pub fn newest(&self) -> Option<Coverage<'_>> {
        self.newest_of(self.chooser().newest()?.member.cluster)
    }

    fn newest_of(&self, store: u64) -> Option<Coverage<'_>> {
        let chooser = self.chooser();
        let newest = chooser.newest_of(store)?;
        let span = newest.chain.spans().pop()?;
        Some(Coverage { series: &self.series[newest.source], member: newest.member, chain: newest.chain, span })
    }

    /// Refuses to choose between a store and its [rival](Period::has_rival). Only the user knows the real cluster.
    pub fn check_ran_alone(&self, store: u64) -> anyhow::Result<()> {
        // A member that was behind gets the last revisions later than they were made.
        let mut made = BTreeMap::<(u64, i64), Time>::new();
        for covered in self.coverage() {
            let written = covered.written();
            let time = made.entry((covered.member.cluster, covered.span.last.revision)).or_insert(written);
            *time = written.min(*time);
        }
        let mut periods = BTreeMap::<u64, Period>::new();
        for Coverage { member, span, .. } in self.coverage() {
            let revision = span.last.revision;
            let written = made[&(member.cluster, span.last.revision)];
            let new = Period { first: span.first.time, written, last: span.last.time, revision };
            let all = periods.entry(member.cluster).or_insert(new);
            (all.first, all.last) = (new.first.min(all.first), new.last.max(all.last));
            (all.written, all.revision) = (written.max(all.written), revision.max(all.revision));
        }
        let Some(&own) = periods.get(&store) else { return Ok(()) };
        periods.retain(|id, other| *id == store || own.has_rival(other));
        let described = periods.iter().filter_map(|(store, Period { first, last, revision, .. })| {
            let name = series::name(&self.newest_of(*store)?.series.dir);
            Some(format!("\n  {name} (from {first} to {last}, up to revision {revision})"))
        });
        ensure!(
            periods.len() < 2,
            "copies of this cluster ran at the same time, or a clock was wrong; choose the real one with \
             --from-server. A copy that was restored or recovered later has higher revisions:{}",
            described.collect::<String>()
        );
        Ok(())
    }

    /// Chooses what to read for the goal, and downloads it.
    pub async fn choose(&self, goal: Goal) -> anyhow::Result<(&Series, Choice<'_>)> {
        let chooser = self.chooser();
        for (source, segment) in chooser.segments_to_read(goal) {
            self.series[source].fetch(|path| path == segment).await?;
        }
        let chosen = chooser.choose(goal, &self.problems()).map_err(|refusal| {
            let newest = chooser.newest().filter(|_| goal == Goal::Newest && !self.problems().is_empty());
            let other = newest.map(|newest| self.other_series(newest.member.cluster, goal, None)).unwrap_or_default();
            anyhow!(
                "{refusal}\nName another moment with --to, or choose other backups with --from or --from-server{other}"
            )
        })?;
        let Some((source, choice)) = chosen else { return Err(self.not_covered(goal)) };
        let series = &self.series[source];
        for problem in series.bypassed() {
            eprintln!("Warning: {}", series.explain(&describe_bypassed(problem)));
        }
        series.fetch_choice(&choice).await?;
        Ok((series, choice))
    }

    /// A line that names the newest series of `store` that has the goal and no known damage, if there is one. The user
    /// decides, since the damage may hide a newer state.
    pub fn other_series(&self, store: u64, goal: Goal, failed: Option<&Series>) -> String {
        // `--from-server` selects every copy of a series, so a damaged copy rules out the name.
        let mut damaged: Vec<&str> = self
            .series
            .iter()
            .filter(|found| !found.blocking.is_empty())
            .map(|found| series::name(&found.dir))
            .collect();
        damaged.extend(failed.map(|found| series::name(&found.dir)));
        let usable = self.coverage().filter(|covered| {
            covered.member.cluster == store
                && covered.span.base_for(goal).is_some()
                && !damaged.contains(&series::name(&covered.series.dir))
        });
        usable.max_by_key(|covered| covered.span.last.revision).map_or_else(String::new, |covered| {
            let server = covered.series.server();
            let name = series::name(&covered.series.dir);
            format!("\n{server} has {} with no known damage. To use them, add --from-server {name}", covered.span)
        })
    }

    fn not_covered(&self, goal: Goal) -> anyhow::Error {
        let mut lines = vec![match goal {
            Goal::Newest => "there is no whole full backup".to_owned(),
            Goal::Revision(revision) => format!("revision {revision} is not covered by the backups"),
            Goal::Time(time) => format!("{time} is not covered by the backups"),
        }];
        lines.extend(self.coverage().map(|covered| format!("{} has {}", covered.series.server(), covered.span)));
        lines.extend(self.problems());
        anyhow!(lines.join("\n  "))
    }
}

/// Whether the options name the `--backup-dir` of this machine's server.
fn is_recorded_directory(options: &SourceOptions) -> bool {
    let recorded = recorded_target::read(&options.data_dir(), &options.storage).ok().flatten();
    recorded.is_some_and(|own| own.backup_dir.is_some() && own.backup_dir == options.storage.backup_dir)
}

impl Series {
    fn read(place: String, dir: PathBuf, remote: Option<(Bucket, UploadedSeries)>) -> Self {
        let mut problems = Vec::new();
        let info = Info::read(&dir).map_err(|error| problems.push(format!("{error:#}"))).ok();
        // A series whose store has written nothing yet has no catalog.
        let has_store = series::entries(&dir).is_ok_and(|entries| entries.iter().any(|entry| entry.is_dir()));
        let catalog =
            has_store.then(|| Catalog::read(&dir).map_err(|error| problems.push(error.to_string())).ok()).flatten();
        if let Some(catalog) = &catalog {
            problems.extend(catalog.problems.iter().map(ToString::to_string));
            problems.extend(catalog.members.iter().filter_map(|member| lost_end(member.chains.last()?)));
        }
        let mut series = Self { dir, place, info, catalog, problems: Vec::new(), blocking: Vec::new(), remote };
        series.problems = problems.iter().map(|problem| series.explain(problem)).collect();
        let bypassed: Vec<String> = series.bypassed().map(|problem| series.explain(problem)).collect();
        series.blocking = series.problems.iter().filter(|problem| !bypassed.contains(problem)).cloned().collect();
        series
    }

    /// The damaged manifests of full backups that a restore can do without.
    fn bypassed(&self) -> impl Iterator<Item = &BackupError> {
        self.catalog.iter().flat_map(|catalog| catalog.problems.iter().filter(|problem| catalog.is_bypassed(problem)))
    }

    pub fn server(&self) -> &str {
        self.info.as_ref().map_or("an unknown server", |info| &info.server)
    }

    pub fn bytes(&self) -> u64 {
        self.remote.as_ref().map_or_else(|| room::size(&self.dir), |(_, stored)| stored.bytes())
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.catalog.iter().flat_map(|catalog| &catalog.members)
    }

    pub fn coverage(&self) -> impl Iterator<Item = Coverage<'_>> {
        let chains = self.members().flat_map(|member| member.chains.iter().map(move |chain| (member, chain)));
        chains.flat_map(move |(member, chain)| {
            chain.spans().into_iter().map(move |span| Coverage { series: self, member, chain, span })
        })
    }

    /// The file with the newest keys.
    pub fn keys(&self) -> anyhow::Result<PathBuf> {
        keys::versions(&self.dir)?.pop().with_context(|| format!("{}: the keys are missing", self.place))
    }

    /// Downloads files of a series in a bucket.
    pub async fn fetch(&self, is_wanted: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
        let Some((bucket, stored)) = &self.remote else { return Ok(()) };
        stored.fetch(bucket, &self.dir, is_wanted).await.with_context(|| self.place.clone())
    }

    /// Downloads a full backup and the log after it.
    async fn fetch_choice(&self, Choice { member, chain, base }: &Choice<'_>) -> anyhow::Result<()> {
        let shared = base.manifest.files.iter().filter(|file| file.is_shared);
        let shared = shared.map(|file| shared_path(&member.dir, &file.sha256));
        let log = chain.segments.iter().filter(|segment| segment.manifest.last_index > base.manifest.applied_index);
        let needed: Vec<PathBuf> =
            shared.chain(log.map(|segment| segment.path.clone())).chain([base.dir.clone()]).collect();
        self.fetch(|path| needed.iter().any(|needed| path.starts_with(needed))).await
    }

    /// Reads and checks all files. `None` if there is no catalog. It blocks.
    pub fn verify(&self, progress: &Progress) -> anyhow::Result<Option<Verified>> {
        let Some(catalog) = &self.catalog else { return Ok(None) };
        Ok(Some(match &self.remote {
            Some((bucket, stored)) => verify::run(bucket, stored, catalog, progress).context(self.place.clone())?,
            None => offline::backup::verify::verify(&self.dir, progress)?,
        }))
    }

    /// The message with URLs in place of the paths of downloaded files.
    pub fn explain(&self, error: &impl std::fmt::Display) -> String {
        format!("{error:#}").replace(&self.dir.display().to_string(), &self.place)
    }
}

/// It blocks.
impl Fallback for Series {
    fn switch(&self, damage: &BackupError, next: &Choice<'_>) -> Result<(), BackupError> {
        eprintln!("Warning: {}", self.explain(&describe_switch(damage, next.base)));
        let fetched = Handle::current().block_on(self.fetch_choice(next));
        fetched.map_err(|error| BackupError::Refused(format!("{error:#}")))
    }
}

/// Visits the keys with a prefix, and their values, in a store that was built from a backup.
pub fn each_key(
    store: &storage::Store,
    prefix: &str,
    mut visit: impl FnMut(&[u8], &[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let keys = client::Keys::prefix(prefix.to_owned());
    let mut request = RangeRequest {
        key: keys.key().clone(),
        range_end: keys.range_end().clone(),
        limit: 200,
        ..RangeRequest::default()
    };
    loop {
        let page = store.range(&request)?.kvs;
        page.iter().try_for_each(|pair| visit(&pair.key, &pair.value))?;
        let Some(last) = page.last() else { return Ok(()) };
        request.key = [&last.key[..], b"\0"].concat().into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_not_chosen_over_one_that_may_be_the_real_cluster() {
        let at = |unix_ms| Time { unix_ms };
        let period = |first, last, revision| Period { first: at(first), written: at(last), last: at(last), revision };
        let booted = |time| Period { last: at(time), ..period(10, 15, 1) };
        for (case, other, is_rival) in [
            ("its predecessor", period(10, 15, 1), false),
            ("its successor", period(35, 40, 9), false),
            ("a former server that booted and wrote nothing", booted(25), false),
            ("a drill", period(22, 25, 9), true),
            ("former servers that went on", period(10, 25, 1), true),
            ("a successor whose clock is behind", period(0, 5, 9), true),
        ] {
            assert_eq!(period(20, 30, 5).has_rival(&other), is_rival, "{case}");
        }
        assert!(!booted(25).has_rival(&period(20, 30, 5)), "the moments from before the restore");
        assert!(booted(35).has_rival(&period(20, 30, 5)), "the last boot makes it seem the newest");
    }

    #[test]
    fn local_series_are_added_once_unless_they_are_of_another_cluster() {
        let root = tempfile::tempdir().unwrap();
        for (dir, server, cluster) in [("nas", "a", "own"), ("local", "b", "own"), ("local", "c", "other")] {
            let path = root.path().join(dir).join(series::new_name(server));
            std::fs::create_dir_all(&path).unwrap();
            let info = serde_json::to_vec(&Info::new(cluster.into(), server.into())).unwrap();
            std::fs::write(path.join(series::INFO_FILE), info).unwrap();
        }
        for (dir, servers) in [("nas", ["a", "b"]), ("unmounted", ["b", "c"]), ("local", ["b", "c"])] {
            let mut all = Collection { series: Vec::new(), places: Vec::new(), downloads: None };
            all.add_directory(&root.path().join(dir)).unwrap();
            all.add_stand_ins(&root.path().join("local")).unwrap();
            assert_eq!(all.series.iter().map(Series::server).collect::<Vec<_>>(), servers, "{dir}");
        }
    }
}
