//! CEL types and their unification.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An inferred type with more nodes is treated as `dyn`. Type variables can make a type exponentially large.
const NODES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Any type. The actual type is known only at runtime.
    Dyn,
    /// A type such as `int`, or one with parameters such as `list(int)`.
    Named(Cow<'static, str>, Vec<Type>),
    Object(Arc<Object>),
    /// A type variable, which is inferred from its uses.
    Free(usize),
}

/// An object type with a fixed set of fields.
#[derive(Debug, PartialEq)]
pub struct Object {
    pub name: &'static str,
    /// Where a custom resource has such objects. Objects with the same fields in two places have different types.
    path: String,
    pub fields: BTreeMap<String, Type>,
}

/// The classes of types that cost estimation distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Bytes,
    /// A list of strings or bytes.
    Texts,
    List,
    Map,
    Object,
    /// Booleans, numbers, timestamps and durations, and optionals of them.
    Scalar,
    /// IP addresses, CIDRs, quantities and versions, which are compared at constant cost.
    Fixed,
    Format,
    /// Other optionals and opaque types.
    Opaque,
    /// The type is known only at runtime.
    Other,
}

impl Kind {
    pub fn is_list(self) -> bool {
        matches!(self, Kind::List | Kind::Texts)
    }
}

impl Type {
    pub(crate) fn kind(&self) -> Kind {
        let Type::Named(name, parts) = self else {
            return if matches!(self, Type::Object(_)) { Kind::Object } else { Kind::Other };
        };
        match (name.as_ref(), parts.first().map(Type::kind)) {
            ("string", _) => Kind::Text,
            ("bytes", _) => Kind::Bytes,
            ("list", Some(Kind::Text | Kind::Bytes)) => Kind::Texts,
            ("list", _) => Kind::List,
            ("map", _) => Kind::Map,
            ("bool" | "double" | "duration" | "int" | "timestamp" | "uint", _)
            | ("optional_type", Some(Kind::Scalar)) => Kind::Scalar,
            ("kubernetes.NamedFormat", _) => Kind::Format,
            ("net.IP" | "net.CIDR" | "kubernetes.Quantity" | "kubernetes.Semver", _) => Kind::Fixed,
            _ => Kind::Opaque,
        }
    }

    pub fn named(name: &'static str) -> Type {
        Type::Named(Cow::Borrowed(name), Vec::new())
    }

    pub fn with(name: &'static str, parameters: Vec<Type>) -> Type {
        Type::Named(Cow::Borrowed(name), parameters)
    }

    pub fn object(name: &'static str, fields: impl IntoIterator<Item = (String, Type)>) -> Type {
        Type::object_at(name, String::new(), fields)
    }

    pub(crate) fn object_at(
        name: &'static str,
        path: String,
        fields: impl IntoIterator<Item = (String, Type)>,
    ) -> Type {
        Type::Object(Arc::new(Object { name, path, fields: fields.into_iter().collect() }))
    }

    /// An object type whose field types are written in the syntax of [`Type::read`].
    pub fn plain(name: &'static str, fields: &[(&str, &'static str)]) -> Type {
        Type::object(name, fields.iter().map(|(name, kind)| ((*name).to_owned(), Type::read(kind))))
    }

    /// Parses a type such as `map<string,list<int>>`. A single capital letter is a type variable.
    pub fn read(text: &'static str) -> Type {
        let (name, parameters) = text.split_once('<').unwrap_or((text, ""));
        match name.as_bytes() {
            b"dyn" => return Type::Dyn,
            [character @ b'A'..=b'Z'] => return Type::Free(usize::from(character - b'A')),
            _ => {}
        }
        Type::with(name, list(parameters.strip_suffix('>').unwrap_or("")).map(Type::read).collect())
    }

    /// Renumbers the type variables of a signature to start at `first`.
    pub fn moved(&self, first: usize) -> Type {
        match self {
            Type::Free(at) => Type::Free(first + at),
            Type::Named(name, parts) => Type::Named(name.clone(), parts.iter().map(|part| part.moved(first)).collect()),
            _ => self.clone(),
        }
    }

    /// Replaces type variables with `dyn`, because they have no meaning in another expression.
    pub(crate) fn without_variables(self) -> Type {
        match self {
            Type::Free(_) => Type::Dyn,
            Type::Named(name, parts) => Type::Named(name, parts.into_iter().map(Type::without_variables).collect()),
            other => other,
        }
    }

    pub(crate) fn has_dyn(&self) -> bool {
        match self {
            Type::Dyn | Type::Free(_) => true,
            Type::Named(_, parts) => parts.iter().any(Type::has_dyn),
            Type::Object(_) => false,
        }
    }

    fn is_nullable(&self) -> bool {
        let plain = ["bool", "bytes", "double", "int", "list", "map", "string", "type", "uint"];
        !matches!(self, Type::Named(name, _) if plain.contains(&name.as_ref()))
    }

    /// The name of the type in errors about result types.
    pub fn name(&self) -> String {
        match self {
            Type::Named(_, parts) if !parts.is_empty() => {
                format!("{}({})", self.runtime_name(), parts.iter().map(Type::name).collect::<Vec<_>>().join(", "))
            }
            _ => self.runtime_name(),
        }
    }

    /// The name without parameters, as values have it.
    pub(crate) fn runtime_name(&self) -> String {
        match self {
            Type::Named(name, _) if name == "duration" => "google.protobuf.Duration".to_owned(),
            Type::Named(name, _) if name == "timestamp" => "google.protobuf.Timestamp".to_owned(),
            Type::Named(name, _) => name.to_string(),
            _ => self.to_string(),
        }
    }

    /// Of two types that are assignable to each other, the one that says less.
    pub(crate) fn more_general(self, other: Type) -> Type {
        if self.is_as_general_as(&other) { self } else { other }
    }

    fn is_as_general_as(&self, other: &Type) -> bool {
        match (self, other) {
            (Type::Dyn | Type::Free(_), _) => true,
            (Type::Named(name, parts), Type::Named(other, others)) if name == other => {
                name == "type" || parts.iter().zip(others).all(|(part, other)| part.is_as_general_as(other))
            }
            _ => self == other,
        }
    }
}

/// Splits at the commas that are outside angle brackets.
pub fn list(text: &'static str) -> impl Iterator<Item = &'static str> {
    let mut depth = 0;
    text.split(move |character| {
        depth += i32::from(character == '<') - i32::from(character == '>');
        character == ',' && depth == 0
    })
    .filter(|part| !part.is_empty())
}

impl fmt::Display for Type {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Dyn | Type::Free(_) => out.write_str("dyn"),
            Type::Object(object) => write!(out, "{}{}", object.name, object.path),
            Type::Named(name, parameters) => {
                out.write_str(if name == "null_type" { "null" } else { name })?;
                if parameters.is_empty() { Ok(()) } else { write!(out, "({})", shown(parameters)) }
            }
        }
    }
}

pub fn shown(types: &[Type]) -> String {
    types.iter().map(Type::to_string).collect::<Vec<String>>().join(", ")
}

/// The types that were inferred for type variables.
#[derive(Debug, Default)]
pub struct Substitution {
    types: Vec<Option<Type>>,
    /// An undo log, for overloads that turn out not to match.
    undo_log: Vec<(usize, Option<Type>)>,
}

impl Substitution {
    /// Allocates `count` type variables and returns the first.
    pub fn free(&mut self, count: usize) -> usize {
        let first = self.types.len();
        self.types.resize(first + count, None);
        first
    }

    /// Unifies all pairs, or rolls back if one of them fails.
    pub fn unify_all<'t>(&mut self, mut pairs: impl Iterator<Item = (&'t Type, Type)>) -> bool {
        self.undo_log.clear();
        let fit = pairs.all(|(given, wanted)| self.unify(given, &wanted));
        while let Some((at, known)) = self.undo_log.pop().filter(|_| !fit) {
            self.types[at] = known;
        }
        fit
    }

    fn set(&mut self, free: usize, known: Type) {
        let undo_log = self.types[free].replace(known);
        self.undo_log.push((free, undo_log));
    }

    pub fn resolve(&self, found: &Type) -> Type {
        self.try_resolve(found).unwrap_or(Type::Dyn)
    }

    /// Returns `None` if the type is too large.
    pub fn try_resolve(&self, found: &Type) -> Option<Type> {
        self.resolve_within(found, &mut { NODES_MAX })
    }

    fn resolve_within(&self, found: &Type, nodes: &mut usize) -> Option<Type> {
        *nodes = nodes.checked_sub(1)?;
        match found {
            Type::Free(at) => match self.types.get(*at) {
                Some(Some(known)) => self.resolve_within(known, nodes),
                _ => Some(Type::Free(*at)),
            },
            Type::Named(name, parts) => {
                let parts = parts.iter().map(|part| self.resolve_within(part, nodes)).collect::<Option<_>>()?;
                Some(Type::Named(name.clone(), parts))
            }
            _ => Some(found.clone()),
        }
    }

    /// Whether `given` is assignable to `wanted`. It binds type variables as needed.
    pub fn unify(&mut self, given: &Type, wanted: &Type) -> bool {
        self.unify_within(given, wanted, &mut { NODES_MAX })
    }

    fn unify_within(&mut self, given: &Type, wanted: &Type, nodes: &mut usize) -> bool {
        // Like `dyn`, a type that is too large matches anything.
        let Some(left) = nodes.checked_sub(1) else { return true };
        *nodes = left;
        match (given, wanted) {
            (other, Type::Free(free)) | (Type::Free(free), other) => self.bind(*free, other, nodes),
            (Type::Dyn, _) | (_, Type::Dyn) => true,
            (Type::Object(a), Type::Object(b)) => Arc::ptr_eq(a, b) || a == b,
            (Type::Named(a, given), Type::Named(b, wanted)) if a == b => {
                a == "type" || given.iter().zip(wanted).all(|(given, wanted)| self.unify_within(given, wanted, nodes))
            }
            (Type::Named(null, _), other) | (other, Type::Named(null, _)) if null == "null_type" => other.is_nullable(),
            (other, Type::Named(null, _)) if null == "null_type" => other.is_nullable(),
            _ => false,
        }
    }

    fn bind(&mut self, free: usize, other: &Type, nodes: &mut usize) -> bool {
        let Some(known) = self.types[free].clone() else {
            let resolved = self.resolve(other);
            if resolved != Type::Free(free) {
                if self.refers_to(free, &resolved, &mut { NODES_MAX }) {
                    return false;
                }
                self.set(free, resolved);
            }
            return true;
        };
        if known == *other || *other == Type::Free(free) {
            return true;
        }
        if !self.unify_within(other, &known, nodes) {
            return false;
        }
        if other.is_as_general_as(&known) && !self.refers_to(free, other, &mut { NODES_MAX }) {
            self.set(free, other.clone());
        }
        true
    }

    /// Whether a type contains a variable, directly or through others. One that is too large is assumed to.
    fn refers_to(&self, free: usize, within: &Type, nodes: &mut usize) -> bool {
        let Some(left) = nodes.checked_sub(1) else { return true };
        *nodes = left;
        match within {
            Type::Free(other) if *other == free => true,
            Type::Free(other) => self.types[*other].as_ref().is_some_and(|known| self.refers_to(free, known, nodes)),
            Type::Named(_, parts) => parts.iter().any(|part| self.refers_to(free, part, nodes)),
            _ => false,
        }
    }
}
