//! `rudder doctor` finds each fault that is planted on a machine, and nothing on a healthy one.

use schema::ObjectExt as _;
use serde_json::Value;
use testkit::{Lab, Machine, until};

pub const WARNING: i32 = 3;
pub const ERROR: i32 = 4;
/// Followed by an offset, it shifts the clock of a command.
pub const SHIFTED: &str =
    "LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 FAKETIME";

/// The exit code and the output of a script, whose mounts end with it.
pub fn run(machine: &Machine, script: &str) -> (i32, String) {
    let output = machine.command("unshare").args(["--mount", "sh", "-ec", script]).output().unwrap();
    let printed = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    (output.status.code().unwrap(), String::from_utf8(printed).unwrap())
}

/// The exit code and the findings, each with its check, of a script that ends in `rudder doctor FLAGS`.
fn examine(machine: &Machine, script: &str) -> (i32, Vec<(String, Value)>) {
    let (code, printed) = run(machine, &format!("{script} -o json"));
    let report: Value = serde_json::from_str(&printed).unwrap_or_else(|_| panic!("{script}: {printed}"));
    let of_check = |check: &Value| {
        let named = |finding: &Value| (check.text("/name").to_owned(), finding.clone());
        check.items("/findings").iter().map(named).collect::<Vec<_>>()
    };
    (code, report.items("/checks").iter().flat_map(of_check).collect())
}

#[track_caller]
pub fn is_healthy(machine: &Machine, script: &str) {
    assert_eq!(examine(machine, script), (0, Vec::new()), "{script}");
}

/// Asserts the exit code and a finding of `check` with this text. Returns the commands of all findings.
#[track_caller]
pub fn finds(machine: &Machine, script: &str, code: i32, check: &str, text: &str) -> String {
    let (exited, findings) = examine(machine, script);
    let is_found = findings.iter().any(|(name, finding)| name == check && finding.to_string().contains(text));
    assert!(is_found && exited == code, "{script}: no {text:?} in {check}, or exit code {exited}: {findings:#?}");
    let commands = findings.iter().flat_map(|(_, finding)| finding.items("/commands"));
    commands.filter_map(Value::as_str).collect::<Vec<_>>().join("\n")
}

/// A test machine has no name server. Nothing is sent to this one.
pub fn add_name_server(machine: &Machine) {
    machine.write("/etc/resolv.conf", "nameserver 10.88.0.254\n");
}

pub async fn each_planted_fault_is_found_before_the_start(lab: Lab) {
    let machine = lab.machine();
    add_name_server(&machine);
    let state =
        || machine.must("nft list ruleset; ip route; ip -4 address; ls -lAR /var/lib/rudder /var/lib/kubelet /etc/cni");
    let before = state();
    is_healthy(&machine, "rudder doctor");
    assert!(machine.must("rudder doctor").ends_with("No problems found."));
    assert_eq!(state(), before);
    assert_eq!(run(&machine, "rudder status").0, 1);
    assert_eq!(run(&machine, "rudder doctor -o yaml").0, 2);

    firewalls(&machine);
    network(&machine).await;
    system(&machine);
    runtime(&machine);
}

fn firewalls(machine: &Machine) {
    let chain =
        |hook: &str| format!("add chain inet wall {hook} {{ type filter hook {hook} priority 0; policy drop; }}");
    machine.must(&format!("nft 'add table inet wall; {}; {}; {}'", chain("input"), chain("forward"), chain("output")));
    let cure =
        finds(machine, "rudder doctor", ERROR, "firewall", "chain forward, drops by its policy: traffic between");
    machine.must(&cure);
    is_healthy(machine, "rudder doctor");
    machine.must("nft delete table inet wall");

    // Rudder opens iptables for pods by itself, so only the API's port is left.
    for program in ["iptables-nft", "iptables-legacy"] {
        machine.must(&format!("{program} -P INPUT DROP; {program} -P FORWARD DROP"));
        let cure = finds(machine, "rudder doctor --port 7443", WARNING, "firewall", "(7443/tcp)");
        assert_eq!(cure, format!("{program} -I INPUT -p tcp --dport 7443 -j ACCEPT"));
        machine.must(&format!("{program} -A FORWARD -s 10.0.0.0/8 -j REJECT"));
        machine.must(&finds(machine, "rudder doctor", ERROR, "firewall", "-A FORWARD -s 10.0.0.0/8 -j REJECT"));
        is_healthy(machine, "rudder doctor");
        machine.must(&format!("{program} -P INPUT ACCEPT; {program} -P FORWARD ACCEPT; {program} -F"));
    }
}

async fn network(machine: &Machine) {
    let holder = machine.background("httpd", "exec busybox httpd -f -p 6443");
    until("the port is taken", async || machine.run("grep -q ':192B ' /proc/net/tcp*").0).await;
    finds(machine, "rudder doctor", ERROR, "ports", "6443/tcp, which busybox (process ");
    machine.write("/run/config.yaml", "port: 7443\n");
    is_healthy(machine, "rudder doctor --config /run/config.yaml");
    holder.signal(libc::SIGKILL);
    holder.wait();

    machine.must("ip route add 10.244.7.0/24 dev eth0 table 52");
    finds(machine, "rudder doctor", ERROR, "ranges", "such as --cluster-cidr 10.192.0.0/16");
    is_healthy(machine, "RUDDER_CLUSTER_CIDR=10.192.0.0/16 rudder doctor");
    machine.must("ip route flush table 52; ip route add 10.96.0.0/11 dev eth0");
    finds(
        machine,
        "rudder doctor",
        WARNING,
        "ranges",
        "--service-cidr 10.96.0.0/16 overlaps the route to 10.96.0.0/11",
    );
    machine.must("ip route delete 10.96.0.0/11; ip link set eth0 mtu 1400");
    finds(machine, "rudder doctor --mtu 1500", ERROR, "mtu", "at most 1400");
    finds(machine, "rudder doctor --node-ip 10.88.0.77", ERROR, "settings", "not an address of this machine");

    machine.write("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    finds(machine, "rudder doctor", ERROR, "resolver", "nothing listens on 127.0.0.53:53");
    finds(machine, "rudder doctor", ERROR, "resolver", "their own loopback");
    add_name_server(machine);
}

fn system(machine: &Machine) {
    let disk =
        |options: &str, then: &str| format!("mount -t tmpfs -o {options} disk /var/lib/kubelet; {then} rudder doctor");
    let slow = "strace -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=40000";
    let modules = "d=/run/usr/lib/modules/$(uname -r); mkdir -p $d; echo kernel/net/bridge/bridge.ko.xz: >$d/modules.dep
        mount -t overlay -o lowerdir=/run/usr/lib:/usr/lib lib /usr/lib; mount -t tmpfs none /sys/module; rudder doctor";
    let sysctls = "echo 0 >/proc/sys/net/ipv4/ip_forward; mount --bind -o ro /proc/sys /proc/sys; rudder doctor";
    for (script, code, check, text) in [
        (&*disk("size=8m", "fallocate -l 8M /var/lib/kubelet/full;"), ERROR, "disk", "has 0.0 MiB free"),
        (&*disk("nr_inodes=20", ""), ERROR, "disk", "inodes free"),
        (&*disk("ro", ""), ERROR, "disk", "read-only"),
        (&*format!("{slow} rudder doctor"), WARNING, "disk", "a sync takes"),
        ("mount -t tmpfs none /sys/fs/cgroup; rudder doctor", ERROR, "cgroups", "cpu, cpuset, memory, pids"),
        (modules, ERROR, "kernel", "lacks the modules overlay, veth, nf_tables"),
        (sysctls, ERROR, "kernel", "net.ipv4.ip_forward is 0 and read-only"),
        (&*format!("{SHIFTED}=-5y rudder doctor"), ERROR, "clock", "before this program's date"),
    ] {
        finds(machine, script, code, check, text);
    }
}

fn runtime(machine: &Machine) {
    machine.write("/etc/cni/net.d/05-old.conf", r#"{"cniVersion": "0.4.0", "name": "old", "type": "bridge"}"#);
    finds(machine, "rudder doctor", WARNING, "cni", "05-old.conf configures another pod network");
    machine.must("rm /etc/cni/net.d/05-old.conf");
    let no_plugins = "mount -t tmpfs none /usr/lib/cni; rudder doctor";
    finds(machine, no_plugins, ERROR, "cni", "bridge, host-local, portmap, loopback in /usr/lib/cni");
    finds(machine, "rudder doctor --container-runtime-endpoint unix:///run/none.sock", ERROR, "runtime", "none.sock");

    // Rudder starts containerd, so its configuration counts.
    machine.stop_containerd();
    is_healthy(machine, "rudder doctor");
    machine.must("sed -i s,/usr/lib/cni,/run/cni, /etc/containerd/config.toml");
    is_healthy(machine, "rudder doctor");
    let read_only = "mkdir /run/cni; mount -t tmpfs -o ro none /run/cni; rudder doctor";
    finds(machine, read_only, ERROR, "cni", "make /run/cni writable");
    machine.write("/etc/containerd/config.toml", "disabled_plugins = [\"cri\"]\n");
    finds(machine, "rudder doctor", ERROR, "runtime", "does not serve CRI");
}
