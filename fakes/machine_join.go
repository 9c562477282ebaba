package fakes

import (
	"fmt"
	"io"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// The first master keeps the commands with which new nodes join Kubernetes. Only the creation of
// the cluster and a promotion give it the script that renews them (docs-csm,
// promote-initial-master.sh). The file "token" stands for the one token that has not expired, and
// "kubeadm-certs" for that Secret: it holds the key of the last upload.
//
// The script uploads with the key in kubeadm.yaml. It carries on if that file is missing, which is
// always so for the file that the script of some images names (node-images,
// kubernetes-cloudinit.sh).
const (
	joinDir       = "/etc/cray/kubernetes/"
	certsSecret   = joinDir + "kubeadm-certs"
	promoteScript = "/usr/share/doc/csm/upgrade/scripts/k8s/promote-initial-master.sh"
	refreshScript = "/srv/cray/scripts/kubernetes/token-certs-refresh.sh"

	refreshScriptText = `dir=/etc/cray/kubernetes
if [ -f "$dir/kubeadm.yaml" ]; then
  cat "$dir/kubeadm.yaml" >"$dir/kubeadm-certs"
  printf '[upload-certs] Using certificate key:\n'
  cat "$dir/kubeadm.yaml"
fi
token=$(cat "$dir/token" 2>/dev/null)i
key=$(cat "$dir/certificate-key" 2>/dev/null)
printf '%s\n' "$token" >"$dir/token"
printf 'kubeadm join --token %s\n' "$token" >"$dir/join-command"
printf 'kubeadm join --token %s --control-plane --certificate-key %s\n' "$token" "$key" \
  >"$dir/join-command-control-plane"
`
	promoteScriptText = `dir=/etc/cray/kubernetes
mkdir -p "$dir" /srv/cray/scripts/kubernetes
key=$(cat "$dir/certificate-key" 2>/dev/null)f
printf '%s\n' "$key" >"$dir/certificate-key"
printf '%s\n' "$key" >"$dir/kubeadm.yaml"
cat >` + refreshScript + " <<'END'\n" + refreshScriptText + "END\nbash " + refreshScript + " >/dev/null\n"
)

// firstMaster returns the master that BSS names, or nil.
func (c *Cluster) firstMaster() *Machine {
	global, _ := c.bss.BootData(bss.Global)
	name, _ := global.CloudInit.MetaData["first-master-hostname"].(string)
	return c.machines[name]
}

// initJoinCommand writes the join commands on the first master.
func (c *Cluster) initJoinCommand() {
	if first := c.firstMaster(); first != nil {
		first.runPromoteScript()
	}
}

func (m *Machine) readJoinFile(name string) string {
	text, _ := m.readFile(joinDir + name)
	return strings.TrimSpace(string(text))
}

// runPromoteScript simulates promoteScriptText, which makes a new key.
func (m *Machine) runPromoteScript() {
	key := m.readJoinFile("certificate-key") + "f\n"
	m.putFile(joinDir+"certificate-key", key, 0o644)
	m.putFile(joinDir+"kubeadm.yaml", key, 0o644)
	m.putFile(refreshScript, refreshScriptText, 0o755)
	m.runRefreshScript()
}

// runRefreshScript simulates refreshScriptText, and returns the key of its upload, or "".
func (m *Machine) runRefreshScript() (uploadKey string) {
	if uploadKey = m.readJoinFile("kubeadm.yaml"); uploadKey != "" {
		m.putFile(certsSecret, uploadKey+"\n", 0o644)
	}

	token := m.readJoinFile("token") + "i"
	join := "kubeadm join --token " + token
	m.putFile(joinDir+"token", token+"\n", 0o644)
	m.putFile(joinDir+"join-command", join+"\n", 0o644)
	m.putFile(joinDir+"join-command-control-plane",
		join+" --control-plane --certificate-key "+m.readJoinFile("certificate-key")+"\n", 0o644)
	return uploadKey
}

// promoteFirstMaster simulates promote.sh.
func (m *Machine) promoteFirstMaster(stderr io.Writer) error {
	if _, err := m.statFile(promoteScript); err != nil {
		fmt.Fprintln(stderr, "promote-initial-master.sh is not installed: install the package docs-csm")
		return &exitError{66}
	}
	m.runPromoteScript()
	return nil
}

// renewJoinCommand simulates renew-join.sh.
func (m *Machine) renewJoinCommand(stdout, stderr io.Writer) error {
	if _, err := m.statFile(refreshScript); err != nil {
		fmt.Fprintf(stderr, "%s is not there\n", refreshScript)
		return &exitError{66}
	}
	if key := m.runRefreshScript(); key != "" && key == m.readJoinFile("certificate-key") {
		fmt.Fprintln(stdout, "uploaded")
	}
	return nil
}

// getsDeadJoinCommand reports whether the machine's first boot would copy a command with an expired
// token now, or with a key that opens no certificates. The boot then retries that command forever
// (node-images, kubernetes-cloudinit.sh).
func (m *Machine) getsDeadJoinCommand() bool {
	first := m.cluster.firstMaster()
	if m.node.Role == lifecycle.Storage || first == nil || first == m {
		return false
	}
	command, err := first.readFile(joinDir + "join-command")
	if err != nil {
		return false
	}

	token, _ := first.readFile(joinDir + "token")
	isExpired := string(command) != "kubeadm join --token "+string(token)
	_, key, _ := strings.Cut(first.readJoinFile("join-command-control-plane"), "--certificate-key ")
	hasWrongKey := m.node.Role == lifecycle.Master && key != first.readJoinFile("kubeadm-certs")
	return isExpired || hasWrongKey
}
