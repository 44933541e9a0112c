//! The filters that decide whether a client may pass.

use std::net::IpAddr;

use http::StatusCode;
use ipnet::IpNet;

use super::{
    Exchange, Reply, Shared, basic_auth::BasicAuth, client_certificate::ClientCertificate, external_auth::ExternalAuth,
};
use crate::{
    config::{AddressRule, Filter},
    proxy::headers,
};

/// Passes if one of its checks does.
pub struct Access(Vec<Check>);

enum Check {
    Addresses { allow: Option<Vec<IpNet>>, deny: Vec<IpNet> },
    AddressRules(Vec<AddressRule>),
    ClientCertificate(Box<ClientCertificate>),
    BasicAuth(Box<BasicAuth>),
    ExternalAuth(Box<ExternalAuth>),
}

pub fn admits(allow: &Option<Vec<IpNet>>, deny: &[IpNet], client: IpAddr) -> bool {
    let has_client = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&client));
    !has_client(deny) && allow.as_deref().is_none_or(has_client)
}

fn forbidden() -> Reply {
    Reply::error(StatusCode::FORBIDDEN, "this address has no access")
}

impl Access {
    pub fn new(config: &Filter, namespace: &str, shared: &Shared) -> Option<Self> {
        let check = match config {
            Filter::Addresses { allow, deny } => Check::Addresses { allow: allow.clone(), deny: deny.clone() },
            Filter::AddressRules(rules) => Check::AddressRules(rules.clone()),
            Filter::ClientCertificate(config) => Check::ClientCertificate(ClientCertificate::new(config)?.into()),
            Filter::BasicAuth { realm, users } => {
                let users = users.clone().into_iter().collect();
                Check::BasicAuth(BasicAuth::new(realm, users, shared.of(namespace).passwords)?.into())
            }
            Filter::ExternalAuth(config) => Check::ExternalAuth(ExternalAuth::new(config)?.into()),
            Filter::AnyOf(filters) => {
                let all: Option<Vec<_>> = filters.iter().map(|filter| Self::new(filter, namespace, shared)).collect();
                return Some(Self(all?.into_iter().flat_map(|access| access.0).collect()));
            }
            _ => return None,
        };
        Some(Self(vec![check]))
    }

    pub async fn run(&self, exchange: &mut Exchange<'_>) -> Result<(), Reply> {
        let mut refusal: Option<Reply> = None;
        for check in &self.0 {
            let verdict = match check {
                Check::Addresses { allow, deny } if admits(allow, deny, exchange.client) => Ok(Vec::new()),
                Check::Addresses { .. } => Err(forbidden()),
                Check::AddressRules(rules) => match rules.iter().find(|rule| rule.network.contains(&exchange.client)) {
                    Some(AddressRule { allows: false, .. }) => Err(forbidden()),
                    _ => Ok(Vec::new()),
                },
                Check::ClientCertificate(check) => check.check(exchange),
                Check::BasicAuth(check) => check.check(&exchange.head.headers).await.map(|()| Vec::new()),
                Check::ExternalAuth(check) => check.check(exchange).await,
            };
            match verdict {
                Ok(identity) => {
                    // A backend believes these headers, also if another check has let the client pass.
                    for check in &self.0 {
                        check.remove_headers(&mut exchange.head.headers);
                    }
                    for (name, value) in identity {
                        exchange.head.headers.append(name, value);
                    }
                    return Ok(());
                }
                // A refusal that tells the client how to sign in is the most useful.
                Err(reply) if reply.status.is_redirection() => refusal = Some(reply),
                Err(reply) if refusal.as_ref().is_none_or(|first| first.headers.is_empty()) => refusal = Some(reply),
                Err(_) => {}
            }
        }
        Err(refusal.unwrap_or_else(forbidden))
    }
}

impl Check {
    fn remove_headers(&self, headers: &mut http::HeaderMap) {
        match self {
            Self::Addresses { .. } | Self::AddressRules(_) | Self::BasicAuth(_) => {}
            Self::ClientCertificate(_) => headers::remove_spellings(headers, &ClientCertificate::HEADERS),
            Self::ExternalAuth(check) => headers::remove_spellings(headers, &check.response_headers),
        }
    }
}
