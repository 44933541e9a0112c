//! Certificate policies (RFC 5280, section 6.1).
//!
//! A TLS peer asks for no particular policy, so they matter only where a certificate of the chain requires an explicit
//! one. Then the question is whether the RFC's policy tree reaches the leaf, and its lowest level is enough to tell.

use std::collections::HashSet;

use rustls::Error;

use super::{certificate::Certificate, refusal};

const ANY: &[u8] = &[0x55, 29, 32, 0];

type Set<'a> = HashSet<&'a [u8]>;

/// A certificate's four extensions about policies. Each number says after how many certificates a constraint applies.
#[derive(Default)]
pub struct Policies<'a> {
    pub asserted: Set<'a>,
    /// From the issuer's policy to the subject's.
    pub mappings: Vec<(&'a [u8], &'a [u8])>,
    pub require_explicit: Option<i64>,
    pub inhibit_mapping: Option<i64>,
    pub inhibit_any: Option<i64>,
}

/// `chain` begins with the leaf. The policies of the trusted certificate at its end do not count.
pub fn check(chain: &[&Certificate<'_>]) -> Result<(), Error> {
    let [leaf, intermediates @ .., _trusted] = chain else { return Ok(()) };
    let mut require_explicit = Countdown::default();
    let mut inhibit_mapping = Countdown::default();
    let mut inhibit_any = Countdown::default();
    // The policies that the next certificate may assert. `None` after a certificate without any.
    let mut expected = Some(Set::from([ANY]));
    for certificate in intermediates.iter().rev() {
        let policies = &certificate.extensions.policies;
        let allows_any = !inhibit_any.has_ended() || certificate.is_self_issued();
        expected = expected.and_then(|expected| policies.valid_among(expected, allows_any));
        if let Some(valid) = &mut expected {
            let allows_mapping = !inhibit_mapping.has_ended();
            if allows_mapping && policies.mappings.iter().any(|(from, to)| *from == ANY || *to == ANY) {
                return Err(refusal(format!("{} has a policy mapping with anyPolicy", certificate.subject)));
            }
            policies.map(valid, allows_mapping);
        }
        for (countdown, limit) in [
            (&mut require_explicit, policies.require_explicit),
            (&mut inhibit_mapping, policies.inhibit_mapping),
            (&mut inhibit_any, policies.inhibit_any),
        ] {
            if !certificate.is_self_issued() {
                countdown.step();
            }
            countdown.limit(limit);
        }
    }
    let policies = &leaf.extensions.policies;
    require_explicit.step();
    let is_required = require_explicit.has_ended() || policies.require_explicit == Some(0);
    let valid = expected.and_then(|expected| policies.valid_among(expected, !inhibit_any.has_ended()));
    if is_required && valid.unwrap_or_default().is_empty() {
        return Err(refusal("the chain requires a certificate policy, but none is valid for all of it".to_owned()));
    }
    Ok(())
}

impl<'a> Policies<'a> {
    /// Section 6.1.3 (d) and (e).
    fn valid_among(&self, expected: Set<'a>, allows_any: bool) -> Option<Set<'a>> {
        if self.asserted.is_empty() {
            return None;
        }
        let is_valid = |policy: &&[u8]| *policy != ANY && (expected.contains(*policy) || expected.contains(ANY));
        let mut valid: Set<'a> = self.asserted.iter().copied().filter(is_valid).collect();
        if allows_any && self.asserted.contains(ANY) {
            valid.extend(expected);
        }
        Some(valid)
    }

    /// Section 6.1.4 (b): replaces the mapped policies, or only removes them if mapping is inhibited.
    fn map(&self, valid: &mut Set<'a>, allows_mapping: bool) {
        let applies = |from: &[u8]| allows_mapping && (valid.contains(from) || valid.contains(ANY));
        let mapped: Vec<_> = self.mappings.iter().filter(|(from, _)| applies(from)).map(|(_, to)| *to).collect();
        for (from, _) in &self.mappings {
            valid.remove(from);
        }
        valid.extend(mapped);
    }
}

/// The number of certificates until a constraint applies, once some certificate has set one.
#[derive(Default)]
struct Countdown(Option<u64>);

impl Countdown {
    fn has_ended(&self) -> bool {
        self.0 == Some(0)
    }

    fn step(&mut self) {
        self.0 = self.0.map(|left| left.saturating_sub(1));
    }

    /// A negative limit is ignored.
    fn limit(&mut self, limit: Option<i64>) {
        self.0 = self.0.into_iter().chain(limit.and_then(|limit| u64::try_from(limit).ok())).min();
    }
}
