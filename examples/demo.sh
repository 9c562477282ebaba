#!/usr/bin/env bash
# The demo upgrades all nodes of a simulated cluster, kills ncnctl halfway, continues the job, and
# verifies the result. It prints a summary, and the full log if anything fails.
#
# To simulate a real system, set BSS and SLS to its dumps, or LIFECYCLE_SHARED to a directory that
# has them in data/.
set -euo pipefail
cd "$(dirname "$0")"

max_lines=120
dir=$(mktemp -d)
log=$dir/full.log
lab='' run='' follower=''
touch "$log"

cleanup() {
  local status=$?
  [ -z "$run" ] || kill -9 "$run" 2>/dev/null || true
  [ -z "$follower" ] || wait "$follower" 2>/dev/null || true
  [ -z "$lab" ] || { kill "$lab" 2>/dev/null && wait "$lab" 2>/dev/null; } || true
  if [ "$status" -ne 0 ] && [ "$status" -ne 130 ]; then
    printf '\n== Full log\n%s\n\nTHE DEMO FAILED. The full log is above.\n' "$(cat "$log")" >&2
  fi
  rm -rf "$dir"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

fail() { echo "demo: $*" | tee -a "$log" >&2; exit 1; }

# show prints its input as part of the summary, whose lines are counted.
show() { tee -a "$dir/summary"; }
say() { printf '\n== %s\n' "$*" | tee -a "$log" | show; }

# logged COMMAND... copies the command's output to the log.
logged() { "$@" 2>>"$log" | tee -a "$log"; }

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

# follow reads the log of ncnctl --verbose. It prints each node that is done, and the main steps of $victim.
follow() {
  local main_steps='backup|drain|etcd-leave|wipe|power-off|remove|etcd-join|power-on|restore|check-validate'
  local step="^[0-9:]{8} $victim: ($main_steps): (.*)" ended='^[0-9:]{8} ([^ :]+): (done in .*)'
  local line text previous=''
  while IFS= read -r line; do
    echo "$line" >>"$log"
    if [[ $line =~ $step ]]; then
      [ "${BASH_REMATCH[1]}" != "$previous" ] || continue # the step's second line is its result
      previous=${BASH_REMATCH[1]}
      printf -v text '%-15s %s: %s' "$victim" "$previous" "${BASH_REMATCH[2]}"
    elif [[ $line =~ $ended ]]; then
      printf -v text '%-15s %s' "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}"
    else
      continue
    fi
    [ "${#text}" -le 110 ] || text="${text:0:107}..."
    echo "$text" | show
  done
}

ncnctl() { "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" "$@"; }

# start_ncnctl ARG... runs ncnctl in the background, and wait_ncnctl returns its exit status.
start_ncnctl() {
  follow <"$dir/progress" &
  follower=$!
  "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" --verbose "$@" >"$dir/progress" 2>&1 &
  run=$!
}
wait_ncnctl() {
  local status=0
  wait "$run" 2>/dev/null || status=$?
  run=''
  wait "$follower" || status=$?
  follower=''
  return "$status"
}

# is_powering_off NODE reports whether the journal has the intent to turn the node off.
is_powering_off() {
  grep -l "\"target\":\"$1\"" "$dir"/lab/journal/runs/*.jsonl | xargs grep -q '"type":"intent".*"step":"power-off"'
}

# lowest_tolerance ROLE prints how many more nodes could have failed at the worst moment.
lowest_tolerance() {
  grep '"what":"tolerates"' "$dir/lab/wire.jsonl" | grep -o "\"$1\":[0-9-]*" | cut -d: -f2 | sort -n | sed -n 1p
}

say 'Compiling ncnctl and the lab (the first time takes a few minutes)'
mkdir "$dir/bin"
mkfifo "$dir/progress"
go build -ldflags='-s -w' -o "$dir/bin/" ./ncnctl ./lab/cmd/lab >>"$log" 2>&1

data=${LIFECYCLE_SHARED:+$LIFECYCLE_SHARED/data}
BSS=${BSS:-${data:+$data/bss-bootparameters.json}} SLS=${SLS:-${data:+$data/sls-management-ncns.json}}
lab_flags=(--dir "$dir/lab" --ready-file "$dir/ready" --speed 300 --release 1.2) # the release of the dumps and images
if [ -n "$BSS" ] && [ -n "$SLS" ]; then
  lab_flags+=(--bss "$BSS" --sls "$SLS")
  say 'Starting the lab: a simulated cluster on loopback, from the dumps of a real system'
else
  say 'Starting the lab: a simulated cluster on loopback'
fi
began=$SECONDS
"$dir/bin/lab" "${lab_flags[@]}" >>"$log" 2>&1 &
lab=$!
await "$lab" 'the lab' test -e "$dir/ready"

victim=ncn-m002
nodes=$(logged ncnctl nodes | grep -c '^ncn-')
upgrade=(upgrade --all --image ncn-images/k8s:0.1.110 --storage-image ncn-images/ceph:0.1.113
  --docs "$dir/lab/docs-csm-latest.noarch.rpm" --max-concurrent 2)

say "ncnctl upgrade --all --dry-run: the plan for $nodes nodes (excerpt for $victim)"
logged ncnctl "${upgrade[@]}" --dry-run |
  awk -v node="$victim" '/^[^ ]/ { other = /^ncn-/ && $1 != node } !other' | show

say "ncnctl upgrade --all: two workers at once (with the main steps of $victim)"
start_ncnctl "${upgrade[@]}" --confirm "lab:$nodes"
await "$run" "$victim to be turned off" is_powering_off "$victim"
{ kill -9 "$run" && wait_ncnctl; } 2>/dev/null || true
say "kill -9 ncnctl, while $victim is being turned off"
logged ncnctl jobs >/dev/null
echo "The job stays open in the journal." | show

say "ncnctl continue $victim: a new process resumes the job from its journal"
start_ncnctl continue "$victim"
wait_ncnctl || fail 'ncnctl continue failed'

say 'ncnctl nodes: every node runs the new image'
logged ncnctl nodes | tee "$dir/nodes" | show
[ "$(grep -cE '^ncn-.*(k8s/0.1.110|ceph/0.1.113)' "$dir/nodes")" = "$nodes" ] || fail 'a node runs an old image'

say 'Further failures that the cluster could have survived at the worst moment'
printf '%6d  masters (etcd quorum)\n%6d  storage nodes (Ceph minimum)\n' \
  "$(lowest_tolerance masters)" "$(lowest_tolerance storage)" | show

say 'What the lab saw on the wire'
while IFS='|' read -r what pattern; do
  printf '%6d  %s\n' "$(grep -c "$pattern" "$dir/lab/wire.jsonl" || true)" "$what" | show
done <<'EOF'
IPMI sessions (RAKP)|"what":"session opened"
chassis commands|"what":"chassis command"
boot flags written|"what":"boot option written"
boot flags read back|"what":"boot option read"
commands over SSH|"what":"exec"
writes of boot parameters|"method":"PATCH","path":"/apis/bss/
images pulled on workers|"command":"csm.pull-image","exit":{"status":0
nodes cordoned|"what":"patch nodes".*"unschedulable":true
eviction requests|"what":"create pods/eviction"
Node deletions, including dry runs|"what":"delete nodes"
requests to CFS|"path":"/apis/cfs/
installations of an operating system|"what":"installed"
EOF

say 'lab check: the safety invariants'
logged "$dir/bin/lab" check --dir "$dir/lab" | show
echo "The demo took $((SECONDS - began)) s after compilation." | show

# The summary has two lines for each node, so only a large system may exceed the limit.
lines=$(wc -l <"$dir/summary")
[ "$lines" -le "$max_lines" ] || [ "$nodes" -gt 12 ] || fail "the summary has $lines lines; the limit is $max_lines"
