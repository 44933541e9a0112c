//! Reads the ConfigMap with which k3s and AKS extend CoreDNS.
//!
//! A key `*.server` has server blocks, each for its own zones. A key `*.override` has directives for all other names.
//! `forward` and `hosts` are added to [`Custom`]; `rewrite` and `template` become [`Rules`]. Every line that is not
//! applied gives an error, and the others still apply.

mod rewrite;
mod rules;
mod syntax;
mod template;
#[cfg(test)]
mod tests;
mod zones;

use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
};

use api_types::core::ConfigMap;
use hickory_proto::rr::Name;

pub use self::rules::Rules;
use self::{
    rewrite::Rewrite,
    syntax::{Directive, Faults},
    template::Template,
};
use super::{
    custom::{Custom, add_servers},
    zone::Zone,
};
use crate::settings;

/// The name of the ConfigMap of k3s and AKS, in `kube-system`.
pub const COREDNS_CONFIG_MAP: &str = "coredns-custom";
const NODE_RESOLVERS: &str = "/etc/resolv.conf";
const UNSUPPORTED_OPTION: &str = "Rudder's DNS does not have this option";

/// Adds the stub domains, upstreams and host entries to `custom`. Returns the rules and the errors.
pub fn read(map: &ConfigMap, zone: &Zone, custom: &mut Custom) -> (Rules, Vec<String>) {
    let mut errors = Vec::new();
    let mut texts = BTreeMap::new();
    for (key, text) in settings::texts(map) {
        match text {
            Ok(text) => drop(texts.insert(key, text)),
            Err(error) => errors.push(error),
        }
    }
    let mut reader = Reader { zone, texts: &texts, custom, rules: Rules::default(), hosts_files: HashSet::new() };
    let mut server_zones = Vec::new();
    let mut other_keys = Vec::new();
    for (key, text) in &texts {
        let mut faults = Faults::default();
        match key.rsplit_once('.') {
            Some((_, "override")) => reader.directives(&syntax::parse(text, &mut faults), &[Name::root()], &mut faults),
            Some((_, "server")) => {
                for block in syntax::parse(text, &mut faults) {
                    server_zones.extend(reader.server_block(&block, &mut faults));
                }
            }
            _ => other_keys.push(*key),
        }
        faults.0.sort();
        faults.0.dedup();
        let lines: Vec<&str> = text.lines().collect();
        errors.extend(faults.0.iter().map(|(line, cause)| settings::line_error(key, *line, lines[line - 1], cause)));
    }
    other_keys.retain(|key| !reader.hosts_files.contains(key));
    errors.extend(other_keys.iter().map(|key| format!("unknown key {key}, expected NAME.server or NAME.override")));
    // As in CoreDNS, the names of a block without `forward` do not reach other resolvers.
    for zone in server_zones.into_iter().filter(|zone| !zone.is_root()) {
        reader.custom.stub_domains.entry(zone).or_insert(Some(Vec::new()));
    }
    (reader.rules, settings::shorten(errors))
}

struct Reader<'a> {
    zone: &'a Zone,
    /// The ConfigMap's keys, which CoreDNS would find as files.
    texts: &'a BTreeMap<&'a str, String>,
    custom: &'a mut Custom,
    rules: Rules,
    /// The keys that a `hosts` directive has read.
    hosts_files: HashSet<&'a str>,
}

impl Reader<'_> {
    /// Returns the block's valid zones.
    fn server_block(&mut self, block: &Directive, faults: &mut Faults) -> Vec<Name> {
        if block.block.is_empty() {
            faults.add(block.line, "expected a server block, as in example.org:53 { DIRECTIVES }");
            return Vec::new();
        }
        let mut zones = Vec::new();
        for word in block.words() {
            match zones::zone(word).and_then(|zone| self.zone.outside(zone)) {
                Ok(zone) => zones.push(zone),
                Err(cause) => faults.add(block.line, cause),
            }
        }
        if !zones.is_empty() {
            self.directives(&block.block, &zones, faults);
        }
        zones
    }

    fn directives(&mut self, directives: &[Directive], zones: &[Name], faults: &mut Faults) {
        // Even a block without rules keeps those of a shorter zone away from its names.
        for zone in zones {
            self.rules.block(zone);
        }
        for directive in directives {
            let result = self.directive(directive, zones, faults);
            faults.check(directive, result);
        }
    }

    fn directive(&mut self, directive: &Directive, zones: &[Name], faults: &mut Faults) -> Result<(), String> {
        match directive.words()[..] {
            ["forward", from, ref servers @ ..] if !servers.is_empty() => {
                directive.block.iter().for_each(|option| faults.add(option.line, UNSUPPORTED_OPTION));
                self.forward(&zones::zone(from)?, servers, zones)?;
            }
            ["forward", ..] => return Err("expected forward ZONE SERVER...".into()),
            ["hosts", ..] => self.hosts(directive, zones, faults)?,
            ["rewrite", ..] => {
                let rewrite = Rewrite::parse(directive)?;
                zones.iter().for_each(|zone| self.rules.block(zone).rewrites.push(rewrite.clone()));
            }
            ["template", ..] => {
                let templates = Template::parse(directive, zones, faults)?;
                zones.iter().for_each(|zone| self.rules.block(zone).templates.extend_from_slice(&templates));
            }
            // Every block has the cluster's names, because a rewritten name is resolved like any other.
            ["kubernetes", domain, ..] if zones::zone(domain).is_ok_and(|domain| domain == self.zone.domain) => {}
            // These are in nearly every block. They change no answer, or ask for what cluster DNS always does.
            ["errors" | "loop" | "reload", ..] => {}
            ["loadbalance"] | ["loadbalance", "round_robin"] | ["cache"] | ["cache", "30"] => {
                directive.block.iter().for_each(|option| faults.add(option.line, UNSUPPORTED_OPTION));
            }
            ["cache", ..] => return Err("Rudder's DNS always caches names for at most 30 s".into()),
            _ => return Err("Rudder's DNS does not have this directive".into()),
        }
        Ok(())
    }

    fn forward(&mut self, from: &Name, words: &[&str], zones: &[Name]) -> Result<(), String> {
        let words: Vec<&str> = words.iter().map(|word| word.strip_prefix("dns://").unwrap_or(word)).collect();
        let is_own = |word: &str| word.parse::<IpAddr>().is_ok_and(|address| self.zone.addresses.contains(&address));
        let mut result = Ok(());
        // Blocks forward to cluster DNS itself to have their rewritten names resolved, which needs no server here.
        let servers = if words.iter().all(|word| *word == NODE_RESOLVERS || is_own(word.trim_end_matches(":53"))) {
            None
        } else {
            let mut servers = Vec::new();
            result = add_servers(&mut servers, &words, self.zone);
            Some(servers)
        };
        // Of two nested zones, the directive applies to the inner one.
        let inner = |zone: &'_ Name| match (from.zone_of(zone), zone.zone_of(from)) {
            (true, _) => Some(zone.clone()),
            (false, true) => Some(from.clone()),
            (false, false) => None,
        };
        let domains: Vec<Name> = zones.iter().filter_map(inner).collect();
        if domains.is_empty() {
            return Err(format!("{from} is outside the block's zones"));
        }
        for domain in domains {
            let domain = self.zone.outside(domain)?;
            if domain.is_root() && self.custom.upstreams.is_empty() {
                self.custom.upstreams = servers.clone().unwrap_or_default();
            } else if domain.is_root() || self.custom.stub_domains.contains_key(&domain) {
                result = Err(format!("rudder-dns or an earlier line has given {domain} its servers"));
            } else {
                self.custom.stub_domains.insert(domain, servers.clone());
            }
        }
        result
    }

    /// Reads `hosts [FILE [ZONE...]] { ENTRIES }`. The error is that of the file; the block applies without it.
    fn hosts(&mut self, directive: &Directive, block_zones: &[Name], faults: &mut Faults) -> Result<(), String> {
        let words = directive.words();
        let zones = zones::zones_or(words.get(2..).unwrap_or_default(), block_zones)?;
        let ttl = directive.block.iter().find_map(|option| match option.words()[..] {
            ["ttl", seconds] => seconds.parse().ok(),
            _ => None,
        });
        let zone = Zone { ttl: ttl.unwrap_or(self.zone.ttl), ..self.zone.clone() };
        let mut add = |address: &str, names: &[&str]| {
            let is_inside = |name: &&str| {
                let Ok(name) = zones::zone(name) else { return true };
                zones.iter().any(|zone| zone.zone_of(&name))
            };
            let (inside, outside): (Vec<&str>, Vec<&str>) = names.iter().copied().partition(is_inside);
            self.custom.hosts.add(address, &inside, &zone)?;
            outside.first().map_or(Ok(()), |name| Err(format!("{name} is outside the block's zones")))
        };
        for entry in &directive.block {
            let result = match entry.words()[..] {
                // Names without an entry always fall through, and a change of the ConfigMap applies at once.
                ["fallthrough" | "reload", ..] => Ok(()),
                ["ttl", _] => ttl.map(drop).ok_or_else(|| "expected a number of seconds".into()),
                [address, ref names @ ..] if !names.is_empty() => add(address, names),
                _ => Err("expected an IP address and its names, ttl or fallthrough".into()),
            };
            faults.check(entry, result);
        }
        let Some(path) = words.get(1) else { return Ok(()) };
        let file = self.texts.get_key_value(path.rsplit('/').next().unwrap_or_default());
        let (key, text) =
            file.ok_or("the file is not a key of this ConfigMap, so only the entries in the block apply")?;
        self.hosts_files.insert(key);
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
            let result = match &words[..] {
                [] => Ok(()),
                [_] => Err("expected an IP address and its names".into()),
                [address, names @ ..] => add(address, names),
            };
            faults.check(directive, result.map_err(|cause| format!("line {number} of {key}: {cause}")));
        }
        Ok(())
    }
}
