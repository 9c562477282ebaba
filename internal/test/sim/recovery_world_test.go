package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// recoveryModel plays a sequence: the cluster, the operator at one of two controllers, and people
// at the nodes.
type recoveryModel struct {
	sequence
	outcome

	t       *testing.T
	ctx     context.Context
	cluster *fakes.Cluster
	nodes   [2]*nodeModel // the node of the sequence, and a peer of its role
	audit   *auditJournal
	at      int                // the controller in use
	sent    map[string]request // by job
	failed  [2]string          // the last job of each controller that can be continued
	serial  int

	storeID    string
	otherStore backup.Store // that is mounted instead of the site's store, or nil
}

// nodeModel is the model as seen from one node.
type nodeModel struct {
	*recoveryModel
	oracle

	index   int // in recoveryModel.nodes
	node    string
	machine *fakes.Machine

	hasNewDisks    bool
	hasNewBoard    bool
	hasLostBackups bool
	lockedOutOf    int             // the generation that refuses the login, or 0
	finishedJobs   map[string]bool // whose runs were killed in their final steps
}

func newRecoveryModel(t *testing.T, s sequence) *recoveryModel {
	c := fakes.New(s.layout)
	w := &recoveryModel{
		sequence: s, outcome: outcome{counts: map[string]int{}}, t: t, ctx: t.Context(), cluster: c,
		sent: map[string]request{},
		audit: &auditJournal{
			Journal: c.Journal(), journals: [2]*journal.Memory{c.Journal(), journal.NewMemory()},
			records: map[string][]journal.Record{},
		},
	}
	c.SetStoresForChecks(w.audit, nil)
	c.BreakBootImage(s.images[2].Path + "/" + s.images[2].Version)
	var err error
	w.storeID, err = backup.StoreID(w.ctx, c.Backups())
	require.NoError(t, err)
	for i, name := range s.hosts {
		w.nodes[i] = &nodeModel{
			recoveryModel: w, oracle: newOracle(s), index: i, node: name, machine: c.Machine(name),
			finishedJobs: map[string]bool{},
		}
	}
	for _, n := range w.nodes {
		editFile(0)(n)
		editFile(1)(n)
		editNode(true)(n)
		n.ran = []string{n.readImage()}
	}
	w.log = nil
	w.logf("seed %d: %s, retention %+v", s.seed, s.hosts, s.retain)
	return w
}

func (m *recoveryModel) logf(format string, args ...any) {
	m.log = append(m.log, fmt.Sprintf(format, args...))
}

func (m *recoveryModel) newName(prefix string) string {
	m.serial++
	return fmt.Sprint(prefix, "-", m.serial)
}

func (m *nodeModel) peer() *nodeModel { return m.nodes[1-m.index] }

func onPeer(act action) action { return func(w *nodeModel) { act(w.peer()) } }

// actManually does what an operator does without this module.
func (m *nodeModel) actManually(what string, destroysDisks bool, do func()) {
	m.logf("%s: %s", m.node, what)
	wasUp := m.machine.IsUp()
	do()
	time.Sleep(time.Minute)
	m.cluster.RunDueTimers()
	if !wasUp && m.isInCluster() {
		m.returns++
	}
	if destroysDisks {
		m.forgetDestroyedVolumes()
		m.forgetErasedFiles()
	}
	for _, n := range m.nodes {
		n.checkNothingDestroyed(func(v fileVersion) bool { return destroysDisks && n == m || v.onErasedNode })
	}
}

// takeDownManually is actManually for an operator who takes no second node out of service.
func (m *nodeModel) takeDownManually(what string, destroysDisks bool, do func()) {
	if m.peer().isServing() {
		m.actManually(what, destroysDisks, do)
	}
}

func editFile(i int) action {
	return func(w *nodeModel) {
		if !w.machine.IsUp() {
			return
		}
		f, text := w.files[i], w.newName("text")
		w.actManually("write "+text+" to "+f.path, false, func() {
			require.NoError(w.t, w.machine.PutFile(f.path,
				fakes.File{Mode: 0o600, Data: []byte(text), ModTime: time.Now()}))
			f.versions = append(f.versions, fileVersion{text: text, onErasedNode: w.isBeingErased()})
		})
	}
}

const siteKey = "example.com/pool"

// editNode sets or removes a label and a taint. Nobody removes them from a Node that is not ready:
// a new Node has no mark of their restore until then, so a rebuild would restore them again.
func editNode(sets bool) action {
	return func(w *nodeModel) {
		n, ok := w.cluster.Kubernetes().Node(w.node)
		if isReady, _ := n.Ready(); !ok || !sets && (n.Labels[siteKey] == "" || !isReady) {
			return
		}
		if w.label = ""; sets {
			w.label = w.newName("pool")
		}
		w.actManually(fmt.Sprintf("set the label and the taint to %q", w.label), false, func() {
			w.cluster.Kubernetes().ChangeNode(w.node, func(n *kube.Node) {
				delete(n.Labels, siteKey)
				n.Taints = slices.DeleteFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey })
				if sets {
					n.Labels[siteKey] = w.label
					n.Taints = append(n.Taints, kube.Taint{Key: siteKey, Value: w.label, Effect: "PreferNoSchedule"})
				}
			})
		})
	}
}

// bmc is also the power button of a machine without a BMC.
func (m *nodeModel) bmc() power.BMC { return power.BMC{Name: m.node, Host: m.machine.BMC()} }

func (m *nodeModel) pressPower(actions ...power.Action) {
	for _, a := range actions {
		require.NoError(m.t, m.cluster.Power().Do(fakes.AllowUnsafe(m.ctx), m.bmc(), a))
		time.Sleep(10 * time.Minute)
		m.cluster.RunDueTimers()
	}
}

func powerAction(actions ...power.Action) action {
	return func(w *nodeModel) {
		w.takeDownManually(fmt.Sprint("press ", actions), false, func() { w.pressPower(actions...) })
	}
}

func passTime(d time.Duration) action {
	return func(w *nodeModel) { w.actManually(fmt.Sprint("wait ", d), false, func() { time.Sleep(d) }) }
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
	m.takeDownManually("replace the disks", true, func() {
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
	m.takeDownManually("install by hand", true, func() {
		time.Sleep(5 * time.Hour) // for 4 hours, a run takes an unreachable node to be as it was
		m.cluster.AllowArmed(m.node)
		m.machine.BreakInstaller("")
		require.NoError(m.t, m.cluster.SetBuildFlag(m.ctx, m.node, m.images[0]))
		m.pressPower(power.ActionOff, power.ActionOn)
	})
}

func (m *nodeModel) swapDisks() {
	m.takeDownManually("swap the disks", false, func() {
		m.pressPower(power.ActionOff)
		m.machine.ChangeDisks(func(d []*blockdev.Device) []*blockdev.Device { return []*blockdev.Device{d[1], d[0]} })
		m.pressPower(power.ActionOn)
	})
}

func breakInstaller(fault fakes.InstallerFault) action {
	return func(w *nodeModel) {
		w.logf("%s: the next installer %s", w.node, fault)
		w.machine.BreakInstaller(fault)
	}
}

func (m *nodeModel) replaceBoard() {
	m.takeDownManually("replace the board", false, func() {
		m.pressPower(power.ActionOff)
		m.machine.ReplaceBoard()
		m.hasNewBoard = true
		m.pressPower(power.ActionOn)
	})
}

// breakLogin makes the node's present installation refuse the login.
func (m *nodeModel) breakLogin() {
	if m.machine.IsUp() {
		m.actManually("break the login", false, func() { m.lockedOutOf = m.machine.Generation() })
	}
}

func (m *nodeModel) refusesLogin() bool {
	return m.lockedOutOf != 0 && m.machine.Generation() == m.lockedOutOf && m.machine.IsUp()
}

// repairAccess repairs the login, and copies the host key from the node's console.
func (m *nodeModel) repairAccess() {
	m.actManually("repair the access", false, func() {
		m.lockedOutOf = 0
		require.NoError(m.t, m.cluster.Exec().SetHostKeys(m.ctx,
			lifecycle.Node{Name: m.node}, []string{m.machine.PublicHostKey()}))
	})
}

func (m *nodeModel) switchJournal() {
	m.actManually("go to the other controller", false, func() { m.at = 1 - m.at })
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
	m.actManually("prune the journal", false, func() { require.NoError(m.t, m.audit.pruneRuns(m.ctx, m.at)) })
}

// mountOtherStore replaces the store by an empty one. Only a site that pins its store can tell a
// foreign one on a controller without runs.
func mountOtherStore(isForeign bool) action {
	return func(w *nodeModel) {
		w.otherStore = fakes.New(fakes.Layout{}).Backups()
		require.NoError(w.t, w.otherStore.Delete(w.ctx, storeIDKey))
		if !isForeign || !w.pinsStore {
			w.logf("mount an empty store")
			return
		}
		w.logf("mount a foreign store")
		require.NoError(w.t, w.otherStore.Put(w.ctx, storeIDKey, strings.NewReader("foreign\n")))
	}
}

const storeIDKey = "store-id" // as backup.InitStore writes it, which would draw a random ID

// applyRetention is a program that knows only package backup.
func (m *nodeModel) applyRetention() {
	m.logf("%s: keep only the last backup", m.node)
	_, err := backup.ApplyRetentionPolicy(m.ctx, m.cluster.Backups(), m.node, backup.RetentionPolicy{KeepLast: 1})
	if !errors.Is(err, lifecycle.Precondition) { // no backup is good
		require.NoError(m.t, err)
	}
	m.counts["direct calls of the retention"]++
	m.checkNothingDestroyed(func(v fileVersion) bool { return v.isGivenUp })
}

// auditJournal shows the cluster's checks all runs: those of both controllers, and pruned ones.
type auditJournal struct {
	journal.Journal
	journals [2]*journal.Memory
	heads    []journal.RunSummary // of pruned runs
	records  map[string][]journal.Record
}

func (a *auditJournal) pruneRuns(ctx context.Context, at int) error {
	heads, err := a.journals[at].Find(ctx, journal.Query{})
	if err != nil {
		return err
	}
	before := map[string][]journal.Record{}
	for _, h := range heads {
		if before[h.Run], err = a.journals[at].Records(ctx, h.Run); err != nil {
			return err
		}
	}
	removed, err := journal.Prune(ctx, a.journals[at], time.Now())
	for _, h := range heads {
		if slices.Contains(removed, h.Run) {
			a.heads, a.records[h.Run] = append(a.heads, h), before[h.Run]
		}
	}
	return err
}

func (a *auditJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	first, err := a.journals[0].Find(ctx, q)
	second, err2 := a.journals[1].Find(ctx, q)
	all := slices.DeleteFunc(slices.Concat(first, second, a.heads), func(h journal.RunSummary) bool {
		return q.Target != "" && h.Target != q.Target
	})
	slices.SortStableFunc(all, func(a, b journal.RunSummary) int { return b.Began.Compare(a.Began) })
	return all, errors.Join(err, err2)
}

func (a *auditJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	if records, ok := a.records[run]; ok {
		return records, nil
	}
	if records, err := a.journals[0].Records(ctx, run); err == nil {
		return records, nil
	}
	return a.journals[1].Records(ctx, run)
}
