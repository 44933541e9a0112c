# shellcheck shell=dash
# The scripts' way to wait for other programs, which announce nothing. The script that sources this file defines `fail`.

# within SECONDS COMMAND…: repeats the command every `poll_seconds` until it succeeds. Sets `last_output` to its output.
within() {
  # The command sees these variables, so their names must differ from its own.
  local within_end within_log
  within_end=$(($(date +%s) + $1))
  within_log=$(mktemp)
  shift
  until "$@" >"$within_log" 2>&1; do
    if [ "$(date +%s)" -ge "$within_end" ]; then
      last_output=$(tail -n 5 "$within_log")
      rm "$within_log"
      fail "not in time: $*: $last_output"
    fi
    sleep "${poll_seconds:-0.5}"
  done
  last_output=$(cat "$within_log")
  rm "$within_log"
}

# eventually COMMAND…: the same, for at most `patience` seconds.
eventually() { within "${patience:-180}" "$@"; }
