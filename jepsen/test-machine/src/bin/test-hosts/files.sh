# shellcheck shell=sh
# Follows boot.sh on a test host. Writes go to $HOST_DIRECTORY.
own=$HOST_DIRECTORY

echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables

overlay_etc "$own/etc"
overlay /opt "$own/opt"
overlay /var/lib "$own/lib"
overlay /var/log "$own/log-"
for name in containerd kubelet etcd; do volume "/var/lib/$name" "$own/disk/$name"; done
mkdir -p /run/lock /run/hosts/sys /opt/cni /var/log/pods /var/log/containers
ln -sfn /usr/lib/cni /opt/cni/bin
hostname >/etc/hostname
seq 250 | sed 's/.*/10.88.0.& h&/' >>/etc/hosts

# A kubelet sets these for the whole machine unless they have its values already.
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    name=${setting%=*}
    echo "${setting#*=}" >"/run/hosts/sys/${name#*/}"
    mount --bind "/run/hosts/sys/${name#*/}" "/proc/sys/$name"
done

# sysfs shows the network interfaces of the namespace in which it was mounted.
umount -R /sys
mount -t sysfs sysfs /sys
mount_cgroups
