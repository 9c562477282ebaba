package fakes

import (
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

const (
	etcdUnit    = "etcd.service"
	etcdData    = "/var/lib/etcd/member"
	etcdGroup   = "etcdvg0"
	apiManifest = "/etc/kubernetes/manifests/kube-apiserver.yaml"

	controlPlaneScript = "/usr/share/doc/csm/upgrade/scripts/k8s/upgrade_control_plane.sh"
)

// writeMasterFiles writes the files of a newly installed master.
func (m *Machine) writeMasterFiles() {
	if m.node.Role != lifecycle.Master {
		return
	}

	m.putFile("/etc/systemd/system/"+etcdUnit,
		"[Service]\nExecStart=/usr/bin/etcd --name "+m.node.Name+" --initial-cluster-state new\n", 0o644)
	m.putFile(apiManifest, "spec:\n  containers:\n  - command:\n    - kube-apiserver\n    - "+
		"--tls-private-key-file=/etc/kubernetes/pki/apiserver.key\n", 0o600)
	m.writeCSMScript(csmScripts[0])

	if m.node.Name == "ncn-m001" && m.generation == 1 {
		rpm := BuildEmptyRPM("docs-csm", string(m.cluster.Release())+".0", "1", "noarch")
		m.putFile(simenv.DocsRPM, string(rpm), 0o644)
		m.writeDocsCSMScripts()
	}
	m.mkdirAll(etcdData, 0o700)
	if m.node.Name == "ncn-m001" && m.generation == 1 {
		m.putFile("/etc/sysconfig/network/ifcfg-lan0", "IPADDR='172.30.52.184/20'\n", 0o600)
	}
}

// writeDocsCSMScripts writes the scripts of the package docs-csm.
func (m *Machine) writeDocsCSMScripts() {
	m.putFile(promoteScript, promoteScriptText, 0o755)
	for _, script := range csmScripts[1:] {
		m.writeCSMScript(script)
	}
}

func (m *Machine) writeCSMScript(script string) {
	text := "mkdir -p /var/log/csm\nprintf 'ran\\n' >/var/log/csm/" + path.Base(script) + "\n"
	if script == controlPlaneScript {
		text += "fake-upgrade-control-plane\n"
	}
	m.putFile(script, text, 0o755)
}

// csmScripts are the scripts that run after an upgrade. Each writes a file of its name in
// /var/log/csm.
var csmScripts = []string{
	"/srv/cray/scripts/common/apply-networking-manifests.sh",
	"/usr/share/doc/csm/upgrade/scripts/k8s/apply-coredns-pod-affinity.sh",
	controlPlaneScript,
}

// runCSMScript simulates release-script.sh.
func (m *Machine) runCSMScript(places []string, stderr io.Writer) error {
	for _, script := range places {
		if _, err := m.statFile(script); err == nil {
			m.putFile("/var/log/csm/"+path.Base(script), "ran\n", 0o644)
			if path.Base(script) == path.Base(controlPlaneScript) {
				m.upgradeControlPlane()
			}
			return nil
		}
	}

	fmt.Fprintf(stderr, "%s is not installed: install the package that has it\n", places[0])
	return &exitError{66}
}

// addAPIAudiences simulates api-audiences.sh.
func (m *Machine) addAPIAudiences() {
	const argument = "    - --api-audiences=api,istio-ca\n"
	if text, err := m.readFile(apiManifest); err == nil && !strings.Contains(string(text), argument) {
		m.putFile(apiManifest, string(text)+argument, 0o600)
	}
}

// restartEtcdWithoutData simulates etcd-restart.sh.
func (m *Machine) restartEtcdWithoutData(args []string, stderr io.Writer) error {
	if !slices.Equal(args[:3], []string{m.xname, m.uuid, m.bootID}) {
		fmt.Fprintln(stderr, "this is another machine, or another boot, than the plan is for")
		return &exitError{65}
	}

	m.setServiceEnabled(etcdUnit, false)
	mark := "/run/lifecycle/etcd/" + args[3]
	if _, err := m.statFile(mark); err != nil {
		_ = m.cluster.etcd.Erase(m.node.Name)
		m.mkdirAll(mark, 0o755)
	}
	m.setServiceEnabled(etcdUnit, true)
	return nil
}
