//! The CertificateSigningRequest strategy. The server records the requester, and only `/approval` can approve.

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Cause, Object, ObjectExt, time};
use serde_json::json;
use x509_parser::pem::Pem;

use crate::api::{User, paths::copy};

/// Why a request or an issued certificate is invalid.
#[derive(Debug, thiserror::Error)]
enum PemError {
    #[error(transparent)]
    Request(pki::Error),
    #[error("must contain at least one CERTIFICATE PEM block")]
    NoCertificate,
    #[error(transparent)]
    Certificate(x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error("only CERTIFICATE PEM blocks are allowed, found {0:?}")]
    OtherBlock(String),
}

pub fn create(request: &mut Object, user: &User) {
    let spec = &mut request["spec"];
    if let Some(fields) = spec.as_object_mut() {
        for field in ["username", "uid", "groups", "extra"] {
            fields.remove(field);
        }
    }
    spec["username"] = user.name.as_str().into();
    if !user.uid.is_empty() {
        spec["uid"] = user.uid.as_str().into();
    }
    if !user.groups.is_empty() {
        spec["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        spec["extra"] = json!(user.extra);
    }
}

const APPROVAL_CONDITIONS: [&str; 2] = ["Approved", "Denied"];

/// `/approval` changes only conditions. `/status` changes all but the Approved and Denied conditions.
pub fn update(subresource: &str, old: &Object, new: &mut Object) {
    if subresource.is_empty() {
        return;
    }
    let mut conditions = new.items("/status/conditions").to_vec();
    if subresource == "approval" {
        copy(old, new, "status");
    } else {
        // Validation rejects an added or removed Approved or Denied condition.
        for condition in
            conditions.iter_mut().filter(|condition| APPROVAL_CONDITIONS.contains(&condition.text("/type")))
        {
            if let Some(before) = old.condition(condition.text("/type")) {
                *condition = before.clone();
            }
        }
    }
    let now = time::format(time::now());
    for condition in &mut conditions {
        let before = old.condition(condition.text("/type"));
        if condition["lastUpdateTime"].is_null() {
            condition["lastUpdateTime"] = now.as_str().into();
        }
        if condition["lastTransitionTime"].is_null() {
            let since = before.filter(|before| before["status"] == condition["status"]);
            condition["lastTransitionTime"] =
                since.map_or_else(|| now.as_str().into(), |before| before["lastTransitionTime"].clone());
        }
    }
    if !conditions.is_empty() || subresource == "approval" {
        new["status"]["conditions"] = conditions.into();
    }
}

/// Returns an error if a new `spec.request` has a bad signature or a new `status.certificate` does not parse.
pub fn validate_pem(new: &Object, old: Option<&Object>) -> Option<Cause> {
    let given = |pointer: &str| {
        let text = Some(new.text(pointer)).filter(|text| *text != old.map_or("", |old| old.text(pointer)))?;
        BASE64_STANDARD.decode(text).ok()
    };
    let (field, shown, why) = match given("/spec/request") {
        Some(pem) => ("spec.request", new.text("/spec/request"), check_request(&pem).err()?),
        None => ("status.certificate", "<certificate data>", check_certificates(&given("/status/certificate")?).err()?),
    };
    Some(Cause {
        reason: "FieldValueInvalid",
        field: field.to_owned(),
        message: format!("Invalid value: {shown:?}: {why}"),
    })
}

/// Verifies the self-signature. Unsupported algorithms are left to the signer.
fn check_request(pem: &[u8]) -> Result<(), PemError> {
    match pki::Request::from_pem(pem).and_then(|request| request.verified_key().map(drop)) {
        Ok(()) | Err(pki::Error::UnsupportedAlgorithm) => Ok(()),
        Err(error) => Err(PemError::Request(error)),
    }
}

fn check_certificates(pem: &[u8]) -> Result<(), PemError> {
    let blocks: Vec<Pem> = Pem::iter_from_buffer(pem).map_while(Result::ok).collect();
    if blocks.is_empty() {
        return Err(PemError::NoCertificate);
    }
    blocks.iter().try_for_each(|block| match block.label.as_str() {
        "CERTIFICATE" => block.parse_x509().map(drop).map_err(PemError::Certificate),
        label => Err(PemError::OtherBlock(label.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_request_must_be_signed_by_its_key() {
        let request = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap()).unwrap();
        for change in [0, 1] {
            let mut der = request.der().to_vec();
            *der.last_mut().unwrap() ^= change;
            let text = BASE64_STANDARD.encode(der);
            let pem = format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n");
            assert_eq!(check_request(pem.as_bytes()).is_ok(), change == 0);
        }
    }
}
