package clustertest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// The other tests of the scripts for host services have a stand-in for systemctl. This one runs
// them under the real systemd, with the units of testdata/units.txtar.
func (c *cluster) runServiceScripts(t *testing.T) {
	c.runNcnctl(t, "nodes") // the audit log must have a request, even if this scenario runs alone
	h := c.newSystemdHost(t)

	tests := []struct {
		name string
		run  func(*testing.T)
	}{
		{"stock services", h.ignoreStockServices},
		{"stop and start", h.stopAndStartEachKindOfUnit},
		{"socket without a client", h.restartOnlyTheSocket},
		{"starting", h.stopUnitsThatAreStarting},
		{"not running", h.leaveUnitsThatDoNotRun},
		{"killed", h.reportUnitsThatTheStopKills},
		{"earlier timeout", h.ignoreEarlierTimeouts},
		{"start limit", h.startUnitThatFailedWithoutItsFiles},
		{"directories", h.describeMountPointAndLink},
	}
	for _, test := range tests {
		t.Run(test.name, test.run)
	}
}

func (h systemdHost) ignoreStockServices(t *testing.T) {
	paths := []string{"/etc", "/home", "/opt", "/root", "/srv", "/usr/local"}
	h.shell(t, "cd /srv && nohup sleep 600 >login.out 2>&1 & echo $! >/run/login.pid")
	defer h.shell(t, "kill $(cat /run/login.pid)")
	h.shell(t, "systemd-run --unit cron --service-type exec --working-directory /root sleep infinity")
	defer h.shell(t, "systemctl stop cron")

	require.Empty(t, h.listUsers(t, paths...))
	require.Contains(t, h.listUsers(t, "/var/log"), "kubelet.service /var/log/kubelet.log", "a true alarm")
}

func (h systemdHost) stopAndStartEachKindOfUnit(t *testing.T) {
	tests := []struct {
		name, declared string
		user           string // the unit that works in the directory
		active         string // in the order in which they are started
	}{
		{"umbrella", "umbrella", "umbrella@a.service", "umbrella@a umbrella"},
		{"stopped umbrella", "umbrella", "umbrella@a.service", "umbrella@a"},
		{"instance", "umbrella@a", "umbrella@a.service", "umbrella@a"},
		{"escaped instance", "umbrella", `umbrella@a\x2db.service`, `'umbrella@a\x2db' umbrella`},
		{"socket", "on-socket", "on-socket.service", "on-socket.socket on-socket"},
		{"timer", "on-timer", "on-timer.service", "on-timer.timer on-timer"},
		{"path", "on-path", "on-path.service", "on-path.path on-path"},
		{"sandbox that always restarts", "sandboxed", "sandboxed.service", "sandboxed"},
		{"alias", "alias", "sandboxed.service", "sandboxed"},
		{"unit that requires it", "sandboxed", "sandboxed.service", "sandboxed client"},
		{"timer of a unit that wants it", "sandboxed", "sandboxed.service", "sandboxed dump.timer"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			h.startUnits(t, test.active)
			h.waitFor(t, "the service's process", func() bool { return len(h.listUsers(t, "/srv/db")) > 0 })
			require.Equal(t, []string{test.user + " /srv/db/"}, h.listUsers(t, "/srv/db"))
			require.Contains(t, h.status(t, test.declared), "affects "+test.user+"\n")

			h.runServices(t, "stop", test.declared, "/srv/db")

			require.Equal(t, "inactive", h.listStates(t, test.active))
			require.Empty(t, h.listUsers(t, "/srv/db"))
			require.Contains(t, h.status(t, test.declared), "unit "+test.user+" suspended\n")

			h.runServices(t, "stop", test.declared, "/srv/db") // a continued job repeats the step
			h.runServices(t, "start", "")

			require.Equal(t, "active", h.listStates(t, test.active))
			require.Contains(t, h.status(t, test.declared), "unit "+test.user+" running ")
		})
	}
}

func (h systemdHost) restartOnlyTheSocket(t *testing.T) {
	h.startUnits(t, "on-socket.socket")
	require.Contains(t, h.status(t, "on-socket"), "unit on-socket.service idle\n")

	h.runServices(t, "stop", "on-socket", "/srv/db")
	require.Equal(t, "inactive", h.listStates(t, "on-socket.socket"))
	h.runServices(t, "start", "")

	require.Equal(t, "active", h.listStates(t, "on-socket.socket"))
	require.Equal(t, "inactive", h.listStates(t, "on-socket"))
}

// A restore can begin while the new system is still booting.
func (h systemdHost) stopUnitsThatAreStarting(t *testing.T) {
	defer h.shell(t, "systemctl stop slow queued")
	h.shell(t, "systemctl start --no-block slow queued")
	require.Contains(t, h.status(t, "slow"), "unit slow.service changing\n")
	require.Contains(t, h.status(t, "queued"), "unit queued.service changing\n")

	h.runServices(t, "stop", "queued", "/srv/db")
	h.runServices(t, "stop", "slow", "/srv/db")

	require.Empty(t, h.shell(t, "systemctl list-jobs --no-legend slow.service queued.service"))

	h.shell(t, "touch /run/ready")
	h.runServices(t, "start", "")

	require.Equal(t, "active", h.listStates(t, "slow queued"))
}

func (h systemdHost) leaveUnitsThatDoNotRun(t *testing.T) {
	h.shell(t, "systemctl mask --runtime masked; ! systemd-run --wait --unit crashed false")
	defer h.shell(t, "systemctl reset-failed crashed")

	tests := map[string]string{
		"enabled": "sandboxed", "failed": "crashed", "masked": "masked", "missing": "missing",
	}
	for name, unit := range tests {
		t.Run(name, func(t *testing.T) {
			state := h.listStates(t, unit)

			h.runServices(t, "stop", unit, "/srv/db")
			h.runServices(t, "start", "")

			require.Equal(t, state, h.listStates(t, unit))
			if name == "missing" {
				require.NotContains(t, h.status(t, unit), "unit ")
			} else {
				require.Contains(t, h.status(t, unit), "unit "+unit+".service stopped\n")
			}
		})
	}
}

func (h systemdHost) reportUnitsThatTheStopKills(t *testing.T) {
	for name, unit := range map[string]string{"timeout": "stuck@true", "failed ExecStop": "stuck@false"} {
		t.Run(name, func(t *testing.T) {
			t.Cleanup(func() { h.shell(t, "systemctl reset-failed "+unit) })
			h.startUnits(t, unit+" umbrella")

			first := h.runServices(t, "stop", "umbrella", "/srv/db")
			repeated := h.runServices(t, "stop", "umbrella", "/srv/db")
			h.runServices(t, "start", "")

			require.Equal(t, "killed "+unit+".service\n", first)
			require.Equal(t, first, repeated)
			require.Equal(t, "active", h.listStates(t, unit))
		})
	}
}

func (h systemdHost) ignoreEarlierTimeouts(t *testing.T) {
	defer h.shell(t, "systemctl reset-failed stuck@true && rm -r /run/lifecycle/stopped")
	h.shell(t, "systemctl start stuck@true && systemctl stop stuck@true && systemctl start --no-block never-ready")
	h.waitFor(t, "the start to time out", func() bool {
		return h.shell(t, "systemctl show --value --property SubState never-ready") == "auto-restart"
	})

	require.Empty(t, h.runServices(t, "stop", "umbrella", "/srv/db"))
}

func (h systemdHost) startUnitThatFailedWithoutItsFiles(t *testing.T) {
	defer h.shell(t, "systemctl stop picky")
	h.shell(t, "! systemctl start picky")
	h.runServices(t, "stop", "picky", "/srv/db")
	h.shell(t, "touch /srv/db/restored")

	h.runServices(t, "start", "missing.service picky.service")

	require.Equal(t, "active", h.listStates(t, "picky"))
}

func (h systemdHost) describeMountPointAndLink(t *testing.T) {
	h.shell(t, "mount --bind /srv/db /srv/db && ln -s db /srv/link && ln -s /srv /parent")
	defer h.shell(t, "umount --lazy /srv/db")
	h.startUnits(t, "sandboxed")

	require.Contains(t, h.status(t, "sandboxed"), "\nmount /srv/db\n")
	require.Contains(t, h.runServices(t, "status", "sandboxed", "/srv/link"), "\nlink\n")
	require.Equal(t, []string{"sandboxed.service /parent/db/"}, h.listUsers(t, "/parent/db"))
	require.Empty(t, h.listUsers(t, "/srv/link"), "a backup of this path holds only the link")
}

// systemdHost is a guest on which the test runs scripts as ncnctl does, with sudo.
type systemdHost struct {
	*cluster
	root *sshrun.Runner
}

func (c *cluster) newSystemdHost(t *testing.T) systemdHost {
	h := systemdHost{c, sshrun.New(sshrun.Config{
		User: "ops", Sudo: true, KeyFile: c.filePath("id"), KnownHosts: c.filePath("known_hosts"), Timeout: time.Minute,
	})}
	t.Cleanup(func() { h.root.Close() })

	h.run(t, lifecycle.Command{
		Name: "test", Stdin: strings.NewReader(readFile(t, "testdata/units.txtar")),
		Script: `awk '/^-- / { file = "/run/systemd/system/" $2; next } file { print >file }'`,
	})
	h.shell(t, "install -d -o daemon /srv/db && touch /srv/db/table && systemctl enable --runtime sandboxed")
	return h
}

func (h systemdHost) run(t *testing.T, cmd lifecycle.Command) string {
	t.Helper()
	out, err := h.root.Run(h.ctx, h.guests[0].Node, cmd)
	require.NoError(t, err, "%s %q", cmd.Name, cmd.Args)
	return string(out.Stdout)
}

func (h systemdHost) shell(t *testing.T, script string) string {
	t.Helper()
	return strings.TrimSpace(h.run(t, lifecycle.Command{Name: "test", Script: script}))
}

func (h systemdHost) runScript(t *testing.T, name string, args ...string) string {
	t.Helper()
	return h.run(t, lifecycle.Command{Name: name, Script: ncn.Scripts()[name], Args: args})
}

func (h systemdHost) runServices(t *testing.T, args ...string) string {
	t.Helper()
	return h.runScript(t, "ncn.services", args...)
}

func (h systemdHost) status(t *testing.T, unit string) string {
	return h.runServices(t, "status", unit, "/srv/db")
}

// listUsers returns a unit and a path for each use of the paths.
func (h systemdHost) listUsers(t *testing.T, paths ...string) (uses []string) {
	listing := h.runScript(t, "ncn.file-users", append([]string{fmt.Sprint(len(paths))}, paths...)...)
	for _, match := range regexp.MustCompile(`(?m)^\d+ (.*)$`).FindAllStringSubmatch(listing, -1) {
		uses = append(uses, match[1])
	}
	return uses
}

// startUnits starts the units one after another, and stops them at the end of the test.
func (h systemdHost) startUnits(t *testing.T, units string) {
	t.Cleanup(func() { h.shell(t, "systemctl stop "+units+" && rm -rf /run/lifecycle/stopped") })
	h.shell(t, "set -e; for unit in "+units+`; do systemctl start "$unit"; done`)
}

// listStates returns the distinct states of the units.
func (h systemdHost) listStates(t *testing.T, units string) string {
	return h.shell(t, "systemctl is-active "+units+" | sort -u")
}
