//! Reads the nftables ruleset over netlink. `nft list` would start a process and parse every element of every set.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, ErrorKind},
    sync::Arc,
};

use socket2::Socket;

use super::{
    Family,
    batch::{self, Batch, DATA, ELEMENT_FLAGS, ELEMENTS, KEY, VALUE, VERDICT},
    command::{Command, Commands, TableFamily},
    element::{Element, Transaction},
    generation::own_batches,
    netlink::{self, attributes, bytes, text, value},
};
use crate::Error;

// Message and attribute types of linux/netfilter/nf_tables.h.
const GET_CHAIN: u16 = 0x0a04;
const GET_RULE: u16 = 0x0a07;
const GET_SET: u16 = 0x0a0a;
const GET_ELEMENTS: u16 = 0x0a0d;
const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const HOOK_NUMBER: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const KEY_END: u16 = 10;
/// Anonymous sets are part of a rule, and packets change those with a timeout.
const ANONYMOUS_OR_TIMEOUT: u32 = 0x1 | 0x10;

/// The elements of larger sets are left out of a fingerprint, so that its cost does not grow with the cluster.
const COMPARED_ELEMENTS: usize = 256;
const ATTEMPTS: usize = 5;

/// By table, how many messages have been read about it.
#[cfg(test)]
pub static MESSAGES: parking_lot::Mutex<BTreeMap<String, usize>> = parking_lot::Mutex::new(BTreeMap::new());

/// The hash of the rules of each chain that has any.
type Chains = BTreeMap<(TableFamily, String), u64>;

/// A summary of a table's rules and sets in all families.
#[derive(Default)]
pub struct Fingerprint {
    chains: Chains,
    sets: BTreeMap<(Family, Arc<str>), Digest>,
}

/// The number of a set's elements and the sum of their hashes, which a write can adjust without reading the set.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Digest {
    count: usize,
    sum: u64,
}

impl Digest {
    fn is_large(self) -> bool {
        self.count > COMPARED_ELEMENTS
    }
}

impl Fingerprint {
    pub fn has_rules(&self) -> bool {
        !self.chains.is_empty()
    }

    pub fn matches(&self, other: &Self) -> bool {
        let is_same = |(one, other): (&Digest, &Digest)| one == other || one.is_large() && other.is_large();
        self.chains == other.chains
            && self.sets.keys().eq(other.sets.keys())
            && self.sets.values().zip(other.sets.values()).all(is_same)
    }

    /// Accounts for a transaction that the kernel has accepted. It reads only the chains that this has written, whose
    /// rules the kernel lists in another form than it takes them.
    pub async fn follow(&mut self, table: &'static str, transaction: &Transaction) -> Result<(), Error> {
        self.apply_to_sets(&transaction.commands);
        self.apply_elements(transaction);
        let written: BTreeSet<_> =
            transaction.commands.chains().map(|(family, name)| (family, name.to_owned())).collect();
        if written.is_empty() {
            return Ok(());
        }
        for chain in &written {
            self.chains.remove(chain);
        }
        let chains = read(move |reader| {
            let mut chains = Chains::new();
            for (family, name) in &written {
                chains.extend(reader.chains(*family, &[(TABLE, table), (RULE_CHAIN, name.as_str())])?);
            }
            Ok(chains)
        });
        self.chains.extend(chains.await?);
        Ok(())
    }

    fn apply_to_sets(&mut self, commands: &Commands) {
        for (family, name, command) in &commands.0 {
            let TableFamily::Ip(family) = *family else { continue };
            let set = self.sets.entry((family, name.clone()));
            match command {
                // Packets fill the sets that have a capacity.
                Command::AddSet(kind) if kind.capacity.is_none() => _ = set.or_default(),
                Command::FlushSet => _ = set.and_modify(|digest| *digest = Digest::default()),
                _ => {}
            }
        }
    }

    fn apply_elements(&mut self, transaction: &Transaction) {
        for element in &transaction.removed {
            let (digest, hash) = self.digest_and_hash(element);
            *digest = Digest { count: digest.count.saturating_sub(1), sum: digest.sum.wrapping_sub(hash) };
        }
        transaction.added.iter().for_each(|element| self.add(element));
    }

    pub fn add(&mut self, element: &Element) {
        let (digest, hash) = self.digest_and_hash(element);
        *digest = Digest { count: digest.count + 1, sum: digest.sum.wrapping_add(hash) };
    }

    /// Takes the digests of the sets that were too large to be read, so that they are right when such a set shrinks.
    pub fn take_large_sets(&mut self, computed: Self) {
        for (set, computed) in computed.sets.into_iter().filter(|(_, computed)| computed.is_large()) {
            if let Some(read) = self.sets.get_mut(&set).filter(|read| read.is_large()) {
                *read = computed;
            }
        }
    }

    fn digest_and_hash(&mut self, element: &Element) -> (&mut Digest, u64) {
        let mut encoded = Vec::with_capacity(128);
        batch::push_element(&mut encoded, element);
        (self.sets.entry((element.key.family(), element.set.clone())).or_default(), hash_element(&encoded))
    }
}

/// Hashes values only, because the kernel's attribute headers have other flags than ours.
fn hash_element(element: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    [KEY, KEY_END, DATA].map(|part| data(element, part)).hash(&mut hasher);
    number(element, ELEMENT_FLAGS).unwrap_or(0).hash(&mut hasher);
    let verdict = value(element, DATA).and_then(|data| value(data, VERDICT));
    attributes(verdict.unwrap_or_default()).for_each(|field| field.hash(&mut hasher));
    hasher.finish()
}

/// The bytes of an element's key or value. They are empty for a verdict.
fn data(element: &[u8], part: u16) -> &[u8] {
    value(element, part).and_then(|data| value(data, VALUE)).unwrap_or_default()
}

pub async fn fingerprint(table: &'static str, families: Vec<TableFamily>) -> Result<Fingerprint, Error> {
    read(move |reader| {
        let mut fingerprint = Fingerprint::default();
        for family in families.iter().copied() {
            let chains = reader.chains(family, &[(TABLE, table)])?;
            if let TableFamily::Ip(family) = family
                && !chains.is_empty()
            {
                read_sets(reader, family, table, &mut fingerprint)?;
            }
            fingerprint.chains.extend(chains);
        }
        Ok(fingerprint)
    })
    .await
}

fn read_sets(reader: &mut Reader, family: Family, table: &str, fingerprint: &mut Fingerprint) -> io::Result<()> {
    let mut sets = Vec::new();
    reader.dump(GET_SET, family.number(), &[(TABLE, table)], |set| {
        if number(body(set), SET_FLAGS).unwrap_or(0) & ANONYMOUS_OR_TIMEOUT == 0 {
            sets.push(text(body(set), SET_NAME));
        }
        true
    })?;
    for set in sets {
        // The kernel may list an element twice while it resizes the set.
        let mut hashes = BTreeSet::new();
        reader.elements(family, table, &set, |element| {
            hashes.insert(hash_element(element));
            hashes.len() <= COMPARED_ELEMENTS
        })?;
        let digest = Digest { count: hashes.len(), sum: hashes.into_iter().fold(0, u64::wrapping_add) };
        fingerprint.sets.insert((family, set.into()), digest);
    }
    Ok(())
}

/// Deletes the elements of a map that packets fill, for whose key and value `is_stale` returns true.
pub async fn delete_elements(
    family: Family,
    table: &'static str,
    map: &'static str,
    is_stale: impl Fn(&[u8], &[u8]) -> bool + Send + 'static,
) -> Result<(), Error> {
    // An element that expires before the commit makes it fail as `NotFound`, and `read` starts again.
    read(move |reader| {
        let mut keys = BTreeSet::new();
        reader.elements(family, table, map, |element| {
            if is_stale(data(element, KEY), data(element, DATA)) {
                keys.insert(data(element, KEY).to_vec());
            }
            true
        })?;
        if keys.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::new(table);
        keys.iter().for_each(|key| batch.delete_listed(family, map, key));
        batch.commit(&netlink::open(libc::NETLINK_NETFILTER)?).map_err(|error| match error {
            Error::Nftables { source, .. } => source,
            other => io::Error::other(other),
        })
    })
    .await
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
        reader.dump(GET_CHAIN, libc::NFPROTO_UNSPEC as u8, &[], |message| {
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
        // Our own batches wait for the last attempt, so that a stream of them cannot make every attempt fail.
        let own = own_batches();
        let _paused = own.blocking_read();
        read(&mut Reader(None))
    });
    let result = attempts.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(Error::Netlink)
}

struct Reader(Option<Socket>);

impl Reader {
    fn dump(
        &mut self,
        kind: u16,
        family: u8,
        filter: &[(u16, &str)],
        take: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        let socket = self.0.take().map_or_else(|| netlink::open(libc::NETLINK_NETFILTER), Ok)?;
        let mut payload = vec![family, 0, 0, 0];
        filter.iter().for_each(|(kind, text)| netlink::push_string(&mut payload, *kind, text));
        #[cfg(test)]
        let take = counting(filter.first().map_or("", |(_, table)| table), take);
        self.0 = netlink::request(&socket, kind, true, &payload, take)?.then_some(socket);
        Ok(())
    }

    fn chains(&mut self, family: TableFamily, filter: &[(u16, &str)]) -> io::Result<Chains> {
        let mut chains = Chains::new();
        self.dump(GET_RULE, family.number(), filter, |rule| {
            let hash = chains.entry((family, text(body(rule), RULE_CHAIN))).or_default();
            let mut hasher = DefaultHasher::new();
            (*hash, value(body(rule), RULE_EXPRESSIONS)).hash(&mut hasher);
            *hash = hasher.finish();
            true
        })?;
        Ok(chains)
    }

    /// Passes the attributes of each element to `take`, until that returns false.
    fn elements(
        &mut self,
        family: Family,
        table: &str,
        set: &str,
        mut take: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        self.dump(GET_ELEMENTS, family.number(), &[(TABLE, table), (SET_NAME, set)], |list| {
            attributes(value(body(list), ELEMENTS).unwrap_or_default()).all(|(_, element)| take(element))
        })
    }
}

#[cfg(test)]
fn counting(table: &str, mut take: impl FnMut(&[u8]) -> bool) -> impl FnMut(&[u8]) -> bool {
    move |message| {
        *MESSAGES.lock().entry(table.to_owned()).or_default() += 1;
        take(message)
    }
}

/// The attributes, which follow the netfilter header.
fn body(message: &[u8]) -> &[u8] {
    message.get(4..).unwrap_or_default()
}

fn number(body: &[u8], wanted: u16) -> Option<u32> {
    bytes(value(body, wanted)?, 0).map(u32::from_be_bytes)
}
