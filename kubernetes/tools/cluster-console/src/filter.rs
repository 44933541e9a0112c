//! What a user types to find rows: words, and label selectors as kubectl takes them, such as `pod app in (web, db)`.

use schema::LabelSelector;

use crate::{labels, row::Row};

/// A selector has at most so many parts between spaces. It bounds the attempts to parse one.
const SELECTOR_WORDS_MAX: usize = 64;

/// A row must match each term.
pub struct RowFilter(Vec<Term>);

/// A row matches by its labels, or by having the text in a column: `code=500` may as well be part of an event's message.
struct Term {
    /// In lower case.
    text: String,
    selector: Option<LabelSelector>,
}

impl RowFilter {
    pub fn parse(text: &str) -> Self {
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut rest = words.as_slice();
        let mut terms = Vec::new();
        while !rest.is_empty() {
            // A selector may have spaces, so the longest run of words that is one is taken.
            let mut lengths = (1..=rest.len().min(SELECTOR_WORDS_MAX)).rev();
            let parse = |length: usize| Some((length, Some(LabelSelector::parse(&rest[..length].join(" ")).ok()?)));
            let (length, selector) = lengths.find_map(parse).unwrap_or((1, None));
            terms.push(Term { text: rest[..length].join(" ").to_lowercase(), selector });
            rest = &rest[length..];
        }
        Self(terms)
    }

    pub fn matches(&self, row: &Row) -> bool {
        self.0.iter().all(|term| term.matches(row))
    }
}

impl Term {
    fn matches(&self, row: &Row) -> bool {
        let fields = [&row.id.name, &row.id.namespace, &row.id.kind, &row.status].into_iter();
        let mut texts = fields.chain(row.cells.iter().map(|(_, text)| text));
        self.selector.as_ref().is_some_and(|selector| labels::matches(selector, &row.labels))
            || texts.any(|text| text.to_lowercase().contains(&self.text))
    }
}

#[cfg(test)]
mod tests {
    use api_client::resource::PODS;

    use super::*;

    #[test]
    fn words_and_selectors_can_be_mixed() {
        let labels = [("app", "web"), ("tier", "Front")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let row = Row::without_status(&PODS, "shop", "cart-1", labels.into());
        let matches = |text: &str| RowFilter::parse(text).matches(&row);
        let selectors = ["app=web,tier=Front", "app==web", "app != db", "app in (db, web)", "tier", "!canary"];
        for text in selectors.into_iter().chain(["", "CART shop", "pod app notin (db), tier cart"]) {
            assert!(matches(text), "{text}");
        }
        for text in ["app=web,tier=back", "app!=web", "app in (db)", "!app", "canary", "app=web checkout", "app in ("] {
            assert!(!matches(text), "{text}");
        }
    }
}
