//! Volumes whose data is on a silent or deleted node, and how their claims can go on without it.

use std::{collections::HashMap, sync::Arc};

use api_types::{
    ApiObject,
    core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase},
    rules::ParsedNodeSelector,
};
use local_volume::{
    replicas::{DiskState, Replica},
    state::{self, LastCopy, Source, Volume},
    task::Consistency,
};

use crate::{Finding, ObjectRef, machine, overview, reader::Reader, text};

pub const STRANDED: &str = "VolumeStranded";
/// The number of claims that are listed for one node.
const CLAIMS_MAX: usize = 10;

/// How a claim can go on without its node.
enum WayOut {
    Restore {
        command: String,
        backup: String,
    },
    StartEmpty {
        command: String,
    },
    /// Another node has an outdated copy of a replicated volume.
    Choose {
        command: String,
        node: String,
    },
    /// A restore has begun.
    Wait {
        node: String,
    },
    /// Rudder does not manage the volume's data.
    Replace,
}

impl WayOut {
    /// `None` if no claim needs the data, or if another finding has the way out.
    fn of(stored: &PersistentVolume) -> Option<Self> {
        if stored.status.phase != PersistentVolumePhase::Bound || state::is_ephemeral(stored) {
            return None;
        }
        Volume::read(stored).map_or(Some(Self::Replace), |volume| Self::of_local_path(&volume))
    }

    fn of_local_path(volume: &Volume) -> Option<Self> {
        if let Some(transfer) = volume.transfer.as_ref().filter(|it| it.to.node != volume.home.node)
            && transfer.source != Source::Home
        {
            return Some(Self::Wait { node: transfer.to.node.clone() });
        }
        if volume.generations.problem.is_some() || volume.generations.check.is_some() {
            return None;
        }
        let claim = volume.argument();
        // A move, or a restore in place, waits for the node, and no other transfer can begin meanwhile.
        let cancel = volume.transfer.as_ref().map(|_| format!("rudder volume cancel {claim}; ")).unwrap_or_default();
        let is_usable = |other: &&Replica| other.reports(|status| status.disk == DiskState::Outdated);
        if let Some(other) = volume.replicas.beside(&volume.home.node).filter(is_usable) {
            let node = other.node().to_owned();
            let command =
                format!("`{cancel}rudder volume choose {claim} {} --node {node}`", volume.pointer().to.generation.id);
            return Some(Self::Choose { command, node });
        }
        let Some(last) = &volume.backups.last else {
            let command = format!("`{cancel}rudder volume choose {claim} --empty --node NODE`");
            return Some(Self::StartEmpty { command });
        };
        let together = if volume.partners().next().is_some() && !last.is_separate { " --together" } else { "" };
        let command = format!("`{cancel}rudder volume restore {claim}{together} --node NODE`");
        Some(Self::Restore { command, backup: describe(last) })
    }

    fn next_step(&self, node: &str) -> String {
        let start = format!("To go on without {node}, make sure that it is off, and");
        match self {
            Self::Restore { command, backup } => format!(
                "{start} run on a server, with a ready node as NODE: {command}. That loses what was written after the \
                 {backup}."
            ),
            Self::StartEmpty { command } => format!(
                "It has no backup. {start} run on a server, with a ready node as NODE: {command}. The claim then \
                 starts WITHOUT its data."
            ),
            Self::Choose { command, node } => format!(
                "{start} run on a server: {command}. That loses what was written after {node} had lost contact. \
                 `rudder volume backups` shows whether a backup is newer."
            ),
            Self::Wait { node } => format!("It is being restored on {node}. `rudder volume list` shows the progress."),
            Self::Replace => format!(
                "Rudder has no backup of such a volume. {start} replace the claim and its pods. They then start \
                 WITHOUT the data."
            ),
        }
    }

    /// A line in the list of a node's claims.
    fn line(&self, claim: &str) -> String {
        match self {
            Self::Restore { command, backup } => format!("{claim} can go back to its {backup}: {command}"),
            Self::StartEmpty { command } => format!("{claim} has no backup, and can start empty: {command}"),
            Self::Choose { command, node } => format!("{claim} can go back to its outdated copy on {node}: {command}"),
            Self::Wait { node } => format!("{claim} is being restored on {node}"),
            Self::Replace => format!("{claim} has no backup by Rudder, and can only be replaced"),
        }
    }
}

fn describe(last: &LastCopy) -> String {
    let seconds = schema::time::now().unix_timestamp().saturating_sub(last.moment.unwrap_or(last.time));
    let is_doubtful = last.doubt.is_some() || last.consistency == Consistency::None;
    let doubt = if is_doubtful { " (or an earlier one, as that may be inconsistent)" } else { "" };
    format!("backup of {} ago{doubt}", schema::time::human_duration(seconds.max(0)))
}

/// The node's finding and the way out, if the volume is stranded. The chains start below the volume.
pub async fn findings(reader: &mut Reader<'_>, volume: &PersistentVolume) -> Vec<Finding> {
    let Some(node) = absent_home(reader, volume).await else { return Vec::new() };
    let silent = machine::named(reader, &node).await;
    let fate = match silent {
        Some(_) => "It is intact if that machine returns with its disk.",
        None => "That Node is deleted. The data is intact if the machine joins again with its name and disk.",
    };
    let stranded = WayOut::of(volume).map(|way_out| {
        let cause = format!("The data of the claim {} is on {node}. {fate}", claim_name(volume));
        Finding::new(STRANDED, cause, way_out.next_step(&node)).at(ObjectRef::named::<Node>("", &node))
    });
    silent.into_iter().chain(stranded).collect()
}

/// Lists the claims whose data is on a silent node, each with its way out. An empty namespace means all.
pub async fn on_node(reader: &mut Reader<'_>, node: &str, namespace: &str) -> Vec<String> {
    let all = by_node(reader).await;
    let Some(volumes) = all.get(node) else { return Vec::new() };
    // Nobody wants the data of a deleted claim back.
    let mut deleted = reader.list::<PersistentVolumeClaim>(namespace).await.unwrap_or_default();
    deleted.retain(|claim| claim.is_deleted());
    let mut lines = Vec::new();
    for volume in volumes {
        let is_in_scope =
            namespace.is_empty() || volume.spec.claim_ref.as_ref().is_some_and(|claim| claim.namespace == namespace);
        if is_in_scope && deleted.iter().all(|claim| claim.spec.volume_name != volume.name()) {
            lines.extend(WayOut::of(volume).map(|way_out| format!("- {}", way_out.line(&claim_name(volume)))));
        }
    }
    if lines.is_empty() {
        return lines;
    }
    lines.sort();
    let count = lines.len();
    lines.truncate(CLAIMS_MAX);
    lines.insert(0, format!("It has the data of {}, intact if it returns with its disk.", text::count(count, "claim")));
    lines.insert(
        1,
        "Once it is off for sure, a server can give a claim another NODE. A restore loses later writes:".into(),
    );
    lines.extend((count > CLAIMS_MAX).then(|| format!("- {} more: see `rudder volume list`", count - CLAIMS_MAX)));
    lines
}

type ByNode = HashMap<String, Vec<Arc<PersistentVolume>>>;

async fn by_node(reader: &mut Reader<'_>) -> Arc<ByNode> {
    if let Some(cached) = reader.cached(STRANDED) {
        return cached;
    }
    let mut all = ByNode::new();
    for volume in reader.list::<PersistentVolume>("").await.unwrap_or_default() {
        if let Some(node) = absent_home(reader, &volume).await {
            all.entry(node).or_default().push(volume);
        }
    }
    let all = Arc::new(all);
    reader.remember(STRANDED.to_owned(), all.clone());
    all
}

/// The node that has the volume's data, if that is silent or deleted.
async fn absent_home(reader: &mut Reader<'_>, volume: &PersistentVolume) -> Option<String> {
    let required = volume.spec.node_affinity.as_ref()?.required.as_ref()?;
    let overview = overview::read(reader).await?;
    if let Some(name) = volume.annotation(state::NODE).filter(|_| state::root(volume).is_some()) {
        let is_silent = overview.troubled.get(name).is_some_and(|node| overview::is_silent(node));
        let copies = Volume::read(volume).map(|volume| volume.replicas.copies).unwrap_or_default();
        let has_other = copies.iter().any(|copy| copy.is_current && overview.is_ready(copy.node()));
        return ((is_silent || !overview.names.contains(name)) && !has_other).then(|| name.to_owned());
    }
    // A CSI volume's affinity may name a zone, whose disks outlive its last node.
    if state::path(volume).is_empty() {
        return None;
    }
    let selector = ParsedNodeSelector::lazy(required);
    let home = overview.silent().find(|node| selector.matches(node))?;
    let nodes = reader.list::<Node>("").await?;
    (nodes.iter().filter(|node| selector.matches(node)).count() == 1).then(|| home.name().to_owned())
}

fn claim_name(volume: &PersistentVolume) -> String {
    volume.spec.claim_ref.as_ref().map(|claim| format!("{}/{}", claim.namespace, claim.name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use local_volume::{
        generation::Id,
        state::{Check, Place, Set, Transfer},
    };

    use super::*;

    fn place(node: &str) -> Place {
        Place { node: node.into(), hostname: node.into() }
    }

    fn backed_up() -> Volume {
        let mut volume = Volume { namespace: "shop".into(), claim: "data".into(), ..Volume::default() };
        volume.home = place("m1");
        volume.backups.last = Some(LastCopy {
            snapshot: String::new(),
            time: schema::time::now().unix_timestamp() - 20 * 60,
            moment: None,
            bytes: 1,
            consistency: Consistency::Frozen,
            node: "m1".into(),
            is_separate: false,
            doubt: None,
        });
        volume
    }

    fn next_step(volume: &Volume) -> String {
        WayOut::of_local_path(volume).unwrap().next_step("m1")
    }

    #[test]
    fn the_way_out_says_what_it_loses() {
        let mut volume = backed_up();
        let end = "`rudder volume restore -n shop data --node NODE`. That loses what was written after the backup of \
                   20m ago.";
        assert!(next_step(&volume).ends_with(end), "{}", next_step(&volume));
        volume.backups.last = None;
        let end = "`rudder volume choose -n shop data --empty --node NODE`. The claim then starts WITHOUT its data.";
        assert!(next_step(&volume).ends_with(end), "{}", next_step(&volume));
    }

    #[test]
    fn the_claims_of_one_pod_are_restored_together() {
        let mut volume = backed_up();
        volume.backups.set = Some(Set { request: "1".into(), volumes: vec![volume.name.clone(), "log".into()] });
        assert!(next_step(&volume).contains("data --together --node"));
        volume.backups.last.as_mut().unwrap().is_separate = true;
        assert!(!next_step(&volume).contains("--together"));
    }

    #[test]
    fn a_transfer_is_cancelled_only_if_it_needs_the_lost_node() {
        for (source, to, expected) in [
            (Source::Home, "m2", "`rudder volume cancel -n shop data; rudder volume restore"),
            (Source::Empty, "m1", "`rudder volume cancel -n shop data; rudder volume restore"),
            (Source::Empty, "m2", "It is being restored on m2."),
        ] {
            let mut volume = backed_up();
            volume.transfer = Some(Transfer::new(&volume, Id::random(), source, place(to)));
            assert!(next_step(&volume).contains(expected), "{}", next_step(&volume));
        }
    }

    #[test]
    fn a_claim_that_recovers_from_a_cluster_restore_has_its_own_way_out() {
        let mut volume = backed_up();
        volume.generations.check = Some(Check::default());
        assert!(WayOut::of_local_path(&volume).is_none());
    }
}
