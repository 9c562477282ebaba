# Runs a goss test suite on this node, and prints the results as JSON.
# Argument: the suite's name. The next line is the switch administrator's password, which some suites need, or empty.
# Exits with 69 if goss or the suites are not installed, and with 66 if only this suite is missing.
set -eu
IFS= read -r suite
IFS= read -r password || password=
case $suite in
'' | -* | *[!A-Za-z0-9._-]*)
  printf 'not the name of a suite\n' >&2
  exit 64
  ;;
esac
base=/opt/cray/tests/install/ncn
file=$base/suites/$suite.yaml
if ! command -v goss >/dev/null 2>&1; then
  printf 'goss is not installed\n' >&2
  exit 69
fi
if ! [ -e "$file" ]; then
  printf '%s is not there\n' "$file" >&2
  if [ -e "$base/suites/ncn-healthcheck-master.yaml" ]; then # one package has the suites of all roles
    exit 66
  fi
  exit 69
fi
# Without TARGET_NCN, the switch test requires the BGP sessions of all workers.
node=$(hostname)
# The health checks also expect these variables, which their server would set (csm-testing, start-goss-servers.sh).
KUBECONFIG=/etc/kubernetes/admin.conf HOSTNAME=$node
export KUBECONFIG HOSTNAME
# Since CSM 1.3, the health check server calls a bash function that adds the node names to a copy of the variables. Do
# the same, with a timeout, because the function retries forever if it finds no names.
vars=$base/vars/variables-ncn.yaml
library=$base/automated/run-ncn-tests.sh
case $suite in
ncn-healthcheck-*)
  if [ -f "$library" ] && grep -q create_goss_variable_file "$library"; then
    if ! vars=$(GOSS_BASE=$base timeout 300 bash -c '. "$1" >&2; create_goss_variable_file' bash "$library" </dev/null); then
      printf 'create_goss_variable_file of %s has failed\n' "$library" >&2
      exit 70
    fi
    trap 'rm -f -- "$vars"' EXIT
  fi
  ;;
esac
# A CSM 1.6 test overwrites and removes ./tmp_file, so do not run in root's home directory.
[ ! -d /run ] || cd /run
set -- goss -g "$file" --vars="$vars" validate --format json
# goss exits with 1 if tests failed. That is not an error here, because its output lists them.
status=0
if [ -n "$password" ]; then
  GOSS_BASE=$base TARGET_NCN=$node SW_ADMIN_PASSWORD=$password "$@" </dev/null || status=$?
else
  GOSS_BASE=$base TARGET_NCN=$node "$@" </dev/null || status=$?
fi
[ "$status" -le 1 ] || exit "$status"
