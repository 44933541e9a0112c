# shellcheck shell=bash
# Sourced by the runs that need no test hosts: finds this project's programs, and isolates them.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../../.." && pwd)
# shellcheck source=script/env
. "$root/script/env"
# What the Python drivers share.
export PYTHONPATH=$root/kubernetes/testing/testbed/fixtures

usage() { sed -n '2s/^# //p' "$0" >&2; exit 2; }

# program NAME PACKAGE [example]: prints the path in the variable of that name, such as RUDDER_SIMULATE for rudder-simulate.
# Without the variable it makes a release build.
program() {
  local variable=${1//-/_}
  variable=${variable^^}
  if [ -n "${!variable:-}" ]; then
    realpath -e "${!variable}"
  else
    "$root/script/build" build --release --locked -p features -p "$2" "--${3:-bin}" "$1" >&2 &&
      echo "$CARGO_TARGET_DIR/release/${3:+examples/}$1"
  fi
}

# isolated COMMAND…: runs it in a network namespace that has only a loopback interface.
isolated() {
  [ "$(id -u)" = 0 ] || fail "this needs root"
  unshare --net sh -ec 'ip link set lo up; exec "$@"' sh "$@"
}
