//! The verdict on a server's settings, for its first start, `rudder check-config` and `rudder doctor`.

use std::{sync::mpsc, thread, time::Duration};

use anyhow::{Context as _, anyhow};
use cluster_config::{data_dir::DataDir, options::backup::Options};

use crate::{
    exposure::{Policy, Refused, Verdict},
    original_target,
    place::Place,
    series::Info,
};

/// How long a place that does not answer delays the verdict.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a start without `rudder join` would create a cluster. A data directory that cannot be read may have one.
pub fn has_no_cluster(data_dir: &DataDir) -> bool {
    !data_dir.has_store() && matches!(data_dir.server_state().try_exists(), Ok(false))
}

/// Fails for a place that would get no backups, and returns warnings about the others, whose cure is
/// [`CURE`](crate::exposure::CURE) too. It blocks for a few seconds at most. No bucket is contacted for a cluster that `is_new`,
/// which cannot have keys there.
pub fn check(flags: &Options, data_dir: &DataDir, is_new: bool) -> Result<Vec<String>, Refused> {
    let policy = Policy::new(&original_target::for_store(flags.clone(), data_dir), data_dir);
    let mut warnings = Vec::new();
    for place in policy.places().filter(|_| flags.backup && !policy.allows_all) {
        let name = place.to_string();
        match check_in_time(policy.clone(), place, is_new).map_err(anyhow::Error::downcast) {
            Ok(Verdict::Allowed) => {}
            Ok(Verdict::AlreadyExposed) => {
                warnings.push(format!("whoever can read {name} gets the cluster's keys"));
            }
            Err(Ok(refused)) => return Err(refused),
            Err(Err(error)) => {
                warnings.push(format!("{name} may need a passphrase, and gets no keys until that is known: {error:#}"))
            }
        }
    }
    Ok(warnings)
}

/// The check has a thread and a runtime of its own, so that one which hangs does not hold up the process's exit.
fn check_in_time(policy: Policy, place: Place, is_new: bool) -> anyhow::Result<Verdict> {
    let check = move || {
        let own_series = (!is_new).then(|| Info::read(&policy.data_dir.backup_link()));
        let cluster = own_series.as_ref().and_then(|info| Some(info.as_ref().ok()?.cluster.as_str()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        match runtime.block_on(policy.check(&place, cluster)) {
            Err(error) if error.is::<Refused>() && !is_new && cluster.is_none() => {
                Err(anyhow!("the server looks there for earlier backups of its cluster once it runs"))
            }
            verdict => verdict,
        }
    };
    let (sender, receiver) = mpsc::channel();
    thread::Builder::new().spawn(move || sender.send(check()))?;
    receiver.recv_timeout(TIMEOUT).ok().context("it does not answer")?
}
