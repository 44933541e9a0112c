//! What other name servers said lately, in bounded memory.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType},
};

/// Answers in each of the two halves.
const HALF: usize = 5000;
/// Nothing is believed for longer.
const LONGEST: u32 = 30;

type Question = (Name, RecordType, DNSClass, Dnssec);

/// The flags of a query that change what a validating resolver responds.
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

/// When the young half is full it becomes the old one, and what was old is forgotten.
#[derive(Default)]
pub struct Memory {
    young: HashMap<Question, Remembered>,
    old: HashMap<Question, Remembered>,
}

#[derive(Clone)]
struct Remembered {
    answer: Message,
    since: Instant,
    until: Instant,
}

fn question(query: &Query, secure: Dnssec) -> Question {
    (query.name().to_lowercase(), query.query_type(), query.query_class(), secure)
}

impl Memory {
    /// The answer with what is left of its records' lives.
    pub fn recall(&mut self, query: &Query, secure: Dnssec, now: Instant) -> Option<Message> {
        let question = question(query, secure);
        if let Some(remembered) = self.old.remove(&question) {
            self.keep(question.clone(), remembered);
        }
        let remembered = self.young.get(&question).filter(|remembered| remembered.until > now)?;
        let mut answer = remembered.answer.clone();
        let age = u32::try_from(now.duration_since(remembered.since).as_secs()).unwrap_or(u32::MAX);
        records(&mut answer).for_each(|record| record.ttl = record.ttl.saturating_sub(age));
        Some(answer)
    }

    pub fn remember(&mut self, query: &Query, secure: Dnssec, answer: &mut Message, now: Instant) {
        records(answer).for_each(|record| record.ttl = record.ttl.min(LONGEST));
        let seconds = life(answer);
        if seconds > 0 {
            let until = now + Duration::from_secs(seconds.into());
            self.keep(question(query, secure), Remembered { answer: answer.clone(), since: now, until });
        }
    }

    fn keep(&mut self, question: Question, remembered: Remembered) {
        if self.young.len() >= HALF {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(question, remembered);
    }
}

fn records(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
}

/// For how many seconds an answer holds; 0 for what must be asked again.
fn life(answer: &Message) -> u32 {
    let known = matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    if !known || answer.metadata.truncation {
        return 0;
    }
    if !answer.answers.is_empty() {
        return answer.answers.iter().map(|record| record.ttl).min().unwrap_or(0);
    }
    // How long a name is missing stands in its zone's start of authority.
    let missing = answer.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(authority) => Some(record.ttl.min(authority.minimum)),
        _ => None,
    });
    missing.min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::OpCode;

    use super::*;

    fn answer(ttl: u32) -> (Query, Message) {
        let name = Name::from_ascii("example.org.").unwrap();
        let mut message = Message::response(1, OpCode::Query);
        message.add_answer(Record::from_rdata(name.clone(), ttl, RData::A("1.2.3.4".parse().unwrap())));
        (Query::query(name, RecordType::A), message)
    }

    #[test]
    fn records_age_and_end() {
        let (query, mut message) = answer(20);
        let (mut memory, now) = (Memory::default(), Instant::now());
        memory.remember(&query, Dnssec::default(), &mut message, now);
        let later = memory.recall(&query, Dnssec::default(), now + Duration::from_secs(5)).unwrap();
        assert_eq!(later.answers[0].ttl, 15);
        assert!(memory.recall(&query, Dnssec::default(), now + Duration::from_secs(21)).is_none());
        let mut unchecked = Message::query();
        unchecked.metadata.checking_disabled = true;
        assert!(memory.recall(&query, Dnssec::of(&unchecked), now).is_none());
    }

    #[test]
    fn no_answer_is_believed_for_long_and_failures_not_at_all() {
        let (query, mut message) = answer(86400);
        let (mut memory, now) = (Memory::default(), Instant::now());
        memory.remember(&query, Dnssec::default(), &mut message, now);
        assert_eq!(message.answers[0].ttl, LONGEST);
        assert!(memory.recall(&query, Dnssec::default(), now + Duration::from_secs(31)).is_none());
        message.metadata.response_code = ResponseCode::ServFail;
        memory.remember(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, &mut message, now);
        assert!(memory.recall(&query, Dnssec { records_wanted: true, ..Dnssec::default() }, now).is_none());
    }
}
