//! All versions in order of revisions, although `data` is sorted by key.
//!
//! A window of events is sorted by key, and its versions are read into a buffer. What does not fit into the buffer is read
//! when it is visited, so memory is bounded whatever the size of the values.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use proto::{Revision, mvccpb::KeyValue};

use super::Export;
use crate::{
    db::{DATA, EVENTS},
    error::StorageError,
    keys,
    lookup::Lookup,
    record::Kind,
};

const WINDOW_EVENTS: usize = 4096;
const WINDOW_KEY_BYTES: usize = 1 << 20;
/// The buffer takes no further version once it has this size.
const BUFFER_BYTES: usize = 8 << 20;

impl Export<'_> {
    /// [`Export::each_version`], with each version as an encoded [`KeyValue`].
    pub fn each_encoded_version<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(Revision, Kind, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut reader = Reader::new(self);
        let mut from = Some(Revision::default());
        while let Some(begin) = from.take() {
            let mut window = Vec::new();
            let mut key_bytes = 0;
            self.db.each_event_at(Some(&self.point), begin, i64::MAX, |at, event| {
                if window.len() == WINDOW_EVENTS || key_bytes >= WINDOW_KEY_BYTES {
                    from = Some(at);
                    return Ok(false);
                }
                key_bytes += event.key.len();
                let data_key = keys::data_key(&event.key, at);
                window.push(Version { at, kind: event.kind, key: event.key, data_key, buffered: None });
                Ok(true)
            })?;
            reader.fill_buffer(&mut window)?;
            for version in &window {
                visit(version.at, version.kind, reader.encoded(version)?)?;
            }
        }
        Ok(())
    }

    /// Appends a version as an encoded [`KeyValue`]. `record` is what `data` holds of it.
    fn encode(&self, version: &Version, record: Option<&[u8]>, out: &mut Vec<u8>) -> Result<(), StorageError> {
        let payload = record.map(|record| self.db.open_version(&version.data_key, record)).transpose()?.flatten();
        if payload.is_none() && version.kind == Kind::Put {
            return Err(self.db.damaged(EVENTS, &keys::event_key(version.at), "the version of a put is missing"));
        }
        // The key is the first field, and a record holds the others.
        KeyValue { key: version.key.clone(), ..Default::default() }.encode_raw(out);
        out.extend_from_slice(payload.unwrap_or_default());
        Ok(())
    }

    /// [`Export::encode`] with a get.
    fn get(&self, version: &Version, out: &mut Vec<u8>) -> Result<(), StorageError> {
        let record = match version.kind {
            Kind::Put => self.point.get_pinned_cf(self.db.cf(DATA), &version.data_key).map_err(|e| self.db.error(e))?,
            Kind::Delete => None,
        };
        self.encode(version, record.as_deref(), out)
    }
}

struct Version {
    at: Revision,
    kind: Kind,
    key: Bytes,
    data_key: Vec<u8>,
    /// Its place in the buffer.
    buffered: Option<Range<usize>>,
}

struct Reader<'a> {
    export: &'a Export<'a>,
    lookup: Lookup<'a>,
    buffer: Vec<u8>,
    /// The last version that was not in the buffer.
    single: Vec<u8>,
}

impl<'a> Reader<'a> {
    fn new(export: &'a Export<'a>) -> Self {
        Reader { export, lookup: Lookup::new(export.db, || export.uncached()), buffer: Vec::new(), single: Vec::new() }
    }

    /// Reads the puts of a window in key order, as many as fit.
    fn fill_buffer(&mut self, window: &mut [Version]) -> Result<(), StorageError> {
        let mut puts: Vec<&mut Version> = window.iter_mut().filter(|version| version.kind == Kind::Put).collect();
        puts.sort_by(|a, b| a.data_key.cmp(&b.data_key));
        self.buffer.clear();
        for version in puts {
            let begin = self.buffer.len();
            if begin >= BUFFER_BYTES {
                break;
            }
            self.export.encode(version, self.lookup.record(&version.data_key)?, &mut self.buffer)?;
            version.buffered = Some(begin..self.buffer.len());
        }
        Ok(())
    }

    fn encoded(&mut self, version: &Version) -> Result<&[u8], StorageError> {
        if let Some(place) = &version.buffered {
            return Ok(&self.buffer[place.clone()]);
        }
        self.single.clear();
        self.export.get(version, &mut self.single)?;
        Ok(&self.single)
    }
}
