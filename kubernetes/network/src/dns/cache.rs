//! A bounded cache of upstream DNS responses.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType},
};

use super::metrics::CacheEntry;

/// The number of responses in each of the two generations.
const GENERATION_SIZE: usize = 5000;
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
}

struct Entry {
    response: Message,
    since: Instant,
    until: Instant,
    counted: CacheEntry,
}

fn cache_key(query: &Query, dnssec: Dnssec) -> CacheKey {
    (query.name().to_lowercase(), query.query_type(), query.query_class(), dnssec)
}

impl ResponseCache {
    /// Returns the cached response, with its TTLs reduced by its age.
    pub fn get(&mut self, query: &Query, dnssec: Dnssec, now: Instant) -> Option<Message> {
        let cache_key = cache_key(query, dnssec);
        if let Some(entry) = self.old.remove(&cache_key) {
            self.insert_young(cache_key.clone(), entry);
        }
        let entry = self.young.get(&cache_key).filter(|entry| entry.until > now)?;
        entry.counted.hit();
        let mut response = entry.response.clone();
        let age = u32::try_from(now.duration_since(entry.since).as_secs()).unwrap_or(u32::MAX);
        records(&mut response).for_each(|record| record.ttl = record.ttl.saturating_sub(age));
        Some(response)
    }

    pub fn insert(&mut self, query: &Query, dnssec: Dnssec, response: &mut Message, now: Instant) {
        records(response).for_each(|record| record.ttl = record.ttl.min(MAX_TTL));
        let seconds = cache_ttl(response);
        if seconds > 0 {
            let until = now + Duration::from_secs(seconds.into());
            let counted = CacheEntry::new(response.answers.is_empty());
            let entry = Entry { response: response.clone(), since: now, until, counted };
            self.insert_young(cache_key(query, dnssec), entry);
        }
    }

    fn insert_young(&mut self, cache_key: CacheKey, entry: Entry) {
        if self.young.len() >= GENERATION_SIZE {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(cache_key, entry);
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
    use hickory_proto::op::OpCode;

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
        let (mut cache, now) = (ResponseCache::default(), Instant::now());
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
        let (mut cache, now) = (ResponseCache::default(), Instant::now());
        cache.insert(&query, Dnssec::default(), &mut message, now);
        assert_eq!(message.answers[0].ttl, MAX_TTL);
        assert!(cache.get(&query, Dnssec::default(), now + Duration::from_secs(31)).is_none());
        message.metadata.response_code = ResponseCode::ServFail;
        cache.insert(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, &mut message, now);
        assert!(cache.get(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, now).is_none());
    }
}
