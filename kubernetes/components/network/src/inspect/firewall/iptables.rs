//! iptables' table `filter`, as `iptables -S` lists it.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
};

use ipnet::IpNet;

use super::{Hook, Manager, Match, Openings, Packet, Table, Verdict, is_interface};
use crate::{
    firewall::{jump_position, rules_of},
    kernel::iptables::Iptables,
};

/// The match modules whose options [`test`] knows.
const KNOWN_MODULES: [&str; 9] =
    ["tcp", "udp", "multiport", "conntrack", "state", "connmark", "addrtype", "iprange", "comment"];

pub struct Listing {
    backend: Iptables,
    chains: HashMap<String, Vec<String>>,
    /// The built-in chains whose policy is `DROP`.
    closed: BTreeSet<String>,
}

impl Listing {
    pub fn new(backend: Iptables, listing: &str, openings: Option<&Openings>) -> Self {
        let mut chains = HashMap::<String, Vec<String>>::new();
        let mut closed = BTreeSet::new();
        for line in listing.lines() {
            match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
                ["-P", chain, "DROP"] => drop(closed.insert(chain.to_owned())),
                ["-N", chain] => drop(chains.entry(chain.into()).or_default()),
                ["-A", chain, rule] => chains.entry(chain.into()).or_default().push(rule.into()),
                _ => {}
            }
        }
        for (built_in, ours, opened) in openings.into_iter().flat_map(|openings| openings.chains(backend.family)) {
            let jump = format!("-j {ours}");
            let mut rules = rules_of(listing, built_in);
            rules.retain(|rule| *rule != jump);
            if let Some(position) = jump_position(listing, &rules, closed.contains(built_in)) {
                rules.insert(position, &jump);
                chains.insert(built_in.into(), rules.into_iter().map(str::to_owned).collect());
                chains.insert(ours.into(), opened);
            }
        }
        Self { backend, chains, closed }
    }

    fn evaluate(&self, chain: &str, rule: &str, packet: &Packet) -> Option<(Match, Verdict)> {
        let words = words(rule);
        let mut words = words.iter().map(String::as_str).peekable();
        let mut matches = Match::Yes;
        let mut module = "";
        loop {
            let is_negated = words.next_if_eq(&"!").is_some();
            let option = words.next()?;
            let mut values = Vec::new();
            // A comment is free text, and may begin with a dash.
            values.extend(words.next_if(|_| option == "--comment"));
            values.extend(std::iter::from_fn(|| words.next_if(|word| !word.starts_with('-') && *word != "!")));
            let value = values.first().copied().unwrap_or_default();
            let verdict = match (option, value) {
                // The program behind a queue may accept the packet.
                ("-j", "ACCEPT" | "NFQUEUE" | "QUEUE") => Verdict::Accept,
                ("-j", "DROP" | "REJECT") => Verdict::Drop(format!("-A {chain} {rule}")),
                ("-j", "RETURN") => Verdict::Return,
                ("-j", target) => Verdict::Jump(self.chains.get_key_value(target)?.0.clone()),
                ("-g", target) => Verdict::Goto(target.into()),
                ("-m", name) => {
                    module = name;
                    matches = matches.min(if KNOWN_MODULES.contains(&name) { Match::Yes } else { Match::Maybe });
                    continue;
                }
                // Other modules have options of the same names, such as `--mark`, with other meanings.
                _ if !module.is_empty() && !KNOWN_MODULES.contains(&module) => continue,
                _ => {
                    let this = Match::from(test(option, value, packet));
                    matches = matches.min(if is_negated { !this } else { this });
                    continue;
                }
            };
            return Some((matches, verdict));
        }
    }
}

impl Table for Listing {
    fn manager(&self) -> Manager {
        // `ufw disable` leaves its chains in place, but empty.
        let has_ufw = self.chains.iter().any(|(name, rules)| name.starts_with("ufw") && !rules.is_empty());
        if has_ufw { Manager::Ufw } else { Manager::Iptables(self.backend.programs().0) }
    }

    fn base_chains(&self, packet: &Packet) -> Vec<(String, bool)> {
        let chain = match packet.hook {
            Hook::Input => "INPUT",
            Hook::Forward => "FORWARD",
            Hook::Output => "OUTPUT",
        };
        Vec::from_iter((packet.family == self.backend.family).then(|| (chain.into(), self.closed.contains(chain))))
    }

    fn rules(&self, chain: &str, packet: &Packet) -> Vec<(Match, Verdict)> {
        self.chains.get(chain).into_iter().flatten().filter_map(|rule| self.evaluate(chain, rule, packet)).collect()
    }
}

/// Splits a rule at the spaces outside of double quotes.
fn words(rule: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let mut characters = rule.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' => word.extend(characters.next()),
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.push(word);
    words
}

/// Whether the packet satisfies one option. `None` if that is not known.
fn test(option: &str, value: &str, packet: &Packet) -> Option<bool> {
    let lists = |name: &str| value.split(',').any(|item| item.eq_ignore_ascii_case(name));
    let in_network = |address: Option<IpAddr>| {
        let network = value.parse::<IpNet>().ok().or_else(|| value.parse::<IpAddr>().ok().map(IpNet::from))?;
        Some(network.contains(&address?))
    };
    let in_range = |address: Option<IpAddr>| {
        let (first, last) = value.split_once('-')?;
        Some((first.parse::<IpAddr>().ok()?..=last.parse().ok()?).contains(&address?))
    };
    let has_port = |port: u16| {
        let contains = |range: &str| {
            let (first, last) = range.split_once(':').unwrap_or((range, range));
            Some((first.parse::<u16>().ok()?..=last.parse().ok()?).contains(&port))
        };
        value.split(',').try_fold(false, |found, range| Some(found | contains(range)?))
    };
    match option {
        "--comment" => Some(true),
        "-p" => Some(value == "all" || value == packet.protocol),
        "-s" => in_network(packet.source),
        "-d" => in_network(packet.destination),
        "--src-range" => in_range(packet.source),
        "--dst-range" => in_range(packet.destination),
        "-i" => Some(is_interface(packet.input.as_ref()?, value, '+')),
        "-o" => Some(is_interface(packet.output.as_ref()?, value, '+')),
        "--sport" | "--sports" => has_port(packet.source_port),
        "--dport" | "--dports" => has_port(packet.port),
        "--ctorigdstport" if !packet.is_for_service => has_port(packet.port),
        "--ctstate" | "--state" => Some(lists(packet.state()) || packet.is_for_service && lists("dnat")),
        "--dst-type" => Some(lists(if packet.hook == Hook::Input { "local" } else { "unicast" })),
        "--mark" => {
            let number = |text: &str| u64::from_str_radix(text.strip_prefix("0x")?, 16).ok();
            let (wanted, mask) = value.split_once('/').unwrap_or((value, "0xffffffff"));
            Some(packet.connection_mark() & number(mask)? == number(wanted)?)
        }
        _ => None,
    }
}
