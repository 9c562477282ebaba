# Exits with 0 if a package has requested a reboot, and with 1 otherwise (Debian Policy, 9.12).
set -eu
test -e /run/reboot-required
