//! Extreme and odd values for each shape of the type tables.

use rand::{Rng, rngs::StdRng, seq::IndexedRandom};
use schema::{Field, Shape, Type, codec::MAX_DEPTH};
use serde_json::{Map, Value, json};

use crate::slots;

/// Values that some field accepts.
const WORDS: &str = "a b-1 a.b example.com/a cpu memory ephemeral-storage hugepages-2Mi pods kubernetes.io/hostname /a \
    192.0.2.1 192.0.2.0/24 2001:db8::/64 True False In Exists Gt NoExecute Ready Failed Complete v1 apps/v1 Pod \
    ReplicaSet target 0 1 0-2147483646 9223372036854775807 -9223372036854775808 metadata.labels['a']";
/// Strings that mean something to a parser, a path, a format or a library.
#[rustfmt::skip]
pub const ODD: &[&str] = &[
    "", " ", "*", ".", "..", "../a", "/", "~", "~1", "a,b=c", "%", "%00", "{}", "$(A)", "$(", "\"", "\\", "'", "\n",
    "a\r\nb", "\t", "\0", "\u{7f}", "\u{85}", "\u{2028}", "\u{feff}", "\u{fffd}", "\u{10ffff}", "é", "ß", "日本語", "😀",
    "<a>&", "null", "true", "no", "1e3", "0x10", "010", "1_000", "1:30", ".inf", "2026-01-01", "<<", "- a", "a: b", "#a",
    "!!a", "&a", "|", "---", "f:a", "k:{}", "v:1", "i:0", "$patch", "$retainKeys", "$setElementOrder/a", "$ref",
    "__proto__", "$serde_json::private::RawValue", "$serde_json::private::Number", "$__toml_private_datetime",
];
/// The keys of labels and annotations that Kubernetes reads.
const KNOWN_KEYS: &str = "deployment.kubernetes.io/revision deployment.kubernetes.io/desired-replicas \
    deployment.kubernetes.io/max-replicas deprecated.deployment.rollback.to deprecated.daemonset.template.generation \
    controller.kubernetes.io/pod-deletion-cost batch.kubernetes.io/job-completion-index pod-template-hash \
    batch.kubernetes.io/job-index-failure-count controller-revision-hash kubernetes.io/service-name \
    autoscaling.alpha.kubernetes.io/metrics autoscaling.alpha.kubernetes.io/behavior service.kubernetes.io/topology-mode \
    kubectl.kubernetes.io/last-applied-configuration kubernetes.io/ingress-bandwidth";
const INT32: [i32; 12] = [0, 1, 2, -1, 100, 500, 65_535, 65_536, 100_000, i32::MAX - 1, i32::MAX, i32::MIN];
/// With the seconds at which nanoseconds overflow, and at which dates do.
const INT64: [i64; 10] =
    [0, 1, -1, 1 << 31, 1 << 32, 9_223_372_037, 999_999_999_999, (1 << 53) + 1, i64::MAX, i64::MIN];
const DOUBLES: [f64; 7] = [0.1, -0.5, 94.527_069_555_392_23, 5e-324, 1e21, f64::MAX, f64::MIN];
const QUANTITIES: &str = "0 1 1n 0.1m 1.5Gi 8Ei 7Ei 9223372036854775807 9223372036854775808 9223372036854775807m 1e18 \
    1e30 1e300 1e2147483647 1e-2147483648 100000000000000000000000000000000000000000 -1 -8Ei";
const TIMES: &str = "0001-01-01T00:00:01 1677-09-21T00:12:43 1969-12-31T23:59:59 1970-01-01T00:00:00 \
    2026-01-05T10:00:01 2262-04-12T00:00:00 9999-12-31T23:59:59 0000-01-01T00:00:00";
const DURATIONS: &str = "0s 1ns -1s 2562047h47m16s -2562047h47m16s";
const SCHEDULES: [&str; 7] = [
    "0 0 30 2 *",
    "0 0 29 2 1",
    "@every 1s",
    "@every 2562047h",
    "@yearly",
    "*/9223372036854775807 * * * *",
    "59 23 31 12 *",
];

fn word(rng: &mut StdRng, words: &'static str) -> &'static str {
    pick(rng, &words.split(' ').collect::<Vec<_>>())
}

pub fn pick<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    *values.choose(rng).expect("there are values")
}

/// Whether code computes with values of this shape.
pub fn is_number(shape: &Shape) -> bool {
    use Shape::{Double, Duration, Int32, Int64, IntOrString, MicroTime, Quantity, Time};
    match shape {
        Shape::Map(map) => is_number(&map.values),
        _ => matches!(shape, Int32 | Int64 | Double | Quantity | IntOrString | Time | MicroTime | Duration),
    }
}

/// `depth` is the number of generated structs around the value.
pub fn of_field(rng: &mut StdRng, field: &Field, depth: usize) -> Value {
    match (&*field.name, &field.shape) {
        _ if slots::is_fixed(field) => "host.invalid".into(),
        ("schedule", _) => pick(rng, &SCHEDULES).into(),
        ("timeZone", _) => word(rng, "Pacific/Kiritimati Australia/Lord_Howe Etc/GMT+12 UTC").into(),
        (_, Shape::String) if !field.allowed.is_empty() => json!(field.allowed.choose(rng)),
        (_, Shape::List(_)) if !field.allowed.is_empty() => json!([field.allowed.choose(rng)]),
        (_, shape) => of_shape(rng, shape, depth),
    }
}

pub fn of_shape(rng: &mut StdRng, shape: &Shape, depth: usize) -> Value {
    match shape {
        Shape::String => text(rng).into(),
        Shape::Bytes => word(rng, "AA== /w== YQ== e30=").into(),
        Shape::Bool | Shape::SchemaOrBool => rng.random::<bool>().into(),
        Shape::Int32 => pick(rng, &INT32).into(),
        Shape::Int64 => pick(rng, &INT64).into(),
        Shape::Double => pick(rng, &DOUBLES).into(),
        Shape::Quantity => word(rng, QUANTITIES).into(),
        Shape::Time => format!("{}{}", word(rng, TIMES), word(rng, "Z Z Z +23:59 -23:59")).into(),
        Shape::MicroTime => format!("{}.999999{}", word(rng, TIMES), word(rng, "Z Z Z +23:59 -23:59")).into(),
        Shape::Duration => word(rng, DURATIONS).into(),
        Shape::IntOrString if rng.random() => pick(rng, &INT32).into(),
        Shape::IntOrString => word(rng, "0% 1% 100% 2147483647% 9223372036854775807% 99999999999999999999% web").into(),
        Shape::Any => any(rng),
        Shape::Strings | Shape::SchemaOrNames => json!([text(rng)]),
        Shape::SchemaOrList => nested_schema(rng),
        Shape::List(list) => (0..rng.random_range(1..=2)).map(|_| of_shape(rng, &list.items, depth)).collect(),
        Shape::Map(map) => json!({key(rng, &map.values): of_shape(rng, &map.values, depth)}),
        Shape::Struct(of) if of.short_name() == "JSONSchemaProps" => nested_schema(rng),
        Shape::Struct(of) => of_struct(rng, of, depth),
    }
}

fn text(rng: &mut StdRng) -> &'static str {
    match rng.random_range(0..4) {
        0 => "a",
        1 => pick(rng, ODD),
        _ => word(rng, WORDS),
    }
}

fn key(rng: &mut StdRng, values: &Shape) -> &'static str {
    match (values, rng.random_range(0..4)) {
        (Shape::Quantity, _) => {
            word(rng, "cpu cpu memory memory storage pods ephemeral-storage hugepages-2Mi example.com/a")
        }
        (_, 0) => word(rng, KNOWN_KEYS),
        (_, 1) => word(rng, WORDS),
        _ => pick(rng, ODD),
    }
}

/// The required fields, and about two more.
fn of_struct(rng: &mut StdRng, of: &Type, depth: usize) -> Value {
    let share = if depth < 3 { (2.0 / of.fields.len() as f64).min(0.7) } else { 0.0 };
    let mut fields = Map::new();
    for field in &of.fields {
        if field.is_required || field.name != "finalizers" && !slots::is_fixed(field) && rng.random_bool(share) {
            fields.insert(field.name.to_string(), of_field(rng, field, depth + 1));
        }
    }
    fields.into()
}

/// An object with an odd key, at times nested about as deeply as the codecs allow.
fn any(rng: &mut StdRng) -> Value {
    let inner = match rng.random_range(0..5) {
        0 => pick(rng, &DOUBLES).into(),
        1 => pick(rng, &INT64).into(),
        2 => pick(rng, ODD).into(),
        3 => json!([null, u64::MAX, {}, []]),
        _ => json!({}),
    };
    let depth = if rng.random_bool(0.3) { rng.random_range(MAX_DEPTH - 12..=MAX_DEPTH) } else { 0 };
    (0..depth).fold(json!({pick(rng, ODD): inner}), |inner, _| Value::Object(Map::from_iter([("f:a".into(), inner)])))
}

fn nested_schema(rng: &mut StdRng) -> Value {
    let wrap = |inner, _| {
        let mut outer = json!({"type": "object"});
        outer["properties"]["a"] = inner;
        outer
    };
    (0..pick(rng, &[1, 3, MAX_DEPTH / 2 - 6])).fold(json!({"type": "number", "default": pick(rng, &DOUBLES)}), wrap)
}
