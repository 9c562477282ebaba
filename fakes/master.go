package fakes

import (
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes/internal/cmdline"
	"github.com/ncnkit/lifecycle/fakes/membss"
	"github.com/ncnkit/lifecycle/fakes/memetcd"
)

// Calls to the masters' etcd cluster.
const (
	EtcdRead   Op = "etcd.read" // of the members, or a snapshot
	EtcdChange Op = "etcd.change"
)

// Etcd returns the etcd cluster of the masters. A member runs while its node is up, and loses its data with the node's disk.
// After an installation, a master must first join etcd as a new member. Before [CSM16], an administrator or a program
// has to add that member. Only then does the master join Kubernetes.
func (c *Cluster) Etcd() etcd.Cluster { return etcdClient{c} }

type etcdClient struct{ c *Cluster }

// Members implements [etcd.Cluster].
func (f etcdClient) Members(ctx context.Context) (members []etcd.Member, err error) {
	err = f.c.runCall(ctx, Call{Op: EtcdRead, Name: "members"}, func(*Call) error {
		members, err = f.c.etcd.Members(ctx)
		return err
	})
	return members, err
}

// Add implements [etcd.Cluster].
func (f etcdClient) Add(ctx context.Context, peer string) (m etcd.Member, err error) {
	host := f.c.nodeOfEtcdMember(func(m etcd.Member) bool { return m.Peer == peer })
	err = f.c.runCall(ctx, Call{Op: EtcdChange, Host: host, Name: "add", Detail: peer, Writes: true}, func(*Call) error {
		m, err = f.c.etcd.Add(ctx, peer)
		return err
	})
	return m, err
}

// Remove implements [etcd.Cluster].
func (f etcdClient) Remove(ctx context.Context, id uint64) error {
	host := f.c.nodeOfEtcdMember(func(m etcd.Member) bool { return m.ID == id })
	return f.c.runCall(ctx, Call{Op: EtcdChange, Host: host, Name: "remove", Detail: fmt.Sprintf("%x", id), Writes: true}, func(*Call) error {
		return f.c.etcd.Remove(ctx, id)
	})
}

// Snapshot implements [etcd.Cluster].
func (f etcdClient) Snapshot(ctx context.Context, w io.Writer) error {
	return f.c.runCall(ctx, Call{Op: EtcdRead, Name: "snapshot"}, func(*Call) error { return f.c.etcd.Snapshot(ctx, w) })
}

// initEtcd creates a cluster with a member for each master, at its address in BSS.
func (c *Cluster) initEtcd() {
	global, _ := c.bss.BootData(bss.Global)
	records, _ := global.CloudInit.MetaData["host_records"].([]any)
	var members []etcd.Member
	for _, m := range c.sortedMachines() {
		if m.node.Role != lifecycle.Master {
			continue
		}
		for _, r := range records {
			record, _ := r.(map[string]any)
			aliases, _ := record["aliases"].([]any)
			if slices.Contains(aliases, any(m.node.Name+".nmn")) {
				members = append(members, etcd.Member{Name: m.node.Name, Peer: fmt.Sprintf("https://%v:2380", record["ip"])})
			}
		}
	}
	if c.etcd == nil || len(members) > 0 {
		c.etcd, c.initialEtcdMembers = memetcd.New(members...), members
	}
}

// nodeOfEtcdMember returns the node whose current or initial member matches.
func (c *Cluster) nodeOfEtcdMember(match func(etcd.Member) bool) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.etcd.Peek()
	if i := slices.IndexFunc(now, match); i >= 0 {
		match = func(m etcd.Member) bool { return m.Peer == now[i].Peer }
	}
	if i := slices.IndexFunc(c.initialEtcdMembers, match); i >= 0 {
		return c.initialEtcdMembers[i].Name
	}
	return ""
}

// seedGlobalBootData writes the global BSS data of an installation: the first master, and the masters' addresses.
func (c *Cluster) seedGlobalBootData(nodes []lifecycle.Node) {
	var records []any
	first := ""
	for i, n := range nodes {
		if n.Role == lifecycle.Master {
			records = append(records, map[string]any{"aliases": []any{n.Name + ".nmn", n.Name}, "ip": fmt.Sprintf("10.252.1.%d", 4+i)})
			if first == "" {
				first = n.Name
			}
		}
	}
	if len(nodes) == 0 {
		return
	}
	c.bss.Seed(bss.Global, membss.BootParams{Params: "metal.no-wipe=1", CloudInit: membss.CloudInit{
		MetaData: map[string]any{"first-master-hostname": first, "host_records": records, "wipe-ceph-osds": "no"},
	}})
}

const (
	etcdUnit      = "etcd.service"
	etcdData      = "/var/lib/etcd/member"
	etcdGroup     = "etcdvg0"
	tokenFile     = "/etc/cray/kubernetes/join-command"
	apiManifest   = "/etc/kubernetes/manifests/kube-apiserver.yaml"
	promoteScript = "/usr/share/doc/csm/upgrade/scripts/k8s/promote-initial-master.sh"
)

// writeMasterFiles writes the files of a newly installed master.
func (m *Machine) writeMasterFiles() {
	if m.node.Role != lifecycle.Master {
		return
	}
	m.putFile("/etc/systemd/system/"+etcdUnit, "[Service]\nExecStart=/usr/bin/etcd --name "+m.node.Name+" --initial-cluster-state new\n", 0o644)
	m.putFile(apiManifest, "spec:\n  containers:\n  - command:\n    - kube-apiserver\n    - --tls-private-key-file=/etc/kubernetes/pki/apiserver.key\n", 0o600)
	m.writeCSMScript(csmScripts[0])
	if m.node.Name == "ncn-m001" && m.generation == 1 {
		m.putFile(DocsRPM, string(RPM("docs-csm", string(m.c.Release())+".0", "1", "noarch")), 0o644)
		m.writeDocsFiles()
	}
	m.mkdirAll(etcdData, 0o700)
	if m.node.Name == "ncn-m001" && m.generation == 1 {
		m.putFile("/etc/sysconfig/network/ifcfg-lan0", "IPADDR='172.30.52.184/20'\n", 0o600)
	}
}

// writeDocsFiles writes the scripts of the package docs-csm.
func (m *Machine) writeDocsFiles() {
	m.putFile(promoteScript, `dir=/etc/cray/kubernetes
mkdir -p "$dir"
token=$(cat "$dir/token" 2>/dev/null)i
printf '%s\n' "$token" >"$dir/token"
printf 'key-of-%s\n' "$token" >"$dir/certificate-key"
printf 'kubeadm join --token %s\n' "$token" >"$dir/join-command"
printf 'kubeadm join --token %s --control-plane\n' "$token" >"$dir/join-command-control-plane"
`, 0o755)
	for _, script := range csmScripts[1:] {
		m.writeCSMScript(script)
	}
}

func (m *Machine) writeCSMScript(script string) {
	m.putFile(script, "mkdir -p /var/log/csm\nprintf 'ran\\n' >/var/log/csm/"+path.Base(script)+"\n", 0o755)
}

// csmScripts are the scripts that run after an upgrade. Each writes a file of its name in /var/log/csm.
var csmScripts = []string{
	"/srv/cray/scripts/common/apply-networking-manifests.sh",
	"/usr/share/doc/csm/upgrade/scripts/k8s/apply-coredns-pod-affinity.sh",
	"/usr/share/doc/csm/upgrade/scripts/k8s/upgrade_control_plane.sh",
}

// runCSMScript simulates csm-script.sh.
func (m *Machine) runCSMScript(places []string, stderr io.Writer) error {
	for _, script := range places {
		if _, err := m.statFile(script); err == nil {
			m.putFile("/var/log/csm/"+path.Base(script), "ran\n", 0o644)
			return nil
		}
	}
	fmt.Fprintf(stderr, "%s is not installed: install the package that has it\n", places[0])
	return &exitError{66}
}

// promoteFirstMaster simulates promote.sh.
func (m *Machine) promoteFirstMaster(stderr io.Writer) error {
	if _, err := m.statFile(promoteScript); err != nil {
		fmt.Fprintln(stderr, "promote-initial-master.sh is not installed: install the package docs-csm")
		return &exitError{66}
	}
	old, _ := m.readFile("/etc/cray/kubernetes/token")
	token := strings.TrimSpace(string(old)) + "i"
	m.putFile("/etc/cray/kubernetes/token", token+"\n", 0o644)
	m.putFile("/etc/cray/kubernetes/certificate-key", "key-of-"+token+"\n", 0o644)
	m.putFile(tokenFile, "kubeadm join --token "+token+"\n", 0o644)
	m.putFile(tokenFile+"-control-plane", "kubeadm join --token "+token+" --control-plane\n", 0o644)
	return nil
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
	m.setService(etcdUnit, false)
	mark := "/run/lifecycle/etcd/" + args[3]
	if _, err := m.statFile(mark); err != nil {
		_ = m.c.etcd.Erase(m.node.Name)
		m.mkdirAll(mark, 0o755)
	}
	m.setService(etcdUnit, true)
	return nil
}

// startEtcd starts the master's etcd member, unless its service is disabled.
func (m *Machine) startEtcd() {
	if m.c.etcd != nil && m.node.Role == lifecycle.Master && !m.disabled[etcdUnit] {
		_ = m.c.etcd.Start(m.node.Name) // the list of members shows a failed start
	}
}

// joinAsMaster simulates cloud-init on a master, which tries to join etcd every 10 s, and calls then afterwards.
func (m *Machine) joinAsMaster(then func()) {
	if m.c.etcd == nil || m.node.Role != lifecycle.Master || m.c.etcd.IsRunning(m.node.Name) {
		then()
		return
	}
	m.startEtcd()
	if m.c.etcd.IsRunning(m.node.Name) {
		then()
		return
	}
	boot := m.boots
	m.c.scheduleAfter(m.c.scaleByPace(10*time.Second), func() {
		if boot == m.boots {
			m.joinAsMaster(then)
		}
	})
}

// checkMasterMayStop checks that a run may take a master out of service.
func (c *Cluster) checkMasterMayStop(m *Machine, what string) {
	if m.node.Role != lifecycle.Master {
		return
	}
	// Only a new installation runs cloud-init, and so creates a new cluster (docs-csm, Reboot_NCNs.md).
	params, _ := c.bss.CommandLine(m.node.XName)
	installs := what == "is erased" || cmdline.NoWipe(params) != "1"
	if global, ok := c.bss.BootData(bss.Global); ok && installs && global.CloudInit.MetaData["first-master-hostname"] == m.node.Name {
		c.addViolation("I1", "%s %s, which is the first master", m.node.Name, what)
	}
	var out []string
	members, votes := c.etcd.Peek(), false
	for i, member := range members {
		switch {
		case member.Name == m.node.Name:
			votes, members[i].Healthy = member.Healthy, false
		case !member.Healthy:
			out = append(out, member.Name)
		}
	}
	if votes && len(members) > 1 && etcd.Tolerance(members) < 0 {
		c.addViolation("I1", "the master %s %s, and etcd loses its quorum: %s is out", m.node.Name, what, strings.Join(out, ", "))
	}
	if votes && what == "is erased" {
		c.addViolation("I1", "the master %s is erased while it is a member of etcd", m.node.Name)
	}
}
