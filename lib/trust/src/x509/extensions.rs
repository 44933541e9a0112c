//! Parses a certificate's extensions (RFC 5280, section 4.2).

use std::collections::HashSet;

use super::{
    der::{BOOLEAN, INTEGER, OCTET_STRING, OID, Reader, constructed, primitive},
    name_constraints::NameConstraints,
    policies::Policies,
    uri::Uri,
};

// The tags of a GeneralName.
pub const EMAIL: u8 = primitive(1);
pub const DNS: u8 = primitive(2);
pub const URI: u8 = primitive(6);
pub const ADDRESS: u8 = primitive(7);

const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

#[derive(Default)]
pub struct Extensions<'a> {
    pub basic_constraints: Option<BasicConstraints>,
    pub key_usage: KeyUsage,
    /// The object identifiers of the extended key usage. Without any, all uses are allowed.
    pub purposes: Vec<&'a [u8]>,
    pub alt_names: AltNames<'a>,
    pub name_constraints: Option<NameConstraints>,
    pub policies: Policies<'a>,
    /// Empty if absent, like the next one.
    pub subject_key_id: &'a [u8],
    pub authority_key_id: &'a [u8],
    /// The URIs of the CRL distribution points.
    pub distribution_points: Option<Vec<&'a [u8]>>,
    /// The identifier of a critical extension that is not, or not fully, understood.
    pub unhandled: Option<&'a [u8]>,
}

#[derive(Clone, Copy)]
pub struct BasicConstraints {
    pub is_ca: bool,
    /// How many intermediates may follow.
    pub path_length: Option<usize>,
}

/// The nine defined bits, beginning with the most significant one. Without any, all uses are allowed.
#[derive(Default, Clone, Copy)]
pub struct KeyUsage(u16);

impl KeyUsage {
    pub const SIGN_CERTIFICATES: u16 = 0x8000 >> 5;
    pub const SIGN_REVOCATION_LISTS: u16 = 0x8000 >> 6;

    pub fn allows(self, usage: u16) -> bool {
        self.0 == 0 || self.0 & usage != 0
    }
}

#[derive(Default)]
pub struct AltNames<'a> {
    /// The extension's value, if there is one.
    pub encoded: Option<&'a [u8]>,
    pub dns_names: Vec<&'a [u8]>,
    pub emails: Vec<&'a [u8]>,
    /// Of 4 or 16 bytes.
    pub addresses: Vec<&'a [u8]>,
    pub uris: Vec<Uri<'a>>,
}

impl<'a> Extensions<'a> {
    /// The error names the invalid part.
    pub fn parse(list: Reader<'a>) -> Result<Self, &'static str> {
        let list = list.all(|list| {
            let mut fields = list.sequence()?;
            let id = fields.oid()?;
            let is_critical = fields.optional(BOOLEAN, Reader::boolean)?.unwrap_or_default();
            Some((id, is_critical, fields.nested(OCTET_STRING)?))
        });
        let mut extensions = Self::default();
        let mut seen = HashSet::new();
        for (id, is_critical, value) in list.ok_or("extension")? {
            if !seen.insert(id) {
                return Err("second copy of an extension");
            }
            let is_understood = extensions.add(id, is_critical, value)?;
            if is_critical && !is_understood {
                extensions.unhandled = Some(id);
            }
        }
        Ok(extensions)
    }

    /// Returns whether the extension is understood.
    fn add(&mut self, id: &[u8], is_critical: bool, mut value: Reader<'a>) -> Result<bool, &'static str> {
        match id {
            [0x55, 29, 14 | 35] | AUTHORITY_INFO_ACCESS if is_critical => {
                return Err("critical flag on a key identifier or the authority information access");
            }
            [0x55, 29, 14] => self.subject_key_id = value.content(OCTET_STRING).ok_or("subject key identifier")?,
            [0x55, 29, 15] => self.key_usage = key_usage(value).ok_or("key usage")?,
            [0x55, 29, 17] => {
                self.alt_names = AltNames::parse(value).ok_or("subject alternative name")?;
                return Ok(!self.alt_names.is_empty());
            }
            [0x55, 29, 19] => self.basic_constraints = Some(basic_constraints(value).ok_or("basic constraint")?),
            [0x55, 29, 30] => {
                let constraints = NameConstraints::parse(value).ok_or("name constraint")?;
                return Ok(self.name_constraints.insert(constraints).is_understood());
            }
            [0x55, 29, 31] => {
                self.distribution_points = Some(distribution_points(value).ok_or("CRL distribution point")?);
            }
            [0x55, 29, 32] => self.policies.asserted = policies(value).ok_or("certificate policy")?,
            [0x55, 29, 33] => self.policies.mappings = policy_mappings(value).ok_or("policy mapping")?,
            [0x55, 29, 35] => self.authority_key_id = authority_key_id(value).ok_or("authority key identifier")?,
            [0x55, 29, 36] => self.add_policy_constraints(value).ok_or("policy constraint")?,
            [0x55, 29, 37] => {
                self.purposes = value.sequence().and_then(|list| list.all(Reader::oid)).ok_or("extended key usage")?;
            }
            [0x55, 29, 54] => self.policies.inhibit_any = Some(value.integer(INTEGER).ok_or("policy constraint")?),
            AUTHORITY_INFO_ACCESS => check_info_access(value).ok_or("authority information access")?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn add_policy_constraints(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.sequence()?;
        self.policies.require_explicit = fields.optional(primitive(0), Reader::integer)?;
        self.policies.inhibit_mapping = fields.optional(primitive(1), Reader::integer)?;
        Some(())
    }
}

impl<'a> AltNames<'a> {
    fn parse(mut value: Reader<'a>) -> Option<Self> {
        let mut names = Self { encoded: Some(value.0), ..Self::default() };
        for name in value.sequence()?.all(Reader::any)? {
            match name.tag {
                EMAIL | DNS | URI if !name.content.is_ascii() => return None,
                ADDRESS if !matches!(name.content.len(), 4 | 16) => return None,
                EMAIL => names.emails.push(name.content),
                DNS => names.dns_names.push(name.content),
                URI => names.uris.push(Uri::parse(name.content)?),
                ADDRESS => names.addresses.push(name.content),
                _ => {}
            }
        }
        Some(names)
    }

    fn is_empty(&self) -> bool {
        self.dns_names.is_empty() && self.emails.is_empty() && self.addresses.is_empty() && self.uris.is_empty()
    }
}

fn key_usage(mut value: Reader<'_>) -> Option<KeyUsage> {
    let (bytes, _) = value.bits()?;
    let first_two = [0, 1].map(|index| bytes.get(index).copied().unwrap_or_default());
    Some(KeyUsage(u16::from_be_bytes(first_two) & 0xff80))
}

fn basic_constraints(mut value: Reader<'_>) -> Option<BasicConstraints> {
    let mut fields = value.sequence()?;
    let is_ca = fields.optional(BOOLEAN, Reader::boolean)?.unwrap_or_default();
    let path_length = fields.optional(INTEGER, |fields, tag| usize::try_from(fields.integer(tag)?).ok())?;
    Some(BasicConstraints { is_ca, path_length })
}

fn distribution_points<'a>(mut value: Reader<'a>) -> Option<Vec<&'a [u8]>> {
    Some(value.sequence()?.all(|list| distribution_point(&mut list.sequence()?))?.concat())
}

/// Reads an optional DistributionPointName, and returns the URIs that it begins with.
pub fn distribution_point<'a>(fields: &mut Reader<'a>) -> Option<Vec<&'a [u8]>> {
    let mut uris = Vec::new();
    if let Some(mut name) = fields.optional(constructed(0), Reader::nested)? {
        let mut full_name = name.nested(constructed(0))?;
        while let Some(uri) = full_name.optional(URI, Reader::content)? {
            uris.push(uri);
        }
    }
    Some(uris)
}

fn policies<'a>(mut value: Reader<'a>) -> Option<HashSet<&'a [u8]>> {
    let list = value.sequence()?.all(|list| list.sequence()?.long_oid())?;
    let distinct: HashSet<_> = list.iter().copied().collect();
    (distinct.len() == list.len()).then_some(distinct)
}

fn policy_mappings<'a>(mut value: Reader<'a>) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    value.sequence()?.all(|list| {
        let mut pair = list.sequence()?;
        Some((pair.content(OID)?, pair.content(OID)?))
    })
}

fn authority_key_id<'a>(mut value: Reader<'a>) -> Option<&'a [u8]> {
    Some(value.sequence()?.optional(primitive(0), Reader::content)?.unwrap_or_default())
}

fn check_info_access(mut value: Reader<'_>) -> Option<()> {
    let descriptions = value.sequence()?.all(|list| {
        let mut description = list.sequence()?;
        description.oid()?;
        description.optional(URI, Reader::content)
    });
    descriptions.map(drop)
}
