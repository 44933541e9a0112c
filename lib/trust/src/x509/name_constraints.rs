//! Name constraints (RFC 5280, section 4.2.1.10) on DNS names, addresses, email addresses and URIs.
//!
//! A CA's constraints apply to all alternative names below it in the chain, not only to the host that was dialed.
//! Subtrees are sorted and searched by bisection, so many names under many constraints do not take quadratic time.

use std::{collections::HashSet, net::IpAddr};

use rustls::Error;

use super::{
    certificate::Certificate,
    der::{Reader, constructed},
    extensions::{ADDRESS, AltNames, DNS, EMAIL, URI},
    host::{address, is_domain},
    mailbox::Mailbox,
    quoted, refusal,
};

/// `chain` begins with the leaf.
pub fn check(chain: &[&Certificate<'_>]) -> Result<(), Error> {
    for (position, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.extensions.name_constraints else { continue };
        let mut below = chain[..position].iter();
        if let Some(name) = below.find_map(|certificate| constraints.violation(&certificate.extensions.alt_names)) {
            return Err(refusal(format!("the name constraints of {} do not allow {name}", authority.subject)));
        }
    }
    Ok(())
}

pub struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

impl NameConstraints {
    pub fn parse(mut value: Reader<'_>) -> Option<Self> {
        let mut fields = value.sequence()?;
        let permitted = fields.optional(constructed(0), Reader::content)?.unwrap_or_default();
        let excluded = fields.optional(constructed(1), Reader::content)?.unwrap_or_default();
        if !value.is_empty() || !fields.is_empty() || (permitted.is_empty() && excluded.is_empty()) {
            return None;
        }
        Some(Self { permitted: Subtrees::parse(permitted)?, excluded: Subtrees::parse(excluded)? })
    }

    /// Constraints on other types of name, such as directory names, are not evaluated.
    pub fn is_understood(&self) -> bool {
        !self.permitted.has_other_types && !self.excluded.has_other_types
    }

    /// Returns a name that is not allowed. A malformed name never is, whatever types are constrained.
    fn violation(&self, names: &AltNames<'_>) -> Option<String> {
        let allows_domain = |domain: &[u8], of: fn(&Subtrees) -> &Domains| {
            let permitted = of(&self.permitted);
            let is_permitted = permitted.is_empty() || permitted.contains(domain);
            is_domain(domain) && is_permitted && !of(&self.excluded).overlaps(domain)
        };
        let dns_names = names.dns_names.iter().copied().filter(|name| !allows_domain(name, |all| &all.dns_names));
        let emails = names.emails.iter().copied().filter(|email| !self.allows_email(email));
        let uris = names.uris.iter().filter(|uri| {
            !uri.domain.as_ref().is_some_and(|domain| allows_domain(domain.as_bytes(), |all| &all.uri_domains))
        });
        let text = dns_names.chain(emails).chain(uris.map(|uri| uri.text)).next().map(quoted);
        text.or_else(|| Some(address(names.addresses.iter().find(|bytes| !self.allows_address(bytes))?)?.to_string()))
    }

    fn allows_email(&self, email: &[u8]) -> bool {
        let Some(mailbox) = Mailbox::parse(email) else { return false };
        let Self { permitted, excluded } = self;
        let is_unconstrained = permitted.mailboxes.is_empty() && permitted.email_domains.is_empty();
        let is_permitted = permitted.mailboxes.contains(&mailbox) || permitted.email_domains.contains(&mailbox.domain);
        let is_excluded = excluded.mailboxes.contains(&mailbox) || excluded.email_domains.overlaps(&mailbox.domain);
        (is_unconstrained || is_permitted) && !is_excluded
    }

    fn allows_address(&self, address: &[u8]) -> bool {
        let is_unconstrained = self.permitted.ipv4.is_empty() && self.permitted.ipv6.is_empty();
        (is_unconstrained || self.permitted.has_address(address)) && !self.excluded.has_address(address)
    }
}

#[derive(Default)]
struct Subtrees {
    dns_names: Domains,
    uri_domains: Domains,
    email_domains: Domains,
    mailboxes: HashSet<Mailbox>,
    ipv4: Vec<Network>,
    ipv6: Vec<Network>,
    has_other_types: bool,
}

impl Subtrees {
    fn parse(list: &[u8]) -> Option<Self> {
        let mut all = Self::default();
        for base in Reader(list).all(|list| list.sequence()?.any())? {
            let text = base.content;
            match base.tag {
                DNS => all.dns_names.add(text)?,
                URI if str::from_utf8(text).ok()?.parse::<IpAddr>().is_ok() => return None,
                URI => all.uri_domains.add(text)?,
                EMAIL if !text.is_ascii() => return None,
                EMAIL if text.contains(&b'@') => all.mailboxes.extend([Mailbox::parse(text)?]),
                EMAIL => all.email_domains.add(text)?,
                ADDRESS if text.len() == 2 * 4 => all.ipv4.push(Network::parse(text)?),
                ADDRESS if text.len() == 2 * 16 => all.ipv6.push(Network::parse(text)?),
                ADDRESS => return None,
                _ => all.has_other_types = true,
            }
        }
        for domains in [&mut all.dns_names, &mut all.uri_domains, &mut all.email_domains] {
            domains.subtrees.sort_unstable();
            domains.subtrees.dedup_by(|next, kept| is_within(next, kept));
        }
        for networks in [&mut all.ipv4, &mut all.ipv6] {
            networks.sort_unstable();
            networks.dedup_by(|next, kept| kept.contains(&next.base) && kept.contains(&next.last()));
        }
        Some(all)
    }

    fn has_address(&self, address: &[u8]) -> bool {
        let networks = if address.len() == 4 { &self.ipv4 } else { &self.ipv6 };
        match networks.binary_search_by(|network| network.base.as_slice().cmp(address)) {
            Ok(_) => true,
            // The first network may begin before its base, if that has host bits set.
            Err(next) => networks.get(next.saturating_sub(1)).is_some_and(|network| network.contains(address)),
        }
    }
}

/// `example.com` contains itself and its subdomains, `.example.com` only the subdomains, and the empty one all names.
#[derive(Default)]
struct Domains {
    /// As sort keys, sorted, and none within another. So only the one before a name can contain it.
    subtrees: Vec<Vec<u8>>,
    /// The sort keys of the subtrees without their first labels.
    parents: HashSet<Vec<u8>>,
}

impl Domains {
    fn add(&mut self, domain: &[u8]) -> Option<()> {
        if domain == b"." || !is_domain(domain.strip_prefix(b".").unwrap_or(domain)) {
            return None;
        }
        self.subtrees.push(sort_key(domain));
        self.parents.extend(parent(domain));
        Some(())
    }

    fn is_empty(&self) -> bool {
        self.subtrees.is_empty()
    }

    fn contains(&self, name: &[u8]) -> bool {
        let key = sort_key(name);
        let up_to_name = &self.subtrees[..self.subtrees.partition_point(|subtree| *subtree <= key)];
        up_to_name.last().is_some_and(|subtree| is_within(&key, subtree))
    }

    /// Also true of a wildcard that could stand for one of the domains.
    fn overlaps(&self, name: &[u8]) -> bool {
        self.contains(name) || (name.starts_with(b"*") && parent(name).is_some_and(|key| self.parents.contains(&key)))
    }
}

/// Stands for a dot in a sort key. It sorts first, so that a domain's subdomains follow it directly.
const DOT: u8 = 0;

/// The name backwards and in lower case.
fn sort_key(name: &[u8]) -> Vec<u8> {
    name.iter().rev().map(|byte| if *byte == b'.' { DOT } else { byte.to_ascii_lowercase() }).collect()
}

fn parent(name: &[u8]) -> Option<Vec<u8>> {
    Some(sort_key(&name[name.iter().position(|byte| *byte == b'.')?..]))
}

/// Both are sort keys.
fn is_within(name: &[u8], subtree: &[u8]) -> bool {
    let ends_at_label = |rest: &[u8]| matches!(subtree, [] | [.., DOT]) || matches!(rest, [] | [DOT, ..]);
    name.strip_prefix(subtree).is_some_and(ends_at_label)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Network {
    base: Vec<u8>,
    mask: Vec<u8>,
}

impl Network {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (base, mask) = bytes.split_at(bytes.len() / 2);
        let bits = mask.iter().flat_map(|byte| (0..8).rev().map(move |bit| (byte >> bit) & 1));
        let is_prefix = bits.skip_while(|bit| *bit == 1).all(|bit| bit == 0);
        is_prefix.then(|| Self { base: base.to_vec(), mask: mask.to_vec() })
    }

    fn last(&self) -> Vec<u8> {
        self.base.iter().zip(&self.mask).map(|(base, mask)| base | !mask).collect()
    }

    /// An IPv4-mapped address is only within a network whose base is one too.
    fn contains(&self, other: &[u8]) -> bool {
        let is_ipv4 = |bytes| address(bytes).is_some_and(|address| address.to_canonical().is_ipv4());
        let mut bytes = self.base.iter().zip(other).zip(&self.mask);
        is_ipv4(&self.base) == is_ipv4(other) && bytes.all(|((base, other), mask)| (base ^ other) & mask == 0)
    }
}
