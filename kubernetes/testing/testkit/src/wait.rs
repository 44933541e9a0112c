//! Waits for a case to end. [`launch::wait`] has the waits for a condition.

use std::time::Duration;

/// Generous, because the machine may be under load.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a case on a runtime of its own. Tasks that are left do not hold up its end.
pub fn block_on<T>(case: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let outcome = runtime.block_on(case);
    runtime.shutdown_background();
    outcome
}
