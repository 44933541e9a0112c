//! Reads the nftables ruleset over netlink. `nft list` would start a process and parse every element of every set.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, ErrorKind},
};

use socket2::Socket;

use super::{
    Family,
    netlink::{self, attributes, bytes},
};
use crate::{Error, error::Failure};

// Message and attribute types of linux/netfilter/nf_tables.h.
const GET_CHAIN: u16 = 0x0a04;
const GET_RULE: u16 = 0x0a07;
const GET_SET: u16 = 0x0a0a;
const GET_ELEMENTS: u16 = 0x0a0d;
const GET_GENERATION: u16 = 0x0a10;
const GENERATION_ID: u16 = 1;
const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const HOOK_NUMBER: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const ELEMENTS: u16 = 3;
/// Anonymous sets are part of a rule, and packets change those with a timeout.
const ANONYMOUS_OR_TIMEOUT: u32 = 0x1 | 0x10;

/// The elements of larger sets are left out of a fingerprint, so that its cost does not grow with the cluster.
const COMPARED_ELEMENTS: usize = 256;
const ATTEMPTS: usize = 5;

/// Reads the counter that each nftables transaction of any program increments.
#[derive(Default)]
pub struct Generation(Option<Socket>);

impl Generation {
    /// Returns `None` if the counter cannot be read.
    pub fn read(&mut self) -> Option<u32> {
        let socket = self.0.take().or_else(|| netlink::open(libc::NETLINK_NETFILTER).ok())?;
        let mut generation = None;
        let take = |message: &[u8]| {
            generation = number(body(message), GENERATION_ID);
            false
        };
        netlink::request(&socket, GET_GENERATION, false, &[0; 4], take).ok()?;
        self.0 = Some(socket);
        generation
    }
}

/// Returns a hash of a table's rules and sets in both families, or `None` if it has no rules.
pub async fn fingerprint(table: &'static str) -> Result<Option<u64>, Error> {
    read(move |reader| {
        let (mut hasher, mut has_rules) = (DefaultHasher::new(), false);
        for family in Family::ALL {
            let mut rules = 0;
            reader.dump(GET_RULE, protocol(family), &[(TABLE, table)], |rule| {
                (family, value(body(rule), RULE_CHAIN), value(body(rule), RULE_EXPRESSIONS)).hash(&mut hasher);
                rules += 1;
                true
            })?;
            if rules > 0 {
                has_rules = true;
                hash_sets(reader, family, table, &mut hasher)?;
            }
        }
        Ok(has_rules.then(|| hasher.finish()))
    })
    .await
}

fn hash_sets(reader: &mut Reader, family: Family, table: &str, hasher: &mut impl Hasher) -> io::Result<()> {
    let mut sets = Vec::new();
    reader.dump(GET_SET, protocol(family), &[(TABLE, table)], |set| {
        if number(body(set), SET_FLAGS).unwrap_or(0) & ANONYMOUS_OR_TIMEOUT == 0 {
            sets.push(text(body(set), SET_NAME));
        }
        true
    })?;
    for set in sets {
        let mut elements = BTreeSet::new();
        reader.dump(GET_ELEMENTS, protocol(family), &[(TABLE, table), (SET_NAME, &set)], |list| {
            let listed = attributes(value(body(list), ELEMENTS).unwrap_or_default());
            elements.extend(listed.map(|(_, element)| element.to_vec()));
            elements.len() <= COMPARED_ELEMENTS
        })?;
        (set, (elements.len() <= COMPARED_ELEMENTS).then_some(elements)).hash(hasher);
    }
    Ok(())
}

/// A chain that is attached to a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseChain {
    /// `ip`, `ip6` or `inet`.
    pub family: &'static str,
    pub table: String,
    pub name: String,
    /// Whether the hook is input, forward or output.
    pub filters: bool,
    /// Whether the policy is `drop`.
    pub drops: bool,
}

pub async fn base_chains() -> Result<Vec<BaseChain>, Error> {
    read(|reader| {
        let mut chains = Vec::new();
        reader.dump(GET_CHAIN, libc::NFPROTO_UNSPEC, &[], |message| {
            let family = match message.first().copied().map(i32::from) {
                Some(libc::NFPROTO_IPV4) => "ip",
                Some(libc::NFPROTO_IPV6) => "ip6",
                Some(libc::NFPROTO_INET) => "inet",
                _ => return true,
            };
            let chain = body(message);
            if let Some(hook) = value(chain, CHAIN_HOOK).and_then(|hook| number(hook, HOOK_NUMBER)) {
                chains.push(BaseChain {
                    family,
                    table: text(chain, TABLE),
                    name: text(chain, CHAIN_NAME),
                    filters: matches!(
                        hook as i32,
                        libc::NF_INET_LOCAL_IN | libc::NF_INET_FORWARD | libc::NF_INET_LOCAL_OUT
                    ),
                    drops: number(chain, CHAIN_POLICY) == Some(libc::NF_DROP as u32),
                });
            }
            true
        })?;
        Ok(chains)
    })
    .await
}

/// Runs on a blocking thread: closing a netfilter socket can wait for other programs' transactions.
async fn read<T: Send + 'static>(read: impl Fn(&mut Reader) -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    let attempts = tokio::task::spawn_blocking(move || {
        for _ in 1..ATTEMPTS {
            match read(&mut Reader(None)) {
                // Another transaction changed the ruleset during the read.
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::NotFound) => {}
                other => return other,
            }
        }
        read(&mut Reader(None))
    });
    let result = attempts.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| Failure::Netlink(error).into())
}

struct Reader(Option<Socket>);

impl Reader {
    fn dump(
        &mut self,
        kind: u16,
        protocol: i32,
        filter: &[(u16, &str)],
        take: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        let socket = self.0.take().map_or_else(|| netlink::open(libc::NETLINK_NETFILTER), Ok)?;
        let mut payload = vec![protocol as u8, 0, 0, 0];
        filter.iter().for_each(|(kind, text)| netlink::push_string(&mut payload, *kind, text));
        self.0 = netlink::request(&socket, kind, true, &payload, take)?.then_some(socket);
        Ok(())
    }
}

fn protocol(family: Family) -> i32 {
    match family {
        Family::V4 => libc::NFPROTO_IPV4,
        Family::V6 => libc::NFPROTO_IPV6,
    }
}

/// The attributes, which follow the netfilter header.
fn body(message: &[u8]) -> &[u8] {
    message.get(4..).unwrap_or_default()
}

fn value(body: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(body).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

fn number(body: &[u8], wanted: u16) -> Option<u32> {
    bytes(value(body, wanted)?, 0).map(u32::from_be_bytes)
}

fn text(body: &[u8], wanted: u16) -> String {
    String::from_utf8_lossy(value(body, wanted).unwrap_or_default()).trim_end_matches('\0').to_owned()
}
