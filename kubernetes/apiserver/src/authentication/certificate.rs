//! Users with a certificate: its common name is the user, its organizations are the groups.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use x509_parser::{pem::Pem, prelude::*};

use super::authenticated;
use crate::{PeerCertificates, User, metrics::alerts};

/// How many connections are remembered. Those that are over go first.
const KNOWN_MAX: usize = 10_000;
/// For how long a certificate is not checked again, in seconds. Authorities may expire, too.
const KNOWN_SECONDS: u64 = 60;
/// The attribute of a subject that holds the user's uid.
const UID: &str = "1.3.6.1.4.1.57683.2";

/// Whether certificates are of known authorities.
pub struct Authorities(Arc<dyn ClientCertVerifier>, trust::Authorities);

impl Authorities {
    /// `pem` holds the authorities' certificates.
    pub fn new(pem: &[u8]) -> Result<Self, String> {
        let (mut roots, mut all) = (RootCertStore::empty(), Vec::new());
        for block in Pem::iter_from_buffer(pem) {
            let block = block.map_err(|error| format!("a certificate authority cannot be read: {error}"))?;
            if block.label == "CERTIFICATE" {
                all.push(CertificateDer::from(block.contents.clone()));
                let added = roots.add(CertificateDer::from(block.contents));
                added.map_err(|error| format!("a certificate authority cannot be used: {error}"))?;
            }
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = verifier.map_err(|error| format!("no certificate authority can be used: {error}"))?;
        Ok(Self(verifier, all.into_iter().collect()))
    }

    /// Whether one of the authorities vouches for the first certificate now, perhaps through the others.
    pub fn verify(&self, chain: &[CertificateDer<'static>], now: UnixTime) -> Result<(), String> {
        let (first, others) = chain.split_first().ok_or("there is no certificate")?;
        let verified = self.0.verify_client_cert(first, others, now).map(drop).or_else(|refused| {
            let shown = trust::Shown { certificate: first, intermediates: others, wanted: trust::Use::Client, now };
            self.1.reconsider(
                refused,
                shown,
                &rustls::crypto::ring::default_provider().signature_verification_algorithms,
            )
        });
        verified.map_err(|error| format!("verifying certificate failed: {error}"))
    }
}

pub struct Certificates {
    authorities: Authorities,
    known: RwLock<HashMap<usize, Known>>,
}

/// The user of a connection, found by the address of its certificates. The weak reference keeps the address taken.
struct Known {
    chain: Weak<[CertificateDer<'static>]>,
    user: Arc<User>,
    until: u64,
    expires: u64,
}

impl Certificates {
    pub fn new(pem: &[u8]) -> Result<Self, String> {
        Ok(Self { authorities: Authorities::new(pem)?, known: RwLock::default() })
    }

    /// None if the certificate names nobody.
    pub fn authenticate(&self, peer: &PeerCertificates) -> Result<Option<Arc<User>>, String> {
        let now = UnixTime::now();
        let address = peer.0.as_ptr().addr();
        if let Some(known) = self.known.read().get(&address)
            && now.as_secs() < known.until
        {
            alerts::client_certificate(known.expires, now.as_secs());
            return Ok(Some(known.user.clone()));
        }
        let verified = self.authorities.verify(&peer.0, now);
        // One that has expired counts, too.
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
        if known.len() >= KNOWN_MAX {
            known.retain(|_, known| known.chain.strong_count() > 0);
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
        }
        let until = expires.min(now.as_secs() + KNOWN_SECONDS);
        known.insert(address, Known { chain: Arc::downgrade(&peer.0), user: user.clone(), until, expires });
        Ok(Some(user))
    }
}

/// Whom a certificate names, and when it expires.
fn user(certificate: &CertificateDer<'_>) -> Result<(User, u64), String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().unwrap_or("").to_owned();
    let subject = parsed.subject();
    let mut uids: Vec<String> =
        subject.iter_attributes().filter(|name| name.attr_type().to_id_string() == UID).map(text).collect();
    if uids.len() > 1 {
        return Err(format!("expected 1 UID, but found multiple: {uids:?}"));
    }
    if uids.first().is_some_and(String::is_empty) {
        return Err("UID cannot be an empty string".to_owned());
    }
    let hash: String = digest(&SHA256, certificate).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let credential = ("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("X509SHA256={hash}")]);
    let subject = pki::Subject::from_der(subject.as_raw()).map_err(|error| error.to_string())?;
    let user = User {
        groups: subject.organizations().into_iter().map(str::to_owned).collect(),
        name: subject.common_name,
        uid: uids.pop().unwrap_or_default(),
        extra: BTreeMap::from([credential]),
    };
    Ok((user, u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0)))
}

/// The common name of a certificate; of several, the last.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    pki::Subject::from_der(parsed.subject().as_raw()).ok().map(|subject| subject.common_name)
}
