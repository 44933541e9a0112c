#!/bin/sh
# A stand-in for iscsiadm. The LUNs of a target are the links to loop devices in /run/iscsi/TARGET. A login creates what
# the kernel would have in /sys/class, which is a tmpfs during the test.
set -eu
cd /run/iscsi
call="$*"
echo "$call" >>calls
while [ $# != 0 ]; do
    case $1 in
    -T) target=$2 ;;
    -I) interface=$2 ;;
    -r) id=$2 ;;
    esac
    shift
done
case $call in
'-m iface') ls ifaces ;;
'-m iface'*show) echo 'iface.transport_name = tcp' ;;
'-m iface'*new) touch "ifaces/$interface" ;;
'-m iface'*delete) rm "ifaces/$interface" ;;
*--discover*) for target in iqn.*; do echo "192.0.2.1:3260,1 $target"; done ;;
*auth.password*)
    [ "${call##*--value=}" = open ] || { echo "iscsiadm: cannot do $call" >&2; exit 7; }
    ;;
*--login)
    id=$$
    session=/sys/class/iscsi_session/session$id connection=/sys/class/iscsi_connection/connection$id:0
    mkdir -p "$session" "$connection"
    echo 192.0.2.1 >"$connection/persistent_address"
    echo 3260 >"$connection/persistent_port"
    for lun in "$target"/*; do
        device=$(basename "$(readlink "$lun")")
        mkdir -p "$session/device/target2:0:0/2:0:0:${lun##*/}/block/$device" "/sys/block/$device/device"
    done
    echo "$interface" >"$session/ifacename"
    echo "$target" >"$session/targetname"
    ;;
*--logout) rm -r "/sys/class/iscsi_session/session$id" ;;
esac
