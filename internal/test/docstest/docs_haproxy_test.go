package docstest_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// socat stands in for the admin socket of HAProxy 2.2.9, whose "show stat" has no column uweight.
// The replies follow its src/stats.c and src/server.c, with fewer columns. The file BACKEND/SERVER
// holds a server's weight and its other columns. A file such as "get weight" replaces that reply.
const socat = `#!/bin/sh
cd "$(dirname "$0")"
read -r verb object argument value
[ ! -e "$verb $object" ] || exec cat "$verb $object"
case "$verb $object" in
  'show stat')
    echo '# pxname,svname,weight,qcur,scur,status,act,tracked,last_chk,addr,'
    for s in */*; do IFS= read -r row <$s; echo "${s%/*},${s#*/},$row"; done ;;
  'show servers')
    printf '1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state srv_uweight srv_iweight\n'
    for s in $value/*; do IFS=, read -r weight _ <$s; echo "4 $value 1 ${s#*/} 192.0.2.1 2 0 $weight 1"; done ;;
  'get weight') IFS=, read -r weight _ <$argument; echo "$weight (initial 1)" ;;
  'set weight') IFS=, read -r _ rest <$argument; echo "$value,$rest" >$argument ;;
esac
echo
`

// poolServer is a server in HAProxy. By default, it is UP, and has an address of its own.
type poolServer struct {
	id, status, tracks, host string
	connections              int
}

// pool runs the example's haproxy-pool against [socat]. Every server starts with the weight 5.
type pool struct{ socketDir, stateDir string }

func newPool(t *testing.T, servers ...poolServer) pool {
	if _, err := exec.LookPath("flock"); err != nil {
		t.Skipf("SKIPPED the HAProxy script: %v", err)
	}
	p := pool{t.TempDir(), t.TempDir()}
	p.write(t, "socat", socat)
	for i, s := range servers {
		p.write(t, s.id, fmt.Sprintf("5,0,%d,%s,1,%s,\"OK, \"\"%d\"\", thanks\",%s:%d,\n", s.connections,
			cmp.Or(s.status, "UP"), s.tracks, i, cmp.Or(s.host, fmt.Sprint("192.0.2.", 100+i)), 8000+i))
	}
	return p
}

func (p pool) write(t *testing.T, name, text string) {
	path := filepath.Join(p.socketDir, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o700))
}

func (p pool) run(t *testing.T, args string) error {
	script, err := os.ReadFile(root + "examples/patch-run/haproxy-pool")
	require.NoError(t, err)
	text := strings.ReplaceAll(string(script), "/var/lib/haproxy-pool", `"$STATE"`)

	cmd := exec.CommandContext(t.Context(), "bash", "-c", text, "haproxy-pool")
	cmd.Args = append(cmd.Args, strings.Fields(args)...)
	cmd.Env = []string{"PATH=" + p.socketDir + ":" + os.Getenv("PATH"), "STATE=" + p.stateDir}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// listChanged returns ID=WEIGHT for each server that does not have its original weight.
func (p pool) listChanged(t *testing.T) (changed []string) {
	paths, err := filepath.Glob(p.socketDir + "/*/*")
	require.NoError(t, err)
	for _, path := range paths {
		row, err := os.ReadFile(path)
		require.NoError(t, err)
		if weight, _, _ := strings.Cut(string(row), ","); weight != "5" {
			changed = append(changed, strings.TrimPrefix(path, p.socketDir+"/")+"="+weight)
		}
	}
	return changed
}

func TestServerRejoinsAnOldHAProxy(t *testing.T) {
	p := newPool(t, poolServer{id: "web/web1"}, poolServer{id: "web/web2"})

	require.NoError(t, p.run(t, "leave web web1"))

	require.Equal(t, []string{"web/web1=0"}, p.listChanged(t))
	require.NoError(t, p.run(t, "is-idle web web1"))

	require.NoError(t, p.run(t, "join web web1"))

	require.Empty(t, p.listChanged(t))
}

func TestLastServerStaysInAnOldHAProxy(t *testing.T) {
	p := newPool(t, poolServer{id: "web/web1"}, poolServer{id: "web/web2"})
	require.NoError(t, p.run(t, "leave web web1"))

	err := p.run(t, "leave web web2")

	require.ErrorContains(t, err, "is the last healthy server")
	require.Equal(t, []string{"web/web1=0"}, p.listChanged(t))
}

func TestServerInInheritedMaintenanceDoesNotHaltTheJob(t *testing.T) {
	p := newPool(t,
		poolServer{id: "checks/app1", status: "MAINT"},
		poolServer{id: "app/app1", status: "MAINT (via checks/app1)", tracks: "checks/app1"})

	for _, command := range []string{"can-leave", "leave", "is-idle", "join", "is-up"} {
		require.NoError(t, p.run(t, command+" app app1"), command)
	}
}

// The statuses are those of src/stats-proxy.c in HAProxy 3.6-dev2. Version 2.2 has the same ones.
func TestPoolScriptKnowsEveryStatus(t *testing.T) {
	tests := []struct {
		status               string
		isUp, canLeaveIfLast bool
	}{
		{"UP", true, false},
		{"UP 1/2", false, false},
		{"no check", false, false},
		{"MAINT", true, true},
		{"MAINT (via checks/web1)", true, true},
		{"DRAIN", true, true},
		{"DRAIN 1/2", true, true},
		{"DRAIN (agent)", true, true},
		{"MAINT (resolution)", false, true}, // DNS has lost the host, which no operator has asked for
		{"NOLB", false, true},
		{"NOLB 1/2", false, true},
		{"DOWN", false, true},
		{"DOWN 1/2", false, true},
		{"DOWN (agent)", false, true},
		{"SOMETHING NEW", false, false},
	}
	for _, test := range tests {
		t.Run(test.status, func(t *testing.T) {
			p := newPool(t, poolServer{id: "web/web1", status: test.status}, poolServer{id: "web/web2", status: "DOWN"})

			upErr, leaveErr := p.run(t, "is-up web web1"), p.run(t, "can-leave web web1")

			require.Equal(t, test.isUp, upErr == nil, "is-up: %v", upErr)
			require.Equal(t, test.canLeaveIfLast, leaveErr == nil, "can-leave: %v", leaveErr)
		})
	}
}

func TestHostLeavesTheBackendsThatTrackIt(t *testing.T) {
	p := newPool(t,
		poolServer{id: "web/web1", host: "192.0.2.1"},
		poolServer{id: "web/web2"},
		poolServer{id: "api/web1", tracks: "web/web1"},
		poolServer{id: "api/web2", tracks: "web/web2"},
		poolServer{id: "chain/a", tracks: "api/web1", host: "192.0.2.1", connections: 2},
		poolServer{id: "chain/other-host", tracks: "api/web1"},
		poolServer{id: "alone/web1", tracks: "web/web1"})

	require.NoError(t, p.run(t, "leave web web1"))

	require.Equal(t, []string{"api/web1=0", "chain/a=0", "web/web1=0"}, p.listChanged(t))
	require.ErrorContains(t, p.run(t, "is-idle web web1"), "chain/a: has weight 0 and 2 connections")
	state, err := os.ReadFile(filepath.Join(p.stateDir, "api.state"))
	require.NoError(t, err)
	require.Equal(t, "1\n4 api 1 web1 192.0.2.1 2 0 0 1\n", string(state))

	require.NoError(t, p.run(t, "join web web1"))

	require.Empty(t, p.listChanged(t))
}

func TestLastServerOfATrackingBackendStays(t *testing.T) {
	p := newPool(t,
		poolServer{id: "web/web1"},
		poolServer{id: "web/web2"},
		poolServer{id: "api/web1", tracks: "web/web1"},
		poolServer{id: "api/web2", tracks: "web/web2", status: "MAINT"})

	err := p.run(t, "leave web web1")

	require.ErrorContains(t, err, "api/web1: is the last healthy server")
	require.Empty(t, p.listChanged(t))
}

func TestPoolScriptRejectsUnexpectedReplies(t *testing.T) {
	tests := []struct{ name, request, reply string }{
		{"no statistics", "show stat", ""},
		{"error for statistics", "show stat", "Permission denied\n"},
		{"missing column", "show stat", "# pxname,svname,status,weight,act,\nweb,web1,UP,5,1,\nweb,web2,UP,5,1,\n"},
		{"truncated row", "show stat", "# pxname,svname,qcur,scur,status,weight,act,\nweb,web1,0,0,UP,5,1,\nweb,w"},
		{"no weight", "get weight", ""},
		{"error for the weight", "get weight", "No such server.\n"},
		{"new state format", "show servers", "2\n# be_id\n"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			p := newPool(t, poolServer{id: "web/web1"}, poolServer{id: "web/web2"})
			p.write(t, test.request, test.reply)

			err := p.run(t, "leave web web1")

			require.ErrorContains(t, err, "unexpected reply to "+test.request)
			require.Empty(t, p.listChanged(t))
		})
	}
}
