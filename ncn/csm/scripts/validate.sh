# Runs a suite of goss tests on this node, and prints what became of each as JSON. Argument: the suite's name. Then, on a
# line of its own, the password of the switches' administrator, which a test of some suites wants; an empty line is none.
# Fails with 69 when goss or the suites are not installed, and with 66 when only this suite is missing.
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
# Without TARGET_NCN, the test of the switches wants the BGP sessions of all workers.
node=$(hostname)
# The health checks expect these too, which their server would set (csm-testing, start-goss-servers.sh).
KUBECONFIG=/etc/kubernetes/admin.conf HOSTNAME=$node
export KUBECONFIG HOSTNAME
# From CSM 1.3 on, a function for bash adds the nodes' names to a copy of the variables, as the health checks' server
# does. It tries for ever if it finds no names.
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
# A test of CSM 1.6 overwrites and removes ./tmp_file, which must not be a file of root's.
[ ! -d /run ] || cd /run
set -- goss -g "$file" --vars="$vars" validate --format json
# goss ends with 1 when tests failed, and then has said which.
status=0
if [ -n "$password" ]; then
  GOSS_BASE=$base TARGET_NCN=$node SW_ADMIN_PASSWORD=$password "$@" </dev/null || status=$?
else
  GOSS_BASE=$base TARGET_NCN=$node "$@" </dev/null || status=$?
fi
[ "$status" -le 1 ] || exit "$status"
