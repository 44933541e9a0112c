# Prints a Markdown row for each metric that Rust files declare: a string that begins with one of `prefixes`.
# Its meaning is the sentence that follows it, the variable `help`, or a constant that ends with `_HELP`.
FNR == 1 { in_tests = 0 }
/^mod tests [{]/ { in_tests = 1 }
!in_tests && !/^ *\/\// { sub(/^ +/, ""); source[FILENAME] = source[FILENAME] " " $0 }

# These files declare their metrics without the common beginning.
function beginning(file) {
  if (file ~ /ingress\/src\/proxy\//) return "rudder_ingress_"
  if (file ~ /network\/src\/services\//) return "kubeproxy_"
  if (file ~ /kubelet\/src\/stats\/claims/) return "kubelet_volume_stats_"
  return ""
}

function scan(file,    rest, name, help, meaning) {
  rest = source[file]
  gsub(/, (GAUGE|COUNTER|"gauge"|"counter"|"histogram")/, "", rest)
  while (match(rest, /help\)? = (\("[^"]*", )?"[A-Z1][^"]*"|"[a-z][a-z0-9_{}]*"/)) {
    name = substr(rest, RSTART, RLENGTH - 1)
    if (name ~ /^help/) {
      rest = substr(rest, RSTART + 1)
      sub(/.*"/, "", name)
      help = name
      continue
    }
    rest = substr(rest, RSTART + RLENGTH)
    meaning = rest ~ /^, help/ ? help : match(rest, /^, "[A-Z0-9][^"]*/) ? substr(rest, 4, RLENGTH - 3) : ""
    if (match(rest, /^; (let help|const [A-Z_]+_HELP: &str) = "/)) {
      meaning = substr(rest, RLENGTH + 1)
      sub(/".*/, "", meaning)
    }
    name = beginning(file) substr(name, 2)
    if (name !~ "^(" prefixes ")_.") continue
    # Without a meaning, a string of two words is a label.
    if (meaning == "" && (beginning(file) || name !~ /_.*[_{]/)) continue
    gsub(/[{][a-z]*[}]/, "*", name)
    if (meaning >= meanings[name] "") meanings[name] = meaning
  }
}

END {
  for (file in source) scan(file)
  for (name in meanings) print "| `" name "` | " meanings[name] " |"
}
