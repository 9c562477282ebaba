# Ends with status 0 if a package has asked for a reboot, and otherwise with 1 (Debian Policy, 9.12).
set -eu
test -e /run/reboot-required
