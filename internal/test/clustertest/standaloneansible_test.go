package clustertest

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	sudoPassword = `Tr0ub4dor $&'"\3`

	// ansibleHosts has a nested group, a host in two groups, a jump host and a Windows host.
	ansibleHosts = `[db]
Host1 ansible_host=10.77.0.11
[front]
host2 ansible_host=10.77.0.12 ansible_port=22
host3 ansible_host=10.77.0.13 ansible_ssh_common_args='-o ProxyJump=gate'
[web:children]
front
[staging]
Host1
host3
[windows]
dc.invalid ansible_connection=winrm
`

	// storePostinst counts its runs, waits for the test, and asks for a reboot of host2.
	storePostinst = `echo update >>/var/log/store
while [ -e /run/hold-store ]; do sleep 0.1; done
[ "$(hostname)" != host2 ] || touch /run/reboot-required`
)

// patchFromAnsible runs the two commands with which docs/guides/standalone.md opens. The second is
// killed during an installation and during a reboot.
func (p webPool) patchFromAnsible(t *testing.T) {
	p.setUpAnsibleFleet(t)
	require.NoError(t, os.Remove(p.filePath("site.yaml")))

	out := p.runNcnctl(t, "init ansible --inventory hosts.ini --cluster web")

	const printed = "maintain --all --action patch --reboot-if reboot-required"
	require.Contains(t, out, "ncnctl "+printed)

	p.writeFile(t, "credentials.json", fmt.Sprintf(`{"sudo": {"password": %q}}`, sudoPassword))
	p.writeFile(t, "site.yaml", readFile(t, p.filePath("site.yaml"))+"credentials: credentials.json\n"+
		"groups: {db: {}, web: {after: [db]}}\nsettle: 200ms\npoll: 500ms\ntimeouts: {minReady: 2s}\n"+
		renderBalancerRecipe(t))
	const command = printed + " --canary 1 --max-concurrent 2 --id from-ansible --confirm web:3"
	host1, host2 := p.guests[0], p.guests[1]
	p.runAsRoot(t, host1, "touch /run/hold-store")

	p.killNcnctlWhen(t, command, "dpkg on host1", func() bool { return len(p.listStoreUpdates(t)) > 0 })
	p.runAsRoot(t, host1, "rm /run/hold-store")
	boots := host2.countBoots(t)
	p.killNcnctlWhen(t, command, "host2 to boot", func() bool { return host2.countBoots(t) > boots })

	require.Equal(t, []string{"host1", "host2"}, p.listStoreUpdates(t), "host3 waits for the canary of its group")
	require.Equal(t, []string{"host1", "host3"}, p.listServing(t))

	out = p.runNcnctl(t, command)

	require.Contains(t, out, "Rebooted: host2")
	require.Equal(t, []string{"host1", "host2", "host3"}, p.listStoreUpdates(t))
	require.Equal(t, "installed 2", p.queryPackage(t, "store"))
	require.Empty(t, p.runProgram(t, "", "sh", "-c", "grep -rl Tr0ub4dor journal ncnctl-*.log || :"))
	for _, g := range p.guests {
		const records = "{ sudo journalctl --all; sudo find /var/lib/lifecycle -type f -exec cat {} +; }"
		require.Empty(t, p.runOn(t, g, records+" | grep -a 'Tr0ub[4]dor' || :"))
	}
}

// setUpAnsibleFleet writes an Ansible project, and gives each host an update and the user pat,
// whose sudo needs a password.
func (p webPool) setUpAnsibleFleet(t *testing.T) {
	p.startMirror(t, mirrorAddr, p.buildPackage(t, "mirror/store.deb", "store", 2, storePostinst))
	for _, g := range p.guests {
		p.buildPackage(t, g.Name+"/store.deb", "store", 1, ": >/var/log/store")
		p.writeGuestFiles(t, g, map[string]string{"new-password": "pat:" + sudoPassword + "\n"})
		p.runAsRoot(t, g, `dpkg --install /store.deb
			rm -f /etc/apt/apt.conf.d/*mmdebstrap
			echo 'deb [trusted=yes] http://`+mirrorAddr+` ./' >/etc/apt/sources.list
			useradd --create-home pat; chpasswd </new-password; rm /new-password
			cp -r ~ops/.ssh ~pat; chown -R pat ~pat
			echo 'pat ALL=(ALL) ALL' >/etc/sudoers.d/pat`)
	}

	t.Setenv("HOME", p.filePath("home"))
	p.writeFile(t, "home/.ssh/known_hosts", readFile(t, p.filePath("known_hosts")))
	p.writeFile(t, "hosts.ini", ansibleHosts)
	p.writeFile(t, "ansible.cfg",
		"[defaults]\nremote_user = pat\nprivate_key_file = id\n[ssh_connection]\nssh_args = -F ssh.cfg\n")
	p.writeFile(t, "ssh.cfg", "ConnectTimeout 60\nHost gate\nHostName 10.77.0.11\nUser ops\nIdentityFile id\n")
}

// listStoreUpdates returns a host's name for each time that it has begun to update the package.
func (p webPool) listStoreUpdates(t *testing.T) (hosts []string) {
	for _, g := range p.guests {
		for range strings.Lines(readFile(t, p.filePath(g.Name+"/var/log/store"))) {
			hosts = append(hosts, g.Name)
		}
	}
	return hosts
}
