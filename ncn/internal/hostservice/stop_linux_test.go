package hostservice

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// standIns imitates systemctl with the unit app, and an engine with the container c1. A test
// describes the stop with upper-case shell variables. The files in $ROOT hold the state.
const standIns = `
RESULT=success MAIN='1 0' INITIAL=active ENGINE=none SOURCE=$ROOT/db TIMEOUT=null
has_stopped() { [ -e "$ROOT/has-stopped" ]; }
date() { if has_stopped; then echo $((1000 + ${SECONDS:-1})); else echo 1000; fi; }
systemctl() {
	STATE=$INITIAL
	! has_stopped || STATE=inactive
	case $* in
	stop*) touch "$ROOT/has-stopped" ;;
	is-active*) [ $STATE = active ] ;;
	*=ActiveState*docker.service) [ $ENGINE != docker ] || [ "$STATE,${ENDS_DOCKER-}" = inactive,1 ] || echo active ;;
	*=ActiveState*) echo $STATE ;;
	*=Result*) if [ $STATE = active ]; then echo success; else echo $RESULT; fi ;;
	*=ExecMainCode*) echo ${MAIN% *} ;;
	*=ExecMainStatus*) echo ${MAIN#* } ;;
	*=SuccessExitStatus*) echo ${ALLOWED-} ;;
	esac
}
docker() {
	case $* in
	info*) echo "$ROOT" ;;
	ps*) has_stopped || echo c1 ;;
	*.Mounts*) printf '{"StopTimeout":%s}\n%s\n' $TIMEOUT "$SOURCE" ;;
	*.State.ExitCode*) [ -n "${INSPECTED-}" ] && echo $INSPECTED ;;
	events*) [ -z "${EVENT-}" ] || echo $EVENT ;;
	esac
}
podman() { docker "$@"; }
`

// newStoppingMachine returns a machine with standIns, and the database of the unit app.
func newStoppingMachine(t *testing.T, variables string) (machine.Machine, Database) {
	m, root := newLocalMachine(t)
	require.NoError(t, os.MkdirAll(root+"/db/wal", 0o700))
	require.NoError(t, os.MkdirAll(root+"/containers/c1", 0o700))
	require.NoError(t, os.Symlink("db", root+"/link"))
	require.NoError(t, os.Mkdir(root+"/docker", 0o700))
	prelude := strings.Join([]string{
		"ROOT='" + root + "'", standIns, variables,
		`[ $ENGINE != podman ] || mkdir -p "$ROOT/libpod"`,
		`[ -z "${SAVED-}" ] || echo "{\"State\":{\"ExitCode\":$SAVED,\"Health\":{\"Log\":[{\"ExitCode\":1}]}}}" \
			>"$ROOT/containers/c1/config.v2.json"`,
		"set -euf",
	}, "\n")
	m.Exec = localShell{root: root, replace: []string{"set -euf", prelude}}
	return m, Database{Unit: "app", Dir: root + "/db"}
}

func TestStopReportsAnUncleanEnd(t *testing.T) {
	tests := map[string]string{
		"timeout":                    `RESULT=timeout MAIN='2 9'`,
		"exit status 1":              `RESULT=exit-code MAIN='1 1'`,
		"failed ExecStop":            `RESULT=exit-code MAIN='2 15'`,
		"core dump":                  `RESULT=core-dump MAIN='3 11'`,
		"watchdog":                   `RESULT=watchdog MAIN='3 6'`,
		"crash without a core":       `RESULT=signal MAIN='2 6'`,
		"killed container":           `ENGINE=docker INSPECTED=137`,
		"failed container":           `ENGINE=podman INSPECTED=1`,
		"container and its unit":     `ENGINE=podman EVENT=137 RESULT=exit-code MAIN='1 137'`,
		"kill that the unit allows":  `ENGINE=podman EVENT=137 ALLOWED=137`,
		"docker run --rm":            `ENGINE=docker EVENT=137`,
		"killed as Docker ends":      `ENGINE=docker ENDS_DOCKER=1 SAVED=137`,
		"no trace after its timeout": `ENGINE=docker ENDS_DOCKER=1 SECONDS=10`,
		"volume in the directory":    `ENGINE=docker INSPECTED=137 SOURCE=$ROOT/db/wal`,
		"volume above the directory": `ENGINE=docker INSPECTED=137 SOURCE=$ROOT`,
		"volume through a link":      `ENGINE=docker INSPECTED=137 SOURCE=$ROOT/link`,
	}
	for name, variables := range tests {
		t.Run(name, func(t *testing.T) {
			m, db := newStoppingMachine(t, variables)

			first, firstErr := Stop(t.Context(), m, db)
			repeated, repeatedErr := Stop(t.Context(), m, db)
			atStart, startErr := Start(t.Context(), m, []Database{db})

			require.NoError(t, firstErr)
			require.NoError(t, repeatedErr)
			require.NoError(t, startErr)
			require.Equal(t, []string{"app"}, first)
			require.Equal(t, first, repeated)
			require.Equal(t, first, atStart)
		})
	}
}

func TestStopAcceptsACleanEnd(t *testing.T) {
	tests := map[string]string{
		"exit status 0":               ``,
		"exit status 143":             `RESULT=exit-code MAIN='1 143'`,
		"SuccessExitStatus":           `MAIN='1 1'`,
		"oneshot job ends by SIGTERM": `RESULT=signal MAIN='2 15'`,
		"interrupted ExecStartPre":    `RESULT=signal MAIN='0 0'`,
		"failed before":               `INITIAL=failed RESULT=exit-code MAIN='1 1'`,
		"waiting for a restart":       `INITIAL=activating RESULT=exit-code MAIN='1 1'`,
		"container":                   `ENGINE=docker INSPECTED=0`,
		"container exits with 143":    `ENGINE=podman EVENT=143`,
		"status that the unit allows": `ENGINE=podman EVENT=1 ALLOWED='1 2'`,
		"slow as Docker ends":         `ENGINE=docker ENDS_DOCKER=1 SAVED=0 SECONDS=60`,
		"no trace before its timeout": `ENGINE=docker ENDS_DOCKER=1 SECONDS=60 TIMEOUT=120`,
		"no trace and no timeout":     `ENGINE=docker ENDS_DOCKER=1 SECONDS=60 TIMEOUT=-1`,
		"container with other data":   `ENGINE=docker INSPECTED=137 SOURCE=$ROOT/db2`,
		"container that mounts /":     `ENGINE=docker INSPECTED=137 SOURCE=/`,
		"engines that do not run":     `INSPECTED=137`,
	}
	for name, variables := range tests {
		t.Run(name, func(t *testing.T) {
			m, db := newStoppingMachine(t, variables)

			killed, err := Stop(t.Context(), m, db)

			require.NoError(t, err)
			require.Empty(t, killed)
		})
	}
}

// Without the list of its containers, nothing would show that one of them was killed.
func TestStopChangesNothingIfTheContainersCannotBeListed(t *testing.T) {
	m, db := newStoppingMachine(t, `ENGINE=docker; docker() { [ "$1" != ps ]; }`)

	_, err := Stop(t.Context(), m, db)

	require.Error(t, err)
	require.NoFileExists(t, filepath.Dir(db.Dir)+"/has-stopped")
}

// CheckRunning decides whether a service may be waiting for its socket or timer.
func TestCheckUsageIgnoresAServiceThatIsNotRunning(t *testing.T) {
	m, db := newStoppingMachine(t, "INITIAL=inactive")
	db.Usage = WorksInDir

	require.NoError(t, CheckUsage(t.Context(), m, db))
}
