//! Validation of the `storage.k8s.io` group (`pkg/apis/storage/validation`).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde_json::Value;

use super::at::At;
use super::{formats, internal, meta, pod, pv, resources};
use crate::go_format::quote;

const BYTES_MAX: usize = 256 << 10;

fn metadata(object: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(object.at("metadata"), old.at("metadata")),
        None => meta::create(object.at("metadata"), false, formats::dns_subdomain),
    }
}

fn provisioner(at: At<'_>) {
    if at.require() {
        let name = at.text().to_lowercase();
        formats::qualified_name(&name).iter().for_each(|error| at.invalid_as(name.as_str(), error));
    }
}

fn parameters(at: At<'_>, may_be_empty: bool) {
    if at.len() > 512 {
        return at.too_long(512);
    }
    let mut size = 0;
    for (key, value) in at.entries() {
        if key.is_empty() {
            at.invalid_as(key, "field can not be empty.");
        }
        size += key.len() + value.len();
    }
    if size > BYTES_MAX {
        at.too_long(BYTES_MAX);
    }
    if !may_be_empty && at.is_empty() {
        at.required("must contain at least one key/value pair");
    }
}

pub fn class(class: At<'_>, old: Option<At<'_>>) {
    metadata(class, old);
    if let Some(old) = old {
        class.at("parameters").immutable(old.at("parameters"));
        class.at("provisioner").immutable_string(old.at("provisioner"));
        class.at("reclaimPolicy").immutable(old.at("reclaimPolicy"));
        class.at("volumeBindingMode").immutable(old.at("volumeBindingMode"));
        return;
    }
    provisioner(class.at("provisioner"));
    parameters(class.at("parameters"), true);
    let reclaim = class.at("reclaimPolicy");
    let binding = class.at("volumeBindingMode");
    if !reclaim.is_empty() {
        reclaim.one_of(&["Delete", "Retain"]);
    }
    if binding.is_set() {
        binding.one_of(&["Immediate", "WaitForFirstConsumer"]);
    } else {
        binding.required("");
    }
    type Term<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;
    let topologies = class.at("allowedTopologies");
    // The list starts with empty terms, so a term without requirements is reported as a duplicate.
    let mut terms: BTreeMap<Term<'_>, usize> = [(Term::new(), topologies.len())].into();
    for term in topologies.items() {
        let mut keys = Term::new();
        for requirement in term.at("matchLabelExpressions").items() {
            let key = requirement.at("key");
            let values = requirement.at("values");
            values.require();
            let mut seen: HashSet<&str> = HashSet::new();
            for value in values.items() {
                if !seen.insert(value.text()) {
                    value.duplicate();
                }
            }
            meta::label_name(key);
            if keys.insert(key.text(), seen.into_iter().collect()).is_some() {
                key.duplicate();
            }
        }
        let earlier = terms.entry(keys).or_default();
        for _ in 0..*earlier {
            term.at("matchLabelExpressions").duplicate_as("", "");
        }
        *earlier += 1;
    }
}

pub fn attributes_class(class: At<'_>, old: Option<At<'_>>) {
    if let Some(old) = old {
        meta::update(class.at("metadata"), old.at("metadata"));
        for name in ["driverName", "parameters"] {
            if class.at(name).value != old.at(name).value {
                class.at(name).forbidden(&format!("updates to {name} are forbidden."));
            }
        }
    }
    meta::create(class.at("metadata"), false, formats::dns_subdomain);
    provisioner(class.at("driverName"));
    parameters(class.at("parameters"), false);
}

pub fn attachment(attachment: At<'_>, old: Option<At<'_>>) {
    meta::create(attachment.at("metadata"), false, formats::dns_subdomain);
    let spec = attachment.at("spec");
    let status = attachment.at("status");
    pod::driver_name(spec.at("attacher"));
    let source = spec.at("source");
    let inline = source.at("inlineVolumeSpec");
    let name = source.at("persistentVolumeName");
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (inline.is_set(), name.is_set()) {
        (false, false) => source.required(ONE),
        (true, true) => source.forbidden(ONE),
        (false, true) => {
            if name.is_empty() {
                name.required("must specify non empty persistentVolumeName");
            }
        }
        (true, false) => pv::spec(inline, "", true, None),
    }
    spec.at("nodeName").check_format(formats::dns_subdomain);
    let size: usize = status.at("attachmentMetadata").entries().map(|(key, value)| key.len() + value.len()).sum();
    if size > BYTES_MAX {
        status.at("attachmentMetadata").too_long(BYTES_MAX);
    }
    for error in ["attachError", "detachError"].map(|name| status.at(name)) {
        if error.at("message").len() > 1024 {
            error.at("message").too_long(1024);
        }
        if error.at("errorCode").int() < 0 {
            error.at("errorCode").within(0, i64::from(i32::MAX));
        }
    }
    if name.is_set() {
        name.check_format(formats::dns_subdomain);
    }
    if let Some(old) = old {
        internal::immutable(spec, old.at("spec"), "storage.k8s.io/v1.VolumeAttachmentSpec");
    }
}

pub fn csi_node(node: At<'_>, old: Option<At<'_>>) {
    meta::create(node.at("metadata"), false, formats::dns_subdomain);
    let mut names: HashSet<&str> = HashSet::new();
    let drivers = node.at("spec").at("drivers");
    for driver in drivers.items() {
        let name = driver.at("name");
        let id = driver.at("nodeID");
        pod::driver_name(name);
        id.require();
        if id.len() > 256 {
            id.invalid("must be 256 characters or less");
        }
        driver.at("allocatable").at("count").not_negative();
        if !names.insert(name.text()) {
            name.duplicate();
        }
        let mut keys: HashSet<&str> = HashSet::new();
        for key in driver.at("topologyKeys").texts() {
            if key.is_empty() {
                driver.required("");
            }
            if !keys.insert(key) {
                driver.duplicate_as(key, "");
            }
            formats::qualified_name(key).iter().for_each(|error| driver.invalid_as(key, error));
        }
    }
    let without_count = |driver: &Value| {
        let mut driver = driver.clone();
        driver.as_object_mut().map(|fields| fields.remove("allocatable"));
        driver
    };
    for before in old.iter().flat_map(|old| old.at("spec").at("drivers").items()) {
        let same = drivers.items().filter(|driver| driver.at("name").text() == before.at("name").text());
        for driver in same.map(|driver| without_count(driver.value)).filter(|new| *new != without_count(before.value)) {
            let rendered = internal::rendered(&driver, "storage.k8s.io/v1.CSINodeDriver");
            drivers.invalid_text(&rendered, "field is immutable");
        }
    }
}

pub fn csi_driver(driver: At<'_>, old: Option<At<'_>>) {
    metadata(driver, old);
    let spec = driver.at("spec");
    for (name, renamed) in [
        ("attachRequired", "attachedRequired"),
        ("podInfoOnMount", "podInfoOnMount"),
        ("storageCapacity", "storageCapacity"),
    ] {
        if !spec.at(name).is_set() {
            spec.at(renamed).required("");
        }
    }
    if spec.at("fsGroupPolicy").is_set() {
        spec.at("fsGroupPolicy").one_of(&["File", "None", "ReadWriteOnceWithFSType"]);
    }
    let requests = spec.at("tokenRequests");
    let mut audiences: HashSet<&str> = HashSet::new();
    for request in requests.items() {
        let audience = request.at("audience");
        let seconds = request.at("expirationSeconds");
        if !audiences.insert(audience.text()) {
            audience.duplicate();
            continue;
        }
        if seconds.is_set() && seconds.int() < 600 {
            seconds.invalid("may not specify a duration less than 10 minutes");
        }
        if seconds.int() > 1 << 32 {
            seconds.invalid("may not specify a duration larger than 2^32 seconds");
        }
    }
    let modes = spec.at("volumeLifecycleModes");
    for mode in modes.texts().filter(|mode| !["Persistent", "Ephemeral"].contains(mode)) {
        modes.unsupported_as(quote(mode), &["Persistent", "Ephemeral"]);
    }
    if !spec.at("seLinuxMount").is_set() {
        spec.at("seLinuxMount").required("");
    }
    let period = spec.at("nodeAllocatableUpdatePeriodSeconds");
    if period.is_set() && period.int() < 10 {
        period.invalid("must be greater than or equal to 10 seconds");
    }
    let in_secrets = spec.at("serviceAccountTokenInSecrets");
    if in_secrets.is_set() && requests.is_empty() {
        in_secrets.invalid("serviceAccountTokenInSecrets is set but no tokenRequests are specified");
    }
    if let Some(old) = old {
        spec.at("attachRequired").renamed("attachedRequired").immutable(old.at("spec").at("attachRequired"));
        modes.immutable(old.at("spec").at("volumeLifecycleModes"));
    }
}

pub fn capacity(capacity: At<'_>, old: Option<At<'_>>) {
    let topology = capacity.at("nodeTopology");
    match old {
        Some(old) => {
            meta::update(capacity.at("metadata"), old.at("metadata"));
            // An empty selector matches all nodes and an absent one matches none, so the two differ.
            if topology.value != old.at("nodeTopology").value {
                topology.invalid_as(topology.value.clone(), "field is immutable");
            }
            capacity.at("storageClassName").immutable_string(old.at("storageClassName"));
        }
        None => {
            meta::create(capacity.at("metadata"), true, formats::dns_subdomain);
            meta::label_selector(topology, meta::Options::default());
            capacity.at("storageClassName").check_format(formats::dns_subdomain);
            for name in ["capacity", "maximumVolumeSize"] {
                if capacity.at(name).is_set() {
                    resources::not_negative(capacity.at(name));
                }
            }
        }
    }
}
