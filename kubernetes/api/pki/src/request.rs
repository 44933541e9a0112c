//! PKCS #10 certificate requests.

use std::net::IpAddr;

use base64::{Engine, prelude::BASE64_STANDARD};
use x509_parser::{
    cri_attributes::ParsedCriAttribute,
    extensions::{GeneralName, ParsedExtension},
    oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME,
    prelude::{FromDer, X509CertificationRequest, X509Error},
    public_key::PublicKey,
};

use crate::{Error, Subject};

const BEGIN: &str = "-----BEGIN CERTIFICATE REQUEST-----";
const END: &str = "-----END CERTIFICATE REQUEST-----";
/// The shortest RSA modulus whose signatures can be verified, in bytes.
const RSA_BYTES_MIN: usize = 256;

/// The subject alternative names that can be issued. Other kinds are dropped, as by Kubernetes' signer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AltNames {
    pub dns_names: Vec<String>,
    /// IPv4-mapped addresses are read as IPv4, which is what they match in Go clients.
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
}

/// The parts of a request that can end up in a certificate. Requested usages, CA flags and other extensions never do.
#[derive(Debug, Clone)]
pub struct Request {
    pub subject: Subject,
    pub alt_names: AltNames,
    public_key: Vec<u8>,
    signature: Result<(), Error>,
}

impl Request {
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        let der = only_block(pem)?;
        let (rest, request) =
            X509CertificationRequest::from_der(&der).map_err(|error| Error::malformed("request", error))?;
        if !rest.is_empty() {
            return Err(Error::malformed("request", "trailing data"));
        }
        let info = &request.certification_request_info;
        Ok(Self {
            subject: Subject::from_der(info.subject.as_raw())?,
            alt_names: alt_names(&request)?,
            public_key: info.subject_pki.raw.to_vec(),
            signature: verify(&request),
        })
    }

    /// The `SubjectPublicKeyInfo`, if the request's signature proves that the requester has the private key.
    pub fn verified_key(&self) -> Result<&[u8], Error> {
        self.signature.clone().map(|()| self.public_key.as_slice())
    }
}

/// Decodes the only PEM block. Surrounding text is allowed. PEM parsers disagree on which of several blocks is the
/// first, so a second BEGIN marker is rejected wherever it appears.
fn only_block(pem: &[u8]) -> Result<Vec<u8>, Error> {
    let text = String::from_utf8_lossy(pem);
    if text.matches("-----BEGIN").count() > 1 {
        return Err(Error::SeveralBlocks);
    }
    let mut lines = text.lines().map(str::trim_end).skip_while(|line| *line != BEGIN).skip(1);
    let mut encoded = String::new();
    loop {
        match lines.next().ok_or(Error::NotARequest)? {
            END => return BASE64_STANDARD.decode(encoded).map_err(|_| Error::NotARequest),
            line => encoded.extend(line.split_ascii_whitespace()),
        }
    }
}

fn verify(request: &X509CertificationRequest<'_>) -> Result<(), Error> {
    let key = request.certification_request_info.subject_pki.parsed();
    let is_short = matches!(key, Ok(PublicKey::RSA(key)) if key.modulus.len() < RSA_BYTES_MIN);
    match request.verify_signature() {
        _ if is_short => Err(Error::UnsupportedAlgorithm),
        Ok(()) => Ok(()),
        Err(X509Error::SignatureVerificationError) => Err(Error::BadSignature),
        Err(_) => Err(Error::UnsupportedAlgorithm),
    }
}

fn alt_names(request: &X509CertificationRequest<'_>) -> Result<AltNames, Error> {
    let malformed = |cause: &str| Error::malformed("subjectAltName", cause);
    let requested = request.certification_request_info.iter_attributes().filter_map(|attribute| {
        match attribute.parsed_attribute() {
            ParsedCriAttribute::ExtensionRequest(requested) => Some(&requested.extensions),
            _ => None,
        }
    });
    let mut extensions = requested.flatten().filter(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    let mut names = AltNames::default();
    let Some(extension) = extensions.next() else { return Ok(names) };
    if extensions.next().is_some() {
        return Err(malformed("the extension is requested twice"));
    }
    let ParsedExtension::SubjectAlternativeName(parsed) = extension.parsed_extension() else {
        return Err(malformed("the extension cannot be parsed"));
    };
    let ascii = |text: &str| {
        let is_valid = text.is_ascii() && !text.contains(char::is_control);
        is_valid.then(|| text.to_owned()).ok_or_else(|| malformed("a name is not printable ASCII"))
    };
    for name in &parsed.general_names {
        match name {
            GeneralName::DNSName(name) => names.dns_names.push(ascii(name)?),
            GeneralName::RFC822Name(name) => names.emails.push(ascii(name)?),
            GeneralName::URI(name) => names.uris.push(ascii(name)?),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                let address = address.map_err(|_| malformed("an IP address must have 4 or 16 bytes"))?;
                names.addresses.push(address.to_canonical());
            }
            GeneralName::Invalid(..) => return Err(malformed("a name cannot be parsed")),
            _ => {}
        }
    }
    Ok(names)
}
