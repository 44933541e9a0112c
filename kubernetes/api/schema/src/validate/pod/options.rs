//! Upstream's `PodValidationOptions`: checks that are relaxed because the old pod already violates them.

use std::cell::OnceCell;

use serde_json::Value;

use super::all_container_values;
use crate::ObjectExt;
use crate::validate::{formats, meta, resources};

#[derive(Default)]
pub struct Options<'a> {
    /// Whether the object is a pod rather than a template.
    pub is_pod: bool,
    /// The pod spec before the update.
    pub old: Option<&'a Value>,
    pub allows_invalid_deletion_cost: bool,
    /// The results that take a pass over the old spec, and are asked for at each item of a list in the new one.
    known: Known,
}

#[derive(Default)]
struct Known {
    huge_pages: OnceCell<bool>,
    selectors: OnceCell<bool>,
    spread_selectors: OnceCell<bool>,
    token_path: OnceCell<bool>,
    image_reference: OnceCell<bool>,
    volume_devices: OnceCell<bool>,
    init_restart: OnceCell<bool>,
    sys_admin: OnceCell<bool>,
}

impl<'a> Options<'a> {
    pub fn of_pod(old: Option<&'a Value>) -> Options<'a> {
        Options { is_pod: true, ..Options::of_template(old) }
    }

    /// Returns the options for a template. `old` is the pod or template before the update.
    pub(crate) fn of_template(old: Option<&'a Value>) -> Options<'a> {
        let cost = old.and_then(|old| old.annotation("controller.kubernetes.io/pod-deletion-cost"));
        Options {
            is_pod: false,
            old: old.and_then(|old| old.get("spec")),
            allows_invalid_deletion_cost: cost.is_some_and(|cost| !super::is_deletion_cost(cost)),
            known: Known::default(),
        }
    }

    fn old_has(&self, has: impl Fn(&Value) -> bool) -> bool {
        self.old.is_some_and(has)
    }

    fn old_has_once(&self, known: &OnceCell<bool>, has: impl Fn(&Value) -> bool) -> bool {
        *known.get_or_init(|| self.old_has(has))
    }

    pub fn resources(&self) -> resources::Options {
        // A pod that already uses huge pages may keep quantities that are not multiples of the page size.
        resources::Options { indivisible_huge_pages: self.old_has_once(&self.known.huge_pages, uses_huge_pages) }
    }

    /// Allows invalid label values in pod affinity selectors if the old pod has any.
    pub fn selectors(&self) -> meta::Options {
        let has_invalid = |spec: &Value| {
            let affinities = ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|kind| {
                let required = format!("/affinity/{kind}/requiredDuringSchedulingIgnoredDuringExecution");
                let preferred = format!("/affinity/{kind}/preferredDuringSchedulingIgnoredDuringExecution");
                let preferred = spec.items(&preferred).iter().filter_map(|term| term.get("podAffinityTerm"));
                spec.items(&required).iter().chain(preferred).collect::<Vec<&Value>>()
            });
            affinities.into_iter().any(|term| {
                meta::has_invalid_values(term.get("labelSelector"))
                    || meta::has_invalid_values(term.get("namespaceSelector"))
            })
        };
        meta::Options { invalid_values: self.old_has_once(&self.known.selectors, has_invalid) }
    }

    /// Whether the old pod's required node affinity has invalid label values.
    pub(crate) fn allows_invalid_node_values(&self) -> bool {
        self.old_has(|spec| {
            let terms = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
            has_invalid_node_values(spec.items(terms))
        })
    }

    pub(crate) fn allows_invalid_spread_selectors(&self) -> bool {
        self.old_has_once(&self.known.spread_selectors, |spec| {
            let constraints = spec.items("/topologySpreadConstraints").iter();
            constraints.into_iter().any(|constraint| meta::has_invalid_values(constraint.get("labelSelector")))
        })
    }

    /// Before 1.37, an image volume of a template needed no reference.
    pub(crate) fn allows_empty_image_reference(&self) -> bool {
        self.old_has_once(&self.known.image_reference, |spec| {
            let mut images = spec.items("/volumes").iter().filter_map(|volume| volume.get("image"));
            images.any(|image| image.is_object() && image.text("/reference").is_empty())
        })
    }

    pub(crate) fn allows_any_token_path(&self) -> bool {
        self.old_has_once(&self.known.token_path, |spec| {
            let volumes = spec.items("/volumes").iter();
            let sources = volumes.flat_map(|volume| volume.items("/projected/sources"));
            let mut paths = sources.map(|source| source.text("/serviceAccountToken/path"));
            paths.any(|path| path.starts_with('/') || path.split('/').any(|part| part.starts_with("..")))
        })
    }

    pub(crate) fn allows_host_sysctls(&self) -> bool {
        self.old_has(|spec| {
            !spec.items("/securityContext/sysctls").is_empty() && (spec.flag("/hostNetwork") || spec.flag("/hostIPC"))
        })
    }

    pub(crate) fn allows_volume_devices_in_user_namespace(&self) -> bool {
        self.old_has_once(&self.known.volume_devices, |spec| {
            spec.pointer("/hostUsers") == Some(&Value::Bool(false))
                && all_container_values(spec).any(|container| !container.items("/volumeDevices").is_empty())
        })
    }

    /// Whether a container of the old pod adds `CAP_SYS_ADMIN` without setting `allowPrivilegeEscalation` to true.
    pub(crate) fn allows_sys_admin_without_escalation(&self) -> bool {
        self.old_has_once(&self.known.sys_admin, |spec| {
            all_container_values(spec).any(|container| {
                let added = container.items("/securityContext/capabilities/add");
                !container.flag("/securityContext/allowPrivilegeEscalation")
                    && added.iter().any(|capability| capability == "CAP_SYS_ADMIN")
            })
        })
    }

    pub(crate) fn allows_host_network_in_user_namespace(&self) -> bool {
        self.old_has(|spec| spec.pointer("/hostUsers") == Some(&Value::Bool(false)) && spec.flag("/hostNetwork"))
    }

    /// Whether the old pod has a non-sidecar init container with the resize policy `RestartContainer`.
    pub(crate) fn allows_init_restart(&self) -> bool {
        self.old_has_once(&self.known.init_restart, |spec| {
            let mut inits =
                spec.items("/initContainers").iter().filter(|container| container["restartPolicy"] != "Always");
            inits.any(|container| {
                container.items("/resizePolicy").iter().any(|policy| policy["restartPolicy"] == "RestartContainer")
            })
        })
    }
}

pub fn has_invalid_node_values(terms: &[Value]) -> bool {
    let expressions = terms.iter().flat_map(|term| term.items("/matchExpressions"));
    let values = expressions.flat_map(|expression| expression.items("/values"));
    values.filter_map(Value::as_str).any(|value| !formats::label_value(value).is_empty())
}

fn uses_huge_pages(spec: &Value) -> bool {
    all_container_values(spec).any(|container| {
        ["/resources/limits", "/resources/requests"].into_iter().any(|kind| {
            container.map(kind).is_some_and(|amounts| amounts.keys().any(|name| resources::is_huge_page(name)))
        })
    })
}
