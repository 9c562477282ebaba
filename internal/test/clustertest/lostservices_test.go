package clustertest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// On Debian 12, the unit belongs to nginx-common, so it is gone only once that package is purged.
func (p webPool) stopAtRemovedNginx(t *testing.T) {
	p.runAsRoot(
		t,
		p.guests[0],
		`{ dpkg --listfiles nginx nginx-common; find /etc/nginx /etc/systemd -path '*nginx*'; } |
		grep '^/.*nginx' | tar --create --file /nginx.tar --no-recursion --ignore-failed-read --files-from -`,
	)
	p.writeSite(t, "dpkg -r nginx")

	out := p.failAtCheck(t, "services", "maintain --action patch"+allHosts)

	require.Contains(t, out, "nginx.service ran before")
	require.FileExists(t, p.filePath("host2/usr/sbin/nginx"))
	require.Equal(t, []string{"host2", "host3"}, p.listServing(t))

	p.runAsRoot(t, p.guests[0], "dpkg --purge nginx nginx-common; systemctl daemon-reload")

	require.Contains(t, p.failAtCheck(t, "services", "unlock host1"), "has been removed")

	p.runAsRoot(t, p.guests[0], `tar --extract --keep-directory-symlink --file /nginx.tar --directory /
		systemctl daemon-reload
		systemctl start nginx`)
	p.runNcnctl(t, "unlock host1")
}

// One script has the type oneshot, and the other the default type. Neither remains active.
func (p webPool) stopAtBrokenBootScript(t *testing.T) {
	host1 := p.guests[0]
	p.runAsRoot(t, host1, defineAdd+`
		add rules Type=oneshot 'ExecStart=test ! -e /etc/obsolete'
		add tuning 'ExecStart=test ! -e /etc/obsolete'
		add stopped "ExecStart=sh -c 'test ! -e /etc/obsolete && exec sleep infinity'"
		systemctl stop stopped`)
	defer p.runAsRoot(t, host1, "systemctl disable rules tuning stopped")
	p.writeSite(t, "touch /etc/obsolete")

	require.Contains(t, p.failAtUnit(t, "rules tuning"), "rules.service succeeded before")
	require.NoFileExists(t, p.filePath("host2/etc/obsolete"))
	require.Equal(t, []string{"host2", "host3"}, p.listServing(t))

	p.runAsRoot(t, host1, "rm /etc/obsolete; systemctl start rules")

	require.Contains(t, p.failAtCheck(t, "services", "unlock host1"), "tuning.service succeeded before")

	p.runAsRoot(t, host1, "systemctl start tuning; systemctl is-failed stopped")
	p.runNcnctl(t, "unlock host1") // The daemon that had been stopped is excused.
}

func (p webPool) keepTheLastHostOfAService(t *testing.T) {
	const reboot = "reboot host1 --dry-run"
	for _, g := range p.guests {
		p.runAsRoot(t, g, defineAdd+`add queue 'ExecStart=sleep infinity'`)
		defer p.runAsRoot(t, g, "systemctl disable --now queue; systemctl reset-failed queue || true")
	}
	const crash = "systemctl kill --signal KILL queue; until systemctl is-failed queue; do sleep 1; done"
	p.runAsRoot(t, p.guests[1], crash)

	p.runNcnctl(t, reboot)

	p.runAsRoot(t, p.guests[2], crash)

	require.Contains(t, p.waitForFailure(t, p.startNcnctl(t, reboot)), "queue.service has failed on host")
}
