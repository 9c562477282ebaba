package fakes

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memceph"
)

const (
	haproxyUnit    = "haproxy.service"
	keepalivedUnit = "keepalived.service"
	spireUnit      = "spire-agent.service"

	adminConf      = "/etc/kubernetes/admin.conf"
	encryptionDir  = "/etc/cray/kubernetes/encryption/"
	hostKeyFile    = "/etc/ssh/ssh_host_ed25519_key.pub"
	haproxyProfile = "/etc/apparmor.d/usr.sbin.haproxy"
	haproxyConf    = "/etc/haproxy/haproxy.cfg"
	keepalivedConf = "/etc/keepalived/keepalived.conf"
	spireScript    = "/opt/cray/platform-utils/spire/fix-spire-on-storage.sh"

	haproxyBackend = "server server-ncn-s001-rgw0 10.252.1.1:8080 check weight 100"
	virtualAddress = "10.252.1.3/17 dev bond0.nmn0"
)

// writeServiceFiles writes the files of a new system. Only the creation of the cluster sets up the
// services of storage nodes (docs-csm, ceph-services-stage2.sh).
func (m *Machine) writeServiceFiles() {
	const kubeconfig = "kind: Config\nusers: [{name: kubernetes-admin}]\n"
	if m.node.Role.InKubernetes() { // CSM's first boot runs kubeadm join.
		m.putFile(kubeletConf, "kind: Config\n", 0o600)
	}

	switch m.node.Role {
	case lifecycle.Master:
		m.putFile(adminConf, kubeconfig, 0o600)
		m.putFile(spireScript, "fake-spire-join\n", 0o755)
		if strings.Contains(m.image, "/boot-images/") {
			m.putFile(encryptionDir+"default.yaml",
				"resources: [{resources: [secrets], providers: [{identity: {}}]}]\n", 0o400)
			m.files[encryptionDir+"current.yaml"] = &File{
				Mode: fs.ModeSymlink | 0o777, Link: encryptionDir + "default.yaml", ModTime: m.cluster.clock.Now(),
			}
		}

	case lifecycle.Storage:
		m.putFile(hostKeyFile, m.cachedPublicHostKey()+"\n", 0o644)
		// metal-provision, node_images_ncn_metal
		if m.cluster.Release() >= CSM16 && strings.Contains(m.image, "/boot-images/") {
			m.putFile(cleanupScript, "echo 'Nothing to remove.'\nexit 1\n", 0o755)
		}
		m.putFile("/srv/cray/scripts/metal/generate_haproxy_cfg.sh", "echo "+haproxyBackend+"\n", 0o755)
		m.putFile("/srv/cray/scripts/metal/generate_keepalived_conf.sh", "echo "+virtualAddress+"\n", 0o755)

		if m.generation == 1 {
			m.putFile(adminConf, kubeconfig, 0o600)
			m.setUpS3LoadBalancer()
			return
		}
		m.putFile(haproxyProfile, "profile haproxy {\n  network inet6,\n}\n", 0o644)
		m.putFile(haproxyConf, "", 0o644)
		m.putFile(keepalivedConf, "", 0o644)
		for _, unit := range []string{haproxyUnit, keepalivedUnit, spireUnit} {
			m.setServiceEnabled(unit, false)
		}
	}
}

// setUpS3LoadBalancer simulates s3-balancer.sh.
func (m *Machine) setUpS3LoadBalancer() {
	m.putFile(haproxyProfile, "profile haproxy {\n  network inet6,\n  /etc/ceph/rgw.pem r,\n}\n", 0o644)
	m.putFile(haproxyConf, haproxyBackend+"\n", 0o644)
	m.putFile(keepalivedConf, virtualAddress+"\n", 0o644)
	m.setServiceEnabled(haproxyUnit, true)
	m.setServiceEnabled(keepalivedUnit, true)
}

func (m *Machine) fileContains(name, text string) bool {
	data, err := m.readFile(name)
	return err == nil && strings.Contains(string(data), text)
}

func (m *Machine) runsS3LoadBalancer() bool {
	return m.up && !m.disabled[haproxyUnit] && !m.disabled[keepalivedUnit] &&
		m.fileContains(haproxyProfile, "rgw.pem") &&
		m.fileContains(haproxyConf, haproxyBackend) && m.fileContains(keepalivedConf, virtualAddress)
}

// CephUnits returns the units that `cephadm ls` lists.
func (m machineInternals) CephUnits() (units []string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	for _, daemon := range m.cephDaemons() {
		units = append(units, "ceph-"+memceph.FSID+"@"+daemon)
	}
	return units
}

// JoinSpire simulates fix-spire-on-storage.sh, which starts the agent on each storage node.
func (c clusterInternals) JoinSpire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joinSpire()
}

func (c *Cluster) joinSpire() {
	for _, m := range c.machines {
		if m.up && m.node.Role == lifecycle.Storage {
			m.setServiceEnabled(spireUnit, true)
		}
	}
}

// encryptionKeys returns the master's encryption configuration, or "" if it contains no key.
func (m *Machine) encryptionKeys() string {
	if data, _ := m.readFile(encryptionDir + "current.yaml"); strings.Contains(string(data), "secret:") {
		return string(data)
	}
	return ""
}

// CanDecryptSecrets reports whether the master's API server can decrypt secrets. A test turns
// encryption on by writing a key into /etc/cray/kubernetes/encryption/current.yaml. After a
// reinstallation, the server needs that file back, and a restart (docs-csm, "Kubernetes
// kube-apiserver Failing").
func (m machineInternals) CanDecryptSecrets() bool {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	return m.canDecryptSecrets()
}

func (m *Machine) canDecryptSecrets() bool {
	hasKeys := m.neededKeys == "" || m.loadedKeys == m.neededKeys
	return m.up && hasKeys
}

// RestartAPIServer makes the master's API server load its encryption keys.
func (m machineInternals) RestartAPIServer() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.loadedKeys = m.encryptionKeys()
}

// hasResource simulates has-resource.sh.
func (m *Machine) hasResource(what string) bool {
	return map[string]bool{
		"admin.conf":      m.files[adminConf] != nil,
		"ceph.conf":       m.files[cephConfig] != nil && m.files[wipedMark] == nil,
		"encryption-keys": m.encryptionKeys() != "",
		"spire-agent":     !m.disabled[spireUnit],
		"s3-balancer":     m.runsS3LoadBalancer(),
		"kubeadm-certs":   m.files[certsSecret] != nil,
		"secrets":         m.canDecryptSecrets(),
	}[what]
}

// runServiceScript simulates the scripts that check and set up the services of a node.
func (m *Machine) runServiceScript(name string, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	file := map[string]string{
		"csm.admin-conf": adminConf, "csm.public-keys": hostKeyFile, "csm.spire-join": spireScript,
	}[name]
	data, err := m.readFile(file)
	if file != "" && err != nil {
		fmt.Fprintf(stderr, "%s: No such file or directory\n", file)
		return &exitError{1}
	}

	switch name {
	case "csm.http-status":
		for _, url := range args[1:] {
			fmt.Fprintf(stdout, "%03d\n", m.s3HTTPStatus(url))
		}
	case "csm.has-resource":
		fmt.Fprintln(stdout, map[bool]string{true: "yes", false: "no"}[m.hasResource(args[0])])
	case "csm.api-restart":
		m.loadedKeys = m.encryptionKeys()
	case "csm.s3-balancer":
		m.setUpS3LoadBalancer()
	case "csm.admin-conf", "csm.public-keys":
		_, _ = stdout.Write(data)
	case "csm.admin-conf-install":
		data, _ = io.ReadAll(stdin)
		m.putFile(adminConf, string(data), 0o600)
	case "csm.spire-join":
		m.cluster.joinSpire()
	}
	return nil
}

// SetServiceEnabled enables and starts a service, or stops and disables it. SetServiceEnabled does
// not kill processes.
func (m *Machine) SetServiceEnabled(unit string, on bool) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()

	unit = m.resolveUnitName(unit)
	if !on {
		m.checkRunningCommand(func(ctx context.Context) { m.checkServiceMayStop(ctx, unit) })
	}
	m.setServiceEnabled(unit, on)
}

func (m *Machine) setServiceEnabled(unit string, on bool) {
	if m.disabled == nil {
		m.disabled = map[string]bool{}
	}
	m.disabled[unit] = !on
	delete(m.stoppedUnits, unit)
	m.updateUnitAvailability()

	if on && unit == "kubelet.service" {
		m.hasPods = true
	}
	if unit == cephTarget {
		_, err := m.statFile(cephConfig) // Ceph does not start without its files
		m.cluster.ceph.SetDaemonsRunning(m.node.Name, on && err == nil)
	}

	if unit == etcdUnit && m.node.Role == lifecycle.Master {
		if on {
			m.startEtcd()
		} else {
			_ = m.cluster.etcd.Stop(m.node.Name)
		}
	}
}

// hasEtcdUnit is false for a master whose Node has the label of k3s, which installs no such unit,
// until [Machine.SetServiceEnabled] names the unit.
func (m *Machine) hasEtcdUnit() bool {
	_, isSet := m.disabled[etcdUnit]
	isK3s := m.cluster.kube.NodeLabel(m.node.Name, "node.kubernetes.io/instance-type") == "k3s"
	isExpected := isSet || !isK3s
	return isExpected && m.files["/etc/systemd/system/"+etcdUnit] != nil
}

// ServiceEnabled reports whether a service is running and starts at each boot.
func (m *Machine) ServiceEnabled(unit string) bool {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return !m.disabled[m.resolveUnitName(unit)]
}

// addAuthorizedKey simulates authorize.sh.
func (m *Machine) addAuthorizedKey(key string) {
	const file = "/root/.ssh/authorized_keys"
	if old, _ := m.readFile(file); !strings.Contains(string(old), key+"\n") {
		m.putFile(file, string(old)+key+"\n", 0o600)
	}
}
