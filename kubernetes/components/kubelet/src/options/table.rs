//! `settings.tsv`, which declares each of upstream's flags and `KubeletConfiguration` fields once, and the types of
//! their values. [`super::support`] explains the columns `support` and `fixed`. Only flags that take effect have a
//! `help`.

use std::sync::LazyLock;

use flags::{Declaration, Flag, duration};
use serde_json::{Map, Value, json};

const TABLE: &str = include_str!("settings.tsv");

/// One line of the table. An empty cell is `-`.
#[derive(Clone, Copy)]
pub(super) struct Row {
    /// The path in the configuration file, with dots.
    pub field: &'static str,
    pub kind: Kind,
    pub flag: &'static str,
    pub default: &'static str,
    pub support: Support,
    pub fixed: &'static str,
    help: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Int,
    Number,
    Text,
    Duration,
    List,
    Map,
    /// A map of booleans.
    Gates,
    Taints,
    /// A value whose type is not checked here.
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    Used,
    Refused,
    Ignored,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("{} is wanted, not {value}", kind.description())]
    WrongType { kind: Kind, value: Value },
    #[error("malformed pair, expect string=string: {0}")]
    MalformedPair(String),
    #[error("invalid taint spec: {0}")]
    TaintSpec(String),
    #[error("invalid taint effect: {0}, unsupported taint effect")]
    TaintEffect(String),
}

pub(super) fn rows() -> impl Iterator<Item = Row> {
    TABLE.lines().skip(1).map(|line| {
        let mut cells = line.split('\t');
        let mut cell = || cells.next().unwrap_or("-");
        let field = cell();
        let kind = Kind::from_cell(cell());
        let flag = cell();
        let default = cell();
        let support = match cell() {
            "used" => Support::Used,
            "refused" => Support::Refused,
            "ignored" => Support::Ignored,
            other => panic!("settings.tsv has the unknown support {other:?}"),
        };
        Row { field, kind, flag, default, support, fixed: cell(), help: cell() }
    })
}

/// All flags of upstream's kubelet, with their types and help.
pub static FLAG_DECLARATIONS: LazyLock<Vec<Declaration>> =
    LazyLock::new(|| rows().filter(|row| row.flag != "-").map(Row::declaration).collect());

/// All flags of upstream's kubelet.
pub static FLAGS: LazyLock<Vec<Flag>> =
    LazyLock::new(|| FLAG_DECLARATIONS.iter().map(|declaration| declaration.flag).collect());

/// The fields of `KubeletConfiguration` as paths with dots, each with the flag that sets it too.
pub fn config_fields() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    rows().filter(|row| row.field != "-").map(|row| (row.field, Some(row.flag).filter(|flag| *flag != "-")))
}

impl Row {
    /// The value of the `default` or `fixed` cell.
    pub fn cell(self, text: &str) -> Option<Value> {
        (text != "-").then(|| self.kind.parse(text).expect("the table's own values"))
    }

    fn declaration(self) -> Declaration {
        let (flag, type_name) = match self.kind {
            Kind::Bool => (Flag::switch(self.flag), "bool"),
            Kind::Int => (Flag::value(self.flag), "int"),
            Kind::Number => (Flag::value(self.flag), "float"),
            Kind::Duration => (Flag::value(self.flag), "duration"),
            Kind::Text => (Flag::value(self.flag), "string"),
            Kind::List | Kind::Any => (Flag::list(self.flag), "string"),
            Kind::Map | Kind::Gates => (Flag::list(self.flag), "key=value"),
            Kind::Taints => (Flag::list(self.flag), "key=value:effect"),
        };
        let help = match self.support {
            Support::Used => self.help,
            Support::Refused => {
                "Not supported: the kubelet does not start with a value that would change its behaviour."
            }
            Support::Ignored => "Accepted without effect.",
        };
        Declaration::new(flag, type_name, if self.default == "-" { "" } else { self.default }, help)
    }
}

impl Kind {
    fn from_cell(cell: &str) -> Self {
        match cell {
            "bool" => Self::Bool,
            "int" => Self::Int,
            "number" => Self::Number,
            "text" => Self::Text,
            "duration" => Self::Duration,
            "list" => Self::List,
            "map" => Self::Map,
            "flags" => Self::Gates,
            "taints" => Self::Taints,
            "any" => Self::Any,
            other => panic!("settings.tsv has the unknown kind {other:?}"),
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::Bool => "true or false",
            Self::Int => "a whole number",
            Self::Number => "a number",
            Self::Text => "text",
            Self::Duration => "a duration, as 1m30s",
            Self::List => "a list of texts",
            Self::Map => "a map of texts",
            Self::Gates => "a map of true and false",
            Self::Taints => "a list of taints",
            Self::Any => "any value",
        }
    }

    pub fn check(self, value: &Value) -> Result<(), ValueError> {
        let fits = match self {
            Self::Bool => value.is_boolean(),
            Self::Int => value.is_i64(),
            Self::Number => value.is_number(),
            Self::Text => value.is_string(),
            Self::Duration => value.as_str().is_some_and(|text| duration(text).is_some()),
            Self::List => value.as_array().is_some_and(|list| list.iter().all(Value::is_string)),
            Self::Map => value.as_object().is_some_and(|map| map.values().all(Value::is_string)),
            Self::Gates => value.as_object().is_some_and(|map| map.values().all(Value::is_boolean)),
            Self::Taints => value.is_array(),
            Self::Any => true,
        };
        if fits { Ok(()) } else { Err(ValueError::WrongType { kind: self, value: value.clone() }) }
    }

    /// Whether Go would hold the type's zero value.
    pub fn is_zero(self, value: &Value) -> bool {
        match value {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) if self == Self::Duration => duration(text).is_some_and(|time| time.is_zero()),
            // kubeadm writes quantities of the logging options as "0".
            Value::String(text) => text.is_empty() || (self == Self::Any && text == "0"),
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.values().all(|value| self.is_zero(value)),
        }
    }

    /// Parses a flag's text into the value that the configuration file would have.
    pub fn parse(self, text: &str) -> Result<Value, ValueError> {
        let parts = || text.split(',').filter(|part| !part.is_empty());
        let value = match self {
            Self::Bool => go_strconv::parse_bool(text).map_or_else(|| text.into(), Value::Bool),
            Self::Int | Self::Number => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
            Self::List => parts().collect(),
            Self::Map | Self::Gates => {
                let mut map = Map::new();
                for part in parts() {
                    let (key, value) =
                        part.split_once(['=', '<']).ok_or_else(|| ValueError::MalformedPair(part.into()))?;
                    let kind = if self == Self::Gates { Self::Bool } else { Self::Text };
                    map.insert(key.trim().to_owned(), kind.parse(value.trim())?);
                }
                map.into()
            }
            Self::Taints => parts().map(parse_taint).collect::<Result<_, _>>()?,
            Self::Text | Self::Duration | Self::Any => text.into(),
        };
        self.check(&value).map(|()| value)
    }
}

/// Parses `key=value:effect` or `key:effect`.
fn parse_taint(text: &str) -> Result<Value, ValueError> {
    let (name, effect) = text.rsplit_once(':').ok_or_else(|| ValueError::TaintSpec(text.into()))?;
    if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        return Err(ValueError::TaintEffect(effect.into()));
    }
    Ok(match name.split_once('=') {
        Some((key, value)) => json!({"key": key, "value": value, "effect": effect}),
        None => json!({"key": name, "effect": effect}),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_flags_that_take_effect_have_help() {
        for row in rows() {
            assert_eq!(row.help != "-", row.flag != "-" && row.support == Support::Used, "{} {}", row.field, row.flag);
        }
    }
}
