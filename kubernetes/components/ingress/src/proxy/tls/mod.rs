//! TLS with clients and with backends, and the keys and authorities that both use.

mod client_auth;
mod connector;
mod handshake;

use std::{
    collections::HashMap,
    io,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use trust::Authorities;

use self::client_auth::Verifier;
pub use self::{
    client_auth::ClientVerdict,
    connector::{Connector, Protocol},
    handshake::{Accepted, accept},
};
use super::{refusals::Refusals, removed};
use crate::{
    certificate,
    config::{Changes, ClientAuth, Pem, Update},
};

pub struct Keys {
    certificates: Loaded<Pem, CertifiedKey>,
    authorities: Loaded<String, Authorities>,
    /// Built at the first handshake that needs one.
    verifiers: Mutex<Vec<(ClientAuth, Arc<Verifier>)>>,
    /// For hosts without a certificate.
    self_signed: Arc<CertifiedKey>,
    /// Its copies share its cache of sessions. rustls resumes a session only under the server name that it had.
    base: ServerConfig,
    system_roots: OnceLock<Arc<Authorities>>,
    refusals: Arc<Refusals>,
}

/// The names of the certificates and of the authorities that an update removes.
pub struct Removed([Vec<String>; 2]);

impl Keys {
    pub fn new(refusals: Arc<Refusals>) -> io::Result<Self> {
        let pem = certificate::self_signed("ingress.invalid").map_err(io::Error::other)?;
        let self_signed = Arc::new(pem.load().map_err(io::Error::other)?);
        let resolver = Arc::new(SingleCertAndKey::from(self_signed.clone()));
        Ok(Self {
            certificates: Loaded(RwLock::default()),
            authorities: Loaded(RwLock::default()),
            verifiers: Mutex::default(),
            self_signed,
            base: ServerConfig::builder().with_no_client_auth().with_cert_resolver(resolver),
            system_roots: OnceLock::new(),
            refusals,
        })
    }

    /// Applies an update apart from its removals, which it returns.
    pub fn add(&self, update: &Update) -> Removed {
        let roots = |pem: &String| Some(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect());
        let certificates = self.certificates.add(&update.certificates, update.is_complete, |pem| pem.load().ok());
        let authorities = self.authorities.add(&update.authorities, update.is_complete, roots);
        if update.is_complete || !update.authorities.is_empty() || !update.sites.is_empty() {
            self.verifiers.lock().clear();
        }
        Removed([certificates, authorities])
    }

    pub fn remove(&self, Removed([certificates, authorities]): &Removed) {
        certificates.iter().for_each(|name| drop(self.certificates.0.write().remove(name)));
        authorities.iter().for_each(|name| drop(self.authorities.0.write().remove(name)));
        if !authorities.is_empty() {
            self.verifiers.lock().clear();
        }
    }

    /// Whether the names stand for the same chains, as those of a Secret and its copy do.
    pub(crate) fn are_same(&self, first: &[String], second: &[String]) -> bool {
        first == second || {
            let loaded = self.certificates.0.read();
            let chain = |name: &String| loaded.get(name).map(|(pem, _)| &pem.chain);
            first.iter().map(chain).eq(second.iter().map(chain))
        }
    }

    fn verifier(&self, config: &ClientAuth) -> Arc<Verifier> {
        let mut verifiers = self.verifiers.lock();
        if let Some((_, known)) = verifiers.iter().find(|(known, _)| known == config) {
            return known.clone();
        }
        let pem = self.authorities.0.read().get(&config.authority).map(|(pem, _)| pem.clone()).unwrap_or_default();
        let verifier = Arc::new(Verifier::new(config, &pem));
        verifiers.push((config.clone(), verifier.clone()));
        verifier
    }
}

/// Parsed values by name, each with its source, so that an unchanged one is not parsed again.
struct Loaded<S, T>(RwLock<HashMap<String, (S, Option<Arc<T>>)>>);

impl<S: Clone + PartialEq, T> Loaded<S, T> {
    fn get(&self, name: &str) -> Option<Arc<T>> {
        self.0.read().get(name)?.1.clone()
    }

    fn add(&self, changes: &Changes<String, S>, is_complete: bool, parse: impl Fn(&S) -> Option<T>) -> Vec<String> {
        for (name, source) in changes.iter().filter_map(|(name, source)| Some((name, source.as_ref()?))) {
            if self.0.read().get(name).is_none_or(|(known, _)| known != source) {
                let parsed = parse(source).map(Arc::new);
                self.0.write().insert(name.clone(), (source.clone(), parsed));
            }
        }
        removed(&self.0.read(), changes, is_complete)
    }
}
