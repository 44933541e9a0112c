# shellcheck shell=sh
# Follows files.sh on a test host whose PID 1 is systemd.
own=$HOST_DIRECTORY
units=/usr/lib/systemd/system

# The machine's own units would change its kernel and clear the shared /tmp, so systemd sees none of them.
if [ ! -d "$own/units" ]; then
    mkdir "$own/units"
    cp $units/containerd.service $units/systemd-journald.service $units/systemd-journald.socket "$own/units"
    for name in sysinit basic; do echo '[Unit]' >"$own/units/$name.target"; done
    printf '[Unit]\nWants=systemd-journald.service containerd.service\n' >"$own/units/multi-user.target"
    tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
fi
overlay /usr "$own/usr"
volume $units "$own/units"
volume /etc/systemd/system "$own/enabled"
volume $units-generators "$own/generators"
mount --bind /dev/null /dev/console
# systemd would raise these limits, and create cgroup hierarchies, for the whole machine.
mount -o bind,ro /proc/sys/fs /proc/sys/fs
mount -o remount,ro /sys/fs/cgroup

init() { exec env -i container=testbed /usr/lib/systemd/systemd --unit=multi-user.target; }
