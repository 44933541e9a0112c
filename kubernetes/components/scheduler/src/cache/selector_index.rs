//! Finds the selectors that may match a pod without trying all of them.

use std::collections::HashMap;

use api_types::{Labels, Str};
use foldhash::fast::RandomState;
use schema::{LabelSelector, selector::Operator};

/// The namespace and a label that a pod must have. `None` stands for any.
type Bucket = (Option<Str>, Option<(Str, Str)>);

/// Values that each belong to a selector. A value is filed under one label that its selector requires.
pub struct SelectorIndex<T>(HashMap<Bucket, Vec<T>, RandomState>);

impl<T> Default for SelectorIndex<T> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<T> SelectorIndex<T> {
    /// `namespace` is `None` if the selector applies to several.
    pub fn insert(&mut self, namespace: Option<&Str>, selector: &LabelSelector, value: T) {
        // Many selectors share labels such as `tier=web`, so the emptiest bucket is the one that tells them apart.
        let emptiest = buckets(namespace, selector).min_by_key(|bucket| self.0.get(bucket).map_or(0, Vec::len));
        self.0.entry(emptiest.unwrap_or((namespace.cloned(), None))).or_default().push(value);
    }

    /// Takes the namespace and the selector that the value was inserted with.
    pub fn remove(&mut self, namespace: Option<&Str>, selector: &LabelSelector, is_value: impl Fn(&T) -> bool) {
        for bucket in buckets(namespace, selector).chain([(namespace.cloned(), None)]) {
            let Some(values) = self.0.get_mut(&bucket) else { continue };
            values.retain(|value| !is_value(value));
            if values.is_empty() {
                self.0.remove(&bucket);
            }
        }
    }

    /// Yields each value whose selector matches once, and some others.
    pub fn candidates<'a>(&'a self, namespace: &Str, labels: &Labels) -> impl Iterator<Item = &'a T> {
        let labels = labels.iter().map(|(key, value)| Some((key.clone(), value.clone()))).chain([None]);
        let labels = labels.take_while(|_| !self.0.is_empty());
        let buckets = labels.flat_map(|label| [(Some(namespace.clone()), label.clone()), (None, label)]);
        buckets.filter_map(|bucket| self.0.get(&bucket)).flatten()
    }
}

/// The labels for which the selector allows only one value.
pub fn required_labels(selector: &LabelSelector) -> impl Iterator<Item = (&str, &str)> {
    selector.requirements().iter().filter_map(|own| match (own.operator(), own.values()) {
        (Operator::Equals | Operator::In, [value]) => Some((own.key(), value.as_str())),
        _ => None,
    })
}

fn buckets(namespace: Option<&Str>, selector: &LabelSelector) -> impl Iterator<Item = Bucket> {
    required_labels(selector).map(move |(key, value)| (namespace.cloned(), Some((key.into(), value.into()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_candidates_do_not_grow_with_the_number_of_selectors() {
        let mut index = SelectorIndex::default();
        let namespace = Str::from("a");
        let selector = |number: usize| LabelSelector::parse(&format!("app=shop,part={number}")).unwrap();
        (0..1000).for_each(|number| index.insert(Some(&namespace), &selector(number), number));
        index.insert(Some(&"b".into()), &selector(7), 1000);
        index.insert(None, &LabelSelector::parse("part!=1").unwrap(), 1001);
        let mut labels = Labels::new();
        labels.insert("app", "shop");
        labels.insert("part", "7");
        assert_eq!(index.candidates(&namespace, &labels).collect::<Vec<_>>(), [&0, &7, &1001]);

        (0..1000).for_each(|number| index.remove(Some(&namespace), &selector(number), |own| *own == number));
        assert_eq!(index.0.len(), 2);
    }
}
