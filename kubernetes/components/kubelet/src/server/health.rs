//! `/healthz`. The results of its checks are the metrics of `/metrics/slis`.

use std::time::Duration;

use super::{HttpError, unknown_path};
use crate::host::Host;

/// The pod manager's loop runs at least once a minute.
const MAX_SYNC_LOOP_PAUSE: Duration = Duration::from_secs(300);

/// Upstream's checks and `pleg`, each with its error.
fn checks(host: &Host) -> [(&'static str, Option<&'static str>); 5] {
    let is_stuck = host.sync_loop_entered.lock().elapsed() > MAX_SYNC_LOOP_PAUSE;
    [
        ("ping", None),
        // Upstream checks that its log buffer is flushed. This kubelet has no such buffer.
        ("log", None),
        ("syncloop", is_stuck.then_some("sync Loop took longer than expected")),
        ("pleg", host.runtime.pleg_error()),
        ("device-plugin", (!host.devices.has_socket()).then_some("the socket for device plugins is missing")),
    ]
}

/// `/healthz` on `healthzPort`, where a watchdog asks whether the kubelet still makes progress.
pub fn progress(host: &Host) -> Result<String, HttpError> {
    one(host, "syncloop").and(one(host, "pleg"))
}

/// `/healthz/{name}`
pub fn one(host: &Host, name: &str) -> Result<String, HttpError> {
    match checks(host).into_iter().find(|(known, _)| *known == name).ok_or_else(unknown_path)? {
        (_, Some(error)) => Err(HttpError::internal(format!("internal server error: {error}\n"))),
        (_, None) => Ok("ok".into()),
    }
}

/// `/healthz?verbose&exclude={name}`
pub fn all(host: &Host, query: &str) -> Result<String, HttpError> {
    let parameters = || form_urlencoded::parse(query.as_bytes());
    let mut lines = String::new();
    let mut has_failed = false;
    for (name, error) in checks(host) {
        if parameters().any(|(key, value)| key == "exclude" && value == name) {
            lines += &format!("[+]{name} excluded: ok\n");
            continue;
        }
        host.metrics.record_health_check(name, error.is_none());
        has_failed |= error.is_some();
        lines += &error.map_or(format!("[+]{name} ok\n"), |_| format!("[-]{name} failed: reason withheld\n"));
    }
    if has_failed {
        return Err(HttpError::internal(lines + "healthz check failed\n"));
    }
    Ok(if parameters().any(|(key, _)| key == "verbose") { lines + "healthz check passed\n" } else { "ok".into() })
}
