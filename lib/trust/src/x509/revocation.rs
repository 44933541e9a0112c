//! Revocation lists (RFC 5280, section 5), which Go leaves to its callers. As in nginx, each CA of a chain needs one.

use rustls::{CertRevocationListError, CertificateError, Error, pki_types::CertificateRevocationListDer};
use webpki::{CertRevocationList, OwnedCertRevocationList};

use super::{
    certificate::Certificate,
    der::{Reader, primitive},
    extensions::{KeyUsage, distribution_point},
    refusal,
    signature::Signed,
};

#[derive(Debug)]
pub struct RevocationList {
    der: CertificateRevocationListDer<'static>,
    parsed: CertRevocationList<'static>,
}

/// `chain` begins with the leaf. Without lists, nothing is checked.
pub fn check(chain: &[&Certificate<'_>], lists: &[RevocationList]) -> Result<(), Error> {
    if lists.is_empty() {
        return Ok(());
    }
    for (position, certificate) in chain.iter().enumerate() {
        let is_named = |list: &&RevocationList| Some(list.parsed.issuer()) == content(certificate.issuer.encoded);
        let mut named = lists.iter().filter(is_named);
        let Some(issuer) = chain.get(position + 1) else {
            // A trusted certificate needs no list, but may be on one.
            return named.try_for_each(|list| list.check(certificate));
        };
        let signs_lists = issuer.extensions.key_usage.allows(KeyUsage::SIGN_REVOCATION_LISTS);
        let applies = |list: &&RevocationList| list.covers(certificate, position == 0) && list.is_signed_by(issuer);
        let applicable: Vec<_> = named.filter(applies).collect();
        if !signs_lists || applicable.is_empty() {
            return Err(refusal(format!("there is no valid revocation list of {}", issuer.subject)));
        }
        applicable.iter().try_for_each(|list| list.check(certificate))?;
    }
    Ok(())
}

fn content(sequence: &[u8]) -> Option<&[u8]> {
    Some(Reader(sequence).sequence()?.0)
}

impl RevocationList {
    pub fn parse(der: CertificateRevocationListDer<'static>) -> Result<Self, CertRevocationListError> {
        let parsed = OwnedCertRevocationList::from_der(&der).map_err(|_| CertRevocationListError::ParseError)?;
        Ok(Self { parsed: parsed.into(), der })
    }

    fn check(&self, certificate: &Certificate<'_>) -> Result<(), Error> {
        match self.parsed.find_serial(certificate.serial) {
            Ok(None) => Ok(()),
            Ok(Some(_)) | Err(_) => Err(CertificateError::Revoked.into()),
        }
    }

    fn is_signed_by(&self, issuer: &Certificate<'_>) -> bool {
        Signed::parse(&self.der).is_some_and(|signed| signed.verify(issuer).is_ok())
    }

    /// A list with an issuing distribution point is complete only for some of its CA's certificates.
    fn covers(&self, certificate: &Certificate<'_>, is_leaf: bool) -> bool {
        let is_in_scope = |scope| {
            let mut fields = Reader(scope).sequence()?;
            let uris = distribution_point(&mut fields)?;
            let only_leaves = fields.optional(primitive(1), Reader::boolean)?.unwrap_or_default();
            let only_authorities = fields.optional(primitive(2), Reader::boolean)?.unwrap_or_default();
            let is_other_kind = if is_leaf { only_authorities } else { only_leaves };
            let points = certificate.extensions.distribution_points.as_ref();
            Some(!is_other_kind && points.is_none_or(|points| points.iter().any(|point| uris.contains(point))))
        };
        self.parsed.issuing_distribution_point().is_none_or(|scope| is_in_scope(scope) == Some(true))
    }
}
