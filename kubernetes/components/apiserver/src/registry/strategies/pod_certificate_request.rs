//! The PodCertificateRequest strategy. The requester proves that it has the key, and only the signer writes the status.

use base64::{Engine, prelude::BASE64_STANDARD};
use pki::pod_key::{Refusal, verify_proof, verify_stub_request};
use schema::{Cause, Object, ObjectExt, go_format::quote, time};
use x509_parser::{extensions::GeneralName, prelude::X509Certificate};

use super::x509::{self, invalid, too_long};
use crate::{
    api::{self, paths},
    authorization::Action,
    registry::WriteContext,
};

const STUB: &str = "spec.stubPKCS10Request";
const PUBLIC_KEY: &str = "spec.pkixPublicKey";
const PROOF: &str = "spec.proofOfPossession";
const CHAIN: &str = "status.certificateChain";
const NOT_BEFORE: &str = "status.notBefore";
const NOT_AFTER: &str = "status.notAfter";
const REFRESH: &str = "status.beginRefreshAt";

/// The limit for each of the request, the public key and the proof.
const KEY_BYTES_MAX: usize = 10 << 10;
const CHAIN_BYTES_MAX: usize = 100 << 10;
const CLOCK_SKEW_SECONDS: i64 = 5 * 60;
const LIFETIME_SECONDS_MIN: i64 = 3600;
/// The least time between the refresh and either end of the validity.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

pub fn create(request: &mut Object) {
    paths::remove(request, "status");
}

pub fn update(subresource: &str, old: &Object, new: &mut Object) {
    let kept: &[&str] = match subresource {
        "status" => &["metadata.labels", "metadata.annotations", "metadata.finalizers", "metadata.ownerReferences"],
        _ => &["status"],
    };
    kept.iter().for_each(|path| paths::copy(old, new, path));
}

/// Validates the key of a new request in `v1beta1`.
pub fn key_error(request: &Object) -> Option<Cause> {
    let stub = bytes(request, STUB);
    let public_key = bytes(request, PUBLIC_KEY);
    let proof = bytes(request, PROOF);
    let is_stub = !stub.is_empty();
    if is_stub != public_key.is_empty() || is_stub != proof.is_empty() {
        let why = "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
        return Some(invalid("spec", None, why));
    }
    let fields = [(STUB, &stub), (PUBLIC_KEY, &public_key), (PROOF, &proof)];
    if let Some((field, _)) = fields.iter().find(|(_, value)| value.len() > KEY_BYTES_MAX) {
        return Some(too_long(field, KEY_BYTES_MAX));
    }
    let (field, refusal) = if is_stub {
        (STUB, verify_stub_request(&stub).err()?)
    } else {
        (PUBLIC_KEY, verify_proof(&public_key, request.text("/spec/podUID"), &proof).err()?)
    };
    let shown = (!is_stub).then(|| quote(request.text("/spec/pkixPublicKey")));
    Some(match refusal {
        Refusal::Signature if is_stub => invalid(field, None, "invalid signature"),
        Refusal::Signature => invalid(PROOF, None, "could not verify proof-of-possession signature"),
        Refusal::Curve(name) => {
            let allowed = if is_stub { "P256, P384, or P521" } else { "P256 or P384" };
            let why = format!("elliptic public keys must use curve {allowed}");
            invalid(field, Some(format!("\"curve {name}\"")), &why)
        }
        Refusal::Modulus(bits) => {
            invalid(field, Some(format!("\"{bits}-bit modulus\"")), "RSA keys must have modulus size 3072 or 4096")
        }
        Refusal::UnknownType => {
            invalid(field, shown, "unknown public key type; supported types are Ed25519, ECDSA, and RSA")
        }
        Refusal::Malformed if is_stub => invalid(field, None, "must be a valid PKCS#10 CSR"),
        Refusal::Malformed => invalid(field, shown, "must be a valid PKIX-serialized public key"),
    })
}

fn bytes(request: &Object, path: &str) -> Vec<u8> {
    let text = paths::at(request, path).and_then(Object::as_str).unwrap_or_default();
    BASE64_STANDARD.decode(text).unwrap_or_default()
}

/// Validates the certificate with which a status update in `v1beta1` issues a request.
pub fn certificate_errors(new: &Object, old: &Object) -> Vec<Cause> {
    let mut errors = Vec::new();
    if new.is_condition_true("Issued") && !old.is_condition_true("Issued") {
        let fatal = check_certificate(new, &mut errors).err();
        errors.extend(fatal);
    }
    errors
}

/// Adds to `errors` those after which the checks continue, and returns the one that ends them.
fn check_certificate(request: &Object, errors: &mut Vec<Cause>) -> Result<(), Cause> {
    let chain = request.text("/status/certificateChain");
    if chain.len() > CHAIN_BYTES_MAX {
        return Err(too_long(CHAIN, CHAIN_BYTES_MAX));
    }
    let bad_chain = |why| invalid(CHAIN, Some(quote(chain)), why);
    let blocks = pki::pem::blocks(chain);
    let first =
        blocks.first().ok_or_else(|| bad_chain("issued certificate chain must contain at least one certificate"))?;
    if blocks.iter().any(|block| block.label != "CERTIFICATE") {
        return Err(bad_chain("issued certificate chain must consist entirely of CERTIFICATE PEM blocks"));
    }
    let leaf = x509::parse(&first.der).ok_or_else(|| bad_chain("leaf certificate does not parse as valid X.509"))?;
    errors.extend(name_errors(&leaf));
    if requested_key(request)? != leaf.public_key().raw {
        return Err(bad_chain("leaf certificate was not issued to the requested public key"));
    }
    for (field, rule) in [
        (NOT_BEFORE, "consistent with the issued certificate"),
        (NOT_AFTER, "consistent with the issued certificate"),
        (REFRESH, "in the range [notbefore+10min, notafter-10min]"),
    ] {
        if seconds(request, field).is_none() {
            let message = format!("Required value: must be present and {rule}");
            errors.push(Cause { reason: "FieldValueRequired", field: field.to_owned(), message });
        }
    }
    if !errors.is_empty() {
        return Ok(());
    }
    check_times(request, &leaf)?;
    if blocks[1..].iter().any(|block| x509::parse(&block.der).is_none()) {
        return Err(bad_chain("intermediate certificate does not parse as valid X.509"));
    }
    Ok(())
}

/// The `SubjectPublicKeyInfo`. Earlier releases stored requests without validation, so the stub is verified again.
fn requested_key(request: &Object) -> Result<Vec<u8>, Cause> {
    let stub = bytes(request, STUB);
    if stub.is_empty() {
        return Ok(bytes(request, PUBLIC_KEY));
    }
    verify_stub_request(&stub).map_err(|_| invalid(STUB, None, "must be a valid PKCS#10 CSR"))
}

/// A timestamp as Unix time.
fn seconds(request: &Object, path: &str) -> Option<i64> {
    Some(time::parse(paths::at(request, path)?.as_str()?)?.unix_timestamp())
}

fn check_times(request: &Object, leaf: &X509Certificate<'_>) -> Result<(), Cause> {
    let bad_time = |field, why: &str| Err(invalid(field, paths::at(request, field).map(Object::to_string), why));
    let not_before = leaf.validity().not_before.timestamp();
    let not_after = leaf.validity().not_after.timestamp();
    if seconds(request, NOT_BEFORE) != Some(not_before) {
        return bad_time(NOT_BEFORE, "must be set to the NotBefore time encoded in the leaf certificate");
    }
    if (time::now().unix_timestamp() - not_before).abs() >= CLOCK_SKEW_SECONDS {
        return bad_time(NOT_BEFORE, "must be set to within 5 minutes of kube-apiserver's current time");
    }
    if seconds(request, NOT_AFTER) != Some(not_after) {
        return bad_time(NOT_AFTER, "must be set to the NotAfter time encoded in the leaf certificate");
    }
    let lifetime = not_after - not_before;
    // Upstream shows the lifetime in nanoseconds.
    let bad_lifetime = |why: &str| Err(invalid(CHAIN, Some(lifetime.saturating_mul(1_000_000_000).to_string()), why));
    if lifetime < LIFETIME_SECONDS_MIN {
        return bad_lifetime("leaf certificate lifetime must be >= 1 hour");
    }
    let max = request.int("/spec/maxExpirationSeconds").unwrap_or(0);
    if lifetime > max {
        return bad_lifetime(&format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max})"));
    }
    let refresh = seconds(request, REFRESH).unwrap_or(0);
    if refresh < not_before + REFRESH_MARGIN_SECONDS {
        return bad_time(REFRESH, "must be at least 10 minutes after status.notBefore");
    }
    if refresh > not_after - REFRESH_MARGIN_SECONDS {
        return bad_time(REFRESH, "must be at least 10 minutes before status.notAfter");
    }
    Ok(())
}

/// Rejects the alternative names that TLS clients may fail on.
fn name_errors(leaf: &X509Certificate<'_>) -> Vec<Cause> {
    let mut errors = Vec::new();
    let names = leaf.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        let mut reject_if = |is_bad: bool, text: &str, why: &str| {
            errors.extend(is_bad.then(|| invalid(CHAIN, Some(quote(text)), why)));
        };
        match name {
            GeneralName::DNSName(name) => {
                reject_if(name.is_empty(), name, "leaf certificate should not contain empty DNSName");
                reject_if(name.contains(".."), name, "leaf certificate's DNSName should not contain '..'");
                let has_outer_dot = name.starts_with('.') || name.ends_with('.');
                reject_if(has_outer_dot, name, "leaf certificate's DNSName should not start or end with '.'");
            }
            GeneralName::RFC822Name(address) => {
                reject_if(!is_mailbox(address), address, "leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
    errors
}

/// RFC 5322's `mailbox`, without a check of what is between quotes or brackets.
fn is_mailbox(text: &str) -> bool {
    let address = text.strip_suffix('>').and_then(|text| text.rsplit_once('<')).map_or(text, |(_, address)| address);
    let Some((local, domain)) = address.trim().rsplit_once('@') else { return false };
    let is_atom = |atom: &str| {
        !atom.is_empty() && atom.chars().all(|letter| letter.is_ascii_graphic() && !r#"()<>[]:;@\,""#.contains(letter))
    };
    let is_valid = |part: &str, open: char, close: char| {
        part.len() > 2 && part.starts_with(open) && part.ends_with(close) || part.split('.').all(is_atom)
    };
    is_valid(local, '"', '"') && is_valid(domain, '[', ']')
}

/// Returns an error if the user ends a request without the permission `sign` for its signer or the signer's domain.
/// Validation allows no other change of the status.
pub async fn authorization_error(call: &WriteContext<'_>, new: &Object, old: Option<&Object>) -> Option<api::Cause> {
    let old = old?;
    if new.items("/status/conditions") == old.items("/status/conditions") {
        return None;
    }
    let signer = old.text("/spec/signerName");
    let domain = format!("{}/*", signer.split('/').next().unwrap_or(""));
    for name in [signer, &domain] {
        let group = &call.resource.group;
        let action = Action { verb: "sign", group, version: "*", resource: "signers", name, ..Action::default() };
        call.authorize(&action).await.err()?;
    }
    let why = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", call.user.name);
    Some(api::Cause::forbidden("spec.signerName", &why))
}
