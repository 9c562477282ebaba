//go:build linux

package clustertest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

const (
	// Debian's /usr/bin/psql is a Perl program, which is slow without KVM.
	psql = "setpriv --reuid postgres /usr/lib/postgresql/15/bin/psql --quiet --no-align --tuples-only --command "

	dumps   = "/var/backups/postgresql"
	dumpAll = "cd / && setpriv --reuid postgres /usr/lib/postgresql/15/bin/pg_dumpall --file " + dumps + "/all.sql"

	// listInvocations prints IDs that change whenever a database starts.
	listInvocations = "systemctl show --value --property InvocationID postgresql@15-main redis-server"
	listAccounts    = "id postgres && id redis"
)

// The worker runs PostgreSQL and Redis outside Kubernetes, as Debian's packages set them up. Its
// new system starts both at boot with empty databases, and gives their accounts other IDs.
func TestDatabases(t *testing.T) {
	l := &databaseLab{netbootLab: startNetbootLab(t, *extraImages)}
	const paths = "/etc/site, /etc/postgresql, /etc/redis, /var/lib/postgresql, /var/lib/redis, " + dumps
	const services = "  services: {postgresql: /var/lib/postgresql, redis-server: /var/lib/redis}\n"
	undeclared := strings.Replace(readFile(t, "testdata/reinstall-site.yaml"), "/etc/site", paths, 1)
	l.writeFile(t, "undeclared.yaml", undeclared)
	declared := strings.Replace(undeclared, "archive:\n", "archive:\n"+services, 1)
	l.setUpSite(t, declared+readCodeBlock(t, "../../../docs/guides/backups.md", "actions:"))
	l.fillDatabases(t)

	runOrStop(t, "undeclared", l.refuseUndeclaredDatabases)
	runOrStop(t, "backup", l.backUpRunningDatabases)
	runOrStop(t, "rebuild", l.rebuildWhileOrdersArrive)
	runOrStop(t, "dumps", l.replaceRestoredDump)
	runOrStop(t, "restart", l.restartRestoredDatabases)
}

// databaseLab is a lab whose worker stores numbered orders, each as a row and as a key.
type databaseLab struct {
	*netbootLab
	orders int // the last order that both databases have acknowledged
}

func (l *databaseLab) refuseUndeclaredDatabases(t *testing.T) {
	old := l.prepareWorker(t)
	invocations := l.runOn(t, *l.n1, listInvocations)

	refusal := l.waitForFailure(t, l.startNcnctl(t, rebuild+" --site undeclared.yaml"))

	require.Contains(t, refusal, "archive.services")
	require.Regexp(t, `postgresql\S*: /var/lib/postgresql`, refusal)
	require.Regexp(t, `redis-server\S*: /var/lib/redis`, refusal)
	require.Equal(t, old.pod, l.waitForPod(t), "the worker was drained")
	require.Equal(t, old.boots, l.n1.countBoots(t))
	require.Equal(t, invocations, l.runOn(t, *l.n1, listInvocations), "a database was stopped")
	l.requireInService(t)
}

func (l *databaseLab) backUpRunningDatabases(t *testing.T) {
	invocations := l.runOn(t, *l.n1, listInvocations)

	l.runNcnctl(t, "backup n1")

	require.Equal(t, invocations, l.runOn(t, *l.n1, listInvocations), "a database was stopped")
	l.requireAllOrders(t)
}

// Orders arrive from the cordon until a database stops. Redis has the last ones only in memory: by
// default it waits for 100 changes, or for an hour.
func (l *databaseLab) rebuildWhileOrdersArrive(t *testing.T) {
	old := l.prepareWorker(t)
	oldAccounts := l.runOn(t, *l.n1, listAccounts)
	require.NoError(t, l.addOrder())
	require.NotContains(t, l.runOn(t, *l.n1, "redis-cli info persistence"), "rdb_changes_since_last_save:0")

	p := l.startNcnctl(t, rebuild)
	l.waitFor(t, "the cordon", func() bool { return p.hasEnded() || l.readNode(t).Unschedulable })
	l.waitFor(t, "a database to stop", func() bool { return p.hasEnded() || l.addOrder() != nil })
	l.waitForSuccess(t, p)

	l.connect(t)
	l.requireAllOrders(t)
	l.requireReinstalled(t, old)
	require.NotEqual(t, oldAccounts, l.runOn(t, *l.n1, listAccounts))
	l.runNcnctl(t, "rebuild n1 --dry-run") // the new image's empty databases may be erased without consent
}

// The restored dump belongs to the old ID of postgres until the guide's action changes its owner.
func (l *databaseLab) replaceRestoredDump(t *testing.T) {
	l.runOnce(t, *l.n1, "grep -q 'COPY public.orders' "+dumps+"/all.sql", "")

	l.runOnce(t, *l.n1, dumpAll, "")
}

// A database that cannot write to its restored files would lose the new order.
func (l *databaseLab) restartRestoredDatabases(t *testing.T) {
	boots := l.n1.countBoots(t)
	require.NoError(t, l.addOrder())

	l.runNcnctl(t, "reboot n1 --confirm n1")

	require.Equal(t, boots+1, l.n1.countBoots(t))
	l.waitForBootToFinish(t)
	l.requireAllOrders(t)
}

func (l *databaseLab) fillDatabases(t *testing.T) {
	l.waitForBootToFinish(t)
	l.changeWorker(t, psql+"'create table orders as select generate_series(1, 1000) as id'")
	l.changeWorker(t, "redis-cli -e mset $(seq 1000 | sed 's/.*/& ordered/') && redis-cli -e save")
	l.changeWorker(t, "install -d -o postgres -g postgres -m 700 "+dumps+" && "+dumpAll)
	l.orders = 1000
}

func (l *databaseLab) waitForBootToFinish(t *testing.T) {
	l.runOn(t, *l.n1, "systemctl is-system-running --wait || true")
}

func (l *databaseLab) addOrder() error {
	script := fmt.Sprintf(psql+"'insert into orders values (%d)' && redis-cli -e set %[1]d ordered", l.orders+1)
	if _, err := l.ssh.Run(l.ctx, l.n1.Node, lifecycle.Command{Name: "test", Script: script}); err != nil {
		return err
	}
	l.orders++
	return nil
}

// requireAllOrders does not wait for the databases to start.
func (l *databaseLab) requireAllOrders(t *testing.T) {
	countRows := fmt.Sprintf(psql+"'select count(distinct id) from orders where id <= %d'", l.orders)
	countKeys := fmt.Sprintf("redis-cli -e exists $(seq %d)", l.orders)
	require.Equal(t, fmt.Sprintln(l.orders), l.runOnce(t, *l.n1, countRows, ""), "rows in PostgreSQL")
	require.Equal(t, fmt.Sprintln(l.orders), l.runOnce(t, *l.n1, countKeys, ""), "keys in Redis")
}
