//! Which claims have no node, or no recent or no consistent copy, from the server's metrics, and which have no
//! usable data or lack a replica.

use std::time::Duration;

use api_client::{Client, Selection};
use api_types::core::{Node, NodeConditionType, PersistentVolume};
use local_volume::state::Volume;
use time::OffsetDateTime;
use tokio::time::timeout;

use super::Volumes;
use crate::findings::Finding;

const NAMES_MAX: usize = 5;

/// Returns `None` if the server does not report on volumes.
pub(super) fn read(metrics: &str, findings: &mut Vec<Finding>) -> Option<Volumes> {
    let interval = metrics.lines().find_map(|line| line.strip_prefix("rudder_volume_backup_interval_seconds "))?;
    let interval_seconds = interval.parse().ok()?;
    let last = by_claim(metrics, "rudder_volume_backup_last_success_timestamp_seconds");
    let times: Vec<i64> = last.iter().map(|(_, time)| *time).filter(|time| *time > 0).collect();
    let claims = |name| by_claim(metrics, name).iter().map(|(claim, _)| (*claim).to_owned()).collect::<Vec<_>>();
    let overdue = claims("rudder_volume_backup_overdue");
    let separate = claims("rudder_volume_backup_separate");
    if !overdue.is_empty() {
        findings.push(Finding::warning(
            format!("claims without a recent backup: {}", names(&overdue)),
            "`kubectl describe pvc` shows the cause, unless the claim's node is down",
        ));
    }
    if !separate.is_empty() {
        findings.push(Finding::warning(
            format!("claims that share a pod, but were not backed up at one moment: {}", names(&separate)),
            "raise the pod's rudder.io/backup-freeze, or free space on its node; the node's log has the cause. At most \
             16 claims are backed up together",
        ));
    }
    let inconsistent = claims("rudder_volume_backup_inconsistent");
    if !inconsistent.is_empty() {
        findings.push(Finding::warning(
            format!("claims whose last backup may be inconsistent: {}", names(&inconsistent)),
            "`rudder volume list` shows the cause and the fix",
        ));
    }
    let damaged = claims("rudder_volume_backup_damaged");
    if !damaged.is_empty() {
        findings.push(Finding::warning(
            format!("claims whose backups are damaged: {}", names(&damaged)),
            "`rudder volume backup -n NAMESPACE CLAIM` makes a sound one once the servers have verified the backups, \
             which begins within an hour. A claim that `rudder volume list` shows as recovering first needs `rudder \
             volume restore` with an earlier --to or --allow-incomplete",
        ));
    }
    let read_back = by_claim(metrics, "rudder_volume_backup_read_back_timestamp_seconds");
    let read_back: Vec<i64> = read_back.iter().map(|(_, time)| *time).filter(|time| *time > 0).collect();
    let oldest =
        |times: &[i64]| times.iter().min().map(|time| (OffsetDateTime::now_utc().unix_timestamp() - time).max(0));
    Some(Volumes {
        claims: last.len(),
        interval_seconds,
        copied: times.len(),
        oldest_age_seconds: oldest(&times),
        read_back: read_back.len(),
        read_back_age_seconds: oldest(&read_back),
        overdue,
        separate,
    })
}

/// Names the claims whose Node does not exist.
pub(super) fn without_node(metrics: &str, exists: impl Fn(&str) -> bool) -> Option<Finding> {
    let lost = metrics.lines().filter_map(|line| {
        let (claim, node) = line.strip_prefix("rudder_volume_info{claim=\"")?.split_once("\",node=\"")?;
        (!exists(node.split_once('"')?.0)).then(|| claim.to_owned())
    });
    let lost: Vec<String> = lost.collect();
    (!lost.is_empty()).then(|| {
        Finding::warning(
            format!("claims whose node does not exist: {}", names(&lost)),
            "join that machine again, or restore the backup with `rudder volume restore -n NAMESPACE CLAIM --node \
             NODE`. `rudder volume list` shows whether there is one",
        )
    })
}

/// The claims with which no pod can start, and the degraded ones. Another part of the report says if the API server does not answer.
pub(super) async fn waiting(client: &Client, limit: Duration) -> Vec<Finding> {
    let Ok(Ok(stored)) = timeout(limit, client.api::<PersistentVolume>().list(&Selection::all())).await else {
        return Vec::new();
    };
    let volumes = stored.iter().filter_map(|stored| Volume::read(stored).ok()).filter(|volume| volume.is_bound);
    let volumes = Vec::from_iter(volumes);
    let mut nodes = None;
    if volumes.iter().any(Volume::is_replicated) {
        nodes = timeout(limit, client.api::<Node>().list(&Selection::all())).await.ok().and_then(Result::ok);
    }
    let is_ready = |name: &str| {
        let is_it =
            |node: &Node| node.metadata.name == name && node.status.conditions.is_true(NodeConditionType::Ready);
        nodes.as_ref().is_none_or(|nodes| nodes.iter().any(is_it))
    };
    let waiting: Vec<(String, String)> = volumes
        .iter()
        .filter_map(|one| Some((format!("{}/{}", one.namespace, one.claim), one.obstacle(is_ready)?)))
        .collect();
    let mut findings: Vec<Finding> = waiting
        .iter()
        .take(NAMES_MAX)
        .map(|(claim, problem)| Finding::warning(format!("no pod can start with the claim {claim}"), problem.clone()))
        .collect();
    if waiting.len() > NAMES_MAX {
        let message = format!("no pod can start with {} more claims", waiting.len() - NAMES_MAX);
        findings.push(Finding::warning(message, "`rudder volume list` shows them"));
    }
    findings.extend(degraded(&volumes, is_ready));
    findings
}

fn degraded(volumes: &[Volume], is_ready: impl Fn(&str) -> bool + Copy) -> Vec<Finding> {
    let all = Vec::from_iter(volumes.iter().filter_map(|volume| Some((volume, volume.degradation(is_ready)?))));
    let finding = |(volume, cause): &(&Volume, String)| {
        let message = format!("the claim {}/{} is degraded: {cause}", volume.namespace, volume.claim);
        Finding::warning(message, volume.degradation_advice())
    };
    let more = all.len().checked_sub(NAMES_MAX).filter(|more| *more > 0);
    let more = more
        .map(|more| Finding::warning(format!("{more} more claims are degraded"), "`rudder volume list` shows them"));
    all.iter().take(NAMES_MAX).map(finding).chain(more).collect()
}

fn names(claims: &[String]) -> String {
    let shown = claims[..claims.len().min(NAMES_MAX)].join(", ");
    if claims.len() > NAMES_MAX { format!("{shown} and {} more", claims.len() - NAMES_MAX) } else { shown }
}

fn by_claim<'a>(metrics: &'a str, name: &str) -> Vec<(&'a str, i64)> {
    let samples =
        metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix("{claim=\"")?.split_once("\"} "));
    samples.filter_map(|(claim, value)| Some((claim, value.parse().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_without_a_recent_copy_is_named() {
        let metrics = "rudder_volume_backup_interval_seconds 3600
rudder_volume_backup_last_success_timestamp_seconds{claim=\"shop/db\"} 0
rudder_volume_backup_last_success_timestamp_seconds{claim=\"shop/web\"} 1700000000
rudder_volume_backup_overdue{claim=\"shop/db\"} 1
rudder_volume_backup_read_back_timestamp_seconds{claim=\"shop/web\"} 1700000000
rudder_volume_backup_damaged{claim=\"shop/web\"} 1
";
        let mut findings = Vec::new();
        let volumes = read(metrics, &mut findings).unwrap();
        assert_eq!((volumes.claims, volumes.copied, volumes.interval_seconds), (2, 1, 3600));
        assert_eq!(volumes.overdue, ["shop/db"]);
        assert!(findings[0].render("").contains("claims without a recent backup: shop/db"));
        assert!(volumes.read_back == 1 && volumes.read_back_age_seconds.is_some());
        assert!(findings[1].render("").contains("damaged: shop/web"));
        assert!(read("", &mut findings).is_none());
    }

    #[test]
    fn a_claim_whose_node_was_deleted_is_named() {
        let metrics = "rudder_volume_info{claim=\"shop/db\",node=\"a\"} 1
rudder_volume_info{claim=\"shop/web\",node=\"b\"} 1
";
        assert!(without_node(metrics, |_| true).is_none());
        assert!(without_node(metrics, |node| node == "a").unwrap().render("").contains("does not exist: shop/web"));
    }

    #[test]
    fn a_claim_with_a_separate_copy_is_named() {
        let metrics = "rudder_volume_backup_interval_seconds 3600
rudder_volume_backup_separate{claim=\"shop/data\"} 1
rudder_volume_backup_separate{claim=\"shop/log\"} 1
";
        let mut findings = Vec::new();
        assert_eq!(read(metrics, &mut findings).unwrap().separate, ["shop/data", "shop/log"]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].render("").contains("not backed up at one moment: shop/data, shop/log"));
    }
}
