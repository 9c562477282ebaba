package clustertest

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const operatorHome = "/mnt/ops"

// rebootAsANewUser runs the guide's commands for SSH as a user who has only what kubectl and ssh
// need, before the shipped manifests are applied.
func (c *cluster) rebootAsANewUser(t *testing.T) {
	guide := readFile(t, "../../../docs/guides/kubernetes-reboots.md")
	block := regexp.MustCompile("(?s)## Use SSH instead\n.*?```sh\n(.*?)\n```").FindStringSubmatch(guide)[1]
	commands := strings.Split(strings.ReplaceAll(block, "worker1", "n2"), "\n")
	require.Len(t, commands, 3)

	start := c.logInAsOperator(t)
	c.waitForSuccess(t, start(`test "$(id -u)" != 0 && test "$(ls .ssh)" = known_hosts && ssh 10.77.0.12 true`))

	for _, command := range commands {
		c.waitForSuccess(t, start(command))
	}

	site := readFile(t, operatorHome+"/site.yaml")
	require.Contains(t, site, "\n  sudo: true\n")
	require.Contains(t, site, "\n  agent: true\n")
	require.DirExists(t, operatorHome+"/journal")

	t.Run("a refused user leaves no site file", func(t *testing.T) {
		c.waitForFailure(t, start("ncnctl init kubernetes --site root.yaml --ssh-user root"))

		require.NoFileExists(t, operatorHome+"/root.yaml")
	})

	t.Run("sudo asks for a password", func(t *testing.T) {
		const rule = "n1/etc/sudoers.d/ops"
		defer c.writeFile(t, rule, readFile(t, c.filePath(rule)))
		c.writeFile(t, rule, "ops ALL=(ALL) ALL\n")

		out := c.waitForSuccess(t, start("ncnctl init ssh 10.77.0.11 --site password.yaml"))

		require.Contains(t, out, "NOPASSWD")
	})
}

// logInAsOperator creates the user ops in the test's mount namespace, with a key that is only in an
// agent. start runs a shell command on that user's terminal, and answers its prompt with "n2".
func (c *cluster) logInAsOperator(t *testing.T) (start func(command string) *process) {
	c.runProgram(t, "", "sh", "-ec", `
		mount -t tmpfs tmpfs /mnt
		install -D "$1" "$0/bin/ncnctl"
		install -D -m 600 known_hosts "$0/.ssh/known_hosts"
		cp admin.conf "$0/"
		chown -R 4242:4242 "$0"
		echo "ops:x:4242:4242::$0:/bin/sh" | cat - /etc/passwd >/mnt/passwd
		chmod 644 /mnt/passwd
		mount --bind /mnt/passwd /etc/passwd`, operatorHome, *ncnctl)
	t.Cleanup(func() { c.runProgram(t, "", "umount", "--lazy", "/etc/passwd", "/mnt") })

	const socket = operatorHome + "/agent"
	startAsOperator := func(args ...string) *process {
		return c.startProcess(t, "setpriv", append([]string{
			"--reuid=4242", "--regid=4242", "--clear-groups", "--reset-env", "env", "--chdir=" + operatorHome,
			"PATH=" + operatorHome + "/bin:/usr/bin:/bin", "TERM=dumb",
			"KUBECONFIG=" + operatorHome + "/admin.conf", "SSH_AUTH_SOCK=" + socket,
		}, args...)...)
	}
	agent := startAsOperator("ssh-agent", "-D", "-a", socket)
	c.waitFor(t, "ssh-agent", func() bool {
		require.False(t, agent.hasEnded(), "ssh-agent has ended")
		return strings.Contains(readFile(t, agent.log), "SSH_AUTH_SOCK") // printed once it listens
	})
	c.runProgram(t, "", "env", "SSH_AUTH_SOCK="+socket, "ssh-add", "id")

	return func(command string) *process {
		return startAsOperator("sh", "-c", `echo n2 | script --quiet --return --command "$0" /dev/null`, command)
	}
}
