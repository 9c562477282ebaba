package itest_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// workstation is an operator's machine. Its commands run in a mount namespace with their own home
// directory and /etc/ssh, because ssh does not find these through the environment.
type workstation struct {
	dir  string
	env  []string
	node *sshd
}

// workstationShell defines the functions of the setups, for which ~/.ssh is the current directory.
// The servers accept only $DIR/key, and certificates that $DIR/ca has signed.
const workstationShell = `set -eu
mount --bind "$DIR/home" "$HOME"
mount --bind "$DIR/etc" /etc/ssh
cd ~/.ssh
config() { printf '%s\n' "$@" >>config; }
known() { echo "$1 $HOST_KEY"; }
use_default_key() { cp -p "$DIR/key" id_ed25519; }
know_node() { known "[127.0.0.1]:$PORT" >>known_hosts; }
alias_node() { config 'Host web1' 'HostName 127.0.0.1' "Port $PORT" "$@"; }
alias_bastion() {
  config 'Host bastion' 'HostName 127.0.0.1' "Port $BASTION_PORT" "$@"
  echo "[127.0.0.1]:$BASTION_PORT $BASTION_KEY" >>known_hosts
}
new_key() { file=$1; shift; ssh-keygen -q -t ed25519 -N '' -f "$file" "$@"; }
`

func newWorkstation(t *testing.T, ncnctl string) *workstation {
	t.Helper()
	dir, err := os.MkdirTemp("", "ssh") // the path of a socket has about 100 bytes
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for _, name := range []string{"home/.ssh", "etc/ssh_config.d"} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o700))
	}
	account, err := user.Current()
	require.NoError(t, err)

	settings := []string{"TrustedUserCAKeys " + dir + "/ca.pub", "AuthorizedKeysFile " + dir + "/key.pub"}
	node := startSSHD(t, settings...)
	w := &workstation{dir: dir, node: node, env: []string{
		"PATH=" + filepath.Dir(ncnctl) + ":/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + account.HomeDir, "SHELL=/bin/sh",
		"DIR=" + dir, "PORT=" + node.port, "HOST_KEY=" + formatPublicKey(node.host.PublicKey()), "SSHD=" + node.dir,
	}}
	w.mustRun(t, `new_key "$DIR/key"; new_key "$DIR/ca"
		echo 'Include /etc/ssh/ssh_config.d/*.conf' >/etc/ssh/ssh_config`)
	return w
}

// startBastion starts a jump host. The lines override its configuration, and root has a password.
func (w *workstation) startBastion(t *testing.T, lines ...string) *sshd {
	t.Helper()
	w.env = append(w.env, "PASSWORD="+rand.Text())
	w.mustRun(t, `perl -e 'print "root:", crypt($ENV{PASSWORD}, q($6$salt)), ":::::::\n"' >"$DIR/shadow"`)

	settings := strings.Join(lines, "\n") + "\nAuthorizedKeysFile $DIR/key.pub"
	s := newSSHD(t, strings.ReplaceAll(settings, "$DIR", w.dir))
	s.wrapper = []string{
		"unshare",
		"--mount",
		"sh",
		"-c",
		`mount --bind "$0" /etc/shadow && exec "$@"`,
		w.dir + "/shadow",
	}
	s.start(t)
	w.env = append(w.env, "BASTION_PORT="+s.port, "BASTION_KEY="+formatPublicKey(s.host.PublicKey()))
	return s
}

// startAgent starts an agent at $DIR/agent.
func (w *workstation) startAgent(t *testing.T) {
	t.Helper()
	agent := startProcess(t, w.dir+"/agent.log", "ssh-agent", "-D", "-a", w.dir+"/agent")
	waitUntil(t, "the agent listens", func() bool { return agent.countInLog(t, "Agent pid") > 0 })
}

func (w *workstation) run(ctx context.Context, script string) (string, error) {
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", workstationShell+script)
	cmd.Env = w.env
	cmd.WaitDelay = 10 * time.Second // a proxy that outlives ssh keeps the output open
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (w *workstation) mustRun(t *testing.T, script string) string {
	t.Helper()
	out, err := w.run(testContext(t), script)
	require.NoError(t, err, "%s\n%s", script, out)
	return out
}

// logsIn reports whether a script makes the node run a command, and returns its output.
func (w *workstation) logsIn(t *testing.T, script string) (bool, string) {
	t.Helper()
	before := w.node.countCommands(t)
	out, _ := w.run(testContext(t), script)
	return w.node.countCommands(t) > before, out
}

// sshSetup is a way to reach the host web1, or to forbid that.
type sshSetup struct {
	script     string
	hasAgent   bool     // $SSH_AUTH_SOCK is set
	bastion    []string // the settings of a jump host, if there is one
	hostScript string   // changes the node's sshd, before its restart
	isRefused  bool
}

func sshSetups() map[string]sshSetup {
	const usual = "use_default_key; know_node; "
	forwards := []string{"AllowTcpForwarding yes"}
	return map[string]sshSetup{
		"default key": {script: usual + "alias_node"},
		"RSA key":     {script: `know_node; alias_node; new_key id_rsa -t rsa -b 2048; cp id_rsa.pub "$DIR/key.pub"`},
		"hashed host": {script: usual + "alias_node; ssh-keygen -H -f known_hosts"},
		"agent":       {script: `know_node; alias_node; ssh-add "$DIR/key"`, hasAgent: true},
		"passphrase": {
			script: usual + "alias_node; ssh-add id_ed25519; ssh-keygen -p -N example -f id_ed25519", hasAgent: true,
		},
		"sixth key of the agent": {hasAgent: true, script: `know_node; alias_node; new_key id_ed25519
			for i in 1 2 3 4 5; do new_key $i; ssh-add $i; done; ssh-add "$DIR/key"`},
		"IdentitiesOnly": {hasAgent: true, script: `know_node; alias_node "IdentityFile $DIR/key" 'IdentitiesOnly yes'
			for i in 1 2 3 4 5 6 7; do new_key $i; ssh-add $i; done`},
		"Include":   {script: usual + "alias_node; mv config hosts; config 'Include host*'"},
		"ProxyJump": {script: usual + "alias_bastion; alias_node 'ProxyJump bastion'", bastion: forwards},
		"two jumps": {script: usual + "alias_bastion; alias_node 'ProxyJump bastion,bastion'", bastion: forwards},
		"another default key for the bastion": {
			script: usual + `alias_bastion; alias_node 'ProxyJump bastion'
				new_key id_ecdsa -t ecdsa; cp id_ecdsa.pub "$DIR/bastion.pub"`,
			bastion: []string{"AuthorizedKeysFile $DIR/bastion.pub"},
		},
		"certificate beside the key": {
			script: `know_node; alias_node; new_key id_ed25519; ssh-keygen -s "$DIR/ca" -I me -n root id_ed25519.pub`,
		},
		"host CA": {
			script: `use_default_key; alias_node; echo "@cert-authority * $(cat "$DIR/ca.pub")" >known_hosts`,
			hostScript: `echo "$HOST_KEY" >"$SSHD/host.pub"; ssh-keygen -s "$DIR/ca" -h -I h -n 127.0.0.1 "$SSHD/host.pub"
				echo "HostCertificate $SSHD/host-cert.pub" >>"$SSHD/extra"`,
		},
		"interactive options": {
			script: usual + "alias_node 'RequestTTY force' 'ForwardAgent yes' 'VisualHostKey yes' 'Compression yes'",
		},

		"ProxyCommand ssh -W": {
			script: usual + "alias_bastion; alias_node 'ProxyCommand ssh -W %h:%p bastion'", bastion: forwards,
		},
		// The tunnel is one process, because ssh does not end the children of a ProxyCommand.
		"tunnel program": {script: `use_default_key; known i-0abc >known_hosts
			echo '[ "$*" = "root i-0abc 22" ] && exec busybox nc 127.0.0.1 $PORT' >tunnel
			config 'Host web1' 'HostName i-0abc' 'ProxyCommand sh ~/.ssh/tunnel %r %h %p'`},
		"bastion with a password": {
			script: usual + `alias_bastion "ControlPath $DIR/master" 'ControlMaster auto' 'ControlPersist 120'
				alias_node 'ProxyCommand ssh -W %h:%p bastion'
				printf '#!/bin/sh\necho $PASSWORD\n' >askpass; chmod +x askpass
				SSH_ASKPASS=~/.ssh/askpass SSH_ASKPASS_REQUIRE=force ssh bastion true >/dev/null 2>&1`,
			bastion: []string{"PermitRootLogin yes", "PasswordAuthentication yes", "PubkeyAuthentication no"},
		},

		"IdentityAgent": {
			script: `know_node; alias_node "IdentityAgent $DIR/agent"; SSH_AUTH_SOCK=$DIR/agent ssh-add "$DIR/key"`,
		},
		"CertificateFile": {script: `know_node; alias_node 'IdentityFile ~/.ssh/me' 'CertificateFile ~/.ssh/signed'
			new_key me; ssh-keygen -s "$DIR/ca" -I me -n root me.pub; mv me-cert.pub signed`},
		"IdentityFile with %r": {
			script: `know_node; alias_node 'IdentityFile ~/.ssh/%r.pem'; cp -p "$DIR/key" root.pem`,
		},

		"UserKnownHostsFile": {script: usual + `alias_node 'UserKnownHostsFile ~/.ssh/prod'; mv known_hosts prod
			echo "[127.0.0.1]:$PORT $(cat "$DIR/ca.pub")" >known_hosts # another environment's`},
		"global known_hosts": {script: usual + "alias_node; mv known_hosts /etc/ssh/ssh_known_hosts"},
		"HostKeyAlias": {script: `use_default_key; known compute.123 >google_compute_known_hosts
			alias_node 'HostKeyAlias compute.123' 'UserKnownHostsFile ~/.ssh/google_compute_known_hosts'`},

		"ssh_config.d": {script: usual + "alias_node; mv config /etc/ssh/ssh_config.d/site.conf"},
		"Match exec":   {script: usual + `config 'Match exec "test %h = web1"' 'HostName 127.0.0.1' "Port $PORT"`},
		"Match exec about other hosts": {
			script: usual + `config 'Match host *.corp exec true' 'User nobody'; alias_node`,
		},
		"Match host after a HostName": {
			script: usual + `config 'Host web1' 'HostName 127.0.0.1' 'Match host 127.0.0.1' "Port $PORT"`,
		},

		"RevokedHostKeys": {
			script:    usual + `alias_node "RevokedHostKeys $DIR/revoked"; echo "$HOST_KEY" >"$DIR/revoked"`,
			isRefused: true,
		},
		"key revocation list": {isRefused: true, script: usual + `alias_node "RevokedHostKeys $DIR/krl"
			echo "$HOST_KEY" >host.pub; ssh-keygen -k -f "$DIR/krl" host.pub`},
		"revoked in the global file": {
			script: usual + `alias_node; known '@revoked *' >/etc/ssh/ssh_known_hosts`, isRefused: true,
		},
		"known only in another file": {script: usual + "alias_node 'UserKnownHostsFile ~/.ssh/prod'", isRefused: true},
	}
}

func TestSSHDLogsInWhereSSHDoes(t *testing.T) {
	ncnctl := buildCommand(t, "../../../cmd/ncnctl")
	for name, setup := range sshSetups() {
		t.Run(name, func(t *testing.T) {
			w := newWorkstation(t, ncnctl)
			w.startAgent(t)
			if setup.hasAgent {
				w.env = append(w.env, "SSH_AUTH_SOCK="+w.dir+"/agent")
			}
			if setup.bastion != nil {
				bastion := w.startBastion(t, setup.bastion...)
				t.Cleanup(func() { bastion.stop(t) }) // which also ends a ControlMaster
			}
			if setup.hostScript != "" {
				w.mustRun(t, setup.hostScript)
				w.node.stop(t)
				w.node.start(t)
			}
			w.mustRun(t, setup.script)

			withSSH, sshOutput := w.logsIn(t, "ssh -T -o BatchMode=yes web1 true")
			initOutput := w.mustRun(t, "cd; ncnctl init ssh web1")
			withDoctor, report := w.logsIn(t, "cd; ncnctl doctor")

			require.Equal(t, !setup.isRefused, withSSH, sshOutput)
			require.Equal(t, withSSH, withDoctor, "%s%s", initOutput, report)
			if withSSH {
				require.Regexp(t, `ssh +web1 +good`, report)
			}
		})
	}
}

// sudo -E keeps the caller's $HOME, whereas ssh uses the home directory of the account.
func TestSSHDSiteWorksWithAnotherHome(t *testing.T) {
	w := newWorkstation(t, buildCommand(t, "../../../cmd/ncnctl"))
	w.mustRun(t, `know_node; alias_node; mv config /etc/ssh/ssh_config.d/site.conf
		cd; ncnctl init ssh web1 --ssh-key "$DIR/key" --known-hosts ~/.ssh/known_hosts`)

	hasLoggedIn, report := w.logsIn(t, "cd; HOME=$DIR ncnctl doctor")

	require.True(t, hasLoggedIn, report)
}

func TestSSHDProxyThatFailsShowsItsMessage(t *testing.T) {
	w := newWorkstation(t, buildCommand(t, "../../../cmd/ncnctl"))
	w.mustRun(t, `use_default_key; know_node; alias_node 'ProxyCommand sh -c "echo TokenExpired >&2; exit 1"'`)

	for _, command := range []string{"ssh web1 true", "ncnctl init ssh web1", "ncnctl doctor"} {
		out, _ := w.run(testContext(t), "cd; "+command)

		require.Contains(t, out, "TokenExpired", command)
	}
}

// ssh passes the address to the shell, both for Match exec and for the ProxyCommand.
func TestSSHDHostileAddressRunsNothingOnTheController(t *testing.T) {
	w := newWorkstation(t, buildCommand(t, "../../../cmd/ncnctl"))
	w.mustRun(t, `use_default_key; config 'ProxyCommand echo %h >>~/proxied' 'Match exec "true %h"'`)
	diagnose := func(address string) {
		site := fmt.Sprintf(
			"{cluster: c, journal: journal, inventory: file, nodes: {web1: {role: standalone, addr: %q}},"+
				" ssh: {config: ~/.ssh/config, knownHosts: ~/.ssh/known_hosts}}",
			address,
		)
		require.NoError(t, os.WriteFile(w.dir+"/home/site.yaml", []byte(site), 0o600))
		_, _ = w.run(testContext(t), "cd; ncnctl doctor")
	}

	for _, address := range []string{"192.0.2.1", "$(>owned)", "`>owned`", "fe80::1%$(>owned)", "a;>owned:22"} {
		diagnose(address)
	}

	require.NoFileExists(t, w.dir+"/home/owned")
	require.Equal(t, "192.0.2.1", strings.TrimSpace(w.mustRun(t, "sort -u ~/proxied")))
}
