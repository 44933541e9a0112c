//! The [footprint](crate::codec::footprint) of a protobuf body, in which two bytes can stand for a whole object.

use super::decode::{WireReader, WireValue, envelope};
use super::schema;
use crate::codec::MAX_DEPTH;
use crate::codec::footprint::{ENTRY, ITEM, OBJECT, of_json};
use crate::types::{Member, Shape, Type};

/// Estimates the memory of a protobuf body of this type.
pub fn of_protobuf(body: &[u8], of: &Type) -> usize {
    match envelope(body) {
        Ok(envelope) if envelope.content == "application/json" => of_json(envelope.message),
        Ok(envelope) => body.len() + message(envelope.message, of, 0),
        Err(_) => 0,
    }
}

/// The fields of a message, up to the first that is malformed.
fn parts(bytes: &[u8]) -> impl Iterator<Item = (u32, WireValue<'_>)> {
    let mut reader = WireReader { bytes };
    std::iter::from_fn(move || reader.next().ok().flatten())
}

fn message(bytes: &[u8], of: &Type, depth: usize) -> usize {
    if depth > MAX_DEPTH {
        return 0;
    }
    let member = |(number, part): (u32, WireValue<'_>)| match (of.member(number), part) {
        (Some(Member::Embedded(at)), WireValue::Bytes(inner)) => {
            message(inner, &of.embedded[usize::from(at)].1, depth + 1)
        }
        (Some(Member::Field(at)), part) => value(part, &of.fields[usize::from(at)].shape, depth),
        _ => 0,
    };
    parts(bytes).map(member).sum()
}

fn value(part: WireValue<'_>, shape: &Shape, depth: usize) -> usize {
    let WireValue::Bytes(bytes) = part else { return ITEM };
    let each = |shape: &Shape| parts(bytes).map(|(_, part)| value(part, shape, depth)).sum::<usize>();
    match shape {
        Shape::Struct(of) => ITEM + OBJECT + message(bytes, of, depth + 1),
        Shape::List(list) => value(part, &list.items, depth),
        Shape::Map(map) => {
            let values = parts(bytes).filter(|(number, _)| *number == 2);
            ENTRY + values.map(|(_, part)| value(part, &map.values, depth)).sum::<usize>()
        }
        Shape::Any => match parts(bytes).find(|(_, part)| matches!(part, WireValue::Bytes(_))) {
            Some((_, WireValue::Bytes(json))) => ITEM + of_json(json),
            _ => ITEM,
        },
        Shape::Strings => each(&Shape::String),
        Shape::SchemaOrBool | Shape::SchemaOrList | Shape::SchemaOrNames => each(&Shape::Struct(schema())),
        _ => ITEM,
    }
}
