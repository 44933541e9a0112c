//! Requests of a proxy that says in headers for whom it asks. Its certificate must be of an authority of its own.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use rustls::pki_types::UnixTime;

use super::{
    authenticated,
    certificate::{Authorities, common_name},
};
use crate::{PeerCertificates, User};

pub struct FrontProxy {
    authorities: Authorities,
    config: crate::FrontProxy,
}

impl FrontProxy {
    pub fn new(config: &crate::FrontProxy) -> Result<Self, String> {
        let mut config = config.clone();
        config.extra_prefixes.iter_mut().for_each(|prefix| prefix.make_ascii_lowercase());
        Ok(Self { authorities: Authorities::new(&config.ca)?, config })
    }

    /// None if the headers name nobody.
    pub fn authenticate(&self, peer: &PeerCertificates, headers: &HeaderMap) -> Result<Option<Arc<User>>, String> {
        // Nearly all requests are not of a proxy: they do not pay for a look at their certificate.
        let Some(name) = values(headers, &self.config.user_headers).next() else { return Ok(None) };
        self.check(peer)?;
        let mut user = User {
            name: name?,
            uid: values(headers, &self.config.uid_headers).next().transpose()?.unwrap_or_default(),
            groups: values(headers, &self.config.group_headers).collect::<Result<_, _>>()?,
            ..User::default()
        };
        for prefix in &self.config.extra_prefixes {
            for (key, values) in extra(headers, prefix)? {
                user.extra.entry(key).or_default().extend(values);
            }
        }
        Ok(Some(Arc::new(authenticated(user))))
    }

    /// Whether the request names a user. If it comes from the proxy, it must never run as the proxy itself.
    pub fn is_proxied(&self, peer: &PeerCertificates, headers: &HeaderMap) -> bool {
        values(headers, &self.config.user_headers).next().is_some() && self.check(peer).is_ok()
    }

    fn check(&self, peer: &PeerCertificates) -> Result<(), String> {
        self.authorities.verify(&peer.0, UnixTime::now())?;
        if !self.config.allowed_names.is_empty() {
            let name = common_name(&peer.0[0]).unwrap_or_default();
            if !self.config.allowed_names.contains(&name) {
                return Err(format!("x509: subject with cn={name} is not in the allowed list"));
            }
        }
        Ok(())
    }

    /// Aggregated servers believe these headers when they come from this server.
    pub fn remove(&self, headers: &mut HeaderMap) {
        let crate::FrontProxy { user_headers, uid_headers, group_headers, extra_prefixes, .. } = &self.config;
        let names = headers.keys().map(http::HeaderName::as_str);
        let extra: Vec<String> = names
            .filter(|name| extra_prefixes.iter().any(|prefix| name.starts_with(prefix)))
            .map(str::to_owned)
            .collect();
        for name in [user_headers, uid_headers, group_headers, &extra].into_iter().flatten() {
            headers.remove(name);
        }
    }
}

fn values(headers: &HeaderMap, names: &[String]) -> impl Iterator<Item = Result<String, String>> {
    names.iter().flat_map(|name| headers.get_all(name)).filter(|value| !value.is_empty()).map(text)
}

/// A header that is part of an identity. One that cannot be read is an error: without it the user would be another.
pub fn text(value: &HeaderValue) -> Result<String, String> {
    String::from_utf8(value.as_bytes().to_vec()).map_err(|_| format!("the header value {value:?} is not valid UTF-8"))
}

/// The headers that begin with `prefix`, by the rest of their names, in which `%2f` and the like stand for characters
/// that headers cannot have.
pub fn extra(headers: &HeaderMap, prefix: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        if let Some(key) = name.as_str().strip_prefix(prefix) {
            let decoded = percent_decode_str(key).decode_utf8();
            let key = decoded.map_or_else(|_| key.to_owned(), |key| key.into_owned());
            extra.entry(key).or_default().push(text(value)?);
        }
    }
    Ok(extra)
}
