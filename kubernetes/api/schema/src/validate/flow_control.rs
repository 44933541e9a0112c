//! Validation of API Priority and Fairness: FlowSchema and PriorityLevelConfiguration
//! (`pkg/apis/flowcontrol/validation`).

use std::collections::HashSet;

use super::at::At;
use super::{formats, meta};
use crate::go_format::quote;

const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
const QUEUES_MAX: i64 = 10_000_000;

pub fn flow_schema(schema: At<'_>) {
    meta::create(schema.at("metadata"), false, formats::dns_subdomain);
    let spec = schema.at("spec");
    let order = spec.at("matchingPrecedence");
    if order.int() <= 0 {
        order.invalid_as(order.int(), "must be a positive value");
    }
    if order.int() > 10_000 {
        order.invalid("must not be greater than 10000");
    }
    if order.int() == 1 && schema.at("metadata").at("name").text() != "exempt" {
        order.invalid("only the schema named 'exempt' may have matchingPrecedence 1");
    }
    let method = spec.at("distinguisherMethod");
    if method.is_set() {
        const METHODS: [&str; 2] = ["ByNamespace", "ByUser"];
        let kind = method.at("type");
        if !METHODS.contains(&kind.text()) {
            kind.unsupported_as(format!("{{\"Type\":{}}}", quote(kind.text())), &METHODS);
        }
    }
    let level = spec.at("priorityLevelConfiguration").at("name");
    if level.is_empty() {
        level.required("must reference a priority level");
    } else {
        level.check_format(formats::dns_subdomain);
    }
    spec.at("rules").items().for_each(rule);
    conditions(schema);
}

fn rule(rule: At<'_>) {
    let subjects = rule.at("subjects");
    let resources = rule.at("resourceRules");
    let urls = rule.at("nonResourceRules");
    if subjects.is_empty() {
        subjects.required("subjects must contain at least one value");
    }
    subjects.items().for_each(subject);
    if resources.is_empty() && urls.is_empty() {
        rule.required("at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for rule in resources.items() {
        values_or_wildcard(rule.at("verbs"), "verbs must contain at least one value", "verbs");
        verbs(rule.at("verbs"));
        values_or_wildcard(rule.at("apiGroups"), "resource rules must supply at least one api group", "api groups");
        values_or_wildcard(rule.at("resources"), "resource rules must supply at least one resource", "resources");
        let namespaces = rule.at("namespaces");
        if namespaces.is_empty() {
            if !rule.at("clusterScope").flag() {
                namespaces.required("resource rules that are not cluster scoped must supply at least one namespace");
            }
        } else if !values_or_wildcard(namespaces, "", "namespaces") {
            for name in namespaces.items() {
                for error in formats::dns_label(name.text()) {
                    name.invalid(&format!("each member of this list must be '*' or a DNS-1123 label; {error}"));
                }
            }
        }
    }
    for rule in urls.items() {
        values_or_wildcard(rule.at("verbs"), "verbs must contain at least one value", "verbs");
        verbs(rule.at("verbs"));
        let paths = rule.at("nonResourceURLs");
        if !values_or_wildcard(paths, "nonResourceURLs must contain at least one value", "non-resource URLs") {
            paths.items().for_each(path);
        }
    }
}

/// Requires a non-empty list in which `*` stands alone. Returns whether the list has the wildcard.
fn values_or_wildcard(list: At<'_>, missing: &str, what: &str) -> bool {
    let has_star = list.texts().any(|text| text == "*");
    if list.is_empty() {
        list.required(missing);
    } else if has_star && list.len() > 1 {
        list.invalid(&format!("if '*' is present, must not specify other {what}"));
    }
    has_star
}

fn verbs(list: At<'_>) {
    if !list.texts().all(|verb| verb == "*" || VERBS.contains(&verb)) && !list.texts().any(|verb| verb == "*") {
        list.unsupported(&VERBS);
    }
}

fn path(at: At<'_>) {
    let text = at.text();
    let stars = text.matches('*').count();
    let detail = match text {
        "" => "must not be empty",
        "/" => return,
        _ if !text.starts_with('/') => "must start with slash",
        _ if text.contains(' ') => "must not contain white-space",
        _ if text.contains("//") => "must not contain double slash",
        _ if stars > 1 || (stars == 1 && !text.ends_with("/*")) => "wildcard can only do suffix matching",
        _ => return,
    };
    at.invalid(detail);
}

fn subject(subject: At<'_>) {
    const KINDS: [(&str, &str); 3] = [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];
    let kind = subject.at("kind");
    let Some((_, field)) = KINDS.iter().find(|(name, _)| *name == kind.text()) else {
        return kind.unsupported(&["Group", "ServiceAccount", "User"]);
    };
    let own = subject.at(field);
    if !own.is_set() {
        own.required(&format!("{field} is required when subject kind is '{}'", kind.text()));
    } else if own.at("name").require() && *field == "serviceAccount" && own.at("name").text() != "*" {
        own.at("name").check_format(formats::dns_subdomain);
    }
    if own.is_set() && *field == "serviceAccount" {
        let namespace = own.at("namespace");
        if namespace.is_empty() {
            namespace.required("must specify namespace for service account");
        } else {
            namespace.check_format(formats::dns_label);
        }
    }
    for (kind, other) in KINDS {
        if other != *field && subject.at(other).is_set() {
            subject.at(other).forbidden(&format!("{other} is forbidden when subject kind is not '{kind}'"));
        }
    }
}

pub fn conditions(object: At<'_>) {
    let mut seen: HashSet<&str> = HashSet::new();
    for kind in object.at("status").at("conditions").items().map(|condition| condition.at("type")) {
        if !seen.insert(kind.text()) {
            kind.duplicate();
        }
        kind.require();
    }
}

pub fn priority_level(level: At<'_>) {
    meta::create(level.at("metadata"), false, formats::dns_subdomain);
    let spec = level.at("spec");
    let kind = spec.at("type");
    let limited = spec.at("limited");
    let exempt = spec.at("exempt");
    if (level.at("metadata").at("name").text() == "exempt") != (kind.text() == "Exempt") {
        kind.invalid("must be 'Exempt' if and only if `name` is 'exempt'");
    }
    match kind.text() {
        "Exempt" => {
            if limited.is_set() {
                limited.forbidden("must be nil if the type is not Limited");
            }
            shares(exempt);
        }
        "Limited" => {
            if exempt.is_set() {
                exempt.forbidden("must be nil if the type is Limited");
            }
            if limited.is_set() {
                limits(limited);
            } else {
                limited.required("must not be empty when type is Limited");
            }
        }
        _ => kind.unsupported(&["Exempt", "Limited"]),
    }
    conditions(level);
}

fn shares(at: At<'_>) {
    if at.at("nominalConcurrencyShares").int() < 0 {
        at.at("nominalConcurrencyShares").invalid("must be a non-negative integer");
    }
    lendable(at);
}

fn lendable(at: At<'_>) {
    if !(0..=100).contains(&at.at("lendablePercent").int()) {
        at.at("lendablePercent").invalid("must be between 0 and 100, inclusive");
    }
}

fn limits(at: At<'_>) {
    if at.at("nominalConcurrencyShares").int() < 0 {
        at.at("nominalConcurrencyShares").invalid("must be a non-negative integer");
    }
    let response = at.at("limitResponse");
    let queuing = response.at("queuing");
    match response.at("type").text() {
        "Reject" if queuing.is_set() => queuing.forbidden("must be nil if limited.limitResponse.type is not Limited"),
        "Reject" => {}
        "Queue" if queuing.is_set() => queues(queuing),
        "Queue" => queuing.required("must not be empty if limited.limitResponse.type is Limited"),
        _ => response.at("type").unsupported(&["Queue", "Reject"]),
    }
    lendable(at);
    if at.at("borrowingLimitPercent").int() < 0 {
        at.at("borrowingLimitPercent").invalid("if specified, must be a non-negative integer");
    }
}

fn queues(at: At<'_>) {
    let length = at.at("queueLengthLimit");
    let queues = at.at("queues");
    let hand = at.at("handSize");
    for amount in [length, queues] {
        if amount.int() <= 0 {
            amount.invalid_as(amount.int(), "must be positive");
        }
    }
    if queues.int() > QUEUES_MAX {
        queues.invalid(&format!("must not be greater than {QUEUES_MAX}"));
    }
    if hand.int() <= 0 {
        return hand.invalid_as(hand.int(), "must be positive");
    }
    if hand.int() > queues.int() {
        return hand.invalid(&format!("should not be greater than queues ({})", queues.int()));
    }
    let bits: f64 = (0..hand.int()).map(|dealt| ((queues.int() - dealt) as f64).log2()).sum();
    if bits.ceil() > 60.0 {
        let deck = queues.int();
        let hand_size = hand.int();
        hand.invalid(&format!(
            "required entropy bits of deckSize {deck} and handSize {hand_size} should not be greater than 60"
        ));
    }
}
