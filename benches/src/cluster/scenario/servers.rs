//! How several servers share the work.

use anyhow::Context as _;

use super::{Cluster, Spent};
use crate::cluster::{
    client::{Client, Verb},
    metrics::Metrics,
    slo::{Operation, Slo},
};

const SCRAPE: Operation = Operation(Slo::Get, "get metrics");
/// What a server can lead, and the series that is 1 while it does.
const ROLES: [(&str, &str); 3] = [
    ("store", "etcd_server_is_leader"),
    ("controllers", r#"leader_election_master_status{name="kube-controller-manager"}"#),
    ("scheduler", r#"leader_election_master_status{name="kube-scheduler"}"#),
];

/// The metrics of a Rudder server and of its store.
pub async fn scrape(server: &Client) -> anyhow::Result<Metrics> {
    Ok(Metrics(page(server, "/metrics").await?.0 + &page(server, "/metrics/etcd").await?.0))
}

pub async fn page(server: &Client, path: &'static str) -> anyhow::Result<Metrics> {
    let text = server.call(SCRAPE, Verb::GET.accept("text/plain"), path).await.context(path)?;
    Ok(Metrics(String::from_utf8_lossy(&text).into_owned()))
}

fn roles(metrics: &Metrics) -> String {
    let led = ROLES.iter().filter(|(_, series)| metrics.get(series).is_ok_and(|value| value == 1.0));
    let led: Vec<&str> = led.map(|(role, _)| *role).collect();
    if led.is_empty() { "follows".into() } else { format!("leads {}", led.join(", ")) }
}

impl Cluster {
    /// With several servers, records the CPU of each in `spent`, and its roles and watches now.
    pub(super) async fn server_figures(&self, scenario: &str, spent: &Spent) -> anyhow::Result<()> {
        if self.admins.all().len() == 1 {
            return Ok(());
        }
        for ((name, cpu), server) in spent.servers.iter().zip(self.admins.all()) {
            let metrics = scrape(server).await?;
            let roles = roles(&metrics);
            self.figure(format!("{scenario}: CPU of {name} ({roles}), % of a core"), cpu / spent.wall * 100.0);
            self.figure(format!("{scenario}: share of {name} in the CPU, %"), cpu / spent.cpu() * 100.0);
            self.figure(format!("{scenario}: watches on {name}"), metrics.sum("apiserver_longrunning_requests"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_and_the_components_have_leaders_of_their_own() {
        let page = |values: [u8; 3]| {
            Metrics(ROLES.iter().zip(values).map(|((_, series), value)| format!("{series} {value}\n")).collect())
        };
        assert_eq!(roles(&page([0, 0, 0])), "follows");
        assert_eq!(roles(&page([1, 0, 0])), "leads store");
        assert_eq!(roles(&page([0, 1, 1])), "leads controllers, scheduler");
    }
}
