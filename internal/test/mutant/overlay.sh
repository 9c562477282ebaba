#!/usr/bin/env bash
# Applies the known bugs to copies of the sources, and prints the path of the overlay by which `go test` compiles them in.
# Argument: an empty directory.
set -euo pipefail
out=$(cd "$1" && pwd)
cd "$(dirname "$0")/../../.."
files=$(sed -n 's|^--- a/||p' internal/test/mutant/bugs/*.patch | sort -u)
cp --parents $files "$out"
for bug in "$PWD"/internal/test/mutant/bugs/*.patch; do
  (cd "$out" && GIT_CEILING_DIRECTORIES=${out%/*} git apply "$bug") || {
    echo "${bug##*/} does not apply any more: make it again from the changed source" >&2
    exit 1
  }
done
{
  printf '{"Replace": {'
  comma=
  for file in $files; do
    sed -i '0,/^import ($/s|^import ($|&\n\t"github.com/ncnkit/lifecycle/internal/test/mutant"|' "$out/$file"
    printf '%s\n"%s": "%s"' "$comma" "$PWD/$file" "$out/$file"
    comma=,
  done
  printf '}}\n'
} >"$out/overlay.json"
printf '%s\n' "$out/overlay.json"
