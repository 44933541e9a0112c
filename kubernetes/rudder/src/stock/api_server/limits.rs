//! Flags about how much the server takes on, and for how long.

use std::time::Duration;

use anyhow::ensure;
use apiserver::Limits;
use flags::{Flag, Flags};

pub const FLAGS: &[Flag] = &[
    Flag::value("etcd-compaction-interval"),
    Flag::value("etcd-healthcheck-timeout"),
    Flag::value("etcd-readycheck-timeout"),
    Flag::value("goaway-chance"),
    Flag::value("http2-max-streams-per-connection"),
    Flag::value("max-mutating-requests-inflight"),
    Flag::value("max-requests-inflight"),
    Flag::value("min-request-timeout"),
    Flag::value("request-timeout"),
    Flag::value("shutdown-delay-duration"),
    Flag::switch("watch-cache"),
];

pub fn read(flags: &Flags) -> anyhow::Result<Limits> {
    let stock = Limits::default();
    let number = |name: &str| flags.parsed::<u32>(name);
    let seats = number("max-requests-inflight")?.unwrap_or(400) as usize
        + number("max-mutating-requests-inflight")?.unwrap_or(200) as usize;
    ensure!(seats > 0, "--max-requests-inflight and --max-mutating-requests-inflight must add up to more than 0");
    let goaway_chance = flags.parsed("goaway-chance")?.unwrap_or(stock.goaway_chance);
    ensure!((0.0..=0.02).contains(&goaway_chance), "--goaway-chance must be between 0 and 0.02");
    let watch = number("min-request-timeout")?.filter(|seconds| *seconds > 0);
    Ok(Limits {
        seats,
        request: flags.duration("request-timeout")?.unwrap_or(stock.request),
        watch: watch.map_or(stock.watch, |seconds| Duration::from_secs(seconds.into())),
        streams: number("http2-max-streams-per-connection")?.filter(|streams| *streams > 0).unwrap_or(stock.streams),
        goaway_chance,
        shutdown_delay: flags.duration("shutdown-delay-duration")?.unwrap_or(stock.shutdown_delay),
        health_check: flags.duration("etcd-healthcheck-timeout")?.unwrap_or(stock.health_check),
        ready_check: flags.duration("etcd-readycheck-timeout")?.unwrap_or(stock.ready_check),
        compaction: flags.duration("etcd-compaction-interval")?.unwrap_or(stock.compaction),
        cache_bytes: if flags.switch("watch-cache") == Some(false) { 0 } else { stock.cache_bytes },
    })
}
