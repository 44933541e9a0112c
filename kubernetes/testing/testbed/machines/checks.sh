# Sourced by the steps that run inside the emulated machine.
fail() { echo "FAILED: $*" >&2; journalctl -u rudder -n 40 --no-pager >&2; exit 1; }
. ./wait.sh
# Each attempt is expensive on an emulated CPU.
poll_seconds=3
equal() { [ "$2" = "$3" ] || fail "$1: expected '$3', found '$2'"; }
