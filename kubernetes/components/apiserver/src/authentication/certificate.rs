//! X.509 client certificate authentication: the common name is the username, the organizations are the groups.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::{pem::Pem, prelude::*};

use super::{authenticated, error::CertificateError};
use crate::{
    api::{PeerCertificates, User},
    metrics::alerts,
};

/// How long a verification is cached, in seconds. It is short because CA certificates expire too.
const CACHE_TTL_SECONDS: u64 = 60;
/// The OID of the subject attribute that holds the user's UID.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// Verifies client certificates against a CA bundle.
pub struct Authorities(trust::ClientVerifier);

impl Authorities {
    /// `pem` is the CA bundle.
    pub fn new(pem: &[u8]) -> Result<Self, CertificateError> {
        let mut all = Vec::new();
        for block in Pem::iter_from_buffer(pem) {
            let block = block.map_err(CertificateError::AuthorityPem)?;
            if block.label == "CERTIFICATE" {
                let certificate = CertificateDer::from(block.contents);
                trust::check_encoding(&certificate).map_err(CertificateError::InvalidAuthority)?;
                all.push(certificate);
            }
        }
        trust::ClientVerifier::new(all).map(Self).map_err(CertificateError::NoAuthority)
    }

    /// Verifies the leaf certificate at time `now`. The rest of `chain` are intermediates.
    pub fn verify(&self, chain: &[CertificateDer<'static>], now: UnixTime) -> Result<(), CertificateError> {
        let (first, others) = chain.split_first().ok_or(CertificateError::Missing)?;
        self.0.verify(first, others, now).map_err(CertificateError::Verification)
    }
}

pub struct Certificates {
    authorities: Authorities,
    known: RwLock<HashMap<usize, CacheEntry>>,
}

/// A connection's user, keyed by the memory address of its chain. The weak reference prevents reuse of the address.
struct CacheEntry {
    chain: Weak<[CertificateDer<'static>]>,
    user: Arc<User>,
    until: u64,
    expires: u64,
}

impl Certificates {
    pub fn new(pem: &[u8]) -> Result<Self, CertificateError> {
        Ok(Self { authorities: Authorities::new(pem)?, known: RwLock::default() })
    }

    pub fn trusts(&self, peer: &PeerCertificates) -> bool {
        self.authorities.verify(&peer.0, UnixTime::now()).is_ok()
    }

    /// Returns `None` if the certificate has no common name.
    pub fn authenticate(&self, peer: &PeerCertificates) -> Result<Option<Arc<User>>, CertificateError> {
        let now = UnixTime::now();
        let address = peer.0.as_ptr().addr();
        if let Some(known) = self.known.read().get(&address)
            && now.as_secs() < known.until
        {
            alerts::client_certificate(known.expires, now.as_secs());
            return Ok(Some(known.user.clone()));
        }
        let verified = self.authorities.verify(&peer.0, now);
        // The expiration metric also counts expired certificates.
        let named = peer.0.first().map(user);
        if let Some(Ok((_, expires))) = &named {
            alerts::client_certificate(*expires, now.as_secs());
        }
        verified?;
        let Some((user, expires)) = named.transpose()? else { return Ok(None) };
        if user.name.is_empty() {
            return Ok(None);
        }
        let user = Arc::new(authenticated(user));
        let mut known = self.known.write();
        // Closed connections are evicted when the table is full. Leaving half of it free makes that rare.
        if known.len() == known.capacity() {
            known.retain(|_, known| known.chain.strong_count() > 0);
            let open = known.len();
            known.shrink_to(2 * open);
            known.reserve(open);
        }
        let until = expires.min(now.as_secs() + CACHE_TTL_SECONDS);
        known.insert(address, CacheEntry { chain: Arc::downgrade(&peer.0), user: user.clone(), until, expires });
        Ok(Some(user))
    }
}

/// Returns the certificate's user and its expiry as a Unix time.
fn user(certificate: &CertificateDer<'_>) -> Result<(User, u64), CertificateError> {
    let (_, parsed) = X509Certificate::from_der(certificate)?;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().unwrap_or("").to_owned();
    let subject = parsed.subject();
    let mut uids: Vec<String> =
        subject.iter_attributes().filter(|name| name.attr_type().to_id_string() == UID_OID).map(text).collect();
    if uids.len() > 1 {
        return Err(CertificateError::MultipleUids(uids));
    }
    if uids.first().is_some_and(String::is_empty) {
        return Err(CertificateError::EmptyUid);
    }
    let hash = hex::encode(digest(&SHA256, certificate));
    let credential = ("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("X509SHA256={hash}")]);
    let subject = pki::Subject::from_der(subject.as_raw())?;
    let user = User {
        groups: subject.organizations().into_iter().map(str::to_owned).collect(),
        name: subject.common_name,
        uid: uids.pop().unwrap_or_default(),
        extra: BTreeMap::from([credential]),
    };
    Ok((user, u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0)))
}

/// Returns the certificate's common name, or the last one if it has several.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    pki::Subject::from_der(parsed.subject().as_raw()).ok().map(|subject| subject.common_name)
}
