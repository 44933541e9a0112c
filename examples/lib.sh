# Sourced by the examples' checks.
set -euo pipefail

fail() { echo "$*" >&2; exit 1; }
. "$(dirname "${BASH_SOURCE[0]}")/../kubernetes/testing/testbed/machines/wait.sh"
poll_seconds=2

# prints TEXT COMMAND…: whether the command's output contains the text.
prints() {
  local text=$1 output; shift
  output=$("$@") && [[ $output == *"$text"* ]] || { echo "${output:0:200}"; return 1; }
}
