//! Parses a certificate (RFC 5280, section 4.1).

use rustls::{CertificateError, Error};
use time::OffsetDateTime;

use super::{
    der::{Element, INTEGER, Reader, SEQUENCE, SET, constructed, primitive},
    extensions::Extensions,
    public_key::PublicKey,
    quoted, refusal,
    signature::Signed,
};

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ORGANIZATION: &[u8] = &[0x55, 4, 10];

pub struct Certificate<'a> {
    pub signed: Signed<'a>,
    /// 1, 2 or 3.
    pub version: i64,
    pub serial: &'a [u8],
    pub issuer: Name<'a>,
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    pub subject: Name<'a>,
    /// The encoded SubjectPublicKeyInfo.
    pub key_info: &'a [u8],
    pub key: PublicKey<'a>,
    pub extensions: Extensions<'a>,
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a [u8]) -> Result<Self, Error> {
        let signed = Signed::parse(der).ok_or(CertificateError::BadEncoding)?;
        Self::parse_fields(signed).map_err(|part| refusal(format!("a certificate has an invalid {part}")))
    }

    /// The error names the invalid part.
    fn parse_fields(signed: Signed<'a>) -> Result<Self, &'static str> {
        let mut fields = Reader(signed.body.content);
        let version = fields.optional(constructed(0), |fields, tag| fields.nested(tag)?.integer(INTEGER));
        let version = version.map(Option::unwrap_or_default).filter(|number| (0..3).contains(number));
        let version = version.ok_or("version")? + 1;
        let serial = fields.unsigned().ok_or("or negative serial number")?;
        fields.element(SEQUENCE).filter(|inner| inner.encoded == signed.algorithm).ok_or("signature algorithm")?;
        let issuer = Name::read(&mut fields).ok_or("issuer")?;
        let mut validity = fields.sequence().ok_or("validity period")?;
        let not_before = validity.time().ok_or("start date")?;
        let not_after = validity.time().ok_or("expiry date")?;
        let subject = Name::read(&mut fields).ok_or("subject")?;
        let key_info = fields.element(SEQUENCE).ok_or("public key")?.encoded;
        let key = PublicKey::parse(key_info).ok_or("or unsupported public key")?;
        if version > 1 {
            fields.optional(primitive(1), Reader::content).ok_or("issuer's unique ID")?;
            fields.optional(primitive(2), Reader::content).ok_or("subject's unique ID")?;
        }
        let extensions = if version == 3 && fields.is_next(constructed(3)) {
            let list = fields.nested(constructed(3)).and_then(|mut tagged| tagged.sequence());
            Extensions::parse(list.ok_or("list of extensions")?)?
        } else {
            Extensions::default()
        };
        Ok(Self { signed, version, serial, issuer, not_before, not_after, subject, key_info, key, extensions })
    }

    pub fn is_self_issued(&self) -> bool {
        self.issuer.encoded == self.subject.encoded
    }
}

/// Returns the encoded SubjectPublicKeyInfo, without looking into any other field.
pub fn key_info(der: &[u8]) -> Option<&[u8]> {
    let mut fields = Reader(Signed::parse(der)?.body.content);
    fields.optional(constructed(0), Reader::content)?;
    // The serial number, the signature algorithm, the issuer, the validity period and the subject.
    for tag in [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE] {
        fields.element(tag)?;
    }
    Some(fields.element(SEQUENCE)?.encoded)
}

/// A distinguished name. Two are equal only if their encodings are.
pub struct Name<'a> {
    pub encoded: &'a [u8],
    /// The common name, or else the organization.
    label: &'a [u8],
}

impl<'a> Name<'a> {
    fn read(fields: &mut Reader<'a>) -> Option<Self> {
        let name = fields.element(SEQUENCE)?;
        let attribute = |set: &mut Reader<'a>| {
            let mut attribute = set.sequence()?;
            Some((attribute.oid()?, attribute.any().filter(is_valid_string)?.content))
        };
        let attributes = Reader(name.content).all(|sets| sets.nested(SET)?.all(attribute))?.concat();
        let last = |wanted| attributes.iter().rfind(|(id, _)| *id == wanted).map(|(_, value)| *value);
        Some(Name { encoded: name.encoded, label: last(COMMON_NAME).or(last(ORGANIZATION)).unwrap_or_default() })
    }
}

impl std::fmt::Display for Name<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&quoted(self.label))
    }
}

fn is_valid_string(value: &Element<'_>) -> bool {
    const UTF8: u8 = 12;
    const NUMERIC: u8 = 18;
    const PRINTABLE: u8 = 19;
    const T61: u8 = 20;
    const IA5: u8 = 22;
    const BMP: u8 = 30;
    let bytes = value.content;
    match value.tag {
        UTF8 => str::from_utf8(bytes).is_ok(),
        NUMERIC => bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // The standard lacks "*" and "&", which real certificates have.
        PRINTABLE => bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        T61 => true,
        IA5 => bytes.is_ascii(),
        // Without surrogates and noncharacters.
        BMP => bytes
            .chunks(2)
            .all(|unit| !matches!(unit, [_] | [0xd8..=0xdf, _] | [0xfd, 0xd0..=0xef] | [0xff, 0xfe..=0xff])),
        _ => false,
    }
}
