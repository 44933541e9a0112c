//! Validation of security contexts, seccomp and AppArmor profiles, host namespaces and OS-specific fields.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::LazyLock;

use regex::Regex;

use super::{Options, all_containers};
use crate::validate::at::At;
use crate::validate::formats;

const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

fn ids(at: At<'_>, names: &[&'static str]) {
    for id in names.iter().map(|name| at.at(name)).filter(|id| id.is_set()) {
        id.each(formats::user_id(id.int()));
    }
}

/// Validates a pod's security context.
pub fn of_pod(spec: At<'_>, options: &Options<'_>) {
    let at = spec.at("securityContext");
    if !at.is_set() {
        return;
    }
    ids(at, &["fsGroup", "runAsUser", "runAsGroup"]);
    at.at("supplementalGroups").items().for_each(|group| group.each(formats::user_id(group.int())));
    if spec.at("shareProcessNamespace").flag() && spec.at("hostPID").flag() {
        let shared = spec.at("shareProcessNamespace").under(at, "shareProcessNamespace");
        shared.invalid("ShareProcessNamespace and HostPID cannot both be enabled");
    }
    sysctls(at.at("sysctls"), spec, options);
    if at.at("fsGroupChangePolicy").is_set() {
        at.at("fsGroupChangePolicy").one_of(&["Always", "OnRootMismatch"]);
    }
    seccomp(at.at("seccompProfile"));
    windows_options(at.at("windowsOptions"));
    apparmor(at.at("appArmorProfile"));
    if at.at("supplementalGroupsPolicy").is_set() {
        at.at("supplementalGroupsPolicy").one_of(&["Merge", "Strict"]);
    }
    let labels = at.at("seLinuxChangePolicy");
    if labels.is_set() {
        labels.one_of(&["MountOption", "Recursive"]);
    }
}

fn sysctls(at: At<'_>, spec: At<'_>, options: &Options<'_>) {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$")
            .expect("the pattern is valid")
    });
    const IPC: [&str; 10] = [
        "kernel.sem",
        "kernel.shmall",
        "kernel.shmmax",
        "kernel.shmmni",
        "kernel.shm_rmid_forced",
        "kernel.shm",
        "kernel.msgmax",
        "kernel.msgmnb",
        "kernel.msgmni",
        "kernel.msg",
    ];
    let mut seen: HashSet<&str> = HashSet::new();
    for setting in at.items() {
        let name = setting.at("name");
        if name.is_empty() {
            name.required("");
        } else if name.len() > 253 || !NAME.is_match(name.text()) {
            name.invalid(&format!("must have at most 253 characters and match regex {}", NAME.as_str()));
        } else if seen.contains(&name.text()) {
            name.duplicate();
        }
        if !options.allows_host_sysctls() {
            let dotted = name.text().replace('/', ".");
            let of = dotted.split('*').next().unwrap_or("");
            if of.starts_with("net.") && spec.at("hostNetwork").flag() {
                name.invalid("may not be specified when 'hostNetwork' is true");
            } else if (of.starts_with("fs.mqueue.") || IPC.contains(&of)) && spec.at("hostIPC").flag() {
                name.invalid("may not be specified when 'hostIPC' is true");
            }
        }
        seen.insert(name.text());
    }
}

pub fn of_container(at: At<'_>, spec: At<'_>, options: &Options<'_>) {
    if !at.is_set() {
        return;
    }
    ids(at, &["runAsUser", "runAsGroup"]);
    let mount = at.at("procMount");
    if mount.is_set() {
        mount.one_of(&["Default", "Unmasked"]);
        let has_host_users = spec.at("hostUsers").value != false;
        if has_host_users && mount.text() == "Unmasked" {
            mount.invalid("`hostUsers` must be false to use `Unmasked`");
        }
    }
    seccomp(at.at("seccompProfile"));
    if at.at("allowPrivilegeEscalation").value == false {
        if at.at("privileged").flag() {
            at.invalid_text(&internal(at), "cannot set `allowPrivilegeEscalation` to false and `privileged` to true");
        }
        let is_refused =
            |capability: &&str| *capability == "CAP_SYS_ADMIN" && !options.allows_sys_admin_without_escalation();
        for _ in at.at("capabilities").at("add").texts().filter(is_refused) {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            at.invalid_text(&internal(at), detail);
        }
    }
    windows_options(at.at("windowsOptions"));
    apparmor(at.at("appArmorProfile"));
}

/// Formats a security context as upstream's internal type, for messages.
fn internal(at: At<'_>) -> String {
    crate::validate::internal::rendered(at.value, "core/v1.SecurityContext")
}

fn seccomp(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let kind = at.at("type");
    let profile = at.at("localhostProfile");
    if kind.is_empty() {
        kind.required("type is required when seccompProfile is set");
    } else {
        kind.one_of(&["Localhost", "RuntimeDefault", "Unconfined"]);
    }
    if kind.text() != "Localhost" {
        if profile.is_set() {
            profile.invalid_text(
                &crate::validate::internal::rendered(at.value, "core/v1.SeccompProfile"),
                "can only be set when seccomp type is Localhost",
            );
        }
    } else if profile.is_set() {
        super::path_without_backsteps(profile);
        if profile.text().starts_with('/') {
            profile.invalid("must be a relative path");
        }
    } else {
        profile.required("must be set when seccomp type is Localhost");
    }
}

fn apparmor(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let kind = at.at("type");
    let profile = at.at("localhostProfile");
    match kind.text() {
        "Localhost" => {
            if !profile.is_set() {
                return profile.required("must be set when AppArmor type is Localhost");
            }
            if profile.text().trim() != profile.text() {
                profile.invalid("must not be padded with whitespace");
            } else if profile.is_empty() {
                profile.required("must be set when AppArmor type is Localhost");
            }
            if profile.len() > 4095 {
                profile.too_long(4095);
            }
        }
        "RuntimeDefault" | "Unconfined" => {
            if profile.is_set() {
                profile.invalid("can only be set when AppArmor type is Localhost");
            }
        }
        "" => kind.required("type is required when appArmorProfile is set"),
        _ => kind.unsupported(&["Localhost", "RuntimeDefault", "Unconfined"]),
    }
}

/// Validates the deprecated seccomp and AppArmor annotations.
pub fn annotations(at: At<'_>, spec: At<'_>) {
    let seccomp = |annotation: At<'_>| match annotation.text() {
        "runtime/default" | "docker/default" | "unconfined" => {}
        text => match text.strip_prefix("localhost/") {
            Some(path) => profile_path(annotation, path),
            None => annotation.invalid("must be a valid seccomp profile"),
        },
    };
    if at.at(SECCOMP).is_set() {
        seccomp(at.at(SECCOMP));
    }
    for (key, _) in at.entries().filter(|(key, _)| key.starts_with(SECCOMP_CONTAINER)) {
        seccomp(at.at(key));
    }
    let names = LazyCell::new(|| all_containers(spec).map(|one| one.at("name").text()).collect::<HashSet<&str>>());
    for (key, annotation) in at.entries() {
        let Some(name) = key.strip_prefix(APPARMOR) else { continue };
        if !names.contains(name) {
            annotation.invalid_as(name, "container not found");
        }
        let text = annotation.text();
        if !["", "runtime/default", "unconfined"].contains(&text) && !text.starts_with("localhost/") {
            annotation.invalid(&format!("invalid AppArmor profile name: {}", crate::go_format::quote(text)));
        }
    }
}

/// Checks that the path of a localhost profile stays inside the profile directory.
fn profile_path(annotation: At<'_>, path: &str) {
    if path.starts_with('/') {
        annotation.invalid_as(path, "must be a relative path");
    }
    if path.split('/').any(|part| part == "..") {
        annotation.invalid_as(path, "must not contain '..'");
    }
}

/// Checks that seccomp and AppArmor annotations match the corresponding fields.
pub fn annotations_match_fields(annotations: At<'_>, spec: At<'_>) {
    let agree = |annotation: &str, profile: At<'_>, what: &str, default: &[&str]| {
        let is_same = match profile.at("type").text() {
            "Unconfined" => annotation == "unconfined",
            "RuntimeDefault" => default.contains(&annotation),
            "Localhost" => match annotation.strip_prefix("localhost/") {
                Some(path) => {
                    if path != profile.at("localhostProfile").text() {
                        let detail = format!("{what} profile in annotation and field must match");
                        profile.at("localhostProfile").forbidden(&detail);
                    }
                    return;
                }
                None => false,
            },
            _ => true,
        };
        if !is_same {
            profile.at("type").forbidden(&format!("{what} type in annotation and field must match"));
        }
    };
    const DEFAULTS: [&str; 2] = ["runtime/default", "docker/default"];
    let pod = spec.at("securityContext");
    if let Some(annotation) = annotations.at(SECCOMP).value.as_str().filter(|_| pod.at("seccompProfile").is_set()) {
        agree(annotation, pod.at("seccompProfile"), "seccomp", &DEFAULTS);
    }
    let annotation =
        |start: &str, name: &str| annotations.value.get(format!("{start}{name}")).and_then(serde_json::Value::as_str);
    for container in all_containers(spec) {
        let profile = container.at("securityContext").at("seccompProfile");
        if let Some(annotation) =
            annotation(SECCOMP_CONTAINER, container.at("name").text()).filter(|_| profile.is_set())
        {
            agree(annotation, profile, "seccomp", &DEFAULTS);
        }
    }
    if spec.at("os").at("name").text() == "windows" {
        return;
    }
    for container in all_containers(spec) {
        let own = container.at("securityContext").at("appArmorProfile");
        let profile = if own.is_set() { own } else { own.with(pod.at("appArmorProfile").value) };
        if let Some(annotation) = annotation(APPARMOR, container.at("name").text()).filter(|_| profile.is_set()) {
            agree(annotation, profile, "apparmor", &DEFAULTS[..1]);
        }
    }
}

fn windows_options(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let name = at.at("gmsaCredentialSpecName");
    let spec = at.at("gmsaCredentialSpec");
    let user = at.at("runAsUserName");
    if name.is_set() {
        name.check_format(formats::dns_subdomain);
    }
    if spec.is_set() {
        if spec.is_empty() {
            spec.invalid("gmsaCredentialSpec cannot be an empty string");
        } else if spec.len() > 64 << 10 {
            spec.invalid("gmsaCredentialSpec size must be under 64 KiB");
        }
    }
    if user.is_set() {
        windows_user(user);
    }
}

fn windows_user(at: At<'_>) {
    static DOMAIN: LazyLock<[Regex; 2]> = LazyLock::new(|| {
        let regex = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
        let label = "[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?";
        [regex(r#"^[^\\/:\*\?"<>|\.][^\\/:\*\?"<>|]{0,14}$"#), regex(&format!(r"^{label}(?:\.{label})*$"))]
    });
    let text = at.text();
    if text.is_empty() {
        return at.invalid("runAsUserName cannot be an empty string");
    }
    if text.chars().any(|c| c.is_ascii_control()) {
        return at.invalid("runAsUserName cannot contain control characters");
    }
    let (domain, user) = match text.split_once('\\') {
        Some((_, user)) if user.contains('\\') => {
            return at.invalid("runAsUserName cannot contain more than one backslash");
        }
        Some((domain, user)) => (Some(domain), user),
        None => (None, text),
    };
    if domain.is_some_and(|domain| domain.len() >= 256) {
        at.invalid("runAsUserName's Domain length must be under 256 characters");
    }
    if domain.is_some_and(|domain| !DOMAIN.iter().any(|pattern| pattern.is_match(domain))) {
        at.invalid("runAsUserName's Domain doesn't match the NetBios nor the DNS format");
    }
    if user.is_empty() {
        at.invalid("runAsUserName's User cannot be empty");
    } else if user.len() > 104 {
        at.invalid("runAsUserName's User length must not be longer than 104 characters");
    }
    if !user.is_empty() && user.chars().all(|c| ". ".contains(c)) {
        at.invalid("runAsUserName's User cannot contain only periods or spaces");
    }
    if user.contains(|c| r#""/\:;|=,+*?<>@[]"#.contains(c)) {
        at.invalid("runAsUserName's User cannot contain the following characters: \"/\\:;|=,+*?<>@[]");
    }
}

/// Validates Windows HostProcess pods.
pub fn host_process(spec: At<'_>) {
    let of = |at: At<'_>| at.at("securityContext").at("windowsOptions").at("hostProcess").value.as_bool();
    let pod = of(spec);
    let mut all = 0;
    let mut on_host = 0;
    for container in all_containers(spec) {
        all += 1;
        let own = of(container);
        if let (Some(pod), Some(own)) = (pod, own)
            && pod != own
        {
            let at = container.at("securityContext").at("windowsOptions").at("hostProcess");
            at.invalid(&format!("pod hostProcess value must be identical if both are specified, was {pod}"));
        }
        on_host += usize::from(own.or(pod).unwrap_or(false));
    }
    if on_host == 0 {
        return;
    }
    if on_host != all {
        spec.invalid_as(
            "",
            "If pod contains any hostProcess containers then all containers must be HostProcess containers",
        );
    }
    if !spec.at("hostNetwork").flag() {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        spec.at("hostNetwork").invalid_as(false, detail);
    }
}

/// Validates pods in a user namespace (`hostUsers: false`).
pub fn host_users(spec: At<'_>, options: &Options<'_>) {
    const DETAIL: &str = "when `hostUsers` is false";
    if spec.at("hostUsers").value != false {
        return;
    }
    if spec.at("hostNetwork").flag() && !options.allows_host_network_in_user_namespace() {
        spec.at("hostNetwork").forbidden(DETAIL);
    }
    for (name, renamed) in [("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if spec.at(name).flag() {
            spec.at(renamed).forbidden(DETAIL);
        }
    }
    if !options.allows_volume_devices_in_user_namespace() {
        for container in all_containers(spec).filter(|container| !container.at("volumeDevices").is_empty()) {
            container.at("volumeDevices").forbidden(DETAIL);
        }
    }
}

pub fn only_linux(spec: At<'_>) {
    for field_path in std::iter::once(spec).chain(all_containers(spec)) {
        let options = field_path.at("securityContext").at("windowsOptions");
        if options.is_set() {
            options.forbidden("windows options cannot be set for a linux pod");
        }
    }
}

pub fn only_windows(spec: At<'_>) {
    const DETAIL: &str = "cannot be set for a windows pod";
    let forbid = |at: At<'_>, names: &[&'static str]| {
        for field in names.iter().map(|name| at.at(name)).filter(|field| field.is_set() && field.value != false) {
            field.forbidden(DETAIL);
        }
    };
    let context = spec.at("securityContext");
    forbid(context, &["appArmorProfile", "seLinuxOptions"]);
    if spec.at("hostUsers").is_set() {
        spec.at("hostUsers").forbidden(DETAIL);
    }
    forbid(spec, &["hostPID", "hostIPC"]);
    forbid(context, &["seccompProfile", "fsGroup", "fsGroupChangePolicy", "sysctls"]);
    if spec.at("shareProcessNamespace").is_set() {
        spec.at("shareProcessNamespace").forbidden(DETAIL);
    }
    forbid(
        context,
        &["runAsUser", "runAsGroup", "supplementalGroups", "supplementalGroupsPolicy", "seLinuxChangePolicy"],
    );
    const OF_CONTAINER: [&str; 10] = [
        "appArmorProfile",
        "seLinuxOptions",
        "seccompProfile",
        "capabilities",
        "readOnlyRootFilesystem",
        "privileged",
        "allowPrivilegeEscalation",
        "procMount",
        "runAsUser",
        "runAsGroup",
    ];
    for container in all_containers(spec) {
        let context = container.at("securityContext");
        for field in OF_CONTAINER.iter().map(|name| context.at(name)).filter(|field| field.is_set()) {
            field.forbidden(DETAIL);
        }
    }
}
