package clustertest

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	confirmFleet = " --confirm shop:5"
	quickWaits   = "settle: 200ms\npoll: 500ms\ntimeouts: {minReady: 2s}\ninventory:"
)

// runPatchScenarios tests examples/patch-run with real apt, dnf, HAProxy and Alertmanager.
func (p webPool) runPatchScenarios(t *testing.T) {
	f := p.startFleet(t)

	f.runFleetScenario(t, "one command", []string{"host2"}, f.patchDatabasesThenWebServers)
	f.runFleetScenario(t, "killed", []string{"host1", "host3"}, f.finishAfterKills)
	f.runFleetScenario(t, "failed database", nil, f.stopAtAFailedDatabase)
	f.runFleetScenario(t, "dnf", nil, f.patchWithDnf)
	f.runFleetScenario(t, "blocked", nil, f.haltForFreezesAndAlerts) // ends Alertmanager and Prometheus
}

// runFleetScenario is runScenario with the example's site. No silence of a job may remain.
func (f *fleet) runFleetScenario(t *testing.T, name string, rebootedWebServers []string, test func(*testing.T)) {
	f.runScenario(t, name, rebootedWebServers, func(t *testing.T) {
		f.writeExampleSite(t, "inventory:", quickWaits)

		test(t)

		if !f.alertmanager.hasEnded() {
			require.Empty(t, f.listSilences(t, "ncnctl"))
		}
	})
}

func (f *fleet) patchDatabasesThenWebServers(t *testing.T) {
	f.publishUpdate(t, "pg1", "host2")
	defer f.fireAlert(t, "host3:9100", "warning")()
	defer f.fireAlert(t, "pg2:9100", "critical")()
	f.askAmtool(t, nil, "silence", "add", "--author=alice", "--comment=known", "instance=~pg2(:[0-9]+)?")
	listReboots := f.trackAllReboots(t)
	command := readPatchCommand(t, "january") + confirmFleet

	out := f.runNcnctl(t, command)
	again := f.runNcnctl(t, command)

	require.Equal(t, []string{"pg1", "pg2", "host1", "host2", "host3"}, f.listPatchRuns(t))
	require.Len(t, f.listUpdated(t), 5)
	require.Equal(t, []string{"host2", "pg1"}, listReboots())
	require.Contains(t, out, "Rebooted: pg1, host2")
	require.Contains(t, again, "Nothing to do")
	require.Len(t, f.listSilences(t, "alice"), 1, "an operator's silence stays, even with the same matcher")
}

func (f *fleet) finishAfterKills(t *testing.T) {
	f.publishUpdate(t, "pg1", "host1", "host3")
	listReboots := f.trackAllReboots(t)
	command := readPatchCommand(t, "february") + confirmFleet
	pg1, host1 := f.hosts["pg1"], f.hosts["host1"]
	f.runAsRoot(t, pg1, "touch /run/hold-update")

	f.killNcnctlWhen(t, command, "dpkg on pg1", func() bool {
		return f.runOn(t, pg1, "[ ! -e /run/installing ] || echo yes") == "yes"
	})

	resolve := f.fireAlert(t, "pg1:9100", "critical")
	defer f.fireAlert(t, pg1.Addr+":9100", "warning")()
	defer f.fireAlert(t, "pg10:9100", "warning")()
	defer f.fireAlert(t, pg1.Addr+"0:9100", "warning")()
	require.ElementsMatch(t, []string{"pg10:9100", pg1.Addr + "0:9100"}, f.listPaging(t), "only pg1 is silenced")
	silences := f.listSilences(t, "ncnctl")
	require.Len(t, silences, 1)
	require.Contains(t, silences[0].Comment, "february")
	require.WithinDuration(t, time.Now().Add(2*time.Hour), silences[0].EndsAt, 30*time.Minute)

	resolve()
	f.runAsRoot(t, pg1, "rm /run/hold-update")
	boots := host1.countBoots(t)
	f.killNcnctlWhen(t, command, "host1 to boot", func() bool { return host1.countBoots(t) > boots })

	require.Equal(t, []string{"host2", "host3"}, f.listServing(t))

	f.runNcnctl(t, command)

	require.Equal(t, []string{"pg1", "pg2", "host1", "host2", "host3"}, f.listPatchRuns(t))
	require.Len(t, f.listUpdated(t), 5)
	require.Equal(t, []string{"host1", "host3", "pg1"}, listReboots())
}

func (f *fleet) stopAtAFailedDatabase(t *testing.T) {
	f.publishUpdate(t, "pg2")
	f.runAsRoot(t, f.hosts["pg2"], "touch /run/break-update")
	listReboots := f.trackAllReboots(t)
	// The budget would allow the job to go on, so only the order of the groups stops it.
	command := readPatchCommand(t, "march") +
		" --exclude host3 --failure-budget 2 --max-unavailable 3 --confirm shop:4"

	out := f.waitForFailure(t, f.startNcnctl(t, command))
	f.waitForFailure(t, f.startNcnctl(t, command))

	require.Contains(t, out, "action-patch/install: failed")
	require.Equal(t, []string{"pg1", "pg2"}, f.listPatchRuns(t))
	require.Empty(t, listReboots())
	require.Equal(t, []string{"host1", "host2", "host3"}, f.listServing(t))
	require.Empty(t, f.listSilences(t, "ncnctl"), "the failed host pages")

	f.runAsRoot(t, f.hosts["pg2"], "rm /run/break-update")
	f.runNcnctl(t, "continue march --confirm shop:4")

	require.Equal(t, []string{"host1", "host2", "pg1", "pg2"}, f.listUpdated(t))
	require.Equal(t, []string{"pg2"}, listReboots())
}

// Without apt-get, Debian's dnf stands in for that of an RPM-based distribution.
func (f *fleet) patchWithDnf(t *testing.T) {
	const command = "maintain pg1 --confirm pg1 --action patch --reboot-if reboot-required"
	pg1 := f.hosts["pg1"]
	hideFile(t, f.filePath("pg1/usr/bin/apt-get"))
	f.writeGuestFiles(t, pg1, map[string]string{
		"etc/dnf/vars/releasever": "1\n",
		"etc/yum.repos.d/shop.repo": "[shop]\nname=shop\nbaseurl=http://" + mirrorAddr + "/rpms\n" +
			"gpgcheck=0\nskip_if_unavailable=True\nretries=1\n",
	})
	const printVersion = "sudo rpm --query --queryformat '%{VERSION}' shop"

	runOrStop(t, "update", func(t *testing.T) {
		f.startMirror(t, mirrorAddr, "")
		f.publishRPM(t, 1)
		f.runAsRoot(t, pg1, "dnf -y install shop")
		f.publishRPM(t, 2) // dnf's cached metadata is still fresh

		f.runNcnctl(t, command)

		require.Equal(t, "2", f.runOn(t, pg1, printVersion))
	})

	runOrStop(t, "mirror down", func(t *testing.T) {
		out := f.waitForFailure(t, f.startNcnctl(t, command))

		require.Contains(t, out, "Failed to download metadata")
		require.Empty(t, f.listLocked(t))
	})
}

func (f *fleet) haltForFreezesAndAlerts(t *testing.T) {
	f.publishUpdate(t)
	f.writeExampleSite(t, "inventory:", quickWaits, "timeout: 30m", "timeout: 10s")
	requireHalt := func(t *testing.T, id, reason string) {
		out := f.waitForFailure(t, f.startNcnctl(t, readPatchCommand(t, id)+confirmFleet))

		require.Contains(t, strings.Join(strings.Fields(out), " "), reason)
		require.Contains(t, out, "4 not started", "the check halts the job instead of deferring each host")
		require.Empty(t, f.listPatchRuns(t))

		f.runNcnctl(t, "cancel "+id)
	}

	runOrStop(t, "freeze", func(t *testing.T) {
		f.writeFile(t, "freezes", "2000-01-01 2999-01-01 Sale\n")
		defer f.writeFile(t, "freezes", "")

		requireHalt(t, "frozen", "changes are frozen")
	})

	runOrStop(t, "alert", func(t *testing.T) {
		defer f.fireAlert(t, "switch1", "critical")()

		requireHalt(t, "firing", "firing: Down switch1")
	})

	runOrStop(t, "no Alertmanager", func(t *testing.T) {
		f.alertmanager.kill()

		requireHalt(t, "blind", "Failed to connect")
	})

	runOrStop(t, "no Prometheus", func(t *testing.T) {
		f.prometheus.Close()

		requireHalt(t, "deaf", "Prometheus is not ready")
	})
}
