//! Which claims have no recent backup, or lack a replica. Every server computes that from its cache when it is scraped.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use api_client::Informer;
use api_types::core::{Node, NodeConditionType, PersistentVolume};
use prometheus::{
    GaugeVec, IntGauge, IntGaugeVec, Opts,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use crate::{health, server::Server};
use local_volume::state::Volume;

pub const INTERVAL: &str = "rudder_volume_backup_interval_seconds";
const INTERVAL_HELP: &str = "The time between backups; 0 if none are made.";

#[derive(Clone)]
pub struct Metrics {
    server: Weak<Server>,
    described: Gauges,
}

#[derive(Clone)]
struct Gauges {
    interval: IntGauge,
    info: IntGaugeVec,
    last_success: IntGaugeVec,
    overdue: IntGaugeVec,
    separate: IntGaugeVec,
    inconsistent: IntGaugeVec,
    read_back: IntGaugeVec,
    damaged: IntGaugeVec,
    current_copies: IntGaugeVec,
    repair: GaugeVec,
    compared: IntGaugeVec,
}

impl Gauges {
    fn new() -> prometheus::Result<Self> {
        let by_claim = |name: &str, help: &str| IntGaugeVec::new(Opts::new(name, help), &["claim"]);
        Ok(Self {
            interval: IntGauge::new(INTERVAL, INTERVAL_HELP)?,
            info: IntGaugeVec::new(
                Opts::new("rudder_volume_info", "1 for each claim that has data, with the node that it is on."),
                &["claim", "node"],
            )?,
            last_success: by_claim(
                "rudder_volume_backup_last_success_timestamp_seconds",
                "When the last backup was made.",
            )?,
            overdue: by_claim("rudder_volume_backup_overdue", "1 for each claim without a recent backup.")?,
            inconsistent: by_claim(
                "rudder_volume_backup_inconsistent",
                "1 for each claim whose pods could not be kept still for its last backup.",
            )?,
            read_back: by_claim(
                "rudder_volume_backup_read_back_timestamp_seconds",
                "When the backups were last verified without damage.",
            )?,
            damaged: by_claim(
                "rudder_volume_backup_damaged",
                "1 for each claim without a backup since damage was found.",
            )?,
            current_copies: by_claim(
                "rudder_volume_current_copies",
                "How many of a replicated claim's two copies are current and on a ready node.",
            )?,
            repair: GaugeVec::new(
                Opts::new(
                    "rudder_volume_repair_ratio",
                    "How far the repair of a replicated claim's copy is, from 0 to 1.",
                ),
                &["claim"],
            )?,
            compared: by_claim(
                "rudder_volume_comparison_timestamp_seconds",
                "When the two copies of a replicated claim were last compared.",
            )?,
            separate: by_claim(
                "rudder_volume_backup_separate",
                "1 for each claim that was last backed up apart from the others of its pod.",
            )?,
        })
    }

    fn all(&self) -> [&dyn Collector; 11] {
        let Self { interval, info, last_success, overdue, separate, inconsistent, read_back, damaged, .. } = self;
        [
            interval,
            info,
            last_success,
            overdue,
            separate,
            inconsistent,
            read_back,
            damaged,
            &self.current_copies,
            &self.repair,
            &self.compared,
        ]
    }

    fn add_replicas(&self, claim: &str, volume: &Volume, nodes: &Informer<Node>) {
        let replicas = &volume.replicas;
        let is_ready =
            |name| nodes.get("", name).is_some_and(|node| node.status.conditions.is_true(NodeConditionType::Ready));
        let current = replicas.copies.iter().filter(|copy| copy.is_current && is_ready(copy.node()));
        self.current_copies.with_label_values(&[claim]).set(current.count() as i64);
        self.compared.with_label_values(&[claim]).set(replicas.compared_at);
        if let Some(percent) = replicas.repair_percent() {
            self.repair.with_label_values(&[claim]).set(f64::from(percent) / 100.0);
        }
    }

    fn add(&self, object: &PersistentVolume, nodes: &Informer<Node>, interval: Option<Duration>, now: i64) {
        let Some(volume) = Volume::read(object).ok().filter(|volume| volume.is_bound && volume.has_directory) else {
            return;
        };
        let claim = format!("{}/{}", volume.namespace, volume.claim);
        self.info.with_label_values(&[&claim, &volume.home.node]).set(1);
        if volume.is_replicated() {
            self.add_replicas(&claim, &volume, nodes);
        }
        if volume.backups.is_excluded {
            return;
        }
        let is_separate = volume.backups.last.as_ref().is_some_and(|last| last.is_separate);
        let has_doubt = volume.backups.last.as_ref().is_some_and(|last| last.doubt.is_some());
        let last = volume.backups.last.map(|last| last.time);
        self.last_success.with_label_values(&[&claim]).set(last.unwrap_or(0));
        let read_back = &volume.backups.read_back;
        if last.is_some() && (interval.is_some() || read_back.tried > 0) {
            self.read_back.with_label_values(&[&claim]).set(read_back.succeeded);
        }
        if read_back.damage.is_some() {
            self.damaged.with_label_values(&[&claim]).set(1);
        }
        if has_doubt {
            self.inconsistent.with_label_values(&[&claim]).set(1);
        }
        if is_separate {
            self.separate.with_label_values(&[&claim]).set(1);
        }
        let created = object.metadata.creation_timestamp.map_or(0, |time| time.datetime().unix_timestamp());
        let is_old = |interval| !health::is_recent(now.saturating_sub(last.unwrap_or(created)), interval);
        if interval.is_some_and(|interval| is_old(interval) || (last.is_none() && volume.backups.error.is_some())) {
            self.overdue.with_label_values(&[&claim]).set(1);
        }
    }
}

impl Metrics {
    pub fn new(server: &Arc<Server>) -> prometheus::Result<Self> {
        Ok(Self { server: Arc::downgrade(server), described: Gauges::new()? })
    }
}

impl Collector for Metrics {
    fn desc(&self) -> Vec<&Desc> {
        self.described.all().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let (Some(server), Ok(gauges)) = (self.server.upgrade(), Gauges::new()) else { return Vec::new() };
        let interval = server.settings.interval;
        let now = schema::time::now().unix_timestamp();
        gauges.interval.set(interval.unwrap_or_default().as_secs() as i64);
        server.volumes.list("").iter().for_each(|object| gauges.add(object, &server.nodes, interval, now));
        gauges.all().into_iter().flat_map(Collector::collect).collect()
    }
}
