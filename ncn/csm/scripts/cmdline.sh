# Prints the command line of the running kernel. Changes nothing.
set -eu
cat /proc/cmdline
