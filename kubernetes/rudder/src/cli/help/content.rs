//! The groups in which the help lists commands and flags, and the examples of each command.

use clap::Arg;

/// A command that is in no group is listed under "Other commands".
pub const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    ("Development and tests", &["dev", "image"]),
    ("Machines", &["join", "token", "member", "upgrade", "reboot", "leave", "adopt", "reset", "check-config"]),
    ("Troubleshooting", &["status", "doctor", "why", "console"]),
    ("Backups and history", &["backup", "restore", "history", "undelete", "volume"]),
    ("Credentials", &["kubeconfig", "certificates", "encrypt-secrets", "rotate", "replace-authority"]),
    ("Single components", &["apiserver", "controller-manager", "scheduler", "kubelet", "proxy"]),
];

/// Each heading has the settings whose names start with one of its prefixes.
const FLAG_GROUPS: &[(&str, &[&str])] = &[
    (
        "Node",
        &[
            "node-",
            "container-runtime-",
            "vxlan",
            "allow-direct-routing",
            "mtu",
            "kubelet-",
            "proxy-",
            "feature-gates",
            "registries",
            "images-",
            "cloud-",
        ],
    ),
    (
        "Control plane (servers only)",
        &[
            "port",
            "tls-san",
            "virtual-ip",
            "worker-token-",
            "apiserver-",
            "controller-manager-",
            "scheduler-",
            "manifests-",
            "volume-",
            "reboot-",
            "disable",
            "change-disabled",
        ],
    ),
    ("Cluster network (servers only)", &["cluster-", "service-cidr", "wireguard"]),
    ("Store (servers only)", &["store-", "etcd-", "peer-port"]),
    ("Backups", &["backup"]),
    ("Notifications (servers only)", &["notify-"]),
];

/// Only settings, which have a variable, are grouped. A command's own flags stay at the top of its help.
pub fn heading_of(flag: &Arg) -> Option<&'static str> {
    let name = flag.get_env().and(flag.get_long())?;
    let group = FLAG_GROUPS.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    group.map(|(heading, _)| *heading)
}

/// A test parses each line that starts with `rudder`.
pub const EXAMPLES: &[(&str, &str)] = &[
    (
        "rudder",
        "  # Create a cluster, or start the one in /var/lib/rudder
  rudder
  # With another name in the API server's certificate, and without the Ingress
  rudder --tls-san cluster.example.org --disable ingress",
    ),
    (
        "rudder dev",
        "  # A shell with KUBECONFIG set. The cluster is gone when it ends
  rudder dev -- bash --norc
  rudder dev --nodes 3 -- go test ./...
  # Run an operator's envtest suites on Rudder's API server
  rudder dev --envtest -- go test ./...
  # Rehearse a change on a copy of a real cluster
  rudder dev --from-backup /mnt/backups -- kubectl apply -f change.yaml",
    ),
    (
        "rudder image",
        "  docker save shop/web:1 | sudo rudder image import -
  rudder image import web.tar.gz",
    ),
    (
        "rudder join",
        "  # As a worker. `rudder token` on a server prints this command
  rudder join https://10.0.0.1:6443 --token TOKEN
  # As a server, with a token from `rudder token --control-plane`
  rudder join https://10.0.0.1:6443 --control-plane --token TOKEN",
    ),
    (
        "rudder why",
        "  rudder why
  rudder why pods -A
  rudder why deploy/web
  rudder why -n shop pod db-0 -o json
  rudder why ingress/web --url https://shop.example.org/cart
  # Whether a connection gets through, and which NetworkPolicy stops it
  rudder why --from client --to shop/db:5432",
    ),
    (
        "rudder token",
        "  # For workers that join within an hour
  rudder token --ttl 1h
  # For further servers
  rudder token --control-plane
  rudder token revoke abc123",
    ),
    (
        "rudder member",
        "  rudder member list
  rudder member remove m3",
    ),
    (
        "rudder leave",
        "  kubectl drain m3 --ignore-daemonsets
  rudder leave
  rudder reset",
    ),
    (
        "rudder reset",
        "  # Keep the volumes and the backups
  systemctl stop rudder
  rudder reset
  # Delete them too, without asking
  rudder reset --volumes --backups --yes",
    ),
    (
        "rudder check-config",
        "  # Check a new file before you install it
  rudder check-config --config new.yaml",
    ),
    (
        "rudder status",
        "  rudder status
  rudder status -o json",
    ),
    (
        "rudder doctor",
        "  # Before a first start, with its flags
  rudder doctor --cluster-cidr 10.42.0.0/16
  # Before this machine joins
  rudder doctor https://10.0.0.1:6443",
    ),
    (
        "rudder backup",
        "  rudder backup list
  rudder backup verify --from /mnt/backups",
    ),
    (
        "rudder restore",
        "  # Check the backups beside the running cluster
  rudder restore --dry-run
  # With rudder stopped on all servers
  rudder restore --to 2026-11-21T18:00:00Z
  # On a new machine
  rudder restore --replace --from s3://bucket/prefix --backup-passphrase-file FILE",
    ),
    (
        "rudder history",
        "  rudder history deploy/web -n shop --diff
  rudder history deploy/web -n shop --at 2026-11-21T18:00:00Z",
    ),
    (
        "rudder undelete",
        "  rudder undelete secret/login -n shop
  rudder undelete namespace/shop --dry-run",
    ),
    (
        "rudder volume",
        "  rudder volume list --node m2
  rudder volume backup data -n shop
  rudder volume restore data -n shop --to 2026-11-21T18:00:00Z
  # Before m2 is retired. The claims of one pod move together
  rudder volume move data uploads -n shop --to m3",
    ),
    (
        "rudder upgrade",
        "  rudder upgrade ./rudder_0.6.0-1_amd64.deb --dry-run
  # For machines of several kinds, a directory with the release's files
  rudder upgrade ./release
  # Show the progress again
  rudder upgrade",
    ),
    (
        "rudder reboot",
        "  # The machines that have /run/reboot-required
  rudder reboot
  rudder reboot m2 m3 --dry-run",
    ),
    (
        "rudder kubeconfig",
        "  rudder kubeconfig --user alice --output alice.conf
  rudder kubeconfig --user bob --group developers --ttl 7d --output bob.conf",
    ),
    (
        "rudder rotate",
        "  # Keep the old CA valid while you hand out new kubeconfigs, then finish
  rudder rotate authority --keep-old
  rudder rotate authority",
    ),
    (
        "rudder completion",
        "  # The packages and install.sh install all three
  rudder completion bash >/etc/bash_completion.d/rudder
  rudder completion zsh >/usr/local/share/zsh/site-functions/_rudder
  rudder completion fish >~/.config/fish/completions/rudder.fish",
    ),
];
