//! `--disable`: the built-in parts that a cluster can do without. The list is in `cluster-info`.

use std::{collections::BTreeSet, fmt, path::Path};

use anyhow::ensure;
use api_types::core::ConfigMap;
use clap::{Args, ValueEnum};
use host::files;

/// The key in `cluster-info`. Without it nothing is disabled.
pub const KEY: &str = "disabled";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum BuiltIn {
    Dns,
    Proxy,
    PodNetwork,
    Policies,
    LoadBalancer,
    Metrics,
    LocalPath,
    Ingress,
    Failover,
}

impl fmt::Display for BuiltIn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.to_possible_value().unwrap_or_default().get_name())
    }
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// Built-in parts that the whole cluster does not run. By default those that the cluster has recorded.
    #[arg(long, env = "RUDDER_DISABLE", value_name = "PART", value_delimiter = ',', num_args = 0..=1)]
    pub disable: Option<Vec<BuiltIn>>,

    /// Makes --disable the cluster's new list. Without this flag, the cluster keeps the list that it has.
    #[arg(long, env = "RUDDER_CHANGE_DISABLED", value_parser = clap::builder::BoolishValueParser::new())]
    pub change_disabled: bool,
}

impl Options {
    /// The list that the cluster is to have. `stored` is `None` for a new cluster.
    pub(crate) fn resolve(&self, has_cloud_provider: bool, stored: Option<&Disabled>) -> anyhow::Result<Disabled> {
        let Self { disable, change_disabled } = self;
        let of_cloud = has_cloud_provider.then_some(BuiltIn::LoadBalancer);
        let given = Disabled(disable.iter().flatten().copied().chain(of_cloud).collect());
        let Some(stored) = stored.filter(|_| !change_disabled) else { return Ok(given) };
        ensure!(
            of_cloud.is_none_or(|part| stored.0.contains(&part)),
            "--cloud-provider: the cluster runs Rudder's load balancer. To turn it off on all nodes, start once with \
             --disable {} --change-disabled",
            Disabled(stored.0.iter().copied().chain(of_cloud).collect())
        );
        ensure!(
            disable.is_none() || given == *stored,
            "--disable {given}: the cluster has disabled {stored}. To change that on all nodes, start once with \
             --change-disabled (`change-disabled: true`)"
        );
        Ok(stored.clone())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disabled(BTreeSet<BuiltIn>);

impl Disabled {
    /// Names that only a newer release knows are skipped.
    pub fn parse(text: &str) -> Self {
        Self(text.split(',').filter_map(|name| BuiltIn::from_str(name.trim(), false).ok()).collect())
    }

    /// Reads a node's copy. A node whose cluster has never disabled anything has none.
    pub fn read(file: &Path) -> Result<Option<Self>, files::Error> {
        Ok(files::read_if_exists(file)?.as_deref().map(Self::parse))
    }

    pub fn contains(&self, part: BuiltIn) -> bool {
        self.0.contains(&part)
    }

    pub fn of(info: &ConfigMap) -> Self {
        Self::parse(info.data.get_str(KEY).unwrap_or_default())
    }
}

impl fmt::Display for Disabled {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.0.iter().map(BuiltIn::to_string).collect();
        formatter.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(",") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_list_is_refused_unless_it_is_a_change() {
        let resolve = |flags: &str, stored: Option<&str>| {
            let options = crate::options::ClusterOptions::parse(flags.split_whitespace()).unwrap();
            let resolved = options.disabled(stored.map(Disabled::parse).as_ref());
            resolved.map_or_else(|error| error.to_string(), |disabled| disabled.to_string())
        };
        assert_eq!(resolve("--disable metrics,dns", None), "dns,metrics");
        assert_eq!(resolve("--disable metrics --disable dns", Some("dns,metrics,future")), "dns,metrics");
        assert_eq!(resolve("", Some("dns")), "dns");
        assert!(resolve("--disable proxy", Some("dns")).starts_with("--disable proxy: the cluster has disabled dns."));
        assert!(resolve("--disable", Some("dns")).starts_with("--disable none: the cluster has disabled dns."));
        assert_eq!(resolve("--disable proxy --change-disabled", Some("dns")), "proxy");
        assert_eq!(resolve("--change-disabled", Some("dns")), "none");

        assert_eq!(resolve("--cloud-provider external", None), "load-balancer");
        assert_eq!(resolve("--cloud-provider external --disable dns", Some("dns,load-balancer")), "dns,load-balancer");
        assert!(resolve("--cloud-provider external", Some("dns")).ends_with("dns,load-balancer --change-disabled"));
    }
}
