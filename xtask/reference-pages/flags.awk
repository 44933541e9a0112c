# Turns a program's --help into Markdown, with its flags as a table.
# With `headings`, each group of flags gets a section. Rows that the file `settings` has already are only named.
BEGIN { while (settings && (getline line < settings) > 0) is_setting[line] = 1 }

function escape(text,    parts, count, i, result) {
  count = split(text, parts, "`")
  for (i = 1; i <= count; i++) {
    if (i % 2) {
      gsub(/</, "\\&lt;", parts[i])
      gsub(/\*/, "\\*", parts[i])
    }
    result = result (i > 1 ? "`" : "") parts[i]
  }
  return result
}

function end_flag(    row) {
  if (flag == "") return
  gsub(/\|/, "\\|", flag)
  gsub(/\|/, "\\|", meaning)
  row = "| `" flag "` |" escape(meaning) " |"
  if (row in is_setting) {
    sub(/[[ ].*/, "", flag)
    if (flag != "--config") shared = shared (shared ? ", `" : "`") flag "`"
  } else if (flag !~ /^-[hV],/) {
    if (!in_table++) print "\n| Flag | Meaning |\n|---|---|"
    print row
  }
  flag = meaning = ""
}

{ text = $0; sub(/^ +/, "", text) }
/^$/ { in_paragraph = 0; next }
/^[^ ]/ { end_flag(); skipped = /^(Commands|Examples):/ }
skipped { next }
/^  (--|    --|-[a-zA-Z], |[[<])/ { end_flag(); flag = text; sub(/ ''$/, "", flag); next }
flag != "" { meaning = meaning " " text; next }
/^Usage: |^       rudder / { sub(/^Usage: /, "", text); print "\n`" text "`"; next }
/^[A-Z][^,]*:$/ {
  if (headings) { sub(/:$/, ""); print "\n## " $0; in_table = 0 }
  next
}
{ print (in_paragraph++ ? "" : "\n") escape(text); in_table = 0 }

END {
  end_flag()
  if (shared) print "\nIt takes these [settings](flags.md): " shared "."
}
