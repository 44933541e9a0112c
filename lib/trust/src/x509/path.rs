//! The search for a valid chain from a peer's certificate to a trusted one.

use std::{collections::HashSet, time::Duration};

use rustls::{
    CertificateError, Error, ExtendedKeyPurpose,
    pki_types::{CertificateDer, UnixTime},
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    certificate::Certificate,
    der::arcs,
    extensions::KeyUsage,
    name_constraints, policies, refusal,
    revocation::{self, RevocationList},
};
use crate::{Authorities, Shown, Use};

/// How many possible issuers one search tries, as in Go. This bounds the signatures, the depth and the chains.
const ATTEMPTS_MAX: usize = 100;

pub const ANY_PURPOSE: &[u8] = &[0x55, 29, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// Returns the parsed leaf if a valid chain leads from it to one of `authorities`.
pub fn verify<'a>(
    authorities: &Authorities,
    lists: &[RevocationList],
    shown: Shown<'a>,
) -> Result<Certificate<'a>, Error> {
    let leaf = parse_presented(shown.certificate)?;
    let mut seen = HashSet::new();
    let distinct = shown.intermediates.iter().filter(|der| seen.insert(*der));
    let intermediates = distinct.map(parse_presented).collect::<Result<Vec<_>, _>>()?;
    check_leaf(&leaf, shown)?;
    let mut search = Search { authorities, lists, intermediates: &intermediates, shown, attempts: 0, reason: None };
    if authorities.with_subject(leaf.subject.encoded).any(|trusted| trusted == shown.certificate) {
        search.check_complete(&[&leaf])?;
    } else if !search.completes(&[&leaf]) {
        return Err(search.reason.unwrap_or(CertificateError::UnknownIssuer.into()));
    }
    Ok(leaf)
}

fn parse_presented<'a>(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    let certificate = Certificate::parse(der)?;
    if certificate.key.is_oversized() {
        return Err(refusal(format!("{} has an RSA key of more than 8192 bits", certificate.subject)));
    }
    Ok(certificate)
}

struct Search<'a> {
    authorities: &'a Authorities,
    lists: &'a [RevocationList],
    intermediates: &'a [Certificate<'a>],
    shown: Shown<'a>,
    attempts: usize,
    /// Why the first chain that was tried is not valid.
    reason: Option<Error>,
}

impl Search<'_> {
    /// Whether `chain`, which begins with the leaf, can be extended to a valid one.
    fn completes(&mut self, chain: &[&Certificate<'_>]) -> bool {
        let child = chain[chain.len() - 1];
        let trusted = self.authorities.with_subject(child.issuer.encoded);
        let trusted: Vec<_> = trusted.filter_map(|der| Certificate::parse(der).ok()).collect();
        let candidates = [(trusted.as_slice(), true), (self.intermediates, false)];
        for (pool, is_trusted) in candidates {
            for issuer in possible_issuers(child, pool) {
                self.attempts += 1;
                if self.attempts > ATTEMPTS_MAX {
                    self.note(refusal(format!("no chain was found among the first {ATTEMPTS_MAX} possible issuers")));
                    return false;
                }
                match self.completes_with(chain, issuer, is_trusted) {
                    Ok(true) => return true,
                    Ok(false) => {}
                    Err(reason) => self.note(reason),
                }
            }
        }
        false
    }

    fn completes_with(
        &mut self,
        chain: &[&Certificate<'_>],
        issuer: &Certificate<'_>,
        is_trusted: bool,
    ) -> Result<bool, Error> {
        if is_loop(chain, issuer) {
            return Ok(false);
        }
        chain[chain.len() - 1].signed.verify(issuer)?;
        check_issuer(issuer, is_trusted, chain.len() - 1, self.shown.now)?;
        let longer = [chain, &[issuer]].concat();
        if is_trusted { self.check_complete(&longer).map(|()| true) } else { Ok(self.completes(&longer)) }
    }

    fn check_complete(&self, chain: &[&Certificate<'_>]) -> Result<(), Error> {
        if let Some(issuer) = chain.iter().find(|certificate| !is_for(certificate, self.shown.wanted)) {
            let wanted = purpose(purpose_id(self.shown.wanted));
            return Err(refusal(format!("the extended key usage of {} does not allow {wanted}", issuer.subject)));
        }
        name_constraints::check(chain)?;
        policies::check(chain)?;
        revocation::check(chain, self.lists)
    }

    /// A wrong signature may only mean that two CAs share a name, so any other reason says more.
    fn note(&mut self, reason: Error) {
        if matches!(self.reason, None | Some(Error::InvalidCertificate(CertificateError::BadSignature))) {
            self.reason = Some(reason);
        }
    }
}

/// Key identifiers are only a hint: they decide the order.
fn possible_issuers<'a, 'b>(child: &Certificate<'_>, pool: &'a [Certificate<'b>]) -> Vec<&'a Certificate<'b>> {
    let wanted = child.extensions.authority_key_id;
    let mut named: Vec<_> = pool.iter().filter(|issuer| issuer.subject.encoded == child.issuer.encoded).collect();
    named.sort_by_key(|issuer| match issuer.extensions.subject_key_id {
        id if id == wanted => 0,
        id if id.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    });
    named
}

/// Whether the chain already has the same subject, key and alternative names, as with CAs that sign each other.
fn is_loop(chain: &[&Certificate<'_>], issuer: &Certificate<'_>) -> bool {
    let names = issuer.extensions.alt_names.encoded;
    chain
        .iter()
        .filter(|other| other.subject.encoded == issuer.subject.encoded && other.key_info == issuer.key_info)
        .map(|other| other.extensions.alt_names.encoded)
        .take_while(|other_names| other_names.is_some() == names.is_some())
        .any(|other_names| other_names == names)
}

/// The leaf's key usage and CA flag do not matter.
fn check_leaf(leaf: &Certificate<'_>, shown: Shown<'_>) -> Result<(), Error> {
    let time = shown.now;
    let unix = |date: OffsetDateTime| {
        UnixTime::since_unix_epoch(Duration::from_secs(date.unix_timestamp().try_into().unwrap_or_default()))
    };
    if seconds(time) < leaf.not_before.unix_timestamp() {
        return Err(CertificateError::NotValidYetContext { time, not_before: unix(leaf.not_before) }.into());
    }
    if seconds(time) > leaf.not_after.unix_timestamp() {
        return Err(CertificateError::ExpiredContext { time, not_after: unix(leaf.not_after) }.into());
    }
    if !is_for(leaf, shown.wanted) {
        let required = purpose(purpose_id(shown.wanted));
        let presented = leaf.extensions.purposes.iter().copied().map(purpose).collect();
        return Err(CertificateError::InvalidPurposeContext { required, presented }.into());
    }
    check_critical_extensions(leaf)
}

/// `intermediates` is the number of certificates between the issuer and the leaf.
fn check_issuer(issuer: &Certificate<'_>, is_trusted: bool, intermediates: usize, now: UnixTime) -> Result<(), Error> {
    let refuse = |fault: &str| Err(refusal(format!("the issuer {} {fault}", issuer.subject)));
    let date = |date: OffsetDateTime| date.format(&Rfc3339).unwrap_or_else(|_| date.to_string());
    let constraints = issuer.extensions.basic_constraints;
    // Versions 1 and 2 have no extensions, so only the trusted file can make such a certificate a CA.
    if !constraints.map_or(is_trusted && issuer.version < 3, |constraints| constraints.is_ca) {
        return refuse("is not a CA: it lacks the basic constraint CA:TRUE");
    }
    if !issuer.extensions.key_usage.allows(KeyUsage::SIGN_CERTIFICATES) {
        return refuse("has a key usage without keyCertSign");
    }
    if seconds(now) < issuer.not_before.unix_timestamp() {
        return refuse(&format!("is not valid before {}", date(issuer.not_before)));
    }
    if seconds(now) > issuer.not_after.unix_timestamp() {
        return refuse(&format!("expired at {}", date(issuer.not_after)));
    }
    if constraints.and_then(|constraints| constraints.path_length).is_some_and(|allowed| intermediates > allowed) {
        return refuse("has more intermediates below it than its path length allows");
    }
    check_critical_extensions(issuer)
}

fn check_critical_extensions(certificate: &Certificate<'_>) -> Result<(), Error> {
    let Some(id) = certificate.extensions.unhandled else { return Ok(()) };
    let id = arcs(id).iter().map(usize::to_string).collect::<Vec<_>>().join(".");
    Err(refusal(format!("{} has a critical extension that is not supported: {id}", certificate.subject)))
}

fn seconds(time: UnixTime) -> i64 {
    time.as_secs().try_into().unwrap_or(i64::MAX)
}

fn is_for(certificate: &Certificate<'_>, wanted: Use) -> bool {
    let purposes = &certificate.extensions.purposes;
    purposes.is_empty() || purposes.contains(&ANY_PURPOSE) || purposes.contains(&purpose_id(wanted))
}

fn purpose_id(wanted: Use) -> &'static [u8] {
    match wanted {
        Use::Client => CLIENT_AUTH,
        Use::Server => SERVER_AUTH,
    }
}

fn purpose(id: &[u8]) -> ExtendedKeyPurpose {
    match id {
        CLIENT_AUTH => ExtendedKeyPurpose::ClientAuth,
        SERVER_AUTH => ExtendedKeyPurpose::ServerAuth,
        _ => ExtendedKeyPurpose::Other(arcs(id)),
    }
}
