package clustertest

import (
	"bufio"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func isTrixie() bool { return strings.HasPrefix(filepath.Base(*images), "standalone-trixie-") }

// runTrixieScenarios tests what has changed since Debian 12.
func (p webPool) runTrixieScenarios(t *testing.T) {
	p.writeSite(t, "true")
	h := p.newSystemdHost(t)
	h.requireRustPrograms(t) // not a subtest, so that RUN cannot skip it

	t.Run("disk scripts", h.listDisks)
	t.Run("volume script", h.locateVolumes)
	t.Run("scan scripts", h.findUnsavedFiles)
	t.Run("backup and restore", h.backUpAndRestore)
	t.Run("service scripts", func(t *testing.T) {
		t.Run("stop and start", h.stopAndStartEachKindOfUnit)
		t.Run("killed", h.reportUnitsThatTheStopKills)
		t.Run("directories", h.describeMountPointAndLink)
	})

	p.runScenario(t, "waived inhibitor", []string{"host1"}, p.rebootDespiteAWaivedInhibitor)
	p.runScenario(t, "delay inhibitor", []string{"host1"}, p.continueDuringADelayInhibitor)
	p.runScenario(t, "next root", []string{"host1"}, p.rebootFullyDespiteANextRoot)
	p.runScenario(t, "sshd penalty", nil, p.logInDuringAPenalty)
}

// requireRustPrograms asks in the way that ncnctl runs its scripts, so sudo's PATH applies.
func (h systemdHost) requireRustPrograms(t *testing.T) {
	const printAncestors = `pid=$$
		while [ $pid -gt 1 ]; do readlink /proc/$pid/exe; pid=$(sed -n 's/^PPid:\t//p' /proc/$pid/status); done`
	const printCoreutils = `for name in $(ls /usr/lib/cargo/bin/coreutils); do readlink -f "$(which $name)"; done`

	require.Contains(t, h.shell(t, printAncestors), h.shell(t, "readlink -f /usr/bin/sudo-rs"))
	require.Contains(t, h.shell(t, "sudo --version 2>&1"), "sudo-rs")
	require.Equal(t, "/usr/bin/coreutils", h.shell(t, printCoreutils+" | sort -u"))
	require.Equal(t, "rust-coreutils: /usr/bin/coreutils", h.shell(t, "dpkg --search /usr/bin/coreutils"))
}

// holdInhibitor starts the service "inhibitor" on host1, and returns when it has its lock.
func (p webPool) holdInhibitor(t *testing.T, mode string) {
	p.runAsRoot(t, p.guests[0],
		"systemd-run --unit inhibitor systemd-inhibit --what shutdown --who backup --mode "+mode+" sleep infinity")
	p.runOn(t, p.guests[0], "until sudo systemd-inhibit --list | grep backup; do sleep 0.1; done")
}

// Since systemd 257, a block inhibitor also stops root.
func (p webPool) rebootDespiteAWaivedInhibitor(t *testing.T) {
	p.holdInhibitor(t, "block")
	require.Contains(t, p.runOn(t, p.guests[0], "! sudo systemctl reboot 2>&1"), "Access denied")

	p.runNcnctl(t, "reboot --waive inhibitors=test"+onlyHost1)
}

// While a delay inhibitor holds up the reboot, the host looks unchanged, but logind refuses a
// second request.
func (p webPool) continueDuringADelayInhibitor(t *testing.T) {
	const isPreparing = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 " +
		"org.freedesktop.login1.Manager PreparingForShutdown"
	host1 := p.guests[0]
	p.runAsRoot(t, host1, `mkdir /run/systemd/logind.conf.d
		printf '[Login]\nInhibitDelayMaxSec=1h\n' >/run/systemd/logind.conf.d/delay.conf
		systemctl restart systemd-logind`)
	p.holdInhibitor(t, "delay")

	// The job is killed after logind has accepted the request, and before systemctl has returned.
	p.runAsRoot(t, host1, `mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
		printf '%s\n' '#!/bin/sh' '/usr/bin/systemctl "$@" || exit' \
			'case " $* " in *" reboot "*) until [ -e /run/proceed ]; do sleep 0.1; done ;; esac' \
			>/usr/local/bin/systemctl
		chmod +x /usr/local/bin/systemctl`)
	p.killNcnctlWhen(t, "reboot"+onlyHost1, "logind to delay the reboot", func() bool {
		return p.runOn(t, host1, isPreparing) == "b true"
	})
	p.runAsRoot(t, host1, "touch /run/proceed")

	job := p.startNcnctl(t, "continue"+onlyHost1)
	p.waitForOutput(t, job, " reboot: done")

	require.Equal(t, "b true", p.runOn(t, host1, isPreparing), "the job respects the inhibitor")

	p.runAsRoot(t, host1, "systemd-run --on-active 1 --timer-property AccuracySec=1ms systemctl stop inhibitor")
	p.waitForSuccess(t, job)
}

// If /run/nextroot has an OS tree, systemctl prefers a soft reboot, which keeps the kernel.
func (p webPool) rebootFullyDespiteANextRoot(t *testing.T) {
	const printBootID = "cat /proc/sys/kernel/random/boot_id"
	before := p.runOn(t, p.guests[0], printBootID)
	p.runAsRoot(t, p.guests[0], "mkdir -p /run/nextroot; mount --bind / /run/nextroot")

	p.runNcnctl(t, "reboot"+onlyHost1)

	require.NotEqual(t, before, p.runOn(t, p.guests[0], printBootID))
}

// After a few failed logins, sshd turns away everybody who has the same address.
func (p webPool) logInDuringAPenalty(t *testing.T) {
	host1 := p.guests[0]
	require.Contains(t, p.runOn(t, host1, "sudo sshd -T"), " authfail:5 ", "penalties are on by default")
	// The default penalty could end too early on a slow machine. Open connections are not affected.
	p.runAsRoot(t, host1, `echo 'PerSourcePenalties authfail:10m' >/etc/ssh/sshd_config.d/penalty.conf
		systemctl restart ssh`)
	unknownKey, _ := newSSHKey(t)
	p.writeFile(t, "unknown-id", unknownKey)
	require.ErrorIs(t, p.logIn(host1, "unknown-id"), lifecycle.Unauthenticated)
	p.waitFor(t, "the penalty", func() bool { return readSSHGreeting(t, host1) == "Not allowed at this time" })

	err := p.logIn(host1, "id")
	nodes := p.waitForEnd(t, p.startNcnctl(t, "nodes host1"))

	require.ErrorContains(t, err, "PerSourcePenalties")
	require.NotErrorIs(t, err, lifecycle.Unavailable, "the host is alive")
	require.Contains(t, nodes, "denied")
	require.NotContains(t, nodes, "unreachable")

	p.runAsRoot(t, host1, "rm /etc/ssh/sshd_config.d/penalty.conf; systemctl restart ssh")
	p.runNcnctl(t, "maintain --action patch"+onlyHost1)
}

// logIn opens a new connection.
func (p webPool) logIn(g guest, keyFile string) error {
	runner := sshrun.New(sshrun.Config{
		User: "ops", KeyFile: p.filePath(keyFile), KnownHosts: p.filePath("known_hosts"), Timeout: time.Minute,
	})
	defer runner.Close()
	_, err := runner.Run(p.ctx, g.Node, lifecycle.Command{Name: "test", Script: "true"})
	return err
}

func readSSHGreeting(t *testing.T, g guest) string {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", g.Addr+":22")
	require.NoError(t, err)
	defer conn.Close()

	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	line, err := bufio.NewReader(conn).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}
