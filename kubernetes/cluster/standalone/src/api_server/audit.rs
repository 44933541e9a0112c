//! The flags for the audit log and the audit webhook.

use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail, ensure};
use apiserver::{
    audit::{Audit, Delivery, Mode, Truncation},
    authorization::peer_from_kubeconfig,
};
use flags::{Flags, TypedFlag};
use host::log_file::Rotation;

flags::declare! {
    pub const FLAGS = {
        /// The audit Policy. Without it, nothing is audited.
        POLICY_FILE: Option<PathBuf> = "audit-policy-file";
        /// The file that audit events are written to, or - for standard output.
        LOG_PATH: Option<PathBuf> = "audit-log-path";
        /// Compresses rotated audit logs with gzip.
        LOG_COMPRESS: bool = "audit-log-compress", default "false";
        /// The number of days that rotated audit logs are kept.
        LOG_MAXAGE: u64 = "audit-log-maxage", default "366";
        /// The number of rotated audit logs that are kept.
        LOG_MAXBACKUP: usize = "audit-log-maxbackup", default "100";
        /// The size in megabytes at which the audit log is rotated.
        LOG_MAXSIZE: u64 = "audit-log-maxsize", default "100";
        /// How events are written to the log: batch, blocking or blocking-strict.
        LOG_MODE: String = "audit-log-mode", default "blocking";
        /// Truncates events that are too large for the log.
        LOG_TRUNCATE: bool = "audit-log-truncate-enabled", default "false";
        /// With truncation, the largest batch for the log, in bytes.
        LOG_MAX_BATCH_SIZE: usize = "audit-log-truncate-max-batch-size", default "10485760";
        /// With truncation, the largest event for the log, in bytes.
        LOG_MAX_EVENT_SIZE: usize = "audit-log-truncate-max-event-size", default "102400";
        /// A kubeconfig for a webhook that receives audit events.
        WEBHOOK_CONFIG_FILE: Option<PathBuf> = "audit-webhook-config-file";
        /// How events are sent to the webhook: batch, blocking or blocking-strict.
        WEBHOOK_MODE: String = "audit-webhook-mode", default "batch";
        /// Truncates events that are too large for the webhook.
        WEBHOOK_TRUNCATE: bool = "audit-webhook-truncate-enabled", default "false";
        /// With truncation, the largest batch for the webhook, in bytes.
        WEBHOOK_MAX_BATCH_SIZE: usize = "audit-webhook-truncate-max-batch-size", default "10485760";
        /// With truncation, the largest event for the webhook, in bytes.
        WEBHOOK_MAX_EVENT_SIZE: usize = "audit-webhook-truncate-max-event-size", default "102400";
    }
}

pub fn read(flags: &Flags) -> anyhow::Result<Option<Audit>> {
    let Some(path) = flags.get(POLICY_FILE)? else { return Ok(None) };
    let policy = host::text::read(&path).with_context(|| format!("{POLICY_FILE} {}", path.display()))?;
    let policy = serde_saphyr::from_str(&policy).context(POLICY_FILE)?;
    let webhook = flags.get(WEBHOOK_CONFIG_FILE)?.map(|path| peer_from_kubeconfig(&path));
    Ok(Some(Audit {
        policy,
        log: flags.get(LOG_PATH)?,
        rotation: Rotation {
            megabytes: flags.get(LOG_MAXSIZE)?,
            files: flags.get(LOG_MAXBACKUP)?,
            days: flags.get(LOG_MAXAGE)?,
            is_compressed: flags.get(LOG_COMPRESS)?,
            is_local_time: false,
        },
        to_log: Delivery {
            mode: mode(flags, LOG_MODE)?,
            truncation: truncation(flags, LOG_TRUNCATE, LOG_MAX_EVENT_SIZE, LOG_MAX_BATCH_SIZE)?,
        },
        webhook: webhook.transpose().map_err(|why| anyhow!("{WEBHOOK_CONFIG_FILE}: {why}"))?,
        to_webhook: Delivery {
            mode: mode(flags, WEBHOOK_MODE)?,
            truncation: truncation(flags, WEBHOOK_TRUNCATE, WEBHOOK_MAX_EVENT_SIZE, WEBHOOK_MAX_BATCH_SIZE)?,
        },
    }))
}

fn mode(flags: &Flags, flag: TypedFlag<String>) -> anyhow::Result<Mode> {
    match flags.get(flag)?.as_str() {
        "batch" => Ok(Mode::Batch),
        "blocking" => Ok(Mode::Blocking),
        "blocking-strict" => Ok(Mode::BlockingStrict),
        other => bail!("{flag}: {other:?} is none of batch, blocking, blocking-strict"),
    }
}

fn truncation(
    flags: &Flags,
    enabled: TypedFlag<bool>,
    event_size: TypedFlag<usize>,
    batch_size: TypedFlag<usize>,
) -> anyhow::Result<Option<Truncation>> {
    let event = flags.get(event_size)?;
    let batch = flags.get(batch_size)?;
    ensure!((1..=batch).contains(&event), "{event_size} must be from 1 to the batch's size, {batch}");
    Ok(flags.get(enabled)?.then_some(Truncation { event, batch }))
}
