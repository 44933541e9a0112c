//! Keys and bytes below a prefix, by its children: what a key holds up to the next slash.
//!
//! Sizes are found by reading, so one answer reads no more than so many keys, and so long; it says when it has not come to the end.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use proto::{KeyRange, etcdserverpb::RangeRequest};
use serde::Serialize;
use tonic::Status;

use super::Console;

const READ_KEYS_MAX: u64 = 200_000;
const READ_TIME_MAX: Duration = Duration::from_secs(2);
const PART_BYTES: usize = 512 * 1024;
/// So many of the largest children are listed, and so many of the busiest among the rest. The others are added up.
const LARGEST_MAX: usize = 400;
const BUSIEST_MAX: usize = 100;

/// The keys that are counted.
#[derive(Clone)]
pub struct Scope {
    /// What all of them begin with.
    prefix: Bytes,
    /// As Range takes it.
    pub start: Bytes,
    pub end: Bytes,
}

#[derive(Serialize)]
pub struct Sizes {
    /// The largest first.
    children: Vec<Child>,
    /// The sum of the children that are not listed.
    others: Amount,
    total: Amount,
    /// The time in which the writes were counted. Zero if they could not be.
    seconds: f64,
    /// There are more keys than were read.
    is_cut: bool,
    /// What counts against the quota in the whole store, old versions included.
    store_bytes: i64,
}

#[derive(Serialize)]
struct Child {
    /// The whole prefix, or key, in base64 for URLs.
    name: String,
    #[serde(flatten)]
    amount: Amount,
}

#[derive(Clone, Copy, Debug, Default, Serialize, PartialEq)]
struct Amount {
    keys: u64,
    /// Of the newest versions: keys and values.
    bytes: u64,
    /// Puts and deletes, also of keys that no longer exist.
    writes: u64,
}

impl Amount {
    fn plus(self, other: Amount) -> Amount {
        Amount { keys: self.keys + other.keys, bytes: self.bytes + other.bytes, writes: self.writes + other.writes }
    }
}

impl Scope {
    /// The keys from `start` up to `end`, or without an end those that begin with `start`.
    pub fn new(start: Bytes, end: Bytes) -> Scope {
        let shared = match &end[..] {
            b"" => start.len(),
            b"\0" => 0,
            end => start.iter().zip(end).take_while(|(a, b)| a == b).count(),
        };
        let prefix = start.slice(..shared);
        let end = if end.is_empty() { prefix_end(&start) } else { end };
        let start = if start.is_empty() { Bytes::from_static(b"\0") } else { start };
        Scope { prefix, start, end }
    }
}

/// The end of the keys that begin with `prefix`, as Range takes it.
fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while end.last() == Some(&0xff) {
        end.pop();
    }
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end.into()
}

pub async fn sizes(console: Arc<Console>, scope: Scope) -> Result<Sizes, Status> {
    let ctx = console.ctx.clone();
    ctx.blocking(move |store| {
        let Scope { prefix, start, end } = scope;
        let mut counted = Counted::new(prefix);
        let range = KeyRange::new(start.clone(), end.clone());
        let written = |key: &[u8]| counted.add(key, Amount { writes: 1, ..Amount::default() });
        let seconds = console.marks.each_write(store, &range, written)?.as_secs_f64();

        let began = Instant::now();
        let mut is_cut = false;
        let request = RangeRequest { key: start, range_end: end, ..Default::default() };
        let mut parts = store.range_cursor(&request, PART_BYTES)?;
        while let Some(part) = parts.next_part()? {
            if counted.total.keys > READ_KEYS_MAX || began.elapsed() > READ_TIME_MAX {
                is_cut = true;
                break;
            }
            for kv in &part.kvs {
                counted.add(&kv.key, Amount { keys: 1, bytes: (kv.key.len() + kv.value.len()) as u64, writes: 0 });
            }
        }
        let total = counted.total;
        let (children, others) = counted.listed();
        Ok(Sizes { children, others, total, seconds, is_cut, store_bytes: store.size()?.in_use })
    })
    .await
}

struct Counted {
    prefix: Bytes,
    children: BTreeMap<Vec<u8>, Amount>,
    total: Amount,
}

impl Counted {
    fn new(prefix: Bytes) -> Counted {
        Counted { prefix, children: BTreeMap::new(), total: Amount::default() }
    }

    fn add(&mut self, key: &[u8], amount: Amount) {
        self.total = self.total.plus(amount);
        let child = self.children.entry(child_of(&self.prefix, key).to_vec()).or_default();
        *child = child.plus(amount);
    }

    /// The largest and the busiest children, and the sum of the others.
    fn listed(self) -> (Vec<Child>, Amount) {
        let mut children = Vec::from_iter(self.children);
        children.sort_by_key(|(_, amount)| Reverse(amount.bytes));
        if let Some(smaller) = children.get_mut(LARGEST_MAX..) {
            smaller.sort_by_key(|(_, amount)| Reverse(amount.writes));
        }
        let others = children.split_off(children.len().min(LARGEST_MAX + BUSIEST_MAX));
        let children = children.into_iter().map(|(name, amount)| Child { name: BASE64.encode(name), amount });
        (children.collect(), others.into_iter().map(|(_, amount)| amount).fold(Amount::default(), Amount::plus))
    }
}

/// The prefix, and what follows up to the next slash behind its first byte: a name may begin with one.
fn child_of<'a>(prefix: &[u8], key: &'a [u8]) -> &'a [u8] {
    let begin = (prefix.len() + 1).min(key.len());
    let slash = key[begin..].iter().position(|byte| *byte == b'/');
    slash.map_or(key, |slash| &key[..begin + slash + 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(prefix: &'static str, keys: &[&str]) -> Vec<(String, u64)> {
        let mut counted = Counted::new(prefix.into());
        keys.iter().for_each(|key| counted.add(key.as_bytes(), Amount { keys: 1, ..Amount::default() }));
        counted.children.into_iter().map(|(name, child)| (String::from_utf8(name).unwrap(), child.keys)).collect()
    }

    #[test]
    fn children_end_at_the_next_slash() {
        let keys = ["/a/b/c", "/a/b/d", "/a/e", "f"];
        let shown =
            |list: &[(&str, u64)]| list.iter().map(|(name, keys)| (name.to_string(), *keys)).collect::<Vec<_>>();
        assert_eq!(names("", &keys), shown(&[("/a/", 3), ("f", 1)]));
        assert_eq!(names("/a/", &keys[..3]), shown(&[("/a/b/", 2), ("/a/e", 1)]));
        assert_eq!(names("/a", &["/a/x", "/ab"]), shown(&[("/a/x", 1), ("/ab", 1)]));
    }

    #[test]
    fn a_prefix_is_a_range() {
        let range = |prefix: &[u8]| {
            let Scope { start, end, .. } = Scope::new(Bytes::copy_from_slice(prefix), Bytes::new());
            (start.to_vec(), end.to_vec())
        };
        assert_eq!(range(b""), (vec![0], vec![0]));
        assert_eq!(range(b"a/"), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(range(b"a\xff"), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(range(b"\xff"), (vec![0xff], vec![0]));
    }

    #[test]
    fn the_children_of_a_range_begin_where_its_ends_differ() {
        assert_eq!(Scope::new("/a/1".into(), "/a/5".into()).prefix, "/a/");
        assert_eq!(Scope::new("\0a".into(), "\0".into()).prefix, "");
    }

    #[test]
    fn the_largest_and_the_busiest_are_listed_and_the_others_added_up() {
        let small = Amount { keys: 1, bytes: 10, writes: 0 };
        let mut counted = Counted::new(Bytes::new());
        for number in 0..LARGEST_MAX + BUSIEST_MAX {
            counted.add(number.to_string().as_bytes(), small);
        }
        counted.add(b"large", Amount { bytes: 11, ..small });
        counted.add(b"queue", Amount { writes: 1, ..Amount::default() });
        let (children, others) = counted.listed();
        assert_eq!(children[0].name, BASE64.encode("large"));
        assert_eq!(children[LARGEST_MAX].name, BASE64.encode("queue"));
        assert_eq!(others, small.plus(small));
    }
}
