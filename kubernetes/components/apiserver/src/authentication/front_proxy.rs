//! Request header authentication: a front proxy names the user in headers. Its client certificate has a separate CA.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use rustls::pki_types::UnixTime;

use super::{
    authenticated,
    certificate::{Authorities, common_name},
    error::CertificateError,
};
use crate::api::{PeerCertificates, User};

/// A header with a user attribute that is not UTF-8.
#[derive(Debug, thiserror::Error)]
#[error("the header value {0:?} is not valid UTF-8")]
pub struct HeaderError(HeaderValue);

/// Why the identity in a request's headers is rejected.
#[derive(Debug, thiserror::Error)]
pub enum FrontProxyError {
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Header(#[from] HeaderError),
}

pub struct FrontProxy {
    authorities: Authorities,
    config: crate::config::FrontProxy,
}

impl FrontProxy {
    pub fn new(config: &crate::config::FrontProxy) -> Result<Self, CertificateError> {
        let mut config = config.clone();
        config.extra_prefixes.iter_mut().for_each(|prefix| prefix.make_ascii_lowercase());
        Ok(Self { authorities: Authorities::new(&config.ca)?, config })
    }

    /// Returns `None` if the request has no username header.
    pub fn authenticate(
        &self,
        peer: &PeerCertificates,
        headers: &HeaderMap,
    ) -> Result<Option<Arc<User>>, FrontProxyError> {
        // Few requests come from a proxy, so check the header before the costly certificate verification.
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

    /// Whether the front proxy sent this request for a user. Such a request must never run as the proxy itself.
    pub fn is_proxied(&self, peer: &PeerCertificates, headers: &HeaderMap) -> bool {
        values(headers, &self.config.user_headers).next().is_some() && self.check(peer).is_ok()
    }

    fn check(&self, peer: &PeerCertificates) -> Result<(), CertificateError> {
        self.authorities.verify(&peer.0, UnixTime::now())?;
        if !self.config.allowed_names.is_empty() {
            let name = common_name(&peer.0[0]).unwrap_or_default();
            if !self.config.allowed_names.contains(&name) {
                return Err(CertificateError::NameNotAllowed(name));
            }
        }
        Ok(())
    }

    /// Removes the identity headers, which aggregated API servers trust when they come from this server.
    pub fn remove(&self, headers: &mut HeaderMap) {
        let crate::config::FrontProxy { user_headers, uid_headers, group_headers, extra_prefixes, .. } = &self.config;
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

fn values(headers: &HeaderMap, names: &[String]) -> impl Iterator<Item = Result<String, HeaderError>> {
    names.iter().flat_map(|name| headers.get_all(name)).filter(|value| !value.is_empty()).map(text)
}

/// Decodes an identity header. Invalid UTF-8 is an error, because skipping the header would change the identity.
pub fn text(value: &HeaderValue) -> Result<String, HeaderError> {
    String::from_utf8(value.as_bytes().to_vec()).map_err(|_| HeaderError(value.clone()))
}

/// Collects the headers that start with `prefix`, keyed by the percent-decoded rest of their names.
pub fn extra(headers: &HeaderMap, prefix: &str) -> Result<BTreeMap<String, Vec<String>>, HeaderError> {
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
