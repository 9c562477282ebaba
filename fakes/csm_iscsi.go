package fakes

import (
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

const (
	iqnPrefix   = "iqn.2023-06.csm.iscsi:"
	marshalUnit = "sbps-marshal.service"

	scanInterval = 180 * time.Second // of sbps-marshal, which starts before the target exists
	lunInterval  = 10 * time.Second  // between two LUNs of a scan; no source has this time
	lunCount     = 3
)

// HSMNodesRead is a read of the compute and application nodes in HSM.
const HSMNodesRead Op = "hsm.nodes-read"

// EnableISCSIProjection makes workers iSCSI targets. The compute nodes and one application node
// become their clients. The sources are sbps-marshal, csm-config
// (config_sbps_iscsi_targets.yml), docs-csm (operations/iscsi_sbps), open-iscsi and Linux.
//
//   - After an installation, CFS labels the worker iscsi=sbps, and creates its target. Three
//     minutes later, the LUNs appear one by one, in a different order than before.
//   - From CSM 1.7 on, the target of a worker without the label is disabled, and keeps its LUNs.
//   - A client logs in to all targets at its boot, and sees the LUNs that exist at the login.
//   - A session outlives its target, and reconnects by itself. If the LUNs have been renumbered by
//     then, that violates I8.
//   - The state of a session is LOGGED_IN, or FAILED while its target is down.
//   - Clients have iscsid.safe_logout=Yes, so a session that has disks cannot log out.
//   - A target's dynamic_sessions is truncated at 4096 bytes.
//
// The target's restart after a scan (each one in sbps-marshal 1.0.2, the first in 1.0.3) and
// iscsid's restart are not simulated.
func (c *Cluster) EnableISCSIProjection(workers ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	if c.iscsiClients == nil {
		c.iscsiClients = map[string]*iscsiClient{}
		for _, n := range c.listManagedNodes() {
			c.addISCSIClient(n.XName)
		}
	}

	for _, name := range workers {
		m := c.machines[name]
		if m.iscsiPortal == "" {
			c.iscsiTargets = append(c.iscsiTargets, m)
			m.iscsiPortal = fmt.Sprintf("10.253.%d.%d", len(c.iscsiTargets)/256, len(c.iscsiTargets)%256)
		}
		m.createISCSITarget()
		for len(m.listLUNs()) < c.countProjectedImages() {
			m.addLUN()
		}

		for _, client := range c.iscsiClients {
			client.sync()
			if client.usesISCSI() && client.sessionTo(m) == nil {
				client.logIn(m)
			}
		}
	}
}

// SetProjectedImages sets the number of images, from 0 to the default of 3, for which a new target
// makes LUNs. Existing targets keep theirs. With 0 before [Cluster.EnableISCSIProjection], the site
// is one of CSM 1.6 that boots by DVS: it has targets, and neither LUNs nor sessions.
func (c clusterInternals) SetProjectedImages(count int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	c.unprojectedImages = lunCount - min(max(count, 0), lunCount)
}

func (c *Cluster) countProjectedImages() int { return lunCount - c.unprojectedImages }

// ManagedNodes implements [csm.Hardware].
func (c clusterInternals) ManagedNodes(ctx context.Context) (nodes []csm.ManagedNode, err error) {
	err = c.runCallUnderLock(ctx, Call{Op: HSMNodesRead}, func(*Call) error {
		nodes = c.listManagedNodes()
		return nil
	})
	return nodes, err
}

func (c *Cluster) listManagedNodes() (nodes []csm.ManagedNode) {
	for _, xname := range c.compute.XNames() {
		_, isUp := c.compute.System(xname)
		nodes = append(nodes, csm.ManagedNode{XName: xname, Ready: isUp})
	}
	if c.iscsiClients != nil {
		nodes = append(nodes, csm.ManagedNode{XName: simenv.ApplicationNode, Ready: true})
	}
	return nodes
}

// iscsiTargetDir returns the directory of the worker's iSCSI target in the kernel's configfs.
func (m *Machine) iscsiTargetDir() string {
	return "/sys/kernel/config/target/iscsi/" + iqnPrefix + m.node.Name + "/tpgt_1"
}

// createISCSITarget simulates the layer of CFS, which leaves an existing target alone.
func (m *Machine) createISCSITarget() {
	m.cluster.kube.SetNodeLabel(m.node.Name, "iscsi", "sbps")
	if m.files[m.iscsiTargetDir()] == nil {
		m.putFile(m.iscsiTargetDir()+"/enable", "1\n", 0o644)
		m.putFile(m.iscsiTargetDir()+"/dynamic_sessions", "", 0o444)
	}
}

// scheduleLUNs simulates a scan of sbps-marshal.
func (m *Machine) scheduleLUNs(after time.Duration) {
	boot := m.boots
	m.cluster.clock.ScheduleAfter(m.cluster.clock.ScaleByPace(after), func() {
		switch {
		case boot != m.boots || len(m.listLUNs()) >= m.cluster.countProjectedImages():
		case m.disabled[marshalUnit] || !m.isISCSITargetEnabled():
			m.scheduleLUNs(scanInterval)
		default:
			m.addLUN()
			m.scheduleLUNs(lunInterval)
		}
	})
}

func (m *Machine) addLUN() {
	for _, client := range m.cluster.iscsiClients {
		client.sync()
	}
	m.mkdirAll(m.lunDir(len(m.listLUNs())), 0o755)

	for _, xname := range m.listISCSIClients() {
		old := m.cluster.iscsiClients[xname].sessionTo(m)
		if old.generation != m.generation && len(m.cluster.iscsiClients[xname].listDisks(old)) > 0 {
			m.cluster.addViolation("I8", "%s has kept its iSCSI session to %s, whose LUNs have new numbers", xname,
				m.node.Name)
		}
	}
}

func (m *Machine) lunDir(lun int) string { return m.iscsiTargetDir() + "/lun/lun_" + strconv.Itoa(lun) }

// listLUNs returns the image of each LUN. The order changes with each installation.
func (m *Machine) listLUNs() (images []string) {
	for lun := 0; m.files[m.lunDir(lun)] != nil; lun++ {
		images = append(images, [lunCount]string{"pe", "compute", "uan"}[(lun+m.generation)%lunCount])
	}
	return images
}

func (m *Machine) isISCSITargetEnabled() bool {
	if m.iscsiPortal == "" {
		return false
	}

	isLabeled := m.cluster.kube.NodeLabel(m.node.Name, "iscsi") == "sbps"
	isSelected := isLabeled || m.cluster.Release() < CSM17
	enable := m.files[m.iscsiTargetDir()+"/enable"]
	return isSelected && enable != nil && string(enable.Data) == "1\n"
}

func (m *Machine) acceptsISCSILogin() bool { return m.up && m.isISCSITargetEnabled() }

// listISCSIClients returns the xnames of the clients that are connected to the worker's target.
func (m *Machine) listISCSIClients() (xnames []string) {
	if !m.acceptsISCSILogin() {
		return nil
	}
	for xname, client := range m.cluster.iscsiClients {
		client.sync()
		if client.sessionTo(m) != nil {
			xnames = append(xnames, xname)
		}
	}
	slices.Sort(xnames)
	return xnames
}

// readISCSIAttribute returns a file of the worker's target whose content the kernel computes.
func (m *Machine) readISCSIAttribute(name string) (data []byte, ok bool) {
	if m.iscsiPortal == "" || path.Dir(name) != m.iscsiTargetDir() || m.files[name] == nil {
		return nil, false
	}

	if path.Base(name) == "enable" {
		if m.isISCSITargetEnabled() {
			return []byte("1\n"), true
		}
		return []byte("0\n"), true
	}

	for _, xname := range m.listISCSIClients() { // Linux, target_show_dynamic_sessions
		entry := iqnPrefix + xname + "\n\x00"
		if len(data)+len(entry) > 4096 {
			break
		}
		data = append(data, entry...)
	}
	return data, path.Base(name) == "dynamic_sessions"
}

// runISCSIScript simulates iscsi-target.sh, iscsi-status.sh and iscsi-change.sh.
func (m *Machine) runISCSIScript(name string, args []string, stdout io.Writer) {
	if name == "csm.iscsi-target" {
		if m.isISCSITargetEnabled() {
			sessions, _ := m.readISCSIAttribute(m.iscsiTargetDir() + "/dynamic_sessions")
			fmt.Fprintf(stdout, "%s%s", strings.Repeat("lun\n", len(m.listLUNs())), sessions)
		}
		return
	}

	for xname := range strings.SplitSeq(args[1], ",") {
		var out strings.Builder
		client, failure := m.cluster.connectToClient(xname)
		switch {
		case client == nil:
			out.WriteString(failure)
		case name == "csm.iscsi-status":
			client.printStatus(args[0], &out)
		case client.changeSession(args[0], args[2], &out):
			out.WriteString("state=done\n")
		}

		for line := range strings.Lines(out.String()) {
			fmt.Fprintf(stdout, "%s: %s", xname, line)
		}
	}
}
