//! Types as data: what the codecs, defaults, patches, apply, pruning and OpenAPI know of an object.
//!
//! Built-in types come from `tables/types.txt`; a custom resource's schema becomes the same [`Type`] at run time, so that
//! every algorithm is written once.

mod table;

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use table::{builtin, types};

/// Text of a table: borrowed for built-in types, owned for custom ones.
pub type Text = Cow<'static, str>;

/// A slot of [`Type::by_name`] without a field.
const FREE: u16 = u16::MAX;

/// An object with known fields.
#[derive(Debug, Default)]
pub struct Type {
    /// Package and name: `apps/v1.Deployment`.
    pub name: Text,
    /// The name in OpenAPI documents, empty if it has none there.
    pub openapi: Text,
    /// In the order in which Kubernetes writes them, those of embedded types in their place.
    pub fields: Vec<Field>,
    /// Embedded types that are messages of their own in protobuf: number and type.
    pub embedded: Vec<(u32, TypeRef)>,
    /// It stands alone, with `kind` and `apiVersion`.
    pub is_kind: bool,
    /// Server-side apply owns it as a whole.
    pub is_atomic: bool,
    /// Fields without an entry here are kept.
    pub keeps_unknown: bool,
    /// Of a custom resource: it is a whole object, or one may be within it.
    pub embeds: bool,
    /// `discriminator:member,member`, as in the table.
    pub unions: Vec<Text>,
    /// Positions in `fields`, as a hash table by name: every step of a write looks up every field.
    pub(crate) by_name: Vec<u16>,
    /// Positions in `fields` of those that are written even when they are empty.
    pub(crate) shown: Vec<u16>,
    /// What protobuf writes, by number.
    pub(crate) by_number: Vec<(u32, Member)>,
}

/// What stands behind a number in protobuf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member {
    /// A position in `fields`.
    Field(u16),
    /// A position in `embedded`.
    Embedded(u16),
}

/// A field of a [`Type`].
#[derive(Clone, Debug)]
pub struct Field {
    /// The name in JSON.
    pub name: Text,
    /// The number in protobuf; 0 if it has none, or if it belongs to an embedded message.
    pub number: u32,
    /// The embedded types it comes from, outermost first and joined by a dot, as Go's errors name them.
    pub embedded_in: Text,
    /// The type's name in Go where the shape does not tell it: `v1.PullPolicy`. Errors name it.
    pub go_type: Text,
    pub shape: Shape,
    /// Absent is distinct from empty.
    pub is_pointer: bool,
    /// Written even when it is empty.
    pub is_shown: bool,
    pub is_required: bool,
    /// `null` is a value of its own (custom resources only).
    pub is_nullable: bool,
    /// The default value as JSON text, as OpenAPI documents show it.
    pub default: Option<Text>,
    /// The only values allowed, if not empty.
    pub allowed: Vec<Text>,
    pub patch: Patch,
    /// The key by which a strategic merge patch finds a list's items.
    pub merge_key: Text,
    /// Server-side apply: the field's object or map is owned as a whole (`Some(true)`), or by its fields, whatever its type says.
    pub atomic: Option<bool>,
}

/// How a strategic merge patch treats a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// Lists are merged item by item.
    pub merge: bool,
    /// The patch's object replaces the one that is there.
    pub replace: bool,
    /// Fields that the patch does not name are dropped when it says `$retainKeys`.
    pub retain_keys: bool,
}

/// What stands in a field.
#[derive(Clone, Debug)]
pub enum Shape {
    String,
    /// Base64 in JSON.
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    Quantity,
    /// RFC 3339, whole seconds.
    Time,
    /// RFC 3339, six digits of a second.
    MicroTime,
    /// Go's text of a duration: `1h30m0s`.
    Duration,
    IntOrString,
    /// Any JSON.
    Any,
    /// A list of strings that is a message of its own in protobuf.
    Strings,
    /// In the schema of a custom resource: a schema, or a list of schemas.
    SchemaOrList,
    /// In the schema of a custom resource: a schema, or a list of names.
    SchemaOrNames,
    /// In the schema of a custom resource: a schema, or true or false.
    SchemaOrBool,
    List(Arc<List>),
    Map(Arc<Map>),
    Struct(TypeRef),
}

/// A list's items, and how server-side apply tells them apart.
#[derive(Debug)]
pub struct List {
    pub items: Shape,
    pub kind: ListKind,
    /// `null` is an item (custom resources only).
    pub is_nullable: bool,
}

/// A map from text.
#[derive(Debug)]
pub struct Map {
    pub values: Shape,
    pub is_atomic: bool,
    /// `null` is a value (custom resources only).
    pub is_nullable: bool,
}

/// How server-side apply merges a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListKind {
    /// As a whole.
    #[default]
    Atomic,
    /// Items are scalars, each owned by itself.
    Set,
    /// Items are objects, told apart by these fields.
    Map(Vec<Text>),
}

/// A [`Type`], wherever it lives. Built-in types refer to each other in circles, custom ones never do.
#[derive(Clone)]
pub enum TypeRef {
    /// A position in [`types`].
    Builtin(u16),
    Custom(Arc<Type>),
}

impl Deref for TypeRef {
    type Target = Type;

    fn deref(&self) -> &Type {
        match self {
            TypeRef::Builtin(position) => &types()[usize::from(*position)],
            TypeRef::Custom(custom) => custom,
        }
    }
}

impl fmt::Debug for TypeRef {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "TypeRef({})", self.name)
    }
}

impl Type {
    /// Makes the index of the fields; to be called once they are all there.
    #[must_use]
    pub fn indexed(mut self) -> Type {
        self.by_name = vec![FREE; (4 * self.fields.len()).next_power_of_two()];
        for (position, field) in self.fields.iter().enumerate() {
            let slot = self.slots(&field.name).find(|slot| self.by_name[*slot] == FREE).expect("most are free");
            self.by_name[slot] = u16::try_from(position).expect("a type has fewer than 65535 fields");
        }
        self.shown = (0..).zip(&self.fields).filter(|(_, field)| field.is_shown).map(|(at, _)| at).collect();
        let fields = (0..).zip(&self.fields).map(|(at, field)| (field.number, Member::Field(at)));
        let embedded = (0..).zip(&self.embedded).map(|(at, (number, _))| (*number, Member::Embedded(at)));
        self.by_number = fields.chain(embedded).filter(|(number, _)| *number > 0).collect();
        self.by_number.sort_by_key(|(number, _)| *number);
        self
    }

    /// Where in `by_name` a name is looked for, in this order.
    fn slots(&self, name: &str) -> impl Iterator<Item = usize> + use<> {
        let hash = name.bytes().fold(0, |hash: usize, byte| hash.wrapping_mul(33) ^ usize::from(byte));
        let size = self.by_name.len();
        (0..size).map(move |step| hash.wrapping_add(step) & (size - 1))
    }

    /// The fields that are written even when they are empty.
    pub fn shown(&self) -> impl Iterator<Item = &Field> {
        self.shown.iter().map(|&position| &self.fields[usize::from(position)])
    }

    /// What protobuf writes, by number.
    pub fn by_number(&self) -> &[(u32, Member)] {
        &self.by_number
    }

    /// What has this number in protobuf.
    pub fn member(&self, number: u32) -> Option<Member> {
        let found = self.by_number.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(self.by_number[found].1)
    }

    /// The field with this name in JSON.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.position(name).map(|position| &self.fields[position])
    }

    /// The place in `fields` of the field with this name in JSON.
    pub fn position(&self, name: &str) -> Option<usize> {
        let taken = self.slots(name).map(|slot| self.by_name[slot]).take_while(|position| *position != FREE);
        taken.map(usize::from).find(|position| self.fields[*position].name == name)
    }

    /// The group and version of a built-in type, as `apiVersion` has it: `apps/v1`, or `v1`.
    pub fn api_version(&self) -> &str {
        let package = self.name.rsplit_once('.').map_or("", |(package, _)| package);
        package.strip_prefix("core/").unwrap_or(package)
    }

    /// The name without its package: `Deployment`.
    pub fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or(&self.name)
    }
}

impl Field {
    /// A field that may be absent, with nothing else said about it.
    pub fn new(name: impl Into<Text>, shape: Shape) -> Field {
        Field {
            name: name.into(),
            number: 0,
            embedded_in: Text::Borrowed(""),
            go_type: Text::Borrowed(""),
            shape,
            is_pointer: false,
            is_shown: false,
            is_required: false,
            is_nullable: false,
            default: None,
            allowed: Vec::new(),
            patch: Patch::default(),
            merge_key: Text::Borrowed(""),
            atomic: None,
        }
    }

    /// Whether server-side apply owns the value as a whole.
    pub fn is_atomic(&self) -> bool {
        self.atomic.unwrap_or_else(|| self.shape.is_atomic())
    }
}

impl Shape {
    /// Whether server-side apply owns such a value as a whole.
    pub fn is_atomic(&self) -> bool {
        match self {
            Shape::List(list) => list.kind == ListKind::Atomic,
            Shape::Map(map) => map.is_atomic,
            Shape::Struct(of) => of.is_atomic,
            _ => true,
        }
    }

    /// The type of the objects here: its own, or that of a list's items or a map's values.
    pub fn object(&self) -> Option<&TypeRef> {
        match self {
            Shape::List(list) => list.items.object(),
            Shape::Map(map) => map.values.object(),
            Shape::Struct(of) => Some(of),
            _ => None,
        }
    }
}
