package clustertest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const teamNcnctl = "ncnctl --verbose --site /srv/web/site.yaml "

// teamPool is a webPool with a fourth container as its controller. That container has the accounts
// alice, bob and web-timer, the shipped timer, and Debian's HAProxy service.
type teamPool struct {
	webPool
	controller guest
}

func (p teamPool) takeTurns(t *testing.T) {
	p.runAs(t, "bob", teamNcnctl+"doctor")

	// Alice's job creates the journal's directories, under the restrictions of the server's unit.
	host2 := p.guests[1]
	boots := host2.countBoots(t)
	p.runAsRoot(t, p.controller,
		"systemd-run --unit job --uid alice -p UMask=0077 -p RestrictSUIDSGID=yes "+teamNcnctl+"reboot"+allHosts)
	p.waitFor(t, "host2 to boot", func() bool {
		require.Equal(t, "active", p.runOn(t, p.controller, "systemctl is-active job || sudo journalctl -u job"))
		return host2.countBoots(t) > boots
	})
	p.runAsRoot(t, p.controller, "systemctl kill --signal KILL job; while systemctl is-active job; do sleep 1; done")

	require.Equal(t, []string{"host1", "host3"}, p.listServing(t))

	before := p.listJournal(t)
	p.runAs(t, "root", "! "+teamNcnctl+"continue host2")
	p.runAs(t, "root", "! "+teamNcnctl+"reboot"+onlyHost1)
	p.runAs(t, "root", teamNcnctl+"jobs")

	require.Equal(t, before, p.listJournal(t), "root changes nothing")

	p.runAs(t, "bob", teamNcnctl+"continue host2")

	require.Equal(t, []string{"host1", "host2", "host3"}, p.listServing(t))

	p.markRebootRequired(t, host2)
	p.runAs(t, "root", "systemctl start ncnctl-nightly; status=$?; journalctl -u ncnctl-nightly; exit $status")
	p.runAs(t, "alice", teamNcnctl+"reboot host3 --confirm host3")

	require.Empty(t, p.runAs(t, "root", "find /srv/web/journal ! -group web-ops -o ! -perm -g+rw -o -perm /o+rwx"))
}

// startTeamPool follows the example's instructions for sharing a site.
func (p webPool) startTeamPool(t *testing.T) teamPool {
	team := teamPool{webPool: p, controller: p.startController(t)}
	team.balancer = team.controller.Addr
	team.journal = "controller/srv/web/journal"

	p.runAsRoot(t, team.controller, "useradd --create-home alice; useradd --create-home bob")
	team.authorize(t, "alice")
	team.authorize(t, "bob")
	team.runAs(t, "alice", "ncnctl init ssh host1 host2 host3 --cluster web --ssh-user ops")
	const site = "controller/home/alice/site.yaml"
	p.writeFile(t, site, readFile(t, p.filePath(site))+
		"settle: 200ms\npoll: 500ms\ntimeouts: {minReady: 2s}\nnotify: {run: 'true'}\n"+
		renderBalancerRecipe(t))

	for _, firstLine := range []string{
		"groupadd web-ops",
		`sed -i 's|^User=root|User=web-timer|; s|/etc/ncnctl/site.yaml|/srv/web/site.yaml|' \`,
		"install -d -m 2770 -g haproxy /var/lib/haproxy-pool",
	} {
		p.runAsRoot(t, team.controller, readCodeBlock(t, exampleDir+"README.md", firstLine))
	}
	team.authorize(t, "web-timer")
	team.authorize(t, "root") // so that only the journal refuses root
	return team
}

func (p webPool) startController(t *testing.T) guest {
	g := newGuest(4, "")
	g.Name = "controller"
	loginKey := strings.TrimSpace(readFile(t, p.filePath("host1/home/ops/.ssh/authorized_keys")))
	hostKey := p.installContainer(t, g, 4, loginKey)
	p.writeFile(t, "known_hosts", readFile(t, p.filePath("known_hosts"))+hostKey)

	hosts := readFile(t, p.filePath("controller/etc/hosts"))
	for _, host := range p.guests {
		hosts += host.Addr + " " + host.Name + "\n"
	}
	config := readFile(t, p.filePath(balancerRoot+"/etc/haproxy/haproxy.cfg"))
	unit := readFile(t, "../../../cmd/ncnctl/deploy/ncnctl-nightly.service")
	p.writeGuestFiles(t, g, map[string]string{
		"etc/hosts":               hosts,
		"etc/haproxy/haproxy.cfg": strings.ReplaceAll(config, hostIP+":80", g.Addr+":80"),
		"etc/systemd/system/ncnctl-nightly.service": shortenNightly(unit),
	})
	p.runProgram(t, "", "install", *ncnctl, "controller/usr/local/bin/ncnctl")
	p.runProgram(t, "", "install", balancerRoot+poolScript, "controller"+poolScript)
	require.NoError(t, os.Remove(p.filePath("controller/etc/systemd/system/multi-user.target.wants/nginx.service")))

	script, err := filepath.Abs("worker.sh")
	require.NoError(t, err)
	g.machine = p.startProcess(t, script, g.Name)
	p.runAsRoot(t, g, "systemctl is-system-running --wait || true; systemctl start haproxy")
	return g
}

// authorize gives an account its own key for the hosts, and their host keys.
func (p teamPool) authorize(t *testing.T, account string) {
	var knownHosts strings.Builder
	for _, g := range p.guests {
		for line := range strings.Lines(readFile(t, p.filePath("known_hosts"))) {
			if strings.HasPrefix(line, g.Addr+" ") {
				knownHosts.WriteString(g.Name + "," + line)
			}
		}
	}

	key := p.runAs(t, account, fmt.Sprintf(`mkdir -p .ssh && echo '%s' >.ssh/known_hosts &&
		ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub`, &knownHosts))
	for _, g := range p.guests {
		p.runAsRoot(t, g, "echo '"+key+"' >>~ops/.ssh/authorized_keys")
	}
}

// runAs runs a script that must succeed in a new login on the controller, and returns its output.
func (p teamPool) runAs(t *testing.T, account, script string) string {
	out := p.runOnce(t, p.controller, "sudo runuser --login "+account+" --command 'exec sh' 2>&1", script)
	t.Logf("%s: %.80s\n%s", account, script, out)
	return strings.TrimSpace(out)
}

// listJournal returns the name, owner and size of each file in the journal.
func (p teamPool) listJournal(t *testing.T) string {
	return p.runProgram(t, "", "find", p.journal, "-printf", `%p %U %s\n`)
}
