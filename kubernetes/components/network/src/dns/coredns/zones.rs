//! Reads zones as a Corefile writes them.

use hickory_proto::rr::Name;
use ipnet::IpNet;

use crate::dns::custom::plain_name;

/// The zones that a directive names, or else those of its server block.
pub fn zones_or(words: &[&str], default: &[Name]) -> Result<Vec<Name>, String> {
    if words.is_empty() { Ok(default.to_vec()) } else { words.iter().map(|word| zone(word)).collect() }
}

/// Reads `example.org`, `dns://example.org:53`, `.`, or a network such as `10.0.0.0/8` for its reverse zone.
pub fn zone(word: &str) -> Result<Name, String> {
    let word = word.trim_end_matches(',');
    let word = word.strip_prefix("dns://").unwrap_or(word);
    let word = word.strip_suffix(":53").unwrap_or(word);
    if let Ok(network) = word.parse::<IpNet>() {
        return reverse_zone(network);
    }
    match word {
        "." => Ok(Name::root()),
        _ if word.contains(':') => Err("only plain DNS on port 53 is served".into()),
        _ => plain_name(word),
    }
}

fn reverse_zone(network: IpNet) -> Result<Name, String> {
    /// `in-addr.arpa` or `ip6.arpa`.
    const SUFFIX_LABELS: usize = 2;
    let label_bits = if network.addr().is_ipv4() { 8 } else { 4 };
    let bits = usize::from(network.prefix_len());
    if !bits.is_multiple_of(label_bits) {
        return Err(format!("the prefix length of a reverse zone must be a multiple of {label_bits}"));
    }
    Ok(Name::from(network.addr()).trim_to(SUFFIX_LABELS + bits / label_bits))
}
