# print_line TAG FILE prints the tag and the file's first line. Unlike cat, it starts no process.
print_line() {
  line=
  IFS= read -r line <"$2" || true
  printf '%s %s\n' "$1" "$line"
}
