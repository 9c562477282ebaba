package sim_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// diskEffect says whether a manual action destroys the data on the node.
type diskEffect int

const (
	keepsDisks diskEffect = iota
	destroysDisks
)

// actManually runs an action that an operator takes without this module, and applies the oracle.
func (m *nodeModel) actManually(what string, effect diskEffect, do func()) {
	m.logf("%s: %s", m.node, what)
	wasUp := m.machine.IsUp()
	do()
	time.Sleep(time.Minute) // let the action take effect
	fakeaccess.ClusterOf(m.cluster).RunDueTimers()

	if !wasUp && m.isInCluster() {
		m.returns++
	}
	if effect == destroysDisks {
		m.forgetDestroyedVolumes()
		m.forgetErasedFiles()
	}

	for _, n := range m.nodes {
		hasLostDisks := effect == destroysDisks && n == m
		n.checkNothingDestroyed(func(v fileVersion) bool { return hasLostDisks || v.onErasedNode })
	}
}

// takeDownManually is like actManually, but does nothing while the peer is out of service.
func (m *nodeModel) takeDownManually(what string, effect diskEffect, do func()) {
	if m.peer().isServing() {
		m.actManually(what, effect, do)
	}
}

// editFile writes a new text to the tracked file with index i.
func editFile(i int) action {
	return func(m *nodeModel) {
		if !m.machine.IsUp() || m.isInFirstBoot() {
			return
		}

		f := m.files[i]
		text := m.newName("text")
		m.actManually("write "+text+" to "+f.path, keepsDisks, func() {
			require.NoError(m.t, m.machine.PutFile(f.path,
				fakes.File{Mode: 0o600, Data: []byte(text), ModTime: time.Now()}))
			f.versions = append(f.versions, fileVersion{text: text, onErasedNode: m.isBeingErased()})
		})
	}
}

// isInFirstBoot reports whether cloud-init is still setting up a new installation. An edit at that
// time looks like its work, so a restore saves the file and replaces it without asking.
func (m *nodeModel) isInFirstBoot() bool {
	_, enabledErr := m.machine.Stat("/run/cloud-init/enabled")
	_, resultErr := m.machine.Stat("/run/cloud-init/result.json")
	return enabledErr == nil && resultErr != nil
}

const siteKey = "example.com/pool"

// setLabel gives the Node a label and a taint with a new value.
func (m *nodeModel) setLabel() {
	if _, ok := m.cluster.Kubernetes().Node(m.node); ok {
		m.replaceLabel(m.newName("pool"))
	}
}

// removeLabel removes the label and the taint, but only from a ready Node. Until then, nothing on a
// new Node shows that they were restored, so a rebuild would restore them again.
func (m *nodeModel) removeLabel() {
	n, ok := m.cluster.Kubernetes().Node(m.node)
	if isReady, _ := n.Ready(); ok && isReady && n.Labels[siteKey] != "" {
		m.replaceLabel("")
	}
}

func (m *nodeModel) replaceLabel(value string) {
	m.label = value
	m.actManually(fmt.Sprintf("set the label and the taint to %q", value), keepsDisks, func() {
		m.cluster.Kubernetes().ChangeNode(m.node, func(n *kube.Node) {
			delete(n.Labels, siteKey)
			n.Taints = slices.DeleteFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey })
			if value != "" {
				n.Labels[siteKey] = value
				n.Taints = append(n.Taints, kube.Taint{Key: siteKey, Value: value, Effect: "PreferNoSchedule"})
			}
		})
	})
}

// bmc returns the node's BMC. For a machine without one, it stands for the power button.
func (m *nodeModel) bmc() power.BMC { return power.BMC{Name: m.node, Host: m.machine.BMC()} }

func (m *nodeModel) pressPower(actions ...power.Action) {
	for _, a := range actions {
		require.NoError(m.t, m.cluster.Power().Do(fakes.AllowUnsafe(m.ctx), m.bmc(), a))
		time.Sleep(10 * time.Minute) // let the machine stop or boot
		fakeaccess.ClusterOf(m.cluster).RunDueTimers()
	}
}

func powerAction(actions ...power.Action) action {
	return func(m *nodeModel) {
		m.takeDownManually(fmt.Sprint("press ", actions), keepsDisks, func() { m.pressPower(actions...) })
	}
}

func passTime(d time.Duration) action {
	return func(m *nodeModel) { m.actManually(fmt.Sprint("wait ", d), keepsDisks, func() { time.Sleep(d) }) }
}

// serveMonth lets a month pass, in which people change a file on each node.
func (m *nodeModel) serveMonth() {
	passTime(30 * day)(m)
	editFile(0)(m)
	editFile(0)(m.peer())
	m.fillVolumes()
	m.peer().fillVolumes()
	m.counts["months of service"]++
}

func (m *nodeModel) replaceDisks() {
	m.takeDownManually("replace the disks", destroysDisks, func() {
		m.pressPower(power.ActionOff)
		require.NoError(m.t, m.machine.ReplaceDisks())
		m.hasNewDisks = true
	})
}

// installByHand turns on a node with blank disks, which makes a CSM node install itself.
func (m *nodeModel) installByHand() {
	if !m.layout.Kubeadm {
		powerAction(power.ActionOn)(m)
		return
	}
	if !m.hasNewDisks || m.machine.IsUp() {
		return
	}

	m.takeDownManually("install by hand", destroysDisks, func() {
		time.Sleep(5 * time.Hour) // for 4 hours, a run assumes that an unreachable node is unchanged
		m.cluster.AllowArmed(m.node)
		m.machine.BreakInstaller("")
		require.NoError(m.t, m.cluster.SetBuildFlag(m.ctx, m.node, m.images[0]))
		m.pressPower(power.ActionOff, power.ActionOn)
	})
}

func (m *nodeModel) swapDisks() {
	m.takeDownManually("swap the disks", keepsDisks, func() {
		m.pressPower(power.ActionOff)
		m.machine.ChangeDisks(func(d []*blockdev.Device) []*blockdev.Device { return []*blockdev.Device{d[1], d[0]} })
		m.pressPower(power.ActionOn)
	})
}

func breakInstaller(fault fakes.InstallerFault) action {
	return func(m *nodeModel) {
		m.logf("%s: the next installer %s", m.node, fault)
		m.machine.BreakInstaller(fault)
	}
}

func (m *nodeModel) replaceBoard() {
	m.takeDownManually("replace the board", keepsDisks, func() {
		m.pressPower(power.ActionOff)
		m.machine.ReplaceBoard()
		m.hasNewBoard = true
		m.pressPower(power.ActionOn)
	})
}

// breakLogin makes the node's present installation refuse the login.
func (m *nodeModel) breakLogin() {
	if m.machine.IsUp() {
		m.actManually("break the login", keepsDisks, func() { m.lockedOutOf = m.machine.Generation() })
	}
}

func (m *nodeModel) refusesLogin() bool {
	return m.lockedOutOf != 0 && m.machine.Generation() == m.lockedOutOf && m.machine.IsUp()
}

// repairAccess repairs the login, and copies the host key from the node's console.
func (m *nodeModel) repairAccess() {
	m.actManually("repair the access", keepsDisks, func() {
		m.lockedOutOf = 0
		require.NoError(m.t, m.cluster.Exec().SetHostKeys(m.ctx,
			lifecycle.Node{Name: m.node}, []string{m.machine.PublicHostKey()}))
	})
}

func (m *nodeModel) switchJournal() {
	m.actManually("go to the other controller", keepsDisks, func() { m.at = 1 - m.at })
}

func (m *recoveryModel) deleteLockTable() {
	table, err := disruption.Read(m.ctx, m.cluster.Kube())
	require.NoError(m.t, err)
	if table.UID != "" {
		m.logf("delete the lock table")
		require.NoError(m.t, m.cluster.Kube().DeleteObject(m.ctx, disruption.Query(), table.UID))
	}
}

func (m *nodeModel) pruneJournal() {
	m.actManually("prune the journal", keepsDisks, func() { require.NoError(m.t, m.audit.pruneRuns(m.ctx, m.at)) })
}

func (m *nodeModel) mountEmptyStore() {
	m.logf("mount an empty store")
	m.otherStore = m.newStoreWithoutID()
}

// mountForeignStore mounts the store of another site. A controller without runs can detect that
// only if the site pins its store, so other sites get an empty store.
func (m *nodeModel) mountForeignStore() {
	if !m.pinsStore {
		m.mountEmptyStore()
		return
	}

	m.logf("mount a foreign store")
	m.otherStore = m.newStoreWithoutID()
	require.NoError(m.t, m.otherStore.Put(m.ctx, storeIDKey, strings.NewReader("foreign\n")))
}

func (m *nodeModel) newStoreWithoutID() backup.Store {
	store := fakes.New(fakes.Layout{}).Backups()
	require.NoError(m.t, store.Delete(m.ctx, storeIDKey))
	return store
}

const storeIDKey = "store-id" // as backup.InitStore writes it, which would draw a random ID

// applyRetention simulates a program that prunes backups directly with package backup.
func (m *nodeModel) applyRetention() {
	m.logf("%s: keep only the last backup", m.node)
	_, err := backup.ApplyRetentionPolicy(m.ctx, m.cluster.Backups(), m.node, backup.RetentionPolicy{KeepLast: 1})
	if !errors.Is(err, lifecycle.Precondition) { // no backup is good
		require.NoError(m.t, err)
	}

	m.counts["direct calls of the retention"]++
	m.checkNothingDestroyed(func(v fileVersion) bool { return v.isGivenUp })
}
