# Records the progress of restoring this installation's files. The next installation erases the mark.
# Arguments: "restoring", "returning" or "restored"; the backup; the installed image, or an empty line.
set -eu
IFS= read -r stage
IFS= read -r backup
IFS= read -r image
mark=/var/lib/lifecycle/files
mkdir -p "${mark%/*}"
printf '%s %s %s\n' "$stage" "$backup" "$image" >"$mark.new"
sync -d "$mark.new"
mv -f "$mark.new" "$mark"
sync -f "$mark"
