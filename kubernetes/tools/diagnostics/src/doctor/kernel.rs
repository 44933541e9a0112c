//! Cgroups, kernel modules and sysctls.

use std::{collections::BTreeSet, fs, path::Path};

use cluster_config::built_ins::BuiltIn;

use super::{Outcome, setup::Setup};
use crate::findings::Finding;

const CGROUPS: &str = "/sys/fs/cgroup";
const CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];
const MODULES: [&str; 8] = ["overlay", "veth", "bridge", "nf_tables", "nf_conntrack", "nf_nat", "nft_ct", "nft_masq"];

/// False for root only on a file system that is mounted read-only.
pub fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
}

pub fn check_cgroups(setup: &Setup) -> anyhow::Result<Outcome> {
    let root = Path::new(CGROUPS);
    let unified = fs::read_to_string(root.join("cgroup.controllers")).ok();
    let has = |controller: &&str| match &unified {
        Some(listed) => listed.split_whitespace().any(|name| name == *controller),
        None => root.join(controller).join("cgroup.procs").exists(),
    };
    let missing: Vec<&str> = CONTROLLERS.into_iter().filter(|controller| !has(controller)).collect();
    let mut findings = Vec::new();
    if !missing.is_empty() {
        findings.push(Finding::error(
            format!("{CGROUPS} lacks the controllers {}", missing.join(", ")),
            "add cgroup_enable=NAME for each to the kernel's command line, and reboot. In a container, delegate them",
        ));
    } else if !is_writable(&if unified.is_some() { root.to_owned() } else { root.join("memory") }) {
        let cure = "mount it for writing. A container must be privileged";
        findings.push(Finding::error(format!("{CGROUPS} is read-only"), cure));
    }
    let reported = setup.runtime.settings().and_then(|settings| settings.systemd_cgroups);
    let uses_systemd = reported.unwrap_or(setup.kubelet.systemd_cgroups);
    if uses_systemd && !Path::new("/run/systemd/system").is_dir() {
        findings.push(Finding::error(
            "the container runtime uses the cgroup driver systemd, and systemd does not run",
            match setup.runtime.is_crio() {
                true => "set cgroup_manager = \"cgroupfs\" and each runtime's monitor_cgroup = \"pod\" for CRI-O",
                false => "set SystemdCgroup = false in /etc/containerd/config.toml, and restart containerd",
            },
        ));
    }
    let version = if unified.is_some() { 2 } else { 1 };
    let driver = if uses_systemd { "systemd" } else { "cgroupfs" };
    Ok(Outcome::new(format!("v{version}, driver {driver}"), findings))
}

fn sysctl(name: &str) -> Option<u64> {
    fs::read_to_string(Path::new("/proc/sys").join(name)).ok()?.trim().parse().ok()
}

/// The modules that are built in or can be loaded. `None` if the running kernel's lists are not installed.
fn installed_modules(release: &str) -> Option<BTreeSet<String>> {
    let read = |list: &str| fs::read_to_string(format!("/lib/modules/{release}/{list}"));
    let lists = read("modules.dep").ok()? + &read("modules.builtin").unwrap_or_default();
    let name = |line: &str| Some(line.split_once(".ko")?.0.rsplit('/').next()?.replace('-', "_"));
    Some(lists.lines().filter_map(name).collect())
}

fn check_modules(setup: &Setup, release: &str) -> Option<Finding> {
    let needed = MODULES.into_iter().chain(setup.uses_vxlan().then_some("vxlan"));
    let mut missing: Vec<&str> = needed.filter(|module| !Path::new("/sys/module").join(module).exists()).collect();
    let Some(installed) = installed_modules(release) else {
        // Not every built-in module shows in /sys/module, so nothing is known of a kernel that has loaded none.
        let loads_modules = fs::read_to_string("/proc/modules").is_ok_and(|loaded| !loaded.is_empty());
        // A container has no modules of any release: its host loads them on demand.
        let was_upgraded = fs::read_dir("/lib/modules").is_ok_and(|mut releases| releases.next().is_some());
        return (loads_modules && was_upgraded && !missing.is_empty()).then(|| {
            Finding::warning(
                format!("/lib/modules/{release} is missing, so {} cannot be loaded", missing.join(", ")),
                "if the kernel was upgraded, reboot",
            )
        });
    };
    missing.retain(|module| !installed.contains(*module));
    let cure = "install the kernel's extra modules, such as Ubuntu's linux-modules-extra, or another kernel";
    (!missing.is_empty()).then(|| Finding::error(format!("the kernel lacks the modules {}", missing.join(", ")), cure))
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned();
    let mut findings = Vec::from_iter(check_modules(setup, &release));
    if let Some(Err(error)) = setup.has_wireguard.then(network::check_wireguard) {
        findings.push(Finding::error(error.to_string(), "install such a kernel, or use --wireguard=false"));
    }
    if let Err(error) = kubelet::inspect::check_machine(&setup.kubelet) {
        findings.push(Finding::error(error.to_string(), "change the machine, or that setting of the kubelet"));
    }
    for range in setup.ranges.iter().flat_map(|ranges| ranges.cluster_cidr.iter()) {
        let is_ipv4 = range.addr().is_ipv4();
        let forwarding = if is_ipv4 { "net/ipv4/ip_forward" } else { "net/ipv6/conf/all/forwarding" };
        // Rudder turns forwarding on wherever it can.
        let is_stuck = sysctl(forwarding) == Some(0) && !is_writable(&Path::new("/proc/sys").join(forwarding));
        if !is_ipv4 && sysctl("net/ipv6/conf/default/disable_ipv6") != Some(0) {
            let cure = "set the sysctl net.ipv6.conf.default.disable_ipv6 to 0, and boot without ipv6.disable=1";
            findings.push(Finding::error("the cluster has IPv6, and it is disabled for new interfaces", cure));
        } else if is_stuck && setup.runs(BuiltIn::PodNetwork) {
            let message = format!("{} is 0 and read-only", forwarding.replace('/', "."));
            findings
                .push(Finding::error(message, "set it to 1 from outside the container, or make /proc/sys writable"));
        }
    }
    let tracked = sysctl("net/netfilter/nf_conntrack_count").zip(sysctl("net/netfilter/nf_conntrack_max"));
    if let Some((count, max)) = tracked.filter(|(count, max)| *max > 0 && count * 10 >= max * 9) {
        findings.push(Finding::warning(
            format!("{count} of at most {max} connections are tracked; further ones are dropped"),
            format!("raise the limit with --proxy-arg conntrack-min={}", max * 2),
        ));
    }
    Ok(Outcome::new(format!("Linux {release}"), findings))
}
