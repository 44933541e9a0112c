//! Label selectors: `app=web,tier in (a,b),!old`, or a `LabelSelector` object (`apimachinery/pkg/labels`).

mod parser;

use std::fmt;

use serde_json::{Map, Value};

use super::SelectorError;
use crate::formats;
use crate::go_format::quote;
use crate::{Object, ObjectExt};

/// How many invalid values of one requirement are reported.
const ERRORS_MAX: usize = 16;

/// How a label's value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operator {
    In,
    NotIn,
    Equals,
    NotEquals,
    Exists,
    DoesNotExist,
    /// The label's value is an integer greater than the given one.
    GreaterThan,
    LessThan,
}

impl Operator {
    /// Parses the name that API objects use: `NotIn`, `Gt`.
    pub fn from_name(name: &str) -> Option<Operator> {
        Some(match name {
            "In" => Operator::In,
            "NotIn" => Operator::NotIn,
            "Exists" => Operator::Exists,
            "DoesNotExist" => Operator::DoesNotExist,
            "Gt" => Operator::GreaterThan,
            "Lt" => Operator::LessThan,
            _ => return None,
        })
    }
}

/// One condition on one label.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Requirement {
    key: String,
    operator: Operator,
    values: Vec<String>,
}

impl Requirement {
    pub fn new(key: &str, operator: Operator, values: Vec<String>) -> Result<Requirement, SelectorError> {
        Self::with_path("", key, operator, values)
    }

    /// Like [`Self::new`], but errors name their fields below `path`, such as `matchExpressions[0]`.
    pub fn with_path(
        path: &str,
        key: &str,
        operator: Operator,
        values: Vec<String>,
    ) -> Result<Requirement, SelectorError> {
        let mut errors: Vec<String> = Vec::new();
        let key_errors = formats::qualified_name(key);
        if !key_errors.is_empty() {
            errors.push(format!("key: Invalid value: {}: {}", quote(key), key_errors.join("; ")));
        }
        let mut invalid_values = |why: &str| {
            let shown = if values.is_empty() { "null".to_owned() } else { Value::from(values.clone()).to_string() };
            errors.push(format!("values: Invalid value: {shown}: {why}"));
        };
        match (operator, values.len()) {
            (Operator::In | Operator::NotIn, 0) => {
                invalid_values("for 'in', 'notin' operators, values set can't be empty")
            }
            (Operator::Equals | Operator::NotEquals, len) if len != 1 => {
                invalid_values("exact-match compatibility requires one single value");
            }
            (Operator::Exists | Operator::DoesNotExist, 1..) => {
                invalid_values("values set must be empty for exists and does not exist");
            }
            (Operator::GreaterThan | Operator::LessThan, len) => {
                if len != 1 {
                    invalid_values("for 'Gt', 'Lt' operators, exactly one value is required");
                }
                for (at, value) in values.iter().enumerate().filter(|(_, value)| value.parse::<i64>().is_err()) {
                    errors.push(format!(
                        "values[{at}]: Invalid value: {}: for 'Gt', 'Lt' operators, the value must be an integer",
                        quote(value)
                    ));
                }
            }
            _ => {}
        }
        for (at, value) in values.iter().enumerate() {
            // Each error repeats the key.
            if errors.len() >= ERRORS_MAX {
                break;
            }
            let value_errors = formats::label_value(value);
            if !value_errors.is_empty() {
                errors.push(format!(
                    "values[{at}][{key}]: Invalid value: {}: {}",
                    quote(value),
                    value_errors.join("; ")
                ));
            }
        }
        if !path.is_empty() {
            errors.iter_mut().for_each(|error| *error = format!("{path}.{error}"));
        }
        match errors.as_slice() {
            [] => Ok(Requirement { key: key.to_owned(), operator, values }),
            [error] => Err(SelectorError(error.clone())),
            _ => Err(SelectorError(format!("[{}]", errors.join(", ")))),
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn operator(&self) -> Operator {
        self.operator
    }

    pub fn values(&self) -> &[String] {
        &self.values
    }

    /// Whether the requirement holds for the label's value. `None` means that the label is absent.
    pub fn matches(&self, value: Option<&str>) -> bool {
        let is_listed = |value: &str| self.values.iter().any(|listed| listed == value);
        match self.operator {
            Operator::In | Operator::Equals => value.is_some_and(is_listed),
            Operator::NotIn | Operator::NotEquals => !value.is_some_and(is_listed),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan | Operator::LessThan => {
                let number = |text: &str| text.parse::<i64>().ok();
                let (Some(found), Some(bound)) =
                    (value.and_then(number), self.values.first().and_then(|bound| number(bound)))
                else {
                    return false;
                };
                if self.operator == Operator::GreaterThan { found > bound } else { found < bound }
            }
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut values: Vec<&str> = self.values.iter().map(String::as_str).collect();
        values.sort_unstable();
        let key = &self.key;
        let values = values.join(",");
        match self.operator {
            Operator::In => write!(out, "{key} in ({values})"),
            Operator::NotIn => write!(out, "{key} notin ({values})"),
            Operator::Equals => write!(out, "{key}={values}"),
            Operator::NotEquals => write!(out, "{key}!={values}"),
            Operator::Exists => write!(out, "{key}"),
            Operator::DoesNotExist => write!(out, "!{key}"),
            Operator::GreaterThan => write!(out, "{key}>{values}"),
            Operator::LessThan => write!(out, "{key}<{values}"),
        }
    }
}

/// Selects the objects that meet all its requirements. The default selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LabelSelector {
    /// Sorted by key.
    requirements: Vec<Requirement>,
    selects_nothing: bool,
}

impl LabelSelector {
    pub fn new(mut requirements: Vec<Requirement>) -> LabelSelector {
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        LabelSelector { requirements, selects_nothing: false }
    }

    pub fn everything() -> LabelSelector {
        LabelSelector::default()
    }

    pub fn nothing() -> LabelSelector {
        LabelSelector { requirements: Vec::new(), selects_nothing: true }
    }

    /// Parses the string that `kubectl -l` and `?labelSelector=` take.
    pub fn parse(text: &str) -> Result<LabelSelector, SelectorError> {
        parser::parse(text)
    }

    /// Converts a `LabelSelector` object. `null` selects nothing, an empty one everything.
    pub fn from_object(selector: &Value) -> Result<LabelSelector, SelectorError> {
        if selector.is_null() {
            return Ok(LabelSelector::nothing());
        }
        let labels = selector.map("/matchLabels").into_iter().flatten();
        let expressions = selector.items("/matchExpressions").iter().map(|expression| {
            let values = expression.items("/values").iter().filter_map(Value::as_str).map(str::to_owned).collect();
            (expression.text("/key"), expression.text("/operator"), values)
        });
        Self::from_parts(labels.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())), expressions)
    }

    /// Upstream's `LabelSelectorAsSelector`. Each expression is a key, an operator's name and the values.
    pub fn from_parts<'a>(
        match_labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        match_expressions: impl IntoIterator<Item = (&'a str, &'a str, Vec<String>)>,
    ) -> Result<LabelSelector, SelectorError> {
        let mut requirements = Vec::new();
        for (key, value) in match_labels {
            requirements.push(Requirement::new(key, Operator::Equals, vec![value.to_owned()])?);
        }
        for (key, name, values) in match_expressions {
            let operator = Operator::from_name(name)
                .filter(|operator| !matches!(operator, Operator::GreaterThan | Operator::LessThan))
                .ok_or_else(|| SelectorError(format!("{} is not a valid label selector operator", quote(name))))?;
            requirements.push(Requirement::new(key, operator, values)?);
        }
        Ok(LabelSelector::new(requirements))
    }

    /// Selects objects that have all these labels, as the `selector` of a Service or ReplicationController does.
    pub fn from_labels(labels: &Map<String, Value>) -> LabelSelector {
        Self::from_set(labels.iter().map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())))
    }

    /// Upstream's `SelectorFromSet`: like [`Self::from_labels`], for keys and values. They are not validated.
    pub fn from_set<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> LabelSelector {
        let equals = |(key, value): (&str, &str)| Requirement {
            key: key.to_owned(),
            operator: Operator::Equals,
            values: vec![value.to_owned()],
        };
        LabelSelector::new(labels.into_iter().map(equals).collect())
    }

    pub fn matches(&self, object: &Object) -> bool {
        self.matches_labels(object.map("/metadata/labels"))
    }

    pub(crate) fn matches_labels(&self, labels: Option<&Map<String, Value>>) -> bool {
        self.matches_by(|key| labels?.get(key)?.as_str())
    }

    /// Matches labels in any representation; `label` looks up a value by key.
    pub fn matches_by<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        !self.selects_nothing
            && self.requirements.iter().all(|requirement| requirement.matches(label(&requirement.key)))
    }

    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty() && !self.selects_nothing
    }

    pub fn is_nothing(&self) -> bool {
        self.selects_nothing
    }

    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    /// The one value that the selector requires for this label, for index lookups (upstream's `RequiresExactMatch`).
    pub fn exact(&self, key: &str) -> Option<&str> {
        let requirement = self.requirements.iter().find(|requirement| requirement.key == key)?;
        match (requirement.operator, requirement.values.as_slice()) {
            (Operator::Equals | Operator::In, [value]) => Some(value),
            _ => None,
        }
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, requirement) in self.requirements.iter().enumerate() {
            write!(out, "{}{requirement}", if at == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_are_parsed_and_printed_in_canonical_form() {
        let cases = [
            ("", ""),
            ("x=a", "x=a"),
            (" y != b , x == a", "x=a,y!=b"),
            ("x in (foo,,baz),y,z notin ()", "x in (,baz,foo),y,z notin ()"),
            ("!x", "!x"),
            ("x>1,y<2", "x>1,y<2"),
            ("x=", "x="),
            ("x=,z=in", "x=,z=in"),
            ("in in (in)", "in in (in)"),
            ("x in (,)", "x in ()"),
        ];
        for (text, shown) in cases {
            assert_eq!(LabelSelector::parse(text).map(|selector| selector.to_string()), Ok(shown.into()), "{text}");
        }
    }

    #[test]
    fn invalid_selectors_get_upstream_messages() {
        let cases = [
            (",", "found ',', expected: !, identifier, or 'end of string'"),
            ("x,", "found '', expected: identifier after ','"),
            ("x y", "unable to parse requirement: found 'y', expected: in, notin, =, ==, !=, gt, lt"),
            ("x=a b", "found 'b', expected: ',' or 'end of string'"),
            ("x in a", "unable to parse requirement: found 'a' expected: '('"),
            ("x in (a", "unable to parse requirement: found '', expected: ',' or ')'"),
            (
                "x=a||y",
                "unable to parse requirement: values[0][x]: Invalid value: \"a||y\": a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')",
            ),
            ("/a", "unable to parse requirement: <nil>: Invalid value: \"/a\": prefix part must be non-empty"),
            (
                "x>a",
                "unable to parse requirement: values[0]: Invalid value: \"a\": for 'Gt', 'Lt' operators, the value must be an integer",
            ),
        ];
        for (text, why) in cases {
            assert_eq!(LabelSelector::parse(text).unwrap_err().to_string(), why, "{text}");
        }
    }

    #[test]
    fn objects_are_selected_by_their_labels() {
        let object = json!({"metadata": {"labels": {"app": "web", "age": "7"}}});
        for text in ["", "app", "app=web", "app in (web,db)", "!old", "old!=x", "old notin (x)", "age>6,age<8"] {
            assert!(LabelSelector::parse(text).unwrap().matches(&object), "{text}");
        }
        for text in ["!app", "app!=web", "app notin (web)", "old", "old=x", "age>7", "app>1"] {
            assert!(!LabelSelector::parse(text).unwrap().matches(&object), "{text}");
        }
    }

    #[test]
    fn a_selector_object_is_converted() {
        let selector = json!({"matchLabels": {"b": "1"}, "matchExpressions": [
            {"key": "a", "operator": "NotIn", "values": ["x", "y"]}, {"key": "c", "operator": "Exists"}]});
        let selector = LabelSelector::from_object(&selector).unwrap();
        assert_eq!((selector.to_string().as_str(), selector.exact("b")), ("a notin (x,y),b=1,c", Some("1")));
        let everything = json!({});
        assert!(!LabelSelector::from_object(&Value::Null).unwrap().matches(&everything));
        assert!(LabelSelector::from_object(&everything).unwrap().matches(&everything));
        let wrong = json!({"matchExpressions": [{"key": "a", "operator": "Like"}]});
        assert_eq!(
            LabelSelector::from_object(&wrong).unwrap_err().to_string(),
            "\"Like\" is not a valid label selector operator"
        );
    }
}
