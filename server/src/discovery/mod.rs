//! Where a new cluster's members are looked up when `--initial-cluster` does not name them: in DNS ([`offline::srv`]), or in
//! another etcd ([`registry`]). Only a member without data looks. Source: etcd, `server/embed/config.go`
//! (PeerURLsMapAndToken), `server/etcdserver/bootstrap.go`.

pub mod registry;

use std::collections::BTreeMap;

use offline::srv;

use crate::urls::{self, Url, UrlError};

/// The members of a new cluster, as the flags give them.
#[derive(Debug, Clone)]
pub struct InitialCluster {
    /// Peer URLs by name, this member's among them. Empty where the member has data, and the flags describe no cluster.
    pub members: BTreeMap<String, Vec<Url>>,
    /// Where `members` are looked up first, unless the flags hold them.
    pub source: Source,
    pub token: String,
    /// The cluster runs already, and this member joins it.
    pub is_existing: bool,
    /// Whether the flags say who this member is. That matters only until it has a log.
    pub is_given: bool,
}

/// Names the members of a new cluster.
#[derive(Debug, Clone)]
pub enum Source {
    /// `--initial-cluster`, or this member alone.
    Flags,
    /// `--discovery-srv`.
    Srv { domain: String, service: String },
    /// `--discovery-endpoints` and `--discovery-token`, which is the cluster's token, too.
    Registry(registry::Registry),
}

#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("--discovery-srv={domain}: {error}")]
    Srv { domain: String, error: srv::SrvError },
    #[error(
        "cannot find local etcd member {name:?} in SRV records: none of --discovery-srv={domain} leads to one of --initial-advertise-peer-urls={advertised}"
    )]
    NotInDns { name: String, domain: String, advertised: String },
    #[error("discovery failed: {0}")]
    Registry(#[from] registry::RegistryError),
    #[error("discovery URL should not be set when joining existing initial cluster")]
    Existing,
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error("discovery found {cluster:?}: {error}")]
    Url { cluster: String, error: UrlError },
}

/// The same with all members of the cluster in it, for the one called `name`.
pub(crate) async fn complete(cluster: &InitialCluster, name: &str) -> Result<InitialCluster, DiscoveryError> {
    let own = cluster.members.get(name).map_or(&[][..], Vec::as_slice);
    let found = match &cluster.source {
        Source::Flags => return Ok(cluster.clone()),
        Source::Srv { domain, service } => {
            let found = srv::members(domain, service, name, own).await;
            found.map_err(|error| DiscoveryError::Srv { domain: domain.clone(), error })?.join(",")
        }
        Source::Registry(_) if cluster.is_existing => return Err(DiscoveryError::Existing),
        Source::Registry(registry) => registry.join(name, own).await?,
    };
    let members = parse(&found)?;
    match &cluster.source {
        Source::Srv { domain, .. } if !members.contains_key(name) => {
            Err(DiscoveryError::NotInDns { name: name.into(), domain: domain.clone(), advertised: urls::join(own) })
        }
        _ => Ok(InitialCluster { members, ..cluster.clone() }),
    }
}

fn parse(cluster: &str) -> Result<BTreeMap<String, Vec<Url>>, DiscoveryError> {
    let error = |error| DiscoveryError::Url { cluster: cluster.into(), error };
    let members = urls::parse_cluster(cluster).map_err(error)?;
    match urls::has_duplicate(members.values().flatten()) {
        true => Err(DiscoveryError::DuplicateUrl(cluster.into())),
        false => Ok(members),
    }
}
