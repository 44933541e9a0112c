//! Finds the objects that a selector matches, and the selectors that match an object, without scanning a namespace.
//!
//! An object is indexed by each of its labels, and a selector reads the shortest list among the labels that it
//! requires. A selector is indexed by all the labels that it requires together, as a path in a trie, so labels that
//! many selectors share cost nothing. Selectors that require no particular value, such as `Exists`, are still matched
//! one by one.

use std::sync::Arc;

use api_client::Key;
use api_types::{BuiltIn, Labels, Str};
use schema::{
    LabelSelector,
    selector::{Operator, Requirement},
};

use crate::runner::View;

/// Follows a whole path, to tell it from the start of a longer one. No label has this character.
const END: char = '$';
/// A path has at most this many labels. The index holds all its beginnings, which is quadratic in its length.
const PATH_LABELS_MAX: usize = 8;

/// A kind that selects other objects of its namespace.
pub trait Selecting: BuiltIn {
    fn selector(&self) -> LabelSelector;
}

/// The objects of a namespace that the selector matches, ordered by name.
pub fn select<K: BuiltIn>(view: &View, namespace: &str, selector: &LabelSelector) -> Vec<Arc<K>> {
    if selector.is_nothing() {
        return Vec::new();
    }
    let mut objects = match narrowest::<K>(view, namespace, selector) {
        Some((_, values)) => {
            let mut objects: Vec<_> = values.iter().flat_map(|value| view.by_index(by_label::<K>, value)).collect();
            if values.len() > 1 {
                objects.sort_by(|one, other| one.name().cmp(other.name()));
                objects.dedup_by(|one, other| one.name() == other.name());
            }
            objects
        }
        None => view.list(namespace),
    };
    // Replicas follow each other and share their labels, which are then compared by address.
    let mut last = (Labels::new(), Labels::new().matches(selector));
    objects.retain(|object| {
        if *object.labels() != last.0 {
            last = (object.labels().clone(), object.labels().matches(selector));
        }
        last.1
    });
    objects
}

/// How many objects [`select`] would read.
pub fn count_candidates<K: BuiltIn>(view: &View, namespace: &str, selector: &LabelSelector) -> usize {
    narrowest::<K>(view, namespace, selector).map_or_else(|| view.count::<K>(namespace), |(count, _)| count)
}

/// The number of objects and the index values for the requirement that the fewest objects meet.
fn narrowest<K: BuiltIn>(view: &View, namespace: &str, selector: &LabelSelector) -> Option<(usize, Vec<String>)> {
    let candidates = with_values(selector).map(|requirement| {
        let values = requirement.values().iter().map(|value| label_value(namespace, requirement.key(), value));
        let mut values: Vec<String> = values.collect();
        // Each repetition of a value would read all its objects again.
        values.sort_unstable();
        values.dedup();
        (values.iter().map(|value| view.count_by_index(by_label::<K>, value)).sum(), values)
    });
    candidates.min_by_key(|(count, _)| *count)
}

/// The requirements that list the values which a label may have.
fn with_values(selector: &LabelSelector) -> impl Iterator<Item = &Requirement> {
    selector.requirements().iter().filter(|one| matches!(one.operator(), Operator::Equals | Operator::In))
}

fn label_value(namespace: &str, key: &str, value: &str) -> String {
    [namespace, "/", key, "=", value].concat()
}

#[inline(never)]
fn by_label<K: BuiltIn>(object: &K) -> Vec<Str> {
    object.labels().iter().map(|(key, value)| label_value(object.namespace(), key, value).into()).collect()
}

/// The keys of the objects of a namespace whose selectors match these labels.
pub fn selecting<K: Selecting>(view: &View, namespace: &str, labels: &Labels) -> Vec<Key> {
    let paths = matching_paths(namespace, labels, |value| view.count_by_index(by_selector::<K>, value) > 0);
    let candidates = paths.iter().flat_map(|path| view.by_index(by_selector::<K>, path));
    candidates.filter(|one| labels.matches(&one.selector())).map(|one| Key::from_object(&*one)).collect()
}

#[inline(never)]
fn by_selector<K: Selecting>(object: &K) -> Vec<Str> {
    index_values(object.namespace(), &object.selector())
}

/// The values under which [`matching_paths`] finds a selector: its paths, and all their beginnings.
pub fn index_values(namespace: &str, selector: &LabelSelector) -> Vec<Str> {
    if selector.is_nothing() {
        return Vec::new();
    }
    let mut required: Vec<_> = with_values(selector).filter(|one| one.values().len() == 1).collect();
    // An object has each key once, so a path must not repeat one.
    required.dedup_by_key(|one| one.key().to_owned());
    required.truncate(PATH_LABELS_MAX);
    let mut path = root(namespace);
    let mut values = Vec::new();
    for requirement in &required {
        values.push(Str::from(&path));
        path = extended(&path, requirement.key(), &requirement.values()[0]);
    }
    values.push(Str::from(&path));
    match with_values(selector).next().filter(|_| required.is_empty()) {
        Some(choice) => {
            for path in choice.values().iter().map(|value| extended(&path, choice.key(), value)) {
                values.extend([format!("{path}{END}").into(), path.into()]);
            }
        }
        None => values.push(format!("{path}{END}").into()),
    }
    values
}

/// The index values of the selectors that may match these labels. `exists` says whether any selector has a value.
pub fn matching_paths(namespace: &str, labels: &Labels, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut paths = vec![root(namespace)];
    if !exists(&paths[0]) {
        return Vec::new();
    }
    // Labels and requirements are both ordered by key.
    for (key, value) in labels {
        let longer: Vec<_> = paths.iter().map(|path| extended(path, key, value)).filter(|path| exists(path)).collect();
        paths.extend(longer);
    }
    paths.iter_mut().for_each(|path| path.push(END));
    paths
}

fn root(namespace: &str) -> String {
    [namespace, "/"].concat()
}

fn extended(path: &str, key: &str, value: &str) -> String {
    [path, key, "=", value, ","].concat()
}

#[cfg(test)]
mod tests {
    use api_types::{
        ApiObject,
        core::{ConfigMap, Pod},
        meta::ObjectMeta,
    };

    use super::*;

    impl Selecting for ConfigMap {
        fn selector(&self) -> LabelSelector {
            LabelSelector::parse(self.data.get_str("selector").unwrap()).unwrap()
        }
    }

    fn selecting_map(name: &str, selector: &str) -> ConfigMap {
        ConfigMap {
            metadata: ObjectMeta::named("n", name),
            data: [("selector", selector)].into(),
            ..Default::default()
        }
    }

    fn pod(name: &str, labels: Labels) -> Pod {
        Pod { metadata: ObjectMeta { labels, ..ObjectMeta::named("n", name) }, ..Pod::default() }
    }

    #[test]
    fn both_directions_agree_with_a_scan() {
        let terms = ["", "a=1", "a=2", "b=1", "b=", "c in (1)", "a in (2,1)", "b in (1,1,3)", "a!=1", "c", "!b"];
        let pairs = terms.iter().flat_map(|one| terms.map(|other| format!("{one},{other}")));
        let maps: Vec<_> = pairs.map(|text| selecting_map(&text, text.trim_matches(','))).collect();
        let values = [None, Some(""), Some("1"), Some("2")];
        let labels = |number: usize| {
            let all = [("a", values[number % 4]), ("b", values[number / 4 % 4]), ("c", values[number / 16])];
            all.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
        };
        let pods: Vec<_> = (0..64).map(|number| pod(&format!("{number:02}"), labels(number))).collect();
        let view = maps.iter().cloned().fold(pods.iter().cloned().fold(View::fixed(), View::with), View::with);
        for selector in maps.iter().map(Selecting::selector) {
            let expected: Vec<_> = pods.iter().filter(|pod| pod.labels().matches(&selector)).collect();
            let found = select::<Pod>(&view, "n", &selector);
            assert_eq!(found.iter().map(Arc::as_ref).collect::<Vec<_>>(), expected, "{selector}");
        }
        for labels in pods.iter().step_by(5).map(ApiObject::labels) {
            let matching = maps.iter().filter(|map| labels.matches(&map.selector()));
            let mut expected: Vec<_> = matching.map(Key::from_object).collect();
            let mut found = selecting::<ConfigMap>(&view, "n", labels);
            expected.sort();
            found.sort();
            assert_eq!(found, expected, "{labels:?}");
            assert!(selecting::<ConfigMap>(&view, "other", labels).is_empty());
        }
    }

    #[test]
    fn a_label_that_all_share_costs_nothing() {
        let labels = |name: &str| Labels::from([("app", "shop"), ("part", name), ("tier", "web")]);
        let view = (0..50).map(|number| number.to_string()).fold(View::fixed(), |view, name| {
            view.with(selecting_map(&name, &labels(&name).to_selector().to_string())).with(pod(&name, labels(&name)))
        });
        assert_eq!(select::<Pod>(&view, "n", &labels("7").to_selector())[0].name(), "7");
        assert_eq!(selecting::<ConfigMap>(&view, "n", &labels("7")), [Key::new("n", "7")]);
        assert_eq!(view.cost(), 2);
    }

    #[test]
    fn a_long_selector_takes_little_of_the_index() {
        let mut labels: Labels = (0..40).map(|number| (format!("a{number:02}"), "a")).collect();
        let selector = labels.to_selector();
        assert!(index_values("n", &selector).iter().map(|value| value.len()).sum::<usize>() < 1000);
        let view = View::fixed().with(selecting_map("long", &selector.to_string()));
        assert_eq!(selecting::<ConfigMap>(&view, "n", &labels), [Key::new("n", "long")]);
        labels.remove("a39");
        assert_eq!(selecting::<ConfigMap>(&view, "n", &labels), []);
    }

    #[test]
    fn a_repeated_value_is_looked_up_once() {
        let view = View::fixed().with(pod("p", Labels::from([("a", "1")])));
        let requirement = Requirement::new("a", Operator::In, vec!["1".to_owned(); 100]).unwrap();
        assert_eq!(select::<Pod>(&view, "n", &LabelSelector::new(vec![requirement])).len(), 1);
        assert_eq!(view.cost(), 1);
    }
}
