//! CoreDNS's `template`: records or a response code for all names of a zone, or for those that match an expression.

use hickory_proto::{
    op::ResponseCode,
    rr::{Name, RData, Record, RecordType, rdata::CNAME},
};
use regex::{Captures, Regex};

use super::{
    syntax::{self, Directive, Faults},
    zones::zones_or,
};

/// The TTL of a record that names none, as in CoreDNS.
const DEFAULT_TTL: u32 = 3600;
/// Stands for the query's name in a [`RecordTemplate`].
const NAME: &str = "{name}";

/// The records, or the code of a response without any.
pub type Templated = Result<Vec<Record>, ResponseCode>;

#[derive(Clone, Debug)]
pub struct Template {
    zone: Name,
    kind: RecordType,
    patterns: Vec<Regex>,
    records: Vec<RecordTemplate>,
    code: ResponseCode,
    /// The zones in which a name that matches no pattern is resolved as usual. Elsewhere it fails.
    fallthrough: Vec<Name>,
}

/// Its texts have [`NAME`], and references to groups in the syntax of [`Captures::expand`].
#[derive(Clone, Debug)]
struct RecordTemplate {
    owner: String,
    ttl: u32,
    kind: RecordType,
    data: String,
}

impl Template {
    /// Returns a template for each zone, or none if a line that decides its answers is invalid.
    pub fn parse(directive: &Directive, block_zones: &[Name], faults: &mut Faults) -> Result<Vec<Self>, String> {
        let words = directive.words();
        let [_, "IN" | "ANY", kind, zones @ ..] = &words[..] else {
            return Err("expected template IN TYPE [ZONE...]".into());
        };
        let kind = record_type(kind)?;
        let mut templates = Vec::new();
        for zone in zones_or(zones, block_zones)? {
            let mut template = Self {
                zone,
                kind,
                patterns: Vec::new(),
                records: Vec::new(),
                code: ResponseCode::NoError,
                fallthrough: Vec::new(),
            };
            for option in &directive.block {
                if matches!(option.words()[0], "authority" | "additional" | "ederror") {
                    faults.add(option.line, "the template is applied without this line");
                } else if let Err(cause) = template.set(&option.words()) {
                    faults.add(option.line, format!("the template is left out: {cause}"));
                    return Ok(Vec::new());
                }
            }
            if template.patterns.is_empty() {
                template.patterns.push(syntax::regex(".*")?);
            }
            templates.push(template);
        }
        Ok(templates)
    }

    fn set(&mut self, option: &[&str]) -> Result<(), String> {
        match option {
            ["match", patterns @ ..] if !patterns.is_empty() => {
                for pattern in patterns {
                    self.patterns.push(syntax::regex(pattern)?);
                }
            }
            ["answer", records @ ..] if !records.is_empty() => {
                for record in records {
                    self.records.push(RecordTemplate::parse(&self.replace_actions(record)?)?);
                }
            }
            ["rcode", "NOERROR"] => self.code = ResponseCode::NoError,
            ["rcode", "NXDOMAIN"] => self.code = ResponseCode::NXDomain,
            ["rcode", "SERVFAIL"] => self.code = ResponseCode::ServFail,
            ["rcode", "REFUSED"] => self.code = ResponseCode::Refused,
            ["fallthrough", zones @ ..] => self.fallthrough = zones_or(zones, &[Name::root()])?,
            // The target of a CNAME is always resolved.
            ["upstream", ..] => {}
            _ => {
                return Err(
                    "expected match, answer, fallthrough, or rcode NOERROR, NXDOMAIN, SERVFAIL or REFUSED".into()
                );
            }
        }
        Ok(())
    }

    /// Replaces the actions of Go's templates, such as `{{ .Name }}`, with their values or with placeholders.
    fn replace_actions(&self, text: &str) -> Result<String, String> {
        let text = text.replace('$', "$$");
        let mut parts = text.split("{{");
        let mut replaced = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (action, rest) = part.split_once("}}").ok_or("an action has no closing braces")?;
            let words: Vec<&str> = action.split_whitespace().collect();
            replaced += &match words[..] {
                [".Name"] => NAME.to_owned(),
                [".Zone"] => self.zone.to_ascii(),
                [".Class"] => "IN".to_owned(),
                [".Type"] => self.kind.to_string(),
                ["index", ".Match" | ".Group", group] => format!("${{{}}}", group.trim_matches('"')),
                [field] if field.starts_with(".Group.") => format!("${{{}}}", field.trim_start_matches(".Group.")),
                _ => return Err("an action is .Name, .Zone, .Class, .Type, .Group.NAME or index .Match N".into()),
            };
            replaced += rest;
        }
        Ok(replaced)
    }

    /// Returns `None` if the query is not this template's. `text` is the name in lower case.
    pub fn answer(&self, name: &Name, text: &str, kind: RecordType) -> Option<Templated> {
        let matches_type = |own: RecordType| own == kind || own == RecordType::ANY || kind == RecordType::ANY;
        if !self.zone.zone_of(name) || !matches_type(self.kind) {
            return None;
        }
        let Some(groups) = self.patterns.iter().find_map(|pattern| pattern.captures(text)) else {
            let falls_through = self.fallthrough.iter().any(|zone| zone.zone_of(name));
            return (!falls_through).then_some(Err(ResponseCode::ServFail));
        };
        let is_wanted = |record: &&RecordTemplate| record.kind == RecordType::CNAME || matches_type(record.kind);
        let records = self.records.iter().filter(is_wanted).map(|record| record.expand(text, &groups));
        Some(match records.collect::<Option<Vec<Record>>>() {
            None => Err(ResponseCode::ServFail),
            Some(records) if records.is_empty() || self.code != ResponseCode::NoError => Err(self.code),
            Some(records) => Ok(records),
        })
    }
}

impl RecordTemplate {
    fn parse(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected NAME [TTL] [IN] TYPE DATA, with the type A, AAAA or CNAME";
        let words: Vec<&str> = text.split_whitespace().filter(|word| !word.eq_ignore_ascii_case("IN")).collect();
        let (owner, ttl, kind, data) = match words[..] {
            [owner, kind, data] => (owner, DEFAULT_TTL, kind, data),
            [owner, ttl, kind, data] => (owner, ttl.parse().map_err(|_| EXPECTED)?, kind, data),
            _ => return Err(EXPECTED.into()),
        };
        let kind = record_type(&kind.to_ascii_uppercase())?;
        if !matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME) {
            return Err(EXPECTED.into());
        }
        let is_constant = !data.contains('{');
        if is_constant && record_data(kind, data).is_none() {
            return Err(format!("the data does not suit a record of the type {kind}"));
        }
        Ok(Self { owner: owner.to_owned(), ttl, kind, data: data.to_owned() })
    }

    /// Returns `None` if the name gives an invalid record, such as the address 10.0.0.999.
    fn expand(&self, name: &str, groups: &Captures<'_>) -> Option<Record> {
        let expand = |template: &str| {
            let mut text = String::new();
            groups.expand(template, &mut text);
            text.replace(NAME, name)
        };
        let data = record_data(self.kind, &expand(&self.data))?;
        Some(Record::from_rdata(absolute(&expand(&self.owner))?, self.ttl, data))
    }
}

fn record_type(word: &str) -> Result<RecordType, String> {
    // The library asserts that there is no lower case.
    let is_upper_case = word.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    is_upper_case.then(|| word.parse().ok()).flatten().ok_or_else(|| "unknown type of record".into())
}

fn record_data(kind: RecordType, text: &str) -> Option<RData> {
    Some(match kind {
        RecordType::A => RData::A(text.parse().ok()?),
        RecordType::AAAA => RData::AAAA(text.parse().ok()?),
        _ => RData::CNAME(CNAME(absolute(text)?)),
    })
}

fn absolute(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}
