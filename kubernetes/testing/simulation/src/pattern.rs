//! The selections, variables and patterns of scenes.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{Context, Result};
use schema::{LabelSelector, Object, ObjectExt};

use crate::objects::Objects;

/// A parsed `plural[/name][@namespace][?labels]`.
pub struct Selection<'a> {
    pub resource: &'a str,
    name: Option<&'a str>,
    namespace: &'a str,
    labels: LabelSelector,
}

impl<'a> Selection<'a> {
    pub fn parse(text: &'a str) -> Result<Self> {
        let (rest, labels) = text.split_once('?').unwrap_or((text, ""));
        let (rest, namespace) = rest.split_once('@').unwrap_or((rest, "default"));
        let (resource, name) = rest.split_once('/').map_or((rest, None), |(resource, name)| (resource, Some(name)));
        Ok(Self { resource, name, namespace, labels: LabelSelector::parse(labels)? })
    }

    pub fn find(&self, objects: &Objects) -> Vec<Arc<Object>> {
        let is_selected = |object: &&Arc<Object>| {
            self.name.is_none_or(|name| name == object.name())
                && ["", self.namespace].contains(&object.namespace())
                && self.labels.matches(object)
        };
        objects.all(self.resource).filter(is_selected).cloned().collect()
    }
}

/// Whether `value` has all that `pattern` has. Each item of a list must match some item. `null` and `[]` match what is
/// absent, `"*"` matches any value, `"!text"` any other string, and `"~text"` a string that contains the text. A list
/// also has the fields `length`, `"0"`, `"1"` and so on.
pub fn matches(pattern: &Object, value: &Object) -> bool {
    match pattern {
        Object::Object(fields) => fields.iter().all(|(name, pattern)| match value {
            Object::Array(items) if name == "length" => *pattern == items.len(),
            Object::Array(_) => name.parse().is_ok_and(|index: usize| matches(pattern, &value[index])),
            _ => matches(pattern, &value[name]),
        }),
        Object::Array(patterns) => {
            let items = value.as_array().map_or(&[][..], Vec::as_slice);
            patterns.is_empty() == items.is_empty()
                && patterns.iter().all(|pattern| items.iter().any(|item| matches(pattern, item)))
        }
        Object::String(text) if text == "*" => !value.is_null(),
        Object::String(text) if text.starts_with('!') => value.as_str().is_some_and(|value| value != &text[1..]),
        Object::String(text) if text.starts_with('~') => value.as_str().is_some_and(|value| value.contains(&text[1..])),
        _ => pattern == value,
    }
}

/// The fields of `value` that `pattern` is about.
pub fn project(pattern: &Object, value: &Object) -> Object {
    match pattern.as_object().filter(|_| !value.is_array()) {
        Some(fields) => fields.iter().map(|(name, pattern)| (name.clone(), project(pattern, &value[name]))).collect(),
        None => value.clone(),
    }
}

/// Replaces each `${…}` in the strings and field names of `value`.
pub fn substitute(value: &mut Object, remembered: &BTreeMap<String, String>, objects: &Objects) -> Result<()> {
    match value {
        Object::Object(fields) => {
            for (name, mut value) in std::mem::take(fields) {
                let mut name = Object::String(name);
                substitute(&mut name, remembered, objects)?;
                substitute(&mut value, remembered, objects)?;
                fields.insert(name.text("").to_owned(), value);
            }
        }
        Object::Array(items) => items.iter_mut().try_for_each(|value| substitute(value, remembered, objects))?,
        Object::String(text) => {
            // The innermost variable comes first.
            while let Some(start) = text.rfind("${") {
                let end = start + text[start..].find('}').context("a variable has no end")?;
                let variable = &text[start + 2..end];
                let found = match variable.split_once('#') {
                    Some((selection, pointer)) => {
                        Selection::parse(selection)?.find(objects).first().map(|object| object.text(pointer).to_owned())
                    }
                    None => remembered.get(variable).cloned(),
                };
                let found = found.filter(|found| !found.is_empty());
                let found = found.with_context(|| format!("{variable} has no value"))?;
                text.replace_range(start..=end, &found);
            }
        }
        _ => {}
    }
    Ok(())
}
