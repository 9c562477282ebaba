package fakes

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/kube"
)

// This file simulates the scripts of package kubeadm, and kubeadm 1.34 below them (kubernetes,
// cmd/kubeadm/app/cmd/phases/join).

const (
	kubeletConf  = "/etc/kubernetes/kubelet.conf"
	etcdManifest = "/etc/kubernetes/manifests/etcd.yaml"

	controlPlaneHost = "10.77.0.2" // address of a load balancer
	tokenLifetime    = 30 * time.Minute
)

// kubeadmState has the Secrets of kubeadm in the cluster.
type kubeadmState struct {
	tokens         map[string]joinToken
	certificateKey string // decrypts the Secret kubeadm-certs; "" if there is none
	serial         int
}

type joinToken struct {
	node    string // in its description
	expires time.Time
}

// JoinTokens returns the nodes for which a kubeadm site has a valid token of kubeadm, sorted.
func (c clusterInternals) JoinTokens() (nodes []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, token := range c.kubeadm.joins.tokens {
		if c.clock.Now().Before(token.expires) {
			nodes = append(nodes, token.node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

func (m *Machine) runKubeadmScript(call *Call, lines []string, stdout, stderr io.Writer) error {
	lines = append(lines, "", "") // missing arguments are empty, as in a shell
	needsAdminConf := slices.Contains([]string{"kubeadm.probe", "kubeadm.token", "kubeadm.revoke"}, call.Name)
	isAdminConfMissing := needsAdminConf && m.files[adminConf] == nil
	if m.kubeadm == nil || isAdminConfMissing {
		fmt.Fprintf(stderr, "failed to load admin kubeconfig: open %s: no such file or directory\n", adminConf)
		return &exitError{1}
	}

	switch call.Name {
	case "kubeadm.settings":
		m.printKubeletSettings(stdout)
	case "kubeadm.manifests", "kubeadm.render": // see rememberClusterConfiguration
		m.printControlPlane(stdout)
	case "kubeadm.state":
		fmt.Fprintf(stdout, "boot %s\nstage %s\n", m.bootID, m.joinStage())
	case "kubeadm.probe":
		fmt.Fprintln(stdout, "version", m.kubeletVersion)
		if lines[0] == string(lifecycle.Master) {
			for _, source := range []string{"controlPlaneEndpoint", "cluster-info", "admin.conf"} {
				fmt.Fprintln(stdout, source, controlPlaneHost, controlPlaneHost)
			}
		}
	case "kubeadm.token":
		m.cluster.createJoinToken(lines[0], lines[1] == string(lifecycle.Master), stdout)
	case "kubeadm.revoke":
		maps.DeleteFunc(m.cluster.kubeadm.joins.tokens, func(_ string, t joinToken) bool { return t.node == lines[0] })
		if lines[1] == string(lifecycle.Master) {
			m.cluster.kubeadm.joins.certificateKey = ""
		}
	case "kubeadm.join":
		return m.runJoinScript(call, lines[0] == "yes", lines[1], stderr)
	case "kubeadm.finish":
		system := &m.kubeadm.system
		hasKey := func(t kube.Taint) bool { return t.Key == lines[0] }
		system.kubeletTaints = slices.DeleteFunc(system.kubeletTaints, hasKey)
		system.joinStage = "finished"
	}
	return nil
}

func (m *Machine) printKubeletSettings(stdout io.Writer) {
	if m.files[kubeletConf] != nil {
		fmt.Fprintln(stdout, "joined yes")
	}
	if m.files[apiManifest] != nil {
		fmt.Fprintf(stdout, "advertise %s:6443\n", cmp.Or(m.ipAddress(), "192.0.2.1"))
	}
}

func (m *Machine) printControlPlane(stdout io.Writer) {
	for _, pod := range controlPlanePods() {
		if data, err := m.readFile(manifestDir + "/" + pod + ".yaml"); err == nil {
			fmt.Fprintln(stdout, pod, base64.StdEncoding.EncodeToString(data))
		}
	}
	fmt.Fprintln(stdout, "complete yes")
}

func (m *Machine) joinStage() string {
	switch system := m.kubeadm.system; {
	case system.joiningBoot == m.bootID:
		return "running"
	case system.joinStage != "":
		return system.joinStage
	case m.files[kubeletConf] != nil:
		return "foreign"
	}
	return "new"
}

func (c *Cluster) createJoinToken(node string, uploadsCertificates bool, stdout io.Writer) {
	state := &c.kubeadm.joins
	state.serial++
	random := func(purpose string) string {
		return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, purpose, state.serial)))
	}

	if uploadsCertificates {
		state.certificateKey = random("certificate key")
		c.secrets = append(c.secrets, state.certificateKey)
		fmt.Fprintln(stdout, "certificate-key", state.certificateKey)
	}

	secret := random("token")[:16]
	token := random("token ID")[:6] + "." + secret
	if state.tokens == nil {
		state.tokens = map[string]joinToken{}
	}
	state.tokens[token] = joinToken{node, c.clock.Now().Add(tokenLifetime)}
	c.secrets = append(c.secrets, secret)

	fmt.Fprintf(stdout, "kubeadm join %s:6443 --token %s --discovery-token-ca-cert-hash sha256:%x \n",
		controlPlaneHost, token, sha256.Sum256([]byte("the cluster's CA")))
}

// joinConfiguration has the fields of kubeadm's JoinConfiguration that the simulation applies.
type joinConfiguration struct {
	NodeRegistration struct {
		Name             string
		Taints           []kube.Taint // nil means kubeadm's default
		KubeletExtraArgs []struct{ Name, Value string }
	}
	Discovery    struct{ BootstrapToken struct{ Token string } }
	ControlPlane *struct{ CertificateKey string }
}

// kubeadmJoin is one run of "kubeadm join", which outlives the caller's connection.
type kubeadmJoin struct {
	joinConfiguration
	machine    *Machine
	isByRun    bool
	hasKubelet bool // the phase kubelet-start is skipped
	failure    string
	ended      chan struct{}
}

// runJoinScript simulates join.sh, and waits without the lock.
func (m *Machine) runJoinScript(call *Call, isRegistered bool, config string, stderr io.Writer) error {
	if m.joinStage() == "running" {
		return &exitError{75}
	}

	j := &kubeadmJoin{
		machine: m, isByRun: call.By.Run != "", hasKubelet: isRegistered && m.files[kubeletConf] != nil,
		ended: make(chan struct{}),
	}
	if err := json.Unmarshal([]byte(config), &j.joinConfiguration); err != nil {
		fmt.Fprintln(stderr, "error: could not interpret the JoinConfiguration")
		return &exitError{70}
	}

	m.kubeadm.system.joinStage = "begun"
	m.kubeadm.system.joiningBoot = m.bootID
	m.scheduleInThisBoot(m.cluster.clock.ScaleByPace(7*time.Second), j.startKubelet)

	down := m.down
	m.cluster.mu.Unlock()
	defer m.cluster.mu.Lock()
	select {
	case <-j.ended:
	case <-down:
		return lifecycle.Wrap(lifecycle.Unknown.Errorf("the connection ended"), m.node.Name)
	case <-call.ctx.Done():
		return lifecycle.Wrap(lifecycle.Unknown.Errorf("no response: %w", call.ctx.Err()), m.node.Name)
	}

	if j.failure != "" {
		fmt.Fprintln(stderr, "error execution phase", j.failure)
		return &exitError{70}
	}
	return nil
}

func (j *kubeadmJoin) end(failure string) {
	j.failure = failure
	j.machine.kubeadm.system.joiningBoot = ""
	if failure == "" {
		j.machine.kubeadm.system.joinStage = "joined"
	}
	close(j.ended)
}

// findRefusal simulates the phases up to kubelet-start, and returns their error, or "".
func (j *kubeadmJoin) findRefusal() string {
	c := j.machine.cluster
	name := j.machine.node.Name
	token := c.kubeadm.joins.tokens[j.Discovery.BootstrapToken.Token]
	isUnhealthy := func(member etcd.Member) bool { return !member.Healthy }

	switch {
	case !c.clock.EventTime().Before(token.expires):
		return "preflight: couldn't validate the identity of the API Server: could not find a JWS signature"
	case j.ControlPlane != nil && j.ControlPlane.CertificateKey != c.kubeadm.joins.certificateKey:
		return "control-plane-prepare/download-certs: error downloading certs"
	case j.ControlPlane != nil && slices.ContainsFunc(c.etcd.PeekMembers(), isUnhealthy):
		return "check-etcd: etcd cluster is not healthy"
	case j.NodeRegistration.Name != name:
		return "kubelet-start: the fake cluster registers a machine only under its own name"
	case !j.hasKubelet && c.kube.IsNodeReady(name):
		return fmt.Sprintf(`kubelet-start: a Node with name %q and status "Ready" already exists in the cluster`, name)
	}
	return ""
}

func (j *kubeadmJoin) startKubelet() {
	m := j.machine
	if refusal := j.findRefusal(); refusal != "" {
		j.end(refusal)
		return
	}

	m.writeKubeadmFiles(j.ControlPlane != nil)
	if !j.hasKubelet {
		m.hasPods = true
		m.kubeadm.system.kubeletTaints = j.kubeletTaints()
		m.cluster.kube.HandleJoin(m.node.Name, j.isByRun)
	}

	if j.ControlPlane == nil {
		j.end("")
		return
	}
	m.scheduleInThisBoot(m.cluster.clock.ScaleByPace(31*time.Second), j.joinControlPlane)
}

// kubeletTaints returns those of --register-with-taints. kubeadm sets that flag only for a worker,
// and an extra argument replaces it.
func (j *kubeadmJoin) kubeletTaints() (taints []kube.Taint) {
	for _, arg := range j.NodeRegistration.KubeletExtraArgs {
		if arg.Name != "register-with-taints" {
			continue
		}
		for text := range strings.SplitSeq(arg.Value, ",") {
			pair, effect, _ := strings.Cut(text, ":")
			key, value, _ := strings.Cut(pair, "=")
			taints = append(taints, kube.Taint{Key: key, Value: value, Effect: effect})
		}
	}

	if taints == nil && j.ControlPlane == nil {
		return j.NodeRegistration.Taints
	}
	return taints
}

func (j *kubeadmJoin) joinControlPlane() {
	m := j.machine
	name := j.machine.node.Name
	m.writeEtcdManifest()
	m.cluster.etcd.ReplaceMember(name) // findRefusal has seen no stale member
	if err := m.cluster.etcd.Start(name); err != nil {
		j.end("control-plane-join/etcd: " + err.Error())
		return
	}
	m.cluster.kube.HandleControlPlaneJoin(name, j.NodeRegistration.Taints)
	j.end("")
}

func (m *Machine) writeKubeadmFiles(isControlPlane bool) {
	m.putFile(kubeletConf, "kind: Config\nusers: [{name: default-auth}]\n", 0o600)
	m.writeConfiguredFile(kubeletConfig, "kind: KubeletConfiguration\nstaticPodPath: "+manifestDir+"\n")
	if isControlPlane {
		m.putFile(adminConf, "kind: Config\nusers: [{name: kubernetes-admin}]\n", 0o600)
		for _, name := range controlPlanePods()[1:] { // etcd has a later phase
			m.writeConfiguredFile(manifestDir+"/"+name+".yaml", "kind: Pod\nmetadata: {name: "+name+"}\n")
		}
	}
}

func (m *Machine) writeEtcdManifest() {
	m.putFile(etcdManifest, "kind: Pod\nmetadata: {name: etcd}\n", 0o600)
}
