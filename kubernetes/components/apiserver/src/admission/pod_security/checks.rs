//! The checks of the Pod Security Standards, by level and policy version.

use std::collections::BTreeSet;

use api_types::{
    Json, Str,
    core::{
        AppArmorProfile, AppArmorProfileType, Capabilities, Container, OSName, PodTemplateSpec, ProcMountType,
        SELinuxOptions, SeccompProfile, SeccompProfileType, SecurityContext, Volume,
    },
};

use super::policy::{Level, Mode, Version};

/// The latest minor version that changed a check.
const LATEST_MINOR: u32 = 37;

/// Why a pod is not allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub reason: String,
    pub detail: String,
}

/// A pod or a pod template.
pub struct Pod(pub PodTemplateSpec);

/// The fields of a pod or a pod template that the checks read.
pub const FIELDS: &[&str] = &["/metadata/annotations", "/spec"];

/// The settings that the security contexts of pods and containers have in common.
#[derive(Default)]
struct Context<'a> {
    app_armor: Option<&'a AppArmorProfile>,
    selinux: Option<&'a SELinuxOptions>,
    seccomp: Option<&'a SeccompProfile>,
    is_host_process: bool,
    run_as_non_root: Option<bool>,
    run_as_user: Option<i64>,
}

/// Reads the [`Context`] of a pod spec or a container.
macro_rules! context {
    ($owner:expr) => {
        $owner.security_context.as_ref().map_or_else(Context::default, |context| Context {
            app_armor: context.app_armor_profile.as_deref(),
            selinux: context.se_linux_options.as_deref(),
            seccomp: context.seccomp_profile.as_deref(),
            is_host_process: context.windows_options.as_ref().is_some_and(|it| it.host_process == Some(true)),
            run_as_non_root: context.run_as_non_root,
            run_as_user: context.run_as_user,
        })
    };
}

fn setting<'a, T>(container: &'a Container, read: impl FnOnce(&'a SecurityContext) -> Option<T>) -> Option<T> {
    read(container.security_context.as_ref()?)
}

fn capabilities(container: &Container) -> Option<&Capabilities> {
    setting(container, |context| context.capabilities.as_deref())
}

type Check = fn(&Pod, u32) -> Option<Violation>;

/// Each check with the minor version that introduced it. Violations are reported in this order, by upstream's check ID.
const BASELINE: [(u32, Check); 12] = [
    (0, app_armor),
    (0, default_capabilities),
    (0, host_namespaces),
    (0, host_path_volumes),
    (0, host_ports),
    (34, probe_hosts),
    (0, privileged),
    (0, proc_mount),
    (0, selinux),
    (0, seccomp),
    (0, sysctls),
    (0, host_process),
];

const RESTRICTED: [(u32, Check); 7] = [
    (8, privilege_escalation),
    (22, dropped_capabilities),
    (35, default_proc_mount),
    (0, volume_types),
    (0, run_as_non_root),
    (23, run_as_user),
    (19, required_seccomp),
];

/// The baseline checks that a restricted check overrides, each with the minor version from which it does.
const OVERRIDDEN: [(u32, Check); 4] =
    [(22, default_capabilities), (0, host_path_volumes), (35, proc_mount), (19, seccomp)];

/// All violations of the given level and version.
pub fn violations(mode: Mode, pod: &Pod) -> Vec<Violation> {
    let version = match mode.version {
        Version::Minor(minor) => minor.min(LATEST_MINOR),
        Version::Latest => LATEST_MINOR,
    };
    let is_restricted = mode.level == Level::Restricted;
    let is_overridden = |check: Check| {
        is_restricted
            && OVERRIDDEN.iter().any(|(since, replaced)| *since <= version && std::ptr::fn_addr_eq(*replaced, check))
    };
    let baseline = BASELINE.iter().filter(|(_, check)| mode.level != Level::Privileged && !is_overridden(*check));
    let restricted = RESTRICTED.iter().filter(|_| is_restricted);
    let checks = baseline.chain(restricted).filter(|(since, _)| *since <= version);
    checks.filter_map(|(_, check)| check(pod, version)).collect()
}

impl Pod {
    fn is_windows(&self) -> bool {
        self.0.spec.os.as_ref().is_some_and(|os| os.name == OSName::Windows)
    }

    /// Whether the pod runs in a user namespace, where its root is unprivileged on the node.
    fn uses_user_namespace(&self) -> bool {
        self.0.spec.host_users == Some(false)
    }

    /// The names of the containers for which `is_bad` holds.
    fn containers(&self, mut is_bad: impl FnMut(&Container) -> bool) -> Vec<String> {
        let bad = self.0.spec.all_containers().filter(|container| is_bad(container));
        bad.map(|container| container.name.to_string()).collect()
    }

    /// Describes where a forbidden security context is set, as in `pod and container "a"`. `None` if nowhere.
    fn setters(&self, mut is_bad: impl FnMut(Context<'_>) -> bool) -> Option<String> {
        let mut setters: Vec<String> = Vec::new();
        if is_bad(context!(self.0.spec)) {
            setters.push("pod".to_owned());
        }
        let containers = self.containers(|container| is_bad(context!(container)));
        if !containers.is_empty() {
            setters.push(named("container", &containers));
        }
        (!setters.is_empty()).then(|| setters.join(" and "))
    }
}

fn quote<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{item}\"")).collect();
    items.join(", ")
}

fn plural(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Formats a list such as `containers "a", "b"`.
fn named(word: &str, items: &[String]) -> String {
    format!("{} {}", plural(word, items.len()), quote(items))
}

fn uses(count: usize) -> &'static str {
    if count == 1 { "uses" } else { "use" }
}

fn violation(reason: &str, detail: String) -> Option<Violation> {
    Some(Violation { reason: reason.to_owned(), detail })
}

fn app_armor(pod: &Pod, _: u32) -> Option<Violation> {
    let mut values: BTreeSet<String> = BTreeSet::new();
    let setters = pod.setters(|context| {
        let kind = context.app_armor.map(|profile| &profile.type_);
        let bad =
            kind.filter(|kind| !matches!(kind, AppArmorProfileType::RuntimeDefault | AppArmorProfileType::Localhost));
        values.extend(bad.map(ToString::to_string));
        bad.is_some()
    });
    let annotations = pod.0.metadata.annotations.iter().filter_map(|(key, value)| {
        let value = value.as_str();
        let is_allowed = value.is_empty() || value == "runtime/default" || value.starts_with("localhost/");
        let is_bad = key.starts_with("container.apparmor.security.beta.kubernetes.io/") && !is_allowed;
        is_bad.then(|| format!("{key}={value:?}"))
    });
    let annotations: Vec<String> = annotations.collect();
    let mut setters: Vec<String> = setters.into_iter().collect();
    if !annotations.is_empty() {
        setters.push(plural("annotation", annotations.len()));
    }
    let values: Vec<String> = values.into_iter().chain(annotations).collect();
    if setters.is_empty() {
        return None;
    }
    violation(
        &plural("forbidden AppArmor profile", values.len()),
        format!("{} must not set AppArmor profile type to {}", setters.join(" and "), quote(&values)),
    )
}

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Describes the containers that add capabilities outside `allowed`, and those capabilities.
fn added_capabilities(pod: &Pod, allowed: &[&str]) -> Option<String> {
    let mut added: BTreeSet<String> = BTreeSet::new();
    let containers = pod.containers(|container| {
        let capabilities = capabilities(container).into_iter().flat_map(|all| &all.add).map(Str::as_str);
        let bad: Vec<String> = capabilities.filter(|one| !allowed.contains(one)).map(str::to_owned).collect();
        let is_bad = !bad.is_empty();
        added.extend(bad);
        is_bad
    });
    let subjects = (!containers.is_empty()).then(|| named("container", &containers))?;
    Some(format!("{subjects} must not include {} in securityContext.capabilities.add", quote(&added)))
}

fn default_capabilities(pod: &Pod, _: u32) -> Option<Violation> {
    violation("non-default capabilities", added_capabilities(pod, &DEFAULT_CAPABILITIES)?)
}

fn dropped_capabilities(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 25 && pod.is_windows() {
        return None;
    }
    let keeping = pod.containers(|container| {
        !capabilities(container).is_some_and(|all| all.drop.iter().any(|capability| capability == "ALL"))
    });
    let keeping = (!keeping.is_empty())
        .then(|| format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named("container", &keeping)));
    let details: Vec<String> = keeping.into_iter().chain(added_capabilities(pod, &["NET_BIND_SERVICE"])).collect();
    (!details.is_empty()).then(|| violation("unrestricted capabilities", details.join("; ")))?
}

fn host_namespaces(pod: &Pod, _: u32) -> Option<Violation> {
    let spec = &pod.0.spec;
    let fields =
        [("hostNetwork", spec.host_network), ("hostPID", spec.host_pid), ("hostIPC", spec.host_ipc)].into_iter();
    let shared: Vec<String> =
        fields.filter(|(_, is_shared)| *is_shared).map(|(field, _)| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| violation("host namespaces", shared.join(", ")))?
}

fn host_path_volumes(pod: &Pod, _: u32) -> Option<Violation> {
    let volumes = pod.0.spec.volumes.iter().filter(|volume| volume.host_path.is_some());
    let volumes: Vec<String> = volumes.map(|volume| volume.name.to_string()).collect();
    (!volumes.is_empty()).then(|| violation("hostPath volumes", named("volume", &volumes)))?
}

/// Not part of `baseline`. An inline volume of these types can name any disk of the node, and the kubelet mounts it.
pub fn inline_disks(pod: &Pod) -> Option<Violation> {
    let volumes = pod.0.spec.volumes.iter().filter(|volume| volume.fc.is_some() || volume.iscsi.is_some());
    let volumes: Vec<String> = volumes.map(|volume| volume.name.to_string()).collect();
    (!volumes.is_empty()).then(|| violation("inline fc or iscsi volumes", named("volume", &volumes)))?
}

fn host_ports(pod: &Pod, _: u32) -> Option<Violation> {
    let mut ports: BTreeSet<String> = BTreeSet::new();
    let containers = pod.containers(|container| {
        let used = container.ports.iter().map(|port| port.host_port).filter(|port| *port != 0);
        let used: Vec<String> = used.map(|port| port.to_string()).collect();
        let is_bad = !used.is_empty();
        ports.extend(used);
        is_bad
    });
    if containers.is_empty() {
        return None;
    }
    let subjects = named("container", &containers);
    let what = plural("hostPort", ports.len());
    let ports: Vec<String> = ports.into_iter().collect();
    violation("hostPort", format!("{subjects} {} {what} {}", uses(containers.len()), ports.join(", ")))
}

fn probe_hosts(pod: &Pod, _: u32) -> Option<Violation> {
    let mut hosts: BTreeSet<String> = BTreeSet::new();
    let names = pod.containers(|container| {
        let probes = [&container.liveness_probe, &container.readiness_probe, &container.startup_probe];
        let probes = probes.into_iter().flatten().map(|probe| (&probe.http_get, &probe.tcp_socket));
        let hooks = container.lifecycle.iter().flat_map(|hooks| [&hooks.post_start, &hooks.pre_stop]).flatten();
        let actions = probes.chain(hooks.map(|hook| (&hook.http_get, &hook.tcp_socket)));
        let named = actions.flat_map(|(http, tcp)| [http.as_ref().map(|it| &it.host), tcp.as_ref().map(|it| &it.host)]);
        let named: Vec<String> = named.flatten().filter_map(Str::non_empty).map(str::to_owned).collect();
        let is_bad = !named.is_empty();
        hosts.extend(named);
        is_bad
    });
    let names: Vec<String> = names.into_iter().collect::<BTreeSet<String>>().into_iter().collect();
    if names.is_empty() {
        return None;
    }
    let what = plural("probe or lifecycle host", hosts.len());
    let subjects = named("container", &names);
    violation("probe or lifecycle host", format!("{subjects} {} {what} {}", uses(names.len()), quote(&hosts)))
}

fn privileged(pod: &Pod, _: u32) -> Option<Violation> {
    let containers = pod.containers(|container| setting(container, |context| context.privileged) == Some(true));
    let detail = || format!("{} must not set securityContext.privileged=true", named("container", &containers));
    (!containers.is_empty()).then(|| violation("privileged", detail()))?
}

fn default_proc_mount(pod: &Pod, _: u32) -> Option<Violation> {
    let mut kinds: BTreeSet<String> = BTreeSet::new();
    let containers = pod.containers(|container| {
        let kind =
            setting(container, |context| context.proc_mount.as_ref()).filter(|kind| **kind != ProcMountType::Default);
        kinds.extend(kind.map(ToString::to_string));
        kind.is_some()
    });
    let detail =
        || format!("{} must not set securityContext.procMount to {}", named("container", &containers), quote(&kinds));
    (!containers.is_empty()).then(|| violation("procMount", detail()))?
}

fn proc_mount(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 35 && pod.uses_user_namespace() { None } else { default_proc_mount(pod, version) }
}

fn selinux(pod: &Pod, version: u32) -> Option<Violation> {
    let allowed = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
    let allowed = if version >= 31 { &allowed[..] } else { &allowed[..4] };
    let mut types: BTreeSet<String> = BTreeSet::new();
    let mut has_user = false;
    let mut has_role = false;
    let setters = pod.setters(|context| {
        let Some(options) = context.selinux else { return false };
        let kind = options.type_.as_str();
        let is_typed = !allowed.contains(&kind);
        if is_typed {
            types.insert(kind.to_owned());
        }
        let user = !options.user.is_empty();
        let role = !options.role.is_empty();
        has_user |= user;
        has_role |= role;
        is_typed || user || role
    })?;
    let mut data: Vec<String> = Vec::new();
    if !types.is_empty() {
        data.push(format!("{} {}", plural("type", types.len()), quote(&types)));
    }
    for (is_set, what) in [(has_user, "user"), (has_role, "role")] {
        if is_set {
            data.push(format!("{what} may not be set"));
        }
    }
    violation("seLinuxOptions", format!("{setters} set forbidden securityContext.seLinuxOptions: {}", data.join("; ")))
}

/// Reports seccomp profiles that are explicitly set to an unconfined type.
fn set_seccomp(pod: &Pod) -> Option<Violation> {
    let mut kinds: BTreeSet<String> = BTreeSet::new();
    let setters = pod.setters(|context| {
        let kind = context.seccomp.map(|profile| &profile.type_);
        let bad =
            kind.filter(|kind| !matches!(kind, SeccompProfileType::RuntimeDefault | SeccompProfileType::Localhost));
        kinds.extend(bad.map(ToString::to_string));
        bad.is_some()
    })?;
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {}", quote(&kinds));
    violation("seccompProfile", detail)
}

fn seccomp(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 19 {
        return set_seccomp(pod);
    }
    let names = pod
        .0
        .spec
        .all_containers()
        .map(|container| format!("container.seccomp.security.alpha.kubernetes.io/{}", container.name));
    let keys = std::iter::once("seccomp.security.alpha.kubernetes.io/pod".to_owned()).chain(names);
    let forbidden = keys.filter_map(|key| {
        let value = pod.0.metadata.annotations.get_str(&key)?;
        let is_allowed = ["runtime/default", "docker/default"].contains(&value) || value.starts_with("localhost/");
        (!is_allowed).then(|| format!("{key}={value:?}"))
    });
    let forbidden: BTreeSet<String> = forbidden.collect();
    let list = || forbidden.iter().cloned().collect::<Vec<String>>().join(", ");
    let detail = || format!("forbidden {} {}", plural("annotation", forbidden.len()), list());
    (!forbidden.is_empty()).then(|| violation("seccompProfile", detail()))?
}

fn required_seccomp(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 25 && pod.is_windows() {
        return None;
    }
    if let Some(violation) = set_seccomp(pod) {
        return Some(violation);
    }
    if context!(pod.0.spec).seccomp.is_some() {
        return None;
    }
    let containers = pod.containers(|container| context!(container).seccomp.is_none());
    let detail = || {
        format!(
            "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
            named("container", &containers)
        )
    };
    (!containers.is_empty()).then(|| violation("seccompProfile", detail()))?
}

/// The safe sysctls, each with the minor version from which it is allowed.
const SAFE_SYSCTLS: [(u32, &str); 14] = [
    (0, "kernel.shm_rmid_forced"),
    (0, "net.ipv4.ip_local_port_range"),
    (0, "net.ipv4.tcp_syncookies"),
    (0, "net.ipv4.ping_group_range"),
    (0, "net.ipv4.ip_unprivileged_port_start"),
    (27, "net.ipv4.ip_local_reserved_ports"),
    (29, "net.ipv4.tcp_keepalive_time"),
    (29, "net.ipv4.tcp_fin_timeout"),
    (29, "net.ipv4.tcp_keepalive_intvl"),
    (29, "net.ipv4.tcp_keepalive_probes"),
    (32, "net.ipv4.tcp_rmem"),
    (32, "net.ipv4.tcp_wmem"),
    (37, "net.ipv4.tcp_slow_start_after_idle"),
    (37, "net.ipv4.tcp_notsent_lowat"),
];

fn sysctls(pod: &Pod, version: u32) -> Option<Violation> {
    let names =
        pod.0.spec.security_context.iter().flat_map(|context| &context.sysctls).map(|sysctl| sysctl.name.as_str());
    let is_safe = |name: &&str| SAFE_SYSCTLS.iter().any(|(since, safe)| since <= &version && safe == name);
    let forbidden: Vec<&str> = names.filter(|name| !is_safe(name)).collect();
    (!forbidden.is_empty()).then(|| violation("forbidden sysctls", forbidden.join(", ")))?
}

fn host_process(pod: &Pod, _: u32) -> Option<Violation> {
    let setters = pod.setters(|context| context.is_host_process)?;
    violation("hostProcess", format!("{setters} must not set securityContext.windowsOptions.hostProcess=true"))
}

fn privilege_escalation(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 25 && pod.is_windows() {
        return None;
    }
    let containers =
        pod.containers(|container| setting(container, |context| context.allow_privilege_escalation) != Some(false));
    let subjects = named("container", &containers);
    let detail = format!("{subjects} must set securityContext.allowPrivilegeEscalation=false");
    (!containers.is_empty()).then(|| violation("allowPrivilegeEscalation != false", detail))?
}

fn is_allowed_volume(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.csi.is_some()
        || volume.downward_api.is_some()
        || volume.empty_dir.is_some()
        || volume.ephemeral.is_some()
        || volume.image.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.projected.is_some()
        || volume.secret.is_some()
}

fn volume_types(pod: &Pod, _: u32) -> Option<Violation> {
    let mut names: Vec<String> = Vec::new();
    let mut kinds: BTreeSet<String> = BTreeSet::new();
    for volume in pod.0.spec.volumes.iter().filter(|volume| !is_allowed_volume(volume)) {
        names.push(volume.name.to_string());
        let fields = volume.to_json();
        let source = fields.as_object().into_iter().flatten().map(|(field, _)| field).find(|field| *field != "name");
        kinds.insert(source.map_or_else(|| "unknown".to_owned(), String::clone));
    }
    if names.is_empty() {
        return None;
    }
    let subjects = named("volume", &names);
    let what = plural("restricted volume type", kinds.len());
    violation("restricted volume types", format!("{subjects} {} {what} {}", uses(names.len()), quote(&kinds)))
}

fn run_as_non_root(pod: &Pod, version: u32) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    if version >= 35 && pod.uses_user_namespace() {
        return None;
    }
    if let Some(setters) = pod.setters(|context| context.run_as_non_root == Some(false)) {
        return violation(REASON, format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }
    if context!(pod.0.spec).run_as_non_root == Some(true) {
        return None;
    }
    let containers = pod.containers(|container| context!(container).run_as_non_root.is_none());
    let subjects = named("container", &containers);
    let detail = format!("pod or {subjects} must set securityContext.runAsNonRoot=true");
    (!containers.is_empty()).then(|| violation(REASON, detail))?
}

fn run_as_user(pod: &Pod, version: u32) -> Option<Violation> {
    if version >= 35 && pod.uses_user_namespace() {
        return None;
    }
    let setters = pod.setters(|context| context.run_as_user == Some(0))?;
    violation("runAsUser=0", format!("{setters} must not set runAsUser=0"))
}
