//! Generates structural schemas, and revisions of them.

use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{random::Random, values};

pub const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
pub const EMBEDDED: &str = "x-kubernetes-embedded-resource";
pub const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub const LIST_TYPE: &str = "x-kubernetes-list-type";
pub const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const RULES: &str = "x-kubernetes-validations";

const NAMES: [&str; 12] = ["a", "b", "c", "a", "b", "c", "d", "x-y", "a.b", "metadata", "kind", "é/~"];

/// Where in the schema a node is.
#[derive(Clone, Copy)]
struct Place {
    /// The number of levels that may follow.
    depth: usize,
    /// Whether an old value can be found, which transition rules need.
    is_correlatable: bool,
}

pub fn root(random: &mut Random) -> Value {
    let place = Place { depth: 2 + random.below(2), is_correlatable: true };
    let mut spec = if random.percent(75) { object(random, place) } else { node(random, place) };
    if random.percent(10) && spec.get("default").is_none() {
        add_default(random, &mut spec);
    }
    let mut root = json!({"type": "object", "properties": {"spec": spec}});
    root["properties"]["status"] = node(random, Place { depth: 2, ..place });
    if random.percent(20) {
        root["properties"]["data"] = node(random, Place { depth: 1, ..place });
    }
    if random.percent(30) {
        root["properties"]["metadata"] = json!({"type": "object"});
        root["properties"]["kind"] = json!({"type": "string"});
        root["properties"]["apiVersion"] = json!({"type": "string"});
    }
    if random.percent(10) {
        root[PRESERVE] = true.into();
    }
    root
}

fn node(random: &mut Random, place: Place) -> Value {
    let mut schema = match if place.depth == 0 { random.below(8) } else { random.below(22) } {
        0..=5 => scalar(random),
        6 => json!({PRESERVE: true}),
        7 => random.item(&json!([
            {"type": "object"}, {"type": "object", PRESERVE: true}, {"type": "object", "additionalProperties": true},
            {"type": "object", PRESERVE: true, MAP_TYPE: "atomic"}, {"type": "object", "additionalProperties": false},
            {"type": "object", PRESERVE: true, EMBEDDED: true},
        ])),
        8..=11 => object(random, place),
        12..=14 => map(random, place),
        15..=19 => list(random, place),
        20 => json!({PRESERVE: true, "properties": properties(random, place)}),
        _ => embedded(random, place),
    };
    if random.percent(12) {
        schema["nullable"] = true.into();
    }
    if random.percent(12) {
        add_default(random, &mut schema);
    } else if random.percent(10) {
        add_rule(random, &mut schema, place);
    }
    schema
}

fn scalar(random: &mut Random) -> Value {
    let (mut schema, constraints) = match random.below(10) {
        0..=3 => (
            json!({"type": "string"}),
            json!([
                {"enum": ["a", "b", "<&>"]}, {"maxLength": 3}, {"minLength": 1}, {"pattern": "^[a-c]*$"},
                {"format": "date-time"}, {"format": "byte"}, {"format": "ipv4"}, {"format": "duration"},
                {"format": "unheard-of"}, {"not": {"enum": ["c"]}}, {"anyOf": [{"maxLength": 1}, {"pattern": "&"}]},
            ]),
        ),
        4..=6 => (
            json!({"type": "integer"}),
            json!([
                {"format": "int32"}, {"format": "int64"}, {"minimum": 0}, {"maximum": 7, "exclusiveMaximum": true},
                {"multipleOf": 2}, {"enum": [1, 2, 3]}, {"oneOf": [{"minimum": 2}, {"maximum": 2}]},
                {"maximum": 9_007_199_254_740_992_i64},
            ]),
        ),
        7 => (
            json!({"type": "number"}),
            json!([
                {"format": "double"}, {"format": "float"}, {"minimum": 0.5}, {"maximum": 2.5}, {"multipleOf": 0.1},
                {"multipleOf": 1.5}, {"enum": [1, 2.5, 3]}, {"minimum": 0, "exclusiveMinimum": true},
            ]),
        ),
        8 => return json!({"type": "boolean"}),
        _ => (
            json!({INT_OR_STRING: true}),
            json!([{"anyOf": [{"type": "integer"}, {"type": "string"}]}, {"pattern": "^[a-c]*$"}, {"minimum": 1}]),
        ),
    };
    if random.percent(45) {
        extend(&mut schema, random.item(&constraints));
    }
    schema
}

fn extend(schema: &mut Value, more: Value) {
    if let (Value::Object(schema), Value::Object(more)) = (schema, more) {
        schema.extend(more);
    }
}

fn properties(random: &mut Random, place: Place) -> Value {
    let below = Place { depth: place.depth.saturating_sub(1), ..place };
    Value::Object((0..2 + random.below(3)).map(|_| (random.pick(&NAMES).to_owned(), node(random, below))).collect())
}

fn object(random: &mut Random, place: Place) -> Value {
    let mut schema = json!({"type": "object", "properties": properties(random, place)});
    let names = schema.map("/properties").into_iter().flatten().map(|(name, _)| name.clone());
    let names: Vec<String> = names.filter(|name| name != "metadata").chain(["a".to_owned()]).collect();
    let first = &names[0];
    let second = &names[1.min(names.len() - 1)];
    let extras = json!([
        {PRESERVE: true}, {PRESERVE: true}, {MAP_TYPE: "atomic"}, {MAP_TYPE: "granular"}, {"required": [first]},
        {"additionalProperties": true}, {"maxProperties": 3}, {"minProperties": 1},
        {"anyOf": [{"required": [first]}, {"required": [second]}]},
        {"allOf": [{"properties": {first: {"maxLength": 2, "maximum": 5, "maxItems": 2}}}]},
    ]);
    for _ in 0..2 {
        if random.percent(25) {
            extend(&mut schema, random.item(&extras));
        }
    }
    schema
}

fn map(random: &mut Random, place: Place) -> Value {
    let values = node(random, Place { depth: place.depth - 1, ..place });
    let mut schema = json!({"type": "object", "additionalProperties": values});
    if random.percent(25) {
        extend(&mut schema, random.item(&json!([{MAP_TYPE: "atomic"}, {PRESERVE: true}, {"maxProperties": 2}])));
    }
    schema
}

fn embedded(random: &mut Random, place: Place) -> Value {
    let spec = node(random, Place { depth: place.depth - 1, ..place });
    let mut schema = json!({"type": "object", EMBEDDED: true, "properties": {"spec": spec}});
    if random.percent(30) {
        schema[PRESERVE] = true.into();
    }
    if random.percent(30) {
        schema["properties"]["kind"] = json!({"type": "string", "default": "Pod"});
        let name = json!({"type": "string", "default": "unnamed"});
        schema["properties"]["metadata"] = json!({"type": "object", "properties": {"name": name}});
    }
    schema
}

fn list(random: &mut Random, place: Place) -> Value {
    let below = Place { depth: place.depth - 1, is_correlatable: false };
    let mut schema = match random.below(20) {
        0..=5 => json!({"items": node(random, below)}),
        6 => json!({"items": node(random, below), LIST_TYPE: "atomic"}),
        7..=10 => json!({"items": scalar(random), LIST_TYPE: "set"}),
        11 => json!({"items": {"type": "object", MAP_TYPE: "atomic", PRESERVE: true}, LIST_TYPE: "set"}),
        _ => {
            let mut items = object(random, Place { depth: place.depth - 1, ..place });
            items["properties"]["name"] = scalar(random);
            items["required"] = json!(["name"]);
            let mut keys = vec!["name"];
            if random.percent(30) {
                items["properties"]["zone"] = json!({"type": "string", "default": random.pick(&["a", "<&>"])});
                keys.insert(0, "zone");
            }
            json!({"items": items, LIST_TYPE: "map", LIST_KEYS: keys})
        }
    };
    schema["type"] = "array".into();
    if random.percent(30) {
        extend(
            &mut schema,
            random.item(&json!([{PRESERVE: true}, {PRESERVE: true}, {"maxItems": 3}, {"minItems": 1}])),
        );
    }
    schema
}

fn add_default(random: &mut Random, schema: &mut Value) {
    // A default must satisfy the rules below it, which the generator cannot evaluate.
    if !schema.to_string().contains(RULES) {
        schema["default"] = values::plain(random, schema);
    }
}

fn add_rule(random: &mut Random, schema: &mut Value, place: Place) {
    let has =
        |name: &str| schema["properties"][name].get("type").is_some_and(|kind| kind != "array" && kind != "object");
    let (rule, transition) = match schema.text("/type") {
        "integer" => ("self != 7", "self >= oldSelf"),
        "number" => ("self < 7.0", "self >= oldSelf"),
        "boolean" => ("self || !self", "self || !oldSelf"),
        "string" if schema.get("format").is_none() => ("self != 'c'", "oldSelf != 'a' || self == 'a'"),
        "array" if schema["items"].get("type").is_some() => ("self.size() < 3", "self.size() >= oldSelf.size()"),
        "object" if has("a") && has("b") => ("has(self.a) || !has(self.b)", "has(self.a) || !has(oldSelf.a)"),
        _ => return,
    };
    schema[RULES] = json!([{"rule": if place.is_correlatable && random.percent(50) { transition } else { rule }}]);
}

/// Changes a schema as a new release of an operator would, so that stored objects may no longer fit it.
pub fn revise(random: &mut Random, schema: &mut Value) {
    let keys = schema.items("/required").to_vec();
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        for (name, property) in properties {
            if !["metadata", "kind", "apiVersion", "zone"].contains(&name.as_str()) && !keys.contains(&json!(name)) {
                revise_node(random, property);
            }
        }
    }
    if let Some(values) = schema.get_mut("additionalProperties").filter(|values| values.is_object()) {
        revise_node(random, values);
    }
    if let Some(items) = schema.get_mut("items") {
        revise(random, items);
    }
}

fn revise_node(random: &mut Random, schema: &mut Value) {
    // The default would have to follow the change.
    if schema.get("default").is_some() {
        return;
    }
    revise(random, schema);
    if !random.percent(30) {
        return;
    }
    let changes = match schema.text("/type") {
        "string" => json!([{"maxLength": 0}, {"enum": ["a", "b"]}]),
        "integer" | "number" => json!([{"maximum": 2}, {"minimum": 2}]),
        "array" if schema.get(LIST_TYPE).is_none() && schema["items"]["type"] == "string" => {
            json!([{LIST_TYPE: "set"}])
        }
        "array" if schema[LIST_TYPE] == "set" => json!([{LIST_TYPE: "atomic"}]),
        "array" => json!([{"maxItems": 1}]),
        "object" if schema.get("properties").is_some() && random.percent(30) => {
            schema["properties"]["added"] = json!({"type": "integer", "default": 1});
            return;
        }
        "object" => json!([{MAP_TYPE: "atomic"}, {MAP_TYPE: "granular"}, {"maxProperties": 1}]),
        _ => return,
    };
    extend(schema, random.item(&changes));
}
