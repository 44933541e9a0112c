//! A cache of upstream DNS responses that is bounded in bytes. It keeps them encoded: a decoded record can take twenty
//! times its size on the wire.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType},
};

use super::metrics::CacheEntry;

/// The size of each of the two generations.
const GENERATION_BYTES: usize = 4 << 20;
/// What an entry takes besides its response: its key, and its share of the table.
const ENTRY_OVERHEAD_BYTES: usize = 640;
/// Larger responses are not cached, so that a few of them cannot evict all others.
const MAX_RESPONSE_BYTES: usize = 16 << 10;
/// Longer TTLs are reduced to this many seconds.
const MAX_TTL: u32 = 30;

type CacheKey = (Name, RecordType, DNSClass, Dnssec);

/// The flags of a query that affect the response of a validating resolver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Dnssec {
    records_wanted: bool,
    checking_disabled: bool,
    authentic_data: bool,
}

impl Dnssec {
    pub fn of(query: &Message) -> Self {
        Self {
            records_wanted: query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
            checking_disabled: query.metadata.checking_disabled,
            authentic_data: query.metadata.authentic_data,
        }
    }
}

/// When the young generation is full, it replaces the old one, whose entries are evicted.
#[derive(Default)]
pub struct ResponseCache {
    young: HashMap<CacheKey, Entry>,
    old: HashMap<CacheKey, Entry>,
    young_bytes: usize,
}

struct Entry {
    response: Box<[u8]>,
    since: Instant,
    until: Instant,
    counted: CacheEntry,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.response.len() + ENTRY_OVERHEAD_BYTES
    }
}

fn cache_key(query: &Query, dnssec: Dnssec) -> CacheKey {
    (query.name().to_lowercase(), query.query_type(), query.query_class(), dnssec)
}

impl ResponseCache {
    /// Returns the cached response, with its TTLs reduced by its age.
    pub fn get(&mut self, query: &Query, dnssec: Dnssec, now: Instant) -> Option<Message> {
        let cache_key = cache_key(query, dnssec);
        if let Some(entry) = self.old.remove(&cache_key).filter(|entry| entry.until > now) {
            self.insert_young(cache_key.clone(), entry);
        }
        let entry = self.young.get(&cache_key).filter(|entry| entry.until > now)?;
        let mut response = Message::from_vec(&entry.response).ok()?;
        entry.counted.hit();
        let age = u32::try_from(now.duration_since(entry.since).as_secs()).unwrap_or(u32::MAX);
        records(&mut response).for_each(|record| record.ttl = record.ttl.saturating_sub(age));
        Some(response)
    }

    pub fn insert(&mut self, query: &Query, dnssec: Dnssec, response: &mut Message, now: Instant) {
        records(response).for_each(|record| record.ttl = record.ttl.min(MAX_TTL));
        let seconds = cache_ttl(response);
        if seconds > 0
            && let Ok(encoded) = response.to_vec()
            && encoded.len() <= MAX_RESPONSE_BYTES
        {
            let until = now + Duration::from_secs(seconds.into());
            let counted = CacheEntry::new(response.answers.is_empty());
            let entry = Entry { response: encoded.as_slice().into(), since: now, until, counted };
            let cache_key = cache_key(query, dnssec);
            self.old.remove(&cache_key);
            self.insert_young(cache_key, entry);
        }
    }

    fn insert_young(&mut self, cache_key: CacheKey, entry: Entry) {
        if self.young_bytes + entry.bytes() > GENERATION_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += entry.bytes();
        if let Some(replaced) = self.young.insert(cache_key, entry) {
            self.young_bytes -= replaced.bytes();
        }
    }
}

fn records(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
}

/// Returns the number of seconds for which a response may be cached, which is 0 for a failure.
fn cache_ttl(response: &Message) -> u32 {
    let is_cacheable = matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    if !is_cacheable || response.metadata.truncation {
        return 0;
    }
    if !response.answers.is_empty() {
        return response.answers.iter().map(|record| record.ttl).min().unwrap_or(0);
    }
    // The TTL of a negative response comes from the zone's SOA record.
    let negative_ttls = response.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(authority) => Some(record.ttl.min(authority.minimum)),
        _ => None,
    });
    negative_ttls.min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hickory_proto::{op::OpCode, rr::rdata::TXT};

    use super::*;

    fn response(ttl: u32) -> (Query, Message) {
        let name = Name::from_ascii("example.org.").unwrap();
        let mut message = Message::response(1, OpCode::Query);
        message.add_answer(Record::from_rdata(name.clone(), ttl, RData::A("1.2.3.4".parse().unwrap())));
        (Query::query(name, RecordType::A), message)
    }

    #[test]
    fn ttls_decrease_and_entries_expire() {
        let (query, mut message) = response(20);
        let mut cache = ResponseCache::default();
        let now = Instant::now();
        cache.insert(&query, Dnssec::default(), &mut message, now);
        let later = cache.get(&query, Dnssec::default(), now + Duration::from_secs(5)).unwrap();
        assert_eq!(later.answers[0].ttl, 15);
        assert!(cache.get(&query, Dnssec::default(), now + Duration::from_secs(21)).is_none());
        let mut unchecked = Message::query();
        unchecked.metadata.checking_disabled = true;
        assert!(cache.get(&query, Dnssec::of(&unchecked), now).is_none());
    }

    #[test]
    fn ttls_are_capped_and_failures_are_not_cached() {
        let (query, mut message) = response(86400);
        let mut cache = ResponseCache::default();
        let now = Instant::now();
        cache.insert(&query, Dnssec::default(), &mut message, now);
        assert_eq!(message.answers[0].ttl, MAX_TTL);
        assert!(cache.get(&query, Dnssec::default(), now + Duration::from_secs(31)).is_none());
        message.metadata.response_code = ResponseCode::ServFail;
        cache.insert(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, &mut message, now);
        assert!(cache.get(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, now).is_none());
    }

    #[test]
    fn responses_of_any_size_stay_within_the_budget_and_an_entry_in_use_stays() {
        let mut cache = ResponseCache::default();
        let now = Instant::now();
        let (used, mut message) = response(20);
        cache.insert(&used, Dnssec::default(), &mut message, now);
        for number in 0..3000 {
            let name = Name::from_ascii(format!("n{}.example.", number % 2500)).unwrap();
            let strings = [1, 60, 60, 200][number % 4];
            let text = RData::TXT(TXT::new(vec!["x".repeat(250); strings]));
            let mut message = Message::response(1, OpCode::Query);
            message.add_answer(Record::from_rdata(name.clone(), 20, text));
            let query = Query::query(name, RecordType::TXT);
            cache.insert(&query, Dnssec::default(), &mut message, now);
            let cached = cache.get(&query, Dnssec::default(), now).map(|cached| cached.answers);
            assert_eq!(cached, (strings < 200).then_some(message.answers));
            assert!(cache.get(&used, Dnssec::default(), now).is_some());
            let [young, old] = [&cache.young, &cache.old].map(|map| map.values().map(Entry::bytes).sum::<usize>());
            assert!(young == cache.young_bytes && young.max(old) <= GENERATION_BYTES, "{young} and {old} bytes");
        }
    }
}
