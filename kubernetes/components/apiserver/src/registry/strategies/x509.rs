//! What the validation of ClusterTrustBundles and of PodCertificateRequests shares.

use schema::Cause;
use x509_parser::prelude::X509Certificate;

/// `None` unless the bytes are one certificate whose extensions can be read.
pub fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let is_readable = certificate.basic_constraints().is_ok() && certificate.subject_alternative_name().is_ok();
    (rest.is_empty() && is_readable).then_some(certificate)
}

/// `value` is already formatted.
pub fn invalid(field: &str, value: Option<String>, why: &str) -> Cause {
    let value = value.map(|value| value + ": ").unwrap_or_default();
    Cause { reason: "FieldValueInvalid", field: field.to_owned(), message: format!("Invalid value: {value}{why}") }
}

pub fn too_long(field: &str, max: usize) -> Cause {
    let message = format!("Too long: may not be more than {max} bytes");
    Cause { reason: "FieldValueTooLong", field: field.to_owned(), message }
}
