package itest_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const postgresPrograms = "/usr/lib/postgresql/15/bin"

// database has the shell commands that operate a database. They run after databasePrelude.
type database struct {
	pkg, program string

	initialize, start, stop string
	add1000, count          string // both refer to the orders in the database
}

var postgres = database{
	pkg: "postgresql-15", program: postgresPrograms + "/initdb",
	initialize: `as_service initdb --no-sync --wal-segsize 1`,
	start:      `as_service pg_ctl start --log "log$(cat uid)" --options "-F -h '' -k $NODE"`,
	stop:       `as_service pg_ctl stop`,
	add1000: `as_service psql -c 'create table if not exists orders (id int)' \
		-c 'insert into orders select generate_series(1, 1000)'`,
	count: `as_service psql -Atc 'select count(*) from orders'`,
}

var redis = database{
	pkg: "redis-server", program: "redis-server",
	start: `as_service redis-server --port 0 --unixsocket "$NODE/sock" --dir "$NODE/data" \
			--pidfile "$NODE/pid" --daemonize yes
		await sh -c 'redis-cli -s sock ping | grep PONG'`,
	stop:    `pid=$(cat pid); redis-cli -s sock shutdown; await test ! -e "/proc/$pid/cwd"`,
	add1000: `redis-cli -s sock rpush orders $(seq 1000)`,
	count:   `redis-cli -s sock llen orders`,
}

const databasePrelude = `set -e
cd "$NODE"
as_service() { setpriv --reuid "$(cat uid)" --regid "$(cat uid)" --clear-groups "$@"; }
await() { for _ in $(seq 3000); do "$@" && return; sleep 0.05; done; false; }
`

// systemctlStandIn treats every unit as the database.
const systemctlStandIn = "#!/bin/sh\n" + databasePrelude + `case $1 in
start) [ ! -e active ] || exit 0; { %s; } >/dev/null; touch active ;;
stop) [ -e active ] || exit 0; rm active; { %s; } >/dev/null ;;
is-active) test -e active ;;
esac`

// User and group IDs that every Debian system has.
const (
	nobodyID = 65534
	daemonID = 1
)

// databaseNode is a fake worker that runs the real scripts for files and services on a directory of
// this machine. That directory has a real database, which the site backs up and declares.
type databaseNode struct {
	*rig.KubeadmNode
	db  database
	dir string

	newImage     databaseImage // what a rebuild installs
	failOnce     string        // name of a command
	backupFilter string        // shell command that the backup is piped through
}

type databaseImage struct {
	uid          int // of the database's account
	startsAtBoot bool
}

// runWithDatabase runs the test on a node whose database is running, and has 1000 orders.
func runWithDatabase(t *testing.T, db database, test func(*testing.T, *databaseNode)) {
	t.Parallel()
	requireRoot(t)
	findProgram(t, db.program, db.pkg)

	dir, err := os.MkdirTemp("", "node") // the database's account could not enter t.TempDir
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	require.NoError(t, os.Chmod(dir, 0o777))
	require.NoError(t, os.WriteFile(dir+"/systemctl", fmt.Appendf(nil, systemctlStandIn, db.start, db.stop), 0o755))

	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, worker *rig.KubeadmNode) {
		n := &databaseNode{KubeadmNode: worker, db: db, dir: dir}
		n.Site.Exec = databaseRunner{Runner: n.Site.Exec, databaseNode: n}
		n.Site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {n.dataDir()}}
		n.Site.BackupServices = map[string]string{"db": n.dataDir()}
		n.newImage = databaseImage{uid: nobodyID}
		n.AfterStep("boot", func(lifecycle.Event) { n.install(n.newImage) })

		defer n.shell("systemctl stop")
		n.install(databaseImage{uid: nobodyID, startsAtBoot: true})
		n.add1000Orders()
		test(t, n)
	})
}

// runWithEachDatabase is runWithDatabase in a subtest for each database.
func runWithEachDatabase(t *testing.T, test func(*testing.T, *databaseNode)) {
	t.Parallel()
	for _, db := range []database{postgres, redis} {
		t.Run(db.pkg, func(t *testing.T) { runWithDatabase(t, db, test) })
	}
}

func (n *databaseNode) dataDir() string     { return filepath.Join(n.dir, "data") }
func (n *databaseNode) add1000Orders()      { n.shell(n.db.add1000) }
func (n *databaseNode) countOrders() string { return n.shell(n.db.count) }
func (n *databaseNode) stopDatabase()       { n.shell("systemctl stop") }
func (n *databaseNode) restartDatabase()    { n.shell("systemctl stop; systemctl start") }

// install replaces the database with an empty one. The file "installed" dates the installation, so
// later changes must have a later timestamp.
func (n *databaseNode) install(image databaseImage) {
	n.shell(fmt.Sprintf(`systemctl stop
		rm -rf data run
		echo %d >uid
		install -d -m 700 -o %[1]d -g %[1]d data
		%s
		touch installed
		await sh -c 'touch now; test now -nt installed'`, image.uid, n.db.initialize))
	if image.startsAtBoot {
		n.shell("systemctl start")
	}
}

// shell runs a script that must succeed, and returns its output.
func (n *databaseNode) shell(script string) string {
	n.Helper()
	out, err := n.command(databasePrelude + script).CombinedOutput()
	require.NoError(n, err, "%s\n%s", script, out)
	return strings.TrimSpace(string(out))
}

// command hides the test's own cgroup, which would make the database look like a part of a login
// session, or of the service that runs the test.
func (n *databaseNode) command(script string) *exec.Cmd {
	cmd := exec.Command("unshare", "--cgroup", "/bin/sh", "-c", script)
	cmd.Env = append(os.Environ(), "NODE="+n.dir, "PATH="+n.dir+":"+postgresPrograms+":"+os.Getenv("PATH"),
		"PGDATA="+n.dataDir(), "PGHOST="+n.dir, "PGDATABASE=postgres", "PGUSER=nobody")
	return cmd
}

// databaseRunner is the [lifecycle.Runner] of a databaseNode.
type databaseRunner struct {
	lifecycle.Runner // the fake
	*databaseNode
}

func (r databaseRunner) Run(ctx context.Context, host lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	// The default backup paths are left out, because they would be those of this machine.
	onlyData := []string{"1", strings.TrimPrefix(r.dataDir(), "/")}
	switch c.Name {
	case r.failOnce:
		r.failOnce = ""
		return lifecycle.Result{}, lifecycle.Denied.Errorf("permission denied")
	case "ncn.changed-files":
		c.Args = append([]string{r.dir + "/installed"}, onlyData...)
	case "ncn.backup":
		c.Args = onlyData
		if r.backupFilter != "" {
			c.Script = databasePrelude + fmt.Sprintf("{ (%s) || touch failed; } | { %s; }; test ! -e failed",
				c.Script, r.backupFilter)
		}
	case "ncn.restore", "ncn.checksums", "ncn.file-users", "ncn.services":
	default:
		return r.Runner.Run(ctx, host, c)
	}
	return r.runLocally(c)
}

func (r databaseRunner) runLocally(c lifecycle.Command) (lifecycle.Result, error) {
	var stdout, stderr bytes.Buffer
	ownRunDirs := strings.NewReplacer(
		"/run/lifecycle", r.dir+"/run", "/run/docker", r.dir+"/docker", "/run/libpod", r.dir+"/libpod")
	cmd := r.command(ownRunDirs.Replace(c.Script))
	cmd.Stdin = strings.NewReader(strings.Join(c.Args, "\n") + "\n")
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if c.Stdin != nil {
		cmd.Stdin = io.MultiReader(cmd.Stdin, c.Stdin)
	}
	if c.Stdout != nil {
		cmd.Stdout = c.Stdout
	}

	if err := cmd.Run(); err != nil {
		status := cmd.ProcessState.ExitCode()
		return lifecycle.Result{}, &lifecycle.ExitError{Command: c.Name, Status: status, Stderr: stderr.String()}
	}
	return lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}, nil
}
