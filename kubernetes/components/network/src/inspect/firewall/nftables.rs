//! A table of nftables, as `nft --json` lists it (libnftables-json(5)).

use std::{cmp::Ordering, collections::HashMap, net::IpAddr};

use ipnet::IpNet;
use schema::ObjectExt as _;
use serde_json::Value;

use super::{Hook, Manager, Match, Packet, Table, Verdict, is_interface};
use crate::{Error, kernel::Family};

/// The statements that neither match nor have a verdict.
const NEUTRAL: [&str; 5] = ["counter", "log", "mangle", "notrack", "flow"];

pub struct Listing {
    family: &'static str,
    name: String,
    chains: Vec<Value>,
    /// By chain.
    rules: HashMap<String, Vec<Value>>,
    /// The elements of named sets and maps, under the names by which rules refer to them: `@name`.
    sets: HashMap<String, Vec<Value>>,
}

/// The value of an expression for one packet.
#[derive(Clone, Copy)]
enum Field<'a> {
    Address(IpAddr),
    Number(u64),
    Name(&'a str),
    /// The packet has no such header. Then even `!=` does not match.
    Absent,
}

impl Listing {
    pub fn new(family: &'static str, name: &str, json: &str) -> Result<Self, Error> {
        let listed: Value =
            serde_json::from_str(json).map_err(|cause| Error::InvalidOutput { program: "nft", cause })?;
        let mut table =
            Self { family, name: name.into(), chains: Vec::new(), rules: HashMap::new(), sets: HashMap::new() };
        for (kind, object) in listed.items("/nftables").iter().filter_map(single) {
            match kind {
                "chain" => table.chains.push(object.clone()),
                "rule" => table.rules.entry(object.text("/chain").into()).or_default().push(object.clone()),
                // Rules or other programs fill these while packets arrive, so their elements stay unknown.
                "set" if object.items("/flags").iter().any(|flag| flag == "dynamic" || flag == "timeout") => {}
                "set" | "map" => {
                    table.sets.insert(format!("@{}", object.text("/name")), object.items("/elem").to_vec());
                }
                _ => {}
            }
        }
        Ok(table)
    }

    /// A rule has one verdict, or with a verdict map one for each element.
    fn evaluate(&self, rule: &Value, packet: &Packet) -> Vec<(Match, Verdict)> {
        let mut matches = Match::Yes;
        for (kind, statement) in rule.items("/expr").iter().filter_map(single) {
            match (kind, verdict(kind, statement, rule)) {
                (_, Some(verdict)) => return vec![(matches, verdict)],
                ("match", _) => matches = matches.min(self.test(statement, packet)),
                ("vmap", _) => {
                    let key = field(&statement["key"], packet);
                    let entry = |element: &Value| {
                        let (kind, statement) = single(&element[1])?;
                        let this = key.map_or(Match::Maybe, |key| self.contains(&element[0], key));
                        Some((matches.min(this), verdict(kind, statement, rule)?))
                    };
                    return self.elements(&statement["data"]).into_iter().flatten().filter_map(entry).collect();
                }
                _ if NEUTRAL.contains(&kind) => {}
                _ => matches = matches.min(Match::Maybe),
            }
        }
        Vec::new()
    }

    fn test(&self, test: &Value, packet: &Packet) -> Match {
        let (Some(left), right) = (field(&test["left"], packet), &test["right"]) else { return Match::Maybe };
        let order = |is_met: fn(Ordering) -> bool| Match::from(compare(left, right).map(is_met));
        match test.text("/op") {
            _ if matches!(left, Field::Absent) => Match::No,
            "==" | "in" => self.contains(right, left),
            "!=" => !self.contains(right, left),
            "<" => order(Ordering::is_lt),
            "<=" => order(Ordering::is_le),
            ">" => order(Ordering::is_gt),
            ">=" => order(Ordering::is_ge),
            _ => Match::Maybe,
        }
    }

    /// The elements of an anonymous set, of a named one, or of a list of flags.
    fn elements<'a>(&'a self, value: &'a Value) -> Option<&'a Vec<Value>> {
        value.as_array().or(value["set"].as_array()).or_else(|| self.sets.get(value.as_str()?))
    }

    fn contains(&self, value: &Value, field: Field<'_>) -> Match {
        if let Some(elements) = self.elements(value) {
            return elements.iter().map(|element| self.contains(element, field)).max().unwrap_or(Match::No);
        }
        let is_within = |range: &Value| Some(compare(field, &range[0])?.is_ge() && compare(field, &range[1])?.is_le());
        match (single(value), field) {
            (_, Field::Absent) => Match::No,
            (Some(("elem", element)), _) => self.contains(&element["val"], field),
            (Some(("range", range)), _) => is_within(range).into(),
            (Some(("prefix", prefix)), Field::Address(address)) => {
                let network = format!("{}/{}", prefix.text("/addr"), prefix["len"]).parse::<IpNet>();
                network.ok().map(|network| network.contains(&address)).into()
            }
            (None, Field::Name(name)) => {
                let pattern = value.as_str().filter(|text| !text.starts_with('@'));
                pattern.map(|pattern| is_interface(name, pattern, '*')).into()
            }
            _ => compare(field, value).map(Ordering::is_eq).into(),
        }
    }
}

impl Table for Listing {
    fn manager(&self) -> Manager {
        match &*self.name {
            "firewalld" => Manager::Firewalld,
            _ => Manager::Nftables { family: self.family, table: self.name.clone() },
        }
    }

    fn base_chains(&self, packet: &Packet) -> Vec<(String, bool)> {
        let hook = match packet.hook {
            Hook::Input => "input",
            Hook::Forward => "forward",
            Hook::Output => "output",
        };
        let has_family = self.family == "inet" || self.family == packet.family.name();
        let chains = self.chains.iter().filter(|chain| has_family && chain["hook"] == hook);
        chains.map(|chain| (chain.text("/name").into(), chain["policy"] == "drop")).collect()
    }

    fn rules(&self, chain: &str, packet: &Packet) -> Vec<(Match, Verdict)> {
        self.rules.get(chain).into_iter().flatten().flat_map(|rule| self.evaluate(rule, packet)).collect()
    }
}

/// Objects, statements and expressions all have the form `{"kind": content}`.
fn single(value: &Value) -> Option<(&str, &Value)> {
    value.as_object()?.iter().next().map(|(kind, content)| (kind.as_str(), content))
}

fn verdict(kind: &str, statement: &Value, rule: &Value) -> Option<Verdict> {
    Some(match kind {
        // The program behind a queue may accept the packet.
        "accept" | "queue" => Verdict::Accept,
        "drop" | "reject" => Verdict::Drop(format!("handle {} in {}", rule["handle"], rule.text("/chain"))),
        "return" => Verdict::Return,
        "jump" => Verdict::Jump(statement.text("/target").into()),
        "goto" => Verdict::Goto(statement.text("/target").into()),
        _ => return None,
    })
}

fn compare(field: Field<'_>, value: &Value) -> Option<Ordering> {
    match field {
        Field::Address(address) => Some(address.cmp(&value.as_str()?.parse().ok()?)),
        Field::Number(number) => Some(number.cmp(&value.as_u64()?)),
        Field::Name(_) | Field::Absent => None,
    }
}

/// `None` if the expression is not understood, or the packet leaves the field open.
fn field<'a>(expression: &Value, packet: &'a Packet) -> Option<Field<'a>> {
    let (kind, content) = single(expression)?;
    Some(match (kind, content.text("/key")) {
        ("payload", _) => return header_field(content.text("/protocol"), content.text("/field"), packet),
        ("meta", "iif" | "iifname") => Field::Name(packet.input.as_ref()?),
        ("meta", "oif" | "oifname") => Field::Name(packet.output.as_ref()?),
        ("meta", "l4proto") => Field::Name(packet.protocol),
        ("meta", "nfproto") => Field::Name(if packet.family == Family::V4 { "ipv4" } else { "ipv6" }),
        ("meta", "pkttype") => Field::Name("host"),
        ("ct", "state") => Field::Name(packet.state()),
        ("ct", "status") if packet.is_for_service => Field::Name("dnat"),
        ("ct", "status") if !packet.is_reply => Field::Name(""),
        ("ct", "mark") => Field::Number(packet.connection_mark()),
        ("&", _) => match field(&content[0], packet)? {
            Field::Number(number) => Field::Number(number & content[1].as_u64()?),
            Field::Absent => Field::Absent,
            _ => return None,
        },
        _ => return None,
    })
}

fn header_field<'a>(header: &str, name: &str, packet: &'a Packet) -> Option<Field<'a>> {
    let is_present = ["th", packet.family.name(), packet.protocol].contains(&header);
    let is_exclusive = ["ip", "ip6", "tcp", "udp", "sctp", "icmp", "icmpv6", "igmp"].contains(&header);
    Some(match name {
        _ if !is_present => return is_exclusive.then_some(Field::Absent),
        "saddr" => Field::Address(packet.source?),
        "daddr" => Field::Address(packet.destination?),
        "protocol" | "nexthdr" => Field::Name(packet.protocol),
        "sport" => Field::Number(packet.source_port.into()),
        "dport" => Field::Number(packet.port.into()),
        _ => return None,
    })
}
