# shellcheck shell=sh
# The first steps of every machine, inside fresh namespaces, and functions for the steps that follow.
set -e

# The script that follows uses it.
# shellcheck disable=SC2034
read -r outer_pid _ </proc/self/stat
mount --make-rprivate /
mount --make-rshared /
mount -t proc proc /proc
mount -t tmpfs -o mode=755 tmpfs /run
hostname "$MACHINE_NAME"
ip link set lo up

cgroups=/sys/fs/cgroup
cgroup_version=1
[ ! -e $cgroups/cgroup.controllers ] || cgroup_version=2
umount -R $cgroups

# Mounts the hierarchies with the machine's own cgroups as their roots.
mount_cgroups() {
    if [ $cgroup_version = 2 ]; then
        mount -t cgroup2 cgroup2 $cgroups
        return
    fi
    mount -t tmpfs -o mode=755 tmpfs $cgroups
    cut -d: -f2 /proc/self/cgroup | while read -r name; do
        [ -n "$name" ] || continue
        mkdir "$cgroups/${name#name=}"
        mount -t cgroup -o "$name" cgroup "$cgroups/${name#name=}"
    done
}

# overlay DIRECTORY UPPER: the real machine's files stay visible in DIRECTORY, and writes go to UPPER.
overlay() {
    mkdir -p "$2" "$2.work"
    mount -t overlay -o "lowerdir=$1,upperdir=$2,workdir=$2.work" overlay "$1"
}

# overlay_etc UPPER: the same for /etc, where it leaves no name server, and no name but localhost.
overlay_etc() {
    overlay /etc "$1"
    rm -f /etc/resolv.conf
    : >/etc/resolv.conf
    echo '127.0.0.1 localhost' >/etc/hosts
}

# volume DIRECTORY SOURCE: replaces DIRECTORY by SOURCE. Unlike an overlay, that can hold the overlays of containers.
volume() {
    mkdir -p "$1" "$2"
    mount --bind "$2" "$1"
}

# The rest of PID 1's life. bash reaps the machine's orphans while it waits for a pipe that nobody writes to.
init() { exec bash -c 'trap "" TERM INT HUP; exec 8<> <(:); while :; do read -ru 8; done'; }
