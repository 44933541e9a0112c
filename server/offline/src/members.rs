//! The members that a cluster begins with, as etcd's flags name them. Source: etcd, `server/embed/config.go`.

use std::collections::BTreeMap;

use crate::{
    identity::member_id,
    urls::{self, Url, UrlError},
};

/// Peer URLs by name.
pub type Members = BTreeMap<String, Vec<Url>>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    #[error("--{flag}={value:?}: {reason}")]
    Url { flag: &'static str, value: String, reason: UrlError },
    #[error(
        "couldn't find local name {name:?} in the initial cluster configuration: --initial-cluster={cluster} must hold --name={name}"
    )]
    NotAMember { name: String, cluster: String },
    #[error(
        "--initial-cluster has {name}={cluster} but --initial-advertise-peer-urls is {advertised}: the two must name the same URLs"
    )]
    OtherUrls { name: String, cluster: String, advertised: String },
    #[error("--initial-cluster={0} has duplicate url")]
    DuplicateUrl(String),
    #[error("the members of --initial-cluster have the same id {0}: their peer URLs must differ")]
    SameId(String),
}

/// The URLs of a flag that others connect to.
pub fn advertised(flag: &'static str, text: &str) -> Result<Vec<Url>, MembersError> {
    let parse = || {
        let urls = Url::parse_list(text)?;
        urls.iter().try_for_each(Url::check_reachable)?;
        Ok(urls)
    };
    parse().map_err(|reason| MembersError::Url { flag, value: text.into(), reason })
}

/// Those of `--initial-cluster`, or this member alone. It must be among them, with the URLs it advertises, unless it joins
/// a cluster: then it has told the others its URLs before.
pub fn initial(text: &str, name: &str, advertised: &[Url], is_existing: bool) -> Result<Members, MembersError> {
    let members = match text {
        "" => Members::from([(name.to_string(), advertised.to_vec())]),
        _ => urls::parse_cluster(text).map_err(|reason| MembersError::Url {
            flag: "initial-cluster",
            value: text.into(),
            reason,
        })?,
    };
    let Some(own) = members.get(name) else {
        return Err(MembersError::NotAMember { name: name.into(), cluster: text.into() });
    };
    if !is_existing && !urls::are_same(own, advertised) {
        let cluster = urls::join(own);
        let advertised = urls::join(advertised);
        return Err(MembersError::OtherUrls { name: name.into(), cluster, advertised });
    }
    if urls::has_duplicate(members.values().flatten()) {
        return Err(MembersError::DuplicateUrl(text.into()));
    }
    Ok(members)
}

/// As Raft has them, in order of ids.
pub fn described(members: &Members, token: &str) -> Result<Vec<raft::Member>, MembersError> {
    let member = |(name, peer_urls): (&String, &Vec<Url>)| raft::Member {
        id: member_id(peer_urls, token),
        name: name.clone(),
        peer_urls: urls::to_strings(peer_urls),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let mut members: Vec<raft::Member> = members.iter().map(member).collect();
    members.sort_by_key(|member| member.id);
    match members.windows(2).find(|pair| pair[0].id == pair[1].id) {
        Some(pair) => Err(MembersError::SameId(pair[0].id.to_string())),
        None => Ok(members),
    }
}
