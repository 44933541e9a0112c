//! Decodes selected fields of a stored value. Skipping the others is much cheaper than building them.

use std::{fmt, marker::PhantomData};

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A tree of field names. A leaf selects the whole value, and the selection applies to each item of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Projection(Vec<(String, Projection)>);

impl Projection {
    /// Builds a projection from pointers such as `/spec/containers/env`.
    pub fn of<'a>(pointers: impl IntoIterator<Item = &'a str>) -> Projection {
        let mut root = Projection::default();
        for pointer in pointers {
            root.add(pointer.trim_start_matches('/'));
        }
        root
    }

    fn add(&mut self, path: &str) {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, below)) if below.0.is_empty() || rest.is_empty() => below.0.clear(),
            Some((_, below)) => below.add(rest),
            None => self.0.push((name.to_owned(), Projection::of(Some(rest).filter(|rest| !rest.is_empty())))),
        }
    }

    /// Whether all that `other` selects is selected.
    pub fn contains(&self, other: &Projection) -> bool {
        let has = |(name, below): &(String, Projection)| {
            self.0.iter().any(|(known, own)| known == name && own.contains(below))
        };
        self.0.is_empty() || !other.0.is_empty() && other.0.iter().all(has)
    }

    /// Also selects what `other` does.
    pub fn merge(&mut self, other: &Projection) {
        if self.0.is_empty() || other.0.is_empty() {
            return self.0.clear();
        }
        for (name, below) in &other.0 {
            match self.0.iter_mut().find(|(known, _)| known == name) {
                Some((_, own)) => own.merge(below),
                None => self.0.push((name.clone(), below.clone())),
            }
        }
    }

    /// Decodes at least the selected fields. `None` if the value is not JSON.
    pub fn read(&self, value: &[u8]) -> Option<Value> {
        let part = self.deserialize(&mut serde_json::Deserializer::from_slice(value));
        // A custom resource may have a scalar where the projection expects an object.
        part.ok().or_else(|| schema::codec::parse_or_cut_json(value))
    }
}

impl<'de> DeserializeSeed<'de> for &Projection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        if self.0.is_empty() { PhantomData.deserialize(from) } else { from.deserialize_any(self) }
    }
}

impl<'de> Visitor<'de> for &Projection {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = from.next_key::<&str>()? {
            if let Some((name, below)) = self.0.iter().find(|(wanted, _)| wanted == name) {
                fields.insert(name.clone(), from.next_value_seed(below)?);
            } else {
                from.next_value::<IgnoredAny>()?;
            }
        }
        Ok(fields.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| from.next_element_seed(self).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_selected_fields_are_decoded() {
        let value = br#"{"a":{"b":1,"c":2},"list":[{"x":1,"y":2},{"y":3}],"text":"t"}"#;
        let read = |pointers: &[&str]| Projection::of(pointers.iter().copied()).read(value).unwrap();
        assert_eq!(read(&["/a/b", "/list/x", "/none"]), json!({"a": {"b": 1}, "list": [{"x": 1}, {}]}));
        assert_eq!(read(&["/a/b", "/a"]), json!({"a": {"b": 1, "c": 2}}));
        assert_eq!(read(&["/a", "/a/b"]), json!({"a": {"b": 1, "c": 2}}));
        assert_eq!(read(&["/a/b", "/text/below"])["a"]["b"], 1);
        assert_eq!(Projection::of(["/a"]).read(b"k8s\0"), None);
    }

    #[test]
    fn merging_and_containing_agree_with_what_is_decoded() {
        let value = br#"{"a":{"b":1,"c":2,"other":3},"d":4,"other":5}"#;
        let pointers = ["/a", "/a/b", "/a/c", "/d"];
        let of = |set: usize| Projection::of((0..4_usize).filter(|at| set & (1 << *at) != 0).map(|at| pointers[at]));
        for (first, second) in (1..16).flat_map(|first| (1..16).map(move |second| (first, second))) {
            let mut merged = of(first);
            let both = of(first | second).read(value);
            assert_eq!(merged.contains(&of(second)), merged.read(value) == both, "{first:b} {second:b}");
            merged.merge(&of(second));
            assert_eq!(merged.read(value), both, "{first:b} {second:b}");
        }
    }
}
