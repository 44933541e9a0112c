//! Generates values for a schema. They come from small pools, so that managers often write the same fields.

use schema::ObjectExt;
use serde_json::{Map, Value, json};

use crate::{
    random::Random,
    schemas::{EMBEDDED, INT_OR_STRING, LIST_KEYS, LIST_TYPE, PRESERVE},
};

const KEYS: [&str; 14] =
    ["a", "b", "c", "a", "b", "c", "a", "b", "", ".", "f:a", "k:{\"a\":1}", "<é\u{2028}/~>", "metadata"];

/// Returns a value that is meant to be valid and to have no unknown fields, for a default.
pub fn plain(random: &mut Random, schema: &Value) -> Value {
    Values { random, odd_percent: 0 }.of(schema)
}

/// Returns a value for a request. Some have unknown fields, nulls, extreme numbers or wrong types.
pub fn any(random: &mut Random, schema: &Value) -> Value {
    let odd_percent = random.pick(&[1, 1, 4, 12]);
    Values { random, odd_percent }.of(schema)
}

/// Returns a value without a schema.
pub fn free(random: &mut Random) -> Value {
    Values { random, odd_percent: 4 }.free(2)
}

struct Values<'a> {
    random: &'a mut Random,
    odd_percent: usize,
}

impl Values<'_> {
    fn is_odd(&mut self) -> bool {
        self.random.percent(self.odd_percent)
    }

    fn of(&mut self, schema: &Value) -> Value {
        let is_plain = self.odd_percent == 0;
        if self.is_odd() {
            return if self.random.percent(60) { Value::Null } else { self.free(1) };
        }
        if !is_plain && schema["nullable"] == true && self.random.percent(25) {
            return Value::Null;
        }
        if let Some(allowed) = schema.get("enum").filter(|_| !self.is_odd()) {
            return self.random.item(allowed);
        }
        match schema.text("/type") {
            "string" => self.string(schema),
            "integer" | "number" => self.number(schema),
            "boolean" => self.random.percent(50).into(),
            "array" => self.list(schema),
            "object" => self.object(schema),
            _ if schema[INT_OR_STRING] == true && self.random.percent(50) => self.string(schema),
            _ if schema[INT_OR_STRING] == true => self.number(schema),
            _ if schema.get("properties").is_some() && (is_plain || self.random.percent(75)) => self.object(schema),
            _ if is_plain => json!({"a": 1}),
            _ => self.free(2),
        }
    }

    fn string(&mut self, schema: &Value) -> Value {
        let pool = match schema.text("/format") {
            _ if self.is_odd() => json!(["", "c", "<&>", "long enough", "é\u{2028}\u{0}", "1", "null"]),
            "date-time" => json!(["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.5+01:00"]),
            "byte" => json!(["YQ==", "Yg=="]),
            "ipv4" => json!(["192.0.2.1", "192.0.2.2"]),
            "duration" => json!(["1h", "90s"]),
            _ if self.odd_percent == 0 => json!(["a", "b"]),
            _ => json!(["a", "b", "a", "b", "c"]),
        };
        self.random.item(&pool)
    }

    fn number(&mut self, schema: &Value) -> Value {
        let pool = if self.is_odd() {
            json!([
                3.0,
                -0.0,
                0,
                -1,
                7,
                0.1,
                0.3,
                1e-7,
                1e18,
                1e21,
                1.7976931348623157e308,
                5e-324,
                0.30000000000000004,
                2_147_483_648_i64,
                9_007_199_254_740_993_i64,
                i64::MAX,
                i64::MIN,
                1_u64 << 63,
                u64::MAX,
            ])
        } else if schema.get("multipleOf").is_some() {
            if schema["type"] == "number" { json!([1.5, 4.5]) } else { json!([2, 4, 6]) }
        } else if schema["type"] == "number" {
            json!([1, 2, 1.5, 2.5])
        } else if self.odd_percent == 0 {
            json!([1, 3])
        } else {
            json!([1, 2, 3, 4])
        };
        self.random.item(&pool)
    }

    fn list(&mut self, schema: &Value) -> Value {
        let identity = |item: &Value| match schema.text(&format!("/{LIST_TYPE}")) {
            "map" if schema.get(LIST_KEYS).is_some() => Some(item["name"].clone()),
            "set" => Some(item.clone()),
            _ => None,
        };
        let mut items: Vec<Value> = Vec::new();
        for _ in 0..self.random.below(4).max(usize::from(schema.get("minItems").is_some())) {
            let item = self.of(&schema["items"]);
            let is_duplicate =
                identity(&item).is_some() && items.iter().any(|other| identity(other) == identity(&item));
            if !is_duplicate || self.is_odd() {
                items.push(item);
            }
        }
        // A list that preserves unknown fields passes that on to its items.
        if schema[PRESERVE] == true && self.odd_percent > 0 {
            for item in items.iter_mut().filter_map(Value::as_object_mut) {
                if self.random.percent(30) {
                    item.insert("extra".to_owned(), self.free(1));
                }
            }
        }
        items.into()
    }

    fn object(&mut self, schema: &Value) -> Value {
        let is_plain = self.odd_percent == 0;
        let wants_all = is_plain && (schema.get("anyOf").is_some() || schema.get("minProperties").is_some());
        let mut fields = Map::new();
        for (name, property) in schema.map("/properties").into_iter().flatten() {
            let is_required = schema.items("/required").iter().any(|required| required == name);
            if if is_required { !self.is_odd() } else { wants_all || self.random.percent(55) } {
                fields.insert(name.clone(), self.of(property));
            }
        }
        let values = &schema["additionalProperties"];
        let is_open = !is_plain && (schema[PRESERVE] == true || values == true);
        let count = if is_open || values.is_object() { self.random.below(3) } else { usize::from(self.is_odd()) };
        for _ in 0..count {
            let key = self.random.pick(&KEYS);
            if schema["properties"].get(key).is_none() {
                fields.insert(key.to_owned(), if values.is_object() { self.of(values) } else { self.free(2) });
            }
        }
        if schema[EMBEDDED] == true && !self.is_odd() {
            fields.insert("apiVersion".to_owned(), "v1".into());
            fields.insert("kind".to_owned(), self.random.pick(&["Pod", "Secret"]).into());
            let metadata = self.embedded_metadata();
            fields.insert("metadata".to_owned(), metadata);
        }
        fields.into()
    }

    fn embedded_metadata(&mut self) -> Value {
        let pool = if self.is_odd() {
            json!([
                null, {"labels": {}}, {"name": "a/b"}, {"unknown": 1}, {"labels": {"a": 1}}, {"finalizers": ["a b"]},
                {"creationTimestamp": null}, {"generation": -1}, {"ownerReferences": [{"uid": "1"}]},
            ])
        } else {
            json!([{}, {"name": "a"}, {"labels": {"a": "b"}}, {"name": "b", "finalizers": ["example.com/a"]}])
        };
        self.random.item(&pool)
    }

    fn free(&mut self, depth: usize) -> Value {
        match self.random.below(if depth == 0 { 5 } else { 12 }) {
            0 | 1 => self.string(&Value::Null),
            2 | 3 => self.number(&json!({"type": "number"})),
            4 => self.random.item(&json!([true, null, {}, []])),
            5 => (0..self.random.below(3)).map(|_| self.free(depth - 1)).collect(),
            _ => {
                let count = 1 + self.random.below(2);
                Value::Object((0..count).map(|_| (self.random.pick(&KEYS).to_owned(), self.free(depth - 1))).collect())
            }
        }
    }
}
