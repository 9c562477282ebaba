#!/usr/bin/env bash
# Starts the lab and the server, submits an upgrade of all nodes, and opens the page on that job until
# Ctrl-C. SPEED sets the speed of the lab's machines (default: 30), and BROWSER selects the browser.
set -euo pipefail
cd "$(dirname "$0")/../.."
dir=$(mktemp -d)
started=()
cleanup() { # the lab is thrown away, so no job needs a safe point
  for pid in "${started[@]}"; do kill -9 "$pid" && wait "$pid"; done 2>/dev/null || true
  rm -rf "$dir"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# start LOG TEXT COMMAND... runs a command in the background, and waits for the text in its log.
start() {
  "${@:3}" >"$1" 2>&1 &
  started+=($!)
  local end=$((SECONDS + 300))
  until grep -qs "$2" "$1"; do
    if ! kill -0 $! 2>/dev/null || [ $SECONDS -ge $end ]; then
      cat "$1" >&2
      exit 1
    fi
    sleep 0.1
  done
}

# field NAME prints the first string of that name in the JSON on standard input.
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p" | sed -n 1p; }

echo 'compiling'
go build -o "$dir/bin/" ./cmd/...
start "$dir/lab.log" 'The lab is up' "$dir/bin/lab" --dir "$dir/lab" --speed "${SPEED:-30}"
sed 's/:808[01]$/:0/' "$dir/lab/server.yaml" >"$dir/lab/page.yaml"
start "$dir/server.log" '"msg":"serving"' "$dir/bin/lifecycle-server" "$dir/lab/page.yaml"

ctl() { "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" "$@"; }
images=(--image boot-images:c0ffee00-0000-4000-8000-000000000002
  --storage-image boot-images:cef00000-0000-4000-8000-000000000002)
ctl upgrade --all "${images[@]}" --max-concurrent 2 --detach --confirm lab:9 >"$dir/ncnctl.log" 2>&1 || { cat "$dir/ncnctl.log" >&2; exit 1; }
job=$(ctl jobs | awk 'NR == 2 { print $1 }')

client=$(grep -A2 '"token"' "$dir/lab/credentials.json")
token=$(printf 'user = "%s:%s"\n' "$(field username <<<"$client")" "$(field password <<<"$client")" |
  curl --config - --fail --silent --show-error --data 'grant_type=client_credentials&scope=read' \
    "$(sed -n 's/^  url: //p' "$dir/lab/server.yaml")" | field access_token)
url="$(field url <"$dir/server.log")/#job=$job&token=$token"
printf '%s\n' "To run the page's commands in another terminal:" \
  "  export NCNCTL_SITE=$(printf %q "$dir/lab/site.yaml") PATH=$(printf %q "$dir/bin"):\$PATH" \
  "Try also: ncnctl pause $job --reason test" \
  'Ctrl-C ends the lab. The page, with a token for one hour:' "$url"
for opener in "${BROWSER:-}" xdg-open open; do
  if command -v "$opener" >/dev/null; then
    "$opener" "$url" >/dev/null 2>&1 &
    break
  fi
done
wait "${started[@]}"
