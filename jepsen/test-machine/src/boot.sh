# Sets up a test machine inside fresh namespaces.
set -e

mount --make-rprivate /
mount --make-rshared /
mount -t proc proc /proc

# The host's files stay visible, and writes to these directories go to tmpfs, or to the directory $MACHINE_DISK.
# The new /run may hide $MACHINE_DISK and its sibling, so they are reached through the working directory.
[ -z "$MACHINE_DISK" ] || cd "$MACHINE_DISK"
mount -t tmpfs -o mode=755 tmpfs /run
if [ -n "$MACHINE_DISK" ]; then
    mkdir /run/machine /run/shared
    mount --no-canonicalize --bind . /run/machine
    mount --no-canonicalize --bind ../shared /run/shared
    cd /
fi
for directory in /etc /var/lib; do
    mkdir -p "/run/machine$directory" "/run/machine$directory.work"
    mount -t overlay -o "lowerdir=$directory,upperdir=/run/machine$directory,workdir=/run/machine$directory.work" \
        overlay "$directory"
done
for directory in /etc/cni /etc/containerd /etc/kubernetes \
    /var/lib/cni /var/lib/containerd /var/lib/kubelet /var/lib/rudder /var/log; do
    mkdir -p "$directory"
    if [ -n "$MACHINE_DISK" ]; then
        mkdir -p "/run/machine/volumes$directory"
        mount --bind "/run/machine/volumes$directory" "$directory"
    else
        mount -t tmpfs -o mode=755 tmpfs "$directory"
    fi
done

cgroups=/sys/fs/cgroup
if [ -e $cgroups/cgroup.controllers ]; then
    umount -R $cgroups
    mount -t cgroup2 cgroup2 $cgroups
else
    umount -R $cgroups
    mount -t tmpfs -o mode=755 tmpfs $cgroups
    cut -d: -f2 /proc/self/cgroup | while read -r name; do
        [ -n "$name" ] || continue
        mkdir "$cgroups/${name#name=}"
        mount -t cgroup -o "$name" cgroup "$cgroups/${name#name=}"
    done
fi

hostname "${MACHINE_NAME:-machine}"
printf '127.0.0.1 localhost\n%s %s\n' "$ADDRESS" "${MACHINE_NAME:-machine}" >/etc/hosts
rm -f /etc/resolv.conf
: >/etc/resolv.conf

# The veth pair has no uplink. Without a default route, the kernel would reject Service IPs before their rules apply.
ip link set lo up
ip link add eth0 type veth peer name outside
ip link set outside up
ip link set eth0 up
ip addr add "$ADDRESS/24" dev eth0
ip route add default dev eth0

# restrict_oom_score_adj lets containers start on hosts that do not permit lowering OOM scores.
[ -e /etc/containerd/config.toml ] || cat >/etc/containerd/config.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:test"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "/etc/cni/net.d"
[plugins."io.containerd.internal.v1.opt"]
  path = "/var/lib/containerd/opt"
END
