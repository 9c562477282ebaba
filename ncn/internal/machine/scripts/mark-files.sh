# Records how far this installation has got its files back. The next installation erases the mark.
# Arguments: restoring, returning or restored; the backup.
set -eu
IFS= read -r stage
IFS= read -r backup
mark=/var/lib/lifecycle/files
mkdir -p "${mark%/*}"
printf '%s %s\n' "$stage" "$backup" >"$mark.new"
sync "$mark.new"
mv -f "$mark.new" "$mark"
sync "${mark%/*}" /var/lib
