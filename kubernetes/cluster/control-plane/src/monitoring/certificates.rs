//! When a server's certificates expire.

use std::{sync::LazyLock, time::Duration};

use cluster_config::data_dir::{DataDir, listing};
use host::supervisor::Supervisor;
use prometheus::IntGaugeVec;
use tokio::{task::spawn_blocking, time::timeout};

const READ_INTERVAL: Duration = Duration::from_secs(60);

static EXPIRY: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let name = "rudder_certificate_expiration_timestamp_seconds";
    let help = "When the file's certificate expires.";
    prometheus::register_int_gauge_vec!(name, help, &["file"]).expect("the name is valid and new")
});

pub fn start(supervisor: &mut Supervisor, data_dir: &DataDir) {
    let data_dir = data_dir.clone();
    supervisor.spawn("certificate metrics", move |stop| {
        let data_dir = data_dir.clone();
        async move {
            loop {
                let data_dir = data_dir.clone();
                let expiries = spawn_blocking(move || read(&data_dir)).await??;
                EXPIRY.reset();
                expiries.iter().for_each(|(file, expiry)| EXPIRY.with_label_values(&[file]).set(*expiry));
                if timeout(READ_INTERVAL, stop.cancelled()).await.is_ok() {
                    return anyhow::Ok(());
                }
            }
        }
    });
}

/// The first certificate of a file is the one in use. Cross certificates serve only clients of former authorities, and
/// are never renewed.
fn read(data_dir: &DataDir) -> anyhow::Result<Vec<(String, i64)>> {
    let mut all = listing::read(data_dir)?;
    all.retain(|certificate| !certificate.file.ends_with("-cross.crt"));
    all.dedup_by(|later, first| later.file == first.file);
    Ok(all.into_iter().map(|certificate| (certificate.file, certificate.not_after.unix_timestamp())).collect())
}
