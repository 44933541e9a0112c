//! The report as text. Its length does not grow with the number of nodes.

use schema::time::human_duration;
use terminal::table;
use time::OffsetDateTime;

use super::{
    Backup, ONLY_LOCAL, Report, Volumes,
    cluster::{Health, Server},
    machine::Role,
    nodes::{Node, Nodes},
    store::Store,
    workloads::Workloads,
};
use crate::findings::{self, Finding, count, printable, size, some_of};

const NODES_MAX: usize = 8;
const MESSAGE_LENGTH_MAX: usize = 60;

pub fn render(report: &Report) -> String {
    let state = report.pid.map_or_else(|| "stopped".to_owned(), |pid| format!("running as process {pid}"));
    let mut text = format!("{}: {}, {state}, rudder {}\n\n", report.name, report.role.name(), report.version);
    let ready = report.servers.iter().filter(|server| server.status == Health::Ready).count();
    text += &line("Servers", &format!("{ready} of {} ready", report.servers.len()));
    text += &indented(&table::render(["NAME", "URL", "ROLE", "STATUS", "VERSION"], &rows(&report.servers, server)));
    let unknown = match (report.role, report.pid) {
        (Role::Worker, _) => "unknown on a worker",
        (Role::Server, None) => "stopped",
        (Role::Server, Some(_)) => "does not answer",
    };
    text += &line("Store", &report.store.as_ref().map_or_else(|| unknown.to_owned(), store));
    text += &line("Last backup", &backups(report));
    text.extend(report.volumes.iter().filter(|all| all.claims > 0).map(|all| line("Volumes", &volumes(all))));
    for refusals in report.refusals.iter().flatten() {
        let requests = count(refusals.count as usize, "request");
        let age = human_duration(refusals.last_age_seconds);
        text += &line("Refused", &format!("{requests} by the guard {}, the last {age} ago", refusals.guard));
    }
    let first = report.certificates.first().map(|first| {
        let left = (first.not_after - OffsetDateTime::now_utc()).whole_seconds();
        match left {
            0.. => format!("{} expires first, in {} ({})", first.file, human_duration(left), first.not_after.date()),
            _ => format!("{} expired on {}", first.file, first.not_after.date()),
        }
    });
    text += &line("Certificates", first.as_deref().unwrap_or("unknown"));
    text += &report.nodes.as_ref().map_or_else(|| line("Nodes", "unknown"), nodes);
    text += "\n";
    text.extend(report.findings.iter().map(|finding| finding.render(&format!("{:9}", finding.severity.label()))));
    // The advice about backups yields its lines to what is broken, and is no problem itself.
    let notes = report.notes.iter().filter(|note| note.message != ONLY_LOCAL || report.findings.is_empty());
    text.extend(notes.map(|note| note.render("note     ")));
    let has_notes = report.notes.iter().any(|note| note.message != ONLY_LOCAL);
    text + &conclusion(&report.findings, has_notes, report.workloads.as_ref())
}

/// The problems of workloads are shown only if the cluster has none, which would be their likely cause.
fn conclusion(found: &[Finding], has_notes: bool, workloads: Option<&Workloads>) -> String {
    let tally = match found {
        [] if has_notes => "No errors or warnings, but see the notes above.\n".to_owned(),
        _ => findings::tally(found),
    };
    let Some(Workloads { total, problems, checked, not_checked, not_tried }) = workloads else { return tally };
    let others = format!("`rudder why` lists {} in the cluster's objects.\n", count(*total, "problem"));
    if !found.is_empty() {
        return if *total == 0 { tally } else { format!("{} {others}", tally.trim_end()) };
    }
    let mut text: String = problems.iter().map(|problem| problem.render("note     ")).collect();
    if !checked.is_empty() {
        text += &format!("Also checked: {}.\n", printable(&checked.join(", ")));
    }
    if !not_checked.is_empty() {
        text += &format!("Not checked: {}.\n", printable(&some_of(not_checked)));
    }
    if !not_tried.is_empty() {
        text += &format!("Not tried: {}.\n", printable(&some_of(not_tried)));
    }
    match (*total, not_checked.is_empty()) {
        (0, true) => text + &tally,
        (0, false) if has_notes => text + &tally,
        (0, false) => text + "No problems in what could be checked.\n",
        _ => format!("{text}No errors or warnings, but {others}"),
    }
}

fn line(title: &str, value: &str) -> String {
    format!("{title:14}{}\n", printable(value))
}

fn indented(table: &str) -> String {
    table.lines().map(|line| format!("  {line}\n")).collect()
}

fn rows<T, const N: usize>(items: &[T], row: fn(&T) -> [String; N]) -> Vec<[String; N]> {
    items.iter().map(row).collect()
}

fn server(server: &Server) -> [String; 5] {
    let status = format!("{:?}", server.status);
    [server.name.as_deref(), server.url.as_deref(), server.role, Some(&*status), server.version.as_deref()]
        .map(|cell| cell.unwrap_or("-").to_owned())
}

fn store(store: &Store) -> String {
    let mut parts = vec![if store.is_external { "external" } else { "embedded" }.to_owned()];
    let voters = store.voters.map(|voters| format!(" (needs {} of {})", voters / 2 + 1, count(voters, "voter")));
    parts.push(format!("{}{}", if store.has_quorum { "quorum" } else { "NO QUORUM" }, voters.unwrap_or_default()));
    parts.extend(store.leader.as_ref().map(|leader| format!("leader {leader}")));
    parts.extend(store.revision.map(|revision| format!("revision {revision}")));
    if let Some(used) = store.size_bytes {
        parts.push(store.quota_bytes.map_or_else(|| size(used), |quota| format!("{} of {}", size(used), size(quota))));
        parts.extend(store.alarms.is_empty().then(|| "no alarms".to_owned()));
    }
    parts.extend(store.alarms.iter().map(|alarm| format!("alarm {}", alarm.name)));
    parts.join(", ")
}

fn backups(report: &Report) -> String {
    let backup = |backup: &Backup| match backup.age_seconds {
        Some(age) => {
            let read_back = backup.read_back_age_seconds.map(|age| format!(" (verified {} ago)", human_duration(age)));
            format!("{} {} ago{}", backup.target, human_duration(age), read_back.unwrap_or_default())
        }
        None => format!("{} none since the start", backup.target),
    };
    match report.backups.as_deref() {
        None if report.role == Role::Worker => "unknown on a worker".into(),
        None if report.store.as_ref().is_some_and(|store| store.is_external) => "not made of an external store".into(),
        None => "unknown".into(),
        Some([]) => "none: turned off, or not begun".into(),
        Some(backups) => backups.iter().map(backup).collect::<Vec<_>>().join(", "),
    }
}

fn volumes(volumes: &Volumes) -> String {
    let mut text = format!("{} of {} have a backup", volumes.copied, volumes.claims);
    text.extend(volumes.oldest_age_seconds.map(|age| format!(", the oldest from {} ago", human_duration(age))));
    match volumes.read_back_age_seconds {
        Some(age) => text += &format!("; {} verified in the last {}", volumes.read_back, human_duration(age)),
        None if volumes.copied > 0 => text += "; none verified yet",
        None => {}
    }
    if volumes.interval_seconds == 0 {
        text += "; no backups are made: that needs --backup-s3 or --backup-dir, and --backup-volumes-interval";
    }
    text
}

/// A large cluster shows only nodes with something to say.
fn nodes(nodes: &Nodes) -> String {
    let mut text = line("Nodes", &format!("{} of {} Ready", nodes.ready, nodes.total));
    let notable = nodes.items.iter().filter(|node| nodes.total <= NODES_MAX || !node.is_unremarkable()).count();
    let shown = &nodes.items[..notable.min(NODES_MAX)];
    if !shown.is_empty() {
        let last = if nodes.ready < nodes.total { "MESSAGE" } else { "" };
        text += &indented(&table::render(["NAME", "ADDRESS", "STATUS", last], &rows(shown, node)));
    }
    if notable > shown.len() {
        text += &format!("  and {} more that are not Ready, under pressure or cordoned\n", notable - shown.len());
    }
    text
}

fn node(node: &Node) -> [String; 4] {
    let mut status = vec![if node.is_ready { "Ready" } else { "NotReady" }];
    status.extend(node.pressures.iter().map(String::as_str));
    status.extend(node.is_unschedulable.then_some("SchedulingDisabled"));
    let address = node.addresses.first().map_or_else(|| "-".to_owned(), ToString::to_string);
    let message = node.message.iter().flat_map(|message| message.chars()).take(MESSAGE_LENGTH_MAX).collect();
    [node.name.clone(), address, status.join(","), message]
}
