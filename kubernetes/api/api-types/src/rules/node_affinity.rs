//! Node selectors and node affinity (`component-helpers/scheduling/corev1/nodeaffinity`).
//!
//! Terms are parsed once. Matching them against a node does not allocate.

use std::collections::BTreeSet;

use schema::{
    LabelSelector, SelectorError,
    selector::{Operator, Requirement},
};

use crate::{
    Json, Labels, List, Str,
    core::{
        Node, NodeAffinity, NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, PodSpec,
        PreferredSchedulingTerm,
    },
};

/// The only field that `matchFields` can refer to.
const NAME_FIELD: &str = "metadata.name";

/// Why one requirement of a term is invalid. `path` is the requirement's field path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequirementError {
    #[error("{path}.operator: Unsupported value: {:?}: supported values: {supported}", operator.as_str())]
    UnsupportedOperator { path: String, operator: NodeSelectorOperator, supported: &'static str },
    #[error("{path}.values: Invalid value: {}: must have one element", values.to_json())]
    FieldValueCount { path: String, values: List<Str> },
    #[error(transparent)]
    Label(#[from] SelectorError),
}

/// All invalid requirements of a selector, printed as upstream's aggregate error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", aggregate(.0))]
pub struct NodeSelectorError(pub Vec<RequirementError>);

fn aggregate(errors: &[RequirementError]) -> String {
    let messages = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if errors.len() == 1 { messages } else { format!("[{messages}]") }
}

/// A valid, non-empty `NodeSelectorTerm`. All its requirements must hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Term {
    labels: Vec<Requirement>,
    fields: Vec<FieldRequirement>,
}

/// Unlike a label's value, a node name may be longer than 63 characters, so this is not a [`Requirement`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FieldRequirement {
    key: Str,
    value: Str,
    must_equal: bool,
}

impl Term {
    /// Returns `None` for a term that matches no node: an empty one, or an invalid one, which adds to `errors`.
    fn parse(term: &NodeSelectorTerm, path: &str, errors: &mut Vec<RequirementError>) -> Option<Self> {
        let earlier_errors = errors.len();
        let labels = parse_all(&term.match_expressions, &format!("{path}.matchExpressions"), parse_label, errors);
        let fields = parse_all(&term.match_fields, &format!("{path}.matchFields"), parse_field, errors);
        let is_empty = labels.is_empty() && fields.is_empty();
        (errors.len() == earlier_errors && !is_empty).then_some(Self { labels, fields })
    }

    fn matches(&self, name: &str, labels: &Labels) -> bool {
        let field_matches = |field: &FieldRequirement| {
            let value = if field.key == NAME_FIELD { name } else { "" };
            (field.value == value) == field.must_equal
        };
        self.labels.iter().all(|label| label.matches(labels.get_str(label.key())))
            && (name.is_empty() || self.fields.iter().all(field_matches))
    }
}

fn parse_all<T>(
    requirements: &[NodeSelectorRequirement],
    path: &str,
    parse: fn(&NodeSelectorRequirement, String) -> Result<T, RequirementError>,
    errors: &mut Vec<RequirementError>,
) -> Vec<T> {
    let parsed = requirements.iter().enumerate().map(|(at, requirement)| parse(requirement, format!("{path}[{at}]")));
    parsed.filter_map(|parsed| parsed.map_err(|error| errors.push(error)).ok()).collect()
}

fn parse_label(requirement: &NodeSelectorRequirement, path: String) -> Result<Requirement, RequirementError> {
    let Some(operator) = Operator::from_name(requirement.operator.as_str()) else {
        let supported = r#""In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt""#;
        return Err(RequirementError::UnsupportedOperator { path, operator: requirement.operator.clone(), supported });
    };
    let values = requirement.values.iter().map(String::from).collect();
    Ok(Requirement::with_path(&path, &requirement.key, operator, values)?)
}

fn parse_field(requirement: &NodeSelectorRequirement, path: String) -> Result<FieldRequirement, RequirementError> {
    let must_equal = match &requirement.operator {
        NodeSelectorOperator::In => true,
        NodeSelectorOperator::NotIn => false,
        operator => {
            let supported = r#""In", "NotIn""#;
            return Err(RequirementError::UnsupportedOperator { path, operator: operator.clone(), supported });
        }
    };
    match requirement.values.as_slice() {
        [value] => Ok(FieldRequirement { key: requirement.key.clone(), value: value.clone(), must_equal }),
        _ => Err(RequirementError::FieldValueCount { path, values: requirement.values.clone() }),
    }
}

/// A parsed [`NodeSelector`]. A node must match one of its terms, so a selector without terms matches no node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ParsedNodeSelector {
    terms: Vec<Term>,
}

impl ParsedNodeSelector {
    /// Upstream's `NewNodeSelector`: fails if any term is invalid.
    pub fn new(selector: &NodeSelector) -> Result<Self, NodeSelectorError> {
        let mut errors = Vec::new();
        let parsed = Self::parse(selector, &mut errors);
        if errors.is_empty() { Ok(parsed) } else { Err(NodeSelectorError(errors)) }
    }

    /// Like upstream's `NewLazyErrorNodeSelector`: an invalid term matches no node, and the other terms still apply.
    pub fn lazy(selector: &NodeSelector) -> Self {
        Self::parse(selector, &mut Vec::new())
    }

    fn parse(selector: &NodeSelector, errors: &mut Vec<RequirementError>) -> Self {
        let terms = selector.node_selector_terms.iter().enumerate();
        let terms = terms.filter_map(|(at, term)| Term::parse(term, &format!("nodeSelectorTerms[{at}]"), errors));
        Self { terms: terms.collect() }
    }

    pub fn matches(&self, node: &Node) -> bool {
        self.matches_name_and_labels(&node.metadata.name, &node.metadata.labels)
    }

    /// With an empty name `matchFields` is ignored, which is how upstream checks a volume's node affinity.
    pub(crate) fn matches_name_and_labels(&self, name: &str, labels: &Labels) -> bool {
        self.terms.iter().any(|term| term.matches(name, labels))
    }
}

impl NodeSelector {
    /// The only nodes that can match, if every term restricts `metadata.name`, as for the pods of a DaemonSet.
    pub fn node_names(&self) -> Option<BTreeSet<&str>> {
        let mut names: Option<BTreeSet<&str>> = None;
        for term in &self.node_selector_terms {
            let by_name = term.match_fields.iter().filter(|field| field.key == NAME_FIELD);
            let allowed = by_name
                .filter(|field| field.operator == NodeSelectorOperator::In)
                .map(|field| field.values.iter().map(Str::as_str).collect::<BTreeSet<_>>())
                .reduce(|left, right| &left & &right)?;
            names.get_or_insert_default().extend(allowed);
        }
        names
    }
}

impl PodSpec {
    /// `affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution`.
    pub fn required_node_affinity(&self) -> Option<&NodeSelector> {
        self.node_affinity()?.required_during_scheduling_ignored_during_execution.as_deref()
    }

    /// `affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution`.
    pub fn preferred_node_affinity(&self) -> &[PreferredSchedulingTerm] {
        self.node_affinity().map_or(&[], |affinity| &affinity.preferred_during_scheduling_ignored_during_execution)
    }

    fn node_affinity(&self) -> Option<&NodeAffinity> {
        self.affinity.as_ref()?.node_affinity.as_deref()
    }
}

/// A pod's `nodeSelector` and required node affinity. The default matches every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequiredNodeAffinity {
    node_selector: LabelSelector,
    affinity: Option<ParsedNodeSelector>,
}

impl RequiredNodeAffinity {
    /// Upstream's `GetRequiredNodeAffinity`. An invalid term matches no node.
    pub fn new(spec: &PodSpec) -> Self {
        let affinity = spec.required_node_affinity().map(ParsedNodeSelector::lazy);
        Self { node_selector: spec.node_selector.to_selector(), affinity }
    }

    pub fn matches(&self, node: &Node) -> bool {
        node.metadata.labels.matches(&self.node_selector)
            && self.affinity.as_ref().is_none_or(|affinity| affinity.matches(node))
    }
}

/// Parsed terms of preferred node affinity, with their weights.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PreferredSchedulingTerms {
    terms: Vec<(i32, Term)>,
}

impl PreferredSchedulingTerms {
    /// Upstream's `NewPreferredSchedulingTerms`: fails if a term with a weight is invalid.
    pub fn new(terms: &[PreferredSchedulingTerm]) -> Result<Self, NodeSelectorError> {
        let mut errors = Vec::new();
        let parsed = Self::parse(terms, &mut errors);
        if errors.is_empty() { Ok(parsed) } else { Err(NodeSelectorError(errors)) }
    }

    /// Like [`Self::new`], but skips invalid terms.
    pub fn lazy(terms: &[PreferredSchedulingTerm]) -> Self {
        Self::parse(terms, &mut Vec::new())
    }

    fn parse(terms: &[PreferredSchedulingTerm], errors: &mut Vec<RequirementError>) -> Self {
        let weighted = terms.iter().enumerate().filter(|(_, term)| term.weight != 0);
        let terms = weighted
            .filter_map(|(at, term)| Some((term.weight, Term::parse(&term.preference, &format!("[{at}]"), errors)?)));
        Self { terms: terms.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// The sum of the weights of the terms that the node matches.
    pub fn score(&self, node: &Node) -> i64 {
        let matching = self.terms.iter().filter(|(_, term)| term.matches(&node.metadata.name, &node.metadata.labels));
        matching.map(|(weight, _)| i64::from(*weight)).sum()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::rules::decode;

    fn node() -> Node {
        decode(json!({"metadata": {"name": "n1", "labels": {"zone": "a", "cores": "8"}}}))
    }

    fn label(key: &str, operator: &str, values: &[&str]) -> Value {
        json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
    }

    fn name(operator: &str, values: &[&str]) -> Value {
        json!({"matchFields": [{"key": "metadata.name", "operator": operator, "values": values}]})
    }

    fn selector(terms: &[Value]) -> NodeSelector {
        decode(json!({"nodeSelectorTerms": terms}))
    }

    #[test]
    fn terms_match_labels_and_the_name() {
        for (term, expected) in [
            (label("zone", "In", &["a", "b"]), true),
            (label("zone", "NotIn", &["a"]), false),
            (label("gpu", "NotIn", &["x"]), true),
            (label("zone", "Exists", &[]), true),
            (label("zone", "DoesNotExist", &[]), false),
            (label("cores", "Gt", &["7"]), true),
            (label("cores", "Gt", &["8"]), false),
            (label("cores", "Lt", &["9"]), true),
            (label("zone", "Lt", &["9"]), false),
            (name("In", &["n1"]), true),
            (name("In", &["n2"]), false),
            (name("NotIn", &[&"n".repeat(100)]), true),
            (json!({}), false),
        ] {
            let parsed = ParsedNodeSelector::new(&selector(std::slice::from_ref(&term))).unwrap();
            assert_eq!(parsed.matches(&node()), expected, "{term}");
        }
        let by_name = ParsedNodeSelector::lazy(&selector(&[name("In", &["n2"])]));
        assert!(by_name.matches_name_and_labels("", &Labels::new()));
    }

    #[test]
    fn invalid_terms_get_upstream_messages_and_match_nothing() {
        let invalid = [name("In", &["n1", "n2"]), name("Exists", &[]), label("cores", "Gt", &["x"])];
        assert_eq!(
            ParsedNodeSelector::new(&selector(&invalid)).unwrap_err().to_string(),
            "[nodeSelectorTerms[0].matchFields[0].values: Invalid value: [\"n1\",\"n2\"]: must have one element, \
             nodeSelectorTerms[1].matchFields[0].operator: Unsupported value: \"Exists\": \
             supported values: \"In\", \"NotIn\", \
             nodeSelectorTerms[2].matchExpressions[0].values[0]: Invalid value: \"x\": \
             for 'Gt', 'Lt' operators, the value must be an integer]"
        );
        assert!(!ParsedNodeSelector::lazy(&selector(&invalid)).matches(&node()));
        assert!(ParsedNodeSelector::lazy(&selector(&[name("Exists", &[]), name("In", &["n1"])])).matches(&node()));
    }

    #[test]
    fn a_pod_needs_both_its_node_selector_and_its_affinity() {
        let matches = |zone: &str, required: Value| {
            let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
            RequiredNodeAffinity::new(&decode(json!({"nodeSelector": {"zone": zone}, "affinity": affinity})))
                .matches(&node())
        };
        let named = |node: &str| json!({"nodeSelectorTerms": [name("In", &[node])]});
        assert!(matches("a", Value::Null) && matches("a", named("n1")));
        assert!(!matches("b", named("n1")) && !matches("a", named("n2")) && !matches("a", json!({})));
    }

    #[test]
    fn node_names_are_known_only_if_every_term_has_them() {
        let named = [name("In", &["n1"]), name("In", &["n2"])];
        assert_eq!(selector(&named).node_names(), Some(BTreeSet::from(["n1", "n2"])));
        assert_eq!(selector(&[name("In", &["n1"]), name("NotIn", &["n2"])]).node_names(), None);
        assert_eq!(selector(&[]).node_names(), None);
        let conflicting = json!({"matchFields": [named[0]["matchFields"][0], named[1]["matchFields"][0]]});
        assert_eq!(selector(&[conflicting]).node_names(), Some(BTreeSet::new()));
    }

    #[test]
    fn the_score_is_the_weight_of_the_matching_terms() {
        let terms: List<PreferredSchedulingTerm> = decode(json!([
            {"weight": 1, "preference": label("zone", "In", &["a"])},
            {"weight": 2, "preference": label("zone", "In", &["b"])},
            {"weight": 4, "preference": name("In", &["n1"])},
            {"weight": 8, "preference": {}},
            {"weight": 16, "preference": name("In", &["n1", "n2"])},
        ]));
        assert_eq!(PreferredSchedulingTerms::new(&terms[..4]).unwrap().score(&node()), 5);
        assert_eq!(PreferredSchedulingTerms::lazy(&terms).score(&node()), 5);
        let error = PreferredSchedulingTerms::new(&terms).unwrap_err().to_string();
        assert_eq!(error, r#"[4].matchFields[0].values: Invalid value: ["n1","n2"]: must have one element"#);
    }
}
