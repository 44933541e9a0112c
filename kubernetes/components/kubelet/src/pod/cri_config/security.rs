//! The security contexts of sandboxes and containers: users, capabilities, namespaces, seccomp, AppArmor and SELinux.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{fs, sync::LazyLock};

use api_types::{
    ApiObject, Str,
    core::{
        AppArmorProfileType, Container, Pod, PodSecurityContext, ProcMountType, SELinuxOptions, SeccompProfileType,
        SecurityContext, SupplementalGroupsPolicy,
    },
};

use super::Error;
use crate::{
    options::Options,
    runtime::cri::{self, NamespaceMode, security_profile::ProfileType},
    spec,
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

/// A seccomp or AppArmor profile, with the name of a `Localhost` profile.
type Profile<'a> = (ProfileType, Option<&'a str>);

/// The container's field takes precedence over the deprecated annotation, and that over the pod's field.
fn apparmor<'a>(pod: &'a Pod, container: &'a Container) -> Option<Profile<'a>> {
    let of_container = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    let annotated = match pod.annotation(&format!("{APPARMOR_ANNOTATION}{}", container.name)) {
        Some("runtime/default") => Some((ProfileType::RuntimeDefault, None)),
        Some("unconfined") => Some((ProfileType::Unconfined, None)),
        other => {
            other.and_then(|value| value.strip_prefix("localhost/")).map(|name| (ProfileType::Localhost, Some(name)))
        }
    };
    if of_container.is_none() && annotated.is_some() {
        return annotated;
    }
    let profile = of_container.or_else(|| pod.spec.security_context.as_ref()?.app_armor_profile.as_ref())?;
    let type_ = match profile.type_ {
        AppArmorProfileType::RuntimeDefault => ProfileType::RuntimeDefault,
        AppArmorProfileType::Localhost => ProfileType::Localhost,
        _ => ProfileType::Unconfined,
    };
    Some((type_, profile.localhost_profile.as_deref()))
}

fn seccomp<'a>(pod: &'a PodSecurityContext, container: &'a SecurityContext) -> Option<Profile<'a>> {
    let profile = container.seccomp_profile.as_ref().or(pod.seccomp_profile.as_ref())?;
    let type_ = match profile.type_ {
        SeccompProfileType::RuntimeDefault => ProfileType::RuntimeDefault,
        SeccompProfileType::Localhost => ProfileType::Localhost,
        _ => ProfileType::Unconfined,
    };
    Some((type_, profile.localhost_profile.as_deref()))
}

pub fn needs_apparmor(pod: &Pod) -> bool {
    let mut profiles = pod.spec.all_containers().filter_map(|container| apparmor(pod, container));
    profiles.any(|(type_, _)| type_ != ProfileType::Unconfined)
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

fn pod_context(pod: &Pod) -> PodSecurityContext {
    pod.spec.security_context.as_deref().cloned().unwrap_or_default()
}

fn int64(value: Option<i64>) -> Option<cri::Int64Value> {
    value.map(|value| cri::Int64Value { value })
}

/// `users` is the pod's user namespace, if it has one.
fn namespaces(pod: &Pod, users: Option<&cri::UserNamespace>) -> cri::NamespaceOption {
    let pid = match (pod.spec.host_pid, pod.spec.share_process_namespace) {
        (true, _) => NamespaceMode::Node,
        (_, Some(true)) => NamespaceMode::Pod,
        _ => NamespaceMode::Container,
    };
    let mode = |host: bool| if host { NamespaceMode::Node } else { NamespaceMode::Pod };
    cri::NamespaceOption {
        network: mode(pod.spec.host_network).into(),
        pid: pid.into(),
        ipc: mode(pod.spec.host_ipc).into(),
        userns_options: users.cloned(),
        ..Default::default()
    }
}

fn supplemental_groups(context: &PodSecurityContext) -> Vec<i64> {
    context.fs_group.iter().chain(&context.supplemental_groups).copied().collect()
}

fn supplemental_groups_policy(context: &PodSecurityContext) -> i32 {
    match context.supplemental_groups_policy {
        Some(SupplementalGroupsPolicy::Strict) => cri::SupplementalGroupsPolicy::Strict.into(),
        _ => cri::SupplementalGroupsPolicy::Merge.into(),
    }
}

fn selinux(options: &SELinuxOptions) -> cri::SeLinuxOption {
    let SELinuxOptions { user, role, type_, level, .. } = options;
    cri::SeLinuxOption { user: user.into(), role: role.into(), r#type: type_.into(), level: level.into() }
}

pub fn of_sandbox(pod: &Pod, users: Option<&cri::UserNamespace>) -> cri::LinuxSandboxSecurityContext {
    let context = pod_context(pod);
    let mut of_containers = pod.spec.all_containers().filter_map(|container| container.security_context.as_ref());
    cri::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod, users)),
        selinux_options: context.se_linux_options.as_deref().map(selinux),
        run_as_user: int64(context.run_as_user),
        // The runtime refuses a group without a user, and the sandbox image's user is not known here.
        run_as_group: int64(context.run_as_user.and(context.run_as_group)),
        supplemental_groups: supplemental_groups(&context),
        supplemental_groups_policy: supplemental_groups_policy(&context),
        privileged: of_containers.any(|context| context.privileged == Some(true)),
        seccomp: Some(cri::SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), ..Default::default() }),
        ..Default::default()
    }
}

/// The container's settings take precedence over the pod's, and those over the user of the `image`.
pub fn of_container(
    pod: &Pod,
    container: &Container,
    image: &cri::Image,
    options: &Options,
    users: Option<&cri::UserNamespace>,
) -> Result<cri::LinuxContainerSecurityContext, Error> {
    let of_pod = pod_context(pod);
    let own = container.security_context.as_deref().cloned().unwrap_or_default();
    let user = own.run_as_user.or(of_pod.run_as_user);
    if own.run_as_non_root.or(of_pod.run_as_non_root) == Some(true) {
        verify_non_root(pod, container, user, image)?;
    }
    let strings = |names: &[Str]| names.iter().map(Into::into).collect();
    let unmasked = own.proc_mount == Some(ProcMountType::Unmasked);
    let default_seccomp = if options.seccomp_default { ProfileType::RuntimeDefault } else { ProfileType::Unconfined };
    let seccomp_path = |name: &str| options.root_dir.join("seccomp").join(name).to_string_lossy().into_owned();
    Ok(cri::LinuxContainerSecurityContext {
        capabilities: own.capabilities.as_ref().map(|capabilities| cri::Capability {
            add_capabilities: strings(&capabilities.add),
            drop_capabilities: strings(&capabilities.drop),
            ..Default::default()
        }),
        privileged: own.privileged == Some(true),
        namespace_options: Some(namespaces(pod, users)),
        selinux_options: own.se_linux_options.as_deref().or(of_pod.se_linux_options.as_deref()).map(selinux),
        run_as_username: if user.is_none() { image.username.clone() } else { String::new() },
        // An image without a user runs as root. The runtime refuses a group unless it is told so.
        run_as_user: int64(user).or(image.uid).or(int64(image.username.is_empty().then_some(0))),
        run_as_group: int64(own.run_as_group.or(of_pod.run_as_group)),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups: supplemental_groups(&of_pod),
        supplemental_groups_policy: supplemental_groups_policy(&of_pod),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: if unmasked { Vec::new() } else { ALL_MASKED.clone() },
        readonly_paths: if unmasked { Vec::new() } else { READ_ONLY.map(str::to_owned).into() },
        seccomp: Some(cri_profile(seccomp(&of_pod, &own).unwrap_or((default_seccomp, None)), seccomp_path)?),
        apparmor: apparmor(pod, container).map(|profile| cri_profile(profile, str::to_owned)).transpose()?,
    })
}

/// `reference` converts the name of a `Localhost` profile to what the runtime expects.
fn cri_profile((type_, name): Profile, reference: impl Fn(&str) -> String) -> Result<cri::SecurityProfile, Error> {
    let localhost_ref = match (type_, name) {
        (ProfileType::Localhost, None | Some("")) => return Err(Error::MissingLocalhostProfile),
        (ProfileType::Localhost, Some(name)) => reference(name),
        _ => String::new(),
    };
    Ok(cri::SecurityProfile { profile_type: type_.into(), localhost_ref })
}

fn verify_non_root(pod: &Pod, container: &Container, user: Option<i64>, image: &cri::Image) -> Result<(), Error> {
    let pod = spec::full_name(pod);
    let container = container.name.clone();
    match (user, image.uid.map(|uid| uid.value)) {
        (Some(0), _) => Err(Error::RootUser { pod, container }),
        (None, None) if !image.username.is_empty() => {
            Err(Error::NonNumericUser { user: image.username.clone(), pod, container })
        }
        // An image without a user runs as root.
        (None, None | Some(0)) => Err(Error::RootImage { pod, container }),
        // Older runtimes cut the id to 32 bits, which can make it root's.
        (None, Some(uid)) if !(1..=i64::from(i32::MAX)).contains(&uid) => {
            Err(Error::InvalidUserId { uid, pod, container })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn the_containers_settings_come_first() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"securityContext": {
            "runAsUser": 5, "runAsNonRoot": true, "fsGroup": 7, "seccompProfile": {"type": "RuntimeDefault"},
        }}});
        let image = cri::Image::default();
        let options = Options { root_dir: "/r".into(), ..Options::default() };
        let of = |container| of_container(&fixture(pod.clone()), &fixture(container), &image, &options, None);
        let context = of(json!({"name": "c", "securityContext": {
            "runAsUser": 6, "capabilities": {"drop": ["ALL"]}, "allowPrivilegeEscalation": false,
            "seccompProfile": {"type": "Localhost", "localhostProfile": "x.json"},
        }}));
        let context = context.unwrap();
        assert_eq!((context.run_as_user.unwrap().value, context.no_new_privs), (6, true));
        assert_eq!(
            (context.supplemental_groups, context.capabilities.unwrap().drop_capabilities),
            (vec![7], vec!["ALL".into()])
        );
        assert_eq!(context.seccomp.unwrap().localhost_ref, "/r/seccomp/x.json");
        let refused = of(json!({"name": "c", "securityContext": {"runAsUser": 0}})).unwrap_err().to_string();
        assert_eq!(refused, "container's runAsUser breaks non-root policy (pod: \"p_n(u)\", container: c)");
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}});
        let container = json!({"name": "c", "securityContext": {"runAsNonRoot": true}});
        let refused =
            of_container(&fixture(pod.clone()), &fixture(container), &image, &options, None).unwrap_err().to_string();
        assert_eq!(refused, "container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: c)");
    }

    #[test]
    fn an_apparmor_annotation_ranks_between_the_fields() {
        let pod = json!({
            "metadata": {"annotations": {format!("{APPARMOR_ANNOTATION}c"): "localhost/strict"}},
            "spec": {"securityContext": {"appArmorProfile": {"type": "Unconfined"}}, "containers": [{"name": "c"}]},
        });
        let of = |container| {
            let context = of_container(
                &fixture(pod.clone()),
                &fixture(container),
                &cri::Image::default(),
                &Options::default(),
                None,
            )
            .unwrap();
            context.apparmor.map(|profile| (profile.profile_type(), profile.localhost_ref)).unwrap()
        };
        assert_eq!(of(json!({"name": "c"})), (ProfileType::Localhost, "strict".into()));
        assert_eq!(of(json!({"name": "d"})).0, ProfileType::Unconfined);
        let own = json!({"name": "c", "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}});
        assert_eq!(of(own).0, ProfileType::RuntimeDefault);
        assert!(needs_apparmor(&fixture(pod)));
    }

    #[test]
    fn sysctl_names_with_slashes() {
        assert_eq!(sysctl_name("net/ipv4/conf/eth0.100/rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
        assert_eq!(sysctl_name("net.ipv4.conf.eth0/100.rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
    }

    #[test]
    fn an_image_user_that_could_wrap_around_is_not_taken_for_non_root() {
        let is_accepted = |uid: i64| {
            let image = cri::Image { uid: int64(Some(uid)), ..Default::default() };
            verify_non_root(&Pod::default(), &Container::default(), None, &image).is_ok()
        };
        assert_eq!([1, (1 << 31) - 1, 1 << 32, -(1 << 32)].map(is_accepted), [true, true, false, false]);
    }
}
