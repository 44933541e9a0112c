//! Type descriptions, which drive the codecs, defaulting, patches, apply, pruning and OpenAPI.
//!
//! Built-in types come from `tables/types.txt`. The [`Type`] of a custom resource declares only `apiVersion`, `kind` and
//! `metadata`, and carries the CRD's structural schema for the rest: see [`crate::custom`].

mod table;

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::structural::Structural;

pub use table::{builtin, types};

/// A string that is borrowed for built-in types and owned for custom ones.
pub type Text = Cow<'static, str>;

/// Marks an empty slot of [`Type::by_name`].
const FREE: u16 = u16::MAX;

/// A struct type: an object with declared fields.
#[derive(Debug, Default)]
pub struct Type {
    /// Package and name: `apps/v1.Deployment`.
    pub name: Text,
    /// The name in OpenAPI documents, empty if it has none there.
    pub openapi: Text,
    /// The fields in serialization order, with those of embedded types inlined.
    pub fields: Vec<Field>,
    /// The embedded types that are separate messages in protobuf, with their field numbers.
    pub embedded: Vec<(u32, TypeRef)>,
    /// Whether this is a top-level type with `kind` and `apiVersion`.
    pub is_kind: bool,
    /// Whether server-side apply treats it as atomic.
    pub is_atomic: bool,
    /// Whether unknown fields are preserved.
    pub keeps_unknown: bool,
    /// For custom resources: whether an object can contain an embedded resource.
    pub embeds: bool,
    /// `discriminator:member,member`, as in the table.
    pub unions: Vec<Text>,
    /// A hash table from names to positions in `fields`. Every step of a write looks up every field.
    pub(crate) by_name: Vec<u16>,
    /// The positions in `fields` of the fields without `omitempty`.
    pub(crate) shown: Vec<u16>,
    /// The members of the protobuf message, sorted by field number.
    pub(crate) by_number: Vec<(u32, Member)>,
    /// The schema of a custom resource.
    pub(crate) structural: Option<Structural>,
}

/// The member that a protobuf field number refers to.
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
    /// The protobuf field number, or 0 if there is none or the field belongs to an embedded message.
    pub number: u32,
    /// The embedded types that the field comes from, outermost first and joined by dots, for Go's error messages.
    pub embedded_in: Text,
    /// The Go type name for error messages, if it does not follow from the shape: `v1.PullPolicy`.
    pub go_type: Text,
    pub shape: Shape,
    /// Whether absent differs from the zero value, as for a Go pointer.
    pub is_pointer: bool,
    /// Whether the field is serialized even when empty, as without `omitempty`.
    pub is_shown: bool,
    pub is_required: bool,
    /// Whether `null` is a valid value (custom resources only).
    pub is_nullable: bool,
    /// The default value as JSON text, as OpenAPI documents show it.
    pub default: Option<Text>,
    /// The values of an enum, or empty if any value is allowed.
    pub allowed: Vec<Text>,
    pub patch: Patch,
    /// The `patchMergeKey`, by which a strategic merge patch identifies list items.
    pub merge_key: Text,
    /// Overrides the type's `x-kubernetes-map-type` for server-side apply: `Some(true)` is atomic, `Some(false)`
    /// granular.
    pub atomic: Option<bool>,
}

/// The `patchStrategy` of a field in a strategic merge patch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// Lists are merged item by item.
    pub merge: bool,
    /// The object in the patch replaces the existing one.
    pub replace: bool,
    /// Fields that the patch's `$retainKeys` directive does not list are dropped.
    pub retain_keys: bool,
}

/// The type of a field's value.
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
    /// RFC 3339 with microseconds.
    MicroTime,
    /// A duration in Go's format: `1h30m0s`.
    Duration,
    IntOrString,
    /// Any JSON.
    Any,
    /// A list of strings that is a message of its own in protobuf.
    Strings,
    /// `JSONSchemaPropsOrArray`: a schema or a list of schemas.
    SchemaOrList,
    /// `JSONSchemaPropsOrStringArray`: a schema or a list of names.
    SchemaOrNames,
    /// `JSONSchemaPropsOrBool`: a schema or a boolean.
    SchemaOrBool,
    List(Arc<List>),
    Map(Arc<Map>),
    Struct(TypeRef),
}

/// A list type.
#[derive(Debug)]
pub struct List {
    pub items: Shape,
    pub kind: ListKind,
    /// Whether items may be `null` (custom resources only).
    pub is_nullable: bool,
}

/// A map type with string keys.
#[derive(Debug)]
pub struct Map {
    pub values: Shape,
    pub is_atomic: bool,
    /// Whether values may be `null` (custom resources only).
    pub is_nullable: bool,
}

/// How server-side apply merges a list: `x-kubernetes-list-type`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListKind {
    /// The list is owned and replaced as a whole.
    #[default]
    Atomic,
    /// Items are scalars, and each is owned separately.
    Set,
    /// Items are objects, identified by these key fields.
    Map(Vec<Text>),
}

/// A reference to a built-in or custom [`Type`]. Built-in types can be recursive, and custom ones cannot.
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
    /// Builds the field indexes. Call it after all fields have been added.
    #[must_use]
    pub fn indexed(mut self) -> Type {
        self.by_name = vec![FREE; (4 * self.fields.len()).next_power_of_two()];
        for (position, field) in self.fields.iter().enumerate() {
            let slot = self
                .slots(&field.name)
                .find(|slot| self.by_name[*slot] == FREE)
                .expect("the table is at most a quarter full");
            self.by_name[slot] = u16::try_from(position).expect("a type has fewer than 65535 fields");
        }
        self.shown = (0..).zip(&self.fields).filter(|(_, field)| field.is_shown).map(|(at, _)| at).collect();
        let fields = (0..).zip(&self.fields).map(|(at, field)| (field.number, Member::Field(at)));
        let embedded = (0..).zip(&self.embedded).map(|(at, (number, _))| (*number, Member::Embedded(at)));
        self.by_number = fields.chain(embedded).filter(|(number, _)| *number > 0).collect();
        self.by_number.sort_by_key(|(number, _)| *number);
        self
    }

    /// Returns the probe sequence of a name in `by_name`.
    fn slots(&self, name: &str) -> impl Iterator<Item = usize> + use<> {
        let hash = name.bytes().fold(0, |hash: usize, byte| hash.wrapping_mul(33) ^ usize::from(byte));
        let size = self.by_name.len();
        (0..size).map(move |step| hash.wrapping_add(step) & (size - 1))
    }

    /// Returns the fields without `omitempty`.
    pub fn shown(&self) -> impl Iterator<Item = &Field> {
        self.shown.iter().map(|&position| &self.fields[usize::from(position)])
    }

    /// Returns the members of the protobuf message, sorted by field number.
    pub(crate) fn by_number(&self) -> &[(u32, Member)] {
        &self.by_number
    }

    /// Returns the member with this protobuf field number.
    pub fn member(&self, number: u32) -> Option<Member> {
        let found = self.by_number.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(self.by_number[found].1)
    }

    /// The field with this name in JSON.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.position(name).map(|position| &self.fields[position])
    }

    /// Returns the position in `fields` of the field with this JSON name.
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
    /// Creates an optional field with no other attributes.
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

    /// Whether server-side apply treats the field as atomic.
    pub fn is_atomic(&self) -> bool {
        self.atomic.unwrap_or_else(|| self.shape.is_atomic())
    }
}

impl Shape {
    /// Whether server-side apply treats a value of this shape as atomic.
    pub fn is_atomic(&self) -> bool {
        match self {
            Shape::List(list) => list.kind == ListKind::Atomic,
            Shape::Map(map) => map.is_atomic,
            Shape::Struct(of) => of.is_atomic,
            _ => true,
        }
    }

    /// Returns the struct type of this shape, or that of its list items or map values.
    pub fn object(&self) -> Option<&TypeRef> {
        match self {
            Shape::List(list) => list.items.object(),
            Shape::Map(map) => map.values.object(),
            Shape::Struct(of) => Some(of),
            _ => None,
        }
    }
}
