//! What a route demands of the client's certificate, and what it tells the backend about it.

use std::fmt::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderName, HeaderValue, StatusCode};
use x509_parser::{
    objects::{oid_registry, oid2abbrev},
    parse_x509_certificate,
    x509::{AttributeTypeAndValue, X509Name},
};

use super::{Exchange, Reply, template::IN_VALUE};
use crate::{config, pattern::Pattern};

pub struct ClientCertificate {
    config: config::ClientCertificate,
    subject: Option<Pattern>,
}

impl ClientCertificate {
    pub const HEADERS: [HeaderName; 4] = [
        HeaderName::from_static("ssl-client-verify"),
        HeaderName::from_static("ssl-client-subject-dn"),
        HeaderName::from_static("ssl-client-issuer-dn"),
        HeaderName::from_static("ssl-client-cert"),
    ];

    pub fn new(config: &config::ClientCertificate) -> Option<Self> {
        Some(Self { subject: config.subject.as_deref().map(Pattern::new).transpose().ok()?, config: config.clone() })
    }

    /// Returns the headers for the backend.
    pub fn check(&self, exchange: &Exchange<'_>) -> Result<Vec<(HeaderName, HeaderValue)>, Reply> {
        let config = &self.config;
        let verdict = exchange.connection.client_certificate.as_deref();
        let verdict = verdict.filter(|verdict| verdict.config.authority == config.authority);
        let chain = verdict.map_or(&[][..], |verdict| &verdict.chain);
        let parse = |der| parse_x509_certificate(der).ok().map(|(_, certificate)| certificate);
        let leaf = chain.first().and_then(|der| parse(der));
        // Many clients send the root too, which is its own issuer.
        let intermediates = chain.iter().skip(1).filter(|der| parse(der).is_none_or(|it| it.subject() != it.issuer()));
        let fault = match verdict.map(|verdict| &verdict.verified) {
            None => Some(rustls::Error::NoCertificatesPresented.to_string()),
            Some(Err(error)) => Some(error.to_string()),
            Some(Ok(())) if leaf.is_none() => Some("the certificate cannot be parsed".to_owned()),
            Some(Ok(())) if config.max_depth.is_some_and(|depth| intermediates.count() > depth.into()) => {
                Some("the chain is longer than auth-tls-verify-depth allows".to_owned())
            }
            Some(Ok(())) => None,
        };
        let log = |reason: &str| exchange.connection.proxy.refusals.add(exchange.connection.peer(), reason);
        let (result, passes, cause) = match chain {
            [] => ("NONE", config.allows_missing, "a client certificate is needed"),
            _ if fault.is_none() => ("SUCCESS", true, ""),
            _ => {
                ("FAILED:unable to verify the certificate", config.allows_invalid, "the client certificate is invalid")
            }
        };
        if !passes {
            log(fault.as_deref().unwrap_or(cause));
            let page = config.error_page.clone().map(|page| Reply::redirect(StatusCode::FOUND, page.into()));
            return Err(page.unwrap_or_else(|| Reply::bad_request(cause)));
        }
        let [subject, issuer] = leaf.map(|it| [it.subject(), it.issuer()].map(distinguished_name)).unwrap_or_default();
        if !self.subject.as_ref().map_or(Ok(true), |pattern| pattern.is_match(subject.as_bytes()))? {
            log(&format!("the subject {subject} does not match auth-tls-match-cn"));
            return Err(Reply::error(StatusCode::FORBIDDEN, "this client certificate has no access"));
        }
        let pem = chain.first().filter(|_| config.passes_certificate).map(|der| escaped_pem(der));
        let values = Self::HEADERS.into_iter().zip([result.to_owned(), subject, issuer, pem.unwrap_or_default()]);
        let values = values.filter(|(_, value)| !value.is_empty());
        Ok(values.filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect())
    }
}

pub fn subject(der: &[u8]) -> String {
    parse_x509_certificate(der).map(|(_, certificate)| distinguished_name(certificate.subject())).unwrap_or_default()
}

pub fn escaped_pem(der: &[u8]) -> String {
    let mut pem = b"-----BEGIN CERTIFICATE-----\n".to_vec();
    pem.extend(der.chunks(48).flat_map(|line| (STANDARD.encode(line) + "\n").into_bytes()));
    pem.extend(b"-----END CERTIFICATE-----\n");
    percent_encoding::percent_encode(&pem, IN_VALUE).collect()
}

/// The form of RFC 2253, as nginx has it. The escapes keep a value from passing for a further attribute.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let attribute = |attribute: &AttributeTypeAndValue<'_>| {
        let mut text = match oid2abbrev(attribute.attr_type(), oid_registry()) {
            Ok("Email") => "emailAddress=".to_owned(),
            Ok(name) => format!("{name}="),
            Err(_) => format!("{}=", attribute.attr_type()),
        };
        let value = attribute.as_slice();
        for (index, &byte) in value.iter().enumerate() {
            let is_at_edge = (index == 0 && b"# ".contains(&byte)) || (index + 1 == value.len() && byte == b' ');
            let _ = match byte {
                _ if is_at_edge || b",+\"\\<>;".contains(&byte) => write!(text, "\\{}", char::from(byte)),
                b' '..=b'~' => write!(text, "{}", char::from(byte)),
                _ => write!(text, "\\{byte:02X}"),
            };
        }
        text
    };
    let mut parts: Vec<_> = name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}
