//! Validation of regular, init and ephemeral containers.

use std::collections::{BTreeSet, HashSet};

use super::volume::Volumes;
use super::{Options, env, handler, mounts, security};
use crate::validate::at::At;
use crate::validate::{formats, resources};

/// The parts of a pod that its containers are validated against.
pub struct Pod<'p, 'a> {
    pub spec: At<'a>,
    pub volumes: &'p Volumes<'a>,
    pub claims: &'p BTreeSet<&'a str>,
    pub options: &'p Options<'p>,
}

fn common(pod: &Pod<'_, '_>, at: At<'_>) {
    if at.at("name").require() {
        at.at("name").check_format(formats::dns_label);
    }
    at.at("image").require();
    if at.at("terminationMessagePolicy").require() {
        at.at("terminationMessagePolicy").one_of(&["File", "FallbackToLogsOnError"]);
    }
    ports(at.at("ports"));
    env::variables(at.at("env"));
    env::sources(at.at("envFrom"));
    mounts::mounts(at, pod.volumes);
    mounts::devices(at, pod.volumes);
    pull_policy(at.at("imagePullPolicy"));
    resources::requirements(at.at("resources"), false, pod.claims, pod.options.resources());
    resize_policy(at.at("resizePolicy"), pod.spec.at("restartPolicy").text());
    security::of_container(at.at("securityContext"), pod.spec, pod.options);
}

pub fn pull_policy(at: At<'_>) {
    if at.require() {
        at.one_of(&["Always", "IfNotPresent", "Never"]);
    }
}

/// Rejects whitespace around an image name. This applies to pods but not to templates.
pub fn trimmed_image(container: At<'_>) {
    let image = container.at("image");
    if image.text().trim() != image.text() {
        image.invalid("must not have leading or trailing whitespace");
    }
}

fn ports(at: At<'_>) {
    let mut names: HashSet<&str> = HashSet::new();
    for port in at.items() {
        let name = port.at("name");
        if !name.is_empty() {
            let errors = formats::port_name(name.text());
            if !errors.is_empty() {
                name.each(errors);
            } else if !names.insert(name.text()) {
                name.duplicate();
            }
        }
        if port.at("containerPort").require() {
            port.at("containerPort").within(1, 65535);
        }
        if !port.at("hostPort").is_empty() {
            port.at("hostPort").within(1, 65535);
        }
        protocol(port.at("protocol"));
    }
}

pub fn protocol(at: At<'_>) {
    if at.require() {
        at.one_of(&["SCTP", "TCP", "UDP"]);
    }
}

fn resize_policy(at: At<'_>, restart: &str) {
    let mut seen: HashSet<&str> = HashSet::new();
    for policy in at.items() {
        let resource = policy.at("resourceName").text();
        let how = policy.at("restartPolicy").text();
        if !seen.insert(resource) {
            policy.duplicate_as(resource, "");
        }
        let one_of = |value: &str, supported: [&str; 2]| match value {
            "" => at.required(""),
            _ if supported.contains(&value) => {}
            _ => at.unsupported_as(crate::go_format::quote(value), &supported),
        };
        one_of(resource, ["cpu", "memory"]);
        one_of(how, ["NotRequired", "RestartContainer"]);
        if restart == "Never" && how != "NotRequired" {
            at.invalid_as(how, "must be 'NotRequired' when pod `restartPolicy` is 'Never'");
        }
    }
}

/// Rejects host ports that are used more than once.
fn host_ports<'a>(containers: impl Iterator<Item = (At<'a>, usize)>, list: At<'a>) {
    let mut taken: HashSet<String> = HashSet::new();
    for (container, index) in containers {
        for (at, port) in container.at("ports").items().enumerate() {
            let number = port.at("hostPort").int();
            if number == 0 {
                continue;
            }
            let text = format!("{}/{}/{number}", port.at("protocol").text(), port.at("hostIP").text());
            if taken.contains(&text) {
                list.item(index).at("ports").item(at).at("hostPort").duplicate_as(text.as_str(), "");
            }
            taken.insert(text);
        }
    }
}

pub fn containers(pod: &Pod<'_, '_>) {
    let list = pod.spec.at("containers");
    if list.is_empty() {
        return list.required("");
    }
    let mut names: HashSet<&str> = HashSet::new();
    let grace = pod.spec.at("terminationGracePeriodSeconds");
    for container in list.items() {
        common(pod, container);
        if !names.insert(container.at("name").text()) {
            container.at("name").duplicate();
        }
        handler::lifecycle(container.at("lifecycle"), grace, pod.spec.at("os"));
        handler::probes(container, grace);
        handler::restart_policy(container);
    }
    host_ports(list.items().zip(0..), list);
}

pub fn init_containers(pod: &Pod<'_, '_>) {
    let list = pod.spec.at("initContainers");
    let mut names: HashSet<&str> =
        pod.spec.at("containers").items().map(|container| container.at("name").text()).collect();
    let grace = pod.spec.at("terminationGracePeriodSeconds");
    for (index, container) in list.items().enumerate() {
        common(pod, container);
        let restart = container.at("restartPolicy");
        if restart.is_set() {
            handler::restart_policy(container);
        } else if !container.at("restartPolicyRules").is_empty() {
            restart.required("must specify restartPolicy when restart rules are used");
        }
        let name = container.at("name");
        if names.contains(name.text()) {
            name.duplicate();
        } else if !name.is_empty() {
            names.insert(name.text());
        }
        // As upstream, the field path always has index 0 here.
        host_ports(std::iter::once((container, 0)), list);
        let is_sidecar = restart.text() == "Always";
        if is_sidecar {
            handler::lifecycle(container.at("lifecycle"), grace, pod.spec.at("os"));
            handler::probes(container, grace);
        } else {
            for name in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
                if container.at(name).is_set() {
                    container.at(name).forbidden("may not be set for init containers without restartPolicy=Always");
                }
            }
            if !pod.options.allows_init_restart() {
                for policy in list.item(index).at("resizePolicy").items() {
                    if policy.at("restartPolicy").text() == "RestartContainer" {
                        policy
                            .at("restartPolicy")
                            .invalid("must not be set to 'RestartContainer' for non-sidecar initContainers");
                    }
                }
            }
        }
    }
}

pub fn ephemeral_containers(pod: &Pod<'_, '_>) {
    let lists = [pod.spec.at("containers"), pod.spec.at("initContainers")];
    let others: HashSet<&str> = lists.into_iter().flat_map(At::items).map(|other| other.at("name").text()).collect();
    let mut names = others.clone();
    for container in pod.spec.at("ephemeralContainers").items() {
        common(pod, container);
        trimmed_image(container);
        if !names.insert(container.at("name").text()) {
            container.at("name").duplicate();
        }
        let target = container.at("targetContainerName");
        if !target.is_empty() && !others.contains(target.text()) {
            target.not_found(target.text(), "");
        }
        const REASON: &str = "cannot be set for an Ephemeral Container";
        let forbidden = [
            "ports",
            "resources",
            "resizePolicy",
            "restartPolicy",
            "restartPolicyRules",
            "livenessProbe",
            "readinessProbe",
            "startupProbe",
            "lifecycle",
        ];
        for name in forbidden {
            if container.at(name).is_set() && (name != "resources" || !container.at(name).is_empty()) {
                container.at(name).forbidden(REASON);
            }
        }
        for mount in container.at("volumeMounts").items() {
            for name in ["subPath", "subPathExpr"] {
                if !mount.at(name).is_empty() {
                    mount.at(name).forbidden(REASON);
                }
            }
        }
    }
}
