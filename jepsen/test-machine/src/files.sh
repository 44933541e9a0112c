# shellcheck shell=sh
# Follows boot.sh on a machine of the Rust tests. Writes go to tmpfs, or with $HAS_DISK to the working directory.

# The new /run may hide that directory and its sibling, so they have no absolute path.
if [ -n "$HAS_DISK" ]; then
    mkdir /run/machine /run/shared
    mount --no-canonicalize --bind . /run/machine
    mount --no-canonicalize --bind ../shared /run/shared
    cd /
fi
overlay_etc /run/machine/etc
overlay /var/lib /run/machine/var/lib
for directory in /etc/cni /etc/containerd /etc/kubernetes \
    /var/lib/cni /var/lib/containerd /var/lib/kubelet /var/lib/rudder /var/log; do
    if [ -n "$HAS_DISK" ]; then
        volume "$directory" "/run/machine/volumes$directory"
    else
        mkdir -p "$directory"
        mount -t tmpfs -o mode=755 tmpfs "$directory"
    fi
done
mount_cgroups
echo "$ADDRESS $MACHINE_NAME" >>/etc/hosts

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
