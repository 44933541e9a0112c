//! Warnings about deprecated or ineffective fields in objects that are accepted.

mod paths;
mod pod;

use std::collections::{BTreeSet, HashSet};

use super::at::{At, Report};
use super::{crd, formats, ip};
use crate::validate::Change;

/// Deprecated node labels, with the warning for each.
const DEPRECATED_LABELS: [(&str, &str); 8] = [
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    ("failure-domain.beta.kubernetes.io/zone", "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"),
    ("beta.kubernetes.io/instance-type", "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    ("scheduler.alpha.kubernetes.io/preferAvoidPods", "deprecated since v1.22; use Taints and Tolerations instead"),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];

const STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

fn deprecated_label(name: &str) -> Option<&'static str> {
    DEPRECATED_LABELS.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}

/// A response has room for fewer than this.
const WARNINGS_MAX: usize = 256;

/// The warnings collected so far.
#[derive(Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn push(&mut self, text: impl Into<String>) {
        if !self.is_full() {
            self.0.push(text.into());
        }
    }

    fn is_full(&self) -> bool {
        self.0.len() >= WARNINGS_MAX
    }

    fn at(&mut self, field_path: At<'_>, text: &str) {
        self.push(format!("{}: {text}", field_path.path()));
    }

    fn address(&mut self, field_path: At<'_>) {
        let Some(address) = ip::parse(field_path.text()) else { return };
        let text = field_path.text();
        let is_plain = text.parse::<std::net::IpAddr>().is_ok() && !(text.contains(':') && ip::is_ipv4(address));
        if !is_plain {
            self.at(field_path, &format!("non-standard IP address {text:?} is invalid: use \"{address}\""));
        } else if text.contains(':') && address.to_string() != text {
            self.at(
                field_path,
                &format!("IPv6 address {text:?} should be in RFC 5952 canonical format (\"{address}\")"),
            );
        }
    }

    fn network(&mut self, field_path: At<'_>) {
        let text = field_path.text();
        let Some((address, length)) = ip::parse_cidr(text) else { return };
        let start = ip::masked(address, length);
        let width = if ip::is_ipv4(address) { 32 } else { 128 };
        if start != address {
            self.at(
                field_path,
                &format!(
                    "CIDR value {text:?} is ambiguous in this context (should be \"{start}/{length}\" or \"{address}/{width}\"?)"
                ),
            );
        } else if text.contains(':') && format!("{start}/{length}") != text {
            self.at(
                field_path,
                &format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{start}/{length}\")"),
            );
        }
    }

    /// Warns about quantities with a fractional number of bytes.
    fn fractional_bytes(&mut self, amounts: At<'_>, names: &[&'static str]) {
        for amount in names.iter().map(|name| amounts.key(name)).filter(|amount| amount.is_set()) {
            if amount.quantity().milli_value() % 1000 != 0 {
                let text = format!("fractional byte value {:?} is invalid, must be an integer", amount.text());
                self.at(amount, &text);
            }
        }
    }

    fn node_term(&mut self, term: At<'_>, checks_values: bool) {
        for expression in term.at("matchExpressions").items() {
            let key = expression.at("key");
            if let Some(text) = deprecated_label(key.text()) {
                self.at(key, &format!("{} is {text}", key.text()));
            }
            for value in expression.at("values").items().filter(|_| checks_values) {
                for error in formats::label_value(value.text()) {
                    self.at(value, &format!("{} is invalid, {error}", value.text()));
                }
            }
        }
    }

    fn claim(&mut self, spec: At<'_>) {
        self.fractional_bytes(spec.at("resources").at("requests"), &["storage"]);
        self.fractional_bytes(spec.at("resources").at("limits"), &["storage"]);
    }

    fn long_name(&mut self, object: At<'_>, where_used: &str) {
        let errors = formats::dns_label(object.at("metadata").at("name").text());
        if !errors.is_empty() {
            self.push(format!(
                "metadata.name: this is used in {where_used}, which can result in surprising behavior; a DNS label is recommended: [{}]",
                errors.join(" ")
            ));
        }
    }
}

impl Change<'_> {
    /// Returns the warnings for the response. The object must have passed validation.
    pub fn warnings(&self) -> Vec<String> {
        let shape = self.shape();
        let report = Report::default();
        let new = report.typed_root(self.new, shape.as_ref());
        let old = self.old.map(|old| report.typed_root(old, shape.as_ref()));
        let mut warnings = Warnings::default();
        let spec = new.at_unchecked("spec");
        match (self.resource.plural, self.subresource) {
            ("pods", "status") => {
                for list in ["podIPs", "hostIPs"] {
                    new.at("status").at(list).items().for_each(|address| warnings.address(address.at("ip")));
                }
            }
            ("services" | "ingresses", "status") => {
                let addresses = new.at("status").at("loadBalancer").at("ingress").items();
                addresses
                    .filter(|address| !address.at("ip").is_empty())
                    .for_each(|address| warnings.address(address.at("ip")));
            }
            (_, subresource) if !subresource.is_empty() => {}
            ("pods", _) if old.is_none() => {
                warnings.long_name(new, "the Pod's hostname");
                pod::pod(&mut warnings, new, false);
            }
            ("podtemplates", _) => template(&mut warnings, new, new.at("template"), old),
            ("deployments" | "replicasets" | "replicationcontrollers", _) => {
                if old.is_none() {
                    warnings.long_name(new, "Pod names and hostnames");
                }
                template(&mut warnings, new, spec.at("template"), old);
            }
            ("daemonsets", _) => template(&mut warnings, new, spec.at("template"), old),
            ("statefulsets", _) => {
                template(&mut warnings, new, spec.at("template"), old);
                spec.at("volumeClaimTemplates").items().for_each(|claim| warnings.claim(claim.at("spec")));
                if spec.at("revisionHistoryLimit").int() < 0 {
                    let text = "a negative value retains all historical revisions; a value >= 0 is recommended";
                    warnings.at(spec.at("revisionHistoryLimit"), text);
                }
            }
            ("jobs", _) => job(&mut warnings, new, spec, old),
            ("cronjobs", _) => {
                job(&mut warnings, new, spec.at("jobTemplate").at("spec"), old);
                if old.is_some() && spec.at("schedule").text().contains("TZ") {
                    warnings.push("cannot use TZ or CRON_TZ in spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details");
                }
            }
            ("services", _) => service(&mut warnings, new),
            ("endpoints", _) => {
                for subset in new.at("subsets").items() {
                    for list in ["addresses", "notReadyAddresses"] {
                        subset.at(list).items().for_each(|address| warnings.address(address.at("ip")));
                    }
                }
            }
            ("endpointslices", _) => {
                if old.is_none() && new.at("addressType").text() == "FQDN" {
                    warnings.push("spec.addressType: FQDN endpoints are deprecated");
                }
                for endpoint in new.at("endpoints").items() {
                    endpoint.at("addresses").items().for_each(|address| warnings.address(address));
                }
            }
            ("networkpolicies", _) => {
                for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
                    for block in
                        spec.at(rules).items().flat_map(|rule| rule.at(peers).items()).map(|peer| peer.at("ipBlock"))
                    {
                        warnings.network(block.at("cidr"));
                        block.at("except").items().for_each(|except| warnings.network(except));
                    }
                }
            }
            ("ingresses", _)
                if old.is_none()
                    && !spec.at("ingressClassName").is_set()
                    && new.at("metadata").at("annotations").key("kubernetes.io/ingress.class").is_set() =>
            {
                warnings.push("annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead");
            }
            ("nodes", _) => {
                if spec.at("configSource").is_set() {
                    warnings.at(spec.at("configSource"), "the feature is removed");
                }
                if !spec.at("externalID").is_empty() {
                    warnings.at(spec.at("externalID"), "this field is deprecated, and is unused by Kubernetes");
                }
                spec.at("podCIDRs").items().for_each(|network| warnings.network(network));
            }
            ("persistentvolumeclaims", _) => {
                let annotation = new.at("metadata").at("annotations").key(STORAGE_CLASS);
                if annotation.is_set() {
                    warnings.at(annotation, "deprecated since v1.8; use \"storageClassName\" attribute instead");
                }
                warnings.claim(spec);
            }
            ("persistentvolumes", _) => volume(&mut warnings, new),
            ("serviceaccounts", _) => {
                const KEY: &str = "kubernetes.io/enforce-mountable-secrets";
                let annotation = |at: At<'_>| {
                    at.value.pointer("/metadata/annotations").is_some_and(|warnings| warnings.get(KEY).is_some())
                };
                if annotation(new) && !old.is_some_and(annotation) {
                    warnings.push(format!("metadata.annotations[{KEY}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"));
                }
            }
            ("runtimeclasses", _) => {
                let selector = new.at("scheduling").at("nodeSelector");
                for text in selector.entries().filter_map(|(name, _)| deprecated_label(name)) {
                    warnings.at(selector, text);
                }
            }
            ("storageclasses", _) => {
                for topology in new.at("allowedTopologies").items() {
                    for key in topology.at("matchLabelExpressions").items().map(|expression| expression.at("key")) {
                        if let Some(text) = deprecated_label(key.text()) {
                            warnings.at(key, text);
                        }
                    }
                }
            }
            ("customresourcedefinitions", _) => {
                let before: HashSet<_> = self.old.into_iter().flat_map(crd::unknown_formats).collect();
                let now = crd::unknown_formats(self.new);
                for format in now.iter().filter(|format| !before.contains(*format)) {
                    warnings.push(format!("unrecognized format {format:?}"));
                }
                let before = self.old.map(crd::compound_set_items).unwrap_or_default();
                for item in crd::compound_set_items(self.new).difference(&before) {
                    warnings.push(format!(
                        "x-kubernetes-list-type: set for items of type {item:?} is not supported by server-side apply \
                         or CEL validation rules"
                    ));
                }
            }
            ("csidrivers", _) => {
                let tokens = spec.at("tokenRequests");
                let hidden = spec.at("serviceAccountTokenInSecrets");
                let is_kept = old.is_some_and(|old| old.at("spec").at("tokenRequests").value == tokens.value);
                if !tokens.is_empty() && !hidden.is_set() && !is_kept {
                    warnings.push("spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes");
                }
            }
            ("resourcequotas", _) if old.is_none() => quota(&mut warnings, spec.at("hard")),
            _ => {}
        }
        warnings.0
    }
}

/// Warns about a pod template unless the update leaves the spec and the template unchanged.
fn template<'a>(warnings: &mut Warnings, new: At<'a>, template: At<'a>, old: Option<At<'a>>) {
    if old.is_none_or(|old| {
        ["spec", "template"].into_iter().any(|name| old.at_unchecked(name).value != new.at_unchecked(name).value)
    }) {
        pod::pod(warnings, template, true);
    }
}

fn job<'a>(warnings: &mut Warnings, new: At<'a>, spec: At<'a>, old: Option<At<'a>>) {
    if old.is_none() {
        warnings.long_name(new, "Pod names and hostnames");
    }
    if old.is_some_and(|old| old.at("spec").value == new.at("spec").value) {
        return;
    }
    let is_indexed = spec.at("completionMode").text() == "Indexed";
    if is_indexed && spec.at("completions").int() > 100_000 && spec.at("parallelism").int() > 10_000 {
        warnings.at(spec, "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail");
    }
    pod::pod(warnings, spec.at("template"), true);
}

fn service(warnings: &mut Warnings, service: At<'_>) {
    let spec = service.at("spec");
    let kind = spec.at("type").text();
    let is_headless = kind == "ClusterIP" && spec.at("clusterIP").text() == "None";
    let is_external = kind == "ExternalName";
    const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
    if service.at("metadata").at("annotations").key(HINTS).is_set() {
        warnings
            .push(format!("annotation {HINTS} is deprecated, please use service.kubernetes.io/topology-mode instead"));
    }
    if !is_headless {
        spec.at("clusterIPs").items().for_each(|address| warnings.address(address));
    }
    let balancer = spec.at("loadBalancerIP");
    let external = spec.at("externalIPs");
    if is_headless {
        if !balancer.is_empty() {
            warnings.push("spec.loadBalancerIP is ignored for headless services");
        }
        if !external.is_empty() {
            warnings.push("spec.externalIPs is ignored for headless services");
        }
        if spec.at("sessionAffinity").text() != "None" {
            warnings.push("spec.SessionAffinity is ignored for headless services");
        }
    }
    external.items().for_each(|address| warnings.address(address));
    if !external.is_empty() && !is_headless && !is_external {
        warnings.push("spec.externalIPs is deprecated and may no longer be implemented in some clusters");
    }
    warnings.address(balancer);
    spec.at("loadBalancerSourceRanges").items().for_each(|network| warnings.network(network));
    if is_external && !external.is_empty() {
        warnings.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"");
    }
    if !is_external && !spec.at("externalName").is_empty() {
        warnings.push("spec.externalName is ignored when spec.type is not \"ExternalName\"");
    }
    if spec.at("trafficDistribution").text() == "PreferClose" {
        warnings.push("spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"");
    }
    lost_ports(warnings, service);
}

/// A client-side apply merges ports by their number alone, so it can lose one of two that differ in their protocol.
/// Upstream does so without a warning.
fn lost_ports(warnings: &mut Warnings, service: At<'_>) {
    let applied = service.at("metadata").at("annotations").key("kubectl.kubernetes.io/last-applied-configuration");
    let Ok(applied) = serde_json::from_str::<serde_json::Value>(applied.text()) else { return };
    let applied = applied["spec"]["ports"].as_array().into_iter().flatten();
    let applied: BTreeSet<_> =
        applied.filter_map(|port| Some((port["port"].as_i64()?, port["protocol"].as_str().unwrap_or("TCP")))).collect();
    let ports = service.at("spec").at("ports");
    let present: BTreeSet<_> = ports.items().map(|port| (port.at("port").int(), port.at("protocol").text())).collect();
    for (number, protocol) in applied.difference(&present) {
        let is_shared = applied.range((*number, "")..).take(2).filter(|(other, _)| other == number).count() == 2;
        if is_shared {
            let cure = "use `kubectl apply --server-side` for ports with the same number";
            warnings.at(ports, &format!("{number}/{protocol} of the applied configuration is missing; {cure}"));
        }
    }
}

fn volume(warnings: &mut Warnings, volume: At<'_>) {
    let spec = volume.at("spec");
    let annotations = volume.at("metadata").at("annotations");
    const OLD: [(&str, &str); 2] = [
        (STORAGE_CLASS, "deprecated since v1.8; use \"storageClassName\" attribute instead"),
        ("volume.beta.kubernetes.io/mount-options", "deprecated since v1.31; use \"mountOptions\" attribute instead"),
    ];
    for (annotation, text) in OLD.into_iter().map(|(key, text)| (annotations.key(key), text)) {
        if annotation.is_set() {
            warnings.at(annotation, text);
        }
    }
    if spec.at("persistentVolumeReclaimPolicy").text() == "Recycle" {
        let text = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.";
        warnings.at(spec.at("persistentVolumeReclaimPolicy"), text);
    }
    let terms = spec.at("nodeAffinity").at("required").at("nodeSelectorTerms");
    terms.items().for_each(|term| warnings.node_term(term, false));
    pod::deprecated_volumes(warnings, spec);
}

fn quota(warnings: &mut Warnings, hard: At<'_>) {
    for name in ["cpu", "memory", "ephemeral-storage"] {
        let request_name = format!("requests.{name}");
        let limit_name = format!("limits.{name}");
        let has = |name: &str| hard.value.get(name).is_some();
        let request_name =
            if has(&request_name) || name == "ephemeral-storage" { request_name } else { name.to_owned() };
        if !has(&request_name) || !has(&limit_name) {
            continue;
        }
        let amount = |name: &str| super::at::quantity(&hard.value[name]);
        let request = amount(&request_name);
        let limit = amount(&limit_name);
        if request > limit {
            warnings
                .push(format!("ResourceQuota {request_name} ({request}) should be less than {limit_name} ({limit})"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::resource;
    use crate::validate::Change;

    fn warnings(group: &str, plural: &str, new: &Value) -> Vec<String> {
        let resource = resource(group, "v1", plural).unwrap();
        Change { resource, subresource: "", new, old: None }.warnings()
    }

    #[test]
    fn pods_get_warnings() {
        let pod = json!({"metadata": {"name": "a.b", "annotations": {}}, "spec": {
            "nodeSelector": {"beta.kubernetes.io/os": "linux"},
            "containers": [
                {"name": "a", "env": [{"name": "X", "value": "1"}, {"name": "X", "value": "2"}],
                    "ports": [{"name": "web", "containerPort": 80, "protocol": "TCP"}],
                    "resources": {"limits": {"memory": "100m"}}},
                {"name": "b", "ports": [{"name": "web", "containerPort": 80, "protocol": "TCP"}]},
            ],
            "volumes": [{"name": "v", "gitRepo": {"repository": "x"}}],
        }});
        let warnings = warnings("", "pods", &pod);
        assert!(
            warnings[0]
                .starts_with("metadata.name: this is used in the Pod's hostname, which can result in surprising")
        );
        assert_eq!(
            warnings[1..],
            [
                "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead",
                "spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in v1.33+",
                "spec.containers[0].resources.limits[memory]: fractional byte value \"100m\" is invalid, must be an integer",
                "spec.containers[0].env[1]: hides previous definition of \"X\", which may be dropped when using apply",
                "spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]",
                "spec.containers[1].ports[0]: duplicate port name \"web\" with spec.containers[0].ports[0], services and probes that select ports by name will use spec.containers[0].ports[0]",
            ]
        );
    }

    #[test]
    fn overlapping_volume_paths_get_a_warning() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [], "volumes": [
            {"name": "v", "configMap": {"name": "c", "items": [{"key": "a", "path": "x"}, {"key": "b", "path": "x/y"}]}},
        ]}});
        assert_eq!(
            warnings("", "pods", &pod),
            ["volume \"v\" (ConfigMap \"c\"): overlapping paths: \"x/y\" with \"x\""]
        );
    }

    #[test]
    fn unrecognized_formats_get_a_warning() {
        let schema = json!({"properties": {"a": {"type": "string", "format": "date"}, "b": {"type": "integer", "format": "int8"}}});
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        let found = warnings("apiextensions.k8s.io", "customresourcedefinitions", &definition);
        assert_eq!(found, ["unrecognized format \"int8\""]);
    }

    #[test]
    fn a_set_of_objects_gets_a_warning() {
        let set = |item: &str| json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": item}});
        let schema = json!({"properties": {"a": set("object"), "b": set("object"), "c": set("string")}});
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        let expected = "x-kubernetes-list-type: set for items of type \"object\" is not supported by server-side apply \
                        or CEL validation rules";
        assert_eq!(warnings("apiextensions.k8s.io", "customresourcedefinitions", &definition), [expected]);
    }

    #[test]
    fn services_get_warnings() {
        let service = json!({"spec": {"type": "ClusterIP", "clusterIP": "None", "sessionAffinity": "None",
            "externalIPs": ["1.2.3.4"], "loadBalancerSourceRanges": ["10.0.0.1/8"]}});
        assert_eq!(
            warnings("", "services", &service),
            [
                "spec.externalIPs is ignored for headless services",
                "spec.loadBalancerSourceRanges[0]: CIDR value \"10.0.0.1/8\" is ambiguous in this context (should be \"10.0.0.0/8\" or \"10.0.0.1/32\"?)",
            ]
        );
    }

    #[test]
    fn a_port_that_an_apply_has_lost_gets_a_warning() {
        let tcp = json!({"port": 53, "protocol": "TCP"});
        let udp = json!({"port": 53, "protocol": "UDP"});
        let after = |applied: Value, ports: Value| {
            let applied = json!({"spec": {"ports": applied}}).to_string();
            let metadata = json!({"annotations": {"kubectl.kubernetes.io/last-applied-configuration": applied}});
            warnings("", "services", &json!({"metadata": metadata, "spec": {"ports": ports}})).concat()
        };
        assert!(after(json!([{"port": 53}, udp]), json!([tcp])).starts_with("spec.ports: 53/UDP of the applied"));
        assert_eq!(after(json!([{"port": 53}, udp]), json!([tcp, udp])), "");
        assert_eq!(after(json!([udp, {"port": 80}]), json!([tcp])), "");
    }
}
