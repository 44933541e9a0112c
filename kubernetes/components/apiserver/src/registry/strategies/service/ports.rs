//! The node port allocator: a bitmap with upstream's key and format.
//!
//! The bitmap is written in the same transaction as the Service, so no failure can make them diverge.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use rand::Rng;
use schema::{Encoding, Object, ObjectExt, Strictness};
use serde_json::json;

use crate::{
    api::Status,
    registry::Registry,
    storage::{At, Companion, value},
};

/// The reason why a port cannot be allocated.
#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("provided port is already allocated")]
    Allocated,
    #[error("provided port is not in the valid range. The range of valid ports is {0}-{1}")]
    Outside(u16, u16),
    #[error("range is full")]
    Full,
}

pub struct Bitmap {
    key: Bytes,
    /// The revision of the last write; 0 if the key does not exist.
    pub revision: i64,
    /// This server's range, which may differ from the stored one.
    range: (u16, u16),
    pub ports: BTreeSet<u16>,
}

impl Bitmap {
    pub async fn read(registry: &Registry, at: At) -> Result<Bitmap, Status> {
        let key = registry.storage.key("ranges/servicenodeports");
        let stored = registry.storage.get(&key, at).await?.0;
        let ports = stored.as_ref().and_then(|stored| decode(&stored.value)).unwrap_or_default();
        let revision = stored.map_or(0, |stored| stored.revision);
        Ok(Bitmap { key: key.into(), revision, range: registry.config.node_ports, ports })
    }

    pub fn covers(&self, port: u16) -> bool {
        (self.range.0..=self.range.1).contains(&port)
    }

    /// The write of this bitmap, conditional on no change since it was read.
    pub fn to_write(&self) -> Companion {
        Companion { key: self.key.clone(), revision: self.revision, value: Some(encode(self.range, &self.ports)) }
    }

    /// Allocates the requested ports, and a free port for each `None`. An error includes the index in `wanted`.
    pub fn choose(mut self, wanted: &[Option<u16>]) -> Result<Vec<u16>, (usize, AllocationError)> {
        let mut chosen = Vec::new();
        let requested = wanted.iter().flatten().copied().collect();
        for (index, port) in wanted.iter().enumerate() {
            let port = match *port {
                Some(port) if self.covers(port) => port,
                Some(_) => return Err((index, AllocationError::Outside(self.range.0, self.range.1))),
                None => self.free(&requested).ok_or((index, AllocationError::Full))?,
            };
            if !self.ports.insert(port) {
                return Err((index, AllocationError::Allocated));
            }
            chosen.push(port);
        }
        Ok(chosen)
    }

    /// Like [`choose`](Self::choose), for a dry run.
    pub fn choose_dry_run(&self, wanted: &[Option<u16>]) -> Result<Vec<u16>, (usize, AllocationError)> {
        let mut tried: Vec<u16> = Vec::new();
        for (index, port) in wanted.iter().enumerate() {
            tried.push(match port {
                None => tried.iter().max().map_or(DRY_RUN_FIRST_PORT, |last| last.saturating_add(1)),
                Some(port) if tried.contains(port) || self.ports.contains(port) => {
                    return Err((index, AllocationError::Allocated));
                }
                Some(port) => *port,
            });
        }
        Ok(tried)
    }

    /// Picks a random port that is neither allocated nor requested. The static band at the bottom is used last.
    fn free(&self, requested: &BTreeSet<u16>) -> Option<u16> {
        let (first, last) = self.range;
        let size = last.checked_sub(first)?.saturating_add(1);
        let low = first + if size <= 16 { 0 } else { (size / 32).clamp(16, 128) };
        let start = rand::rng().random_range(low..=last);
        let mut ports = (start..=last).chain(low..start).chain(first..low);
        ports.find(|port| !self.ports.contains(port) && !requested.contains(port))
    }
}

/// The first of the placeholder ports that upstream returns in a dry run. It is above the default range.
const DRY_RUN_FIRST_PORT: u16 = 32769;

/// The data is one big-endian number whose lowest bit stands for the first port of the stored range.
fn decode(stored: &[u8]) -> Option<BTreeSet<u16>> {
    let object: Object = if value::is_json(stored) {
        serde_json::from_slice(stored).ok()?
    } else {
        let of = schema::builtin("core/v1.RangeAllocation")?;
        schema::decode(stored, &of, Encoding::Protobuf, Strictness::Ignore).ok()?.object
    };
    let first: u16 = object.text("/range").split('-').next()?.parse().ok()?;
    let data = STANDARD.decode(object.text("/data")).ok()?;
    let bits = data.iter().rev().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
    Some((first..=u16::MAX).zip(bits).filter_map(|(port, is_set)| is_set.then_some(port)).collect())
}

/// The stored range is this server's, widened to hold the ports that a server with another range has allocated.
fn encode((first, last): (u16, u16), ports: &BTreeSet<u16>) -> Bytes {
    let first = ports.first().map_or(first, |lowest| first.min(*lowest));
    let last = ports.last().map_or(last, |highest| last.max(*highest));
    let mut data = Vec::<u8>::new();
    for bit in ports.iter().map(|port| usize::from(port - first)) {
        data.resize(bit / 8 + 1, 0);
        data[bit / 8] |= 1 << (bit % 8);
    }
    data.reverse();
    value::encode(&json!({
        "kind": "RangeAllocation", "apiVersion": "v1", "metadata": {},
        "range": format!("{first}-{last}"), "data": STANDARD.encode(data),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmap_is_a_big_endian_integer() {
        let stored = encode((30000, 32767), &[30000, 30009].into());
        let object: Object = serde_json::from_slice(&stored).unwrap();
        assert_eq!(STANDARD.decode(object.text("/data")).unwrap(), [2, 1]);
        assert_eq!(decode(&stored), Some([30000, 30009].into()));
    }

    #[test]
    fn the_stored_range_is_widened_only_for_ports_outside_it() {
        for (ports, range) in [
            (vec![], "30000-32767"),
            (vec![30080], "30000-32767"),
            (vec![80, 30080], "80-32767"),
            (vec![30080, 65535], "30000-65535"),
        ] {
            let ports = BTreeSet::from_iter(ports);
            let stored = encode((30000, 32767), &ports);
            assert_eq!(serde_json::from_slice::<Object>(&stored).unwrap()["range"], range);
            assert_eq!(decode(&stored), Some(ports));
        }
    }

    #[test]
    fn every_port_of_a_small_range_is_chosen_once() {
        for size in [1, 15, 16, 17] {
            let bitmap = || Bitmap { key: Bytes::new(), revision: 0, range: (1, size), ports: BTreeSet::new() };
            let mut wanted = vec![None; usize::from(size) - 1];
            wanted.push(Some(size));
            let chosen: BTreeSet<u16> = bitmap().choose(&wanted).unwrap().into_iter().collect();
            assert_eq!(chosen, (1..=size).collect());
            wanted.push(None);
            assert!(matches!(bitmap().choose(&wanted), Err((_, AllocationError::Full))));
        }
    }
}
