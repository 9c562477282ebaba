package fakes

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
)

// cephCluster simulates the Ceph cluster of the storage nodes, as far as its command line shows and changes it. The first three
// nodes run a monitor each. The pools have three copies of the data, each on another node.
type cephCluster struct {
	noout    map[string]bool // nodes with the flag noout
	down     map[string]bool // nodes whose daemons do not run
	osds     map[int]*cephOSD
	services []string          // deployed services
	config   map[string]string // options that were set
	crashes  int               // reports that are not archived
}

// cephOSD is an OSD in Ceph's list.
type cephOSD struct {
	node  string
	out   bool
	moved bool // the data were moved to other OSDs
}

const (
	cephFSID        = "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"
	cephTarget      = "ceph.target"
	cephConfig      = "/etc/ceph/ceph.conf"
	cephKeyringPath = "/var/lib/ceph/" + cephFSID + "/%s/keyring" // of a daemon
	cephKey         = "ssh-rsa AAAA-of-ceph ceph-" + cephFSID
	cephCopies      = 3
)

// writeCephFiles writes Ceph's files on a new storage node.
func (m *Machine) writeCephFiles() {
	if m.node.Role != lifecycle.Storage || m.generation > 1 {
		return
	}
	m.putFile(cephConfig, "[global]\nfsid = "+cephFSID+"\n", 0o644)
	m.putFile(fmt.Sprintf(cephKeyringPath, "mon."+m.node.Name), "[mon.]\n\tkey = of-the-monitors\n", 0o600)
	for _, osd := range m.c.osdsOf(m.node.Name) {
		m.writeOSDKeyring(osd)
	}
}

func (m *Machine) writeOSDKeyring(osd int) {
	m.putFile(fmt.Sprintf(cephKeyringPath, fmt.Sprintf("osd.%d", osd)), fmt.Sprintf("[osd.%d]\n\tkey = of-%s\n", osd, m.node.Name), 0o600)
}

// newOSD adds an OSD in use, and returns its number.
func (c *Cluster) newOSD(node string) int {
	id := 0
	for c.ceph.osds[id] != nil {
		id++
	}
	if c.ceph.osds == nil {
		c.ceph.osds = map[int]*cephOSD{}
	}
	c.ceph.osds[id] = &cephOSD{node: node}
	return id
}

// makeOSDs simulates Ceph's orchestrator, which creates OSDs on the empty disks of a node.
func (m *Machine) makeOSDs() {
	boot := m.boots
	m.c.clock.ScheduleAfter(m.c.layout.Boot, func() {
		for _, d := range m.devices.Disks[min(2, len(m.devices.Disks)):] {
			if boot == m.boots && d.Tran != "usb" && d.Signature == "" && len(d.Children) == 0 {
				osd := m.c.newOSD(m.node.Name)
				blockdev.LayOutOSD(d, cephFSID, osd)
				m.writeOSDKeyring(osd)
			}
		}
	})
}

// RunCeph simulates the command `ceph` with args, and returns its output and exit status.
func (c *Cluster) RunCeph(args ...string) (stdout, stderr string, status int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	return c.runCephCommand(args...)
}

// CephServices returns the services deployed with `ceph orch apply`, in the order of the commands.
func (c *Cluster) CephServices() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.ceph.services)
}

// FailureTolerance returns how many more masters may fail before etcd loses its quorum, and how many more storage nodes before Ceph falls below its minimum. A negative number means that the quorum or minimum is lost already.
func (c *Cluster) FailureTolerance() (masters, storage int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.etcd != nil {
		masters = etcd.FaultTolerance(c.etcd.Peek())
	}
	return masters, 1 - len(c.downStorageNodes())
}

// downStorageNodes returns the storage nodes whose daemons do not run.
func (c *Cluster) downStorageNodes() []string {
	return slices.DeleteFunc(c.storageNodes(), c.isCephRunning)
}

// storageNodes returns the storage nodes by name.
func (c *Cluster) storageNodes() (names []string) {
	for _, m := range c.sortedMachines() {
		if m.node.Role == lifecycle.Storage {
			names = append(names, m.node.Name)
		}
	}
	return names
}

// isCephRunning reports whether the daemons of a node run.
func (c *Cluster) isCephRunning(node string) bool { return c.machines[node].up && !c.ceph.down[node] }

// monitorNodes returns the nodes that have a monitor.
func (c *Cluster) monitorNodes() []string {
	nodes := c.storageNodes()
	return nodes[:min(3, len(nodes))]
}

// monitorQuorum returns the nodes whose monitors are in quorum, and how many monitors there are.
func (c *Cluster) monitorQuorum() (quorum []string, all int) {
	nodes := c.monitorNodes()
	for _, node := range nodes {
		if c.isCephRunning(node) {
			quorum = append(quorum, node)
		}
	}
	return quorum, len(nodes)
}

// osdsOf returns the OSDs of a node, according to Ceph.
func (c *Cluster) osdsOf(node string) (ids []int) {
	for _, id := range slices.Sorted(maps.Keys(c.ceph.osds)) {
		if c.ceph.osds[id].node == node {
			ids = append(ids, id)
		}
	}
	return ids
}

// cephDaemons returns the daemons whose files are on the machine.
func (m *Machine) cephDaemons() (daemons []string) {
	if m.hardware != nil { // the files of connected hardware are not simulated
		return []string{"mon." + m.node.Name}
	}
	if _, err := m.statFile(cephConfig); err != nil {
		return nil
	}
	for _, name := range m.filesUnder("/var/lib/ceph/" + cephFSID) {
		if parts := strings.Split(name, "/"); parts[len(parts)-1] == "keyring" {
			daemons = append(daemons, parts[len(parts)-2])
		}
	}
	return daemons
}

func (c *Cluster) setCephRunning(node string, runs bool) {
	if c.ceph.down == nil {
		c.ceph.down = map[string]bool{}
	}
	c.ceph.down[node] = !runs
}

// RunsCeph reports whether daemons of Ceph run on the node.
func (m *Machine) RunsCeph() bool {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.runsCeph()
}

func (m *Machine) runsCeph() bool {
	return m.node.Role == lifecycle.Storage && m.c.isCephRunning(m.node.Name)
}

// ReportCephCrash adds a crash report of a daemon that has since restarted. Ceph warns until the report is archived (Ceph's health check RECENT_CRASH).
func (c *Cluster) ReportCephCrash() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ceph.crashes++
}
