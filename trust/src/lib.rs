//! TLS and sockets as Go has them, for both products. [`provider`] has the algorithms, [`ServerVerifier`] and
//! [`ClientVerifier`] check certificates, and [`net`] dials and listens.
//!
//! Some certificates are marked as an authority's (`CA:TRUE`) and shown as somebody's own.
//! webpki refuses them; Go, and so etcd and its clients, takes them. `openssl req -x509` makes such certificates, and so
//! does many a script that has one configuration for all it makes. So webpki decides, and where it has refused one of
//! these, it is looked at here by the rules of Go: it is trusted when it stands among the authorities itself, or one of
//! them has signed it, directly or through others.
//!
//! The same holds for those of X.509's version 1, which `openssl x509 -req` makes where no extension is asked for, and
//! for those whose extended key usage is "any".
//!
//! Constraints of names are not evaluated: an authority that has some cannot vouch for these certificates.

mod algorithms;
mod client;
mod keys;
pub mod net;
mod roots;
mod server;

use std::{cell::Cell, collections::HashSet, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, Error, InconsistentKeys, PeerMisbehaved,
    client::danger::HandshakeSignatureValid,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer as _, x509::X509Version,
};

pub use self::{client::ClientVerifier, roots::system_roots, server::ServerVerifier};

/// Signatures that are looked at for one certificate, at most. (Go: `crypto/x509`, maxChainSignatureChecks.)
const SIGNATURES_MAX: usize = 100;
/// Certificates between the one that is shown and an authority, at most.
const BETWEEN_MAX: u32 = 8;

/// rustls's provider for `ring`, with P-521, ECDSA with SHA-512, and private RSA keys of up to 8192 bits added.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *algorithms::ALL,
        key_provider: &keys::Loader,
        ..rustls::crypto::ring::default_provider()
    }
}

/// Loads a private key of any type that [`provider`] has.
pub fn signing_key(key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
    provider().key_provider.load_private_key(key)
}

/// [`certified_key`] as the certificate resolver of a client or a server.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<SingleCertAndKey>, Error> {
    Ok(Arc::new(certified_key(chain, key)?.into()))
}

/// Like [`CertifiedKey::from_der`] with [`provider`], but it also takes a certificate of version 1.
///
/// # Errors
/// If the key or the first certificate cannot be parsed, or they do not belong together.
pub fn certified_key(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey, Error> {
    let key = signing_key(key)?;
    let leaf = parse(chain.first().ok_or(Error::NoCertificatesPresented)?)?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.public_key().raw) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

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

/// The certificates that trust begins with.
#[derive(Debug, Clone, Default)]
pub struct Authorities(HashSet<CertificateDer<'static>>);

impl FromIterator<CertificateDer<'static>> for Authorities {
    fn from_iter<I: IntoIterator<Item = CertificateDer<'static>>>(certificates: I) -> Self {
        Authorities(certificates.into_iter().collect())
    }
}

impl Authorities {
    /// Looks again at what webpki has refused. Whether the certificate is for the right name is not asked here.
    ///
    /// # Errors
    /// `refused`, where the certificate is an ordinary one; else why it is not trusted.
    pub fn reconsider(
        &self,
        refused: Error,
        shown: Shown<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let certificate = parse(shown.certificate)?;
        let is_authority = self.0.contains(shown.certificate);
        let is_for_anything = matches!(certificate.extended_key_usage(), Ok(Some(uses)) if uses.value.any);
        if !is_authority && !is_for_anything && !certificate.is_ca() && certificate.version() != X509Version::V1 {
            return Err(refused);
        }
        let now = i64::try_from(shown.now.as_secs()).unwrap_or(i64::MAX);
        if !is_in_time(&certificate, now) {
            return Err(CertificateError::Expired.into());
        }
        if !is_understood(&certificate) {
            return Err(CertificateError::UnhandledCriticalExtension.into());
        }
        if !is_for(&certificate, shown.wanted) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        if is_authority {
            return Ok(());
        }
        let between = shown.intermediates.iter().filter_map(|der| Issuer::read(der, false));
        let issuers = self.0.iter().filter_map(|der| Issuer::read(der, true)).chain(between);
        let issuers = issuers.filter(|issuer| issuer.may_vouch(now, shown.wanted)).collect();
        let search = Search { issuers, algorithms, signatures_left: Cell::new(SIGNATURES_MAX) };
        if search.leads_to_authority(&certificate, 0) { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

/// As rustls's function of this name, which reads no certificates of version 1.
///
/// # Errors
/// Where the certificate's key has not signed the message.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse(certificate)?.public_key().raw.to_vec().into();
    let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let of_scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, possible) = of_scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let is_signed =
        possible.iter().any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
    if is_signed { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
}

/// See [`verify_tls12_signature`].
///
/// # Errors
/// Where the certificate's key has not signed the message.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &parse(certificate)?.public_key().raw.into(), signed, algorithms)
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let parsed = X509Certificate::from_der(certificate).map(|(_, certificate)| certificate);
    parsed.map_err(|_| CertificateError::BadEncoding.into())
}

fn is_in_time(certificate: &X509Certificate<'_>, now: i64) -> bool {
    let validity = certificate.validity();
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
}

/// Whoever does not know what an extension says may not ignore one that is marked as critical.
fn is_understood(certificate: &X509Certificate<'_>) -> bool {
    let is_unknown = |extension: &ParsedExtension<'_>| {
        matches!(extension, ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. })
    };
    !certificate.extensions().iter().any(|one| one.critical && is_unknown(one.parsed_extension()))
}

/// One that does not say what it is for is for everything.
fn is_for(certificate: &X509Certificate<'_>, wanted: Use) -> bool {
    let Ok(uses) = certificate.extended_key_usage() else { return false };
    uses.is_none_or(|uses| {
        uses.value.any
            || match wanted {
                Use::Client => uses.value.client_auth,
                Use::Server => uses.value.server_auth,
            }
    })
}

struct Issuer<'a> {
    der: &'a CertificateDer<'a>,
    certificate: X509Certificate<'a>,
    is_authority: bool,
}

impl<'a> Issuer<'a> {
    fn read(der: &'a CertificateDer<'a>, is_authority: bool) -> Option<Issuer<'a>> {
        Some(Issuer { der, certificate: parse(der).ok()?, is_authority })
    }

    fn may_vouch(&self, now: i64, wanted: Use) -> bool {
        let certificate = &self.certificate;
        let signs = certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        let is_unlimited = certificate.name_constraints().is_ok_and(|constraints| constraints.is_none());
        let is_good = is_in_time(certificate, now) && is_understood(certificate) && is_for(certificate, wanted);
        certificate.is_ca() && signs && is_unlimited && is_good
    }

    /// Whether it may stand that far above the certificate that is shown.
    fn reaches(&self, between: u32) -> bool {
        let constraints = self.certificate.basic_constraints().ok().flatten();
        constraints.is_some_and(|constraints| constraints.value.path_len_constraint.is_none_or(|max| between <= max))
    }

    fn has_signed(&self, certificate: &X509Certificate<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let Ok(issuer) = webpki::EndEntityCert::try_from(self.der) else { return false };
        let signed = certificate.tbs_certificate.as_ref();
        let signature = &certificate.signature_value.data;
        // Those that are not of its key are passed over at once.
        algorithms.all.iter().any(|algorithm| issuer.verify_signature(*algorithm, signed, signature).is_ok())
    }
}

struct Search<'a> {
    issuers: Vec<Issuer<'a>>,
    algorithms: &'a WebPkiSupportedAlgorithms,
    signatures_left: Cell<usize>,
}

impl Search<'_> {
    /// `between` stand between the certificate's issuer and the one that is shown.
    fn leads_to_authority(&self, certificate: &X509Certificate<'_>, between: u32) -> bool {
        let is_named = |issuer: &&Issuer<'_>| {
            issuer.certificate.subject().as_raw() == certificate.issuer().as_raw() && issuer.reaches(between)
        };
        between <= BETWEEN_MAX
            && self.issuers.iter().filter(is_named).any(|issuer| {
                let left = self.signatures_left.get();
                self.signatures_left.set(left.saturating_sub(1));
                left > 0
                    && issuer.has_signed(certificate, self.algorithms)
                    && (issuer.is_authority || self.leads_to_authority(&issuer.certificate, between + 1))
            })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
        date_time_ymd,
    };
    use rustls::crypto::ring::default_provider;

    use super::*;

    type Signing = Issuer<'static, KeyPair>;

    fn params(name: &str, constraints: BasicConstraints) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(constraints);
        params
    }

    fn authority(name: &str) -> (CertificateDer<'static>, Signing) {
        let params = params(name, BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().der().clone(), Issuer::new(params, key))
    }

    fn signed(params: CertificateParams, by: &Signing) -> (CertificateDer<'static>, Signing) {
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, by).unwrap().der().clone(), Issuer::new(params, key))
    }

    fn found(
        authorities: &[&CertificateDer<'static>],
        certificate: &CertificateDer<'static>,
        intermediates: &[CertificateDer<'static>],
    ) -> Result<(), Error> {
        let authorities: Authorities = authorities.iter().map(|one| (*one).clone()).collect();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let shown = Shown { certificate, intermediates, wanted: Use::Client, now };
        let refused = Error::General("by webpki".into());
        authorities.reconsider(refused, shown, &default_provider().signature_verification_algorithms)
    }

    #[test]
    fn who_shows_an_authoritys_certificate_is_trusted_as_its_issuer_is() {
        let (root, by_root) = authority("root");
        let (namesake, by_namesake) = authority("root");
        let (middle, by_middle) = signed(params("middle", BasicConstraints::Unconstrained), &by_root);
        let (short, by_short) = signed(params("short", BasicConstraints::Constrained(0)), &by_root);
        let own = || params("own", BasicConstraints::Unconstrained);
        let unknown = Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));

        assert_eq!(found(&[&root], &root, &[]), Ok(()), "itself");
        assert_eq!(found(&[&root], &signed(own(), &by_root).0, &[]), Ok(()));
        assert_eq!(found(&[&root], &signed(own(), &by_namesake).0, &[]), unknown, "another key");
        assert_eq!(found(&[&root, &namesake], &signed(own(), &by_namesake).0, &[]), Ok(()));
        let (below_middle, by_below) = signed(own(), &by_middle);
        assert_eq!(found(&[&root], &below_middle, &[]), unknown, "what is between is missing");
        assert_eq!(found(&[&root], &below_middle, &[middle]), Ok(()));
        let (below_short, by_below_short) = signed(own(), &by_short);
        assert_eq!(found(&[&root], &below_short, std::slice::from_ref(&short)), Ok(()));
        let too_far = signed(params("far", BasicConstraints::Unconstrained), &by_below_short).0;
        assert_eq!(found(&[&root], &too_far, &[below_short, short]), unknown, "no authority may come below");
        assert_eq!(found(&[&root], &signed(own(), &by_below).0, &[]), unknown);
    }

    #[test]
    fn time_use_and_critical_extensions_count_and_ordinary_certificates_are_left_to_webpki() {
        let (root, by_root) = authority("root");
        let mut late = params("own", BasicConstraints::Unconstrained);
        late.not_after = date_time_ymd(2020, 1, 1);
        let expired = Err(Error::InvalidCertificate(CertificateError::Expired));
        assert_eq!(found(&[&root], &signed(late, &by_root).0, &[]), expired);
        let mut server = params("own", BasicConstraints::Unconstrained);
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let purpose = Err(Error::InvalidCertificate(CertificateError::InvalidPurpose));
        assert_eq!(found(&[&root], &signed(server, &by_root).0, &[]), purpose);
        let mut strange = params("own", BasicConstraints::Unconstrained);
        let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        extension.set_criticality(true);
        strange.custom_extensions.push(extension);
        let critical = Err(Error::InvalidCertificate(CertificateError::UnhandledCriticalExtension));
        assert_eq!(found(&[&root], &signed(strange, &by_root).0, &[]), critical);
        let mut ordinary = params("own", BasicConstraints::Unconstrained);
        ordinary.is_ca = IsCa::NoCa;
        assert_eq!(found(&[&root], &signed(ordinary, &by_root).0, &[]), Err(Error::General("by webpki".into())));
    }

    #[test]
    fn a_certificate_of_version_1_is_trusted_as_its_issuer_is() {
        use rustls::pki_types::pem::PemObject as _;

        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(include_bytes!("version-1.pem")).map(Result::unwrap).collect();
        let mut forged = chain[1].to_vec();
        *forged.last_mut().unwrap() ^= 1;
        let authorities = Authorities::from_iter([chain[0].clone()]);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        for (certificate, is_trusted) in [(&chain[1], true), (&forged.into(), false)] {
            let shown = Shown { certificate, intermediates: &[], wanted: Use::Client, now };
            let algorithms = default_provider().signature_verification_algorithms;
            let judged = authorities.reconsider(CertificateError::BadEncoding.into(), shown, &algorithms);
            assert_eq!(judged.is_ok(), is_trusted);
        }
    }
}
