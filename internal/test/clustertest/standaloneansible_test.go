package clustertest

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// patchFromAnsible uses Ansible's inventory, a password for sudo, canaries and the built-in action.
func (p webPool) patchFromAnsible(t *testing.T) {
	if _, err := exec.LookPath("ansible-inventory"); err != nil {
		t.Skip("needs ansible-core")
	}
	const password, site = `Tr0ub4dor $&'"\3`, " --site fleet/site.yaml"
	p.startMirror(t, mirrorAddr, p.buildPackage(t, "mirror/shop.deb", "shop", 2,
		`[ "$(hostname)" != host2 ] || touch /run/reboot-required`))
	for _, g := range p.guests {
		p.buildPackage(t, g.Name+"/shop.deb", "shop", 1, "true")
		p.writeGuestFiles(t, g, map[string]string{"new-password": "pat:" + password + "\n"})
		p.runAsRoot(t, g, `dpkg --install /shop.deb
			rm -f /etc/apt/apt.conf.d/*mmdebstrap
			echo 'deb [trusted=yes] http://`+mirrorAddr+` ./' >/etc/apt/sources.list
			useradd --create-home pat; chpasswd </new-password; rm /new-password
			cp -r ~ops/.ssh ~pat; chown -R pat ~pat
			echo 'pat ALL=(ALL) ALL' >/etc/sudoers.d/pat
			printf 'auth %s\n' 'required pam_faillock.so preauth' '[success=1 default=bad] pam_unix.so' \
				'[default=die] pam_faillock.so authfail' 'sufficient pam_faillock.so authsucc' >/etc/pam.d/common-auth`)
	}
	p.runAsRoot(t, p.guests[2], "apt-mark hold shop")
	t.Setenv("HOME", p.filePath("home"))
	p.writeFile(t, "home/.ssh/known_hosts", readFile(t, p.filePath("known_hosts")))
	p.writeFile(t, "home/.ssh/id_ed25519", readFile(t, p.filePath("id")))
	p.writeFile(t, "ansible.cfg", "[defaults]\nremote_user = pat\nprivate_key_file = id\n")
	p.writeFile(t, "hosts.ini", `[db]
Host1 ansible_host=10.77.0.11
[front]
host2 ansible_host=10.77.0.12 ansible_port=22
host3 ansible_host=10.77.0.13 ansible_ssh_common_args='-o ProxyJump=ops@10.77.0.11'
[web:children]
front
[staging]
Host1
host3
[windows]
dc.invalid ansible_connection=winrm
`)

	p.runNcnctl(t, "init ansible --inventory hosts.ini --cluster web"+site)
	p.writeFile(t, "fleet/site.yaml", readFile(t, p.filePath("fleet/site.yaml"))+"credentials: credentials.json\n"+
		"groups: {db: {}, web: {}}\nsettle: 200ms\npoll: 500ms\ntimeouts: {minReady: 2s}\n"+renderBalancerRecipe(t))
	const command = "maintain --all --action patch --reboot-if reboot-required --canary 1 --confirm web:3" + site

	p.writeFile(t, "fleet/credentials.json", `{"sudo": {"password": "wrong"}}`)
	out := p.waitForFailure(t, p.startNcnctl(t, command))

	var tried []string
	for _, g := range p.guests {
		if failures := p.runOn(t, g, "sudo faillock --user pat | grep -c ' V$' || :"); failures != "0" {
			tried = append(tried, g.Name+": "+failures)
		}
	}
	t.Logf("failures that pam_faillock has counted: %v", tried)
	require.Len(t, tried, 1)
	require.Contains(t, strings.Join(strings.Fields(out), " "), "has not accepted the password")

	p.writeFile(t, "fleet/credentials.json", `{"sudo": {"password": "Tr0ub4dor $&'\"\\3"}}`)
	p.runNcnctl(t, "doctor"+site)
	p.runNcnctl(t, "maintain --group staging --action patch --dry-run"+site)
	out = p.runNcnctl(t, command)
	again := p.runNcnctl(t, command)

	require.Contains(t, out, "Rebooted: host2")
	require.Contains(t, out, "1 changed (shop)")
	require.Contains(t, out, "1 held back (shop)")
	require.Contains(t, again, "No nodes need maintenance")
	require.Equal(t, "installed 2", p.queryPackage(t, "shop"))
	require.Empty(t, p.runProgram(t, "", "sh", "-c", "grep -rl Tr0ub4dor fleet/journal ncnctl-*.log || :"))
	for _, g := range p.guests {
		require.Empty(t, p.runOn(t, g,
			"{ sudo journalctl --all; sudo find /var/lib/lifecycle -type f -exec cat {} +; } | grep -a 'Tr0ub[4]dor' || :"))
	}
}
