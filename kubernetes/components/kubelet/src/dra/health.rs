//! The health that a driver reports for its devices. A report that is not repeated in time expires.

use std::{collections::HashMap, time::Duration};

use api_types::core::ResourceHealth;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::api;

/// How long a report holds, unless the driver says otherwise.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The API's limit for a message, in bytes.
const MESSAGE_MAX: usize = 1024;
/// Reports about further devices are ignored.
const DEVICES_MAX: usize = 16_384;

/// The reports by pool and device, each with the time at which it expires.
#[derive(Default)]
pub struct Health(Mutex<HashMap<(String, String), (ResourceHealth, Instant)>>);

impl Health {
    /// The result has no `resourceID`.
    pub fn get(&self, pool: &str, device: &str) -> Option<ResourceHealth> {
        self.0.lock().get(&(pool.into(), device.into())).map(|(health, _)| health.clone())
    }

    /// Follows the driver's stream until it ends, which makes all devices' health unknown.
    pub async fn watch(
        &self,
        open: impl Future<Output = Result<Streaming<api::NodeWatchResourcesResponse>, Status>>,
        on_change: impl Fn(),
    ) -> Result<(), Status> {
        let follow = async {
            let mut stream = open.await?;
            loop {
                let expiry = self.0.lock().values().map(|(_, expiry)| *expiry).min();
                let reports = tokio::select! {
                    message = stream.message() => match message? {
                        Some(message) => message.devices,
                        None => return Ok(()),
                    },
                    () = tokio::time::sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => Vec::new(),
                };
                if self.update(reports) {
                    on_change();
                }
            }
        };
        let result = follow.await;
        let known = std::mem::take(&mut *self.0.lock());
        if !known.is_empty() {
            on_change();
        }
        result
    }

    /// Returns whether any device's health has changed.
    fn update(&self, reports: Vec<api::DeviceHealth>) -> bool {
        let mut known = self.0.lock();
        let now = Instant::now();
        let mut has_changed = false;
        for report in reports {
            let timeout = u64::try_from(report.health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let expiry = now + timeout.map_or(DEFAULT_TIMEOUT, Duration::from_secs).min(TIMEOUT_MAX);
            let health = convert(&report);
            let id = report.device.map(|id| (id.pool_name, id.device_name)).unwrap_or_default();
            if known.len() < DEVICES_MAX || known.contains_key(&id) {
                has_changed |= known.insert(id, (health.clone(), expiry)).is_none_or(|(old, _)| old != health);
            }
        }
        let before = known.len();
        known.retain(|_, (_, expiry)| *expiry > now);
        has_changed || known.len() < before
    }
}

pub fn unknown() -> ResourceHealth {
    convert(&api::DeviceHealth::default())
}

fn convert(report: &api::DeviceHealth) -> ResourceHealth {
    let health = match report.health() {
        api::HealthStatus::Healthy => "Healthy",
        api::HealthStatus::Unhealthy => "Unhealthy",
        api::HealthStatus::Unknown => "Unknown",
    };
    let mut message = report.message.clone();
    if message.len() > MESSAGE_MAX {
        let end = (0..=MESSAGE_MAX - 3).rfind(|end| message.is_char_boundary(*end)).unwrap_or(0);
        message.replace_range(end.., "...");
    }
    ResourceHealth {
        health: health.into(),
        message: (!message.is_empty()).then(|| message.into()),
        ..Default::default()
    }
}
