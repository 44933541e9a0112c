//! The EventRateLimit plugin: token buckets for the server and for each namespace, user or event source.

use std::{collections::HashMap, time::Instant};

use parking_lot::Mutex;
use schema::ObjectExt;
use serde::Deserialize;

use crate::{
    admission::error::ConfigError,
    api::{Attributes, Status},
    config_file,
};

const DEFAULT_CACHE_SIZE: usize = 4096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventLimits {
    limits: Vec<Limit>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Limit {
    r#type: Scope,
    qps: u32,
    burst: u32,
    #[serde(default)]
    cache_size: usize,
    /// For each key, the remaining tokens and the time of the last update.
    #[serde(skip)]
    buckets: Mutex<HashMap<String, (f64, Instant)>>,
}

#[derive(Debug, Deserialize)]
enum Scope {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

impl EventLimits {
    pub fn read(text: &[u8]) -> Result<EventLimits, ConfigError> {
        let read: EventLimits =
            config_file::parse(text, "Configuration", &["eventratelimit.admission.k8s.io/v1alpha1"])?;
        if read.limits.is_empty() || read.limits.iter().any(|limit| limit.qps == 0 || limit.burst == 0) {
            return Err(ConfigError::EventLimits);
        }
        Ok(read)
    }

    pub fn check(&self, attributes: &Attributes) -> Result<(), Status> {
        if !attributes.is("", "events") || attributes.dry_run {
            return Ok(());
        }
        let now = Instant::now();
        let reached = self.limits.iter().filter_map(|limit| {
            let key = limit.key(attributes);
            (!limit.try_acquire(&key, now)).then(|| format!("limit reached on type {:?} for key {key}", limit.r#type))
        });
        let why = match reached.collect::<Vec<String>>().as_slice() {
            [] => return Ok(()),
            [one] => one.clone(),
            several => format!("[{}]", several.join(", ")),
        };
        Err(Status::new(429, "TooManyRequests", format!("Too many requests: {why}")))
    }
}

impl Limit {
    fn key(&self, attributes: &Attributes) -> String {
        let event = &attributes.object;
        match self.r#type {
            Scope::Server => String::new(),
            Scope::Namespace => attributes.namespace.clone(),
            Scope::User => attributes.user.name.clone(),
            Scope::SourceAndObject => {
                let source = ["/component", "/host"].map(|part| event["source"].text(part));
                let parts = ["/kind", "/namespace", "/name", "/uid", "/apiVersion"];
                source.concat() + &parts.map(|part| event["involvedObject"].text(part)).concat()
            }
        }
    }

    fn try_acquire(&self, key: &str, now: Instant) -> bool {
        let mut buckets = self.buckets.lock();
        let burst = f64::from(self.burst);
        let (left, since) = buckets.remove(key).unwrap_or((burst, now));
        if buckets.len() >= if self.cache_size == 0 { DEFAULT_CACHE_SIZE } else { self.cache_size } {
            let oldest = buckets.values().map(|(_, since)| *since).min();
            buckets.retain(|_, (_, since)| Some(*since) != oldest);
        }
        let tokens = burst.min(left + now.duration_since(since).as_secs_f64() * f64::from(self.qps));
        buckets.insert(key.to_owned(), (if tokens >= 1.0 { tokens - 1.0 } else { tokens }, now));
        tokens >= 1.0
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn buckets_refill_and_the_least_recently_used_is_evicted() {
        let limit = Limit { r#type: Scope::User, qps: 10, burst: 2, cache_size: 2, buckets: Mutex::default() };
        let start = Instant::now();
        let requests = [("a", 0), ("a", 1), ("a", 2), ("a", 110), ("a", 111), ("b", 112), ("c", 113), ("a", 114)];
        let taken = requests.map(|(key, millis)| limit.try_acquire(key, start + Duration::from_millis(millis)));
        assert_eq!(taken, [true, true, false, true, false, true, true, true]);
    }
}
