# Runs scontrol with the arguments on standard input, one per line. Times are printed in UTC.
export TZ=UTC LC_ALL=C SLURM_TIME_FORMAT=standard
set --
while IFS= read -r arg; do set -- "$@" "$arg"; done
scontrol "$@"
