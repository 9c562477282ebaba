package clustertest

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

const (
	podmanDir = "/opt/db"

	// podmanDatabase runs the commands in its argument when it is asked to stop. It waits for a
	// child, because the shell runs a trap only between commands.
	podmanDatabase = `trap "$1" TERM; : >/data/ready; while :; do /bin/busybox sleep 600 & wait; done`
	podmanOptions  = "--cgroups=disabled --network=none --stop-timeout=%d --volume=" + podmanDir + ":/data"
	podmanCommand  = "localhost/busybox /bin/busybox sh /data/db.sh"

	// With Quadlet, the unit's main process passes on the container's exit status.
	quadletUnit = "[Container]\nImage=localhost/busybox\nCgroupsMode=disabled\nNetwork=none\nStopTimeout=%d\n" +
		"Volume=" + podmanDir + ":/data\nExec=/bin/busybox sh /data/db.sh\n"
	// These units succeed, however their containers end.
	oneshotUnit = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=podman stop db\n"
	keptUnit    = oneshotUnit + "ExecStart=podman run -d --name=db --replace " + podmanOptions + " " + podmanCommand
	removedUnit = oneshotUnit + "ExecStart=podman run -d --name=db --rm " + podmanOptions + " " + podmanCommand
)

// TestPodman rebuilds a fake worker whose services are those of a real host with Podman.
func TestPodman(t *testing.T) {
	h := startPodmanHost(t)

	units := []struct{ name, file, text string }{
		{"Quadlet", "/etc/containers/systemd/db.container", quadletUnit},
		{"detached", "/etc/systemd/system/db.service", keptUnit},
		{"detached with --rm", "/etc/systemd/system/db.service", removedUnit},
	}
	endings := []struct {
		name, onStop string
		timeout      int
		isClean      bool
	}{
		{name: "killed", onStop: ":", timeout: 1},
		{name: "fails", onStop: "exit 1", timeout: 60},
		{name: "stops in time", onStop: "exit 0", timeout: 60, isClean: true},
		{name: "exits with 143", onStop: "exit 143", timeout: 60, isClean: true},
	}
	for _, unit := range units {
		for _, ending := range endings {
			t.Run(unit.name+" "+ending.name, func(t *testing.T) {
				h.startDatabase(t, unit.file, fmt.Sprintf(unit.text, ending.timeout), ending.onStop)

				h.runWithWorker(t, func(t *testing.T, n *rig.KubeadmNode) {
					err := n.Rebuild()

					if ending.isClean {
						require.NoError(t, err)
						n.RequireInService(rig.ReinstalledOnce)
					} else {
						require.ErrorContains(t, err, "db.service was killed or failed while it was stopping")
						n.RequireInService(rig.NeverReinstalled)
					}
				})
				require.Equal(t, "active", h.listStates(t, "db"))
			})
		}
	}

	t.Run("the container does not return", func(t *testing.T) {
		const file = "/etc/systemd/system/db.service"
		h.startDatabase(t, file, fmt.Sprintf(keptUnit, 60), "exit 0")
		h.shell(t, "sed -i 's|^ExecStart=.*|ExecStart=true|' "+file+" && systemctl daemon-reload")

		h.runWithWorker(t, func(t *testing.T, n *rig.KubeadmNode) {
			err := n.Rebuild()

			rig.RequireFailedCheck(t, err, "host-services")
			require.ErrorContains(t, err, "no longer uses its data in "+podmanDir)
		})
	})
}

type podmanHost struct{ systemdHost }

func startPodmanHost(t *testing.T) podmanHost {
	c := newCluster(t, "podman")
	script, err := filepath.Abs("worker.sh")
	require.NoError(t, err)
	private, public := newSSHKey(t)
	g := newGuest(1, " running in system mode ")
	c.writeFile(t, "id", private)
	c.writeFile(t, "known_hosts", c.installContainer(t, g, 1, public))
	g.machine = c.startProcess(t, script, g.Name)
	c.guests = []guest{g}
	c.connectAsOps(t)
	c.runOn(t, g, "sudo systemctl is-system-running --wait || true")

	h := podmanHost{systemdHost{c, sshrun.New(sshrun.Config{
		User: "ops", Sudo: true, KeyFile: c.filePath("id"), KnownHosts: c.filePath("known_hosts"), Timeout: time.Minute,
	})}}
	t.Cleanup(func() { h.root.Close() })
	h.shell(t, "podman import /usr/share/busybox.tar localhost/busybox")
	return h
}

// startDatabase installs and starts the unit db, until the end of the test.
func (h podmanHost) startDatabase(t *testing.T, file, unit, onStop string) {
	t.Cleanup(func() {
		h.shell(t, "podman rm --all --force --time=0; systemctl stop db; systemctl reset-failed; "+
			"rm -rf /run/lifecycle "+podmanDir+" "+file)
	})
	h.shell(t, fmt.Sprintf("set -e; mkdir -p %[1]s\ncat >%[1]s/db.sh <<'END'\nset -- '%s'\n%s\nEND\n"+
		"cat >%s <<'END'\n%s\nEND\n", podmanDir, onStop, podmanDatabase, file, unit))
	h.shell(t, "systemctl daemon-reload && systemctl start db || { journalctl -u db -n 20 >&2; false; }")
	h.shell(t, "echo db has started >/dev/console") // counts as progress
	h.waitFor(t, "the database", func() bool { return h.shell(t, "find "+podmanDir+" -name ready") != "" })
}

// runWithWorker runs the test on a fake worker that declares the host's unit db.
func (h podmanHost) runWithWorker(t *testing.T, test func(*testing.T, *rig.KubeadmNode)) {
	// The test has a fake clock, so its goroutines must not own the SSH connection.
	commands, replies := make(chan lifecycle.Command), make(chan error)
	defer close(commands)
	go func() {
		for cmd := range commands {
			_, err := h.root.Run(h.ctx, h.guests[0].Node, cmd)
			replies <- err
		}
	}()

	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.WriteFile(podmanDir+"/table", "orders")
		n.Site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {podmanDir}}
		n.Site.BackupServices = map[string]string{"db": podmanDir}
		n.Site.Timeouts.MinReady = time.Nanosecond // the host's clock is real
		n.Site.Timeouts.Services = 4 * time.Minute
		n.Site.PollInterval = 5 * time.Second
		n.Site.Exec = serviceForwarder{Runner: n.Site.Exec, commands: commands, replies: replies}
		test(t, n)
	})
}

// serviceForwarder sends the scripts for host services to the real host, and others to the fake.
type serviceForwarder struct {
	lifecycle.Runner
	commands chan<- lifecycle.Command
	replies  <-chan error
}

func (f serviceForwarder) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.services" && c.Name != "ncn.file-users" {
		return f.Runner.Run(ctx, n, c)
	}
	f.commands <- c
	return lifecycle.Result{}, <-f.replies
}
