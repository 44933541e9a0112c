//! Flags about what is written down of requests, and where.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use apiserver::{
    audit::{Audit, Delivery, Mode, Rotation, Truncation},
    authorization::peer,
};
use flags::{Flag, Flags};

use crate::stock::file;

pub const FLAGS: &[Flag] = &[
    Flag::switch("audit-log-compress"),
    Flag::value("audit-log-maxage"),
    Flag::value("audit-log-maxbackup"),
    Flag::value("audit-log-maxsize"),
    Flag::value("audit-log-mode"),
    Flag::value("audit-log-path"),
    Flag::switch("audit-log-truncate-enabled"),
    Flag::value("audit-log-truncate-max-batch-size"),
    Flag::value("audit-log-truncate-max-event-size"),
    Flag::value("audit-policy-file"),
    Flag::value("audit-webhook-config-file"),
    Flag::value("audit-webhook-mode"),
    Flag::switch("audit-webhook-truncate-enabled"),
    Flag::value("audit-webhook-truncate-max-batch-size"),
    Flag::value("audit-webhook-truncate-max-event-size"),
];

pub fn read(flags: &Flags) -> anyhow::Result<Option<Audit>> {
    let Some(policy) = file(flags, "audit-policy-file")? else { return Ok(None) };
    let policy = serde_saphyr::from_str(std::str::from_utf8(&policy)?).context("--audit-policy-file")?;
    let webhook = flags.text("audit-webhook-config-file").map(|path| peer(Path::new(path)));
    Ok(Some(Audit {
        policy,
        log: flags.text("audit-log-path").map(Into::into),
        rotation: Rotation {
            megabytes: flags.parsed("audit-log-maxsize")?.unwrap_or(100),
            files: flags.parsed("audit-log-maxbackup")?.unwrap_or(100),
            days: flags.parsed("audit-log-maxage")?.unwrap_or(366),
            is_compressed: flags.switch("audit-log-compress").unwrap_or(false),
        },
        to_log: delivery(flags, "audit-log", Mode::Blocking)?,
        webhook: webhook.transpose().map_err(|why| anyhow!("--audit-webhook-config-file: {why}"))?,
        to_webhook: delivery(flags, "audit-webhook", Mode::Batch)?,
    }))
}

/// `of`: what the flags' names begin with.
fn delivery(flags: &Flags, of: &str, usual: Mode) -> anyhow::Result<Delivery> {
    let mode = match flags.text(&format!("{of}-mode")) {
        None => usual,
        Some("batch") => Mode::Batch,
        Some("blocking") => Mode::Blocking,
        Some("blocking-strict") => Mode::BlockingStrict,
        Some(other) => bail!("--{of}-mode: {other:?} is none of batch, blocking, blocking-strict"),
    };
    let event = flags.parsed(&format!("{of}-truncate-max-event-size"))?.unwrap_or(100 << 10);
    let batch = flags.parsed(&format!("{of}-truncate-max-batch-size"))?.unwrap_or(10 << 20);
    ensure!((1..=batch).contains(&event), "--{of}-truncate-max-event-size must be from 1 to the batch's size, {batch}");
    let is_truncated = flags.switch(&format!("{of}-truncate-enabled")) == Some(true);
    Ok(Delivery { mode, truncation: is_truncated.then_some(Truncation { event, batch }) })
}
