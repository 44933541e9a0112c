//! The subject of a request or certificate, read as Go's `pkix.Name` reads it.

use yasna::{
    DERWriter, PCBit,
    models::{ObjectIdentifier, TaggedDerValue},
    tags::{TAG_BMPSTRING, TAG_IA5STRING, TAG_NUMERICSTRING, TAG_PRINTABLESTRING, TAG_TELETEXSTRING, TAG_UTF8STRING},
};

use crate::Error;

// Attribute types, by the last number of their OID 2.5.4.x.
const COMMON_NAME: u64 = 3;
const SERIAL_NUMBER: u64 = 5;
const COUNTRY: u64 = 6;
const LOCALITY: u64 = 7;
const PROVINCE: u64 = 8;
const STREET: u64 = 9;
const ORGANIZATION: u64 = 10;
const UNIT: u64 = 11;
const POSTAL_CODE: u64 = 17;

/// The standard attributes of a subject. Others are dropped, as by Kubernetes' signer: one of them sets a user's uid.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// The user name. If there are several common names, only the last is kept.
    pub common_name: String,
    /// The other attributes in their order, each with its type.
    attributes: Vec<(u64, String)>,
}

impl Subject {
    pub fn user(name: &str, groups: &[&str]) -> Self {
        let attributes = groups.iter().map(|group| (ORGANIZATION, (*group).to_owned())).collect();
        Self { common_name: name.to_owned(), attributes }
    }

    /// Reads an X.501 `Name`.
    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        // BER, because DER mode refuses the unsorted sets that older Go versions write.
        let names = yasna::parse_ber(der, |name| {
            name.collect_sequence_of(|set| {
                set.collect_set_of(|pair| {
                    pair.read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().read_tagged_der()?)))
                })
            })
        });
        let mut subject = Self::default();
        for (oid, value) in names.map_err(|error| Error::malformed("subject", error))?.into_iter().flatten() {
            match *oid.components().as_slice() {
                [2, 5, 4, COMMON_NAME] => subject.common_name = text(&value)?,
                [2, 5, 4, kind @ (SERIAL_NUMBER | COUNTRY | LOCALITY | PROVINCE | STREET | POSTAL_CODE)]
                | [2, 5, 4, kind @ (ORGANIZATION | UNIT)] => subject.attributes.push((kind, text(&value)?)),
                _ => {}
            }
        }
        Ok(subject)
    }

    /// The user's groups.
    pub fn organizations(&self) -> Vec<&str> {
        self.attributes.iter().filter(|(kind, _)| *kind == ORGANIZATION).map(|(_, text)| text.as_str()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.common_name.is_empty() && self.attributes.is_empty()
    }

    pub(crate) fn write(&self, writer: DERWriter<'_>) {
        let common_name = Some((COMMON_NAME, self.common_name.clone())).filter(|(_, name)| !name.is_empty());
        writer.write_sequence(|name| {
            for (kind, text) in self.attributes.iter().chain(&common_name) {
                name.next().write_set(|set| {
                    set.next().write_sequence(|pair| {
                        pair.next().write_oid(&ObjectIdentifier::from_slice(&[2, 5, 4, *kind]));
                        // RFC 5280 requires PrintableString for the country and the serial number.
                        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b" -.".contains(&byte));
                        if is_plain && matches!(*kind, COUNTRY | SERIAL_NUMBER) {
                            pair.next().write_printable_string(text);
                        } else {
                            pair.next().write_utf8_string(text);
                        }
                    });
                });
            }
        });
    }
}

/// An attribute's value. One that cannot be decoded is an error: skipping it would hide a group from the checks.
fn text(value: &TaggedDerValue) -> Result<String, Error> {
    let bytes = value.value();
    let text = match value.tag() {
        _ if value.pcbit() != PCBit::Primitive => None,
        TAG_UTF8STRING => String::from_utf8(bytes.to_vec()).ok(),
        TAG_PRINTABLESTRING | TAG_IA5STRING | TAG_NUMERICSTRING => {
            String::from_utf8(bytes.to_vec()).ok().filter(|text| text.is_ascii())
        }
        // Treated as Latin-1, as in OpenSSL and Go.
        TAG_TELETEXSTRING => Some(bytes.iter().copied().map(char::from).collect()),
        TAG_BMPSTRING => {
            let (pairs, rest) = bytes.as_chunks::<2>();
            let characters = pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into()));
            characters.collect::<Option<String>>().filter(|_| rest.is_empty())
        }
        _ => None,
    };
    let text = text.ok_or_else(|| Error::malformed("subject", "an attribute is not a valid string"))?;
    // Some parsers truncate a name at a NUL.
    if text.contains(char::is_control) {
        return Err(Error::malformed("subject", format_args!("{text:?} contains a control character")));
    }
    Ok(text)
}
