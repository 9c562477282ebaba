package fakessh

import (
	"encoding/json"
	"slices"
	"strings"
)

// runCurl simulates `curl OPTION... --url URL`, with either --fail or a --write-out of the status.
func runCurl(c *invocation) int {
	n := len(c.args)
	if n < 2 || c.args[n-2] != "--url" {
		return c.failUnsupportedArgs()
	}
	status := c.sh.system.S3HTTPStatus(c.args[n-1])
	if slices.Contains(c.args, `%{http_code}\n`) {
		c.printf("%03d\n", status)
	}
	switch {
	case status == 0:
		return 7
	case status >= 400 && slices.Contains(c.args, "--fail"):
		return 22
	}
	return 0
}

// runKubectl lists secrets through the master's own API server.
func runKubectl(c *invocation) int {
	if strings.HasSuffix(c.args[len(c.args)-1], "/secrets/kubeadm-certs") {
		if _, err := c.sh.m.Stat("/etc/cray/kubernetes/kubeadm-certs"); err != nil { // stands for the Secret
			return c.failWithMessage(1, `Error from server (NotFound): secrets "kubeadm-certs" not found`)
		}
		return 0
	}
	if !slices.Contains(c.args, "https://127.0.0.1:6443") || !strings.HasSuffix(c.args[len(c.args)-1], "/secrets") {
		return c.failUnsupportedArgs()
	}
	if !c.sh.system.CanDecryptSecrets() {
		return c.failWithMessage(1, "Internal error occurred: unable to transform key: no matching prefix found")
	}
	c.printf(`{"kind":"SecretList"}` + "\n")
	return 0
}

// runCephadm simulates `cephadm ls`, without the unused fields.
func runCephadm(c *invocation) int {
	if !c.argsEqual("ls") {
		return c.failUnsupportedArgs()
	}
	daemons := []map[string]string{}
	for _, unit := range c.sh.system.CephUnits() {
		daemons = append(daemons, map[string]string{"style": "cephadm:v1", "systemd_unit": unit})
	}
	out, _ := json.MarshalIndent(daemons, "", "    ")
	c.printf("%s\n", out)
	return 0
}

// runSSHKeygen simulates `ssh-keygen -f FILE -R HOST`, for lines with one plain name.
func runSSHKeygen(c *invocation) int {
	if len(c.args) != 4 || c.args[0] != "-f" || c.args[2] != "-R" {
		return c.failUnsupportedArgs()
	}
	f, err := c.sh.m.Stat(c.args[1])
	if err == nil {
		lines := slices.DeleteFunc(strings.Split(string(f.Data), "\n"), func(l string) bool {
			return strings.HasPrefix(l, c.args[3]+" ")
		})
		f.Data = []byte(strings.Join(lines, "\n"))
		err = c.sh.m.WriteFile(c.args[1], f)
	}
	if err != nil {
		return c.failWithMessage(255, "Cannot stat %s: %s", c.args[1], errnoText(err))
	}
	return 0
}

// runPodman simulates `podman pull IMAGE`.
func runPodman(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "pull" {
		return c.failUnsupportedArgs()
	}
	id, err := c.sh.system.PullImage(c.args[1])
	if err != nil {
		return c.failWithMessage(125, "%v", err)
	}
	c.printf("%s\n", id)
	return 0
}
