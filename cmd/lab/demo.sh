#!/usr/bin/env bash
# The demo upgrades all nodes of a simulated cluster, kills ncnctl halfway, continues the job, and
# verifies the result. ncnctl writes directly to the terminal, as it would for an operator.
#
# To simulate a real system, set BSS and SLS to its dumps, or LIFECYCLE_SHARED to a directory that
# has them in data/.
set -euo pipefail
cd "$(dirname "$0")/../.."

dir=$(mktemp -d)
lab_pid='' upgrade_pid=''

cleanup() {
  local status=$?
  [ -z "$upgrade_pid" ] || kill -9 "$upgrade_pid" 2>/dev/null || true
  [ -z "$lab_pid" ] || { kill "$lab_pid" 2>/dev/null && wait "$lab_pid" 2>/dev/null; } || true
  if [ "$status" -ne 0 ] && [ "$status" -ne 130 ]; then
    [ ! -e "$dir/lab.log" ] || printf '\nOutput of the lab:\n%s\n' "$(cat "$dir/lab.log")" >&2
    printf '\nThe demo failed.\n' >&2
  fi
  rm -rf "$dir"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

fail() {
  echo "demo: $*" >&2
  exit 1
}

heading() { printf '\n== %s\n\n' "$*"; }

# await PID WHAT COMMAND... polls until the command succeeds, and fails if the process ends first.
await() {
  local pid=$1 what=$2 deadline=$((SECONDS + 600))
  shift 2
  until "$@" >/dev/null 2>&1; do
    kill -0 "$pid" 2>/dev/null || fail "process $pid ended while the demo waited for $what"
    [ $SECONDS -lt $deadline ] || fail "timed out waiting for $what"
    sleep 0.05
  done
}

# is_powering_off NODE reports whether the journal has the intent to turn the node off.
is_powering_off() {
  grep -l "\"target\":\"$1\"" journal/runs/*.jsonl | xargs grep -q '"type":"intent".*"step":"power-off"'
}

# lowest_tolerance ROLE prints how many more nodes could have failed at the worst moment.
lowest_tolerance() {
  grep '"what":"tolerates"' wire.jsonl | grep -o "\"$1\":[0-9-]*" | cut -d: -f2 | sort -n | sed -n 1p
}

cat <<'EOF'
This demo reinstalls every node of a simulated cluster with a new OS image.
Halfway through, it kills ncnctl while a control-plane node is erased and
removed from etcd. A new process then resumes the job from its journal.

No real machine is touched. Compiling takes a few minutes the first time, and
the upgrade takes about a minute.
EOF
go build -ldflags='-s -w' -o "$dir/bin/" ./cmd/ncnctl ./cmd/lab

data=${LIFECYCLE_SHARED:+$LIFECYCLE_SHARED/data}
BSS=${BSS:-${data:+$data/bss-bootparameters.json}} SLS=${SLS:-${data:+$data/sls-management-ncns.json}}
lab_flags=(--dir "$dir/lab" --ready-file "$dir/ready" --speed 300 --release 1.2) # the release of the dumps and images
if [ -n "$BSS" ] && [ -n "$SLS" ]; then
  lab_flags+=(--bss "$BSS" --sls "$SLS")
fi
"$dir/bin/lab" "${lab_flags[@]}" >"$dir/lab.log" 2>&1 &
lab_pid=$!
await "$lab_pid" 'the lab' test -e "$dir/ready"
cd "$dir/lab"

# The explicit --site keeps the demo away from any real cluster that this user has configured.
ncnctl=("$dir/bin/ncnctl" --site "$dir/lab/site.yaml")
victim=ncn-m002
nodes=$("${ncnctl[@]}" nodes | grep -c '^ncn-')

heading "1. Upgrade all $nodes nodes"
images=(--image ncn-images/k8s:0.1.110 --storage-image ncn-images/ceph:0.1.113)
options=(--docs docs-csm-latest.noarch.rpm --max-concurrent 2 --confirm "lab:$nodes")
printf '$ ncnctl upgrade --all \\\n    %s \\\n    %s\n' "${images[*]}" "${options[*]}"
"${ncnctl[@]}" upgrade --all "${images[@]}" "${options[@]}" &
upgrade_pid=$!
await "$upgrade_pid" "$victim to be turned off" is_powering_off "$victim"
status=0
{ kill -9 "$upgrade_pid" && wait "$upgrade_pid"; } 2>/dev/null || status=$?
upgrade_pid=''
[ "$status" -eq $((128 + 9)) ] || fail 'the upgrade ended before it was killed'

heading "2. Resume after kill -9, which hit while $victim was erased"
echo "\$ ncnctl continue $victim"
"${ncnctl[@]}" continue "$victim"

heading '3. Verify the result'
echo '$ ncnctl nodes'
"${ncnctl[@]}" nodes
upgraded=$("${ncnctl[@]}" nodes | grep -cE '^ncn-.*(k8s/0.1.110 +ready|ceph/0.1.113 +reachable)$' || true)
[ "$upgraded" -eq "$nodes" ] || fail "only $upgraded of $nodes nodes are in service with the new image"
[ "$(grep -c '"what":"installed"' wire.jsonl)" -eq "$nodes" ] || fail 'a node was not installed exactly once'
[ "$(lowest_tolerance masters)" -ge 0 ] || fail 'etcd lost its quorum'
[ "$(lowest_tolerance storage)" -ge 0 ] || fail 'Ceph had too few storage nodes'
"$dir/bin/lab" check --dir "$dir/lab" >>"$dir/lab.log" || fail 'a safety invariant was violated'

cat <<EOF

$nodes nodes upgraded, each exactly once. Resumed after kill -9. Quorum never lost.

To try it yourself, follow docs/quickstart.md.
EOF
