//! The trusted certificates, and what a peer presents to be verified against them.

use std::collections::HashSet;

use rustls::{
    DistinguishedName, Error,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
};

use crate::x509::{certificate::Certificate, path};

/// What a certificate is to be good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    Client,
    Server,
}

/// What one end of a connection shows.
#[derive(Debug, Clone, Copy)]
pub struct Shown<'a> {
    pub certificate: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    pub wanted: Use,
    pub now: UnixTime,
}

impl Shown<'_> {
    /// Logs that this certificate is refused.
    pub(crate) fn log_refusal(&self, reason: &Error) {
        let parsed = Certificate::parse(self.certificate).ok();
        let subject = parsed.as_ref().map(|parsed| tracing::field::display(&parsed.subject));
        let issuer = parsed.as_ref().map(|parsed| tracing::field::display(&parsed.issuer));
        match self.wanted {
            Use::Client => tracing::warn!(subject, issuer, error = %reason, "refused a client's certificate"),
            Use::Server => tracing::warn!(subject, issuer, error = %reason, "refused a server's certificate"),
        }
    }
}

/// The certificates that trust begins with. Those that Go cannot parse are left out, with a warning.
#[derive(Debug, Clone, Default)]
pub struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    /// In the same order.
    subjects: Vec<DistinguishedName>,
}

impl FromIterator<CertificateDer<'static>> for Authorities {
    fn from_iter<I: IntoIterator<Item = CertificateDer<'static>>>(certificates: I) -> Self {
        let mut authorities = Self::default();
        let mut seen = HashSet::new();
        for (index, der) in certificates.into_iter().enumerate().filter(|(_, der)| seen.insert(der.clone())) {
            match Certificate::parse(&der).map(|parsed| parsed.subject.encoded.to_vec()) {
                Ok(subject) => {
                    authorities.subjects.push(subject.into());
                    authorities.certificates.push(der);
                }
                Err(error) => tracing::warn!(position = index + 1, %error, "ignored a certificate of a CA bundle"),
            }
        }
        authorities
    }
}

impl Authorities {
    /// Verifies that the certificate is one of these, or has a valid chain to one. It logs nothing, and leaves the
    /// host name to [`crate::verify_host`].
    ///
    /// # Errors
    /// Why the certificate is not trusted.
    pub fn verify(&self, shown: Shown<'_>) -> Result<(), Error> {
        path::verify(self, &[], shown).map(drop)
    }

    /// For callers that ask webpki first; others call [`Authorities::verify`]. It verifies the kinds of certificate
    /// that webpki cannot: trusted ones, CAs, those of version 1 and those for any usage.
    ///
    /// # Errors
    /// `refused`, where the certificate is an ordinary one; else why it is not trusted.
    pub fn reconsider(
        &self,
        refused: Error,
        shown: Shown<'_>,
        _algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let certificate = Certificate::parse(shown.certificate)?;
        let is_unusual = self.certificates.contains(shown.certificate)
            || certificate.version == 1
            || certificate.extensions.basic_constraints.is_some_and(|constraints| constraints.is_ca)
            || certificate.extensions.purposes.contains(&path::ANY_PURPOSE);
        if is_unusual { self.verify(shown) } else { Err(refused) }
    }

    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    pub(crate) fn with_subject(&self, wanted: &[u8]) -> impl Iterator<Item = &CertificateDer<'static>> {
        let all = self.subjects.iter().zip(&self.certificates);
        all.filter(move |(subject, _)| subject.as_ref() == wanted).map(|(_, certificate)| certificate)
    }
}
