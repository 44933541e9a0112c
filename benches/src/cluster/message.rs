//! The few fields of Kubernetes' protobuf messages that the benchmark reads and writes.

use std::time::Duration;

use prost::encoding::{WireType, encode_key, encode_varint};

use crate::wire::protobuf::{all, bytes, number};

const MAGIC: &[u8] = b"k8s\0";

/// The field at a path of field numbers, or nothing.
fn field<'a>(message: &'a [u8], path: &[u32]) -> &'a [u8] {
    path.iter().try_fold(message, |message, number| bytes(message, *number)).unwrap_or_default()
}

fn text<'a>(message: &'a [u8], path: &[u32]) -> &'a str {
    std::str::from_utf8(field(message, path)).unwrap_or_default()
}

/// Whether a status has the condition Ready with the value True. `conditions` is the number of that field.
fn is_ready(status: &[u8], conditions: u32) -> bool {
    all(status, conditions).any(|condition| field(condition, &[1]) == b"Ready" && field(condition, &[2]) == b"True")
}

/// An object or a list, without its envelope. Which methods make sense depends on its kind.
#[derive(Clone, Copy)]
pub struct Object<'a>(&'a [u8]);

impl<'a> Object<'a> {
    pub fn unwrap(envelope: &'a [u8]) -> Option<Object<'a>> {
        Some(Object(field(envelope.strip_prefix(MAGIC)?, &[2])))
    }

    pub fn metadata(self) -> &'a [u8] {
        field(self.0, &[1])
    }

    pub fn name(self) -> &'a str {
        text(self.0, &[1, 1])
    }

    pub fn namespace(self) -> &'a str {
        text(self.0, &[1, 3])
    }

    pub fn uid(self) -> &'a str {
        text(self.0, &[1, 5])
    }

    pub fn version(self) -> &'a str {
        text(self.0, &[1, 6])
    }

    pub fn is_terminating(self) -> bool {
        !field(self.0, &[1, 9]).is_empty()
    }

    pub fn ends_initial_events(self) -> bool {
        all(self.metadata(), 12).any(|annotation| field(annotation, &[1]) == b"k8s.io/initial-events-end")
    }

    pub fn list_version(self) -> &'a str {
        text(self.0, &[1, 2])
    }

    pub fn list_items(self) -> impl Iterator<Item = Object<'a>> {
        all(self.0, 2).map(Object)
    }

    pub fn status_code(self) -> u16 {
        number(self.0, 6).try_into().unwrap_or_default()
    }

    pub fn status_message(self) -> &'a str {
        text(self.0, &[3])
    }

    pub fn pod_is_ready(self) -> bool {
        is_ready(field(self.0, &[3]), 2)
    }

    /// The resource and the name of each Secret and ConfigMap in the pod's volumes, and of the Secrets in its variables.
    pub fn pod_volume_objects(self) -> Vec<(&'static str, &'a str)> {
        let mut objects = Vec::new();
        for source in all(field(self.0, &[2]), 1).map(|volume| field(volume, &[2])) {
            objects.extend([("secrets", text(source, &[6, 1])), ("configmaps", text(source, &[19, 1, 1]))]);
            objects.extend(all(field(source, &[26]), 1).map(|projected| ("configmaps", text(projected, &[3, 1, 1]))));
        }
        let variables = all(field(self.0, &[2]), 2).flat_map(|container| all(container, 7));
        objects.extend(variables.map(|variable| ("secrets", text(variable, &[3, 4, 1, 1]))));
        objects.retain(|(_, name)| !name.is_empty());
        objects.dedup();
        objects
    }

    /// The name and the image of each container.
    pub fn pod_containers(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        all(field(self.0, &[2]), 2).map(|container| (text(container, &[1]), text(container, &[2])))
    }

    pub fn node_is_ready(self) -> bool {
        is_ready(field(self.0, &[3]), 4)
    }

    /// Whether pods can be scheduled to the node: it is ready, and has a pod range and no taint.
    pub fn node_is_usable(self) -> bool {
        self.node_is_ready() && !self.node_pod_range().is_empty() && field(self.0, &[2, 5]).is_empty()
    }

    pub fn node_pod_range(self) -> &'a str {
        text(self.0, &[2, 1])
    }

    pub fn deployment_ready_replicas(self) -> usize {
        number(field(self.0, &[3]), 7).try_into().unwrap_or_default()
    }

    pub fn slice_ready_endpoints(self) -> usize {
        all(self.0, 2).filter(|endpoint| number(field(endpoint, &[2]), 1) == 1).count()
    }
}

/// Cuts the body of a watch into events. Each is preceded by its length.
#[derive(Default)]
pub struct Frames {
    buffer: Vec<u8>,
    consumed: usize,
}

impl Frames {
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(chunk);
    }

    /// The next event's type and object.
    pub fn next_event(&mut self) -> Option<(&str, Object<'_>)> {
        if self.consumed == self.buffer.len() {
            // Most of a hundred thousand watches are idle, and then need no buffer.
            *self = Frames::default();
        }
        let (length, rest) = self.buffer[self.consumed..].split_first_chunk()?;
        let event = rest.get(..u32::from_be_bytes(*length) as usize)?;
        self.consumed += length.len() + event.len();
        Some((text(event, &[1]), Object::unwrap(field(event, &[2, 1])).unwrap_or(Object(&[]))))
    }
}

/// A message whose fields are all texts or messages.
fn encode(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, value) in fields {
        encode_key(*number, WireType::LengthDelimited, &mut message);
        encode_varint(value.len() as u64, &mut message);
        message.extend_from_slice(value);
    }
    message
}

fn with_number(mut message: Vec<u8>, number: u32, value: u64) -> Vec<u8> {
    encode_key(number, WireType::Varint, &mut message);
    encode_varint(value, &mut message);
    message
}

fn envelope(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let types = encode(&[(1, api_version.as_bytes()), (2, kind.as_bytes())]);
    [MAGIC, &encode(&[(1, &types), (2, object)])].concat()
}

pub fn new_lease_metadata(node: &str, node_uid: &str) -> Vec<u8> {
    let owner = encode(&[(1, b"Node"), (3, node.as_bytes()), (4, node_uid.as_bytes()), (5, b"v1")]);
    encode(&[(1, node.as_bytes()), (3, b"kube-node-lease"), (13, &owner)])
}

/// A node's Lease of 40 s, renewed at `now` since 1970.
pub fn lease(metadata: &[u8], node: &str, now: Duration) -> Vec<u8> {
    let time = with_number(with_number(Vec::new(), 1, now.as_secs()), 2, u64::from(now.subsec_micros()) * 1000);
    let spec = with_number(encode(&[(1, node.as_bytes()), (4, &time)]), 2, 40);
    envelope("coordination.k8s.io/v1", "Lease", &encode(&[(1, metadata), (2, &spec)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_the_same_however_the_body_is_cut() {
        let frame = |kind: &str, name: &str| {
            let object = lease(&new_lease_metadata(name, "uid"), name, Duration::ZERO);
            let event = encode(&[(1, kind.as_bytes()), (2, &encode(&[(1, &object)]))]);
            [&u32::try_from(event.len()).unwrap().to_be_bytes()[..], &event].concat()
        };
        let body = [frame("ADDED", "a"), frame("DELETED", "b")].concat();
        for size in 1..=body.len() {
            let mut frames = Frames::default();
            let mut seen = Vec::new();
            for chunk in body.chunks(size) {
                frames.push(chunk);
                while let Some((kind, object)) = frames.next_event() {
                    seen.push(format!("{kind} {}/{}", object.namespace(), object.name()));
                }
            }
            assert_eq!(seen, ["ADDED kube-node-lease/a", "DELETED kube-node-lease/b"], "chunks of {size}");
            assert_eq!(frames.buffer.capacity(), 0);
        }
    }

    #[test]
    fn a_pod_names_the_objects_of_its_volumes() {
        let nest = |path: &[u32], name: &str| {
            path.iter().rfold(name.as_bytes().to_vec(), |inner, number| encode(&[(*number, &inner)]))
        };
        let volumes = [nest(&[1, 2, 6, 1], "key"), nest(&[1, 2, 19, 1, 1], "settings"), nest(&[1, 2, 1, 1], "/host")];
        let variables = nest(&[2, 7, 3, 4, 1, 1], "password").repeat(2);
        let pod = encode(&[(2, &[volumes.concat(), nest(&[1, 2, 26, 1, 3, 1, 1], "ca"), variables].concat())]);
        let expected = [("secrets", "key"), ("configmaps", "settings"), ("configmaps", "ca"), ("secrets", "password")];
        assert_eq!(Object(&pod).pod_volume_objects(), expected);
    }
}
