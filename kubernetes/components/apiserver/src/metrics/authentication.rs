//! Process-wide metrics of authentication.

use std::{sync::LazyLock, time::Duration};

use prometheus::{Histogram, IntCounter, exponential_buckets, register_histogram_vec, register_int_counter_vec};

const RESULTS: [&str; 2] = ["success", "error"];
/// Upstream keeps only the first four names, so that users cannot create series.
const USERNAMES: [&str; 6] = ["admin", "client", "kube_proxy", "kubelet", "email_id", "other"];

struct Authentication {
    attempts: [(IntCounter, Histogram); RESULTS.len()],
    users: [IntCounter; USERNAMES.len()],
}

static AUTHENTICATION: LazyLock<Authentication> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let buckets = exponential_buckets(0.001, 2.0, 15).expect("the buckets increase");
    let attempts =
        register_int_counter_vec!("authentication_attempts", "Requests, by result.", &["result"]).expect(new);
    let seconds = register_histogram_vec!(
        "authentication_duration_seconds",
        "How long authentication took.",
        &["result"],
        buckets
    )
    .expect(new);
    let users =
        register_int_counter_vec!("authenticated_user_requests", "Authenticated requests.", &["username"]).expect(new);
    Authentication {
        attempts: RESULTS.map(|result| (attempts.with_label_values(&[result]), seconds.with_label_values(&[result]))),
        users: USERNAMES.map(|name| users.with_label_values(&[name])),
    }
});

/// `username` is `None` if the request was not authenticated.
pub fn attempt(username: Option<&str>, took: Duration) {
    let (attempts, seconds) = &AUTHENTICATION.attempts[usize::from(username.is_none())];
    attempts.inc();
    seconds.observe(took.as_secs_f64());
    if let Some(name) = username {
        let kept = USERNAMES[..4].iter().position(|kept| *kept == name);
        AUTHENTICATION.users[kept.unwrap_or(if name.contains('@') { 4 } else { 5 })].inc();
    }
}
