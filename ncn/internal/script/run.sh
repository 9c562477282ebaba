# Runs $_text once with the code in $run, and records its start, output and exit status in a new directory.
# Input: the script's input, an empty line, the directory. With incomplete input nothing runs.
set -eu
input=
while IFS= read -r line && [ -n "$line" ]; do
  input="$input$line
"
done
IFS= read -r record
mask=$(umask)
umask 077
mkdir -p "${record%/*}"
umask "$mask"
mkdir "$record" # fails if this attempt has begun already
echo "$(cat /proc/sys/kernel/random/boot_id) $$" >"$record/started"
printf %s "$input" >"$record/input"
sync -f "$record"
# Outlive the script if a shutdown kills it. The script inherits none of the connection's streams.
trap : HUP TERM
status=0
_text=$_text sh -c "$run" <"$record/input" >"$record/output" 2>&1 || status=$?
echo "$status" >"$record/status"
sync -f "$record"
exit "$status"
