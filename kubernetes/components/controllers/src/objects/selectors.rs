//! Matches the label selectors in specs. An absent or invalid selector selects nothing.

use api_types::{Labels, meta};
use schema::LabelSelector;

/// Parses a selector, to match it against many objects.
pub fn parse(selector: Option<&meta::LabelSelector>) -> LabelSelector {
    meta::LabelSelector::to_selector_or_nothing(selector).unwrap_or_else(|_| LabelSelector::nothing())
}

/// Matches a single object. Event handlers can afford this: the selector is parsed only if it has expressions and its
/// `matchLabels` already match.
pub fn matches(selector: Option<&meta::LabelSelector>, labels: &Labels) -> bool {
    selector.is_some_and(|selector| {
        labels.contains_all(&selector.match_labels)
            && (selector.match_expressions.is_empty() || labels.matches(&parse(Some(selector))))
    })
}

/// Like [`matches`], for many objects: expressions are parsed once.
pub fn matcher(selector: Option<&meta::LabelSelector>) -> impl Fn(&Labels) -> bool {
    let parsed =
        selector.filter(|selector| !selector.match_expressions.is_empty()).map(|selector| parse(Some(selector)));
    move |labels| parsed.as_ref().map_or_else(|| matches(selector, labels), |parsed| labels.matches(parsed))
}
