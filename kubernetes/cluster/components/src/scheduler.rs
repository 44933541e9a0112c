//! `rudder scheduler`.

use flags::{Declaration, Flags};
use host::name;
use tokio_util::sync::CancellationToken;

use crate::{connection, health_server, logging, serving};

flags::declare! {
    const FLAGS = {
        /// The HTTPS port for health checks and metrics. 0 turns the server off.
        SECURE_PORT: u16 = "secure-port", default "10259";
    }
}

pub fn declarations() -> Vec<Declaration> {
    // The first declaration of a name wins, so `--master` and `--tls-min-version`, which the library ignores, work.
    [FLAGS, connection::FLAGS, logging::FLAGS, serving::FLAGS, scheduler::FLAG_DECLARATIONS].concat()
}

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let mut options = scheduler::Options::from_flags(&flags)?;
    let master = flags.get(connection::MASTER)?;
    let client = connection::connect(options.kubeconfig.as_deref(), master.as_deref(), "kube-scheduler")?;
    if options.elects_leader {
        options.identity = Some(api_client::unique_identity(&name::node_name(None)?));
    }
    health_server::start(&flags, flags.get(SECURE_PORT)?, client.clone(), stop.clone()).await?;
    Ok(scheduler::run(client, options, stop).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_may_be_in_utf_16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
                    leaderElection: {leaderElect: false}\n";
        std::fs::write(file.path(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        let flags = Flags::parse(&declarations(), [format!("--config={}", file.path().display())]).unwrap();
        assert!(!scheduler::Options::from_flags(&flags).unwrap().elects_leader);
    }
}
