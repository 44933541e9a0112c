//! With which rights a container runs.

use std::{fs, sync::LazyLock};

use schema::{Object, ObjectExt};
use serde_json::json;

use super::spec;
use crate::{
    Options,
    runtime::cri::{self, NamespaceMode, security_profile::ProfileType},
};

const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

const APPARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Thermal throttling counters are a side channel between containers. Only some CPUs have them.
static ALL_MASKED: LazyLock<Vec<String>> = LazyLock::new(|| {
    let cpus = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    MASKED.map(str::to_owned).into_iter().chain(counters.map(|path| path.to_string_lossy().into_owned())).collect()
});

/// The container's field, else the deprecated annotation for it, else the pod's field.
fn apparmor(pod: &Object, container: &Object) -> Option<Object> {
    let field =
        |owner: &Object| owner.pointer("/securityContext/appArmorProfile").filter(|set| !set.is_null()).cloned();
    let annotated = || match pod.annotation(&format!("{APPARMOR_ANNOTATION}{}", container.text("/name")))? {
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        "unconfined" => Some(json!({"type": "Unconfined"})),
        other => Some(json!({"type": "Localhost", "localhostProfile": other.strip_prefix("localhost/")?})),
    };
    field(container).or_else(annotated).or_else(|| field(&pod["spec"]))
}

pub fn needs_apparmor(pod: &Object) -> bool {
    spec::containers(pod).filter_map(|(_, container)| apparmor(pod, container)).any(|set| set["type"] != "Unconfined")
}

pub fn has_apparmor() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|enabled| enabled.starts_with(b"Y"))
}

/// A sysctl's name with dots as separators. In a name with slashes, a dot is part of an interface's name.
pub fn sysctl_name(name: &str) -> String {
    if name.chars().find(|character| matches!(character, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
}

/// The container's own setting, else the pod's.
fn setting<'a>(pod: &'a Object, container: &'a Object, name: &str) -> Option<&'a Object> {
    let set = |owner: &'a Object| owner.get("securityContext")?.get(name).filter(|value| !value.is_null());
    set(container).or_else(|| set(&pod["spec"]))
}

fn number(value: Option<&Object>) -> Option<cri::Int64Value> {
    value?.as_i64().map(|value| cri::Int64Value { value })
}

/// `users` are those of the pod alone, if it does not share the node's.
fn namespaces(pod: &Object, users: Option<&cri::UserNamespace>) -> cri::NamespaceOption {
    let pid = match (pod.flag("/spec/hostPID"), pod.flag("/spec/shareProcessNamespace")) {
        (true, _) => NamespaceMode::Node,
        (_, true) => NamespaceMode::Pod,
        _ => NamespaceMode::Container,
    };
    let of_node = |of_node: bool| if of_node { NamespaceMode::Node } else { NamespaceMode::Pod };
    cri::NamespaceOption {
        network: of_node(spec::is_host_network(pod)).into(),
        pid: pid.into(),
        ipc: of_node(pod.flag("/spec/hostIPC")).into(),
        userns_options: users.cloned(),
        ..Default::default()
    }
}

fn groups(pod: &Object) -> Vec<i64> {
    let own = pod.int("/spec/securityContext/fsGroup");
    own.into_iter()
        .chain(pod.items("/spec/securityContext/supplementalGroups").iter().filter_map(Object::as_i64))
        .collect()
}

fn groups_policy(pod: &Object) -> i32 {
    match pod.text("/spec/securityContext/supplementalGroupsPolicy") {
        "Strict" => cri::SupplementalGroupsPolicy::Strict.into(),
        _ => cri::SupplementalGroupsPolicy::Merge.into(),
    }
}

fn selinux(options: Option<&Object>) -> Option<cri::SeLinuxOption> {
    let options = options?;
    let text = |pointer: &str| options.text(pointer).to_owned();
    Some(cri::SeLinuxOption { user: text("/user"), role: text("/role"), r#type: text("/type"), level: text("/level") })
}

pub fn of_sandbox(pod: &Object, users: Option<&cri::UserNamespace>) -> cri::LinuxSandboxSecurityContext {
    let set = |name: &str| pod["spec"].get("securityContext")?.get(name);
    let privileged = |container: &Object| container.flag("/securityContext/privileged");
    cri::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod, users)),
        selinux_options: selinux(set("seLinuxOptions")),
        run_as_user: number(set("runAsUser")),
        run_as_group: number(set("runAsGroup")),
        supplemental_groups: groups(pod),
        supplemental_groups_policy: groups_policy(pod),
        privileged: spec::containers(pod).any(|(_, container)| privileged(container)),
        seccomp: Some(cri::SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), ..Default::default() }),
        ..Default::default()
    }
}

/// `image` says as whom the image itself wants to run.
pub fn of_container(
    pod: &Object,
    container: &Object,
    image: &cri::Image,
    options: &Options,
    users: Option<&cri::UserNamespace>,
) -> Result<cri::LinuxContainerSecurityContext, String> {
    let set = |name: &str| setting(pod, container, name);
    let own = |name: &str| container.get("securityContext")?.get(name).filter(|value| !value.is_null());
    let flag = |name: &str| own(name).and_then(Object::as_bool);
    let names =
        |pointer: &str| container.items(pointer).iter().filter_map(|name| Some(name.as_str()?.to_owned())).collect();

    let user = number(set("runAsUser"));
    if set("runAsNonRoot").and_then(Object::as_bool) == Some(true) {
        check_non_root(pod, container, user.as_ref(), image)?;
    }
    let unmasked = own("procMount").is_some_and(|mount| mount == "Unmasked");
    let fallback = if options.seccomp_default { ProfileType::RuntimeDefault } else { ProfileType::Unconfined };
    Ok(cri::LinuxContainerSecurityContext {
        capabilities: own("capabilities").map(|_| cri::Capability {
            add_capabilities: names("/securityContext/capabilities/add"),
            drop_capabilities: names("/securityContext/capabilities/drop"),
            ..Default::default()
        }),
        privileged: flag("privileged").unwrap_or(false),
        namespace_options: Some(namespaces(pod, users)),
        selinux_options: selinux(set("seLinuxOptions")),
        run_as_username: if user.is_none() { image.username.clone() } else { String::new() },
        run_as_user: user.or(image.uid),
        run_as_group: number(set("runAsGroup")),
        readonly_rootfs: flag("readOnlyRootFilesystem").unwrap_or(false),
        supplemental_groups: groups(pod),
        supplemental_groups_policy: groups_policy(pod),
        no_new_privs: flag("allowPrivilegeEscalation") == Some(false),
        masked_paths: if unmasked { Vec::new() } else { ALL_MASKED.clone() },
        readonly_paths: if unmasked { Vec::new() } else { READ_ONLY.map(str::to_owned).into() },
        seccomp: Some(profile(set("seccompProfile"), fallback, |name| {
            options.root_dir.join("seccomp").join(name).to_string_lossy().into_owned()
        })?),
        apparmor: match apparmor(pod, container) {
            None => None,
            Some(set) => Some(profile(Some(&set), ProfileType::RuntimeDefault, str::to_owned)?),
        },
    })
}

fn profile(
    profile: Option<&Object>,
    fallback: ProfileType,
    path: impl Fn(&str) -> String,
) -> Result<cri::SecurityProfile, String> {
    let Some(profile) = profile else {
        return Ok(cri::SecurityProfile { profile_type: fallback.into(), ..Default::default() });
    };
    let (kind, local) = match (profile.text("/type"), profile.text("/localhostProfile")) {
        ("RuntimeDefault", _) => (ProfileType::RuntimeDefault, String::new()),
        ("Localhost", "") => return Err("localhostProfile must be set if seccompProfile type is Localhost.".into()),
        ("Localhost", name) => (ProfileType::Localhost, path(name)),
        _ => (ProfileType::Unconfined, String::new()),
    };
    Ok(cri::SecurityProfile { profile_type: kind.into(), localhost_ref: local })
}

fn check_non_root(
    pod: &Object,
    container: &Object,
    user: Option<&cri::Int64Value>,
    image: &cri::Image,
) -> Result<(), String> {
    let (full, name) = (spec::full_name(pod), container.text("/name"));
    let about = format!("(pod: \"{full}\", container: {name})");
    match (user, &image.uid) {
        (Some(user), _) if user.value == 0 => Err(format!("container's runAsUser breaks non-root policy {about}")),
        (Some(_), _) => Ok(()),
        (None, None) if !image.username.is_empty() => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({}), cannot verify user is non-root {about}",
            image.username
        )),
        // An image that names nobody runs as root.
        (None, user) if user.is_none_or(|user| user.value == 0) => {
            Err(format!("container has runAsNonRoot and image will run as root {about}"))
        }
        (None, _) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_settings_come_first() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"securityContext": {
            "runAsUser": 5, "runAsNonRoot": true, "fsGroup": 7, "seccompProfile": {"type": "RuntimeDefault"},
        }}});
        let image = cri::Image::default();
        let options = Options { root_dir: "/r".into(), ..Options::default() };
        let of = |container| of_container(&pod, &container, &image, &options, None);
        let made = of(json!({"name": "c", "securityContext": {
            "runAsUser": 6, "capabilities": {"drop": ["ALL"]}, "allowPrivilegeEscalation": false,
            "seccompProfile": {"type": "Localhost", "localhostProfile": "x.json"},
        }}));
        let made = made.unwrap();
        assert_eq!((made.run_as_user.unwrap().value, made.no_new_privs), (6, true));
        assert_eq!(
            (made.supplemental_groups, made.capabilities.unwrap().drop_capabilities),
            (vec![7], vec!["ALL".into()])
        );
        assert_eq!(made.seccomp.unwrap().localhost_ref, "/r/seccomp/x.json");
        let refused = of(json!({"name": "c", "securityContext": {"runAsUser": 0}})).unwrap_err();
        assert_eq!(refused, "container's runAsUser breaks non-root policy (pod: \"p_n(u)\", container: c)");
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}});
        let container = json!({"name": "c", "securityContext": {"runAsNonRoot": true}});
        let refused = of_container(&pod, &container, &image, &options, None).unwrap_err();
        assert_eq!(refused, "container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: c)");
    }

    #[test]
    fn an_apparmor_annotation_ranks_between_the_fields() {
        let pod = json!({
            "metadata": {"annotations": {format!("{APPARMOR_ANNOTATION}c"): "localhost/strict"}},
            "spec": {"securityContext": {"appArmorProfile": {"type": "Unconfined"}}, "containers": [{"name": "c"}]},
        });
        let of = |container| {
            let made = of_container(&pod, &container, &cri::Image::default(), &Options::default(), None).unwrap();
            made.apparmor.map(|profile| (profile.profile_type(), profile.localhost_ref)).unwrap()
        };
        assert_eq!(of(json!({"name": "c"})), (ProfileType::Localhost, "strict".into()));
        assert_eq!(of(json!({"name": "d"})).0, ProfileType::Unconfined);
        let own = json!({"name": "c", "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}});
        assert_eq!(of(own).0, ProfileType::RuntimeDefault);
        assert!(needs_apparmor(&pod));
    }

    #[test]
    fn sysctl_names_with_slashes() {
        assert_eq!(sysctl_name("net/ipv4/conf/eth0.100/rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
        assert_eq!(sysctl_name("net.ipv4.conf.eth0/100.rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
    }
}
