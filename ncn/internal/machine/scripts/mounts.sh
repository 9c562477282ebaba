# Lists the mounted file systems, and the entries of fstab. Changes nothing. findmnt escapes blanks as \x20.
#   mounted TARGET DEVICE ROOT UUID TYPE OPTIONS     ROOT is the mounted directory of the file system
#   fstab TARGET SOURCE OPTIONS
set -eu
mounted=$(findmnt -rvno TARGET,SOURCE,FSROOT,UUID,FSTYPE,OPTIONS)
printf '%s\n' "$mounted" | while IFS= read -r line; do
  case $line in *' /dev/'*) printf 'mounted %s\n' "$line" ;; esac
done
{ findmnt --fstab -rno TARGET,SOURCE,OPTIONS || true; } | while IFS= read -r line; do printf 'fstab %s\n' "$line"; done
