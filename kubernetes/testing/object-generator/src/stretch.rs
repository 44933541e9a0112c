//! Stretches one field of an object to any size. The choices are made once, so all sizes give the same kind of object.

use rand::{Rng, seq::IndexedRandom};
use schema::{Object, Shape};
use serde_json::{Value, json};

use crate::{
    ATTEMPTS, Generator,
    slots::{self, Slot},
    values::{self, pick},
};

/// CEL expressions as a prefix, a core and a suffix. The prefix and the suffix are repeated.
const EXPRESSIONS: [[&str; 3]; 10] = [
    ["(", "true", ")"],
    ["!!", "true", ""],
    ["", "true", "||true"],
    ["(", "true", "==true==true==true==true==true==true==true==true)"],
    ["(", "1", "+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1)"],
    ["true?true:", "true", ""],
    ["", "[true]", "[0]"],
    ["[1,2].all(a,", "true", ")"],
    ["", "true", "||a"],
    ["", "true", " ? ,"],
];

pub struct Stretch {
    pub pointer: String,
    form: Form,
}

enum Form {
    /// Copies of an item, in which the values at these pointers differ.
    List {
        item: Value,
        varied: Vec<String>,
    },
    /// Variables whose values each refer to the one before, twice.
    References,
    Map {
        prefix: &'static str,
        value: Value,
    },
    Text([&'static str; 3]),
}

impl Stretch {
    /// One stretch in five is not validated, to produce as many errors as items.
    pub fn choose(generator: &mut Generator, object: &Object) -> Option<Self> {
        let mut slots = generator.slots(object);
        slots.retain(|slot| !slot.pointer.starts_with("/status"));
        let is_preferred: fn(&Slot) -> bool = match generator.rng.random_range(0..8) {
            0..4 if slots.iter().any(is_expression) => is_expression,
            0..5 => |slot| slot.is_set && matches!(slot.field.shape, Shape::List(_)),
            5 => |slot| matches!(slot.field.shape, Shape::List(_)),
            6 => |slot| matches!(slot.field.shape, Shape::Map(_) | Shape::Any),
            _ => |slot| matches!(slot.field.shape, Shape::String),
        };
        if slots.iter().any(is_preferred) {
            slots.retain(is_preferred);
        }
        let allowed = if generator.rng.random_bool(0.2) { usize::MAX } else { generator.errors(object, None) };
        (0..ATTEMPTS).find_map(|_| {
            let slot = slots.choose(&mut generator.rng)?;
            let stretch = Self { pointer: slot.pointer.clone(), form: form(generator, object, slot, allowed)? };
            (stretch.errors(generator, object) <= allowed).then_some(stretch)
        })
    }

    fn errors(&self, generator: &Generator, object: &Object) -> usize {
        let mut small = object.clone();
        self.apply(&mut small, 3);
        generator.errors(&small, None)
    }

    pub fn apply(&self, object: &mut Object, size: usize) {
        let value = match &self.form {
            Form::List { item, varied } => (0..size).map(|index| vary(item, varied, index)).collect(),
            Form::References => {
                let variable = |index: usize| json!({"name": format!("A{}", index + 1), "value": format!("$(A{index})").repeat(2)});
                (0..size).map(variable).collect()
            }
            Form::Map { prefix, value } => (0..size).map(|index| (format!("{prefix}{index}"), value.clone())).collect(),
            Form::Text([prefix, core, suffix]) => {
                let count = (size * 10).div_ceil(prefix.len() + suffix.len());
                format!("{}{core}{}", prefix.repeat(count), suffix.repeat(count)).into()
            }
        };
        slots::set(object, &self.pointer, value);
    }
}

fn is_expression(slot: &Slot) -> bool {
    slot.is_set && matches!(slot.field.shape, Shape::String) && matches!(&*slot.field.name, "expression" | "rule")
}

fn form(generator: &mut Generator, object: &Object, slot: &Slot, allowed: usize) -> Option<Form> {
    let rng = &mut generator.rng;
    let prefix = if rng.random_bool(0.6) { pick(rng, &["a", "example.com/a", "f:a"]) } else { pick(rng, values::ODD) };
    Some(match &slot.field.shape {
        Shape::String if is_expression(slot) => Form::Text(pick(rng, &EXPRESSIONS)),
        Shape::String => Form::Text([pick(rng, &["a", "a/", "é", "$(", "1,", "\n", "\0"]), "a", ""]),
        Shape::Any => Form::Map { prefix, value: json!({}) },
        Shape::Map(map) => Form::Map { prefix, value: values::of_shape(rng, &map.values, 0) },
        Shape::List(_) if slot.field.name == "env" && rng.random() => Form::References,
        Shape::List(_) => {
            let own = object.pointer(&slot.pointer).filter(|_| allowed < usize::MAX).cloned();
            let item = own.unwrap_or_else(|| values::of_field(rng, slot.field, 0)).as_array()?.choose(rng)?.clone();
            let mut varied = Vec::new();
            add_leaves(&item, "", &mut varied);
            // A value may differ between the items if one item stays valid with another value there.
            varied.retain(|leaf| {
                let mut changed = object.clone();
                slots::set(&mut changed, &slot.pointer, json!([item]));
                let before = generator.errors(&changed, None);
                slots::set(&mut changed, &slot.pointer, json!([vary(&item, std::slice::from_ref(leaf), 1)]));
                generator.errors(&changed, None) <= before
            });
            Form::List { item, varied }
        }
        _ => return None,
    })
}

/// Adds the pointers of the strings, and of the numbers that tell items apart.
fn add_leaves(value: &Value, pointer: &str, leaves: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(name, _)| !slots::is_destination(name)) {
                add_leaves(value, &slots::child(pointer, name), leaves);
            }
        }
        Value::Array(items) if !items.is_empty() => add_leaves(&items[0], &format!("{pointer}/0"), leaves),
        Value::String(_) => leaves.push(pointer.to_owned()),
        Value::Number(_) if pointer.is_empty() || pointer.ends_with("ort") => leaves.push(pointer.to_owned()),
        _ => {}
    }
}

/// The item at `index`. The first one is unchanged, because other fields may refer to it.
fn vary(item: &Value, leaves: &[String], index: usize) -> Value {
    let mut item = item.clone();
    for leaf in leaves.iter().filter(|_| index > 0) {
        match item.pointer_mut(leaf) {
            Some(Value::String(text)) => text.push_str(&index.to_string()),
            Some(number) => *number = json!(number.as_i64().unwrap_or(0).saturating_add(index as i64)),
            None => {}
        }
    }
    item
}
