# Sourced by the steps that run inside the emulated machine.
fail() { echo "FAILED: $*" >&2; for unit in rudder containerd; do journalctl -u $unit -n 60 --no-pager >&2; done; exit 1; }
. ./wait.sh
# Each attempt is expensive on an emulated CPU.
poll_seconds=3
equal() { [ "$2" = "$3" ] || fail "$1: expected '$3', found '$2'"; }
