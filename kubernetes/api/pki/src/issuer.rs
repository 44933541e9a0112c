//! Issues end-entity certificates. They are encoded here because rcgen keeps one value per subject attribute, which
//! would leave a user a single group.

use std::net::IpAddr;

use rustls::{
    SignatureScheme,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::Signer,
};
use time::OffsetDateTime;
use x509_parser::extensions::ParsedExtension;
use yasna::{
    DERWriter, DERWriterSeq, Tag,
    models::{GeneralizedTime, ObjectIdentifier, UTCTime},
};

use crate::{AltNames, Error, Subject};

/// The signature algorithm for each kind of key.
pub(crate) const ALGORITHMS: [(SignatureScheme, &[u64]); 5] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &[1, 2, 840, 10045, 4, 3, 2]),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &[1, 2, 840, 10045, 4, 3, 3]),
    (SignatureScheme::ECDSA_NISTP521_SHA512, &[1, 2, 840, 10045, 4, 3, 4]),
    (SignatureScheme::ED25519, &[1, 3, 101, 112]),
    (SignatureScheme::RSA_PKCS1_SHA256, &[1, 2, 840, 113_549, 1, 1, 11]),
];

// Extensions, by the last number of their OID 2.5.29.x.
const KEY_USAGE: u64 = 15;
const SUBJECT_ALT_NAME: u64 = 17;
const BASIC_CONSTRAINTS: u64 = 19;
const AUTHORITY_KEY_ID: u64 = 35;
const EXTENDED_KEY_USAGE: u64 = 37;

/// The contents of a certificate to issue.
#[derive(Debug, Clone, Copy)]
pub struct Template<'a> {
    pub subject: &'a Subject,
    pub alt_names: &'a AltNames,
    /// A `SubjectPublicKeyInfo` in DER.
    pub public_key: &'a [u8],
    /// As in a CertificateSigningRequest's `spec.usages`.
    pub usages: &'a [&'a str],
    pub not_before: OffsetDateTime,
    /// The expiry time, which is capped at that of the CA.
    pub not_after: OffsetDateTime,
}

/// A certificate authority with its key.
pub struct Issuer {
    /// The CA's subject in its original encoding, because verifiers compare the bytes.
    name: Vec<u8>,
    key_id: Option<Vec<u8>>,
    not_after: OffsetDateTime,
    signer: Box<dyn Signer>,
    algorithm: &'static [u64],
}

impl Issuer {
    /// Both arguments are PEM. The key may be PKCS #1 (as kubeadm writes it), SEC 1 or PKCS #8.
    pub fn new(certificate: &str, key: &str) -> Result<Self, Error> {
        const CERTIFICATE: &str = "CA certificate";
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(|error| Error::malformed(CERTIFICATE, error))?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&der).map_err(|error| Error::malformed(CERTIFICATE, error))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| Error::malformed("CA key", error))?;
        let key = trust::signing_key(key).map_err(|_| Error::UnsupportedAlgorithm)?;
        if key.public_key().is_some_and(|public| public.as_ref() != parsed.public_key().raw) {
            return Err(Error::KeyMismatch);
        }
        let chosen = ALGORITHMS.iter().find_map(|(scheme, oid)| Some((key.choose_scheme(&[*scheme])?, *oid)));
        let (signer, algorithm) = chosen.ok_or(Error::UnsupportedAlgorithm)?;
        let key_id = parsed.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let not_after = parsed.validity().not_after.to_datetime();
        Ok(Self { name: parsed.subject().as_raw().to_vec(), key_id, not_after, signer, algorithm })
    }

    /// When the CA certificate expires.
    pub fn not_after(&self) -> OffsetDateTime {
        self.not_after
    }

    /// Returns the certificate as PEM. It is never a CA certificate.
    pub fn issue(&self, template: &Template<'_>) -> Result<String, Error> {
        if self.not_after <= template.not_before {
            return Err(Error::IssuerExpired(self.not_after));
        }
        let usages = Usages::parse(template.usages)?;
        let content = yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_tagged(Tag::context(0), |version| version.write_u8(2));
                fields.next().write_bigint_bytes(&rand::random::<[u8; 16]>(), true);
                self.write_algorithm(fields.next());
                fields.next().write_der(&self.name);
                fields.next().write_sequence(|validity| {
                    write_time(validity.next(), template.not_before);
                    write_time(validity.next(), template.not_after.min(self.not_after));
                });
                template.subject.write(fields.next());
                fields.next().write_der(template.public_key);
                fields.next().write_tagged(Tag::context(3), |extensions| {
                    extensions.write_sequence(|extensions| self.write_extensions(extensions, template, &usages));
                });
            });
        });
        let signature = self.signer.sign(&content).map_err(|error| Error::Signing(error.to_string()))?;
        let der = yasna::construct_der(|writer| {
            writer.write_sequence(|parts| {
                parts.next().write_der(&content);
                self.write_algorithm(parts.next());
                parts.next().write_bitvec_bytes(&signature, signature.len() * 8);
            });
        });
        Ok(crate::pem::encode("CERTIFICATE", &der))
    }

    fn write_algorithm(&self, writer: DERWriter<'_>) {
        writer.write_sequence(|fields| {
            fields.next().write_oid(&ObjectIdentifier::from_slice(self.algorithm));
            if self.signer.scheme() == SignatureScheme::RSA_PKCS1_SHA256 {
                fields.next().write_null();
            }
        });
    }

    fn write_extensions(&self, all: &mut DERWriterSeq<'_>, template: &Template<'_>, usages: &Usages) {
        if usages.bits != 0 {
            let length = (u16::BITS - usages.bits.trailing_zeros()) as usize;
            let bytes = &usages.bits.to_be_bytes()[..length.div_ceil(8)];
            write_extension(all, KEY_USAGE, true, |value| value.write_bitvec_bytes(bytes, length));
        }
        if !usages.extended.is_empty() {
            write_extension(all, EXTENDED_KEY_USAGE, false, |value| {
                value.write_sequence(|list| usages.extended.iter().for_each(|oid| list.next().write_oid(oid)));
            });
        }
        // The empty sequence means CA:FALSE.
        write_extension(all, BASIC_CONSTRAINTS, true, |value| value.write_sequence(|_| {}));
        if let Some(id) = &self.key_id {
            write_extension(all, AUTHORITY_KEY_ID, false, |value| {
                value.write_sequence(|fields| write_tagged_bytes(fields, 0, id));
            });
        }
        let names = template.alt_names;
        if *names != AltNames::default() {
            write_extension(all, SUBJECT_ALT_NAME, template.subject.is_empty(), |value| {
                value.write_sequence(|list| {
                    for (tag, texts) in [(2, &names.dns_names), (1, &names.emails), (6, &names.uris)] {
                        texts.iter().for_each(|text| write_tagged_bytes(list, tag, text.as_bytes()));
                    }
                    for address in &names.addresses {
                        match address {
                            IpAddr::V4(address) => write_tagged_bytes(list, 7, &address.octets()),
                            IpAddr::V6(address) => write_tagged_bytes(list, 7, &address.octets()),
                        }
                    }
                });
            });
        }
    }
}

fn write_extension(all: &mut DERWriterSeq<'_>, id: u64, is_critical: bool, value: impl FnOnce(DERWriter<'_>)) {
    all.next().write_sequence(|fields| {
        fields.next().write_oid(&ObjectIdentifier::from_slice(&[2, 5, 29, id]));
        if is_critical {
            fields.next().write_bool(true);
        }
        fields.next().write_bytes(&yasna::construct_der(value));
    });
}

fn write_tagged_bytes(list: &mut DERWriterSeq<'_>, tag: u64, bytes: &[u8]) {
    list.next().write_tagged_implicit(Tag::context(tag), |value| value.write_bytes(bytes));
}

/// RFC 5280 requires whole seconds, and UTCTime through the year 2049.
fn write_time(writer: DERWriter<'_>, time: OffsetDateTime) {
    let time = time - time::Duration::nanoseconds(time.nanosecond().into());
    match UTCTime::from_datetime_opt(time) {
        Some(short) => writer.write_utctime(&short),
        None => writer.write_generalized_time(&GeneralizedTime::from_datetime(time)),
    }
}

#[derive(Default)]
struct Usages {
    /// The KeyUsage bit string, with bit 0 as the most significant bit.
    bits: u16,
    extended: Vec<ObjectIdentifier>,
}

impl Usages {
    fn parse(names: &[&str]) -> Result<Self, Error> {
        const BITS: [&str; 9] = [
            "digital signature",
            "content commitment",
            "key encipherment",
            "data encipherment",
            "key agreement",
            "cert sign",
            "crl sign",
            "encipher only",
            "decipher only",
        ];
        let purpose = |number: u64| vec![1, 3, 6, 1, 5, 5, 7, 3, number];
        let mut usages = Self::default();
        for name in names {
            let name = if *name == "signing" { BITS[0] } else { name };
            if let Some(bit) = BITS.iter().position(|known| *known == name) {
                usages.bits |= 0x8000 >> bit;
                continue;
            }
            let oid = ObjectIdentifier::new(match name {
                "any" => vec![2, 5, 29, 37, 0],
                "server auth" => purpose(1),
                "client auth" => purpose(2),
                "code signing" => purpose(3),
                "email protection" | "s/mime" => purpose(4),
                "ipsec end system" => purpose(5),
                "ipsec tunnel" => purpose(6),
                "ipsec user" => purpose(7),
                "timestamping" => purpose(8),
                "ocsp signing" => purpose(9),
                "microsoft sgc" => vec![1, 3, 6, 1, 4, 1, 311, 10, 3, 3],
                "netscape sgc" => vec![2, 16, 840, 1, 113_730, 4, 1],
                _ => return Err(Error::UnknownUsage(name.to_owned())),
            });
            if !usages.extended.contains(&oid) {
                usages.extended.push(oid);
            }
        }
        Ok(usages)
    }
}
