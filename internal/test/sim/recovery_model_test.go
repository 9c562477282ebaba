package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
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
	at      int                // index of the controller in use
	sent    map[string]request // by job
	failed  [2]string          // the last job of each controller that can be continued
	serial  int                // counts the names that newName has returned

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
	cluster := fakes.New(s.layout)
	m := &recoveryModel{
		sequence: s, outcome: outcome{counts: map[string]int{}}, t: t, ctx: t.Context(), cluster: cluster,
		sent: map[string]request{},
		audit: &auditJournal{
			Journal: cluster.Journal(), journals: [2]*journal.Memory{cluster.Journal(), journal.NewMemory()},
			records: map[string][]journal.Record{},
		},
	}

	cluster.SetStoresForChecks(m.audit, nil)
	cluster.BreakBootImage(s.images[2].Path + "/" + s.images[2].Version)
	var err error
	m.storeID, err = backup.StoreID(m.ctx, cluster.Backups())
	require.NoError(t, err)

	for i, name := range s.hosts {
		m.nodes[i] = &nodeModel{
			recoveryModel: m, oracle: newOracle(s), index: i, node: name, machine: cluster.Machine(name),
			finishedJobs: map[string]bool{},
		}
	}
	for _, n := range m.nodes {
		editFile(0)(n)
		editFile(1)(n)
		n.setLabel()
		n.ran = []string{n.readImage()}
	}

	m.log = nil
	m.logf("seed %d: %s, retention %+v", s.seed, s.hosts, s.retain)
	return m
}

func (m *recoveryModel) logf(format string, args ...any) {
	m.log = append(m.log, fmt.Sprintf(format, args...))
}

func (m *recoveryModel) newName(prefix string) string {
	m.serial++
	return fmt.Sprint(prefix, "-", m.serial)
}

func (m *nodeModel) peer() *nodeModel { return m.nodes[1-m.index] }

func onPeer(act action) action { return func(m *nodeModel) { act(m.peer()) } }

// auditJournal lets the invariant checks see all runs: those of both controllers, and pruned ones.
type auditJournal struct {
	journal.Journal
	journals  [2]*journal.Memory
	summaries []journal.RunSummary // of pruned runs
	records   map[string][]journal.Record
}

func (a *auditJournal) pruneRuns(ctx context.Context, at int) error {
	summaries, err := a.journals[at].Find(ctx, journal.Query{})
	if err != nil {
		return err
	}

	before := map[string][]journal.Record{}
	for _, h := range summaries {
		if before[h.Run], err = a.journals[at].Records(ctx, h.Run); err != nil {
			return err
		}
	}

	removed, err := journal.Prune(ctx, a.journals[at], time.Now())
	for _, h := range summaries {
		if slices.Contains(removed, h.Run) {
			a.summaries = append(a.summaries, h)
			a.records[h.Run] = before[h.Run]
		}
	}
	return err
}

func (a *auditJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	first, err := a.journals[0].Find(ctx, q)
	second, err2 := a.journals[1].Find(ctx, q)
	all := slices.DeleteFunc(slices.Concat(first, second, a.summaries), func(h journal.RunSummary) bool {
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
