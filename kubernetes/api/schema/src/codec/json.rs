//! Decodes JSON against a type, as upstream decodes it into a struct: names are case-sensitive, `null` means unset, and
//! the first type mismatch is reported after the whole input has been read.

mod path;
mod tokens;

use std::sync::LazyLock;

use serde_json::{Map, Number, Value};

use super::error::DecodeError;
use super::{empty, gotime};
use crate::quantity::Quantity;
use crate::types::{Shape, Type, TypeRef, builtin};
use path::{Path, go_type};
use tokens::base64_of;

/// Upstream reports at most this many unknown and duplicate fields.
const STRICT_ERRORS_MAX: usize = 100;

/// Decodes an object of this type. With `is_strict`, also returns errors for unknown and duplicate fields.
pub(super) fn read(bytes: &[u8], of: &Type, is_strict: bool) -> Result<(Value, Vec<String>), DecodeError> {
    let mut reader = Reader::new(bytes, is_strict);
    let read = reader.whole(|reader| match reader.peek() {
        Some(b'{') => reader.object(of, &Path::Top).map(Value::Object),
        _ => Err(Stop::Syntax),
    });
    match (read, reader.type_error) {
        (Ok(value), None) => Ok((value, reader.strict_errors)),
        (Ok(_), Some(text)) | (Err(Stop::Value(text)), _) => Err(DecodeError::of_json(bytes, Some(of), text)),
        (Err(Stop::Syntax), _) => Err(DecodeError::of_json(bytes, Some(of), String::new())),
    }
}

/// Decodes any JSON object. The only strict errors are duplicate fields.
pub(super) fn read_untyped(bytes: &[u8], is_strict: bool) -> Result<(Value, Vec<String>), DecodeError> {
    let mut reader = Reader::new(bytes, is_strict);
    reader.is_untyped = true;
    match reader.whole(|reader| reader.any(&Path::Top)) {
        Ok(value @ Value::Object(_)) => Ok((value, reader.strict_errors)),
        Ok(_) => Err(DecodeError::of_json(bytes, None, "json: cannot unmarshal into an object".to_owned())),
        Err(Stop::Value(text)) => Err(DecodeError::of_json(bytes, None, text)),
        Err(Stop::Syntax) => Err(DecodeError::of_json(bytes, None, String::new())),
    }
}

/// Parses any JSON value. Returns `None` if the input is invalid.
pub(super) fn parse(bytes: &[u8]) -> Option<Value> {
    parse_within(bytes, super::MAX_DEPTH)
}

pub(super) fn parse_within(bytes: &[u8], max_depth: usize) -> Option<Value> {
    Reader { max_depth, ..Reader::new(bytes, false) }.whole(|reader| reader.any(&Path::Top)).ok()
}

/// An error that aborts decoding.
enum Stop {
    /// The input is not JSON or is nested too deeply. `syntax::error` produces the message.
    Syntax,
    /// A value that its type's own parser rejects, such as an invalid quantity.
    Value(String),
}

struct Reader<'a> {
    bytes: &'a [u8],
    /// The same input if it is valid UTF-8. One check of all of it costs far less than one for each string.
    text: Option<&'a str>,
    at: usize,
    depth: usize,
    max_depth: usize,
    is_strict: bool,
    /// The whole document has no type, so duplicate fields are reported at any depth.
    is_untyped: bool,
    /// The first type mismatch.
    type_error: Option<String>,
    strict_errors: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(bytes: &'a [u8], is_strict: bool) -> Reader<'a> {
        Reader {
            bytes,
            text: std::str::from_utf8(bytes).ok(),
            at: 0,
            depth: 0,
            max_depth: super::MAX_DEPTH,
            is_strict,
            is_untyped: false,
            type_error: None,
            strict_errors: Vec::new(),
        }
    }

    fn whole(&mut self, read: impl FnOnce(&mut Self) -> Result<Value, Stop>) -> Result<Value, Stop> {
        self.skip_space();
        let value = read(self)?;
        self.skip_space();
        if self.at == self.bytes.len() { Ok(value) } else { Err(Stop::Syntax) }
    }

    /// Records a strict decoding error for the field `key` of the object at `path`.
    fn add_strict_error(&mut self, what: &str, path: &Path<'_>, key: &str) {
        if !self.is_strict || self.strict_errors.len() >= STRICT_ERRORS_MAX {
            return;
        }
        let mut place = String::new();
        path.write_key(key, &mut place);
        let strict_error = format!("{what} field {place:?}");
        if !self.strict_errors.contains(&strict_error) {
            self.strict_errors.push(strict_error);
        }
    }

    fn object(&mut self, of: &Type, path: &Path<'_>) -> Result<Map<String, Value>, Stop> {
        let mut map = Map::new();
        let mut seen = 0u64;
        let mut more = self.open(b'}')?;
        // Most clients send fields in declaration order, so try the next declared field before a lookup.
        let mut guess = 0;
        while more {
            let key = self.key()?;
            let position = match of.fields.get(guess) {
                Some(field) if field.name == key => Some(guess),
                _ => of.position(&key),
            };
            if let Some(position) = position {
                guess = position + 1;
                let field = &of.fields[position];
                let bit = 1u64.checked_shl(u32::try_from(position).unwrap_or(u32::MAX)).unwrap_or(0);
                let is_duplicate = seen & bit != 0 || (bit == 0 && map.contains_key(key.as_ref()));
                seen |= bit;
                if is_duplicate {
                    map.remove(key.as_ref());
                    self.add_strict_error("duplicate", path, &key);
                }
                let value = self.value(&field.shape, &Path::Field(path, of, field))?;
                if let Some(value) = value.filter(|value| !empty::is_unset(field, value)) {
                    map.insert(key.into_owned(), value);
                }
            } else {
                self.add_strict_error("unknown", path, &key);
                let value = self.any(&Path::Key(path, &key))?;
                if of.keeps_unknown {
                    map.insert(key.into_owned(), value);
                }
            }
            more = self.next(b'}')?;
        }
        empty::fill(&mut map, of);
        Ok(map)
    }

    /// Decodes a value of this shape. Returns `None` for `null` and for a type mismatch.
    fn value(&mut self, shape: &Shape, path: &Path<'_>) -> Result<Option<Value>, Stop> {
        let first = self.peek().ok_or(Stop::Syntax)?;
        if first == b'n' {
            self.literal("null")?;
            return Ok(None);
        }
        Ok(Some(match (shape, first) {
            (Shape::Any, _) => self.any(path)?,
            (Shape::Struct(of), b'{') => Value::Object(self.object(of, path)?),
            (Shape::String, b'"') => Value::String(self.string()?.into_owned()),
            (Shape::List(list), b'[') => self.list(&list.items, path)?,
            (Shape::Strings, b'[') => self.list(&Shape::String, path)?,
            (Shape::Map(map), b'{') => self.map(&map.values, path)?,
            (Shape::Bool, b't' | b'f') => self.boolean()?,
            (Shape::Int32 | Shape::Int64 | Shape::Double, b'-' | b'0'..=b'9') => {
                return self.typed_number(shape, path);
            }
            (Shape::IntOrString, b'"') => Value::String(self.string()?.into_owned()),
            (Shape::IntOrString, b'-' | b'0'..=b'9') => return self.typed_number(&Shape::Int32, path),
            (Shape::Bytes, b'"') => {
                let text = self.string()?;
                match base64_of(text) {
                    Ok(text) => Value::String(text.into_owned()),
                    Err(error) => {
                        self.type_error.get_or_insert_with(|| error.to_string());
                        return Ok(None);
                    }
                }
            }
            (Shape::Quantity, _) => self.quantity(path)?,
            (Shape::Time | Shape::MicroTime | Shape::Duration, b'"') => {
                let text = self.string()?;
                let read = match shape {
                    Shape::Duration => gotime::duration(&text).map(Some),
                    Shape::Time => gotime::time(text),
                    _ => gotime::micro_time(text),
                };
                match read.map_err(|error| Stop::Value(error.to_string()))? {
                    Some(text) => Value::String(text.into_owned()),
                    None => return Ok(None),
                }
            }
            (Shape::SchemaOrList | Shape::SchemaOrNames | Shape::SchemaOrBool, b'{') => {
                Value::Object(self.object(&SCHEMA, path)?)
            }
            (Shape::SchemaOrBool, b't' | b'f') => self.boolean()?,
            (Shape::SchemaOrBool, _) => return Err(Stop::Value("boolean or JSON schema expected".to_owned())),
            (Shape::SchemaOrList, b'[') => self.list(&Shape::Struct(SCHEMA.clone()), path)?,
            (Shape::SchemaOrNames, b'[') => self.list(&Shape::String, path)?,
            _ => {
                self.mismatch(shape, path)?;
                return Ok(None);
            }
        }))
    }

    /// Records a type mismatch and skips the value.
    fn mismatch(&mut self, shape: &Shape, path: &Path<'_>) -> Result<(), Stop> {
        let found = match self.peek() {
            Some(b'"') => "string",
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b't' | b'f') => "bool",
            _ => "number",
        };
        self.any(&Path::Top)?;
        self.record_type_error(found, shape, path);
        Ok(())
    }

    fn record_type_error(&mut self, found: &str, shape: &Shape, path: &Path<'_>) {
        if self.type_error.is_none() {
            let mut fields = String::new();
            let of = path.write_go(&mut fields);
            let (owner, field) = match path {
                Path::Field(_, _, field) => (of.map_or("", Type::short_name), Some(*field)),
                _ => (of.map_or("", Type::short_name), None),
            };
            let go = match path {
                Path::Index(Path::Field(_, _, list), _) => list.go_type.strip_prefix("[]").map(str::to_owned),
                _ => None,
            };
            let go = go.unwrap_or_else(|| go_type(shape, field));
            self.type_error =
                Some(format!("json: cannot unmarshal {found} into Go struct field {owner}{fields} of type {go}"));
        }
    }

    fn boolean(&mut self) -> Result<Value, Stop> {
        let is_true = self.peek() == Some(b't');
        self.literal(if is_true { "true" } else { "false" })?;
        Ok(Value::Bool(is_true))
    }

    fn list(&mut self, items: &Shape, path: &Path<'_>) -> Result<Value, Stop> {
        let mut list = Vec::new();
        let mut more = self.open(b']')?;
        while more {
            let value = self.value(items, &Path::Index(path, list.len()))?;
            list.push(value.unwrap_or_else(|| empty::of_shape(items)));
            more = self.next(b']')?;
        }
        Ok(Value::Array(list))
    }

    fn map(&mut self, values: &Shape, path: &Path<'_>) -> Result<Value, Stop> {
        let mut map = Map::new();
        let mut more = self.open(b'}')?;
        while more {
            let key = self.key()?;
            let value = self.value(values, &Path::Key(path, &key))?;
            let value = value.unwrap_or_else(|| match values {
                Shape::Bytes => "".into(),
                _ => empty::of_shape(values),
            });
            if self.is_strict && map.contains_key(key.as_ref()) {
                self.add_strict_error("duplicate", path, &key);
            }
            map.insert(key.into_owned(), value);
            more = self.next(b'}')?;
        }
        Ok(Value::Object(map))
    }

    fn quantity(&mut self, path: &Path<'_>) -> Result<Value, Stop> {
        let refused = |error: crate::quantity::QuantityError| Stop::Value(error.to_string());
        if self.peek() == Some(b'"') {
            let text = self.string()?;
            return Ok(Value::String(Quantity::canonical(&text).map_err(refused)?.into_owned()));
        }
        let from = self.at;
        self.any(path)?;
        let text = std::str::from_utf8(&self.bytes[from..self.at]).map_err(|_| Stop::Syntax)?;
        Ok(Value::String(Quantity::canonical(text).map_err(refused)?.into_owned()))
    }

    fn typed_number(&mut self, shape: &Shape, path: &Path<'_>) -> Result<Option<Value>, Stop> {
        let text = self.number()?;
        let read = match shape {
            Shape::Int32 => text.parse::<i32>().ok().map(Number::from),
            Shape::Int64 => text.parse::<i64>().ok().map(Number::from),
            _ => text.parse().ok().and_then(super::double),
        };
        if read.is_none() {
            self.record_type_error(&format!("number {text}"), shape, path);
        }
        Ok(read.map(Value::Number))
    }

    /// Decodes a value without a type.
    fn any(&mut self, path: &Path<'_>) -> Result<Value, Stop> {
        Ok(match self.peek().ok_or(Stop::Syntax)? {
            b'"' => Value::String(self.string()?.into_owned()),
            b'{' => {
                let mut map = Map::new();
                let mut more = self.open(b'}')?;
                while more {
                    let key = self.key()?;
                    let value = self.any(&Path::Key(path, &key))?;
                    if self.is_untyped && self.is_strict && map.contains_key(key.as_ref()) {
                        self.add_strict_error("duplicate", path, &key);
                    }
                    map.insert(key.into_owned(), value);
                    more = self.next(b'}')?;
                }
                Value::Object(map)
            }
            b'[' => {
                let mut list = Vec::new();
                let mut more = self.open(b']')?;
                while more {
                    list.push(self.any(&Path::Index(path, list.len()))?);
                    more = self.next(b']')?;
                }
                Value::Array(list)
            }
            b't' | b'f' => self.boolean()?,
            b'n' => {
                self.literal("null")?;
                Value::Null
            }
            _ => {
                let text = self.number()?;
                let whole = text.parse::<i64>().map(Number::from).or_else(|_| text.parse::<u64>().map(Number::from));
                let number = whole.ok().or_else(|| text.parse().ok().and_then(Number::from_f64));
                Value::Number(number.ok_or_else(|| {
                    Stop::Value(format!("json: cannot unmarshal number {text} into Go value of type float64"))
                })?)
            }
        })
    }
}

/// The type of schemas that are nested in a `JSONSchemaProps`.
static SCHEMA: LazyLock<TypeRef> =
    LazyLock::new(|| builtin("apiextensions.k8s.io/v1.JSONSchemaProps").expect("JSONSchemaProps is a built-in type"));

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::MAX_DEPTH;
    use super::*;

    fn read_pod(text: &str) -> Result<(Value, Vec<String>), DecodeError> {
        read(text.as_bytes(), &builtin("core/v1.Pod").unwrap(), true)
    }

    #[test]
    fn decoded_values_are_normalized() {
        let (pod, strict_errors) = read_pod(
            r#"{"metadata":{"name":"a","creationTimestamp":null,"labels":{},"deletionTimestamp":"2026-01-02T03:04:05.5+01:00"},
                "spec":{"hostNetwork":false,"containers":[{"name":"c","command":null,"resources":{"limits":{"cpu":1.50,"memory":"1024Mi"}},
                "livenessProbe":{"httpGet":{"port":"http"},"initialDelaySeconds":0}}]}}"#,
        )
        .unwrap();
        assert_eq!(strict_errors, Vec::<String>::new());
        assert_eq!(
            pod,
            json!({
                "metadata": {"name": "a", "deletionTimestamp": "2026-01-02T02:04:05Z"},
                "spec": {"containers": [{
                    "name": "c",
                    "resources": {"limits": {"cpu": "1500m", "memory": "1Gi"}},
                    "livenessProbe": {"httpGet": {"port": "http"}},
                }]},
                "status": {},
            })
        );
    }

    #[test]
    fn unknown_and_duplicate_fields_are_reported_with_paths() {
        let (_, strict_errors) = read_pod(
            r#"{"foo":1,"metadata":{"labels":{"a":"1","a":"2"}},"spec":{"containers":[{"name":"a","nam":"b","name":"c"}]},"Spec":{}}"#,
        )
        .unwrap();
        assert_eq!(
            strict_errors,
            [
                r#"unknown field "foo""#,
                r#"duplicate field "metadata.labels.a""#,
                r#"unknown field "spec.containers[0].nam""#,
                r#"duplicate field "spec.containers[0].name""#,
                r#"unknown field "Spec""#
            ]
        );
    }

    #[test]
    fn wrong_types_are_named_as_go_names_them() {
        for (text, expected) in [
            (
                r#"{"spec":{"containers":[{"ports":[{"containerPort":"http"}]}]}}"#,
                "json: cannot unmarshal string into Go struct field ContainerPort.spec.containers.ports.containerPort of type int32",
            ),
            (
                r#"{"metadata":{"labels":{"a":1}}}"#,
                "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.labels of type string",
            ),
            (
                r#"{"spec":{"containers":[{"livenessProbe":{"httpGet":[]}}],"priority":1.5}}"#,
                "json: cannot unmarshal array into Go struct field Probe.spec.containers.livenessProbe.ProbeHandler.httpGet of type v1.HTTPGetAction",
            ),
            (
                r#"{"spec":{"priority":1.5,"containers":{}}}"#,
                "json: cannot unmarshal number 1.5 into Go struct field PodSpec.spec.priority of type int32",
            ),
            (
                r#"{"spec":{"overhead":{"cpu":"x"}}}"#,
                "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
            ),
        ] {
            assert_eq!(read_pod(text).unwrap_err().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn text_is_read_as_go_reads_it() {
        let read = |text: &[u8]| read_untyped(text, true).map(|(value, _)| value["a"].clone());
        assert_eq!(read(br#"{"a":"\ud83d\ude00\u00e9\n\ud800x"}"#).unwrap(), json!("😀é\n\u{fffd}x"));
        assert_eq!(read(b"{\"a\":\"\xff\xc3\xa9\"}").unwrap(), json!("\u{fffd}é"));
        assert_eq!(read(br#"{"a":[1,-2.50,18446744073709551615,1e2]}"#).unwrap(), json!([1, -2.5, u64::MAX, 100.0]));
    }

    #[test]
    fn nesting_depth_is_limited() {
        let deep = |levels: usize| format!("{{\"a\":{}{}}}", "[".repeat(levels), "]".repeat(levels));
        assert!(read_untyped(deep(MAX_DEPTH - 1).as_bytes(), true).is_ok());
        let error = read_untyped(deep(MAX_DEPTH).as_bytes(), true).unwrap_err().to_string();
        assert_eq!(error, "couldn't get version/kind; json parse error: invalid character '[' exceeded max depth");
    }
}
