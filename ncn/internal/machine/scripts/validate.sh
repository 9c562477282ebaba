# Runs a suite of goss tests on this node, and prints what became of each as JSON. Argument: the suite's name. Then, on a
# line of its own, the password of the switches' administrator, which a test of some suites wants; an empty line is none.
# Fails with 69 when goss or the suite is not installed. Changes nothing.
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
  exit 69
fi
set -- goss -g "$file" --vars="$base/vars/variables-ncn.yaml" validate --format json
# Without TARGET_NCN, the test of the switches wants the BGP sessions of all workers.
node=$(hostname)
# goss ends with 1 when tests failed, and then has said which.
status=0
if [ -n "$password" ]; then
  GOSS_BASE=$base TARGET_NCN=$node SW_ADMIN_PASSWORD=$password "$@" </dev/null || status=$?
else
  GOSS_BASE=$base TARGET_NCN=$node "$@" </dev/null || status=$?
fi
[ "$status" -le 1 ] || exit "$status"
