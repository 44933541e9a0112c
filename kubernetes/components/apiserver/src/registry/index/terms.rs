//! The labels and selectable fields of an object, in a form that selectors can read without parsing.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use schema::{
    LabelSelector, Object, ObjectExt,
    selector::{Operator, Term},
};

use crate::{
    catalog::{Resource, custom::Schemas},
    registry::selection::SelectionPredicate,
    storage::Projection,
};

/// The limit for the labels of one object, and for its fields. Beyond it, each list reads the object to match it.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Each requirement of a selector scans the labels of each object, on a shared thread.
const REQUIREMENTS_MAX: usize = 16;
/// Ends each label key, label value and field value.
const END: char = '\0';

/// A Bloom filter of an object's labels and fields. It rules out most objects without a look at their text.
#[derive(Debug, Clone, Copy, Default)]
pub struct Signature([u64; 2]);

impl Signature {
    const FULL: Signature = Signature([u64::MAX; 2]);

    fn add(&mut self, name: &str, value: &str) {
        let mut hasher = DefaultHasher::new();
        (name, value).hash(&mut hasher);
        for bit in &hasher.finish().to_le_bytes()[..3] {
            self.0[usize::from(bit & 1)] |= 1 << (bit >> 2);
        }
    }

    pub fn contains(self, other: Signature) -> bool {
        self.0[0] & other.0[0] == other.0[0] && self.0[1] & other.0[1] == other.0[1]
    }
}

/// What selectors can read of one object. A text is `None` if only the object itself can tell.
pub struct Terms {
    /// Keys and values in turn.
    pub labels: Option<String>,
    /// The values in the order of [`Selectable::fields`].
    pub fields: Option<String>,
    pub signature: Signature,
}

/// What selectors can read of a resource's objects.
pub struct Selectable {
    fields: Vec<Term>,
    projection: Projection,
    /// As in [`SelectionPredicate::schemas`].
    schemas: Option<Arc<Schemas>>,
}

impl Selectable {
    pub fn of(resource: &Resource) -> Selectable {
        let names = resource.field_selectors.iter().filter_map(|name| name.split('=').next());
        let selections: Vec<SelectionPredicate> = names
            .chain(["metadata.name", "metadata.namespace"])
            .filter_map(|name| SelectionPredicate::read("", &format!("{name}="), "", resource).ok())
            .collect();
        let mut fields: Vec<Term> = selections.iter().flat_map(|it| it.fields().terms()).cloned().collect();
        fields.sort_by(|a, b| a.field.cmp(&b.field));
        fields.dedup();
        let pointers = selections.iter().flat_map(|it| it.fields().pointers());
        let schemas = selections.iter().find_map(SelectionPredicate::schemas).cloned();
        let of_schemas = schemas.is_some().then_some("/apiVersion");
        Selectable {
            fields,
            projection: Projection::of(pointers.chain(["/metadata/labels"]).chain(of_schemas)),
            schemas,
        }
    }

    pub fn terms(&self, value: &[u8]) -> Terms {
        let Some(mut object) = self.projection.read(value) else {
            return Terms { labels: None, fields: None, signature: Signature::FULL };
        };
        if let Some(schemas) = &self.schemas {
            schemas.read(&mut object);
        }
        let mut signature = Signature::default();
        let labels = object.map("/metadata/labels").into_iter().flatten();
        let labels = labels.filter_map(|(key, value)| Some([key.as_str(), value.as_str()?]));
        let labels = join(labels.inspect(|[key, value]| signature.add(key, value)).flatten());
        let fields = self.fields.iter().map(|term| (term, term.of(&object)));
        let fields = join(fields.inspect(|(term, value)| signature.add(&term.field, value)).map(|(_, value)| value));
        Terms { labels, fields, signature }
    }

    /// `None` if the selection is too long, or names a field that is not indexed, as another API version can.
    pub fn matcher<'s>(&self, selection: &'s SelectionPredicate) -> Option<Matcher<'s>> {
        let labels = selection.labels();
        let mut fields = Vec::new();
        let mut required = Signature::default();
        if labels.requirements().len() + selection.fields().terms().len() > REQUIREMENTS_MAX {
            return None;
        }
        for requirement in labels.requirements() {
            if let [value] = requirement.values()
                && matches!(requirement.operator(), Operator::Equals | Operator::In)
            {
                required.add(requirement.key(), value);
            }
        }
        for term in selection.fields().terms() {
            let is_same = |own: &Term| own.field == term.field && own.of(&Object::Null) == term.of(&Object::Null);
            fields.push((self.fields.iter().position(is_same)?, term));
            if term.is_equal {
                required.add(&term.field, &term.value);
            }
        }
        Some(Matcher { labels, fields, required })
    }
}

/// Consumes all parts, also if it returns `None`.
fn join(parts: impl Iterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut text = String::new();
    let mut fits = true;
    for part in parts {
        let part = part.as_ref();
        fits &= text.len() + part.len() < TEXT_BYTES_MAX && !part.contains(END);
        if fits {
            text.push_str(part);
            text.push(END);
        }
    }
    fits.then_some(text)
}

/// A selection that reads [`Terms`].
pub struct Matcher<'s> {
    labels: &'s LabelSelector,
    /// Each term with the position of its field.
    fields: Vec<(usize, &'s Term)>,
    /// What the signature of each matching object contains.
    pub required: Signature,
}

impl Matcher<'_> {
    /// `None` if only the object itself can tell.
    pub fn matches(&self, labels: Option<&str>, fields: Option<&str>) -> Option<bool> {
        let by_fields = |text: &str| {
            self.fields.iter().all(|(at, term)| (text.split(END).nth(*at) == Some(&term.value)) == term.is_equal)
        };
        let by_labels = |text: &str| {
            self.labels.matches_by(|wanted| {
                let mut parts = text.split_terminator(END);
                std::iter::from_fn(|| parts.next().zip(parts.next())).find(|(key, _)| *key == wanted).map(|it| it.1)
            })
        };
        let by_fields = if self.fields.is_empty() { Some(true) } else { fields.map(by_fields) };
        let by_labels = if self.labels.is_everything() { Some(true) } else { labels.map(by_labels) };
        if by_fields == Some(false) || by_labels == Some(false) { Some(false) } else { by_fields.and(by_labels) }
    }
}
