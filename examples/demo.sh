#!/usr/bin/env bash
# The demo: a cluster on loopback, all its nodes upgraded, the program killed in the middle and continued. "demo.sh quick" rebuilds
# three workers instead. With BSS and SLS set to dumps of a real system, or LIFECYCLE_SHARED to a folder that has them, the cluster is that one.
set -euo pipefail
cd "$(dirname "$0")"
dir=$(mktemp -d)
lab='' run=''
cleanup() {
  [ -z "$run" ] || kill -9 "$run" 2>/dev/null || true
  [ -z "$lab" ] || { kill "$lab" 2>/dev/null && wait "$lab" 2>/dev/null; } || true
  rm -rf "$dir"
}
trap cleanup EXIT

say() { printf '\n== %s\n' "$*"; }
until_true() { # seconds what command...
  local end=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { echo "gave up waiting for $what" >&2; exit 1; }
    sleep 0.05
  done
}

say 'compiling'
mkdir "$dir/bin"
go build -o "$dir/bin/" ./ncnctl ./lab/cmd/lab

data=${LIFECYCLE_SHARED:+$LIFECYCLE_SHARED/data}
BSS=${BSS:-${data:+$data/bss-bootparameters.json}} SLS=${SLS:-${data:+$data/sls-management-ncns.json}}
dumps=()
if [ -n "$BSS" ] && [ -n "$SLS" ]; then
  dumps=(--bss "$BSS" --sls "$SLS")
  say "starting the lab: a cluster on loopback, from the documents of a real system"
else
  say "starting the lab: a cluster on loopback"
fi
began=$SECONDS
"$dir/bin/lab" --dir "$dir/lab" --ready-file "$dir/ready" "${dumps[@]}" >"$dir/lab.log" 2>&1 &
lab=$!
until_true 20 'the lab' test -e "$dir/ready"

ctl() { "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" "$@"; }
image=ncn-images/k8s:0.1.110
docs=$dir/lab/docs-csm-latest.noarch.rpm
# A node's run has begun to turn it off.
off() { grep -l "\"target\":\"$1\"" "$dir"/lab/journal/runs/*.jsonl | xargs grep -q '"type":"intent".*"step":"power-off"'; }
kill_while_off() {
  until_true 150 "$1 to be turned off" off "$1"
  say "kill -9, while $1 is being turned off"
  kill -9 "$run"
  wait "$run" 2>/dev/null || true
  run=''
}

least() { grep '"what":"tolerates"' "$dir/lab/wire.jsonl" | grep -o "\"$1\":[0-9-]*" | cut -d: -f2 | sort -n | head -1; }

three_workers() {
  say 'what a drain of ncn-w002 would do'
  ctl drain ncn-w002 --dry-run
  say 'rebuilding three workers'
  "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" rebuild 'ncn-w[001-003]' --image $image --docs "$docs" --confirm lab:3 &
  run=$!
  kill_while_off ncn-w002
  ctl jobs
  say 'ncnctl continue ncn-w002'
  ctl continue ncn-w002
}

whole_cluster() {
  local nodes
  nodes=$(ctl nodes | grep -c '^ncn-')
  local upgrade=(upgrade --all --image $image --storage-image ncn-images/ceph:0.1.113 --docs "$docs" --width 2)
  say "what an upgrade of $nodes nodes would do"
  ctl "${upgrade[@]}" --dry-run
  say 'upgrading them, two workers at once'
  "$dir/bin/ncnctl" --site "$dir/lab/site.yaml" "${upgrade[@]}" --confirm "lab:$nodes" &
  run=$!
  kill_while_off ncn-m002
  say 'ncnctl continue ncn-m002'
  ctl continue ncn-m002
  say 'what the nodes run'
  ctl nodes | awk '{ print } /^ncn-/ && $5 !~ /k8s\/0.1.110$|ceph\/0.1.113$/ { old = 1 } END { exit old }'
  say 'how many more nodes might have failed at the worst moment'
  printf '%6d  masters, before etcd had lost its quorum\n%6d  storage nodes, before Ceph had fallen below its minimum\n' "$(least masters)" "$(least storage)"
}

if [ "${1:-}" = quick ]; then three_workers; else whole_cluster; fi

say 'what was done'
ctl jobs

say 'what the lab saw on the wire'
while IFS='|' read -r what pattern; do
  printf '%6d  %s\n' "$(grep -c "$pattern" "$dir/lab/wire.jsonl" || true)" "$what"
done <<'EOF'
IPMI sessions (RAKP)|"what":"session opened"
chassis commands|"what":"chassis command"
boot flags written|"what":"boot option written"
boot flags read back|"what":"boot option read"
commands over SSH|"what":"exec"
writes of boot parameters|"method":"PATCH","path":"/apis/bss/
images pulled on workers|"command":"ncn.pull-image","exit":{"status":0
nodes cordoned|"unschedulable":true
evictions asked for|"what":"create pods/eviction"
nodes removed from Kubernetes|"what":"delete nodes"
questions to CFS|"path":"/apis/cfs/
installations of an operating system|"what":"installed"
EOF

say 'the invariants'
"$dir/bin/lab" check --dir "$dir/lab"
echo "the demo took $((SECONDS - began)) s after compilation"
