//! `rudder history`: a table of an object's versions, their differences, or one of them as YAML.

use std::fmt::Write as _;

use anyhow::{Context as _, ensure};
use clap::Args;
use offline::backup::catalog::Goal;
use schema::changes::{self, yaml};
use schema::{Object, ObjectExt as _};
use target::moment;
use terminal::output::print;
use tokio_util::sync::CancellationToken;

use super::{
    kinds::{Selection, Target},
    past::{self, Past},
    versions::Version,
};

/// How many changed fields a row of the table names.
const FIELDS_SHOWN: usize = 3;

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    selection: Selection,

    /// Prints what each version changed.
    #[arg(long)]
    diff: bool,

    /// Prints the object as YAML, as it was at a revision, at 2026-11-21T18:00:00Z, or '10 minutes ago'.
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse, conflicts_with = "diff")]
    at: Option<Goal>,

    /// Shows only so many versions. Changes of the status are left out first, then the oldest. 0 means all.
    #[arg(long, default_value_t = 50)]
    limit: usize,

    /// Prints the values of Secrets and of their annotations.
    #[arg(long)]
    show_secrets: bool,

    #[command(flatten)]
    past: past::Options,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let past = Past::open(&options.past, stop).await?;
    let target = options.selection.resolve(&past).await?;
    let mut versions = past.versions(&target.key).await?;
    if versions.is_empty() {
        versions = past.abandoned_versions(&target.key).await?;
        ensure!(!versions.is_empty(), "no version of {} is known; {}", target.shown, past.extent());
        eprintln!("These versions were lost when the server was rolled back; --at REVISION prints one.");
    }
    let text = match options.at {
        Some(at) => yaml(&object_at(&past, &target, versions, at).await?, None, options.show_secrets),
        None => list(options, &past, &target, &versions).await?,
    };
    Ok(print(&text)?)
}

async fn object_at(past: &Past, target: &Target, versions: Vec<Version>, at: Goal) -> anyhow::Result<Object> {
    let value = match versions.into_iter().find(|version| at == Goal::Revision(version.revision)) {
        Some(version) => version.value,
        None => past.state(at, &target.key, |key| key == target.key).await?.pop().map(|(_, value)| value),
    };
    past.decode(&target.key, &value.with_context(|| format!("{} did not exist at that moment", target.shown))?).await
}

/// The indexes of at most `limit` versions, in ascending order. A busy status must not displace the changes by people.
async fn choose(past: &Past, target: &Target, versions: &[Version], limit: usize) -> anyhow::Result<Vec<usize>> {
    if limit == 0 || versions.len() <= limit {
        return Ok((0..versions.len()).collect());
    }
    let mut chosen = Vec::new();
    let mut statuses = Vec::new();
    let mut after = decode(past, target, versions.last()).await?;
    for index in (0..versions.len()).rev() {
        let before = match decode(past, target, versions[..index].last()).await {
            // The key that encrypted a much older version may be gone.
            Err(_) if chosen.len() + statuses.len() >= limit => break,
            before => before?,
        };
        match (&before, &after) {
            (Some(before), Some(after)) if changes::is_status_only(before, after) => statuses.push(index),
            _ => chosen.push(index),
        }
        if chosen.len() == limit {
            break;
        }
        after = before;
    }
    chosen.extend(statuses);
    chosen.truncate(limit);
    chosen.sort_unstable();
    Ok(chosen)
}

/// None without a version, and for a deletion.
async fn decode(past: &Past, target: &Target, version: Option<&Version>) -> anyhow::Result<Option<Object>> {
    match version.and_then(|version| version.value.as_ref()) {
        Some(value) => Ok(Some(past.decode(&target.key, value).await?)),
        None => Ok(None),
    }
}

async fn list(options: &Options, past: &Past, target: &Target, versions: &[Version]) -> anyhow::Result<String> {
    let chosen = choose(past, target, versions, options.limit).await?;
    let left_out = versions.len() - chosen.len();
    if left_out > 0 {
        eprintln!("{left_out} versions are older or changed only the status, and are left out; --limit 0 shows all.");
    }
    let mut rows = vec![["REVISION", "TIME", "EVENT", "BY", "CHANGED"].map(str::to_owned)];
    let mut diffs = String::new();
    for index in chosen {
        let before = decode(past, target, versions[..index].last()).await?;
        let after = decode(past, target, versions.get(index)).await?;
        let row = row(&versions[index], before.as_ref(), after.as_ref(), index == 0);
        if options.diff {
            let [revision, time, event, by, _] = &row;
            writeln!(
                diffs,
                "revision {revision}, {time}: {event}{}",
                if by == "-" { String::new() } else { format!(" by {by}") }
            )?;
            diffs.extend(after.as_ref().map(|after| diff(before.as_ref(), after, options.show_secrets)));
        }
        rows.push(row);
    }
    if options.diff {
        return Ok(diffs);
    }
    let widths = [0, 1, 2, 3].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or_default());
    let mut table = String::new();
    for row in &rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}   "));
        writeln!(table, "{}", cells.chain([row[4].clone()]).collect::<String>().trim_end())?;
    }
    Ok(table)
}

fn row(version: &Version, before: Option<&Object>, after: Option<&Object>, is_oldest: bool) -> [String; 5] {
    let before = before.filter(|before| after.is_none_or(|after| after.uid() == before.uid()));
    // The write that made this version is older than the log. The managed fields need not be of that write.
    let is_write_unknown = is_oldest && version.is_initial;
    let event = match (before, after) {
        (_, None) if version.is_restored => "removed by restore",
        (_, Some(_)) if version.is_restored => "restored",
        (_, None) => "deleted",
        (None, Some(_)) if is_write_unknown => "oldest known",
        (None, Some(_)) => "created",
        (Some(before), Some(after)) if after.is_deleted() && !before.is_deleted() => "deleting",
        (Some(_), Some(_)) => "updated",
    };
    let writer =
        after.filter(|_| !version.is_restored && !is_write_unknown).and_then(|after| changes::writer(before, after));
    let time = version.time.map(|time| time.to_string()).or_else(|| Some(writer?["time"].as_str()?.to_owned()));
    let mut fields = before.zip(after).map(|(before, after)| changes::fields(before, after)).unwrap_or_default();
    if fields.len() > FIELDS_SHOWN {
        let more = fields.split_off(FIELDS_SHOWN).len();
        fields.push(format!("{more} more"));
    }
    let by = writer.map_or("-", |entry| entry.text("/manager"));
    let cells = [&version.revision.to_string(), time.as_deref().unwrap_or("-"), event, by, &fields.join(", ")];
    cells.map(|cell| cell.escape_debug().to_string())
}

fn diff(before: Option<&Object>, after: &Object, show_secrets: bool) -> String {
    let old = before.map(|before| yaml(before, None, show_secrets)).unwrap_or_default();
    similar::TextDiff::from_lines(old, yaml(after, before, show_secrets)).unified_diff().to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_time_or_a_writer_that_is_not_recorded_is_not_made_up() {
        let object = |entry: Object| json!({"metadata": {"managedFields": [entry]}});
        let created = object(json!({"manager": "creator", "time": "noon"}));
        let version = Version::written(7, None, None);
        assert_eq!(row(&version, None, Some(&created), true), ["7", "noon", "created", "creator", ""]);
        // kube-apiserver records no time for a write to the subresource `scale`.
        let scaled = object(json!({"manager": "scaler"}));
        assert_eq!(row(&version, Some(&created), Some(&scaled), false), ["7", "-", "updated", "scaler", ""]);
        let initial = Version { is_initial: true, ..version };
        assert_eq!(row(&initial, None, Some(&created), true), ["7", "-", "oldest known", "-", ""]);
    }

    #[test]
    fn a_secrets_values_are_printed_only_on_request() {
        let secret = |value: &str| json!({"kind": "Secret", "metadata": {"annotations": {"kapp.k14s.io/original": value}}, "data": {"password": value}});
        let hidden = diff(Some(&secret("b2xk")), &secret("bmV3"), false);
        assert!(hidden.contains("+  password: (hidden, changed)"), "{hidden}");
        assert!(!hidden.contains("b2xk") && !hidden.contains("bmV3"), "{hidden}");
        assert!(diff(Some(&secret("b2xk")), &secret("bmV3"), true).contains("+  password: bmV3"));
    }
}
