//! Validation of RuntimeClass (`pkg/apis/node/validation`).

use std::collections::HashSet;

use super::at::At;
use super::{formats, internal, meta, pod, resources};

pub fn runtime_class(class: At<'_>, old: Option<At<'_>>) {
    let handler = class.at("handler");
    if let Some(old) = old {
        meta::update(class.at("metadata"), old.at("metadata"));
        return handler.immutable_string(old.at("handler"));
    }
    meta::create(class.at("metadata"), false, formats::dns_subdomain);
    if handler.require() {
        handler.check_format(formats::dns_label);
    }
    for (name, amount) in class.at("overhead").at("podFixed").entries() {
        let amount = amount.under(class.at("overhead").at_unchecked("limits"), name).as_key(name);
        resources::container_resource_name(amount, name);
        resources::quantity_value(amount, name);
    }
    let scheduling = class.at("scheduling");
    meta::labels(scheduling.at("nodeSelector"));
    let tolerations = scheduling.at("tolerations");
    pod::tolerations(tolerations);
    let mut seen: HashSet<[&str; 4]> = HashSet::new();
    for toleration in tolerations.items() {
        let this = ["key", "operator", "value", "effect"].map(|name| toleration.at(name).text());
        if !seen.insert(this) {
            toleration.duplicate_text(&internal::rendered(toleration.value, "core/v1.Toleration"));
        }
    }
}
