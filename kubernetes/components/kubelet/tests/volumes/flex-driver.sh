#!/bin/sh
# A FlexVolume driver that bind-mounts /run/data/flex/NAME. The volume's name chooses a fault, and the driver's own name
# its capabilities. Each call is recorded in /run/data/flex/NAME.calls.
umask 022
name=$(basename "${2:-$0}")
data=/run/data/flex/$name
mkdir -p /run/data/flex
echo "$1" >>"$data.calls"

succeed() { echo '{"status": "Success"}'; exit; }
fail() { printf '{"status": "Failure", "message": "%s"}' "$1" >&2; exit 1; }
unsupported() { echo '{"status": "Not supported"}'; exit 1; }
broken() { [ ! -e "$data.repaired" ]; }

case $1-$name in
  init-attaching) succeed ;;
  init-ownerless) echo '{"status": "Success", "capabilities": {"attach": false, "fsGroup": false}}'; exit ;;
  init-*) echo '{"status": "Success", "capabilities": {"attach": false}}'; exit ;;
  *-default) unsupported ;;
  mount-crashing) kill -KILL $$ ;;
  mount-babbling) echo "$3"; exit ;;
  mount-leaking) fail "cannot log in with c2VzYW1l or sesame" ;;
  mount-hanging) while broken; do sleep 0.2; done ;;
  mount-files) echo kept >"$2/file"; succeed ;;
  unmount-files) broken || rm "$2/file"; succeed ;;
  unmount-lying) broken && succeed ;;
esac
case $1 in
  mount)
    mkdir -p "$data"
    printf %s "$3" >"$data.options"
    mount --bind "$data" "$2"
    [ "$name" != halfway ] || fail "it stopped halfway" ;;
  unmount) umount "$2" ;;
  *) unsupported ;;
esac
succeed
