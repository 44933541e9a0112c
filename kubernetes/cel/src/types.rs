//! Types of values, and which of them fit each other.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Anything; what it is shows when it is evaluated.
    Dyn,
    /// `int`, or with parameters `list(int)`.
    Named(Cow<'static, str>, Vec<Type>),
    Object(Arc<Object>),
    /// Follows from what it is used with.
    Free(usize),
}

/// An object whose fields are all known.
#[derive(Debug, PartialEq)]
pub struct Object {
    pub name: &'static str,
    pub fields: BTreeMap<String, Type>,
}

/// What matters of a type for the cost of working with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Bytes,
    /// A list of either.
    Texts,
    List,
    Map,
    Object,
    /// Numbers, times and the like, optional ones too.
    Scalar,
    /// Addresses, amounts and versions, which are compared in one step.
    Fixed,
    /// Other optional values, and what only functions look into.
    Opaque,
    /// It shows when it is evaluated.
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
            ("bool" | "double" | "duration" | "int" | "timestamp" | "uint", _) | (_, Some(Kind::Scalar)) => {
                Kind::Scalar
            }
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
        Type::Object(Arc::new(Object { name, fields: fields.into_iter().collect() }))
    }

    /// An object whose fields have types as [`Type::read`] takes them.
    pub fn plain(name: &'static str, fields: &[(&str, &'static str)]) -> Type {
        Type::object(name, fields.iter().map(|(name, kind)| ((*name).to_owned(), Type::read(kind))))
    }

    /// From `map<string,list<int>>`. Single capital letters are free.
    pub fn read(text: &'static str) -> Type {
        let (name, parameters) = text.split_once('<').unwrap_or((text, ""));
        match name.as_bytes() {
            b"dyn" => return Type::Dyn,
            [letter @ b'A'..=b'Z'] => return Type::Free(usize::from(letter - b'A')),
            _ => {}
        }
        Type::with(name, list(parameters.strip_suffix('>').unwrap_or("")).map(Type::read).collect())
    }

    /// The same with other free types than those of the signature.
    pub fn moved(&self, first: usize) -> Type {
        match self {
            Type::Free(at) => Type::Free(first + at),
            Type::Named(name, parts) => Type::Named(name.clone(), parts.iter().map(|part| part.moved(first)).collect()),
            _ => self.clone(),
        }
    }

    /// Whether it has fewer parts than `most`, which it counts down.
    pub fn is_smaller(&self, most: &mut usize) -> bool {
        *most = most.saturating_sub(1);
        *most > 0
            && match self {
                Type::Named(_, parts) => parts.iter().all(|part| part.is_smaller(most)),
                _ => true,
            }
    }

    pub fn has_dyn(&self) -> bool {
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

    /// The type alone, as the compiler names what an expression gives.
    pub fn name(&self) -> String {
        if *self == Type::named("null_type") { "null_type".to_owned() } else { self.to_string() }
    }
}

/// Parts between the commas that are in no brackets.
pub fn list(text: &'static str) -> impl Iterator<Item = &'static str> {
    let mut depth = 0;
    text.split(move |letter| {
        depth += i32::from(letter == '<') - i32::from(letter == '>');
        letter == ',' && depth == 0
    })
    .filter(|part| !part.is_empty())
}

impl fmt::Display for Type {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Dyn | Type::Free(_) => out.write_str("dyn"),
            Type::Object(object) => out.write_str(object.name),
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

/// What is known of free types.
#[derive(Debug, Default)]
pub struct Known {
    types: Vec<Option<Type>>,
    /// What was known before, for signatures that do not fit after all.
    before: Vec<(usize, Option<Type>)>,
}

impl Known {
    /// The first of `count` new free types.
    pub fn free(&mut self, count: usize) -> usize {
        let first = self.types.len();
        self.types.resize(first + count, None);
        first
    }

    /// Whether all fit; if not, nothing is known better.
    pub fn all_fit<'t>(&mut self, mut pairs: impl Iterator<Item = (&'t Type, Type)>) -> bool {
        self.before.clear();
        let fit = pairs.all(|(given, wanted)| self.fits(given, &wanted));
        while let Some((at, known)) = self.before.pop().filter(|_| !fit) {
            self.types[at] = known;
        }
        fit
    }

    fn set(&mut self, free: usize, known: Type) {
        let before = self.types[free].replace(known);
        self.before.push((free, before));
    }

    pub fn resolve(&self, found: &Type) -> Type {
        match found {
            Type::Free(at) => self.types[*at].as_ref().map_or(Type::Free(*at), |known| self.resolve(known)),
            Type::Named(name, parts) => {
                Type::Named(name.clone(), parts.iter().map(|part| self.resolve(part)).collect())
            }
            _ => found.clone(),
        }
    }

    /// Whether a value of one type may stand for the other; free types are known better afterwards.
    pub fn fits(&mut self, given: &Type, wanted: &Type) -> bool {
        match (given, wanted) {
            (other, Type::Free(free)) | (Type::Free(free), other) => self.bind(*free, other),
            (Type::Dyn, _) | (_, Type::Dyn) => true,
            (Type::Object(a), Type::Object(b)) => a == b,
            (Type::Named(a, given), Type::Named(b, wanted)) if a == b => {
                a == "type" || given.iter().zip(wanted).all(|(given, wanted)| self.fits(given, wanted))
            }
            (Type::Named(null, _), other) | (other, Type::Named(null, _)) if null == "null_type" => other.is_nullable(),
            (other, Type::Named(null, _)) if null == "null_type" => other.is_nullable(),
            _ => false,
        }
    }

    fn bind(&mut self, free: usize, other: &Type) -> bool {
        let Some(known) = self.types[free].clone() else {
            let resolved = self.resolve(other);
            if resolved != Type::Free(free) {
                if occurs(free, &resolved) {
                    return false;
                }
                self.set(free, resolved);
            }
            return true;
        };
        let fits = known == *other || self.fits(other, &known);
        if fits && *other == Type::Dyn && !matches!(known, Type::Free(_)) {
            self.set(free, Type::Dyn);
        }
        fits
    }
}

fn occurs(free: usize, within: &Type) -> bool {
    match within {
        Type::Free(other) => *other == free,
        Type::Named(_, parts) => parts.iter().any(|part| occurs(free, part)),
        _ => false,
    }
}
