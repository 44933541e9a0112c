//! Converts the selectors in API objects to [`schema::LabelSelector`], which does the matching.

use schema::SelectorError;

use crate::{Labels, meta::LabelSelector};

impl LabelSelector {
    /// Upstream's `LabelSelectorAsSelector`. An empty selector matches everything.
    pub fn to_selector(&self) -> Result<schema::LabelSelector, SelectorError> {
        let expressions = self.match_expressions.iter().map(|expression| {
            let values = expression.values.iter().map(String::from).collect();
            (expression.key.as_str(), expression.operator.as_str(), values)
        });
        schema::LabelSelector::from_parts(pairs(&self.match_labels), expressions)
    }

    /// Like [`Self::to_selector`], for an optional field. An absent selector matches nothing.
    pub fn to_selector_or_nothing(selector: Option<&Self>) -> Result<schema::LabelSelector, SelectorError> {
        selector.map_or_else(|| Ok(schema::LabelSelector::nothing()), Self::to_selector)
    }
}

impl Labels {
    /// Upstream's `SelectorFromSet`: a selector that requires all these labels. An empty map matches everything.
    pub fn to_selector(&self) -> schema::LabelSelector {
        schema::LabelSelector::from_set(pairs(self))
    }
}

fn pairs(labels: &Labels) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().map(|(key, value)| (key.as_str(), value.as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rules::decode;

    #[test]
    fn typed_and_json_selectors_convert_to_the_same_result() {
        for selector in [
            json!({}),
            json!({"matchLabels": {"b": "1"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["x"]}]}),
            json!({"matchExpressions": [{"key": "a", "operator": "Gt", "values": ["1"]}]}),
        ] {
            assert_eq!(
                decode::<LabelSelector>(selector.clone()).to_selector(),
                schema::LabelSelector::from_object(&selector)
            );
        }
        assert!(LabelSelector::to_selector_or_nothing(None).unwrap().is_nothing());
        assert_eq!(Labels::from([("b", "2"), ("a", "1")]).to_selector().to_string(), "a=1,b=2");
    }
}
