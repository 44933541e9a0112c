//! The flags for concurrency limits, timeouts and the watch cache.

use std::time::Duration;

use anyhow::ensure;
use apiserver::Limits;
use flags::Flags;

flags::declare! {
    pub const FLAGS = {
        /// How often the store's history is compacted. 0 turns compaction off.
        COMPACTION_INTERVAL: Duration = "etcd-compaction-interval", default "5m";
        /// The timeout of the store's health check.
        HEALTHCHECK_TIMEOUT: Duration = "etcd-healthcheck-timeout", default "2s";
        /// The timeout of the store's readiness check.
        READYCHECK_TIMEOUT: Duration = "etcd-readycheck-timeout", default "2s";
        /// The fraction of HTTP/2 requests after which the client is told to reconnect, from 0 to 0.02.
        GOAWAY_CHANCE: f64 = "goaway-chance", default "0";
        /// The number of concurrent streams on an HTTP/2 connection. 0 means the default.
        MAX_STREAMS: u32 = "http2-max-streams-per-connection", default "1000";
        /// Added to --max-requests-inflight.
        MAX_MUTATING_REQUESTS: u32 = "max-mutating-requests-inflight", default "200";
        /// Together with --max-mutating-requests-inflight, the number of seats that flow control distributes.
        MAX_REQUESTS: u32 = "max-requests-inflight", default "400";
        /// The least number of seconds that a watch without a timeout stays open. 0 means the default.
        MIN_REQUEST_TIMEOUT: u32 = "min-request-timeout", default "1800";
        /// The timeout of requests that are not long-running.
        REQUEST_TIMEOUT: Duration = "request-timeout", default "1m";
        /// How long the server keeps serving, with /readyz failing, after it is told to stop.
        SHUTDOWN_DELAY: Duration = "shutdown-delay-duration", default "0s";
        /// Indexes labels and fields, and keeps frequently listed objects in memory.
        WATCH_CACHE: bool = "watch-cache", default "true";
    }
}

pub fn read(flags: &Flags) -> anyhow::Result<Limits> {
    let defaults = Limits::default();
    let seats = flags.get(MAX_REQUESTS)? as usize + flags.get(MAX_MUTATING_REQUESTS)? as usize;
    ensure!(seats > 0, "{MAX_REQUESTS} and {MAX_MUTATING_REQUESTS} must add up to more than 0");
    let goaway_chance = flags.get(GOAWAY_CHANCE)?;
    ensure!((0.0..=0.02).contains(&goaway_chance), "{GOAWAY_CHANCE} must be between 0 and 0.02");
    Ok(Limits {
        seats,
        request: flags.get(REQUEST_TIMEOUT)?,
        watch: match flags.get(MIN_REQUEST_TIMEOUT)? {
            0 => defaults.watch,
            seconds => Duration::from_secs(seconds.into()),
        },
        streams: match flags.get(MAX_STREAMS)? {
            0 => defaults.streams,
            streams => streams,
        },
        goaway_chance,
        shutdown_delay: flags.get(SHUTDOWN_DELAY)?,
        health_check: flags.get(HEALTHCHECK_TIMEOUT)?,
        ready_check: flags.get(READYCHECK_TIMEOUT)?,
        compaction: flags.get(COMPACTION_INTERVAL)?,
        cache_bytes: if flags.get(WATCH_CACHE)? { defaults.cache_bytes } else { 0 },
        flow_bytes: defaults.flow_bytes,
    })
}
