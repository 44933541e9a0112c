//! Validation of APIService (`kube-aggregator/pkg/apis/apiregistration/validation`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::at::At;
use super::{formats, meta};

pub fn api_service(service: At<'_>) {
    let spec = service.at("spec");
    let group = spec.at("group");
    let version = spec.at("version");
    meta::generic_create(service.at("metadata"), false, formats::path_segment);
    let name = service.at("metadata").at("name");
    let wanted = format!("{}.{}", version.text(), group.text());
    if !name.is_empty() && formats::path_segment(name.text()).is_empty() && name.text() != wanted {
        name.invalid(&format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
    }
    if group.is_empty() && version.text() != "v1" {
        group.required("only v1 may have an empty group and it better be legacy kube");
    }
    group.check_format_if_set(formats::dns_subdomain);
    version.check_format(formats::dns1035_label);
    for (name, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = spec.at(name);
        if !(1..=max).contains(&priority.int()) {
            priority.invalid_as(priority.int(), &format!("must be positive and less than {max}"));
        }
    }
    let target = spec.at("service");
    let bundle = spec.at("caBundle");
    let insecure = spec.at("insecureSkipTLSVerify");
    if !target.is_set() {
        if !bundle.is_empty() {
            let length = STANDARD.decode(bundle.text()).map_or(0, |bytes| bytes.len());
            bundle.invalid_as(format!("{length} bytes"), "local APIServices may not have a caBundle");
        }
        if insecure.flag() {
            insecure.invalid("local APIServices may not have insecureSkipTLSVerify");
        }
        return;
    }
    target.require_all(&["namespace", "name"]);
    let errors = formats::port(target.at("port").int());
    if !errors.is_empty() {
        target.at("port").invalid(&format!("port is not valid: {}", errors.join(", ")));
    }
    if insecure.flag() && !bundle.is_empty() {
        insecure.invalid("may not be true if caBundle is present");
    }
}

pub fn api_service_status(service: At<'_>) {
    for condition in service.at("status").at("conditions").items() {
        condition.at("status").one_of(&["True", "False", "Unknown"]);
    }
}
